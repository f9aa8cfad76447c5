//! A job that frees space on a full disk must give the result that it has with ample space.
use dwcp_testkit::{Need, require};

use super::local::Host;

/// Runs a script for each route, in a new directory whose subdirectory `m` is a disk of 6 MiB. `$from` and `$to` are the
/// prefixes of the operands, and `fill DIRECTORY [SIZE]` writes 4 MiB in files of that size.
pub(super) fn on_each_route(script: &str) {
    if require(&[Need::Mounts]) {
        Host::new().must_with_mounts(&format!(
            r#"mkdir link; ln -s "$(command -v dwcp)" link/rsync; PATH=$PWD/link:$PATH; export RSYNC_RSH="sh $PWD/shell"
            fill() {{ mkdir -p $1; head -c 4M /dev/urandom | split -b ${{2:-256K}} - $1/; }}
            exits() {{ wanted=$1; shift; code=0; "$@" || code=$?; test $code = $wanted; }}
            for route in local push pull; do
                mkdir -p $route/m $route/s; cd $route; mount -t tmpfs -o size=6M disk m; from=; to=
                case $route in push) to=host:$PWD/;; pull) from=host:$PWD/;; esac
                {script}
                cd ..
            done"#
        ));
    }
}

#[test]
fn a_mirror_keeps_the_rules_that_it_started_with() {
    on_each_route(
        "for option in --delete --delete-before; do
            fill s/new; fill m/old; mkdir s/sub m/sub
            echo kept > m/.rules; echo other rule > s/.rules; echo also > m/sub/.rules; touch m/kept m/sub/also
            rsync -a $option --filter=':- .rules' ${from}s/ ${to}m
            rm m/kept m/sub/also; diff -r s m; rm -r s/* m/*
        done",
    );
}

#[test]
fn a_mirror_backs_up_each_path_once() {
    on_each_route(
        "for option in --inplace --ignore-times --no-times; do
            fill m/old; echo first > m/a; head -c 1M /dev/urandom > m/b; cp -a m before
            echo second > s/a; head -c 3M /dev/urandom > s/b
            rsync -a $option --delete --backup-dir=$PWD/saved ${from}s/ ${to}m
            diff -r s m; diff -r before saved; rm -r m/* before saved
        done
        echo first > m/a; echo gone > m/c; head -c 7M /dev/urandom > s/b
        exits 11 rsync -ab --delete-excluded ${from}s/ ${to}m
        grep first m/a~; grep gone m/c~; found=$(find m -name '.dwcp*'); test -z \"$found\"",
    );
}

#[test]
fn all_passes_have_one_id_one_limit_and_one_report() {
    on_each_route(
        r#"fill s/new; fill m/old
        exits 11 rsync -a --delete --max-delete=16 ${from}s/ ${to}m 2> errors
        grep 'would exceed --max-delete' errors; test $(ls m/old | wc -l) = 16; rm -r m/new
        dwcp sync -ai --json --delete --max-delete=17 ${from}s/ ${to}m | tr -d ' \n' > result
        diff -r s m; grep -q '"id":1,' result; grep -q '"deleted":17' result"#,
    );
}

#[test]
fn a_source_that_is_unmounted_before_the_disk_fills_deletes_nothing() {
    on_each_route(
        "mount -t tmpfs disk s; head -c 3M /dev/urandom > s/new; fill m/old; touch s/kept m/kept
        rsync -a --delete --bwlimit=1000 ${from}s/ ${to}m & job=$!
        until ls -A m | grep 'part$\\|new'; do sleep 0.02; done
        umount -l s; wait $job || true; test -e m/kept",
    );
}

#[test]
fn a_move_keeps_the_files_that_decide_about_others() {
    on_each_route(
        "fill m/one/sub; mkdir m/two; echo first > m/one/a; echo second > m/two/a
        echo '. .more' > m/one/.rsync-filter; echo '- secret' > m/one/.more; touch m/one/secret
        head -c 200K /dev/urandom > m/one/b; ln m/one/b m/one/sub/z; touch -d 2001-01-01 m/one/sub m/one
        rsync -aHF m/one/ m/two/ wanted
        rsync -aHF --remove-source-files ${from}m/one/ ${from}m/two/ ${to}m/to
        found=$(rsync -aHcni --delete wanted/ m/to); test -z \"$found\"
        test \"$(find m/one m/two -type f | xargs)\" = 'm/one/secret m/two/a'",
    );
}

#[test]
fn a_move_within_a_full_disk_finishes_with_any_selection() {
    // With the limit, the first sources are removed before the disk is full.
    let slow = "-a --bwlimit=1500";
    let selections = ["-a --ignore-existing", "-r", "-ru", "-ac", "-am", "-t --files-from=list", slow];
    // With `-L`, no source is removed before the end of an attempt, so the move needs passes.
    let with_passes = selections.map(|options| format!("{options} -L"));
    for options in selections.into_iter().chain(["-a --del"]).chain(with_passes.iter().map(String::as_str)) {
        on_each_route(&format!(
            "fill s/sub; ls s/sub | sed s,^,sub/, > list; cp -a s m/from
            rsync {options} --stats --remove-source-files ${{from}}m/from/ ${{to}}m/to > stats
            diff -r s m/to; rmdir m/from/sub m/from; grep 'Total file size: 4,194,304' stats"
        ));
    }
}

/// Each further attempt would scan all remaining sources again.
#[test]
fn a_move_within_a_full_disk_takes_one_attempt() {
    on_each_route(
        r#"for options in -a '-a --in-order'; do for size in 8K 256K; do
            fill s/sub $size; head -c 1M /dev/urandom | split -b 16K - s/; cp -a s m/from
            dwcp sync $options --json --remove-source-files ${from}m/from/ ${to}m/to | tr -d ' \n' > result
            diff -r s m/to; rmdir m/from/sub m/from; grep '"attempt":1,' result; rm -r s/* m/to
        done; done"#,
    );
}

#[test]
fn small_files_do_not_block_a_move_within_a_full_disk() {
    on_each_route(
        "fill mixed 64K; head -c 960K /dev/urandom > mixed/A; cp -a mixed m/from
        rsync -a --remove-source-files ${from}m/from/ ${to}m/to; diff -r mixed m/to; rmdir m/from; rm -r m/to
        fill small 32K; cp -a small m/from
        dwcp sync -a --remove-source-files ${from}m/from/* ${to}m/to/; diff -r small m/to; rmdir m/from",
    );
}

#[test]
fn a_move_that_cannot_fit_keeps_each_file_in_one_place() {
    on_each_route(
        "fill s/1; fill s/2; cp -a s wanted
        exits 11 rsync -a --remove-source-files ${from}s/ ${to}m
        test $(find s m -type f | wc -l) = 32; cp -a m/. s; diff -r wanted s",
    );
}

#[test]
fn a_move_of_a_growing_file_fails() {
    on_each_route(
        "head -c 1M /dev/urandom > s/log; while echo more >> s/log; do sleep 0.01; done & writer=$!
        code=0; rsync -a --bwlimit=700 --remove-source-files ${from}s/ ${to}m || code=$?; kill $writer
        test $code = 23",
    );
}

#[test]
fn an_interrupted_mirror_has_not_listed_the_moves_that_it_undoes() {
    on_each_route(
        "mkdir s/a s/b; head -c 100K /dev/urandom | split -b 25K - s/a/; cp -a s/a m/old
        head -c 5M /dev/urandom > s/b/large
        timeout 3 rsync -a --delete --bwlimit=300 --out-format=%n ${from}s/ ${to}m > listed || true
        for name in $(grep ^a/. listed); do test -e m/$name; done
        rm -rf m/a; rsync -a --delete --out-format=%n ${from}s/ ${to}m > listed; test $(grep -c ^a/. listed) = 4",
    );
}

#[test]
fn a_move_whose_source_is_unmounted_does_not_succeed_with_its_files_left() {
    on_each_route(
        "mkdir disk; mount -t tmpfs disk disk; mount --bind disk s; head -c 2M /dev/urandom > s/file
        rsync -a --remove-source-files --bwlimit=1000 ${from}s/ ${to}m & job=$!
        until ls -A m | grep .; do sleep 0.02; done
        umount -l s; if wait $job; then test ! -e disk/file; fi",
    );
}
