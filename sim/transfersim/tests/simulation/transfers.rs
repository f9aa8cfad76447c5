//! Runs many seeds through the engine simulator. A failing seed prints the command that replays it.
use std::panic::catch_unwind;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use dwcp_transfersim as sim;

/// The default number of seeds. `DWCP_SIM_SEEDS` overrides it, and `DWCP_FIRST_SEED` sets the first seed.
const SEEDS: u64 = 1000;

/// The combined results of several seeds.
#[derive(Default)]
struct Total {
    failed: Vec<u64>,
    done: usize,
    not_done: usize,
    resumed: u64,
    copied: u64,
    undecodable: u64,
    speculative: u64,
    returned: u64,
}

impl Total {
    fn add(&mut self, other: Self) {
        self.failed.extend(other.failed);
        self.done += other.done;
        self.not_done += other.not_done;
        self.resumed += other.resumed;
        self.copied += other.copied;
        self.undecodable += other.undecodable;
        self.speculative += other.speculative;
        self.returned += other.returned;
    }

    fn run(&mut self, seed: u64) {
        let Ok(summary) = catch_unwind(|| sim::run(seed)) else {
            println!("DWCP_SIM_SEED={seed} cargo test -p dwcp-transfersim simulator_replay -- --nocapture");
            return self.failed.push(seed);
        };
        self.done += summary.done;
        self.not_done += summary.not_done;
        self.resumed += summary.resumed;
        self.copied += summary.copied;
        self.undecodable += summary.undecodable;
        self.speculative += summary.speculative;
        self.returned += summary.returned;
    }
}

#[test]
fn every_seed_keeps_the_invariants() {
    let number = |name: &str, default_value: u64| {
        std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default_value)
    };
    let (first, seeds) = (number("DWCP_FIRST_SEED", 0), number("DWCP_SIM_SEEDS", SEEDS));
    let next = AtomicU64::new(first);
    let some = || {
        let mut total = Total::default();
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= first + seeds {
                return total;
            }
            total.run(seed);
        }
    };
    let cores = thread::available_parallelism().map_or(1, usize::from);
    let mut total = Total::default();
    thread::scope(|scope| {
        let threads: Vec<_> = (0..cores).map(|_| scope.spawn(some)).collect();
        threads.into_iter().for_each(|thread| total.add(thread.join().expect("a seed's panic is caught")));
    });
    let Total { failed, done, not_done, resumed, copied, undecodable, speculative, returned } = total;
    println!(
        "{seeds} seeds: {done} jobs done, {not_done} not, as the faults allow; {resumed} objects resumed, \
         {copied} segments were copied from baselines, \
         {undecodable} delta chunks could not be decoded; {speculative} were sent speculatively, {returned} were returned"
    );
    assert!(failed.is_empty(), "{} of {seeds} seeds failed: {failed:?}", failed.len());
    assert!(seeds < SEEDS || done > not_done, "most jobs get through");
    assert!(seeds < SEEDS || resumed > seeds / 20, "objects resume from partial files");
    assert!(seeds < SEEDS || copied > seeds / 5, "objects are compared with their baselines");
    assert!(seeds < SEEDS || undecodable > seeds / 5, "deltas are sent, and some cannot be decoded");
    assert!(
        seeds < SEEDS || speculative > seeds && returned > seeds / 20,
        "chunks are sent speculatively, and some are returned"
    );
}

/// In this run, the receiver returns a chunk while the neighbouring part of its file is still being compared.
#[test]
fn a_returned_chunk_does_not_fail_a_compared_file() {
    assert!(sim::run(675).returned > 0);
}

/// The job needs two seconds. It must not wait for the kernel's timeout of the stalled lane.
#[test]
fn a_stalled_lane_does_not_delay_the_job() {
    for seed in 0..40 {
        let summary = sim::run_with_stalled_lane(seed);
        assert_eq!(summary.done, 1, "seed {seed}");
        let seconds = summary.jobs_ended as f64 / 1e9;
        assert!(seconds < 9.0, "seed {seed}: the job took {seconds:.1} s");
    }
}

/// Over one lane and at the collapsed rate, the job needs under a minute. The kernel's timeout takes two minutes.
#[test]
fn a_lane_on_standby_takes_over_from_stalled_lanes() {
    let is_slow = |&seed: &u64| {
        let summary = sim::run_with_one_working_lane(seed);
        assert_eq!(summary.done, 1, "seed {seed}");
        summary.jobs_ended > 60_000_000_000
    };
    let slow: Vec<u64> = (0..40).filter(is_slow).collect();
    assert!(slow.is_empty(), "these seeds waited for a timeout: {slow:?}");
}

#[test]
fn a_job_survives_an_outage_of_minutes() {
    for seed in 0..30 {
        let summary = sim::run_with_outage(seed);
        assert_eq!(summary.done, 1, "seed {seed}: {summary:?}");
    }
}

#[test]
fn frozen_storage_breaks_no_invariant() {
    let failed: Vec<u64> =
        (0..150).filter(|&seed| catch_unwind(|| sim::run_with_frozen_disk(seed)).is_err()).collect();
    assert!(failed.is_empty(), "seeds that failed: {failed:?}");
}

/// Crashes either node before each step of a small job. The job must still complete.
#[test]
fn a_job_survives_a_crash_at_any_step() {
    let never = u64::MAX;
    for seed in 0..2 {
        let steps = sim::run_with_crash(seed, never, 0).steps;
        for (node, step) in (0..2).flat_map(|node| (1..=steps).map(move |step| (node, step))) {
            let Ok(summary) = catch_unwind(|| sim::run_with_crash(seed, step, node)) else {
                panic!("seed {seed}: node {node} crashes before step {step} of {steps}");
            };
            assert_eq!(summary.done, 1, "seed {seed}: node {node} crashes before step {step}: {summary:?}");
        }
    }
}

#[test]
fn a_run_ends_cleanly_if_a_hostile_node_is_down_after_the_last_job() {
    for seed in [2_375_366_026, 2_375_366_553] {
        assert!(catch_unwind(|| sim::run(seed)).is_ok(), "seed {seed}");
    }
}

#[test]
fn a_run_ends_cleanly_if_a_peer_notices_a_failed_path_late() {
    assert!(catch_unwind(|| sim::run(4_014_248_296)).is_ok());
}

#[test]
fn simulator_replay() {
    let seed = std::env::var("DWCP_SIM_SEED").ok().and_then(|text| text.parse().ok()).unwrap_or(1);
    let first = sim::run(seed);
    println!("{first:?}");
    assert_eq!(first, sim::run(seed), "a seed replays exactly");
}
