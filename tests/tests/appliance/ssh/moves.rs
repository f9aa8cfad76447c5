//! A move decides for each file whether its source goes.
use dwcp_testkit::{Need, require};

use super::local::Host;
use super::passes::on_each_route;

#[test]
fn an_interrupted_move_has_removed_what_arrived_and_its_repetition_completes_the_tree() {
    on_each_route(
        r#"mkdir s/sub; for name in 1 2 3 4 5; do head -c 200K /dev/urandom > s/sub/$name; done
        head -c 4M /dev/urandom > s/sub/last; echo '- secret' > s/.rules; touch s/secret; touch -d 2001-01-01 s/sub s
        rsync -a --filter=': .rules' s/ wanted
        rsync -a --filter=': .rules' --bwlimit=400 --remove-source-files ${from}s/ ${to}m & job=$!
        while test -e s/sub/1 -o -e s/sub/2; do sleep 0.05; done
        kill $job; wait $job || true; test -e s/sub/last -a -e s/.rules
        rsync -a --filter=': .rules' --remove-source-files ${from}s/ ${to}m
        found=$(rsync -acni --delete wanted/ m); test -z "$found"; test "$(find s -type f)" = s/secret"#,
    );
}

#[test]
fn a_move_that_deletes_first_keeps_its_sources_after_a_failure() {
    on_each_route(
        "echo a > s/a; echo b > s/b; mkdir m/b; touch m/b/kept
        exits 23 rsync -a --delete-before --exclude=kept --remove-source-files ${from}s/ ${to}m; test -e s/a",
    );
}

#[test]
fn only_the_open_and_the_failed_files_stay() {
    on_each_route(
        r#"mkdir m/blocked; touch m/blocked/other; echo old > s/there; cp -p s/there m/; ln -s there s/link
        for name in blocked open small; do echo $name > s/$name; done; head -c 1M /dev/urandom > s/large; ln s/large s/twin
        exec 7>> s/open
        exits 23 dwcp sync -aH --remove-source-files ${from}s/ ${to}m 2> errors 7>&-
        grep 'open: a program has it open for writing' errors; test "$(ls s | xargs)" = 'blocked open'
        test m/large -ef m/twin; echo more >&7; exec 7>&-; rm -r m/blocked
        dwcp sync -aH --remove-source-files ${from}s/ ${to}m; rmdir s; grep more m/open"#,
    );
}

#[test]
fn one_failing_file_does_not_stop_a_move_within_a_full_disk() {
    on_each_route(
        r#"fill m/from; cp -a m/from wanted; touch m/from/blocked; mkdir -p m/to/blocked/other
        exits 23 dwcp sync -a --remove-source-files ${from}m/from/ ${to}m/to
        test "$(ls m/from)" = blocked; diff -r -x blocked wanted m/to"#,
    );
}

#[test]
fn a_source_stays_if_its_copy_lacks_requested_metadata() {
    if require(&[Need::Mounts, Need::OtherUsers, Need::Fuse, Need::Program("bindfs")]) {
        Host::new().must_with_mounts(
            r#"mkdir s disk share; bindfs --chown-deny --chgrp-deny disk share; trap 'umount -l share' EXIT
            echo own > s/own; echo small > s/small; head -c 1M /dev/urandom > s/large; chown 1201:1201 s/small s/large
            for run in first second; do
                code=0; dwcp sync -a --remove-source-files s/ share/home 2> errors || code=$?
                test $code = 23; grep -e --no-owner errors; test "$(ls s | xargs)" = 'large small'
            done
            dwcp sync -a --no-owner --no-group --remove-source-files s/ share/home; rmdir s"#,
        );
    }
}

#[test]
fn a_source_stays_if_its_other_name_at_the_destination_lacks_requested_metadata() {
    if require(&[Need::Mounts, Need::OtherUsers, Need::Fuse, Need::Program("bindfs")]) {
        Host::new().must_with_mounts(
            r#"mkdir s disk share; bindfs --chown-deny --chgrp-deny disk share; trap 'umount -l share' EXIT
            head -c 3000 /dev/urandom > s/a; ln s/a s/b; touch -d 2001-01-01 s/a; cp -p s/a kept; chown 1201:1201 s/a
            for name in a b; do
                mkdir share/$name; cp -p kept share/$name/$name
                code=0; dwcp sync -aH --remove-source-files s/ share/$name || code=$?
                test $code = 23; test "$(ls s | xargs)" = 'a b'
            done"#,
        );
    }
}
