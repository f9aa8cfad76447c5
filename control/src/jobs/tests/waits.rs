//! Tests of which waiting jobs count as postponed.
use dwcp_abi::ipc::Outcome;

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
