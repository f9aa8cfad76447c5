//! Determines what limits a path, for `dwcp path`. Each sample names a limit. A report names the one that applied for
//! the longest time, unless the kernel's counters or a configured rate show another.
use dwcp_abi::ipc::PathLimit;
use dwcp_engine::Reason;

use super::aggregate::SampleTotals;

/// The limit during one sample. It is `None` while jobs are starting or finishing, because that time says nothing about
/// the transfer. `uses_rate` is whether the lanes sent at about the controller's rate.
pub(super) fn of_sample(sample: &SampleTotals, reason: Reason, uses_rate: bool) -> Option<PathLimit> {
    if !sample.is_backlogged(uses_rate) {
        return sample.starved.cause();
    }
    // The controller keeps its reason until it changes the rate again, so the sample must confirm a full link.
    let is_link_full = uses_rate && reason != Reason::Startup || sample.is_congested();
    Some(match reason {
        _ if !is_link_full && sample.starved.lacks_buffers(sample.busy) && reason != Reason::Short => {
            PathLimit::BufferMemory
        }
        Reason::Queue | Reason::Loss | Reason::Headroom | Reason::AppLimited if !is_link_full => {
            PathLimit::Startup
        }
        Reason::AppLimited => PathLimit::Headroom,
        // Startup never ends if the send buffers keep the queue below its threshold.
        Reason::Startup if sample.has_queue() => PathLimit::Queue,
        reason => limit(reason),
    })
}

/// How long each limit applied since the last report.
#[derive(Debug, Default)]
pub(super) struct LimitTimes {
    /// Nanoseconds for each of [`SENDER_LIMITS`], and then for all other limits together.
    times_ns: [u64; SENDER_LIMITS.len() + 1],
    /// The latest of those other limits.
    of_path: Option<PathLimit>,
    delivered_bytes: u64,
}

impl LimitTimes {
    pub(super) fn add(&mut self, limit: PathLimit, interval_ns: u64, delivered_bytes: u64) {
        let index = SENDER_LIMITS.iter().position(|&known| known == limit);
        self.times_ns[index.unwrap_or(SENDER_LIMITS.len())] += interval_ns;
        self.delivered_bytes += delivered_bytes;
        if index.is_none() {
            self.of_path = Some(limit);
        }
    }

    /// The limit that applied for the longest time.
    pub(super) fn longest(&self) -> Option<PathLimit> {
        let (index, _) = self.times_ns.iter().enumerate().max_by_key(|&(_, time_ns)| time_ns)?;
        SENDER_LIMITS.get(index).copied().or(self.of_path)
    }

    /// The delivery rate in bytes per second, without the time in which jobs were starting or finishing.
    pub(super) fn delivered(&self) -> u64 {
        (self.delivered_bytes as f64 * 1e9 / self.times_ns.iter().sum::<u64>().max(1) as f64) as u64
    }
}

/// Measurements from about the last second.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Evidence {
    /// The limit that the samples named for the longest time.
    pub(super) sampled: PathLimit,
    /// Delivery rate in bytes per second.
    pub(super) delivered: u64,
    /// The same, without the time in which jobs were starting or finishing.
    pub(super) sustained: u64,
    /// The highest delivery rate of a recent sample, in bytes per second.
    pub(super) peak: u64,
    /// The rate controller's pacing rate; `None` means unpaced.
    pub(super) pacing_rate: Option<u64>,
    /// The configured limit; `None` means unlimited.
    pub(super) configured: Option<u64>,
    /// Whether that limit applies to each lane, so that more lanes would carry more.
    pub(super) is_per_lane: bool,
    /// Fraction of bytes that were retransmitted, in millionths.
    pub(super) resent_millionths: u32,
    /// Time with data in flight or queued, in microseconds.
    pub(super) busy_us: u64,
    /// The part of `busy_us` that was limited by the receive window.
    pub(super) receiver_us: u64,
    /// The part of `busy_us` that was limited by the send buffer.
    pub(super) buffer_us: u64,
    /// Whether all pending data was held back by per-job rate limits.
    pub(super) job_limited: bool,
}

impl Evidence {
    /// `congestion` is the kernel's name of the algorithm in use.
    pub(super) fn limit(&self, congestion: &[u8]) -> PathLimit {
        if self.job_limited {
            return PathLimit::Configured;
        }
        if self.delivered == 0 {
            return PathLimit::Stalled;
        }
        if self.sampled == PathLimit::BufferMemory && self.is_per_lane {
            return PathLimit::BufferMemory;
        }
        if is_used(self.configured, self.delivered.max(self.sustained))
            && self.configured.unwrap_or(0) <= self.pacing_rate.unwrap_or(u64::MAX)
        {
            return PathLimit::Configured;
        }
        if self.is_dominant(self.receiver_us) {
            return PathLimit::Receiver;
        }
        if self.is_dominant(self.buffer_us) {
            return PathLimit::Buffer;
        }
        match self.sampled {
            // Short paths use large segments, so a slow lane may send only one in several seconds. The average over one
            // second is then unreliable, and the peak is used instead.
            PathLimit::Short if is_used(self.configured, self.peak) => PathLimit::Configured,
            PathLimit::Startup | PathLimit::Headroom | PathLimit::Queue | PathLimit::Loss
                if self.is_loss_limited(congestion) =>
            {
                PathLimit::Losses
            }
            sampled => sampled,
        }
    }

    fn is_dominant(&self, limited_us: u64) -> bool {
        limited_us > 0 && limited_us >= self.busy_us / 2
    }

    /// All algorithms but BBR roughly halve their window on each loss.
    fn is_loss_limited(&self, congestion: &[u8]) -> bool {
        self.resent_millionths > LOSSY_MILLIONTHS
            && !congestion.starts_with(b"bbr")
            && !is_used(self.pacing_rate, self.delivered.max(self.sustained))
    }
}

pub(super) fn is_used(capacity: Option<u64>, bytes_per_s: u64) -> bool {
    capacity.is_some_and(|capacity| bytes_per_s as f64 >= capacity as f64 * BINDING_FRACTION)
}

/// Converts a reason to its IPC form.
pub(super) fn limit(reason: Reason) -> PathLimit {
    match reason {
        Reason::Unknown => PathLimit::Unknown,
        Reason::Short => PathLimit::Short,
        Reason::Startup => PathLimit::Startup,
        Reason::Queue => PathLimit::Queue,
        Reason::Loss => PathLimit::Loss,
        Reason::Headroom => PathLimit::Headroom,
        Reason::AppLimited => PathLimit::AppLimited,
    }
}

const SENDER_LIMITS: [PathLimit; 5] = [
    PathLimit::Cpu,
    PathLimit::Storage,
    PathLimit::BufferMemory,
    PathLimit::Source,
    PathLimit::Confirmations,
];
/// A limit counts as binding once this fraction of it is used.
const BINDING_FRACTION: f64 = 0.8;
/// Above this loss rate, the next loss comes before a window of a few hundred segments has recovered.
const LOSSY_MILLIONTHS: u32 = 500;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pacing::Measurement;

    const EVIDENCE: Evidence = Evidence {
        sampled: PathLimit::Startup,
        delivered: 10_000_000,
        sustained: 0,
        is_per_lane: false,
        peak: 10_000_000,
        pacing_rate: None,
        configured: None,
        resent_millionths: 0,
        busy_us: 1_000_000,
        receiver_us: 0,
        buffer_us: 0,
        job_limited: false,
    };

    #[test]
    fn during_startup_a_queue_shows_a_full_link_and_random_loss_does_not() {
        for (rtt_ms, resent_bytes, expected) in [(180, 0, PathLimit::Queue), (150, 30, PathLimit::Startup)] {
            let mut sample = SampleTotals::default();
            sample.add(&Measurement {
                sent_bytes: 1000,
                resent_bytes,
                rtt_ns: rtt_ms * 1_000_000,
                rtt_min_ns: 150_000_000,
                busy: 16,
                ..Measurement::default()
            });
            assert_eq!(of_sample(&sample, Reason::Startup, false), Some(expected), "{rtt_ms} ms");
        }
    }

    #[test]
    fn the_limiting_factor_is_identified() {
        let cases = [
            (EVIDENCE, PathLimit::Startup),
            (Evidence { configured: Some(11_000_000), ..EVIDENCE }, PathLimit::Configured),
            (Evidence { configured: Some(20_000_000), ..EVIDENCE }, PathLimit::Startup),
            (
                Evidence {
                    configured: Some(11_000_000),
                    pacing_rate: Some(10_200_000),
                    sampled: PathLimit::Queue,
                    ..EVIDENCE
                },
                PathLimit::Queue,
            ),
            (
                Evidence { configured: Some(11_000_000), sampled: PathLimit::Short, ..EVIDENCE },
                PathLimit::Configured,
            ),
            (
                Evidence {
                    configured: Some(11_000_000),
                    delivered: 2_000_000,
                    sampled: PathLimit::Short,
                    ..EVIDENCE
                },
                PathLimit::Configured,
            ),
            (
                Evidence { configured: Some(20_000_000), sampled: PathLimit::Short, ..EVIDENCE },
                PathLimit::Short,
            ),
            (Evidence { delivered: 0, configured: Some(0), ..EVIDENCE }, PathLimit::Stalled),
            (
                Evidence { job_limited: true, sampled: PathLimit::AppLimited, ..EVIDENCE },
                PathLimit::Configured,
            ),
            (Evidence { receiver_us: 700_000, ..EVIDENCE }, PathLimit::Receiver),
            (Evidence { receiver_us: 300_000, ..EVIDENCE }, PathLimit::Startup),
            (Evidence { buffer_us: 700_000, ..EVIDENCE }, PathLimit::Buffer),
            (Evidence { resent_millionths: 10_000, ..EVIDENCE }, PathLimit::Losses),
            (
                Evidence { resent_millionths: 10_000, sampled: PathLimit::AppLimited, ..EVIDENCE },
                PathLimit::AppLimited,
            ),
            (
                Evidence {
                    resent_millionths: 10_000,
                    pacing_rate: Some(10_500_000),
                    sampled: PathLimit::Headroom,
                    ..EVIDENCE
                },
                PathLimit::Headroom,
            ),
        ];
        for (evidence, limit) in cases {
            assert_eq!(evidence.limit(b"cubic"), limit, "{evidence:?}");
        }
        let lossy = Evidence { resent_millionths: 10_000, ..EVIDENCE };
        assert_eq!(lossy.limit(b"bbr"), PathLimit::Startup, "BBR does not back off on loss");
    }
}
