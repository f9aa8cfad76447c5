//! The transfer simulator. Each node has several engines, which a fake driver runs in virtual time with in-memory files
//! and lanes. A seed determines the whole run, so it replays exactly.
//!
//! Sockets, real files and threads are not simulated; the dataplane's tests cover them.
mod mutate;
mod node;
mod op;
mod partial;
mod rng;
mod scenario;
mod source;
mod world;

pub use mutate::mutate;
pub use rng::Rng;
use scenario::Scenario;

/// The result of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Summary {
    /// Jobs between honest nodes that delivered every entry.
    pub done: usize,
    /// Jobs with another outcome that the run's faults justify.
    pub not_done: usize,
    /// Objects that resumed from an earlier attempt's partial file.
    pub resumed: u64,
    /// Segments that the receiver copied from its baseline.
    pub copied: u64,
    /// Delta chunks that the receiver could not decode.
    pub undecodable: u64,
    /// Chunks that were sent speculatively, before any response from the receiver.
    pub speculative: u64,
    /// Tasks that the receiver returned with `TaskReturn`.
    pub returned: u64,
    /// The bytes that were sent on each link.
    pub link_bytes: [u64; 2],
    /// Events that were handled.
    pub steps: u64,
    /// When the last job ended, in nanoseconds of virtual time.
    pub jobs_ended: u64,
    /// When the run ended, in nanoseconds of virtual time.
    pub ended: u64,
    /// A digest of the whole run: equal for equal seeds.
    pub trace: u64,
}

/// The conditions of [`run_with_two_links`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TwoLinks {
    /// The second link is this many times slower.
    pub slowdown: u64,
    /// The second link is on standby.
    pub has_standby: bool,
    /// From this time on, the first link drops everything.
    pub cut_at_ns: Option<u64>,
}

/// Runs the scenario of a seed to its end.
///
/// # Panics
/// If the engine violates an invariant; the message names it.
#[must_use]
pub fn run(seed: u64) -> Summary {
    world::World::new(seed).run()
}

/// Sends one large file over four lanes. One lane stalls midway, and the kernel reports that half a minute later.
///
/// # Panics
/// As [`run`].
#[must_use]
pub fn run_with_stalled_lane(seed: u64) -> Summary {
    world::World::with_scenario(seed, Scenario::with_stalled_lane).run()
}

/// Sends one large file over four lanes. Three of them stall for two minutes, and the fourth may be on standby.
///
/// # Panics
/// As [`run`].
#[must_use]
pub fn run_with_one_working_lane(seed: u64) -> Summary {
    world::World::with_scenario(seed, Scenario::with_one_working_lane).run()
}

/// Sends one large file over four lanes. All lanes stall midway, and dialling fails for a while.
///
/// # Panics
/// As [`run`].
#[must_use]
pub fn run_with_outage(seed: u64) -> Summary {
    world::World::with_scenario(seed, Scenario::with_outage).run()
}

/// Sends one large file, which takes two seconds on the first link alone.
///
/// # Panics
/// As [`run`].
#[must_use]
pub fn run_with_two_links(seed: u64, links: TwoLinks) -> Summary {
    world::World::with_scenario(seed, |rng| Scenario::with_two_links(rng, links)).run()
}

/// Runs a random scenario in which one node's storage also freezes for several seconds.
///
/// # Panics
/// As [`run`].
#[must_use]
pub fn run_with_frozen_disk(seed: u64) -> Summary {
    world::World::with_scenario(seed, Scenario::with_frozen_disk).run()
}

/// Runs a small job between nodes 0 and 1, and crashes `node` before the given step.
///
/// # Panics
/// As [`run`].
#[must_use]
pub fn run_with_crash(seed: u64, step: u64, node: usize) -> Summary {
    world::World::with_scenario(seed, |_| Scenario::with_crash(step, node)).run()
}
