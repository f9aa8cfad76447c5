//! Performance history, one sample per minute. Samples hold sums and a latency histogram, so they can be merged into
//! longer intervals without loss of accuracy. A sample that cannot be stored is merged into the next one.
use std::time::Duration;

use dwcp_abi::shm::{LATENCY_BOUNDS_US, LATENCY_BUCKETS, WorkerCounter};

use crate::jobs::FinishedCounts;
use crate::monitoring::stats::DataplaneStats;
use crate::util::Now;

/// Activity during one interval.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Sample {
    /// Start of the interval in Unix milliseconds.
    pub(crate) at_ms: u64,
    /// Observed duration.
    pub(crate) span_ms: u64,
    /// Six totals, in this order: uncompressed bytes sent, uncompressed bytes received, bytes before compression, bytes
    /// after compression, ended transfers and failed transfers.
    pub(crate) totals: [u64; 6],
    /// Peak number of lanes.
    pub(crate) lanes: u64,
    /// Sends per bucket of [`LATENCY_BOUNDS_US`].
    pub(crate) latency: [u64; LATENCY_BUCKETS],
}

impl Sample {
    /// Merges the sample of another interval into this one.
    fn add(&mut self, other: &Self) {
        self.span_ms = self.span_ms.saturating_add(other.span_ms);
        self.lanes = self.lanes.max(other.lanes);
        let (totals, buckets) = (self.totals.iter_mut().zip(other.totals), self.latency.iter_mut());
        for (ours, theirs) in totals.chain(buckets.zip(other.latency)) {
            *ours = ours.saturating_add(theirs);
        }
    }

    /// The given percentile of send latency in microseconds (bucket upper bound); `None` if there were no sends.
    pub(crate) fn latency_us(&self, percent: u64) -> Option<u64> {
        let all = self.latency.iter().fold(0_u64, |sum, count| sum.saturating_add(*count));
        let mut seen = 0_u64;
        let bucket = self.latency.iter().position(|count| {
            seen = seen.saturating_add(*count);
            all > 0 && u128::from(seen) * 100 >= u128::from(all) * u128::from(percent)
        })?;
        LATENCY_BOUNDS_US.get(bucket).copied()
    }
}

/// Merges chronologically ordered samples into one per non-empty interval of `width_ms`.
pub(crate) fn merge(samples: Vec<Sample>, width_ms: u64) -> Vec<Sample> {
    let width_ms = width_ms.max(1);
    let mut merged: Vec<Sample> = Vec::new();
    for sample in samples {
        match merged.last_mut().filter(|last| last.at_ms / width_ms == sample.at_ms / width_ms) {
            Some(last) => last.add(&sample),
            None => merged.push(sample),
        }
    }
    merged
}

/// Aggregates the per-second snapshots into samples.
#[derive(Debug, Default)]
pub(crate) struct Sampler {
    /// Counters and latencies of the previous snapshot.
    seen: Option<Sample>,
    current: Sample,
    started_at: Duration,
    /// A write is pending. The current sample keeps accumulating until it completes.
    is_writing: bool,
}

impl Sampler {
    /// Adds a snapshot of the attached dataplane.
    pub(crate) fn observe(&mut self, stats: &DataplaneStats, finished: FinishedCounts) {
        let totals = [
            stats.sum(WorkerCounter::PlainBytesSent),
            stats.sum(WorkerCounter::PlainBytesReceived),
            stats.sum(WorkerCounter::CompressBytesIn),
            stats.sum(WorkerCounter::CompressBytesOut),
            finished.all,
            finished.failed,
        ];
        let mut now = Sample { totals, ..Sample::default() };
        for worker in &stats.workers {
            for (sum, count) in now.latency.iter_mut().zip(worker.send_latency().buckets) {
                *sum = sum.saturating_add(*count);
            }
        }
        // The first snapshot is only a reference: earlier activity does not belong to this interval.
        if let Some(seen) = &self.seen {
            let mut growth = Sample { lanes: stats.sum(WorkerCounter::Lanes), ..Sample::default() };
            for (delta, (new, old)) in growth.totals.iter_mut().zip(now.totals.iter().zip(seen.totals)) {
                *delta = new.saturating_sub(old);
            }
            for (delta, (new, old)) in growth.latency.iter_mut().zip(now.latency.iter().zip(seen.latency)) {
                *delta = new.saturating_sub(old);
            }
            self.current.add(&growth);
        }
        self.seen = Some(now);
    }

    /// Resets the reference values, because a new dataplane's counters start at zero. The counts of ended transfers
    /// continue, because control maintains them itself.
    pub(crate) fn handle_replacement(&mut self) {
        let [.., ended, failed] = self.seen.take().unwrap_or_default().totals;
        self.seen = Some(Sample { totals: [0, 0, 0, 0, ended, failed], ..Sample::default() });
    }

    /// Returns a sample to store, once a minute. The caller must then call [`Self::handle_written`].
    pub(crate) fn poll(&mut self, now: Now) -> Option<Sample> {
        let span = now.uptime.saturating_sub(self.started_at);
        if self.is_writing || span < INTERVAL {
            return None;
        }
        let mut sample = std::mem::take(&mut self.current);
        sample.span_ms = u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
        sample.at_ms = now.unix_ms.saturating_sub(sample.span_ms);
        (self.started_at, self.is_writing) = (now.uptime, true);
        Some(sample)
    }

    /// Completes a write. `refused` is the sample if the write failed.
    pub(crate) fn handle_written(&mut self, refused: Option<&Sample>) {
        self.is_writing = false;
        if let Some(sample) = refused {
            self.current.add(sample);
            self.started_at = self.started_at.saturating_sub(Duration::from_millis(sample.span_ms));
        }
    }
}

const INTERVAL: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use dwcp_abi::shm::{WorkerSnapshot, WorkerStats, WorkerStatsWriter};

    use super::*;

    /// Statistics of one worker that has sent `bytes` in `sends` sends of 60 µs each.
    fn stats(bytes: u64, sends: u32) -> DataplaneStats {
        let memory: Vec<_> = std::iter::repeat_with(dwcp_abi::shm::AtomicU64::default).take(1024).collect();
        let mut stats = WorkerStats::default();
        stats.set(WorkerCounter::PlainBytesSent, bytes);
        stats.set(WorkerCounter::Lanes, 4);
        (0..sends).for_each(|_| stats.observe_send_latency_ns(60_000));
        WorkerStatsWriter::attach(&memory[..]).publish(&stats);
        DataplaneStats {
            workers: vec![WorkerSnapshot::read(&memory[..]).unwrap()],
            ..DataplaneStats::default()
        }
    }

    fn at(seconds: u64) -> Now {
        Now { uptime: Duration::from_secs(seconds), unix_ms: 1_800_000_000_000 + seconds * 1000 }
    }

    #[test]
    fn sample_holds_counter_increases_across_dataplane_restarts() {
        let mut sampler = Sampler::default();
        sampler.observe(&stats(1_000_000, 5), FinishedCounts { all: 9, failed: 3 });
        assert_eq!(sampler.poll(at(59)), None);
        sampler.observe(&stats(1_000_100, 7), FinishedCounts { all: 10, failed: 3 });
        sampler.handle_replacement();
        sampler.observe(&stats(30, 1), FinishedCounts { all: 12, failed: 4 });
        let sample = sampler.poll(at(60)).unwrap();
        assert_eq!((sample.at_ms, sample.span_ms), (1_800_000_000_000, 60_000));
        assert_eq!((sample.totals, sample.lanes), ([130, 0, 0, 0, 3, 1], 4));
        assert_eq!(sample.latency.iter().sum::<u64>(), 3);
        assert_eq!((sample.latency_us(50), sample.latency_us(99)), (Some(71), Some(71)));
        assert_eq!(Sample::default().latency_us(50), None);
    }

    #[test]
    fn failed_write_is_merged_into_the_next_sample() {
        let mut sampler = Sampler::default();
        sampler.handle_replacement();
        sampler.observe(&stats(50, 0), FinishedCounts::default());
        let refused = sampler.poll(at(60)).unwrap();
        sampler.observe(&stats(70, 0), FinishedCounts::default());
        assert_eq!(sampler.poll(at(600)), None, "one at a time");
        sampler.handle_written(Some(&refused));
        let next = sampler.poll(at(600)).unwrap();
        assert_eq!((next.at_ms, next.span_ms, next.totals[0]), (1_800_000_000_000, 600_000, 70));
        sampler.handle_written(None);
        assert_eq!(sampler.poll(at(660)).unwrap().totals[0], 0);
    }

    #[test]
    fn merging_preserves_totals() {
        let part = |at_ms, sent| Sample {
            at_ms,
            span_ms: 60_000,
            totals: [sent, 0, 0, 0, 0, 0],
            ..Sample::default()
        };
        let merged = merge(vec![part(10, 1), part(60_010, 2), part(3_600_000, 4)], 3_600_000);
        let summary: Vec<_> = merged.iter().map(|one| (one.at_ms, one.span_ms, one.totals[0])).collect();
        assert_eq!(summary, [(10, 120_000, 3), (3_600_000, 60_000, 4)]);
    }
}
