//! A watch in the foreground that runs for a long time: beside large files, log rotation and outages.
use super::local::Host;

/// Runs a script in which `start ARGUMENTS` starts a watch as `$job`, and `await TEST` waits for a condition.
fn with_watch(script: &str) {
    Host::new().must(&format!(
        r#"await() {{ until eval "$1"; do kill -0 $job; sleep 0.05; done; }}
        start() {{ dwcp sync -a --watch "$@" 2> errors & job=$!; trap 'cat errors; kill $job' EXIT; await 'grep -q watching errors'; }}
        mkdir s; echo first > s/first
        {script}"#
    ));
}

#[test]
fn a_large_file_delays_no_other_and_its_removal_is_not_undone() {
    with_watch(
        "start --delete --bwlimit=2000 s/ host:d/
        head -c 14M /dev/urandom > large; mv large s/; await 'ls -A d | grep -q part$'
        echo small > s/small; await 'test -e d/small'; test ! -e d/large
        mv s/large s/renamed; await 'diff -rq s d'",
    );
}

#[test]
fn a_rotated_log_is_opened_again() {
    with_watch(
        "start --log-file=log s/ d/; mv log log.1; kill -HUP $job
        echo second > s/second; await 'grep -qs second log'; if grep second log.1; then exit 1; fi",
    );
}

#[test]
fn a_watch_connects_again_and_sends_what_has_changed_meanwhile() {
    with_watch(
        r#"echo 'test ! -e outage || exit 255; echo $$ > far; shift; eval "exec $*"' > shell
        start --delete s/ host:d/; touch outage; kill -KILL $(cat far); await 'grep -q "again in 2 s" errors'
        echo second > s/second; cp -p s/first time; echo FIRST > s/first; touch -r time s/first
        rm outage; await 'diff -rq s d'; rm s/second; await 'diff -rq s d'"#,
    );
}

#[test]
fn a_watch_that_starts_on_an_emptied_source_logs_how_to_confirm_that() {
    with_watch(
        r#"touch s/second; dwcp sync -a s/ d/; rm s/*
        start --delete --max-delete=1 --log-file=log s/ d/; await 'grep -q "dwcp confirm" log'; test -e d/first
        $(grep -o 'dwcp confirm [0-9a-f]*' log | tail -n 1); await 'diff -rq s d'"#,
    );
}
