//! Aggregates the workers' measurements of a path: per sample, per status report, and as a recent peak rate.
use std::time::{Duration, Instant};

use super::bottleneck::LimitTimes;
use super::starvation::Starvation;

/// One worker's measurements of its lanes to a peer since its previous report.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Measurement {
    /// Bytes acknowledged by the peer's kernel.
    pub delivered_bytes: u64,
    /// Bytes sent by the local kernel.
    pub sent_bytes: u64,
    /// The retransmitted part of `sent_bytes`.
    pub resent_bytes: u64,
    /// Bytes that are neither acknowledged nor known to be lost, at the time of the report.
    pub in_flight_bytes: u64,
    /// The largest MSS of the lanes; 0 if unknown.
    pub segment_bytes: u32,
    /// RTT of the busy lanes in nanoseconds; 0 if none is busy.
    pub rtt_ns: u64,
    /// Minimum RTT of any lane in nanoseconds; 0 if unknown.
    pub rtt_min_ns: u64,
    /// Lanes with something to send.
    pub busy: u16,
    /// Lanes with nothing to send, although the path could carry more.
    pub starved: Starvation,
    /// The unused part of the busy lanes' rate shares, in thousandths of one share.
    pub spare_thousandths: u32,
    /// Lanes that recently had data to send.
    pub sharing: u16,
    /// All established lanes.
    pub established: u16,
    /// Time with data in flight or queued, in microseconds, summed over all lanes.
    pub busy_us: u64,
    /// The part of `busy_us` that was limited by the receive window.
    pub receiver_us: u64,
    /// The part of `busy_us` that was limited by the send buffer.
    pub buffer_us: u64,
    /// Whether all pending data is held back by the rate limits of single jobs or parts.
    pub job_limited: bool,
}

impl Measurement {
    /// Whether the path delivers data faster than the worker supplies it. At the start of a job, lanes wait for the CPU on
    /// any path, so little data proves nothing.
    #[must_use]
    pub const fn outruns_encoder(&self) -> bool {
        self.delivered_bytes >= 128 << 10 && self.starved.lacks_cpu(self.busy as u32)
    }
}

/// What all workers measured since the last sample.
#[derive(Debug, Default)]
pub(super) struct SampleTotals {
    pub(super) delivered_bytes: u64,
    pub(super) sent_bytes: u64,
    pub(super) resent_bytes: u64,
    rtt_weighted: u128,
    rtt_weight: u128,
    pub(super) rtt_min_ns: u64,
    pub(super) samples: u32,
    pub(super) samples_busy: u32,
    /// Busy lanes, summed over the samples as `starved` is.
    pub(super) busy: u32,
    pub(super) starved: Starvation,
    busy_us: u64,
    receiver_us: u64,
    buffer_us: u64,
    job_limited: bool,
}

impl SampleTotals {
    pub(super) fn add(&mut self, measured: &Measurement) {
        self.add_counters(measured);
        self.samples += 1;
        self.samples_busy += u32::from(measured.busy > 0);
        self.busy += u32::from(measured.busy);
        self.starved.add(&measured.starved);
    }

    /// Adds the bytes and times of a measurement, but not the state of its lanes.
    pub(super) fn add_counters(&mut self, measured: &Measurement) {
        self.delivered_bytes += measured.delivered_bytes;
        self.sent_bytes += measured.sent_bytes;
        self.resent_bytes += measured.resent_bytes;
        // Weight the RTT by bytes delivered, because busier lanes measure the queue better.
        let weight = u128::from(measured.delivered_bytes) + 1;
        if measured.rtt_ns > 0 {
            self.rtt_weighted += u128::from(measured.rtt_ns) * weight;
            self.rtt_weight += weight;
        }
        if measured.rtt_min_ns > 0 && (self.rtt_min_ns == 0 || measured.rtt_min_ns < self.rtt_min_ns) {
            self.rtt_min_ns = measured.rtt_min_ns;
        }
        self.busy_us += measured.busy_us;
        self.receiver_us += measured.receiver_us;
        self.buffer_us += measured.buffer_us;
        self.job_limited |= measured.job_limited;
    }

    /// The mean RTT of the busy lanes in nanoseconds; 0 if none was busy.
    pub(super) fn rtt_ns(&self) -> u64 {
        (self.rtt_weighted / self.rtt_weight.max(1)) as u64
    }

    /// Whether the lanes saw a queue of an eighth of the RTT.
    pub(super) fn has_queue(&self) -> bool {
        self.rtt_ns() > self.rtt_min_ns + self.rtt_min_ns / 8
    }

    /// Whether the lanes saw a queue, or lost more than 2 % of their data.
    pub(super) fn is_congested(&self) -> bool {
        self.has_queue() || self.resent_bytes > self.sent_bytes / 50
    }

    /// Whether the path was the limit, and not the sender. A few busy lanes do not show that: a slow encoder or disk
    /// also hands a burst to one lane after another. They do if they use the whole rate.
    pub(super) const fn is_backlogged(&self, uses_rate: bool) -> bool {
        self.samples_busy == self.samples && (uses_rate || !self.starved.outnumbers(self.busy))
    }
}

/// Totals since the last status report to control.
#[derive(Debug)]
pub(super) struct ReportTotals {
    pub(super) since: Instant,
    /// The configured rate limit while there was data to send, in bytes per second; `None` means unlimited.
    pub(super) configured: Option<u64>,
    pub(super) delivered_bytes: u64,
    pub(super) resent_bytes: u64,
    pub(super) rtt_ns: u64,
    pub(super) rtt_min_ns: u64,
    pub(super) busy_us: u64,
    pub(super) receiver_us: u64,
    pub(super) buffer_us: u64,
    pub(super) job_limited: bool,
    pub(super) limits: LimitTimes,
    /// The number of samples, and of those in which the path was in use.
    pub(super) samples: u32,
    pub(super) samples_used: u32,
}

impl ReportTotals {
    pub(super) fn new(since: Instant) -> Self {
        Self {
            since,
            configured: None,
            delivered_bytes: 0,
            resent_bytes: 0,
            rtt_ns: 0,
            rtt_min_ns: 0,
            busy_us: 0,
            receiver_us: 0,
            buffer_us: 0,
            job_limited: false,
            limits: LimitTimes::default(),
            samples: 0,
            samples_used: 0,
        }
    }

    /// Whether the path was in use most of the time. Idle time after a transfer reveals nothing about it.
    pub(super) fn was_used(&self) -> bool {
        self.samples_used * 4 >= self.samples * 3
    }

    pub(super) fn add(&mut self, gathered: &SampleTotals, rtt_ns: u64) {
        let is_used = gathered.samples_busy > 0 || gathered.delivered_bytes > IDLE_BYTES_MAX;
        self.samples += 1;
        self.samples_used += u32::from(is_used);
        self.delivered_bytes += gathered.delivered_bytes;
        self.resent_bytes += gathered.resent_bytes;
        self.busy_us += gathered.busy_us;
        self.receiver_us += gathered.receiver_us;
        self.buffer_us += gathered.buffer_us;
        self.job_limited |= gathered.job_limited;
        if rtt_ns > 0 {
            self.rtt_ns = rtt_ns;
        }
        if gathered.rtt_min_ns > 0 {
            self.rtt_min_ns = gathered.rtt_min_ns;
        }
    }
}

/// The peak delivery rate over the last 10 to 20 seconds of activity.
#[derive(Debug)]
pub(super) struct PeakRate {
    since: Instant,
    latest: u64,
    before: u64,
}

impl PeakRate {
    pub(super) fn new(since: Instant) -> Self {
        Self { since, latest: 0, before: 0 }
    }

    pub(super) fn add(&mut self, bytes_per_s: u64, now: Instant) {
        if now.saturating_duration_since(self.since) > PEAK_WINDOW {
            *self = Self { since: now, latest: 0, before: self.latest };
        }
        self.latest = self.latest.max(bytes_per_s);
    }

    /// Records a rate that the sender limited. It can raise a known peak, but does not age it.
    pub(super) fn raise(&mut self, bytes_per_s: u64) {
        if self.max().is_some_and(|peak| bytes_per_s > peak) {
            self.latest = bytes_per_s;
        }
    }

    pub(super) fn max(&self) -> Option<u64> {
        let max = self.latest.max(self.before);
        (max > 0).then_some(max)
    }
}

const PEAK_WINDOW: Duration = Duration::from_secs(10);
/// Upper bound of the keepalive traffic of idle lanes in one sample.
const IDLE_BYTES_MAX: u64 = 16 * 1024;

#[cfg(test)]
mod tests {
    use dwcp_engine::LaneWait;

    use super::*;

    #[test]
    fn a_path_outruns_the_encoder_if_it_delivers_data_and_its_lanes_wait_for_the_cpu() {
        let outruns = |delivered_bytes, busy, wait| {
            let mut measured = Measurement { delivered_bytes, busy, ..Measurement::default() };
            measured.starved.count(wait);
            measured.outruns_encoder()
        };
        assert!(outruns(500_000, 0, LaneWait::Driver));
        assert!(!outruns(500_000, 1, LaneWait::Driver));
        assert!(!outruns(500_000, 0, LaneWait::Storage));
        assert!(!outruns(64_000, 0, LaneWait::Driver));
    }
}
