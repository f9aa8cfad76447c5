//! Runs on hosts that lack temporary space, `/proc`, threads, descriptors or memory, or that lose a mount or their peer.
use std::fs;

use dwcp_testkit::{Need, require};

use super::fill;
use super::local::Host;

/// Runs a script in a private mount namespace. It works in `/mnt`, so it may cover the temporary directories.
fn with_mounts(script: &str) {
    let host = Host::new();
    if require(&[Need::Mounts, Need::OtherUsers, Need::DeviceNodes]) {
        fill(&host.path().join("s"), 1_000_000);
        fs::write(host.path().join("script"), script).unwrap();
        host.must(
            "cp \"$(command -v dwcp)\" .
             unshare -m sh -ec 'mount --bind . /mnt; cd /mnt; PATH=/mnt:$PATH HOME=/mnt sh -ex script'",
        );
    }
}

/// Uses pins, both journals, attached lists and the report, at each end.
const MIRRORS: &str = "
    seq -f unused-pattern-%g 3000 > rules
    for operands in 's/ d/' 's/ far:d/' 'far:s/ d/'; do
        rm -rf d attic; mkdir d; echo old > d/old
        dwcp sync -ai --delete --max-delete=5 --backup-dir=../attic --exclude-from=rules $operands > changes
        diff -r s d; test -f attic/old; grep -aq 'deleting *old' changes
    done";

#[test]
fn a_mirror_needs_no_space_in_any_temporary_directory() {
    for options in ["size=4k", "ro"] {
        with_mounts(&format!(
            "for place in /tmp /var/tmp /dev/shm; do
                 mount -t tmpfs -o {options} none $place; head -c 8k /dev/zero > $place/fill || true
             done {MIRRORS}"
        ));
    }
}

#[test]
fn a_mirror_needs_no_proc_and_still_knows_the_umask_and_its_capabilities() {
    with_mounts(&format!(
        "mount -t tmpfs none /proc {MIRRORS}
         chmod 666 s/a.log; mknod s/null c 1 3; umask 027
         dwcp sync -rD s/ far:modes; test $(stat -c %a modes/a.log) = 640; test -c modes/null"
    ));
}

#[test]
fn low_limits_at_either_end_do_not_stop_a_copy() {
    // The limit on tasks applies to all processes of a user other than root, so the test has its own user.
    with_mounts(
        "chmod 777 .; user=\"setpriv --reuid $((1000000 + $$)) --regid 65534 --clear-groups\"
         for n in $(seq 60); do mkdir s/$n; echo $n > s/$n/small; head -c 130k s/large.bin > s/$n/large; done
         for limit in --nproc=12 --nofile=100 --data=100000000; do
             limited=\"$user prlimit $limit dwcp\"
             $limited sync -ai s/ local > changes
             dwcp sync -a --dwcp-path \"$limited\" s/ far:pushed
             for copy in local pushed; do diff -r s $copy; rm -r $copy; done
         done
         for tasks in 1 2 3 4 5 6; do
             $user prlimit --nproc=$tasks dwcp sync -a s/ local 2> errors && exit 1
             grep -q 'cannot start' errors; test $(grep -c panicked errors) = 0
         done",
    );
}

#[test]
fn finished_files_do_not_use_up_the_descriptors_on_fast_storage() {
    with_mounts(
        "mkdir fast; mount -t tmpfs none fast; mkdir fast/s
         for n in $(seq 100); do head -c 130k /dev/urandom > fast/s/$n; done
         prlimit --nofile=100 dwcp sync -a fast/s/ fast/d; diff -r fast/s fast/d",
    );
}

#[test]
fn an_unmount_inside_the_source_protects_its_copy_and_the_rest_arrives() {
    // With few descriptors, the scan cannot run ahead of the data, so it reaches the second source after the unmount.
    with_mounts(
        "for n in $(seq 12); do head -c 200k s/large.bin > s/$n; done; mkdir -p z/stick; ulimit -n 128
         mirror() {
             rm -rf d; mkdir -p d/z/stick; touch d/z/stick/kept d/z/extra; mount -t tmpfs none z/stick
             dwcp sync -a --delete --bwlimit=2000 \"$@\" d/ 2> errors &
             until test -d d/s; do sleep 0.01; done; umount -l z/stick
             status=0; wait $! || status=$?
             diff -r s d/s; test -f d/z/stick/kept
         }
         mirror -x s z; test $status = 0; test ! -e d/z/extra
         mirror --ignore-errors far:s far:z; test $status = 23; grep -q 'z/stick.*unmounted' errors",
    );
}

#[test]
fn the_timeout_ends_a_run_whose_far_end_is_silent() {
    let host = Host::new();
    fill(&host.path().join("s"), 6_000_000);
    fs::write(host.path().join("shell"), "shift; echo $$ > far-pid; exec \"$@\"\n").unwrap();
    host.must(
        "dwcp sync -a --timeout=4 --bwlimit=100 s/ far:d > errors 2>&1 &
         timeout 30 sh -c 'until test -d d; do sleep 0.01; done' || { cat errors; exit 1; }
         kill -STOP $(cat far-pid)
         status=0; wait $! || status=$?
         kill -CONT $(cat far-pid) || true
         cat errors; test $status = 30; grep -q 'has not answered for 4s' errors",
    );
}

#[test]
fn the_errors_of_a_login_are_dropped_only_if_rsync_takes_over() {
    Host::new().must(
        "mkdir s bin; printf '#!/bin/sh\\n' > bin/rsync; chmod +x bin/rsync; PATH=$PWD/bin:$PATH
         run() { dwcp sync -aq --rsync-fallback --dwcp-path \"echo banner >&2; $1\" s/ far:d 2> errors; }
         run false; test ! -s errors
         run dwcp; grep -qx banner errors
         run 'echo ssh: no route to host >&2; exit 255;' && exit 1; grep -qx banner errors",
    );
}
