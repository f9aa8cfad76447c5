//! Sources that change while they are read, interrupted appends, and partial files on a full disk.
use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Barrier, Once};

use dwcp_testkit::fuse::{Mock, Quirks};
use dwcp_testkit::{Need, OutputInTime as _, Process, process, require, until};

use super::local::Host;

/// Runs a script that must succeed, while `change` is called again and again. Returns the script's standard error.
fn while_changing(host: &Host, script: &str, change: impl Fn(u64) + Sync) -> String {
    let is_done = AtomicBool::new(false);
    let has_started = Barrier::new(2);
    let output = std::thread::scope(|scope| {
        scope.spawn(|| {
            // On a busy machine, the writer could otherwise pause for a whole read, which then rightly succeeds. Only root
            // may raise its priority.
            let thread = fs::read_link("/proc/thread-self").unwrap();
            let mut renice = std::process::Command::new("renice");
            renice.args(["--priority", "-20", "--pid"]).arg(thread.file_name().unwrap()).output_in_time();
            has_started.wait();
            for round in (0..60_000).take_while(|_| !is_done.load(Ordering::Relaxed)) {
                change(round);
                std::thread::sleep(std::time::Duration::from_millis(2));
            }
        });
        // `renice` can take longer than the script's first copy, which would then read a file that nothing changes.
        has_started.wait();
        let output = host.command(script).output_in_time();
        is_done.store(true, Ordering::Relaxed);
        output
    });
    assert!(output.status.success(), "{script}: {output:?}");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Whether a partial file has some data, or a file that is written in place has more than any old copy.
fn has_new_data(host: &Host) -> bool {
    let mut entries = fs::read_dir(host.path().join("copy")).into_iter().flatten().flatten();
    entries.any(|entry| {
        let is_partial = entry.path().extension().is_some_and(|end| end == "part");
        entry.metadata().is_ok_and(|found| found.blocks() > if is_partial { 100 } else { 2200 })
    })
}

const CHANGING: &str = "dwcp sync -a --allow-changing-files --bwlimit=8000";

#[test]
fn a_busy_file_arrives_with_a_warning_and_is_sent_again() {
    for (old, options, destination) in [
        ("", "-H", "copy"),
        ("cp base copy/table", "-c", "host:copy"),
        ("cp base copy/table", "--inplace", "host:copy"),
    ] {
        let host = Host::new();
        host.must(&format!("mkdir source copy; touch copy/gone; head -c 1M /dev/urandom > base; head -c 7M /dev/urandom | cat base - > source/table; {old}"));
        if options == "-H" {
            host.must("ln source/table source/table2");
        }
        let file = File::options().write(true).open(host.path().join("source/table")).unwrap();
        let mtime = file.metadata().unwrap().modified().unwrap();
        let warnings = while_changing(
            &host,
            &format!("{CHANGING} --delete {options} source/ {destination}/"),
            |round| {
                file.write_all_at(&round.to_le_bytes(), round % 64 * 100_000).unwrap();
                // As with a write through a mapping, the mtime does not reveal the change.
                file.set_modified(mtime).unwrap();
            },
        );
        assert!(warnings.contains("table") && warnings.contains("changed while"), "{options}: {warnings}");
        host.must("test ! -e copy/gone; cmp -i 7M source/table copy/table; dwcp sync -a source/ copy/; diff -r source copy");
    }
}

#[test]
fn a_file_that_grows_arrives_and_is_not_moved() {
    let host = Host::new();
    host.must("mkdir source; touch source/quiet; head -c 12M /dev/urandom > source/table");
    let script = format!("{CHANGING} --remove-source-files source/ host:copy/ && exit 1; test $? = 23");
    let warnings = while_resizing(&host, &script, 13 << 20);
    assert!(warnings.contains("table") && warnings.contains("changed while"), "{warnings}");
    host.must("cmp -n 12M source/table copy/table; test ! -e source/quiet");
}

#[test]
fn a_file_that_shrinks_is_read_again() {
    // The missing end is data, part of a delta, or a hole.
    for (tail, ends) in [("0", "source/ copy/"), ("0", "source/ host:copy/"), ("9M", "host:source/ copy/")] {
        let host = Host::new();
        host.must(&format!(
            "mkdir source copy; head -c 1M /dev/urandom | tee old > copy/table
             head -c 12M /dev/urandom | cat - old > source/table; truncate -s +{tail} source/table"
        ));
        let size = if tail == "0" { 100_000 } else { 14 << 20 };
        while_resizing(&host, &format!("{CHANGING} {ends}"), size);
        host.must("cmp source/table copy/table");
    }
}

/// As [`while_changing`]. `source/table` gets this size once some of it has arrived.
fn while_resizing(host: &Host, script: &str, size: u64) -> String {
    let file = File::options().write(true).open(host.path().join("source/table")).unwrap();
    change_once(host, script, || file.set_len(size).unwrap())
}

/// As [`while_changing`]. `change` is called once, when some data has arrived.
fn change_once(host: &Host, script: &str, change: impl Fn() + Sync) -> String {
    let once = Once::new();
    let errors = while_changing(host, script, |_| {
        if has_new_data(host) {
            once.call_once(&change);
        }
    });
    assert!(once.is_completed(), "{script}");
    errors
}

#[test]
fn a_file_that_changes_once_arrives_whole_for_the_cost_of_the_change() {
    for (options, ends, size) in [
        ("-H --delete", "source/ host:copy/", 6 << 20),
        ("-c", "host:source/ copy/", 7 << 20),
        ("--in-order", "source/ copy/", 6 << 20),
        ("--inplace", "source/ host:copy/", (6 << 20) + 5),
        ("--append", "source/ host:copy/", 7 << 20),
    ] {
        let host = Host::new();
        host.must(
            "mkdir source copy; head -c 6M /dev/urandom > source/table; head -c 1000 source/table > copy/table
             touch -d yesterday source/table",
        );
        if options.starts_with("-H") {
            host.must("ln source/table source/table2");
        }
        let file = File::options().write(true).open(host.path().join("source/table")).unwrap();
        let script = format!("dwcp sync -ai --stats --bwlimit=6000 {options} {ends} > out");
        change_once(&host, &script, || {
            for offset in [2000, size - 7] {
                file.write_all_at(b"changed", offset).unwrap();
            }
        });
        host.must(
            "diff -r source copy; test $(stat -c %y source/table | cksum | tr -d ' ') = $(stat -c %y copy/table | cksum | tr -d ' ')
             test $(grep -c '^[<>]f.* table$' out) = 1",
        );
        // `--append` removes the bytes that it has appended from the first read, and a local copy compares nothing.
        if options != "--append" && ends.contains("host:") {
            let stats = fs::read_to_string(host.path().join("out")).unwrap();
            let sent = stats.lines().find(|line| line.starts_with("Total bytes sent")).unwrap();
            let sent_bytes: u64 = sent.replace(|c: char| !c.is_ascii_digit(), "").parse().unwrap();
            assert!(sent_bytes < 9 << 20, "{options}: {stats}");
        }
    }
}

#[test]
fn a_file_that_keeps_changing_never_replaces_its_copy_by_default() {
    let host = super::callers::host();
    let Some(source) = Mock::mount(&host.path().join("source"), Quirks::default()) else { return };
    host.must("head -c 1M /dev/urandom > source/table; echo quiet > source/quiet");
    source.keep_changing("table");
    let script = r#"exits() { wanted=$1; shift; code=0; "$@" -a 2> err || code=$?; cat err >&2; test $code = $wanted; }
        mkdir old; echo whole > old/table
        exits 23 dwcp sync source/ new/; test ! -e new/table; test -e new/quiet
        grep 'changed while it was read' err
        exits 23 link/rsync source/ host:old/; test "$(cat old/table)" = whole; test -e old/quiet
        exits 23 link/rsync host:source/ new/; test -s new/table
        exits 0 link/rsync --inplace source/ host:old/; test $(wc -c < old/table) = 1048576
        test -z "$(find old new -name '.dwcp*')""#;
    host.must(script);
}

#[test]
fn append_keeps_a_copy_that_is_no_prefix() {
    // The file is sent whole, as a delta, or as an object whose last page differs.
    for (size, ends) in
        [(100, "source/ copy/"), (50_000, "host:source/ copy/"), (3_000_000, "source/ host:copy/")]
    {
        Host::new().must(&format!(
            "mkdir source copy; head -c {size} /dev/urandom > start; (cat start; echo monday) | tee old > copy/log
             (cat start; echo tuesday; head -c {size} /dev/urandom) > source/log
             for options in '' --inplace -W; do
                 code=0; dwcp sync -a --append $options {ends} 2> err || code=$?
                 test $code = 23; grep 'does not start with' err; cmp old copy/log
             done
             dwcp sync -a --append-verify {ends}; cmp source/log copy/log
             echo more >> source/log; dwcp sync -a --append {ends}; cmp source/log copy/log
             echo other | dd of=source/log conv=notrunc; touch -r copy/log source/log; cp copy/log old
             dwcp sync -ac --append {ends}; cmp old copy/log"
        ));
    }
}

#[test]
fn a_full_disk_is_cleared_only_if_the_rest_then_fits() {
    if !require(&[Need::Mounts]) {
        return;
    }
    Host::new().must_with_mounts(
        r#"mkdir source disk; mount -t tmpfs -o size=10M disk disk
        night() { rm -f source/*; for size; do head -c $size /dev/urandom > source/dump-$size; done; dwcp sync -a --delete source/ host:disk/copy/; }
        refused() { code=0; night "$@" 2> err || code=$?; test $code != 0; grep 'deleting would not be enough' err; cmp good disk/copy/dump-6M; }
        night 6M; cp source/dump-6M good
        refused 12M
        refused 5M 7M
        ln disk/copy/dump-6M disk/snapshot; refused 7M; rm disk/snapshot
        night 9M; diff -r source disk/copy"#,
    );
}

#[test]
fn a_killed_append_leaves_a_prefix_that_a_rotated_log_does_not_shorten() {
    let host = Host::new();
    host.must("mkdir source copy; head -c 1M /dev/urandom > copy/log; head -c 8M /dev/urandom | cat copy/log - > source/log");
    let read = |name: &str| fs::read(host.path().join(name)).unwrap();
    let run = Process::spawn(
        &mut host.command("exec dwcp sync -a --append-verify --bwlimit=1000 source/ host:copy/"),
    )
    .unwrap();
    until("the copy grows", || read("copy/log").len() > 1 << 20);
    let killed = process::kill_family(run.id());
    drop(run);
    until("both ends have exited", || !killed.iter().any(|pid| process::is_running(*pid)));
    let collected = read("copy/log");
    assert!(read("source/log").starts_with(&collected));
    host.must(
        "mv source/log whole; echo fresh > source/log; dwcp sync -a --append-verify source/ host:copy/",
    );
    assert!(read("copy/log") == collected);
    host.must("mv whole source/log; truncate -s +2M source/log; dwcp sync -a --append source/ host:copy/; diff -r source copy");
}

#[test]
fn partial_files_give_way_on_a_full_disk() {
    if !require(&[Need::Mounts]) {
        return;
    }
    Host::new().must(
        r#"mkdir source copy; exec unshare -m sh -exc '
        mount -t tmpfs -o size=10M disk copy
        head -c 30M /dev/urandom > source/big
        dwcp sync -a source/ host:copy/ && exit 1
        found=$(ls -A copy); test -z "$found"
        truncate -s 9M source/big
        dwcp sync -a --bwlimit=2000 source/ host:copy/ &
        until [ $(du -sk copy | cut -f1) -gt 2000 ]; do sleep 0.05; done
        kill $!; wait; ls copy/.dwcp.*.part
        mv source/big source/next
        dwcp sync -a source/ host:copy/
        diff -r source copy'"#,
    );
}
