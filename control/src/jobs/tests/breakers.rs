//! Tests of jobs that wait for a circuit breaker or during a drain.
use std::time::Duration;

use dwcp_abi::ipc::Outcome;
use dwcp_api::TransferState;

use super::{Fixture, config};
use crate::jobs::{Jobs, RecoveredJobs};

/// The state of the breaker for paris.
fn state(bench: &mut Fixture) -> dwcp_resilience::BreakerState {
    bench.jobs.breakers.peer_stats(bench.now)["paris"].state
}

#[test]
fn jobs_wait_for_a_peer_whose_breaker_is_open_and_probes_go_one_by_one() {
    let mut bench = Fixture::attached();
    let first = bench.create_job();
    bench.commands();
    for (attempt, pause_s) in [(1, 1), (2, 2), (3, 4), (4, 8)] {
        bench.finish(first, attempt, Outcome::Interrupted);
        bench.advance(pause_s);
        bench.commands();
    }
    bench.finish(first, 5, Outcome::Interrupted);
    // The fifth failure opened the breaker. The job does not fail, and new jobs are accepted and wait.
    let second = bench.create_job();
    let third = bench.create_job();
    bench.advance(29);
    assert_eq!(bench.commands(), ["forget"]);
    let (document, _) = bench.jobs.show(second).unwrap();
    assert_eq!(document.state, TransferState::Queued);
    let reason = "waiting: the circuit breaker of peer paris is open, because attempts keep failing";
    assert_eq!(document.error().as_deref(), Some(reason));
    let (document, _) = bench.jobs.show(first).unwrap();
    assert_eq!(document.error(), Some(format!("{reason}; last error: no route")));
    // Half-open: one probe at a time, and the next only after that one has a result.
    bench.advance(1);
    assert_eq!(bench.commands(), ["forget", "start 6"]);
    bench.advance(5);
    assert_eq!(bench.commands(), Vec::<String>::new());
    bench.progress(first, 6);
    assert_eq!(bench.commands(), ["start 1"]);
    bench.progress(second, 1);
    assert_eq!(bench.commands(), ["start 1"]);
    assert!(bench.jobs.show(third).unwrap().0.error().is_none());
    assert_eq!(state(&mut bench), dwcp_resilience::BreakerState::Closed);
    bench.finish(first, 6, Outcome::Done);
    assert_eq!(bench.stored[&first].state, TransferState::Done);
}

/// The next transfer to that peer may be days away.
#[test]
fn one_completed_transfer_closes_the_breaker() {
    let mut bench = Fixture::attached();
    let id = bench.create_job();
    for attempt in 1..=5 {
        bench.finish(id, attempt, Outcome::Interrupted);
        bench.advance(30);
    }
    bench.progress(id, 6);
    assert_eq!(state(&mut bench), dwcp_resilience::BreakerState::HalfOpen);
    bench.finish(id, 6, Outcome::Done);
    assert_eq!(state(&mut bench), dwcp_resilience::BreakerState::Closed);
}

/// A peer's restart interrupts all jobs for it at once.
#[test]
fn simultaneous_interruptions_count_as_one_failure() {
    let mut bench = Fixture::attached();
    let ids: Vec<u64> = (0..8).map(|_| bench.create_job()).collect();
    bench.now.uptime += Duration::from_secs(1);
    for id in ids {
        bench.finish(id, 1, Outcome::Interrupted);
    }
    let stats = &bench.jobs.breakers.peer_stats(bench.now)["paris"];
    assert_eq!((stats.state, stats.failures_total), (dwcp_resilience::BreakerState::Closed, 1));
}

/// A job starts without waiting for a tick, and its first attempt counts like any other.
#[test]
fn a_job_waits_for_a_peer_that_has_failed_before() {
    let mut bench = Fixture::attached();
    bench.advance(1);
    let before = bench.create_job();
    bench.finish(before, 1, Outcome::Interrupted);
    bench.advance(1);
    bench.finish(before, 2, Outcome::Done);
    let id = bench.create_job();
    for (attempt, pause_s) in [(1, 1), (2, 2), (3, 4), (4, 8)] {
        bench.finish(id, attempt, Outcome::Interrupted);
        bench.advance(pause_s);
    }
    bench.finish(id, 5, Outcome::Interrupted);
    assert_eq!(bench.stored[&id].state, TransferState::Interrupted);
    let stats = &bench.jobs.breakers.peer_stats(bench.now)["paris"];
    assert_eq!(stats.state, dwcp_resilience::BreakerState::Open);
}

/// Failing jobs open the breaker while another job for that peer is still making progress.
#[test]
fn progress_of_a_running_job_unblocks_waiting_jobs() {
    let mut bench = Fixture::attached();
    let works = bench.create_job();
    bench.progress(works, 1);
    for _ in 0..5 {
        let fails = bench.create_job();
        bench.finish(fails, 1, Outcome::Interrupted);
    }
    let waits = bench.create_job();
    assert_eq!(state(&mut bench), dwcp_resilience::BreakerState::Open);
    assert!(bench.jobs.show(waits).unwrap().0.error().is_some());
    bench.commands();
    bench.progress(works, 1);
    assert_eq!(bench.commands(), Vec::<String>::new(), "the job is stalled");
    bench.bytes_done += 1;
    bench.progress(works, 1);
    assert_eq!(bench.commands(), ["start 1"]);
    assert_eq!(state(&mut bench), dwcp_resilience::BreakerState::HalfOpen);
    bench.progress(waits, 1);
    assert_eq!(state(&mut bench), dwcp_resilience::BreakerState::Closed);
}

#[test]
fn blocked_retry_keeps_its_last_error() {
    let mut bench = Fixture::attached();
    let ids: Vec<u64> = (0..5).map(|_| bench.create_job()).collect();
    for id in &ids {
        bench.finish(*id, 1, Outcome::Interrupted);
    }
    bench.advance(5);
    let error = |bench: &Fixture| bench.jobs.show(ids[0]).unwrap().0.error().unwrap();
    assert!(error(&bench).starts_with("waiting: "), "{}", error(&bench));
    bench.jobs.breakers.reset(Some("paris"), bench.now);
    bench.advance(1);
    assert_eq!(error(&bench), "no route");
}

#[test]
fn failed_probe_reopens_the_breaker_and_reset_closes_it() {
    let mut bench = Fixture::attached();
    let ids: Vec<u64> = (0..5).map(|_| bench.create_job()).collect();
    for id in &ids {
        bench.finish(*id, 1, Outcome::Interrupted);
    }
    bench.commands();
    bench.advance(29);
    assert_eq!(bench.commands(), Vec::<String>::new());
    bench.advance(1);
    assert_eq!(bench.commands(), ["forget", "start 2"]);
    bench.finish(ids[0], 2, Outcome::Interrupted);
    bench.commands();
    bench.advance(29);
    assert_eq!(bench.commands(), Vec::<String>::new());
    assert!(bench.jobs.breakers.reset(Some("paris"), bench.now));
    assert!(!bench.jobs.breakers.reset(Some("nowhere"), bench.now));
    bench.advance(1);
    assert_eq!(bench.commands().iter().filter(|command| command.starts_with("start")).count(), 5);
}

#[test]
fn local_refusals_do_not_affect_the_peer_breaker() {
    let mut bench = Fixture::attached();
    bench.elapsed_ns = 0;
    for _ in 0..20 {
        let id = bench.create_job();
        bench.finish(id, 1, Outcome::Interrupted);
    }
    let state = bench.jobs.breakers.peer_stats(bench.now)["paris"].state;
    assert_eq!(state, dwcp_resilience::BreakerState::Closed);
}

/// The job waits for hours, even though the breaker stays closed.
#[test]
fn job_waits_for_a_draining_peer_and_shows_why() {
    let mut bench = Fixture::attached();
    let id = bench.create_job();
    for attempt in 1..=500 {
        assert!(bench.commands().contains(&format!("start {attempt}")));
        bench.finish(id, attempt, Outcome::Postponed);
        let (document, _) = bench.jobs.show(id).unwrap();
        let waits = Some("waiting for a free slot: no route");
        assert_eq!((document.state, document.error().as_deref()), (TransferState::Queued, waits));
        bench.advance(15);
    }
    assert_eq!(
        bench.jobs.breakers.peer_stats(bench.now)["paris"].state,
        dwcp_resilience::BreakerState::Closed
    );
    bench.finish(id, 501, Outcome::Done);
    assert_eq!(bench.stored[&id].state, TransferState::Done);
}

#[test]
fn full_peer_is_retried_with_backoff() {
    let mut bench = Fixture::attached();
    let id = bench.create_job();
    for (attempt, pause_s) in [(1, 1), (2, 2), (3, 4), (4, 8), (5, 15), (6, 15)] {
        bench.finish(id, attempt, Outcome::Postponed);
        bench.commands();
        bench.advance(pause_s - 1);
        assert_eq!(bench.commands(), Vec::<String>::new(), "attempt {attempt} was retried too early");
        bench.advance(1);
        assert!(bench.commands().contains(&format!("start {}", attempt + 1)), "after attempt {attempt}");
    }
}

#[test]
fn job_times_out_if_its_peer_drains_forever() {
    let mut bench = Fixture::attached();
    let id = bench.create_job();
    for attempt in 1..=3 {
        bench.finish(id, attempt, Outcome::Postponed);
        bench.now.uptime += Duration::from_secs(13 * 3600);
        bench.advance(1);
    }
    let given_up = &bench.stored[&id];
    assert_eq!(given_up.state, TransferState::Failed);
    assert_eq!(given_up.error().as_deref(), Some("gave up after 24 hours: no route"));
    assert_eq!(bench.jobs.active(), 0);
}

/// Interrupts every attempt for this many hours.
fn interrupt_all(bench: &mut Fixture, ids: &[u64], hours: u64) {
    for _ in 0..hours * 120 {
        for id in ids {
            if let Some((record, _)) = bench.jobs.show(*id) {
                bench.finish(*id, record.attempt, Outcome::Interrupted);
            }
        }
        bench.commands();
        bench.now.uptime += Duration::from_secs(30);
        bench.jobs.handle_tick(bench.now);
        bench.settle();
    }
}

#[test]
fn a_job_does_not_wait_for_ever() {
    let mut bench = Fixture::attached();
    let ids: Vec<u64> = (0..5).map(|_| bench.create_job()).collect();
    interrupt_all(&mut bench, &ids, 23);
    assert_eq!(bench.jobs.active(), 5);
    interrupt_all(&mut bench, &ids, 2);
    let error = |id: u64| bench.stored[&id].error().unwrap();
    assert!(error(ids[4]).starts_with("gave up after 24 hours: waiting"), "{}", error(ids[4]));
    // The oldest job is the probe each time.
    assert_eq!(error(ids[0]), "gave up after 24 hours: no route");
    assert_eq!(bench.jobs.active(), 0);
}

#[test]
fn job_with_occasional_progress_does_not_time_out() {
    let mut bench = Fixture::attached();
    let id = bench.create_job();
    for day in 1..=3 {
        interrupt_all(&mut bench, &[id], 20);
        bench.bytes_done = day * 1000;
        interrupt_all(&mut bench, &[id], 1);
        bench.bytes_done = 0;
    }
    assert_eq!(bench.jobs.active(), 1);
}

/// For example, on a node that is switched off each night.
#[test]
fn blocked_time_survives_a_restart_and_is_reset_by_progress() {
    for (moves, active) in [(false, 0), (true, 1)] {
        let mut bench = Fixture::attached();
        let id = bench.create_job();
        interrupt_all(&mut bench, &[id], 20);
        if moves {
            let attempt = bench.jobs.show(id).unwrap().0.attempt;
            bench.bytes_done = 1000;
            bench.progress(id, attempt);
            bench.bytes_done = 0;
        }
        let unfinished = vec![bench.stored[&id].clone()];
        bench.jobs = Jobs::new(&config());
        bench.jobs.handle_recovered(RecoveredJobs { next_id: id + 1, unfinished });
        bench.now.uptime = Duration::ZERO;
        bench.attach(8);
        interrupt_all(&mut bench, &[id], 6);
        assert_eq!(bench.jobs.active(), active, "{moves}");
    }
}

#[test]
fn local_drain_does_not_time_jobs_out() {
    let mut bench = Fixture::attached();
    let id = bench.create_job();
    interrupt_all(&mut bench, &[id], 1);
    bench.jobs.set_draining(true, bench.now);
    interrupt_all(&mut bench, &[id], 30);
    assert_eq!(bench.jobs.active(), 1);
}

#[test]
fn draining_node_finishes_running_jobs_and_starts_none() {
    let mut bench = Fixture::attached();
    let id = bench.create_job();
    bench.commands();
    bench.jobs.set_draining(true, bench.now);
    let later = bench.create_job();
    bench.advance(5);
    assert_eq!((bench.commands(), bench.jobs.in_progress()), (Vec::new(), 1));
    bench.finish(id, 1, Outcome::Done);
    assert_eq!((bench.commands(), bench.jobs.in_progress()), (vec!["forget".to_owned()], 0));
    bench.jobs.set_draining(false, bench.now);
    bench.settle();
    assert_eq!(bench.commands(), ["start 1"]);
    bench.finish(later, 1, Outcome::Done);
    assert_eq!(bench.jobs.active(), 0);
}

#[test]
fn reconnected_peer_is_retried_immediately() {
    let mut bench = Fixture::attached();
    for _ in 0..5 {
        let fails = bench.create_job();
        bench.finish(fails, 1, Outcome::Interrupted);
    }
    bench.create_job();
    bench.commands();
    bench.jobs.handle_peer_back(b"another", bench.now);
    bench.settle();
    assert_eq!(bench.commands(), Vec::<String>::new());
    bench.jobs.handle_peer_back(b"paris", bench.now);
    bench.settle();
    assert_eq!(bench.commands(), ["start 1"]);
}
