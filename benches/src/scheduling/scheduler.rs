//! Times one allocation of 500 jobs to 20 peers, and the other calls that control makes to the scheduler.
use std::hint::black_box;

use anyhow::Result;
use dwcp_inference::allocator::{Model, OBSERVATIONS, SHIPPED};
use dwcp_inference::model::ModelFile;
use dwcp_scheduler::steering::Steering;
use dwcp_scheduler::{
    Deadline, Job, LinkCapacity, Path, Priority, Queue, Rule, Weights, allocate, check_deadline,
};

use crate::harness::measure::timed;
use crate::runner::statistics::latency_stats;
use crate::runner::{Runner, at_most};

const JOBS: usize = 500;
const PEERS: usize = 20;
const UPLINK: f64 = 125e6;
const CALLS: usize = 500;
/// The limit on the 99th percentile of one allocation.
const FLOOR_MS: f64 = 50.0;

pub(super) fn run(runner: &Runner) -> Result<()> {
    let (rule, model) = (Rule::Index(Weights::HEURISTIC), Model::from_file(&ModelFile::parse(SHIPPED)?)?);
    let (unpromised, promised) = (queue(0), queue(JOBS / 2));
    let record = |name: &str, seconds: Vec<f64>| {
        let target = name.starts_with("allocation").then_some(at_most(FLOOR_MS).required());
        runner.record(name, latency_stats(&seconds, target));
    };
    record("allocation, no promises", time(|| allocate(black_box(&unpromised), &rule))?);
    record("allocation, 250 promises", time(|| allocate(black_box(&promised), &rule))?);
    let peers: Vec<String> = (0..PEERS).map(|peer| format!("peer{peer}")).collect();
    let (mut steering, mut now_s) = (Steering::default(), 0.0);
    let step = || {
        now_s += 1.0;
        peers.iter().for_each(|peer| steering.record(peer, UPLINK / PEERS as f64));
        steering.step(now_s, &promised, &peers, &rule)
    };
    record("round with weights and caps, 250 promises", time(step)?);
    let admit = || check_deadline(&promised, &promised.jobs[0], 3600.0);
    record("admission of one deadline, 250 promises", time(admit)?);
    record("decision of the actor", time(|| model.action(black_box(&[0.5; OBSERVATIONS])))?);
    Ok(())
}

/// Four jobs in five have a deadline, and the first `promises` of those are promised.
fn queue(promises: usize) -> Queue {
    let job = |at: usize| {
        let bytes = 1e8 * (1 + at * 37 % 64) as f64;
        let deadline = Deadline { due_in_s: 600.0 + (at * 7919 % 28_800) as f64, is_promised: at < promises };
        Job {
            path: at % PEERS,
            priority: [Priority::Low, Priority::Normal, Priority::High][at % 3],
            bytes_left: bytes / 2.0,
            bytes_total: bytes,
            rate_max: f64::INFINITY,
            deadline: (at < JOBS * 4 / 5).then_some(deadline),
        }
    };
    let path =
        |peer: usize| Path { link: LinkCapacity::steady(UPLINK / (1 + peer % 5) as f64), contention: 0.0 };
    Queue {
        uplink: LinkCapacity::steady(UPLINK),
        paths: (0..PEERS).map(path).collect(),
        jobs: (0..JOBS).map(job).collect(),
    }
}

/// The seconds that each of many calls takes.
fn time<T>(mut call: impl FnMut() -> T) -> Result<Vec<f64>> {
    (0..CALLS).map(|_| timed(|| Ok(call()))).collect()
}
