//! What workers measured of a path, added up: for the next sample, since control last heard of it, and the most that it
//! carried lately. Used by the paths, which decide what follows.
use std::time::{Duration, Instant};

/// What one worker measured of its lanes to a peer since it last said so.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Measured {
    /// Bytes acknowledged by the peer's kernel.
    pub delivered_bytes: u64,
    /// Bytes sent by ours.
    pub sent_bytes: u64,
    /// Of those, what was sent again.
    pub resent_bytes: u64,
    /// Round-trip time of the busy lanes in nanoseconds; 0 = none is busy.
    pub rtt_ns: u64,
    /// The least of any lane in nanoseconds; 0 = unknown.
    pub rtt_min_ns: u64,
    /// Lanes with something to send.
    pub busy: u16,
    /// What those cannot use of their parts of the rate, in thousandths of one part.
    pub spare_thousandths: u32,
    /// Lanes that had something to send lately.
    pub sharing: u16,
    /// All of them.
    pub standing: u16,
    /// Time in which a lane had bytes under way or to send, in microseconds, over all of them.
    pub busy_us: u64,
    /// Of that, with the other end's window as the limit.
    pub receiver_us: u64,
    /// Of that, with the size of our buffer as the limit.
    pub buffer_us: u64,
    /// Whether all that there is to send waits for the jobs' own rates.
    pub rationed: bool,
}

/// What all workers measured since the last sample.
#[derive(Debug, Default)]
pub(super) struct Gathered {
    pub(super) delivered_bytes: u64,
    pub(super) sent_bytes: u64,
    pub(super) resent_bytes: u64,
    pub(super) rtt_weighted: u128,
    pub(super) rtt_weight: u128,
    pub(super) rtt_min_ns: u64,
    pub(super) samples: u32,
    pub(super) samples_busy: u32,
    busy_us: u64,
    receiver_us: u64,
    buffer_us: u64,
    rationed: bool,
}

impl Gathered {
    pub(super) fn add(&mut self, measured: &Measured) {
        self.delivered_bytes += measured.delivered_bytes;
        self.sent_bytes += measured.sent_bytes;
        self.resent_bytes += measured.resent_bytes;
        // Lanes that carry more say more about the queue.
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
        self.rationed |= measured.rationed;
        self.samples += 1;
        self.samples_busy += u32::from(measured.busy > 0);
    }
}

/// What happened since control last heard of a path.
#[derive(Debug)]
pub(super) struct Lately {
    pub(super) since: Instant,
    /// What the operator allowed while there was something to send, in bytes per second; none = everything.
    pub(super) configured: Option<u64>,
    pub(super) delivered_bytes: u64,
    pub(super) resent_bytes: u64,
    pub(super) rtt_ns: u64,
    pub(super) rtt_min_ns: u64,
    pub(super) busy_us: u64,
    pub(super) receiver_us: u64,
    pub(super) buffer_us: u64,
    pub(super) rationed: bool,
    /// Samples, and those in which it was used.
    pub(super) samples: u32,
    pub(super) samples_used: u32,
}

impl Lately {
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
            rationed: false,
            samples: 0,
            samples_used: 0,
        }
    }

    /// Whether it was used nearly all the time: the rest after a transfer says nothing of the path.
    pub(super) fn was_used(&self) -> bool {
        self.samples_used * 4 >= self.samples * 3
    }

    pub(super) fn add(&mut self, gathered: &Gathered, rtt_ns: u64) {
        let is_used = gathered.samples_busy > 0 || gathered.delivered_bytes > UPKEEP_BYTES;
        self.samples += 1;
        self.samples_used += u32::from(is_used);
        self.delivered_bytes += gathered.delivered_bytes;
        self.resent_bytes += gathered.resent_bytes;
        self.busy_us += gathered.busy_us;
        self.receiver_us += gathered.receiver_us;
        self.buffer_us += gathered.buffer_us;
        self.rationed |= gathered.rationed;
        if rtt_ns > 0 {
            self.rtt_ns = rtt_ns;
        }
        if gathered.rtt_min_ns > 0 {
            self.rtt_min_ns = gathered.rtt_min_ns;
        }
    }
}

/// Most bytes per second of the latest ten to twenty seconds in which something was sent.
#[derive(Debug)]
pub(super) struct Carried {
    since: Instant,
    latest: u64,
    before: u64,
}

impl Carried {
    pub(super) fn new(since: Instant) -> Self {
        Self { since, latest: 0, before: 0 }
    }

    pub(super) fn add(&mut self, bytes_per_s: u64, now: Instant) {
        if now.saturating_duration_since(self.since) > CARRIED_SPAN {
            *self = Self { since: now, latest: 0, before: self.latest };
        }
        self.latest = self.latest.max(bytes_per_s);
    }

    pub(super) fn most(&self) -> Option<u64> {
        let most = self.latest.max(self.before);
        (most > 0).then_some(most)
    }
}

const CARRIED_SPAN: Duration = Duration::from_secs(10);
/// What lanes without work say to each other in a sample, at most.
const UPKEEP_BYTES: u64 = 16 * 1024;
