//! End-to-end tests of `dwcp sync`, `ls` and `check` with a configured peer, and of what rsync cannot serve as an
//! oracle for. `tests/tests/differential` compares the options with rsync.
use std::fs;
use std::process::Command;

use dwcp_testkit::{Need, process, require};
use nix::sys::signal::Signal;

use crate::appliance::pair::Pair;

const TREE: &str =
    "mkdir -p src/sub; echo one > src/a; head -c 600000 /dev/urandom > src/sub/large; ln -s a src/link";

/// Makes two lists from the file `paths`. Both also have `$deep/f`, and `long` repeats that until it exceeds 32 MiB.
pub(super) const LONG_LIST: &str = "deep=$(printf %0250d/ $(seq 14))last; (cat paths; echo $deep/f) > short
    (head -1 paths; yes $deep/f | head -9600; cat paths) > long";

/// Adds exports to `b`. Each is a directory of the same name in the test's directory.
fn export(pair: &Pair, exports: &[(&str, &str)]) {
    for (name, access) in exports {
        let (b, path) = (pair.b.command_line(), pair.space.path().join(name));
        fs::create_dir_all(&path).unwrap();
        let script = format!("{b} exports add {name} {} --access {access}", path.display());
        assert!(Command::new("sh").args(["-ec", &script]).status().unwrap().success());
    }
    let last = exports.last().unwrap().0;
    pair.a.until("the exports are listed", || pair.run("dwcp ls b:").1.contains(last).then_some(()));
}

#[test]
fn a_second_run_sends_only_what_changed_in_either_direction() {
    let pair = Pair::start();
    pair.must(TREE);
    pair.must("dwcp sync -rlptz --delete src/ b:incoming/m/; diff -r src b/incoming/m");
    assert_eq!(pair.must("dwcp sync -rlpti --delete src/ b:incoming/m/"), "");
    pair.must("echo longer > src/a; touch -d 2020-01-01 src/a; rm src/link");
    let output = pair.must("dwcp sync -rlptiO --delete src/ b:incoming/m/");
    assert_eq!(output, "*deleting   link\n<f.st...... a\n");
    let output = pair.must("dwcp sync -rti b:incoming/m/ back; diff -r src back");
    assert_eq!(output, "cd+++++++++ ./\n>f+++++++++ a\ncd+++++++++ sub/\n>f+++++++++ sub/large\n");
    let output = pair.must("dwcp sync -rt --stats --log-file log -I b:incoming/m/ back");
    assert!(output.contains("Number of regular files transferred: 2\n"), "{output}");
    pair.must("grep -q '>f.* sub/large' log");
    assert!(pair.must("dwcp send src/ b:incoming/m/").contains("--skip-unchanged"));
    pair.must("dwcp send -avzP --exclude-from /dev/null --max-size 1K src/ b:incoming/small/");
    pair.must("test -f b/incoming/small/a; test ! -e b/incoming/small/sub/large");
}

/// Without io_uring, strace sees all that the process sends.
#[test]
fn a_local_copy_sends_no_content_through_its_sockets() {
    if !require(&[Need::Program("strace")]) {
        return;
    }
    let pair = Pair::start();
    pair.must("mkdir src; head -c 20000000 /dev/urandom > src/large; head -c 2000000 src/large | split -b 20000 - src/");
    let strace =
        "strace -ffo trace -s0 -e trace=io_uring_setup,sendto,sendmsg -e inject=io_uring_setup:error=ENOSYS";
    pair.must(&format!("{strace} dwcp sync -a src/ copy; diff -r src copy"));
    let sent = pair.must("cat trace.* | awk '/^send/ { sum += $NF } END { print sum }'");
    assert!((1..100_000).contains(&sent.trim().parse::<u64>().unwrap()), "{sent}");
}

/// An offer costs a lookup of the file's name at each end. The sender opens a file without one.
#[test]
fn a_first_local_copy_looks_up_no_file_name() {
    if !require(&[Need::Program("strace")]) {
        return;
    }
    let pair = Pair::start();
    pair.must("mkdir -p src/new; head -c 500000 /dev/urandom | split -b 1000 - src/new/small.");
    let lookups = || {
        let strace = "strace -fo trace -e trace=newfstatat,statx";
        pair.must(&format!("{strace} dwcp sync -a src/ copy; diff -r src copy"));
        pair.must(r#"awk '/"small\./ { count++ } END { print count + 0 }' trace"#)
            .trim()
            .parse::<u32>()
            .unwrap()
    };
    assert_eq!(lookups(), 0);
    assert!(lookups() >= 1000, "a repeated run compares every file");
}

/// A short report travels with the job's result, and a longer one before it.
#[test]
fn a_local_copy_lists_every_change_whatever_the_size_of_its_report() {
    let pair = Pair::start();
    for count in [1, 100, 200, 400] {
        pair.must(&format!(
            "rm -rf src copy; mkdir src copy; cd src; seq -f 'file-%030g' {count} | xargs touch"
        ));
        let listed = pair.must("dwcp sync -ri src/ copy");
        assert_eq!(listed.lines().filter(|line| line.starts_with(">f+++++++++ file-")).count(), count);
    }
}

#[test]
fn the_absolute_path_of_an_export_needs_a_slash_to_fill_an_existing_directory() {
    let pair = Pair::start();
    pair.must(TREE);
    export(&pair, &[("src", "read")]);
    pair.must("dwcp fetch b:$PWD/src copy; diff -r src copy; rm copy/a");
    pair.fails("dwcp fetch b:$PWD/src copy", "end it with a slash");
    pair.must(
        "test ! -e copy/a; dwcp fetch b:$PWD/src/ copy; dwcp fetch b:$PWD/src/a copy; diff -r src copy",
    );
    pair.fails("dwcp sync -a '--backup-dir=~/attic' src/ b:incoming/", "has no home directories");
}

#[test]
fn failures_have_the_exit_codes_of_rsync_and_destroy_nothing() {
    let pair = Pair::start();
    pair.must(TREE);
    pair.must("mkdir b/incoming/m; touch b/incoming/m/x b/incoming/m/y");
    assert_eq!(pair.run("dwcp sync -rl --delete --max-delete=1 src/ b:incoming/m/").0, 25);
    assert_eq!(pair.run("dwcp sync -rl --delete src/ missing b:incoming/m/").0, 23);
    assert_eq!(
        pair.run("cp -a src out; dwcp sync -rl --remove-source-files out/ missing b:incoming/m/").0,
        23
    );
    pair.must("test -f b/incoming/m/x; test -f b/incoming/m/y; test ! -e out/a; cmp src/a b/incoming/m/a");
    pair.fails("dwcp sync -r src/ b:incoming/no/such/", "--mkpath");
    for pattern in ["''", "'x[y'"] {
        assert_eq!(pair.run(&format!("dwcp send --exclude {pattern} src b:incoming/")).0, 2, "{pattern}");
    }
    pair.fails("dwcp sync -r --crtimes src/ b:incoming/", "--crtimes");
    // The result of a transfer has only 20 failures.
    pair.fails("dwcp sync -a src/ $(seq -f missing%g 30) b:incoming/m/", "missing30");
    pair.must("dwcp sync -rl --mkpath --remove-source-files src/ b:incoming/no/such/");
    assert_eq!(pair.must("test -f b/incoming/no/such/sub/large; find src | sort"), "src\nsrc/sub\n");
}

#[test]
fn the_directories_of_options_stay_in_the_export() {
    let pair = Pair::start();
    pair.must(TREE);
    for option in ["--temp-dir", "--compare-dest", "--copy-dest"] {
        pair.fails(
            &format!("dwcp sync -rl {option}=../.. src/ b:incoming/m/"),
            &format!("{option} ../..: it lies outside"),
        );
    }
}

/// The sender opens only some of the large files at a time, so it finds the others gone.
#[test]
fn files_that_vanish_during_the_transfer_give_exit_code_24() {
    let pair = Pair::start();
    pair.must("mkdir src; head -c 42000000 /dev/urandom | split -b 140000 - src/");
    let (code, output) = pair.run(
        "dwcp sync -r --bwlimit=4M src/ b:incoming/m/ &
         while kill -0 $! && [ -z \"$(ls -A b/incoming/m 2>/dev/null)\" ]; do sleep 0.05; done
         rm src/*; wait $!",
    );
    assert!(code == 24 && output.contains("vanished"), "exit {code}: {output}");
}

#[test]
fn a_silent_peer_gives_exit_code_30() {
    let pair = Pair::start();
    pair.must(TREE);
    let dataplane = pair.b.dataplane();
    process::signal(dataplane, Signal::SIGSTOP);
    let (code, output) = pair.run("dwcp sync -r --timeout=1 src/ b:incoming/m/");
    process::signal(dataplane, Signal::SIGCONT);
    assert!(code == 30 && output.contains("has waited for more than"), "exit {code}: {output}");
}

#[test]
fn lists_of_a_hundred_thousand_patterns_or_files_work() {
    let pair = Pair::start();
    pair.must(TREE);
    pair.must("(seq -f 'other-%g.bin' 50000; seq -f '*.ext%g' 49999; echo large) > patterns");
    pair.must("(seq -f 'none/%g' 99999; echo sub/large) > files; mkdir b/incoming/m; touch b/incoming/m/other-7.bin");
    pair.must("dwcp sync -rl --delete --exclude-from patterns src/ b:incoming/m/");
    assert_eq!(pair.must("cd b/incoming/m; find . | sort"), ".\n./a\n./link\n./other-7.bin\n./sub\n");
    pair.must(
        "cp -r src b/incoming/; dwcp sync --files-from - --ignore-missing-args b:incoming/src back < files",
    );
    assert_eq!(pair.must("find back -type f"), "back/sub/large\n");
}

#[test]
fn a_list_beyond_the_limit_of_a_request_works_in_both_directions() {
    let pair = Pair::start();
    pair.must(&format!(
        "{TREE}; printf '%s\\n' sub/large a link > paths; {LONG_LIST}; mkdir -p src/$deep; touch src/$deep/f src/other
         (seq -f 'other-%g.bin' 1000; echo link) > patterns
         dwcp sync -a --exclude-from patterns --files-from long src/ b:incoming/m/
         rm src/other src/link; diff -r src b/incoming/m; touch b/incoming/m/other
         dwcp fetch --files-from long --ignore-missing-args b:incoming/m/ back; diff -r src back"
    ));
    assert_eq!(pair.must("dwcp transfers --json | grep -c '\"direction\"'"), "2\n");
}

#[test]
fn ls_and_check_stay_within_what_the_peer_may_read() {
    let pair = Pair::start();
    export(&pair, &[("public", "read"), ("drop", "write")]);
    pair.must(&format!("{TREE}; cp -a src public/; echo secret > drop/hidden; mkdir drop/in"));
    assert_eq!(pair.must("dwcp ls b:"), "write      drop\nread-write incoming\nread       public\n");
    let listing = pair.must("dwcp ls b:public/src");
    let names: Vec<_> = listing.lines().map(|line| &line[47..]).collect();
    assert_eq!(names, ["a", "link -> a", "sub/"], "{listing}");
    assert!(pair.must("dwcp ls -r b:public").contains("600,000"));
    assert_eq!(pair.must("dwcp check src b:public/src"), "no differences\n");
    pair.must("echo two > src/a; touch -r public/src/a src/a; rm src/link; touch src/new");
    let expected = "only in src: new\ndiffers: a\nonly in b:public/src: link\n";
    assert_eq!(pair.run("dwcp check src b:public/src"), (1, expected.to_owned()));
    for command in
        ["ls b:drop", "check src b:drop", "ls b:public/..", "sync -r --link-dest=.. src/ b:drop/in/"]
    {
        let (code, output) = pair.run(&format!("dwcp {command}"));
        assert!(code != 0 && !output.contains("hidden"), "{command}: {output}");
    }
    assert!(pair.run("dwcp sync -r --remove-source-files b:public/src moved").0 != 0);
    pair.must("test -f public/src/a");
    // The output must not show that a file exists in a write-only export.
    let output = pair.must("cp drop/hidden src/; dwcp sync -in src/hidden b:drop/");
    assert!(output.starts_with("<f+++++++++ hidden\n"), "{output}");
}

#[test]
fn sources_that_exceed_a_command_are_one_job_within_the_peers_rights() {
    let pair = Pair::start();
    export(&pair, &[("public", "read"), ("drop", "write")]);
    pair.must(
        "for n in $(seq -f %060g 300); do mkdir public/$n; echo $n > public/$n/$n; done; touch drop/hidden",
    );
    let id = pair.must("dwcp sync -rH --delete --detach public/*/ b:incoming/all");
    pair.a.until("the job is done", || {
        pair.a.transfer().filter(|transfer| transfer["state"] == "done" && transfer["direction"] == "send")
    });
    assert_eq!(pair.must("ls b/incoming/all | wc -l"), "300\n", "transfer {id}");
    let sources = "$(printf 'b:%s ' public/*/*)";
    pair.must(&format!("dwcp sync {sources} back; diff -r back b/incoming/all"));
    pair.fails(&format!("dwcp sync {sources} b:drop/hidden refused"), "may not read");
    pair.must("test ! -e refused");
}

#[test]
fn the_last_of_many_sources_is_pinned_when_the_job_is_accepted() {
    if !require(&[Need::DirectoryIdentity]) {
        return;
    }
    let pair = Pair::start();
    pair.must("mkdir -p $(seq -f src/%060g 300) last; touch last/only b/incoming/only");
    pair.b.stop().unwrap();
    pair.must("dwcp sync -r --delete --detach src/*/ last/ b:incoming/; mv last away; mkdir last");
    pair.b.restart();
    pair.a.until("the job notices", || {
        pair.a.transfer().filter(|transfer| transfer["error"].to_string().contains("another directory"))
    });
    pair.must("test -e b/incoming/only");
}

#[test]
fn inplace_keeps_the_inode_and_writes_to_a_block_device() {
    let pair = Pair::start();
    pair.must("head -c 3000000 /dev/urandom > image; truncate -s 6M image; echo small > small");
    pair.must(
        "cd b/incoming; yes | head -c 5000000 > image; cp image small; ln image image2; ln small small2",
    );
    pair.must("dwcp sync --inplace image small b:incoming/; cmp image b/incoming/image2; cmp small b/incoming/small2");
    if !require(&[Need::LoopDevices]) {
        return;
    }
    pair.must(
        "yes | head -c 8388608 > backing; device=$(losetup --find --show backing); trap 'losetup -d $device' EXIT
         if dwcp sync b:incoming/image $device; then exit 1; fi
         dwcp sync --inplace b:incoming/image $device; test -b $device; cmp -n 6291456 image backing
         truncate -s 9M b/incoming/image
         if dwcp sync --inplace b:incoming/image $device; then exit 1; fi",
    );
}

#[test]
fn a_peer_writes_a_volume_only_inside_a_privileged_export_and_reads_none() {
    if !require(&[Need::LoopDevices, Need::DeviceNodes]) {
        return;
    }
    let pair = Pair::start();
    export(&pair, &[("disks", "read-write")]);
    let entry = serde_json::json!({"path": pair.space.path().join("disks"), "access": "read-write", "peers": ["a"], "privileged": true});
    assert_eq!(pair.b.request("PUT", "/api/v1/dwcp/exports/disks", Some(&entry)).unwrap().0, 200);
    pair.must(
        r#"refused() { text=$1; shift; if "$@" > said 2>&1; then exit 1; fi; grep "$text" said || { cat said; false; }; }
        head -c 1M /dev/urandom > data; truncate -s 1M backing
        device=$(losetup --find --show backing); trap 'losetup -d $device' EXIT
        cp -a $device b/incoming/data; ln -s $device disks/data
        refused privileged dwcp sync --write-devices data b:incoming/; test -b b/incoming/data
        refused 'outside the export' dwcp sync --write-devices data b:disks/; test -L disks/data
        refused 'does not read' dwcp diff $device b:incoming/data
        refused 'does not read' dwcp diff --copy-devices b/incoming b:incoming
        cmp -n 1M backing /dev/zero
        cp -a $device disks/node; ln -sf node disks/data
        dwcp send --write-devices data b:disks/; cmp data backing"#,
    );
}

/// The transfer takes two seconds, so the command could print its files before their directories are reported.
#[test]
fn the_lines_of_a_small_transfer_are_sorted_even_if_it_is_slow() {
    let pair = Pair::start();
    pair.must(TREE);
    pair.must("mkdir copy; touch copy/old");
    let output = pair.must("dwcp sync -ri --no-links --exclude link --delete --bwlimit=250 src/ copy");
    assert_eq!(output, "*deleting   old\n>f+++++++++ a\ncd+++++++++ sub/\n>f+++++++++ sub/large\n");
}

#[test]
fn a_file_that_is_rewritten_within_a_second_is_copied_again() {
    let pair = Pair::start();
    pair.must(
        r#"mkdir src
        save() { for size in 9 3000 200000; do yes $1 | head -c $size > src/$size; done; touch -d @1700000000.$2 src/*; }
        for place in '' b:incoming/; do
            here=$(echo $place | tr : /)
            save one 1; dwcp sync -rt src/ ${place}monday
            save two 9; dwcp sync -rt --link-dest=../monday src/ ${place}tuesday; diff -r src ${here}tuesday
            test -z "$(dwcp sync -rtiO --modify-window=1 src/ ${place}monday)"
            dwcp sync -rt src/ ${place}monday; diff -r src ${here}monday
            # tar truncates the times. Only a tiny file is then compared by its content.
            touch -d @1700000000 ${here}monday/*; test -z "$(dwcp sync -rtiO src/ ${place}monday)"
            test $(dwcp sync -rtinO --modify-window=-1 src/ ${place}monday | wc -l) = 3
            touch -d @1700000000.5 ${here}tuesday/9; dwcp sync -rt --link-dest=../tuesday src/ ${place}friday
            test ${here}tuesday/9 -ef ${here}friday/9
            save six 95; dwcp sync -rt src/ ${place}monday; cmp src/9 ${here}monday/9
        done"#,
    );
}

#[test]
fn a_move_keeps_a_source_whose_basis_has_other_content() {
    let pair = Pair::start();
    pair.must(
        r#"for place in '' b:incoming/; do for option in link copy; do
            here=$(echo $place | tr : /); rm -rf src ${here}old ${here}new; mkdir src
            for size in 3000 200000; do for name in equal other; do yes old | head -c $size > src/$name$size; done; done
            touch -d @1700000000 src/*; dwcp sync -rpt src/ ${place}old
            sed -i s/old/new/ src/other*; touch -d @1700000000 src/*
            code=0; dwcp sync -rpt --remove-source-files --$option-dest=../old src/ ${place}new || code=$?
            test $code = 23; test "$(ls src | xargs)" = 'other200000 other3000'
        done; done"#,
    );
}
