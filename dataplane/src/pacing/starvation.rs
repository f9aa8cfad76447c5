//! Counts the lanes that have nothing in their sockets although the path could carry more, by cause. A sample with too
//! many of them is app-limited: it measures this node, not the path.
use dwcp_abi::ipc::PathLimit;
use dwcp_engine::{JobWait, LaneWait};

/// Lanes with empty sockets, by what they wait for.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Starvation {
    cpu: u32,
    storage: u32,
    buffer: u32,
    work: u32,
    inflight_limit: u32,
    jobs: JobWait,
}

impl Starvation {
    /// No lane is starved.
    pub const NONE: Self =
        Self { cpu: 0, storage: 0, buffer: 0, work: 0, inflight_limit: 0, jobs: JobWait::Nothing };

    /// No lane is counted yet, and the jobs wait for `jobs`.
    #[must_use]
    pub const fn new(jobs: JobWait) -> Self {
        Self { jobs, ..Self::NONE }
    }

    /// Counts a lane whose socket is empty.
    pub const fn count(&mut self, wait: LaneWait) {
        match wait {
            LaneWait::Driver => self.cpu += 1,
            LaneWait::Storage => self.storage += 1,
            LaneWait::Buffer => self.buffer += 1,
            LaneWait::Work => self.work += 1,
            LaneWait::InflightLimit => self.inflight_limit += 1,
            LaneWait::Nothing => {}
        }
    }

    /// Adds the lanes of another count.
    pub fn add(&mut self, other: &Self) {
        self.cpu += other.cpu;
        self.storage += other.storage;
        self.buffer += other.buffer;
        self.work += other.work;
        self.inflight_limit += other.inflight_limit;
        self.jobs = self.jobs.max(other.jobs);
    }

    /// The number of starved lanes. Lanes that wait for a buffer or for the in-flight limit do not count, because the
    /// other lanes may fill the path.
    #[must_use]
    pub const fn lanes(&self) -> u32 {
        self.cpu + self.storage + self.work
    }

    /// Whether more lanes are starved than `busy`.
    pub(super) const fn outnumbers(&self, busy: u32) -> bool {
        self.lanes() > busy
    }

    /// Whether more lanes wait for the CPU than are `busy`.
    pub(super) const fn lacks_cpu(&self, busy: u32) -> bool {
        self.cpu > busy
    }

    /// Whether a significant part of the lanes has no buffer, in addition to the `busy` ones.
    pub(super) const fn lacks_buffers(&self, busy: u32) -> bool {
        self.buffer * 4 > busy
    }

    /// Whether the in-flight limit keeps a lane idle.
    pub(super) const fn is_inflight_limited(&self) -> bool {
        self.inflight_limit > 0
    }

    /// The main cause. It is `None` if the lanes are idle only because their jobs are starting or finishing.
    pub(super) fn cause(&self) -> Option<PathLimit> {
        let of_jobs = match self.jobs {
            JobWait::Nothing => None,
            JobWait::Confirmations => Some(PathLimit::Confirmations),
            JobWait::Source => Some(PathLimit::Source),
        };
        let causes = [
            (self.cpu, Some(PathLimit::Cpu)),
            (self.storage, Some(PathLimit::Storage)),
            (self.work, of_jobs),
        ];
        causes.into_iter().filter(|&(lanes, _)| lanes > 0).max_by_key(|&(lanes, _)| lanes)?.1
    }
}
