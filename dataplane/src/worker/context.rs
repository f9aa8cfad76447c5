//! The resources that all parts of a worker use. The event loop lends them to one part at a time.
use std::sync::Arc;
use std::time::Instant;

use dwcp_abi::shm::WorkerStats;
use dwcp_engine::paths::Usage;
use dwcp_engine::{Engine, Input, PeerId, Time};
use dwcp_sys::proactor::Proactor;

use super::checksums::Checksums;
use super::handed_packs::HandedPacks;
use super::io_threads::IoThreads;
use super::ipc::ControlChannel;
use super::latency_trace::LatencyTracer;
use crate::shared::SharedState;
use crate::swarm::Swarms;

/// State about lanes, files, codecs or jobs belongs to its part, not here.
pub(super) struct Context {
    /// The worker's index.
    pub(super) worker: u16,
    pub(super) node: Arc<SharedState>,
    /// When the current iteration of the event loop began.
    pub(super) now: Instant,
    pub(super) clock: Clock,
    pub(super) engine: Engine,
    pub(super) proactor: Proactor,
    pub(super) io_threads: IoThreads,
    pub(super) control: ControlChannel,
    pub(super) swarms: Swarms,
    pub(super) checksums: Checksums,
    pub(super) handed_packs: HandedPacks,
    /// Space for one frame. Its contents are valid only until the current event has been handled.
    pub(super) scratch: Vec<u8>,
    pub(super) stats: WorkerStats,
    pub(super) tracer: LatencyTracer,
}

impl Context {
    /// Gives the engine an input at the time of the current iteration.
    pub(super) fn input(&mut self, input: Input<'_>) {
        self.engine.handle(self.clock.nanoseconds(self.now), input);
    }

    /// The lanes of jobs to a peer, on all workers.
    pub(super) fn job_lanes(&self, peer: PeerId) -> u16 {
        self.node.paths.with(|table, _| table.lanes(peer, Usage::Jobs))
    }
}

/// Converts instants to the engine's time.
#[derive(Clone, Copy)]
pub(super) struct Clock {
    start: Instant,
}

impl Clock {
    pub(super) const fn new(start: Instant) -> Self {
        Self { start }
    }

    pub(super) fn nanoseconds(self, now: Instant) -> Time {
        now.saturating_duration_since(self.start).as_nanos() as Time
    }
}
