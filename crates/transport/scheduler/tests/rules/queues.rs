//! Builds example queues and random queues.

use dwcp_scheduler::{Deadline, FEATURES, Forecast, Job, LinkCapacity, Path, Priority, Queue, Weights};
use proptest::prelude::*;

pub(crate) fn config() -> ProptestConfig {
    ProptestConfig { failure_persistence: None, ..ProptestConfig::default() }
}

pub(crate) fn queue(uplink: f64, paths: &[f64], jobs: Vec<Job>) -> Queue {
    let paths =
        paths.iter().map(|rate| Path { link: LinkCapacity::steady(*rate), contention: 0.0 }).collect();
    Queue { uplink: LinkCapacity::steady(uplink), paths, jobs }
}

pub(crate) fn job(path: usize, priority: Priority, bytes: f64) -> Job {
    Job { path, priority, bytes_left: bytes, bytes_total: bytes, rate_max: f64::INFINITY, deadline: None }
}

pub(crate) fn due(job: Job, due_in_s: f64) -> Job {
    Job { deadline: Some(Deadline { due_in_s, is_promised: false }), ..job }
}

pub(crate) fn promised(job: Job, due_in_s: f64) -> Job {
    Job { deadline: Some(Deadline { due_in_s, is_promised: true }), ..job }
}

#[track_caller]
pub(crate) fn assert_close(found: &[f64], expected: &[f64]) {
    assert_eq!(found.len(), expected.len());
    assert!(found.iter().zip(expected).all(|(a, b)| (a - b).abs() < 1e-6), "{found:?} is not {expected:?}");
}

/// Weights far outside the actor's bounds, and NaN.
pub(crate) fn any_weights() -> impl Strategy<Value = Weights> {
    prop::array::uniform::<_, FEATURES>(prop_oneof![30 => -9.0f32..9.0, 1 => Just(f32::NAN)])
        .prop_map(Weights)
}

/// A queue with three paths, each of which delivers at least its low forecast.
pub(crate) fn any_queue() -> impl Strategy<Value = Queue> {
    let path = (any_link(), 0.0..1.0).prop_map(|(link, contention)| Path { link, contention });
    (any_link(), prop::collection::vec(path, 3), prop::collection::vec(any_job(), 0..14))
        .prop_map(|(uplink, paths, jobs)| Queue { uplink, paths, jobs })
}

fn any_link() -> impl Strategy<Value = LinkCapacity> {
    (10.0..100.0, 1.0..2.0, prop_oneof![Just(1.0), 1.0..3.0]).prop_map(
        |(low, median, rate): (f64, f64, f64)| LinkCapacity {
            rate: low * rate,
            forecast: Some(Forecast { low, median: low * median }),
        },
    )
}

fn any_job() -> impl Strategy<Value = Job> {
    let priority = prop::sample::select(vec![Priority::Low, Priority::Normal, Priority::High]);
    let deadline = prop::option::weighted(0.8, (-50.0..1500.0, any::<bool>()));
    (0..3usize, priority, 100.0..1e4, prop::option::weighted(0.3, 1.0..50.0), deadline).prop_map(
        |(path, priority, bytes, rate_max, deadline)| Job {
            rate_max: rate_max.unwrap_or(f64::INFINITY),
            deadline: deadline.map(|(due_in_s, is_promised)| Deadline { due_in_s, is_promised }),
            ..job(path, priority, bytes)
        },
    )
}
