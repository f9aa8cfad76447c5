//! Tests of one allocation.

use dwcp_scheduler::Priority::{High, Low, Normal};
use dwcp_scheduler::{Forecast, Job, LinkCapacity, Queue, Rule, Weights, allocate, finish_times};
use proptest::prelude::*;

use crate::queues::{any_queue, any_weights, assert_close, config, due, job, promised, queue};

fn rates(queue: &Queue) -> Vec<f64> {
    allocate(queue, &Rule::Index(Weights::HEURISTIC))
}

#[test]
fn without_deadlines_priorities_share_16_4_1_across_peers() {
    let jobs = vec![job(0, High, 1e6), job(1, Normal, 1e3), job(2, Low, 1e9)];
    assert_close(&rates(&queue(21.0, &[50.0; 3], jobs.clone())), &[16.0, 4.0, 1.0]);
    assert_close(&rates(&queue(21.0, &[6.0, 50.0, 50.0], jobs)), &[6.0, 12.0, 3.0]);
}

#[test]
fn a_late_job_shares_like_a_job_without_a_deadline() {
    let jobs = vec![promised(job(0, Normal, 1e6), -1.0), job(0, Low, 1e6)];
    assert_close(&rates(&queue(10.0, &[50.0], jobs)), &[8.0, 2.0]);
}

#[test]
fn the_lowest_priority_keeps_its_floor_on_the_uplink_and_on_a_shared_path() {
    let jobs = vec![promised(job(0, High, 9_900.0), 100.0), job(0, Low, 1e6)];
    assert_close(&rates(&queue(100.0, &[500.0], jobs.clone())), &[95.0, 5.0]);
    assert_close(&rates(&queue(5_000.0, &[100.0], jobs)), &[95.0, 5.0]);
}

#[test]
fn a_distant_promise_reserves_only_what_it_needs() {
    let jobs = vec![promised(job(0, Low, 1e5), 1e4 + 10.0), job(0, High, 1e6)];
    assert_close(&rates(&queue(100.0, &[500.0], jobs)), &[12.5, 87.5]);
}

#[test]
fn a_best_effort_deadline_takes_its_required_rate_or_its_fair_share() {
    let with_deadline = |due_in_s| vec![due(job(0, Normal, 6_400.0), due_in_s), job(0, Normal, 1e6)];
    assert_close(&rates(&queue(100.0, &[500.0], with_deadline(110.0))), &[80.0, 20.0]);
    assert_close(&rates(&queue(100.0, &[500.0], with_deadline(1e4))), &[50.0, 50.0]);
}

#[test]
fn deadlines_that_fit_are_served_earliest_first_whatever_their_priority_or_promise() {
    let jobs = vec![
        promised(job(0, High, 1_500.0), 62.0),
        due(job(1, Low, 1_500.0), 23.0),
        due(job(0, Normal, 100.0), 42.0),
    ];
    let queue = queue(100.0, &[500.0; 2], jobs);
    assert_close(&rates(&queue), &[0.0, 100.0, 0.0]);
    assert_close(&finish_times(&queue, &Rule::Index(Weights::HEURISTIC)), &[31.0, 15.0, 16.0]);
}

#[test]
fn a_promise_waits_for_an_earlier_deadline_unless_that_would_break_it() {
    let rates_if_due_in = |due_in_s| {
        let jobs = vec![promised(job(0, Normal, 1_900.0), due_in_s), due(job(0, Normal, 500.0), 10.0)];
        let mut queue = queue(100.0, &[500.0], jobs);
        queue.uplink.forecast = Some(Forecast { low: 40.0, median: 100.0 });
        rates(&queue)
    };
    // The promise needs 50 s at the low forecast, but the link is much faster than that.
    assert_close(&rates_if_due_in(50.0), &[0.0, 100.0]);
    assert_close(&rates_if_due_in(26.0), &[0.0, 100.0]);
    // Both jobs no longer fit even at the present rate.
    assert!(rates_if_due_in(22.0)[0] >= 95.0);
}

#[test]
fn a_promise_that_depends_on_the_links_recovery_does_not_block_other_deadlines() {
    let jobs = vec![promised(job(0, Normal, 8_000.0), 100.0), due(job(0, Normal, 200.0), 10.0)];
    let mut queue = queue(100.0, &[500.0], jobs);
    queue.uplink = LinkCapacity { rate: 40.0, forecast: Some(Forecast { low: 30.0, median: 100.0 }) };
    assert_close(&rates(&queue), &[0.0, 40.0]);
}

#[test]
fn a_deadline_that_cannot_be_met_does_not_make_the_others_late() {
    let jobs = vec![due(job(0, Normal, 1e4), 20.0), due(job(0, Normal, 2_500.0), 30.0)];
    assert_close(&rates(&queue(100.0, &[500.0], jobs)), &[5.0, 95.0]);
}

#[test]
fn invalid_numbers_give_finite_rates() {
    for invalid in [f64::NAN, -1.0, 0.0, f64::INFINITY] {
        let odd = Job { bytes_total: invalid, rate_max: invalid, ..job(0, High, invalid) };
        let jobs = vec![promised(odd, 5.0), due(odd, invalid), odd, promised(job(1, Low, 10.0), 5.0)];
        let mut queue = queue(100.0, &[invalid, 40.0], jobs);
        assert!(rates(&queue).iter().sum::<f64>() <= 100.0 + 1e-6);
        queue.uplink = LinkCapacity::steady(invalid);
        assert!(rates(&queue).iter().all(|rate| rate.is_finite() && *rate >= 0.0));
    }
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn every_rule_respects_the_capacities_and_is_work_conserving(queue in any_queue(), weights in any_weights()) {
        for rule in [Rule::MaxMin, Rule::EarliestDeadline, Rule::WeightPerByte, Rule::Index(weights)] {
            let rates = allocate(&queue, &rule);
            let uplink_spare = queue.uplink.rate - rates.iter().sum::<f64>();
            for (job, rate) in queue.jobs.iter().zip(&rates) {
                let on_path = queue.jobs.iter().zip(&rates).filter(|(other, _)| other.path == job.path);
                let path_spare = queue.paths[job.path].link.rate - on_path.map(|(_, rate)| rate).sum::<f64>();
                let least_spare = uplink_spare.min(path_spare).min(job.rate_max - rate);
                prop_assert!(*rate >= 0.0 && least_spare.abs() < 1e-6, "{rule:?} leaves {least_spare}");
            }
        }
    }
}
