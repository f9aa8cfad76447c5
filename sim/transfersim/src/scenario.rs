//! The parameters that a seed selects before a run starts: nodes, links, fault rates and jobs.
use std::ops::Range;

use dwcp_engine::Time;

use crate::TwoLinks;
use crate::rng::Rng;

/// One millisecond of virtual time.
pub(super) const MS: Time = 1_000_000;
/// One second of virtual time.
pub(super) const SECOND: Time = 1000 * MS;

/// The conditions of a run.
#[derive(Debug, Clone)]
pub(super) struct Scenario {
    pub(super) nodes: usize,
    pub(super) workers: Vec<u16>,
    pub(super) buffers: u32,
    pub(super) packs_max: u32,
    pub(super) objects_max: u32,
    pub(super) streams: u16,
    /// Maximum number of lanes between two nodes.
    pub(super) lanes_max: u16,
    pub(super) bytes_per_s: u64,
    /// The number of links between two nodes: 1 or 2.
    pub(super) links: usize,
    /// The second link is this many times slower.
    pub(super) slowdown: u64,
    /// The second link is on standby.
    pub(super) has_standby: bool,
    /// The engines are told the rates of the links.
    pub(super) has_known_rates: bool,
    /// The link that drops everything, and the period.
    pub(super) cut: Option<(usize, Range<Time>)>,
    pub(super) delay: Time,
    pub(super) window: u64,
    pub(super) disk_delay: Time,
    /// Maximum delay before a woken worker runs.
    pub(super) wakeup_delay: Time,
    /// No faults are injected after this time.
    pub(super) faults_until: Time,
    /// Mean time between lane failures; 0 disables them.
    pub(super) lane_failure_interval: Time,
    pub(super) crashes: u32,
    pub(super) dial_failures: u64,
    pub(super) object_faults: ObjectFaults,
    pub(super) disk_full: bool,
    pub(super) cancels: bool,
    /// Number of requests to stop a job and restart it immediately.
    pub(super) retries: u32,
    /// Number of requests to change a job's weight and rate limit.
    pub(super) shares: u32,
    /// The last node sends invalid frames.
    pub(super) hostile: bool,
    pub(super) jobs: usize,
    /// When one lane stalls for half a minute, in addition to any random faults.
    pub(super) stall: Option<Time>,
    /// When all lanes but one stall, and rate control puts most lanes on standby.
    pub(super) stall_with_standby: Option<Time>,
    /// When all lanes stall, and for how long dialling fails.
    pub(super) outage: Option<(Time, Time)>,
    /// The node whose storage freezes, and the period.
    pub(super) disk_freeze: Option<(usize, Range<Time>)>,
    /// A planned crash: the step before which it happens, and the node that crashes.
    pub(super) crash_at: Option<(u64, usize)>,
    /// Fixed sizes for each job's entries. Entries with fixed sizes have no faults. `None` generates random entries.
    pub(super) sizes: Option<&'static [u64]>,
}

/// The job of the stall and outage scenarios. It takes two seconds over four lanes.
const LARGE: &[u64] = &[40_000_000];
/// An object of two chunks, a packed file and an empty file.
const SMALL: &[u64] = &[600_000, 100, 0];

/// The probability of each fault, per mille.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct ObjectFaults {
    pub(super) read_fails: u64,
    pub(super) write_fails: u64,
    pub(super) commit_fails: u64,
    pub(super) refused: u64,
    pub(super) changes: u64,
    pub(super) scan_failures: u64,
}

impl Scenario {
    pub(super) fn new(rng: &mut Rng) -> Self {
        let fault_free = rng.chance(200);
        let hostile = rng.chance(200);
        let nodes = if hostile { 3 } else { rng.between(2, 3) as usize };
        let fault = |rng: &mut Rng, per_mille: u64| if fault_free || rng.chance(600) { 0 } else { per_mille };
        let links = if rng.chance(300) { 2 } else { 1 };
        let cut_at = rng.below(3 * SECOND);
        let object_faults = ObjectFaults {
            read_fails: fault(rng, 60),
            write_fails: fault(rng, 60),
            commit_fails: fault(rng, 60),
            refused: fault(rng, 60),
            changes: fault(rng, 300),
            scan_failures: fault(rng, 150),
        };
        Self {
            nodes,
            workers: (0..nodes).map(|_| rng.between(1, 3) as u16).collect(),
            // A hostile peer can hold one buffer forever, so each peer of a node needs its own.
            buffers: rng.between(if hostile { 2 } else { 1 }, 8) as u32,
            packs_max: rng.between(1, 8) as u32,
            objects_max: rng.between(1, 12) as u32,
            streams: rng.between(1, 10) as u16,
            lanes_max: rng.between(1, 12) as u16,
            bytes_per_s: rng.pick(&[2_000_000, 20_000_000, 200_000_000, 2_000_000_000]),
            links,
            slowdown: rng.pick(&[1, 2, 10]),
            has_standby: rng.chance(300),
            has_known_rates: rng.chance(500),
            cut: (links == 2 && !fault_free && rng.chance(500))
                .then(|| (rng.below(2) as usize, cut_at..cut_at + rng.between(1, 20) * SECOND)),
            delay: rng.pick(&[20_000, MS, 20 * MS, 100 * MS]),
            window: rng.pick(&[64 << 10, 1 << 20, 4 << 20]),
            disk_delay: rng.pick(&[50_000, MS, 30 * MS, 200 * MS]),
            wakeup_delay: rng.pick(&[10_000, 100_000, 5 * MS, 40 * MS]),
            faults_until: if fault_free { 0 } else { rng.between(1, 10) * SECOND },
            lane_failure_interval: if fault_free || rng.chance(300) {
                0
            } else {
                rng.pick(&[5, 50, 500, 3000]) * MS
            },
            crashes: if fault_free || rng.chance(600) { 0 } else { rng.between(1, 3) as u32 },
            dial_failures: fault(rng, 300),
            object_faults,
            disk_full: !fault_free && rng.chance(50),
            cancels: !fault_free && rng.chance(100),
            retries: if fault_free || rng.chance(500) { 0 } else { rng.between(1, 8) as u32 },
            shares: if rng.chance(500) { 0 } else { rng.between(1, 8) as u32 },
            hostile,
            jobs: rng.between(1, 4) as usize,
            stall: None,
            stall_with_standby: None,
            outage: None,
            disk_freeze: None,
            crash_at: None,
            sizes: None,
        }
    }

    pub(super) fn lane_bytes_per_s(&self, link: usize) -> u64 {
        self.bytes_per_s / if link == 0 { 1 } else { self.slowdown }
    }

    /// Two links, of which the first may be cut for good.
    pub(super) fn with_two_links(rng: &mut Rng, links: TwoLinks) -> Self {
        let TwoLinks { slowdown, has_standby, cut_at_ns } = links;
        Self {
            links: 2,
            slowdown,
            has_standby,
            has_known_rates: rng.chance(500),
            cut: cut_at_ns.map(|at| (0, at..Time::MAX)),
            lanes_max: 8,
            buffers: 24,
            ..Self::fault_free()
        }
    }

    /// One lane stalls, and there are no other faults.
    pub(super) fn with_stalled_lane(rng: &mut Rng) -> Self {
        Self { stall: Some(rng.between(1000, 2700) * MS), ..Self::fault_free() }
    }

    /// Only one lane keeps working. In half of the runs, the others stall before the normal task time is known.
    pub(super) fn with_one_working_lane(rng: &mut Rng) -> Self {
        let stall_ms = if rng.chance(500) { 0 } else { rng.between(1000, 2000) };
        Self { stall_with_standby: Some(stall_ms * MS), ..Self::fault_free() }
    }

    /// The whole link is down for a while.
    pub(super) fn with_outage(rng: &mut Rng) -> Self {
        let length = rng.pick(&[SECOND, 20 * SECOND, 200 * SECOND]);
        Self { outage: Some((rng.between(100, 2700) * MS, length)), ..Self::fault_free() }
    }

    /// A random scenario in which one node's storage freezes for long enough that its engines detect the stall.
    pub(super) fn with_frozen_disk(rng: &mut Rng) -> Self {
        let start = rng.between(5, 1500) * MS;
        let freeze = (rng.below(2) as usize, start..start + rng.between(4, 9) * SECOND);
        Self { disk_freeze: Some(freeze), ..Self::new(rng) }
    }

    /// A small job, and a crash.
    pub(super) fn with_crash(step: u64, node: usize) -> Self {
        Self { crash_at: Some((step, node)), sizes: Some(SMALL), ..Self::fault_free() }
    }

    fn fault_free() -> Self {
        Self {
            nodes: 2,
            // Each worker estimates the normal task time separately. Use one worker per node, because with several, a
            // worker may have too few samples.
            workers: vec![1, 1],
            buffers: 8,
            packs_max: 4,
            objects_max: 4,
            streams: 4,
            lanes_max: 4,
            bytes_per_s: 5_000_000,
            links: 1,
            slowdown: 1,
            has_standby: false,
            has_known_rates: false,
            cut: None,
            delay: 20 * MS,
            window: 1 << 20,
            disk_delay: MS,
            wakeup_delay: 100_000,
            faults_until: 0,
            lane_failure_interval: 0,
            crashes: 0,
            dial_failures: 0,
            object_faults: ObjectFaults::default(),
            disk_full: false,
            cancels: false,
            retries: 0,
            shares: 0,
            hostile: false,
            jobs: 1,
            stall: None,
            stall_with_standby: None,
            outage: None,
            disk_freeze: None,
            crash_at: None,
            sizes: Some(LARGE),
        }
    }
}
