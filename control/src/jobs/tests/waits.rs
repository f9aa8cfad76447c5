//! Tests of which waiting jobs count as postponed, or as blocked.
use dwcp_abi::ipc::Outcome;
use dwcp_outcome::CauseKind;

use super::Fixture;

fn is_postponed(bench: &Fixture, id: u64) -> bool {
    bench.jobs.postponed(bench.now).contains(&id)
}

#[test]
fn a_job_is_postponed_until_an_attempt_fails_or_advances() {
    // The local worker reports a refusal as an interruption after zero time.
    for (outcome, elapsed_ns) in [(Outcome::Postponed, 5), (Outcome::NoSpace, 5), (Outcome::Interrupted, 0)] {
        for does_advance in [false, true] {
            let mut bench = Fixture::attached();
            let id = bench.create_job();
            assert!(!is_postponed(&bench, id));
            bench.elapsed_ns = elapsed_ns;
            bench.finish(id, 1, outcome);
            assert!(is_postponed(&bench, id), "{outcome:?}");
            bench.advance(31);
            assert!(is_postponed(&bench, id), "{outcome:?}: the retry has no result yet");
            bench.elapsed_ns = 5;
            if does_advance {
                bench.bytes_done = 1000;
                bench.progress(id, 2);
            } else {
                bench.finish(id, 2, Outcome::Interrupted);
            }
            assert!(!is_postponed(&bench, id), "{outcome:?} {does_advance}");
        }
    }
}

#[test]
fn a_job_whose_peer_was_removed_is_postponed() {
    let mut bench = Fixture::attached();
    let id = bench.create_job();
    bench.jobs.handle_config(&dwcp_config::Config::default(), bench.now);
    assert!(is_postponed(&bench, id));
}

#[test]
fn a_job_waits_for_days_until_its_peer_is_upgraded() {
    let mut bench = Fixture::attached();
    let id = bench.create_job();
    let peer = bench.stored[&id].request.peer.clone();
    bench.elapsed_ns = 5;
    for attempt in 1..=600 {
        bench.jobs.handle_peer_outdated(&peer, "upgrade it", bench.now);
        bench.finish(id, attempt, Outcome::Interrupted);
        assert!(is_postponed(&bench, id));
        assert_eq!(bench.stored[&id].causes[0].kind, CauseKind::NeedsUpgrade);
        bench.commands();
        if attempt < 600 {
            bench.advance(300);
        }
    }
    assert_eq!(bench.jobs.breakers.peer_stats(bench.now)[&peer].failures_total, 0);
    bench.jobs.handle_peer_back(peer.as_bytes(), bench.now);
    bench.settle();
    assert_eq!(bench.commands(), ["forget", "start 601"]);
    assert!(!is_postponed(&bench, id));
}

#[test]
fn a_blocked_job_keeps_its_cause_during_a_retry_until_it_advances() {
    let causes = |bench: &Fixture| {
        let mut blocked = crate::work::Tally::default();
        bench.jobs.add_blocked(&mut blocked);
        Vec::from_iter(blocked.reports().iter().map(|report| report.cause.kind))
    };
    for (outcome, kind) in [
        (Outcome::Postponed, CauseKind::Postponed),
        (Outcome::NoSpace, CauseKind::NoSpace),
        (Outcome::Interrupted, CauseKind::Unreachable),
    ] {
        let mut bench = Fixture::attached();
        let id = bench.create_job();
        assert_eq!(causes(&bench), []);
        bench.elapsed_ns = 5;
        bench.finish(id, 1, outcome);
        assert_eq!(causes(&bench), [kind]);
        bench.advance(31);
        assert_eq!(causes(&bench), [kind]);
        bench.bytes_done = 1000;
        bench.progress(id, 2);
        assert_eq!(causes(&bench), []);
    }
}
