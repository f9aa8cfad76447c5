//! Exit codes and JSON follow the causes of a transfer, whatever its files are called and however many notes it has.
use dwcp_testkit::{Need, require};

use super::callers::{host, run};

#[test]
fn changing_files_do_not_hide_refused_owners() {
    if !require(&[Need::Owners, Need::Program("setpriv")]) {
        return;
    }
    // The rate limit keeps each file in flight for much longer than the writer takes to change all of them.
    run(
        &host(),
        r#"mkdir busy; for n in $(seq 14); do head -c 600000 /dev/urandom > busy/$(printf %0$((n * n))d $n); done
           chown 1234:1234 busy/*
           timeout 60 sh -c 'while sleep 0.01; do for f in busy/*; do echo x 1<> $f; done; done' > /dev/null 2>&1 &
           trap "kill $!" EXIT
           for operands in 'busy/ far:pushed' 'far:busy/ pulled'; do
               exits 23 setpriv --bounding-set -chown rsync -a --super --allow-changing-files --bwlimit=5m $operands 2> err
               grep '^rsync: --super: could not set the owner or group of 14 entries' err
               test $(grep -c 'may mix versions' err) -gt 6
           done"#,
    );
}

#[test]
fn a_phrase_in_a_name_does_not_change_the_result() {
    run(
        &host(),
        r#"for name in 'a: No space left on device: b' 'are free at the receiver: free some space there'; do
               exits 23 rsync -a "$PWD/$name" far:d/ 2> err; grep '^rsync: \[sender\] .*directory (2)$' err
               rm -rf t u; mkdir -p t "u/$name\\/full"; touch "t/$name\\"
               exits 23 rsync -a t/ far:u/
           done
           exits 23 dwcp sync -a --json "$PWD/a: b" far:d/ > out 2> err
           tr -d ' \n' < out | grep -F '"failure_causes":[{'
           for field in '"kind":"not_found"' '"errno":2' '"side":"sender"' "\"path\":\"$PWD/a: b\""; do grep -F "$field" err; done"#,
    );
}

#[test]
fn the_file_that_did_not_fit_is_listed_under_its_whole_name() {
    if !require(&[Need::Mounts]) {
        return;
    }
    run(
        &host(),
        r#"mkdir t small; head -c 100000 /dev/urandom > 't/a: b'
           exits 11 unshare --mount sh -c 'mount -t tmpfs -o size=4k none small; rsync -ri t/ far:small/' > out
           test "$(cat out)" = '<f......... a: b'"#,
    );
}

#[test]
fn an_unusable_destination_has_the_exit_code_of_rsync() {
    run(&host(), "touch file
         for operands in 'file far:absent/f' 'file absent/f' 'far:file absent/f' 'file far:file/f' 's/ far:file'; do
             exits 3 rsync -a $operands
         done
         for operands in 'file far:absent/d/' 's/ far:absent/d' 'far:s absent/d' 'file s far:absent/d'; do
             exits 11 rsync -a $operands
         done
         exits 1 dwcp sync -a file far:absent/f; test ! -e absent");
}
