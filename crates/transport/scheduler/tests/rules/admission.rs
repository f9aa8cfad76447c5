//! Tests of admission, and that the allocator keeps what admission promises.

use dwcp_scheduler::Priority::Normal;
use dwcp_scheduler::{
    Bottleneck, Deadline, Feasibility, Forecast, Job, Queue, Rule, allocate, check_deadline,
};
use proptest::prelude::*;

use crate::queues::{any_queue, any_weights, config, job, promised, queue};

#[test]
fn the_forecast_decides_between_the_four_answers() {
    let mut queue = queue(100.0, &[500.0], vec![]);
    queue.uplink.forecast = Some(Forecast { low: 50.0, median: 100.0 });
    let new = job(0, Normal, 950.0);
    for (due_in_s, expected) in [
        (21.0, Feasibility::Promised),
        (19.0, Feasibility::AtRisk),
        (9.0, Feasibility::Infeasible),
        (-1.0, Feasibility::Infeasible),
        (f64::NAN, Feasibility::Infeasible),
    ] {
        let quote = check_deadline(&queue, &new, due_in_s);
        assert_eq!((quote.feasibility, quote.bottleneck), (expected, Bottleneck::Uplink));
        assert!((20.0..20.1).contains(&quote.earliest_s.unwrap()), "{quote:?}");
    }
    queue.paths[0].link.forecast = None;
    let quote = check_deadline(&queue, &new, 1e6);
    assert_eq!((quote.feasibility, quote.earliest_s), (Feasibility::Unknown, None));
}

#[test]
fn an_earlier_promise_is_moved_within_its_deadline_but_not_broken() {
    let quote = |earlier_due_s| {
        let queue = queue(100.0, &[500.0], vec![promised(job(0, Normal, 9_500.0), earlier_due_s)]);
        check_deadline(&queue, &job(0, Normal, 1_900.0), 30.0)
    };
    assert_eq!(quote(121.0).feasibility, Feasibility::Promised);
    let refused = quote(110.0);
    assert_eq!(
        (refused.feasibility, refused.bottleneck),
        (Feasibility::Infeasible, Bottleneck::EarlierPromises)
    );
    assert!((120.0..120.2).contains(&refused.earliest_s.unwrap()), "{refused:?}");
}

#[test]
fn a_slow_path_a_rate_limit_and_a_dead_link_are_reported() {
    let (queue, new) = (queue(100.0, &[10.0, 0.0], vec![]), job(0, Normal, 1e4));
    assert_eq!(check_deadline(&queue, &new, 5.0).bottleneck, Bottleneck::Path);
    assert_eq!(check_deadline(&queue, &Job { rate_max: 1.0, ..new }, 5.0).bottleneck, Bottleneck::RateLimit);
    let dead = check_deadline(&queue, &Job { path: 1, ..new }, 1e9);
    assert_eq!((dead.feasibility, dead.earliest_s), (Feasibility::Infeasible, None));
}

proptest! {
    #![proptest_config(config())]

    /// Every promise is made for the earliest time that the quote offers, so none has slack to spare.
    #[test]
    fn no_weights_can_break_a_promise(mut queue in any_queue(), weights in prop::collection::vec(any_weights(), 3)) {
        for mut job in std::mem::take(&mut queue.jobs) {
            if job.deadline.is_some_and(|deadline| deadline.is_promised) {
                let due_in_s = check_deadline(&queue, &job, 0.0).earliest_s.unwrap();
                prop_assert_eq!(check_deadline(&queue, &job, due_in_s).feasibility, Feasibility::Promised);
                job.deadline = Some(Deadline { due_in_s, is_promised: true });
            }
            queue.jobs.push(job);
        }
        for weights in weights.iter().cycle() {
            let mut promises = queue.jobs.iter().filter_map(|job| job.deadline).filter(|d| d.is_promised).peekable();
            if promises.peek().is_none() {
                break;
            }
            prop_assert!(promises.all(|deadline| deadline.due_in_s > -1e-3), "a promise is late in {queue:?}");
            advance(&mut queue, &Rule::Index(*weights));
        }
    }
}

/// Sends until a job finishes, or for 20 s.
fn advance(queue: &mut Queue, rule: &Rule) {
    let rates = allocate(queue, rule);
    let wait_s = queue.jobs.iter().zip(&rates).map(|(job, rate)| job.bytes_left / rate).fold(20.0, f64::min);
    for (job, rate) in queue.jobs.iter_mut().zip(rates) {
        job.bytes_left -= rate * wait_s;
        job.deadline.iter_mut().for_each(|deadline| deadline.due_in_s -= wait_s);
    }
    let is_late = |job: &Job| job.deadline.is_some_and(|d| d.is_promised && d.due_in_s <= -1e-3);
    queue.jobs.retain(|job| job.bytes_left > 1e-6 || is_late(job));
}
