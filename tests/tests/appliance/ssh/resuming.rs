//! A partial file belongs to the version of its source, and not to the run that has begun it.
use super::local::Host;

/// `begin SOURCE DESTINATION` starts a slow run as `$job`, and waits until it has written 3 MiB. `finish` takes the same
/// operands, and checks that it has sent less than the whole file and left no partial file.
const FUNCTIONS: &str = r#"
    begin() {
        setsid dwcp sync -a --bwlimit=2000 "$@" & job=$!
        until test "$(du -k $(find d* -name '*.part') /dev/null | sort -n | tail -n 1 | cut -f 1)" -gt 3000; do sleep 0.05; done
    }
    finish() {
        sent=$(dwcp sync -a --stats "$@" | sed -n 's/^Total bytes sent: //p' | tr -d ,); test $sent -lt 6500000
        found=$(find d* -name '.dwcp.*'); test -z "$found"
    }
    mkdir -p s/monday d; head -c 8M /dev/urandom > s/monday/image
"#;

#[test]
fn a_run_continues_after_its_directories_were_renamed() {
    Host::new().must(&format!(
        "{FUNCTIONS}
        begin s/ host:d/; kill -KILL -$job; wait
        mv d d2; mv s/monday s/tuesday; mv d2/monday d2/tuesday
        finish s/ host:d2/; diff -r s d2"
    ));
}

#[test]
fn a_run_continues_while_the_old_far_end_is_still_alive() {
    Host::new().must(&format!(
        r#"{FUNCTIONS}
        begin s/ host:d/; kill -STOP -$job; trap 'kill -KILL -$job' EXIT
        # The files of a run that has only just stalled are left alone.
        sleep 11
        finish s/ host:d/; diff -r s d"#
    ));
}

#[test]
fn two_live_runs_both_succeed() {
    Host::new()
        .must(&format!("{FUNCTIONS} begin s/ host:d/; dwcp sync -a s/ host:d/; wait $job; diff -r s d"));
}

#[test]
fn the_partial_file_of_an_older_version_is_removed() {
    Host::new().must(&format!(
        "{FUNCTIONS}
        begin s/ host:d/; kill -KILL -$job; wait; mv d d2; head -c 5M /dev/urandom > s/monday/image
        finish s/ host:d2/; diff -r s d2"
    ));
}
