//! Tests of reconciling with the dataplane after a restart of control.
use dwcp_abi::codec::Encoded;
use dwcp_abi::ipc::{Command, Event, Outcome, SnapshotEnd};
use dwcp_abi::wire::TreeOptions;

use super::{Fixture, config};
use crate::jobs::reconcile::InvalidEvent;
use crate::jobs::{Jobs, RecoveredJobs};

/// The token of the first snapshot request to the only worker.
fn snapshot_token(bench: &Fixture) -> u64 {
    let command = bench.jobs.next_command(0).unwrap();
    let Ok(Command::Snapshot(snapshot)) = Command::decode(command) else { panic!("no snapshot") };
    snapshot.token
}

/// The response may still be in the ring when the next control attaches, and it omits jobs submitted since.
#[test]
fn snapshot_for_a_previous_control_is_ignored() {
    let mut killed = Fixture::new();
    killed.attach(7);
    let stale = snapshot_token(&killed);
    let id = killed.create_job();

    let mut bench = Fixture::new();
    bench.now.unix_ms += 1;
    bench.jobs = Jobs::new(&config());
    let unfinished = vec![killed.stored[&id].clone()];
    bench.jobs.handle_recovered(RecoveredJobs { next_id: id + 1, unfinished });
    bench.attach(7);
    let own = snapshot_token(&bench);
    assert_eq!(bench.commands(), ["snapshot"]);
    let end = |token| Event::SnapshotEnd(SnapshotEnd { token });
    assert_eq!(bench.jobs.handle_event(0, &end(stale), bench.now), Err(InvalidEvent::UnknownToken));
    assert_eq!(bench.commands(), Vec::<String>::new());
    assert_eq!(bench.jobs.handle_event(0, &end(own), bench.now), Ok(()));
    assert_eq!(bench.commands(), ["start 1"], "the dataplane has lost it");
}

#[test]
fn waiting_job_shows_why_there_is_no_dataplane() {
    let mut bench = Fixture::new();
    let id = bench.create_job();
    let error = |bench: &Fixture| bench.jobs.show(id).unwrap().0.error();
    assert_eq!(error(&bench), None, "it may just be starting");
    let mut changes = bench.jobs.watch(id).unwrap();
    changes.mark_unchanged();
    bench.jobs.handle_unavailable("nobody listens there");
    assert!(changes.has_changed().unwrap());
    assert_eq!(error(&bench).unwrap(), "waiting for the dataplane: nobody listens there");
    bench.attach(1);
    assert_eq!(error(&bench), None);
}

/// A peer that has refused a job has no pin for it, and would refuse an attempt that requires one.
#[test]
fn the_next_attempt_requires_the_peers_pin_only_after_an_acceptance() {
    for (is_accepted, bytes_done) in [(false, 100), (true, 0)] {
        let mut bench = Fixture::attached();
        let id = bench.create_job();
        (bench.is_accepted, bench.bytes_done) = (is_accepted, bytes_done);
        bench.finish(id, 1, Outcome::Postponed);
        bench.commands();
        bench.jobs.resume(id);
        bench.advance(1);
        while !matches!(Command::decode(bench.jobs.next_command(0).unwrap()), Ok(Command::Send(_))) {
            bench.jobs.handle_command_taken(0);
        }
        let Ok(Command::Send(send)) = Command::decode(bench.jobs.next_command(0).unwrap()) else {
            panic!("no second attempt")
        };
        assert_eq!((send.attempt, send.options.tree.has(TreeOptions::PEER_PINNED)), (2, is_accepted));
    }
}
