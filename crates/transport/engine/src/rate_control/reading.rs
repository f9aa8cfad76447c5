//! One sample of a path, as the parts of the controller use it. Times are in nanoseconds.
use crate::io::Time;

#[derive(Debug, Clone, Copy)]
pub(super) struct Reading {
    pub(super) now: Time,
    pub(super) interval_ns: Time,
    pub(super) delivered_bytes: f64,
    pub(super) sent_bytes: f64,
    pub(super) lost_bytes: f64,
    pub(super) has_resent: bool,
    pub(super) in_flight_bytes: f64,
    pub(super) segment_bytes: f64,
    /// The RTT of the data that is being acknowledged. It is too low after a pause in sending.
    pub(super) rtt_ns: f64,
    /// The kernel's smoothed RTT, which lags.
    pub(super) smoothed_rtt_ns: f64,
    pub(super) rtt_min_ns: f64,
    /// EWMA of the fraction of bytes that were retransmitted.
    pub(super) loss: f64,
    pub(super) busy_lanes: u16,
    pub(super) is_backlogged: bool,
}

impl Reading {
    pub(super) fn per_second(&self, bytes: f64) -> f64 {
        bytes * 1e9 / self.interval_ns as f64
    }

    /// The weight of this interval in an EWMA with the time constant `memory_ns`.
    pub(super) fn weight(&self, memory_ns: f64) -> f64 {
        self.interval_ns as f64 / (self.interval_ns as f64 + memory_ns)
    }

    /// The part of an RTT that this interval covers.
    pub(super) fn rtts(&self) -> f64 {
        (self.interval_ns as f64 / self.rtt_ns).min(1.0)
    }

    /// The higher of the two RTTs. A delay is short only if both agree.
    pub(super) const fn upper_rtt_ns(&self) -> f64 {
        self.rtt_ns.max(self.smoothed_rtt_ns)
    }

    /// Whether what happened at that time can still show in this interval.
    pub(super) fn may_show(&self, at: Option<Time>) -> bool {
        at.is_some_and(|at| self.now <= at + self.rtt_ns as Time + self.interval_ns)
    }
}
