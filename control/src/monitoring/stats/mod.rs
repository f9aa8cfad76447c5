//! Snapshots of the dataplane's statistics pages, and rates derived from them. The monitor takes one snapshot per
//! second and requests are served from it, so they add no load to the dataplane. The submodules hold
//! control's own statistics.
mod host_limits;
mod http;
pub(crate) mod process;

use std::collections::VecDeque;
use std::time::Duration;

use dwcp_abi::ipc::Attached;
use dwcp_abi::shm::{Algorithm, AlgorithmStats, NodeCounter, NodeStats, WorkerCounter, WorkerSnapshot};
use dwcp_api::{Feature, FeatureState};
pub(crate) use dwcp_sys::clock::monotonic_ns;
use dwcp_sys::ipc::WorkerRegion;

use crate::jobs::{FinishedCounts, RateMeter};
pub(crate) use host_limits::HostLimits;
pub(crate) use http::{HttpStats, HttpTotals};

/// The statistics regions of an attached dataplane, shared with other threads.
pub(crate) struct Attachment {
    pub(crate) attached: Attached,
    pub(crate) node: dwcp_sys::ipc::NodeRegion,
    pub(crate) workers: Vec<WorkerRegion>,
}

/// The last consistent copy of every page.
#[derive(Debug, Clone, Default)]
pub(crate) struct DataplaneStats {
    pub(crate) workers: Vec<WorkerSnapshot>,
    pub(crate) node: NodeStats,
    pub(crate) features: Vec<Feature>,
}

impl DataplaneStats {
    /// Reads all pages. A page that cannot be read consistently keeps its previous value, which shows as a stale
    /// heartbeat.
    pub(crate) fn read(attachment: &Attachment, before: &Self) -> Self {
        let workers =
            attachment.workers.iter().enumerate().filter_map(|(index, region)| {
                region.stats().ok().or_else(|| before.workers.get(index).cloned())
            });
        Self {
            workers: workers.collect(),
            node: attachment.node.stats().unwrap_or_else(|_| before.node.clone()),
            features: features(attachment).unwrap_or_else(|| before.features.clone()),
        }
    }

    /// Sum of a counter over all workers.
    pub(crate) fn sum(&self, counter: WorkerCounter) -> u64 {
        self.workers.iter().fold(0, |sum, worker| sum.wrapping_add(worker.value(counter)))
    }

    /// Totals for one compression algorithm over all workers.
    pub(crate) fn algorithm(&self, algorithm: Algorithm) -> AlgorithmStats {
        let each = self.workers.iter().map(|worker| worker.algorithm(algorithm));
        each.fold(AlgorithmStats::default(), |sum, stats| AlgorithmStats {
            blocks: sum.blocks.wrapping_add(stats.blocks),
            bytes_in: sum.bytes_in.wrapping_add(stats.bytes_in),
            bytes_out: sum.bytes_out.wrapping_add(stats.bytes_out),
            ns: sum.ns.wrapping_add(stats.ns),
        })
    }

    /// The CPUs that workers are pinned to.
    pub(crate) fn cores(&self) -> Vec<usize> {
        self.workers.iter().filter_map(pinned).map(|core| core as usize).collect()
    }

    /// Delta encoding statistics.
    pub(crate) fn deltas(&self) -> Deltas {
        Deltas {
            bytes_original: self.sum(WorkerCounter::DeltaBytesIn),
            bytes_sent: self.sum(WorkerCounter::DeltaBytesOut),
            chunks_unmade: self.sum(WorkerCounter::DeltaChunksUndecodable),
            bytes_reused: self.sum(WorkerCounter::BytesReused),
            bytes_matched: self.sum(WorkerCounter::BytesMatched),
            named: self.node.value(NodeCounter::BaselinesAdvertised),
            found: self.node.value(NodeCounter::BaselinesFound),
            baselines: self.node.value(NodeCounter::BaselinesStored),
            baseline_bytes: self.node.value(NodeCounter::BaselineBytes),
            dictionary_bytes: self.node.value(NodeCounter::DictionaryBytes),
        }
    }

    /// Age of the oldest heartbeat of all workers and of the node.
    pub(crate) fn heartbeat_age(&self, monotonic_ns: u64) -> Option<Duration> {
        let node = (self.node.value(NodeCounter::HeartbeatNs) != 0)
            .then(|| self.node.value(NodeCounter::HeartbeatNs));
        let workers = self.workers.iter().map(|worker| worker.value(WorkerCounter::HeartbeatNs));
        let oldest = workers.chain(node).min()?;
        Some(Duration::from_nanos(monotonic_ns.saturating_sub(oldest)))
    }
}

/// The CPU that a worker is pinned to.
pub(crate) fn pinned(worker: &WorkerSnapshot) -> Option<u32> {
    u32::try_from(worker.value(WorkerCounter::Core)).ok()?.checked_sub(1)
}

/// Delta encoding counters since the dataplane started, and the size of the baseline store.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Deltas {
    pub(crate) bytes_original: u64,
    pub(crate) bytes_sent: u64,
    pub(crate) chunks_unmade: u64,
    /// Received bytes that came from other files.
    pub(crate) bytes_reused: u64,
    /// Received bytes that came from replaced versions.
    pub(crate) bytes_matched: u64,
    pub(crate) baselines: u64,
    pub(crate) dictionary_bytes: u64,
    pub(crate) baseline_bytes: u64,
    named: u64,
    found: u64,
}

impl Deltas {
    /// Fraction of bytes saved by delta encoding; `None` before the first delta.
    pub(crate) fn saved(&self) -> Option<f64> {
        (self.bytes_original > 0).then(|| 1.0 - self.bytes_sent as f64 / self.bytes_original as f64)
    }

    /// Fraction of files for which both sides had a previous version; `None` before the first.
    pub(crate) fn hit_rate(&self) -> Option<f64> {
        (self.named > 0).then(|| self.found as f64 / self.named as f64)
    }
}

fn features(attachment: &Attachment) -> Option<Vec<Feature>> {
    let text = attachment.node.features().ok()?;
    let feature = |line: dwcp_abi::shm::Feature<'_>| Feature {
        name: crate::util::clean(line.name.as_bytes()),
        state: match line.state {
            "on" => FeatureState::On,
            "off" => FeatureState::Off,
            _ => FeatureState::Unavailable,
        },
        reason: crate::util::clean(line.reason.as_bytes()),
    };
    Some(text.lines().take(FEATURES_MAX).map(feature).collect())
}

/// Sliding-window rates computed from the per-second snapshots.
#[derive(Debug)]
pub(crate) struct Rates {
    cores: Vec<CoreRates>,
    goodput: RateMeter,
    cpu_ns: RateMeter,
    plain: Window,
    jobs: Window,
    /// The same without the jobs that failed because of their request.
    valid_jobs: Window,
}

#[derive(Debug, Clone)]
pub(crate) struct CoreRates {
    pub(crate) sent: RateMeter,
    pub(crate) received: RateMeter,
    pub(crate) busy_ns: RateMeter,
}

/// Samples of two counters over a five-minute window.
#[derive(Debug, Default)]
struct Window {
    samples: VecDeque<(Duration, u64, u64)>,
}

impl Default for Rates {
    fn default() -> Self {
        Self {
            cores: Vec::new(),
            goodput: RateMeter::new(GOODPUT_WINDOW),
            cpu_ns: RateMeter::new(CPU_WINDOW),
            plain: Window::default(),
            jobs: Window::default(),
            valid_jobs: Window::default(),
        }
    }
}

impl Rates {
    /// Adds a snapshot.
    pub(crate) fn observe(&mut self, now: Duration, stats: &DataplaneStats) {
        let meter = || RateMeter::new(CORE_WINDOW);
        let new = || CoreRates { sent: meter(), received: meter(), busy_ns: meter() };
        self.cores.resize_with(stats.workers.len(), new);
        for (rates, worker) in self.cores.iter_mut().zip(&stats.workers) {
            rates.sent.observe(now, worker.value(WorkerCounter::BytesSent));
            rates.received.observe(now, worker.value(WorkerCounter::BytesReceived));
            rates.busy_ns.observe(now, worker.value(WorkerCounter::BusyNs));
        }
        let plain = stats.sum(WorkerCounter::PlainBytesSent);
        self.goodput.observe(now, plain.wrapping_add(stats.sum(WorkerCounter::PlainBytesReceived)));
        let (input, output) =
            (stats.sum(WorkerCounter::CompressBytesIn), stats.sum(WorkerCounter::CompressBytesOut));
        self.plain.observe(now, input, output);
    }

    /// Records the counts of finished jobs. `request_errors` of the failed ones were caused by their request.
    pub(crate) fn observe_jobs(&mut self, now: Duration, finished: FinishedCounts, request_errors: u64) {
        self.jobs.observe(now, finished.all, finished.failed);
        self.valid_jobs.observe(now, finished.all - request_errors, finished.failed - request_errors);
    }

    /// Records the total CPU time of both processes.
    pub(crate) fn observe_cpu(&mut self, now: Duration, total_ns: u64) {
        self.cpu_ns.observe(now, total_ns);
    }

    /// Recent CPU usage of both processes, in percent of one CPU.
    pub(crate) fn cpu_percent(&self) -> f64 {
        self.cpu_ns.per_second().unwrap_or(0.0) / 1e7
    }

    /// Rates of one worker.
    pub(crate) fn core(&self, worker: usize) -> Option<&CoreRates> {
        self.cores.get(worker)
    }

    /// Uncompressed bytes per second over one minute; `None` while idle.
    pub(crate) fn goodput(&self) -> Option<f64> {
        self.goodput.per_second().filter(|rate| *rate > 0.0)
    }

    /// Original bytes divided by compressed bytes over five minutes; `None` until 1 MiB was compressed.
    pub(crate) fn compression_ratio(&self) -> Option<f64> {
        let (input, output) = self.plain.growth()?;
        (input >= COMPRESSED_BYTES_MIN && output > 0).then(|| input as f64 / output as f64)
    }

    /// Percentage of jobs that failed over five minutes; zero if none ended.
    pub(crate) fn error_percent(&self) -> f64 {
        self.jobs.percent()
    }

    /// Like [`Self::error_percent`], without the jobs that failed because of their request.
    pub(crate) fn fault_percent(&self) -> f64 {
        self.valid_jobs.percent()
    }
}

impl Window {
    /// The increase of the second counter as a percentage of the first one's; zero if that did not increase.
    fn percent(&self) -> f64 {
        let (whole, part) = self.growth().unwrap_or((0, 0));
        if whole == 0 { 0.0 } else { 100.0 * part as f64 / whole as f64 }
    }

    /// The increase of both counters within the window.
    fn growth(&self) -> Option<(u64, u64)> {
        let (&(_, first_a, first_b), &(_, last_a, last_b)) = (self.samples.front()?, self.samples.back()?);
        Some((last_a.wrapping_sub(first_a), last_b.wrapping_sub(first_b)))
    }

    fn observe(&mut self, now: Duration, input: u64, output: u64) {
        if self.samples.back().is_some_and(|&(_, before, _)| input < before) {
            self.samples.clear();
        }
        while self.samples.front().is_some_and(|&(at, ..)| now.saturating_sub(at) > COMPRESSION_WINDOW) {
            self.samples.pop_front();
        }
        if self.samples.back().is_none_or(|&(at, ..)| now.saturating_sub(at) >= WINDOW_STEP) {
            self.samples.push_back((now, input, output));
        }
    }
}

const FEATURES_MAX: usize = 64;
const CORE_WINDOW: Duration = Duration::from_secs(4);
const CPU_WINDOW: Duration = Duration::from_secs(10);
const GOODPUT_WINDOW: Duration = Duration::from_secs(60);
const COMPRESSION_WINDOW: Duration = Duration::from_secs(300);
const COMPRESSED_BYTES_MIN: u64 = 1 << 20;
const WINDOW_STEP: Duration = Duration::from_secs(1);
