//! Tests of the simulator and the replay, on cases that can be computed by hand.

use dwcp_learn::allocator::simulator::{Outcome, Policy, Promise, Request, Scenario, Series, Site, simulate};
use dwcp_learn::allocator::{History, PastJob, Priority, Rule, Weights, replay};

use crate::actor::altered;

/// Three sites with links of 100 bytes per second.
fn run(requests: &[Request], rule: Rule) -> Outcome {
    let site = Site { uplink: Series::new([100.0], 0), downlink: Series::new([100.0], 0) };
    let scenario = Scenario { step_s: 10.0, steps: 100, sites: vec![site; 3], requests: requests.to_vec() };
    simulate(&scenario, Policy::Fixed(rule)).into_iter().sum()
}

fn request(bytes: f64, deadline_s: f64) -> Request {
    Request {
        at_s: 3.0,
        source: 0,
        destination: 2,
        priority: Priority::Normal,
        bytes,
        rate_max: f64::INFINITY,
        deadline_s: Some(deadline_s),
        promise: Promise::No,
    }
}

#[test]
fn jobs_finish_at_their_exact_time_between_steps() {
    let met = |deadline_s| run(&[request(150.0, 5.0), request(1_000.0, deadline_s)], Rule::EarliestDeadline);
    assert_eq!(met(14.51).deadlines_met(), 1.0);
    assert_eq!(met(14.49).deadlines_met(), 0.5);
}

#[test]
fn senders_share_a_downlink_without_exceeding_or_idling_it() {
    let met = |deadline_s| {
        let first = request(10_000.0, deadline_s);
        run(&[first, Request { source: 1, ..first }], Rule::MaxMin).deadlines_met()
    };
    assert!(met(199.0) < 1.0);
    assert_eq!(met(160.0), 0.0, "the senders get equal shares");
    assert_eq!(met(210.0), 1.0);
}

#[test]
fn the_allocator_keeps_a_promise_that_fair_sharing_breaks() {
    let urgent = Request { promise: Promise::IfFeasible, ..request(6_000.0, 103.0) };
    let other = Request { destination: 1, ..request(6_000.0, 500.0) };
    let requests = [urgent, other, other, urgent];
    let (fair, index) = (run(&requests, Rule::MaxMin), run(&requests, Rule::Index(Weights::HEURISTIC)));
    assert_eq!((fair.promises, fair.promises_kept), (1, 0));
    assert_eq!((index.promises, index.promises_kept, index.deadlines_met()), (1, 1, 0.75));
}

#[test]
fn a_replay_scores_the_deadlines_within_its_period() {
    let job = |start_s, bytes, deadline_s| PastJob {
        start_s,
        path: 0,
        priority: Priority::Normal,
        bytes,
        rate_max: f64::INFINITY,
        deadline_s,
        is_promised: false,
    };
    let unscored = vec![job(0.0, 1e3, None), job(3_000.0, 1e3, Some(9e3))];
    let mut history =
        History { step_s: 30.0, uplink: vec![100.0; 120], paths: vec![vec![50.0]], jobs: unscored };
    let model = altered(|_, value| value);
    assert_eq!(replay(&history, &model), None);
    history.jobs.extend([job(900.0, 4e3, Some(1_000.0)), job(100.0, 6e3, Some(200.0))]);
    let score = replay(&history, &model).unwrap();
    assert_eq!((score.heuristic, score.model, score.deadlines), (0.5, 0.5, 2));
    assert_eq!(replay(&History { step_s: 0.0, ..history }, &model), None);
}
