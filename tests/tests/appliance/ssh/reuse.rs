//! Moves, copies, rotations and volumes: what the far end has is not sent, and the tree is right in any case.
use dwcp_testkit::{Need, require};

use super::local::Host;

/// Runs a script in a directory with an empty source `s`. It has these functions:
/// - `noise SIZE FILE...` writes random files, and `edit FILE PAGE` rewrites one page.
/// - `tree DIR` writes 3 MB in small and large files, and `seed` copies `s` to `t`.
/// - `push OPTION...` and `pull OPTION...` update `t`. `sent -lt N` tests the bytes that the last of them sent.
/// - `same` tests that `t` equals `s` and has no hard links.
fn run(script: &str) {
    Host::new().must(&format!("{FUNCTIONS}\n{script}"));
}

/// As [`run`], in a private mount namespace.
fn run_with_mounts(script: &str) {
    if !require(&[Need::Mounts]) {
        return;
    }
    Host::new().must_with_mounts(&format!("{FUNCTIONS}\n{script}"));
}

const FUNCTIONS: &str = r#"
    noise() { size=$1; shift; for file; do head -c $size /dev/urandom > $file; done; }
    edit() { dd if=/dev/urandom of=$1 bs=4k count=1 seek=$2 conv=notrunc status=none; }
    tree() { mkdir -p $1/sub; noise 400000 $(seq -f $1/large%g 5); noise 100000 $(seq -f $1/sub/small%g 10); }
    seed() { cp -aT s t; }
    push() { dwcp sync -a --stats "$@" s/ host:t/ > stats; }
    pull() { dwcp sync -a --stats "$@" host:s/ t/ > stats; }
    figure() { sed -n "s/^$1: //p" stats | tr -dc 0-9; }
    sent() { test "$(figure 'Total bytes sent')" "$@" || { cat stats; false; }; }
    list() { find $1 -printf '%P %y %m %Ts\n' | sort; }
    same() { diff -r s t; list s > wanted; list t | diff wanted -; found=$(find t -type f -links +1); test -z "$found"; }
    mkdir s"#;

#[test]
fn a_moved_tree_keeps_its_inodes() {
    for command in ["push", "pull", "push -HAX", "push -c"] {
        run(&format!(
            "tree s/old; seed; mv s/old s/new; stat -c %i t/old/large1 t/old/sub/small1 > inodes
             {command} --delete; same; sent -lt 20000; test $(figure 'Reused from other files') = 3000000
             stat -c %i t/new/large1 t/new/sub/small1 | diff inodes -"
        ));
    }
}

#[test]
fn a_move_inside_a_subdirectory_keeps_the_inode() {
    run("tree s/a; seed; mv s/a/large1 s/a/moved; stat -c %i t/a/large1 > inode
         push --delete; same; stat -c %i t/a/moved | diff inode -");
}

#[test]
fn a_moved_tree_needs_no_space_and_a_full_disk_loses_nothing() {
    run_with_mounts(
        "mkdir t; mount -t tmpfs -o size=3500k disk t; tree s/old; seed; mv s/old s/new
         if push; then false; fi; diff -r s/new t/old; rm -rf t/new
         if push --delete --max-delete=1; then false; fi; diff -r s/new t/old
         found=$(find t -type f -links +1); test -z \"$found\"; rm -rf t/new
         push --delete; same",
    );
}

#[test]
fn a_file_whose_old_name_stays_is_copied() {
    run("tree s/m; seed; for name in a b z; do cp -a s/m s/$name; done; push --delete; same; sent -lt 50000");
    run("tree s/old; seed; cp -r s/old s/copy; push; same; sent -lt 50000");
    run("tree s/old; seed; mv s/old s/new; if push --delete --max-delete=1; then false; fi
         diff -r s/new t/new; diff -r s/new t/old; found=$(find t -type f -links +1); test -z \"$found\"");
    run("tree s/old; seed; mv s/old s/new; chmod -R o= s/new; push --delete; same; sent -lt 20000");
}

#[test]
fn a_move_is_found_in_the_previous_snapshot() {
    run(
        "tree s/old; cp -a s before; mv s/old s/new; push --delete --link-dest=../before; same; sent -lt 20000",
    );
}

#[test]
fn rotated_and_swapped_files_are_not_sent() {
    // More files than a job has open at a time.
    run("for n in $(seq 150); do noise $((140000 + n)) s/log.$n; done; seed
         for n in $(seq 150 -1 1); do mv s/log.$n s/log.$((n + 1)); done
         push --delete; same; sent -lt 300000");
    run("noise 900000 s/a; noise 800000 s/b; noise 90000 s/c; noise 80000 s/d; seed
         swap() { mv $1 x; mv $2 $1; mv x $2; }; swap s/a s/b; swap s/c s/d; push; same; sent -lt 10000");
    run("noise 900000 s/log; noise 800000 s/log.1; seed; echo line >> s/log
         mv s/log.1 s/log.2; mv s/log s/log.1; echo new > s/log; push; same; sent -lt 20000");
}

#[test]
fn a_dump_is_a_delta_against_that_of_the_day_before() {
    run("noise 100K s/dump-1; seed; echo header | cat - s/dump-1 > s/dump-2; push; same; sent -lt 5000");
    for command in ["push", "pull", "dwcp sync -a --stats s/dump-0102 host:t/ > stats"] {
        run(&format!(
            "noise 4M s/dump-0101; seed; echo header | cat - s/dump-0101 > s/dump-0102; edit s/dump-0102 500
             {command}; diff -r s t; sent -lt 50000"
        ));
    }
}

#[test]
fn equal_and_nearly_equal_files_travel_once() {
    run("noise 2M s/a; for name in b c; do cp s/a s/$name; edit s/$name 0; done; echo x | cat - s/a > s/d
         push; same; sent -lt 2300000; test $(figure 'Reused from other files') -gt 6000000");
    run("tree s/a; cp -r s/a s/b; cp -a s/a s/c; pull; same; sent -lt 3500000");
}

#[test]
fn a_candidate_with_equal_size_and_time_but_other_content_is_not_trusted() {
    run("tree s/old; seed; mv s/old s/new; noise 400000 t/old/large1; edit t/old/large2 50; edit t/old/sub/small1 3
         for file in large1 large2 sub/small1; do touch -r s/new/$file t/old/$file; done
         push --delete; same; sent -lt 600000");
}

#[test]
fn an_excluded_path_is_no_candidate() {
    for options in ["--exclude=/old", "--exclude=/old/** --delete-excluded", "-F", "--whole-file"] {
        run(&format!(
            "set -f; tree s/old; echo '- old' > s/.rsync-filter; seed; mv s/old s/new
             push {options}; diff -r s/new t/new; sent -gt 3000000"
        ));
    }
}

/// Starts a push that a new file keeps busy, and waits until some moved files are linked.
const IN_MID_MOVE: &str = "tree s/old; seed; mv s/old s/new; noise 3M s/slow
    setsid dwcp sync -a --delete --bwlimit=500 s/ host:t/ &
    until test $(find t/old -type f -links 2 | wc -l) -ge 5; do kill -0 $!; sleep 0.05; done";

#[test]
fn a_kill_in_mid_move_loses_nothing() {
    run(&format!("{IN_MID_MOVE}; kill -KILL -$!; wait; diff -r s/new t/old; push --delete; same"));
}

#[test]
fn a_candidate_that_changes_after_its_comparison_is_sent() {
    run(&format!(
        "{IN_MID_MOVE}; for file in $(find t/old -type f -links 2); do edit $file 1; done; wait $!; same"
    ));
}

#[test]
fn a_volume_gets_only_its_changed_pages() {
    if !require(&[Need::LoopDevices]) {
        return;
    }
    run_with_mounts(
        "noise 8M image; cp image copy; from=$(losetup -f --show image); to=$(losetup -f --show copy)
         trap 'losetup -d $from $to' EXIT
         sectors() { awk '{ print $7 }' /sys/block/${to#/dev/}/stat; }
         for ends in \"$from host:$to\" \"host:$from $to\" \"$from $to\"; do
             edit image 7; edit image 1500; before=$(sectors)
             dwcp sync -a --stats --copy-devices --write-devices $ends > stats
             cmp image copy; sent -lt 12000; test $(($(sectors) - before)) = 16
         done
         cp -a $from s/disk; push --copy-devices; edit image 9; push --copy-devices --size-only
         test -f t/disk; cmp image t/disk",
    );
}

#[test]
fn a_local_update_in_place_sends_only_the_changes() {
    run("noise 4M s/file; seed; edit s/file 100; touch -d 2020-01-01 s/file
         dwcp sync -a --stats --inplace --no-whole-file s/ t/ > stats; same; sent -lt 10000
         echo more >> s/file; dwcp sync -a --stats --append s/ t/ > stats; same; sent -lt 10000");
}
