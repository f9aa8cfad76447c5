//! Work that comes from a backup, or whose pins a node has lost, changes nothing until an operator resumes it.
use crate::appliance::pair::Pair;
use crate::appliance::safeguards::{FETCH, SEND};

impl Pair {
    fn fill(&self, source: &str, mirror: &str) {
        self.must(&format!("mkdir -p {source} {mirror}; echo 1 > {mirror}/last; head -c 4000000 /dev/urandom > {source}/large"));
    }

    /// Stops `a`, runs the script, restores the file `backup`, and starts `a`. Returns the output of the restore.
    fn restore(&self, script: &str) -> String {
        self.a.stop().unwrap();
        let output = self.must(&format!("{script}; dwcp restore state --input backup --state-dir a/state"));
        self.a.restart();
        output
    }

    fn until_paused_by(&self, cause: &str) {
        self.until_transfer("it waits for the operator", |transfer| {
            assert!(transfer["finished_at"].is_null(), "{transfer}");
            transfer["state"] == "paused" && transfer["cause"]["kind"] == cause
        });
        assert!(self.must("dwcp transfers").contains("transfers resume 1"));
    }
}

fn back_up_a_running_mirror() -> Pair {
    let pair = Pair::start();
    pair.fill("from", "b/incoming/m");
    pair.must(&format!("{SEND} --delete --detach --bwlimit 64kbps"));
    pair.until_transfer("it runs", |transfer| transfer["state"] == "running");
    pair.must("dwcp backup state --output backup");
    pair
}

#[test]
fn a_rebuilt_node_mirrors_its_source_only_after_the_operator_resumes() {
    let pair = back_up_a_running_mirror();
    let output = pair.restore("rm -r a/state/control.* a/state/jobs; mv from saved; mkdir from");
    assert!(output.contains("transfers resume 1") && output.contains("--delete"), "{output}");
    pair.until_paused_by("restored");
    pair.must("test -f b/incoming/m/last; cp saved/large from; dwcp limit 1 off; dwcp transfers resume 1");
    pair.must("dwcp transfers follow 1; cmp from/large b/incoming/m/large");
}

#[test]
fn a_restored_transfer_keeps_the_pins_that_still_exist() {
    let pair = back_up_a_running_mirror();
    pair.restore("mv from saved; mkdir empty; ln -s empty from");
    pair.until_paused_by("restored");
    pair.must("dwcp transfers resume 1");
    pair.until_it_waits();
    pair.must("test -f b/incoming/m/last");
}

#[test]
fn neither_end_replaces_lost_or_damaged_pins_without_the_operator() {
    for (command, source, mirror) in [(SEND, "from", "b/incoming/m"), (FETCH, "b/incoming/m", "to")] {
        for loss in ["rm -r a/state/jobs", "rm -r b/state/jobs", "truncate -s 3 b/state/jobs/*.pins"] {
            let pair = Pair::start();
            pair.fill(source, mirror);
            pair.begin_and_pause(command);
            pair.must(loss);
            pair.a.restart();
            pair.must("dwcp transfers resume 1");
            pair.until_paused_by("pins_lost");
            pair.must(&format!("test -f {mirror}/last; dwcp transfers resume 1; dwcp transfers follow 1"));
            pair.must(&format!("diff -r {source} {mirror}"));
        }
    }
}

/// A node with PostgreSQL is in this situation after it has lost its state directory.
#[test]
fn a_transfer_that_never_reached_its_peer_also_needs_its_pins() {
    let pair = Pair::start();
    pair.fill("from", "b/incoming/m");
    pair.b.stop().unwrap();
    pair.must(&format!("{SEND} --delete --detach"));
    pair.a.stop().unwrap();
    pair.must("rm -r a/state/jobs from; mkdir from");
    pair.b.restart();
    pair.a.restart();
    pair.until_paused_by("pins_lost");
    pair.must("test -f b/incoming/m/last");
}

#[test]
fn a_restored_watch_stays_paused_until_the_operator_resumes() {
    let pair = Pair::start();
    pair.mirrors(
        "mkdir source; echo 1 > source/f; dwcp sync -a --delete --watch --detach source/ b:incoming/m",
        "m",
    );
    pair.until_watch("watching");
    pair.must("dwcp backup state --output backup; dwcp watches remove 1");
    let output = pair.restore("rm source/f");
    assert!(output.contains("watches resume 1"), "{output}");
    pair.a.restart();
    pair.until_watch("suspended");
    assert!(pair.must("test -f b/incoming/m/f; dwcp watches").contains("watches resume 1"));
    pair.mirrors("dwcp watches resume 1", "m");
    pair.a.restart();
    pair.mirrors("echo 2 > source/g", "m");
}

/// After the move, `two/same` is no longer hidden by `one/same`, whose only copy is at the destination.
#[test]
fn a_restored_move_that_has_ended_replaces_nothing() {
    let pair = Pair::start();
    pair.fill("one", "b/incoming/m");
    pair.must("mkdir two; echo first > one/same; echo second one > two/same");
    pair.must("dwcp sync -a --remove-source-files --detach --bwlimit=8 one/ two/ b:incoming/m");
    pair.until_transfer("it runs", |transfer| transfer["state"] == "running");
    pair.must(
        "dwcp backup state --output backup; dwcp limit 1 off; dwcp transfers follow 1; test ! -e one/same",
    );
    pair.restore("rm -r a/state/control.* a/state/jobs");
    pair.until_paused_by("restored");
    pair.fails("dwcp transfers resume 1; dwcp transfers follow 1", "has already ended once");
    pair.must("grep first b/incoming/m/same; grep second two/same");
}

#[test]
fn a_receiver_that_has_lost_the_pin_of_a_watch_waits_for_the_operator() {
    let pair = Pair::start();
    pair.mirrors(
        "mkdir source; echo 1 > source/f; dwcp sync -a --delete --watch --detach source/ b:incoming/m",
        "m",
    );
    let causes_of_a_comparison: [&dyn Fn(); 2] =
        [&|| drop(pair.must("echo 2 > source/g")), &|| pair.a.restart()];
    for cause_comparison in causes_of_a_comparison {
        pair.until_watch("watching");
        pair.must("rm b/state/jobs/watch-*.pins; echo 3 > b/incoming/m/foreign");
        cause_comparison();
        // After a restart, the watch may first be suspended because the dataplane is not attached yet.
        let paused = || pair.until_watch("suspended")["transfer"].as_u64();
        let declined = pair.a.until("its transfer is paused", paused);
        pair.must(&format!("dwcp transfers cancel {declined}"));
        pair.a.until("the next transfer is paused too", || paused().filter(|id| *id != declined));
        let listed = pair.must("test -f b/incoming/m/foreign; dwcp watches");
        assert!(listed.contains("watches resume 1"), "{listed}");
        pair.mirrors("dwcp watches resume 1", "m");
    }
}
