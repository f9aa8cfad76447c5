//! Tests of jobs that the local worker or the peer refuses for lack of a slot.
use std::sync::Arc;

use dwcp_abi::ipc::Outcome;
use dwcp_api::TransferState;

use super::{Fixture, config};
use crate::jobs::{JobRequest, PinnedAt};

/// The peer refuses the attempt.
fn refuse(bench: &mut Fixture, id: u64, attempt: u32) {
    bench.finish(id, attempt, Outcome::Postponed);
}

/// The local worker refuses the attempt, which it reports with zero elapsed time.
fn refuse_locally(bench: &mut Fixture, id: u64, attempt: u32) {
    let elapsed_ns = std::mem::take(&mut bench.elapsed_ns);
    bench.finish(id, attempt, Outcome::Interrupted);
    bench.elapsed_ns = elapsed_ns;
}

fn attempts(bench: &Fixture, ids: &[u64]) -> Vec<u32> {
    ids.iter().map(|id| bench.jobs.active[id].record.attempt).collect()
}

#[test]
fn freed_slot_goes_to_the_oldest_job_immediately() {
    let mut bench = Fixture::attached();
    let running = [bench.create_job(), bench.create_job()];
    let waiting = [bench.create_job(), bench.create_job(), bench.create_job()];
    refuse_locally(&mut bench, waiting[0], 1);
    refuse(&mut bench, waiting[1], 1);
    refuse_locally(&mut bench, waiting[2], 1);
    assert_eq!(attempts(&bench, &waiting), [1, 1, 1], "a refusal frees no slot");
    bench.finish(running[0], 1, Outcome::Done);
    assert_eq!(attempts(&bench, &waiting), [2, 1, 1]);
    // A repeated refusal wakes no other job.
    refuse_locally(&mut bench, waiting[0], 2);
    assert_eq!(attempts(&bench, &waiting), [2, 1, 1]);
    bench.finish(running[1], 1, Outcome::Failed);
    bench.finish(waiting[0], 3, Outcome::Done);
    assert_eq!(attempts(&bench, &waiting[1..]), [2, 1]);
}

#[test]
fn slot_goes_to_another_peer_only_if_its_job_will_fit() {
    let mut bench = Fixture::new();
    let mut config = config();
    let identity = dwcp_config::Identity([2; 32]);
    config.peers.push(dwcp_config::Peer { name: "berlin".into(), identity, ..dwcp_config::Peer::default() });
    bench.jobs.handle_config(&config, bench.now);
    bench.attach(7);
    let to_berlin = |bench: &mut Fixture| {
        let like = bench.create_job();
        let request = (*bench.jobs.active[&like].record.request).clone();
        let request = JobRequest { peer: "berlin".into(), ..request };
        bench.finish(like, 1, Outcome::Cancelled);
        let (id, _durable) = bench.jobs.create(Arc::new(request), None, PinnedAt::Neither, bench.now);
        bench.settle();
        id
    };
    let berlin = [to_berlin(&mut bench), to_berlin(&mut bench), to_berlin(&mut bench)];
    let paris = [bench.create_job(), bench.create_job(), bench.create_job()];
    refuse(&mut bench, berlin[0], 1);
    refuse_locally(&mut bench, berlin[1], 1);
    refuse_locally(&mut bench, paris[2], 1);
    bench.finish(paris[0], 1, Outcome::Done);
    assert_eq!(attempts(&bench, &berlin), [1, 1, 1], "jobs for the same peer go first");
    assert_eq!(attempts(&bench, &paris[2..]), [2]);
    bench.finish(paris[1], 1, Outcome::Done);
    assert_eq!(attempts(&bench, &berlin), [1, 2, 1], "berlin itself has refused the first");
    // Berlin has as many running jobs as paris had, and that number may be the limit per peer.
    refuse_locally(&mut bench, berlin[1], 2);
    bench.finish(paris[2], 2, Outcome::Done);
    assert_eq!(attempts(&bench, &berlin), [1, 2, 1]);
}

#[test]
fn refused_job_is_shown_as_queued_for_a_slot() {
    let mut bench = Fixture::attached();
    let id = bench.create_job();
    for attempt in 1..=5 {
        refuse_locally(&mut bench, id, attempt);
        let (document, live) = bench.jobs.show(id).unwrap();
        assert_eq!(document.error().as_deref(), Some("waiting for a free slot: no route"));
        let document = document.document(live, bench.now.unix_ms);
        assert_eq!((document.state, document.attempt, document.started_at), (TransferState::Queued, 1, None));
        bench.advance(16);
    }
    // A job that has made progress is still shown as interrupted.
    bench.progress(id, 6);
    bench.bytes_done = 9;
    bench.finish(id, 6, Outcome::Interrupted);
    bench.advance(16);
    bench.bytes_done = 0;
    refuse_locally(&mut bench, id, 7);
    let (document, _) = bench.jobs.show(id).unwrap();
    assert_eq!((document.state, document.attempt), (TransferState::Interrupted, 7));
    assert_eq!(document.error().as_deref(), Some("no route"));
}

/// Thousands of jobs may be waiting for a draining peer.
#[test]
fn only_one_refused_job_per_peer_retries_at_a_time() {
    let mut bench = Fixture::attached();
    let ids: Vec<u64> = (0..6).map(|_| bench.create_job()).collect();
    for id in &ids {
        refuse(&mut bench, *id, 1);
    }
    bench.advance(1);
    assert_eq!(attempts(&bench, &ids), [2, 1, 1, 1, 1, 1]);
    bench.advance(30);
    assert_eq!(attempts(&bench, &ids), [2, 1, 1, 1, 1, 1], "it has no answer yet");
    refuse(&mut bench, ids[0], 2);
    bench.advance(1);
    assert_eq!(attempts(&bench, &ids), [2, 1, 1, 1, 1, 1]);
    bench.advance(1);
    assert_eq!(attempts(&bench, &ids), [2, 2, 1, 1, 1, 1]);
    bench.progress(ids[1], 2);
    assert_eq!(attempts(&bench, &ids), [3, 2, 2, 1, 1, 1]);
    // A job that finishes before its first progress event also had a slot, and passes it on.
    bench.finish(ids[2], 2, Outcome::Done);
    assert_eq!(attempts(&bench, &[&ids[..2], &ids[3..]].concat()), [3, 2, 2, 2, 2]);
}

#[test]
fn jobs_queued_behind_others_time_out_with_them() {
    let mut bench = Fixture::attached();
    let ids = [bench.create_job(), bench.create_job()];
    ids.iter().for_each(|id| refuse(&mut bench, *id, 1));
    bench.now.uptime += std::time::Duration::from_secs(25 * 3600);
    bench.advance(1);
    assert_eq!(bench.jobs.active(), 0);
}

/// The destination disk may be hanging.
#[test]
fn unanswered_job_blocks_others_only_until_a_timeout() {
    let mut bench = Fixture::attached();
    let ids = [bench.create_job(), bench.create_job()];
    ids.iter().for_each(|id| refuse(&mut bench, *id, 1));
    bench.advance(100);
    assert_eq!(attempts(&bench, &ids), [2, 1]);
    bench.advance(30);
    assert_eq!(attempts(&bench, &ids), [2, 2]);
}
