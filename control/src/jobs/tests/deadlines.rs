//! Deadlines are promised, stored and scored, and the scheduler's shares are leased.
use dwcp_api::{DeadlineCounts, DeadlineState};
use dwcp_scheduler::steering::Share;

use super::*;

fn running(options: JobOptions, due_in_s: u64) -> (Fixture, u64) {
    let mut fixture = Fixture::new();
    fixture.attach(1);
    let request = JobRequest {
        direction: Direction::Send,
        peer: "paris".into(),
        sources: vec![PathText::new("/srv/a").unwrap()],
        destination: PathText::new("in/a").unwrap(),
        options,
        deadline: Some(Deadline { at_ms: fixture.now.unix_ms + 1000 * due_in_s, expected_bytes: Some(900) }),
    };
    let (id, _durable) = fixture.jobs.create(Arc::new(request), None, PinnedAt::Neither, fixture.now);
    fixture.settle();
    fixture.commands();
    (fixture, id)
}

#[test]
fn a_deadline_counts_as_failed_once_while_its_job_still_runs() {
    let mut fixture = running(JobOptions::default(), 10).0;
    for expected in [0, 1, 1] {
        fixture.advance(9);
        assert_eq!(fixture.jobs.failed().reports().iter().map(|report| report.count).sum::<u64>(), expected);
    }
}

#[test]
fn a_promise_is_stored_and_scored_when_the_job_ends() {
    let kept = DeadlineCounts { met: 1, promises_kept: 1, ..DeadlineCounts::default() };
    let broken = DeadlineCounts { missed: 1, promises_broken: 1, ..DeadlineCounts::default() };
    for (took_s, end, state, counts) in [
        (9, TransferState::Done, DeadlineState::Met, kept),
        (11, TransferState::Done, DeadlineState::Missed, broken),
        (9, TransferState::Partial, DeadlineState::Missed, broken),
        (9, TransferState::Failed, DeadlineState::Missed, broken),
        (9, TransferState::Cancelled, DeadlineState::Cancelled, DeadlineCounts::default()),
    ] {
        let (mut fixture, id) = running(JobOptions::default(), 10);
        let outlook =
            Outlook { state: DeadlineState::Feasible, is_size_known: true, earliest_ms: None, reason: None };
        fixture.jobs.set_outlook(id, outlook);
        fixture.settle();
        assert!(fixture.stored[&id].is_promised);
        fixture.advance(took_s);
        fixture.jobs.end(id, end, Vec::new(), fixture.now);
        fixture.settle();
        assert_eq!(fixture.stored[&id].deadline_status(u64::MAX).unwrap().state, state);
        assert_eq!(fixture.jobs.deadline_counts(), counts);
    }
}

#[test]
fn the_expected_size_applies_until_the_scan_ends() {
    let (mut fixture, id) = running(JobOptions::default(), 10);
    assert_eq!(fixture.jobs.outgoing()[0].bytes_left as u64, 900);
    fixture.count(id, 1, Counts { bytes_done: 100, bytes_total: 500, ..Counts::NOTHING });
    assert_eq!(fixture.jobs.outgoing()[0].bytes_left as u64, 400);
}

#[test]
fn a_lease_respects_the_jobs_limit_is_renewed_and_is_withdrawn() {
    let (mut fixture, id) = running(JobOptions { bandwidth_limit: "8Mbps".into(), ..Default::default() }, 99);
    let mut lease = |after_s, weight, cap| {
        fixture.advance(after_s);
        fixture.jobs.lease(id, Share { weight, cap }, fixture.now);
        fixture.commands().join(", ")
    };
    assert_eq!(lease(0, None, None), "");
    assert_eq!(lease(0, Some(40), Some(5e6)), "lease 40 1000000");
    assert_eq!(lease(0, None, Some(0.0)), "lease 4 8192");
    assert_eq!(lease(0, None, Some(5e5)), "lease 4 500000");
    assert_eq!(lease(1, None, Some(5.2e5)), "");
    assert_eq!(lease(1, None, Some(5.2e5)), "lease 4 500000");
    assert_eq!(lease(0, None, None), "share 4 1000000");
}
