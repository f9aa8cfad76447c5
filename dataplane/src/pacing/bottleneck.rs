//! Determines what limits a path, for `dwcp path`. It is the rate controller's reason, unless an external limit
//! applies. These are pure functions.
use dwcp_abi::ipc::PathLimit;
use dwcp_engine::Reason;

/// Measurements from about the last second.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Evidence {
    /// Why the rate controller chose its rate.
    pub(super) reason: Reason,
    /// Delivery rate in bytes per second.
    pub(super) delivered: u64,
    /// The highest delivery rate of a recent sample, in bytes per second.
    pub(super) peak: u64,
    /// The rate controller's pacing rate; `None` means unpaced.
    pub(super) pacing_rate: Option<u64>,
    /// The configured limit; `None` means unlimited.
    pub(super) configured: Option<u64>,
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
        if is_used(self.configured, self.delivered)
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
        match self.reason {
            // Short paths use large segments, so a slow lane may send only one in several seconds. The average over one
            // second is then unreliable, and the peak is used instead.
            Reason::Short if is_used(self.configured, self.peak) => PathLimit::Configured,
            Reason::Startup | Reason::Headroom | Reason::Queue | Reason::Loss
                if self.is_loss_limited(congestion) =>
            {
                PathLimit::Losses
            }
            reason => limit(reason),
        }
    }

    fn is_dominant(&self, limited_us: u64) -> bool {
        limited_us > 0 && limited_us >= self.busy_us / 2
    }

    /// All algorithms but BBR roughly halve their window on each loss.
    fn is_loss_limited(&self, congestion: &[u8]) -> bool {
        self.resent_millionths > LOSSY_MILLIONTHS
            && !congestion.starts_with(b"bbr")
            && !is_used(self.pacing_rate, self.delivered)
    }
}

fn is_used(capacity: Option<u64>, bytes_per_s: u64) -> bool {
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

/// A limit counts as binding once this fraction of it is used.
const BINDING_FRACTION: f64 = 0.8;
/// Above this loss rate, the next loss comes before a window of a few hundred segments has recovered.
const LOSSY_MILLIONTHS: u32 = 500;

#[cfg(test)]
mod tests {
    use super::*;

    const EVIDENCE: Evidence = Evidence {
        reason: Reason::Startup,
        delivered: 10_000_000,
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
    fn the_limiting_factor_is_identified() {
        let cases = [
            (EVIDENCE, PathLimit::Startup),
            (Evidence { configured: Some(11_000_000), ..EVIDENCE }, PathLimit::Configured),
            (Evidence { configured: Some(20_000_000), ..EVIDENCE }, PathLimit::Startup),
            (
                Evidence {
                    configured: Some(11_000_000),
                    pacing_rate: Some(10_200_000),
                    reason: Reason::Queue,
                    ..EVIDENCE
                },
                PathLimit::Queue,
            ),
            (
                Evidence { configured: Some(11_000_000), reason: Reason::Short, ..EVIDENCE },
                PathLimit::Configured,
            ),
            (
                Evidence {
                    configured: Some(11_000_000),
                    delivered: 2_000_000,
                    reason: Reason::Short,
                    ..EVIDENCE
                },
                PathLimit::Configured,
            ),
            (Evidence { configured: Some(20_000_000), reason: Reason::Short, ..EVIDENCE }, PathLimit::Short),
            (Evidence { delivered: 0, configured: Some(0), ..EVIDENCE }, PathLimit::Stalled),
            (Evidence { job_limited: true, reason: Reason::AppLimited, ..EVIDENCE }, PathLimit::Configured),
            (Evidence { receiver_us: 700_000, ..EVIDENCE }, PathLimit::Receiver),
            (Evidence { receiver_us: 300_000, ..EVIDENCE }, PathLimit::Startup),
            (Evidence { buffer_us: 700_000, ..EVIDENCE }, PathLimit::Buffer),
            (Evidence { resent_millionths: 10_000, ..EVIDENCE }, PathLimit::Losses),
            (
                Evidence { resent_millionths: 10_000, reason: Reason::AppLimited, ..EVIDENCE },
                PathLimit::AppLimited,
            ),
            (
                Evidence {
                    resent_millionths: 10_000,
                    pacing_rate: Some(10_500_000),
                    reason: Reason::Headroom,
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
