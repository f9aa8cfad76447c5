//! A run sends less if both ends remember the previous one, and gives the same result if they do not.
use super::local::Host;
use crate::appliance::pair::Pair;

/// Runs a script for a push and for a pull. It has these functions:
/// - `run OPTION...` updates `t` from `s`, and tests that the two are equal.
/// - `sent -lt N` and `answered -lt N` test the bytes that the sender and the receiver have written to the remote shell.
fn in_both_directions(script: &str) {
    for (operands, to, from) in [("s/ host:t/", "up", "down"), ("host:s/ t/", "down", "up")] {
        Host::new().must(&format!(
            r#"echo 'shift; tee up | XDG_STATE_HOME=$PWD/far sh -c "$*" | tee down' > shell
            export XDG_STATE_HOME=$PWD/near
            run() {{ dwcp sync -a --delete "$@" {operands} > output 2> errors; cat errors; test ! -s errors; diff -r s t; }}
            sent() {{ test $(wc -c < {to}) "$@" || {{ wc -c {to}; false; }}; }}
            answered() {{ test $(wc -c < {from}) "$@" || {{ wc -c {from}; false; }}; }}
            mkdir s; set -x
            {script}"#
        ));
    }
}

/// The names of these files do not compress well.
const TREE: &str = "for name in $(od -An -v -tx8 -N16000 /dev/urandom); do printf %300s > s/$name; done";

#[test]
fn the_entries_of_an_unchanged_tree_are_not_sent_again() {
    in_both_directions(&format!(
        "{TREE}; run; run; sent -lt 8000
        echo new > s/new; run; sent -lt 8000
        rm -r near far; run; sent -gt 16000; run; sent -lt 8000"
    ));
}

#[test]
fn a_lost_cache_or_a_changed_destination_is_not_noticed_by_the_user() {
    in_both_directions(&format!(
        "{TREE}; seq 1000 > s/kept; run; run
        for lost in near far nothing; do
            rm -rf $lost; echo other > t/kept; touch t/extraneous; touch -r s t
            run -i -b --backup-dir=../saved; test $(grep -c kept output) = 1; grep -q 'deleting *extraneous' output
            test $(wc -l < output) = 2; grep -q other saved/kept; rm -r saved; run; run
        done"
    ));
}

#[test]
fn a_second_attempt_does_not_list_the_directory_that_the_first_has_written_to() {
    in_both_directions(
        "mkdir s/a; seq 1000 > s/a/small; head -c 200000 /dev/urandom > s/large; touch -d 2020-01-01 s s/a; run; run
        echo x >> s/large; rm t/a/small; run -i
        test \"$(cut -d' ' -f2 output | sort | xargs)\" = 'a/ a/small large'",
    );
}

#[test]
fn a_file_that_changes_every_night_needs_no_signature() {
    in_both_directions(
        "shift_data() { (echo $1; cat s/dump) > dump; mv dump s/dump; touch -d \"$1 days ago\" s/dump; }
        head -c 6M /dev/urandom > s/dump; run
        shift_data 9; run; answered -gt 30000
        shift_data 8; run; answered -lt 8000; sent -lt 50000
        shift_data 7; run; answered -lt 8000; sent -lt 50000
        # The copy keeps its size and time, so only its content shows that the signature is outdated.
        cp -p t/dump stamp; printf other | dd of=t/dump seek=99 bs=4k conv=notrunc; touch -r stamp t/dump
        shift_data 6; run; answered -gt 30000; sent -lt 50000",
    );
}

#[test]
fn a_job_whose_tree_contains_the_cache_keeps_none() {
    Host::new().must(
        "mkdir s; seq 1000 > s/file; dwcp sync -a s/ host:t/; find .local -name cache | grep -q .
        XDG_STATE_HOME=$PWD/s/state dwcp sync -a s/ host:t/; test -z \"$(find s -name cache)\"",
    );
}

#[test]
fn nodes_continue_at_once_if_the_receiver_has_lost_its_file_list() {
    let pair = Pair::start();
    pair.must(&format!("mkdir s; {TREE}"));
    let run = || {
        let output = pair.must(&format!("dwcp sync -a --json s/ b:{}/t/", dwcp_testkit::Node::EXPORT));
        let transfer = &serde_json::from_str::<serde_json::Value>(&output).unwrap()["transfer"];
        crate::appliance::assert_same(&pair.space.path().join("s"), &pair.b.incoming().join("t"));
        (transfer["attempt"].as_u64().unwrap(), transfer["counts"]["bytes_wire"].as_u64().unwrap() < 8000)
    };
    assert_eq!([run(), run()], [(1, false), (1, true)]);
    std::fs::remove_dir_all(pair.b.home.join("state/runs/cache")).unwrap();
    assert_eq!([run(), run()], [(2, false), (1, true)]);
}
