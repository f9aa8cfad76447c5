//! Tests of the simulator and the replay, on cases that can be computed by hand.

use dwcp_scheduler::simulator::{
    Capacity, Compression, Policy, Promise, Request, Scenario, Sender, SharedLink, Simulation, simulate,
};
use dwcp_scheduler::{History, PastJob, Priority, Rule, replay};

/// Two senders with two peers each. Every link carries 100 bytes per second.
fn scenario(requests: &[Request]) -> Scenario {
    let sender =
        Sender { is_apart: false, uplink: Capacity::steady(100.0), paths: vec![Capacity::steady(100.0); 2] };
    let requests = requests.to_vec();
    Scenario { step_s: 1.0, end_s: 1000.0, seed: 1, senders: vec![sender; 2], shared_link: None, requests }
}

fn behind_one_bottleneck(requests: &[Request]) -> Scenario {
    let capacity = Capacity::steady(100.0);
    let link = SharedLink {
        capacity,
        queue_delay_s: 0.02,
        congestion_loss: 0.0,
        random_loss: 0.0,
        foreign_flows: Capacity::steady(0.0),
        summary_delay_s: 1.0,
        summary_loss: 0.0,
    };
    Scenario { shared_link: Some(link), ..scenario(requests) }
}

fn request(bytes: f64, deadline_s: f64) -> Request {
    Request {
        at_s: 0.0,
        sender: 0,
        path: 0,
        priority: Priority::Normal,
        bytes,
        compression: Compression::NONE,
        rate_max: f64::INFINITY,
        deadline_s: Some(deadline_s),
        promise: Promise::IfFeasible,
    }
}

/// When each request finishes, rounded to a hundredth of a second.
fn finish_times(scenario: &Scenario, policy: Policy) -> Vec<f64> {
    let mut simulation = Simulation::new(scenario);
    (0..200).for_each(|_| simulation.advance_under(policy));
    let finish_s = |number| (simulation.finish_s(number).unwrap() * 100.0).round() / 100.0;
    (0..scenario.requests.len()).map(finish_s).collect()
}

#[test]
fn links_carry_wire_bytes_and_jobs_finish_between_rounds() {
    let compression = Compression { ratio: 0.1, sampled_ratio: 0.2, high_ratio: 0.3 };
    let log = Request { at_s: 0.25, compression, ..request(1_500.0, 5.0) };
    let scenario = scenario(&[request(1_000.0, 50.0), log]);
    assert_eq!(finish_times(&scenario, Policy::Fixed(Rule::EarliestDeadline)), [11.5, 1.75]);
}

#[test]
fn senders_share_a_bottleneck_equally_and_late_jobs_continue() {
    let scenario =
        behind_one_bottleneck(&[request(1_000.0, 15.0), Request { sender: 1, ..request(3_000.0, 45.0) }]);
    assert_eq!(finish_times(&scenario, Policy::ALONE), [20.0, 40.0]);
    assert_eq!(simulate(&scenario, Policy::ALONE).deadlines_met(), 0.5);
}

#[test]
fn a_deadline_is_promised_on_the_pessimistic_size_once_the_path_is_measured() {
    let promises = |high_ratio| {
        let compression = Compression { ratio: 1.0, sampled_ratio: 0.1, high_ratio };
        let outcome =
            simulate(&scenario(&[Request { compression, ..request(10_000.0, 60.0) }]), Policy::HEURISTIC);
        (outcome.promises, outcome.promises_kept)
    };
    assert_eq!(promises(1.0), (0, 0));
    assert_eq!(promises(0.1), (1, 0));
}

#[test]
fn a_bulk_sender_that_yields_saves_another_senders_deadline_and_then_resumes() {
    let bulk = Request { deadline_s: None, ..request(8_000.0, 0.0) };
    let scenario =
        behind_one_bottleneck(&[bulk, Request { at_s: 10.0, sender: 1, ..request(4_000.0, 70.0) }]);
    assert_eq!(finish_times(&scenario, Policy::ALONE), [120.0, 90.0]);
    let finished = finish_times(&scenario, Policy::HEURISTIC);
    assert!(finished[1] < 65.0 && finished[0] < 122.0, "{finished:?}");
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
    assert_eq!(replay(&history), None);
    history.jobs.extend([job(900.0, 4e3, Some(1_000.0)), job(100.0, 6e3, Some(200.0))]);
    let score = replay(&history).unwrap();
    assert_eq!((score.scheduler, score.deadlines), (0.5, 2));
    assert_eq!(replay(&History { step_s: 0.0, ..history }), None);
}
/// The first forecast is uncertain, so admission can promise only the distant deadlines. Their reservations must not
/// take the link from the urgent one.
#[test]
fn on_first_contact_a_distant_promise_does_not_delay_an_urgent_deadline() {
    for paths in [[0, 0, 0], [0, 1, 0]] {
        let mut requests = [23.0, 42.0, 62.0].map(|deadline_s| request(1_500.0, deadline_s));
        requests.iter_mut().zip(paths).for_each(|(request, path)| request.path = path);
        let scenario = scenario(&requests);
        let outcome = simulate(&scenario, Policy::HEURISTIC);
        let finished = finish_times(&scenario, Policy::HEURISTIC);
        assert!(
            outcome.deadlines_met() == 1.0 && outcome.promises > 0,
            "{outcome:?}, finished at {finished:?}"
        );
    }
}
