//! Times one allocation of 500 jobs to 20 peers, and the other calls that control makes to the scheduler.
use std::hint::black_box;
use std::time::Instant;

use anyhow::{Result, ensure};
use dwcp_inference::allocator::{Model, OBSERVATIONS, SHIPPED};
use dwcp_inference::model::ModelFile;
use dwcp_scheduler::steering::Steering;
use dwcp_scheduler::{
    Deadline, Job, LinkCapacity, Path, Priority, Queue, Rule, Weights, allocate, check_deadline,
};

const JOBS: usize = 500;
const PEERS: usize = 20;
const UPLINK: f64 = 125e6;
const ROUNDS: usize = 500;
/// The limit on the 99th percentile of one allocation.
const FLOOR_MS: f64 = 50.0;

fn main() -> Result<()> {
    let (rule, model) = (Rule::Index(Weights::HEURISTIC), Model::from_file(&ModelFile::parse(SHIPPED)?)?);
    let (unpromised, promised) = (queue(0), queue(JOBS / 2));
    println!("{:<48}{:>10}{:>10}", "call", "median ms", "p99 ms");
    let allocations = [
        time("allocation, no promises", || allocate(black_box(&unpromised), &rule)),
        time("allocation, 250 promises", || allocate(black_box(&promised), &rule)),
    ];
    let peers: Vec<String> = (0..PEERS).map(|peer| format!("peer{peer}")).collect();
    let (mut steering, mut now_s) = (Steering::default(), 0.0);
    time("round with weights and caps, 250 promises", || {
        now_s += 1.0;
        peers.iter().for_each(|peer| steering.record(peer, UPLINK / PEERS as f64));
        steering.step(now_s, &promised, &peers, &rule)
    });
    time("admission of one deadline, 250 promises", || check_deadline(&promised, &promised.jobs[0], 3600.0));
    time("decision of the actor", || model.action(black_box(&[0.5; OBSERVATIONS])));
    println!("{}", dwcp_benches::report::load());
    ensure!(
        allocations.iter().all(|p99_ms| *p99_ms <= FLOOR_MS),
        "an allocation took more than {FLOOR_MS} ms"
    );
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

/// Prints the median and the 99th percentile of `call`, and returns the latter in milliseconds.
fn time<T>(name: &str, mut call: impl FnMut() -> T) -> f64 {
    let once = |_| {
        let start = Instant::now();
        black_box(call());
        start.elapsed().as_secs_f64() * 1e3
    };
    let mut times_ms: Vec<f64> = (0..ROUNDS).map(once).collect();
    times_ms.sort_by(f64::total_cmp);
    let p99_ms = times_ms[ROUNDS * 99 / 100];
    println!("{name:<48}{:>10.3}{p99_ms:>10.3}", times_ms[ROUNDS / 2]);
    p99_ms
}
