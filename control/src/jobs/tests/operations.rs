//! Tests of pause, resume and cancel.
use dwcp_abi::ipc::Outcome;
use dwcp_api::TransferState;

use super::{Fixture, state};
use crate::jobs::{CommandResult, LiveStats};

#[test]
fn job_is_paused_from_the_end_of_its_attempt_until_resumed() {
    let mut bench = Fixture::new();
    bench.attach(7);
    let id = bench.create_job();
    bench.progress(id, 1);
    bench.commands();
    assert!(matches!(bench.jobs.pause(id), CommandResult::Accepted(_)));
    assert!(matches!(bench.jobs.pause(id), CommandResult::Already));
    bench.settle();
    assert_eq!(bench.commands(), ["pause"]);
    bench.finish(id, 1, Outcome::Interrupted);
    assert_eq!((bench.commands(), state(&bench, id)), (vec!["forget".to_owned()], TransferState::Paused));
    bench.advance(3600);
    assert_eq!(bench.commands(), Vec::<String>::new());
    assert!(matches!(bench.jobs.resume(id), CommandResult::Accepted(_)));
    bench.settle();
    assert_eq!(bench.commands(), ["forget", "start 2"]);
    assert!(matches!(bench.jobs.resume(id), CommandResult::Already));
    assert!(matches!(bench.jobs.pause(99), CommandResult::Unknown));
}

#[test]
fn pauses_do_not_count_against_the_retry_limit() {
    let mut bench = Fixture::new();
    bench.attach(7);
    let id = bench.create_job();
    for attempt in 1..100 {
        bench.progress(id, attempt);
        bench.jobs.pause(id);
        bench.settle();
        bench.finish(id, attempt, Outcome::Interrupted);
        assert_eq!(state(&bench, id), TransferState::Paused);
        bench.jobs.resume(id);
        bench.settle();
        assert!(bench.commands().contains(&format!("start {}", attempt + 1)));
    }
    bench.progress(id, 100);
    bench.finish(id, 100, Outcome::Interrupted);
    assert_eq!(state(&bench, id), TransferState::Interrupted);
}

/// Resume races first with the write of the pause, and then with the end of the stopped attempt.
#[test]
fn resume_right_after_pause_continues_promptly() {
    let mut bench = Fixture::new();
    bench.attach(7);
    let id = bench.create_job();
    bench.progress(id, 1);
    bench.commands();
    bench.jobs.pause(id);
    bench.jobs.resume(id);
    bench.settle();
    assert_eq!(bench.commands(), Vec::<String>::new());
    bench.jobs.pause(id);
    bench.settle();
    bench.jobs.resume(id);
    bench.settle();
    assert_eq!(bench.commands(), ["pause"]);
    bench.finish(id, 1, Outcome::Interrupted);
    bench.advance(1);
    assert_eq!(bench.commands(), ["forget", "forget", "start 2"]);
}

#[test]
fn waiting_job_pauses_immediately_and_can_be_cancelled() {
    let mut bench = Fixture::new();
    let id = bench.create_job();
    bench.jobs.pause(id);
    bench.settle();
    assert_eq!(state(&bench, id), TransferState::Paused);
    bench.attach(7);
    assert_eq!(bench.commands(), ["snapshot"]);
    bench.jobs.cancel(id, bench.now);
    bench.settle();
    assert_eq!(state(&bench, id), TransferState::Cancelled);
    assert!(matches!(bench.jobs.resume(id), CommandResult::Unknown));
}

#[test]
fn pause_survives_a_dataplane_crash() {
    let mut bench = Fixture::new();
    bench.attach(7);
    let id = bench.create_job();
    bench.progress(id, 1);
    bench.jobs.handle_detached();
    assert_eq!(bench.jobs.show(id).unwrap().0.state, TransferState::Interrupted);
    bench.jobs.pause(id);
    bench.settle();
    let (document, _) = bench.jobs.show(id).unwrap();
    assert_eq!(document.state, TransferState::Paused);
    assert!(document.error().unwrap().contains("the pause takes effect when it is back"));
    bench.attach(8);
    assert_eq!(state(&bench, id), TransferState::Paused);
    assert!(!bench.commands().iter().any(|commands| commands.starts_with("start")));
}

/// Otherwise the receiver would keep partial files that no attempt will resume.
#[test]
fn cancel_between_attempts_cleans_up_the_receiver() {
    for is_paused in [true, false] {
        let mut bench = Fixture::new();
        bench.attach(7);
        let id = bench.create_job();
        bench.progress(id, 1);
        if is_paused {
            bench.jobs.pause(id);
            bench.settle();
        }
        bench.bytes_done = 40;
        bench.finish(id, 1, Outcome::Interrupted);
        bench.commands();
        assert!(matches!(bench.jobs.cancel(id, bench.now), CommandResult::Accepted(_)));
        bench.settle();
        assert_eq!(bench.commands(), ["forget", "start 2", "cancel"]);
        bench.bytes_done = 0;
        bench.progress(id, 2);
        bench.finish(id, 2, Outcome::Interrupted);
        assert_eq!((state(&bench, id), bench.jobs.active()), (TransferState::Cancelled, 0));
        assert_eq!(bench.stored[&id].counts.bytes_done, 40, "earlier progress stays visible");
    }
}

/// A restarted dataplane, on either node, does not know about the receiver's partial files.
#[test]
fn cancel_while_a_dataplane_is_down_cleans_up_the_receiver() {
    for is_own in [true, false] {
        let mut bench = Fixture::new();
        bench.attach(7);
        let id = bench.create_job();
        bench.progress(id, 1);
        bench.commands();
        if is_own {
            bench.jobs.handle_detached();
        }
        assert!(matches!(bench.jobs.cancel(id, bench.now), CommandResult::Accepted(_)));
        bench.settle();
        if is_own {
            bench.attach(8);
        } else {
            bench.finish(id, 1, Outcome::Interrupted);
        }
        let commands = bench.commands();
        assert!(commands.ends_with(&["start 2".to_owned(), "cancel".to_owned()]), "{commands:?}");
        bench.finish(id, 2, Outcome::Interrupted);
        assert_eq!((state(&bench, id), bench.jobs.active()), (TransferState::Cancelled, 0));
    }
}

#[test]
fn cancel_is_immediate_if_the_peer_cannot_be_notified() {
    let mut bench = Fixture::new();
    bench.attach(7);
    let id = bench.create_job();
    bench.finish(id, 1, Outcome::Interrupted);
    bench.commands();
    bench.jobs.set_draining(true, bench.now);
    bench.jobs.cancel(id, bench.now);
    bench.settle();
    assert_eq!((state(&bench, id), bench.commands()), (TransferState::Cancelled, vec!["forget".to_owned()]));
}

/// Otherwise the job would run after a crash.
#[test]
fn cancel_is_acknowledged_only_once_durable() {
    let mut bench = Fixture::new();
    let id = bench.create_job();
    bench.store_works = false;
    let CommandResult::Accepted(mut durable) = bench.jobs.cancel(id, bench.now) else {
        panic!("it was refused")
    };
    assert!(durable.try_recv().is_err(), "nothing is written yet");
    bench.settle();
    assert_eq!((durable.try_recv(), bench.jobs.active()), (Ok(false), 1));
    bench.store_works = true;
    bench.advance(1);
    assert_eq!((state(&bench, id), bench.jobs.active()), (TransferState::Cancelled, 0));
}

#[test]
fn paused_job_has_no_rate_or_eta() {
    let mut bench = Fixture::new();
    let id = bench.create_job();
    let mut record = bench.stored[&id].clone();
    (record.is_scanned, record.counts.bytes_total) = (true, 100);
    for (state, rate, eta) in [
        (TransferState::Running, 10, Some(10)),
        (TransferState::Paused, 0, None),
        (TransferState::Interrupted, 0, None),
    ] {
        record.state = state;
        let document = record.document(LiveStats { rate_bytes_per_s: 10, ..LiveStats::default() }, 0);
        assert_eq!((document.rate_bytes_per_s, document.eta_seconds), (rate, eta), "{state:?}");
    }
}
