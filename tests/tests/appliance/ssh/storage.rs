//! Sources that change while they are read, interrupted appends, and partial files on a full disk.
use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::sync::atomic::{AtomicBool, Ordering};

use dwcp_testkit::{Need, OutputInTime as _, Process, process, require, until};

use super::local::Host;

/// Runs a script that must succeed, while `change` is called again and again. Returns the script's standard error.
fn while_changing(host: &Host, script: &str, change: impl Fn(u64) + Sync) -> String {
    let is_done = AtomicBool::new(false);
    let output = std::thread::scope(|scope| {
        scope.spawn(|| {
            for round in (0..60_000).take_while(|_| !is_done.load(Ordering::Relaxed)) {
                change(round);
                std::thread::sleep(std::time::Duration::from_millis(2));
            }
        });
        let output = host.command(script).output_in_time();
        is_done.store(true, Ordering::Relaxed);
        output
    });
    assert!(output.status.success(), "{script}: {output:?}");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

fn has_partial_data(host: &Host) -> bool {
    let mut entries = fs::read_dir(host.path().join("copy")).into_iter().flatten().flatten();
    entries.any(|entry| {
        entry.path().extension().is_some_and(|end| end == "part")
            && entry.metadata().is_ok_and(|found| found.blocks() > 100)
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
fn a_file_that_shrinks_fails_and_keeps_its_old_copy() {
    // The missing end is data, part of a delta, or a hole.
    for (tail, ends) in [("0", "source/ copy/"), ("0", "source/ host:copy/"), ("9M", "host:source/ copy/")] {
        let host = Host::new();
        host.must(&format!(
            "mkdir source copy; head -c 1M /dev/urandom | tee old > copy/table
             head -c 12M /dev/urandom | cat - old > source/table; truncate -s +{tail} source/table"
        ));
        let size = if tail == "0" { 100_000 } else { 14 << 20 };
        let errors = while_resizing(&host, &format!("{CHANGING} {ends} || code=$?; test $code = 23"), size);
        assert!(errors.contains("table") && errors.contains("changed while"), "{errors}");
        host.must("cmp old copy/table");
    }
}

/// As [`while_changing`]. `source/table` gets this size once some of it has arrived.
fn while_resizing(host: &Host, script: &str, size: u64) -> String {
    let file = File::options().write(true).open(host.path().join("source/table")).unwrap();
    while_changing(host, script, |_| {
        if has_partial_data(host) {
            file.set_len(size).unwrap();
        }
    })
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
