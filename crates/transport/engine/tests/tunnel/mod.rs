//! Simulates tunnelled connections in virtual time. Lanes delay frames and fail at any step, each side notices a
//! failure at a different time, and applications write and read at random. Every step checks that the delivered bytes
//! match the written bytes and that memory is bounded. At the end, all connections must be closed. A failing seed
//! prints the command that replays it.
mod hostile;
mod reconnect;
mod stripes;
mod world;

use std::panic::{catch_unwind, resume_unwind};

use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng as _, SeedableRng as _};
use world::{Scenario, Summary, World};

pub(crate) struct Rng(SplitMix64);

impl Rng {
    pub(crate) fn new(seed: u64) -> Self {
        Self(SplitMix64::seed_from_u64(seed))
    }

    pub(crate) fn next(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// Returns a number below `bound`, which must not be 0.
    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        self.next() % bound
    }

    pub(crate) fn one_in(&mut self, bound: u64) -> bool {
        self.below(bound) == 0
    }
}

/// Lanes fail at random, and no application aborts.
fn with_lane_failures(seed: u64) -> Scenario {
    Scenario {
        connections: 1 + seed % 12,
        lane_failures: u64::MAX,
        resets: false,
        slow: seed.is_multiple_of(3),
        stripes: 0,
    }
}

/// Applications abort too.
fn with_resets(seed: u64) -> Scenario {
    Scenario {
        connections: 1 + seed % 12,
        lane_failures: seed % 8,
        resets: true,
        slow: seed.is_multiple_of(3),
        stripes: 0,
    }
}

/// Long streams are striped. Lanes of both kinds fail, and in some runs applications abort.
fn with_stripes(seed: u64) -> Scenario {
    Scenario {
        connections: 1 + seed % 3,
        lane_failures: if seed.is_multiple_of(2) { u64::MAX } else { seed % 11 },
        resets: seed.is_multiple_of(7),
        slow: seed.is_multiple_of(5),
        stripes: 1 + seed as usize % 6,
    }
}

fn run(seed: u64, scenario: Scenario) -> Summary {
    catch_unwind(|| World::new(seed, scenario).run()).unwrap_or_else(|panic| {
        println!("DWCP_TUNNEL_SEED={seed} cargo test -p dwcp-engine tunnel::replay -- --nocapture");
        resume_unwind(panic)
    })
}

#[test]
fn replay() {
    let seed = std::env::var("DWCP_TUNNEL_SEED").ok().and_then(|text| text.parse().ok()).unwrap_or(1);
    for scenario in [with_lane_failures(seed), with_resets(seed), with_stripes(seed)] {
        let first = run(seed, scenario);
        println!("{scenario:?}: {first:?}");
        assert_eq!(first, run(seed, scenario), "a seed replays exactly");
    }
}

#[test]
fn all_data_arrives_despite_lane_failures() {
    let mut died = 0;
    for seed in selected(1) {
        let ended = run(seed, with_lane_failures(seed));
        assert_eq!(ended.broken, 0, "seed {seed}: lanes died, connections must not");
        died += ended.lanes_failed;
    }
    assert!(died > seeds(), "{died}: the lanes have to die for this to mean anything");
}

#[test]
fn resets_reach_the_other_end_and_touch_no_other_connection() {
    let mut broken = 0;
    for seed in selected(1) {
        broken += run(seed, with_resets(seed)).broken;
    }
    assert!(broken > seeds() / 2, "{broken}");
}

#[test]
fn striped_data_arrives_in_order_despite_lane_failures() {
    let runs = seeds().div_ceil(10);
    let mut striped_bytes = 0;
    for seed in selected(10) {
        striped_bytes += run(seed, with_stripes(seed)).striped_bytes;
    }
    assert!(
        striped_bytes > runs * 200_000,
        "{striped_bytes}: too little was striped for this to mean anything"
    );
}

#[test]
fn windows_grow_if_the_reader_keeps_up() {
    let scenario = Scenario { connections: 1, lane_failures: 0, resets: false, slow: false, stripes: 0 };
    let mut world = World::new(7, scenario);
    world.length = Some(8 << 20);
    let ended = world.run();
    assert!(ended.held_max > 256 * 1024, "{}: the window never grew", ended.held_max);
}

/// The seeds of a test that runs a `divisor`th as many as the others. `DWCP_FIRST_SEED` is the number to skip.
fn selected(divisor: u64) -> std::ops::RangeInclusive<u64> {
    let skipped =
        std::env::var("DWCP_FIRST_SEED").ok().and_then(|text| text.parse().ok()).unwrap_or(0) / divisor;
    skipped + 1..=skipped + seeds().div_ceil(divisor)
}

fn seeds() -> u64 {
    std::env::var("DWCP_TUNNEL_SEEDS").ok().and_then(|text| text.parse().ok()).unwrap_or(1000)
}
