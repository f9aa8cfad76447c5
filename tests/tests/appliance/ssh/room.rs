//! Destinations that are nearly full, that pool several disks, or that have reached the limit on hard links.
use dwcp_testkit::{Need, require};

use super::local::Host;

/// `d` is a disk of 12 MiB. `fill DIRECTORY SIZE` writes 8 MiB in files of that size.
const PRELUDE: &str = r#"ln -s "$(command -v dwcp)" rsync; mkdir s d; mount -t tmpfs -o size=12M disk d
    fill() { mkdir -p $1; head -c 8M /dev/urandom | split -b $2 - $1/; }
"#;

fn run(needs: &[Need], script: &str) {
    if require(&[Need::Mounts]) && require(needs) {
        Host::new().must_with_mounts(&format!("{PRELUDE}{script}"));
    }
}

#[test]
fn every_file_of_a_nearly_full_disk_is_replaced() {
    run(
        &[],
        "for size in 2M 512K 32K; do for command in './rsync s/ d' 'dwcp sync s/ host:d' './rsync -I host:s/ d'; do
            fill s $size; fill d $size; touch -d 2020-02-02 d/*
            $command -a; diff -r s d; rm s/* d/*
        done; done",
    );
}

#[test]
fn a_marker_does_not_follow_data_that_lacks_space() {
    run(
        &[],
        "for size in 13M 70M; do
            yes | head -c $size > s/data; touch s/done
            ./rsync -a s/ d && exit 1; test $? = 11; found=$(ls -A d); test -z \"$found\"
        done",
    );
}

#[test]
fn files_spread_over_the_disks_of_a_pool() {
    run(
        &[Need::Fuse, Need::Program("mergerfs")],
        "mkdir e pool; mount -t tmpfs -o size=10M disk e
        mergerfs -o category.create=mfs,minfreespace=1M $PWD/d:$PWD/e pool; trap 'umount -l pool' EXIT
        fill s/1 1M; fill s/2 512K
        for command in './rsync -S s/ pool' 'dwcp sync s/ host:pool'; do
            $command -a; diff -r s pool; rm -r pool/*
        done",
    );
}

#[test]
fn a_snapshot_gets_a_new_copy_at_the_limit_on_links() {
    run(
        &[Need::LoopDevices, Need::Program("mkfs.ext4"), Need::Program("debugfs")],
        "echo shared > s/1; for name in 2 3 4 5 6 7; do ln s/1 s/$name; done; mkdir tree; cp -a s tree/old
        mkfs.ext4 -q -d tree image 8M; debugfs -w -R 'set_inode_field old/1 links_count 64996' image
        mount -o loop image d
        for command in ./rsync 'dwcp sync'; do
            $command -aH --link-dest=../old s/ d/new; diff -r s d/new
            test $(stat -c %h d/new/* | sort -u) = 7; test $(stat -c %h d/old/1) = 64996; rm -r d/new
        done",
    );
}

#[test]
fn a_nearly_full_mirror_follows_a_rename() {
    run(
        &[],
        "for size in 1M 64K; do for command in './rsync s/ d' 'dwcp sync -W s/ host:d' './rsync host:s/ d'; do
            fill s/old $size; cp -a s/old d; mv s/old s/new
            $command -ai --delete > listed; diff -r s d
            test $(grep -c 'f+++' listed) = $(ls s/new | wc -l); grep deleting listed
            mv s/new s/newer; ln -s newer s/new
            $command -a --delete; diff -r --no-dereference s d; rm -r s/* d/*
        done; done",
    );
}

#[test]
fn room_is_not_made_against_a_safeguard() {
    run(
        &[],
        "fill s/old 1M; cp -a s/old d; mv s/old s/new
        for option in --max-delete=3 --delete-after --delay-updates --exclude=old missing; do
            ./rsync -a --delete $option s/ d && exit 1
            diff -r s/new d/old; rm -rf d/new
        done",
    );
}

#[test]
fn files_move_within_a_nearly_full_disk() {
    run(
        &[],
        "fill s 1M; cp -a s d/from
        dwcp sync -a --remove-source-files d/from/ d/to; diff -r s d/to; rmdir d/from",
    );
}

#[test]
fn small_files_that_wait_for_their_turn_leave_room_for_a_large_one() {
    run(
        &[],
        "for operands in 's/ d' '-H --bwlimit=20000 s/ host:d' 'host:s/ d'; do
            for top in s d; do fill $top/later 64K; head -c 2M /dev/urandom | split -b 1M - $top/; done
            touch -d 2020-02-02 d/* d/later/*
            ./rsync -a $operands; diff -r s d; stat -c %.9Z d/a? d/later/* | sort -c -n; rm -r s/* d/*
        done",
    );
}
