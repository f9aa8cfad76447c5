//! A job's size on the wire, from a sample of its source and from the data that it has sent.
use std::sync::Arc;

use dwcp_abi::wire::TreeOptions;
use dwcp_api::{Counts, Direction};
use dwcp_compression::{SizeSample, WireRatio};
use dwcp_job_adapter::JobOptions;

use super::active_job::{ActiveJob, Phase};
use super::{JobRequest, Jobs};

/// The result of walking and sampling the sources of a send.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct SampledSource {
    pub(crate) bytes: u64,
    /// The size without holes.
    pub(crate) data_bytes: u64,
    pub(crate) entries: u64,
    pub(crate) unreadable: u64,
    pub(crate) sample: SizeSample,
}

/// The state of a job's sample. It is not stored; a restarted control samples again.
#[derive(Debug, Clone, Default)]
pub(super) enum Sampling {
    #[default]
    NotStarted,
    Running,
    /// `None` if the walk has failed or has taken too long.
    Ended(Option<SampledSource>),
}

/// Estimates of a job's size. All but `payload_left` are bytes on the wire.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct WireBytes {
    pub(crate) total: f64,
    pub(crate) left: f64,
    /// The distance from `left` to either end of its interval.
    pub(crate) error: f64,
    /// The pessimistic estimate, on which a deadline is promised.
    pub(crate) left_high: f64,
    pub(crate) payload_left: f64,
    /// If false, the sizes count only what has been scanned.
    pub(crate) is_size_known: bool,
    /// If false, the data counts as incompressible only until a sample or the first bytes show better.
    pub(crate) is_ratio_known: bool,
    /// The entries that have failed or cannot be read, and that the sizes therefore leave out.
    pub(crate) failures: u64,
}

impl Jobs {
    /// Returns up to `count` sends whose sources should be sampled now, those with a deadline first.
    pub(crate) fn start_sampling(&mut self, count: usize) -> Vec<(u64, Arc<JobRequest>)> {
        let mut wanted: Vec<&mut ActiveJob> =
            self.active.values_mut().filter(|job| job.needs_sample()).collect();
        wanted.sort_by_key(|job| job.record.request.deadline.is_none());
        let start = |job: &mut ActiveJob| {
            job.sampling = Sampling::Running;
            (job.record.id, Arc::clone(&job.record.request))
        };
        wanted.into_iter().take(count).map(start).collect()
    }

    pub(crate) fn set_sample(&mut self, id: u64, source: Option<SampledSource>) {
        if let Some(job) = self.active.get_mut(&id) {
            job.sampling = Sampling::Ended(source);
        }
    }
}

impl ActiveJob {
    fn needs_sample(&self) -> bool {
        let request = &self.record.request;
        let is_open = !matches!(self.phase, Phase::Creating | Phase::Ending);
        let has_files =
            request.direction == Direction::Send && !request.is_stream() && !request.options.is_dry_run();
        // Without a deadline, a second walk is worthwhile only if it describes a job that is going to last.
        let ends_soon = self.eta.is_some_and(|eta| eta.original().high_seconds < LASTING_S);
        let is_lasting = self.ticks_running >= LASTING_TICKS && !ends_soon;
        let is_useful = request.deadline.is_some() || is_lasting && sends_all_it_walks(request);
        matches!(self.sampling, Sampling::NotStarted) && is_open && has_files && is_useful
    }

    pub(super) fn wire_bytes(&self) -> WireBytes {
        let record = &self.record;
        let source = match &self.sampling {
            Sampling::Ended(source) => source.as_ref(),
            Sampling::NotStarted | Sampling::Running => None,
        };
        let mut wire = WireBytes::new(&record.request, &record.counts, record.is_scanned, source);
        wire.is_ratio_known |= matches!(self.sampling, Sampling::Ended(_));
        wire
    }
}

impl WireBytes {
    /// `is_scanned` says whether `counts` has the final total.
    pub(crate) fn new(
        request: &JobRequest,
        counts: &Counts,
        is_scanned: bool,
        source: Option<&SampledSource>,
    ) -> Self {
        let walked = if sends_all_it_walks(request) { source.map(|source| source.bytes) } else { None };
        let stated = request.deadline.and_then(|deadline| deadline.expected_bytes);
        let expected = if is_scanned { None } else { walked.or(stated) };
        let total = counts.bytes_total.max(expected.unwrap_or(0));
        let payload_left = total.saturating_sub(counts.bytes_done) as f64;
        let has_evidence = counts.bytes_moved >= OBSERVED_BYTES_MIN;
        let observed = has_evidence.then(|| counts.bytes_wire as f64 / counts.bytes_moved as f64);
        let unreadable = source.map_or(0, |source| source.unreadable);
        // If the job sends other files than the walk found, the places of the sample do not match its data.
        let source = source.filter(|source| source.bytes.abs_diff(total) <= total / MISMATCH_DIVISOR);
        let ratio = source.map_or(WireRatio::unsampled(observed), |source| {
            source.ratio_after(counts.bytes_done as f64 / total.max(1) as f64, observed)
        });
        let entries = source.map_or(counts.entries_total, |source| source.entries);
        let metadata = entries.saturating_sub(counts.entries_done) as f64 * ENTRY_BYTES;
        Self {
            total: total as f64 * ratio.expected,
            left: payload_left * ratio.expected,
            error: payload_left * ratio.error,
            left_high: payload_left * ratio.high + metadata,
            payload_left,
            is_size_known: is_scanned || expected.is_some_and(|expected| expected >= counts.bytes_total),
            // The first bytes of a send decide nothing, because its sample is about to arrive.
            is_ratio_known: source.is_some() || has_evidence && request.direction == Direction::Fetch,
            failures: counts.failures.max(unreadable),
        }
    }

    /// The size of incompressible data.
    #[cfg(test)]
    pub(crate) fn exact(bytes: f64) -> Self {
        Self {
            total: bytes,
            left: bytes,
            error: 0.0,
            left_high: bytes,
            payload_left: bytes,
            is_size_known: true,
            is_ratio_known: true,
            failures: 0,
        }
    }
}

impl SampledSource {
    /// Like [`SizeSample::ratio_after`], but per byte of the files including their holes.
    fn ratio_after(&self, done: f64, observed: Option<f64>) -> WireRatio {
        let density = self.data_bytes.max(1) as f64 / self.bytes.max(1) as f64;
        let ratio = self.sample.ratio_after(done, observed.map(|observed| observed / density));
        // The job may pass the holes before the data, so at worst all the data is in the rest.
        let density_high = (density / (1.0 - done).max(f64::MIN_POSITIVE)).min(1.0);
        WireRatio {
            expected: ratio.expected * density,
            error: ratio.error * density,
            high: ratio.high * density_high,
        }
    }
}

/// Whether a plain walk with the job's filters finds exactly the files that it sends.
fn sends_all_it_walks(request: &JobRequest) -> bool {
    let JobOptions { sync, tree, .. } = &request.options;
    sync.0.is_empty() && !tree.has(TreeOptions::SKIP_UNCHANGED) && !tree.has(TreeOptions::CHECKSUM)
}

/// The ratio of the data sent so far is trusted from this many bytes on.
const OBSERVED_BYTES_MIN: u64 = 1 << 20;
/// A sample applies if the size of the job differs from that of the walk by at most this fraction.
const MISMATCH_DIVISOR: u64 = 20;
/// The header and the name of a typical entry.
const ENTRY_BYTES: f64 = 100.0;
const LASTING_TICKS: u32 = 3;
const LASTING_S: f64 = 5.0;
