//! Leaves room for other flows on a short path. In a small buffer, BBR takes most of the link from a loss-based flow such
//! as CUBIC, and it knows nothing of `fairness: background`.
//!
//! If the delivery rate falls while a queue stands, the lanes are capped at a part of the earlier rate. The cap is also the
//! test: our own queue then shrinks, whereas another flow refills what we release.
use dwcp_abi::ipc::Fairness;

use super::PathSample;
use super::max_filter::MaxFilter;
use crate::io::Time;

#[derive(Debug, Default)]
pub(super) struct ShortShare {
    current: Period,
    /// The last periods, the newest first.
    recent: [Period; 4],
    /// The highest steady delivery rate, in bytes per second. It ages only without a cap.
    capacity: MaxFilter,
    uncapped_ns: Time,
    cap: Option<Cap>,
    /// Consecutive caps that found no other flow, and the periods until the next one is allowed.
    false_alarms: u32,
    pause: u32,
}

/// The sums of consecutive samples. A single sample holds too few bursts.
#[derive(Debug, Default, Clone, Copy)]
struct Period {
    length_ns: Time,
    delivered_bytes: f64,
    has_loss: bool,
    /// The queueing delays, each multiplied by the length of its sample.
    weighted_queue: f64,
}

impl Period {
    fn rate(&self) -> f64 {
        self.delivered_bytes * 1e9 / self.length_ns.max(1) as f64
    }

    fn queue_ns(&self) -> f64 {
        self.weighted_queue / self.length_ns.max(1) as f64
    }
}

#[derive(Debug)]
struct Cap {
    bytes_per_s: f64,
    /// A shorter queue shows that no other flow wants the link.
    shared_queue_ns: f64,
    periods: u32,
    /// Consecutive periods without loss.
    lossless_periods: u32,
}

impl ShortShare {
    /// The rate limit of all lanes, in bytes per second.
    pub(super) fn cap(&self) -> Option<f64> {
        self.cap.as_ref().map(|cap| cap.bytes_per_s)
    }

    /// Whether the link has a queue, and no other flow is known to have taken most of it.
    pub(super) fn fills_link(&self) -> bool {
        self.recent[0].queue_ns() > NOISE_NS && self.recent[0].rate() >= self.capacity.value() / 2.0
    }

    pub(super) fn step(&mut self, sample: &PathSample, fairness: Fairness) {
        let queue_ns = sample.rtt_ns.saturating_sub(sample.rtt_min_ns);
        self.current.length_ns += sample.interval_ns;
        self.current.delivered_bytes += sample.delivered_bytes as f64;
        self.current.has_loss |= sample.resent_bytes > 0;
        self.current.weighted_queue += queue_ns as f64 * sample.interval_ns as f64;
        if self.current.length_ns < PERIOD_NS {
            return;
        }
        self.recent.rotate_right(1);
        self.recent[0] = core::mem::take(&mut self.current);
        if self.cap.is_some() {
            return self.review_cap(fairness);
        }
        self.measure_capacity();
        self.pause = self.pause.saturating_sub(1);
        if self.pause == 0 {
            self.cap = self.wanted_cap(sample.rtt_min_ns, fairness);
        }
    }

    /// On a link that always varies, a lower rate is no sign of another flow, so only a steady rate counts.
    fn measure_capacity(&mut self) {
        let rates = self.recent.map(|period| period.rate());
        let lowest = rates.into_iter().fold(f64::MAX, f64::min);
        let is_steady = rates.iter().all(|rate| rate * STEADY <= lowest);
        self.uncapped_ns += self.recent[0].length_ns;
        self.capacity.add(self.uncapped_ns, if is_steady { lowest } else { 0.0 }, CAPACITY_MEMORY_NS);
    }

    fn wanted_cap(&self, rtt_min_ns: Time, fairness: Fairness) -> Option<Cap> {
        // BBR's own pause of 200 ms lowers the rate of up to two periods.
        let periods = &self.recent[..3];
        let has_loss = periods.iter().any(|period| period.has_loss);
        let share = match fairness {
            Fairness::Background => BACKGROUND_SHARE,
            // A loss-based flow is held back only if the buffer overflows.
            Fairness::Fair if has_loss => FAIR_SHARE,
            Fairness::Fair | Fairness::Aggressive => return None,
        };
        let capacity = self.capacity.value();
        let is_slower = periods.iter().all(|period| period.rate() < capacity * STEADY);
        let queue_ns = periods.iter().map(Period::queue_ns).fold(f64::MAX, f64::min);
        // If our own lanes have slowed down, as they do after a trial, the queue shrinks with the rate.
        let is_standing = periods[0].queue_ns() >= periods[2].queue_ns() * STANDING;
        let own_bytes = (burst_bytes(rtt_min_ns) * BURST_DELAY).max(OWN_BYTES_MIN);
        let own_queue_ns = own_bytes / capacity * 1e9 + NOISE_NS;
        (is_slower && is_standing && queue_ns > own_queue_ns).then(|| Cap {
            bytes_per_s: capacity * share,
            // The less we send, the shorter is the queue that we could cause alone.
            shared_queue_ns: own_queue_ns.max(queue_ns * share),
            periods: 0,
            lossless_periods: 0,
        })
    }

    fn review_cap(&mut self, fairness: Fairness) {
        let Some(cap) = &mut self.cap else { return };
        cap.periods += 1;
        cap.lossless_periods = if self.recent[0].has_loss { 0 } else { cap.lossless_periods + 1 };
        let has_room = fairness != Fairness::Background && cap.lossless_periods >= LOSSLESS_PERIODS_MAX;
        let is_short = |period: &Period| period.queue_ns() < cap.shared_queue_ns;
        let is_confirmed = cap.periods > CONFIRMING_PERIODS;
        // A starved flow needs time to fill what we release, and any flow may pause for a retransmission timeout.
        let patience = if fairness == Fairness::Background { 3 } else { 2 };
        let is_alone = self.recent[..patience].iter().all(is_short);
        // A longer route looks like a queue for minutes, so every cap expires.
        if !is_alone && !has_room && cap.periods < CAP_PERIODS_MAX {
            return;
        }
        self.false_alarms = if is_confirmed { 0 } else { (self.false_alarms + 1).min(FALSE_ALARMS_MAX) };
        // The periods under the cap say nothing about the link's rate.
        self.pause = (self.recent.len() as u32) << (2 * self.false_alarms);
        self.cap = None;
    }
}

/// What Linux sends at once, whatever the pacing rate (`tcp_tso_autosize` in net/ipv4/tcp_output.c).
fn burst_bytes(rtt_min_ns: Time) -> f64 {
    let halvings = (rtt_min_ns / 512_000).min(16);
    f64::from(65_536_u32 >> halvings)
}

const PERIOD_NS: Time = 240_000_000;
const CAPACITY_MEMORY_NS: Time = 15_000_000_000;
/// Rates down to this fraction of another count as the same.
const STEADY: f64 = 0.94;
/// The caps, as fractions of the capacity.
const FAIR_SHARE: f64 = 0.55;
const BACKGROUND_SHARE: f64 = 0.12;
/// The fraction of a burst's duration that shows in the smoothed RTT.
const BURST_DELAY: f64 = 0.6;
/// The minimum RTT comes from small packets, whereas data waits for whole segments and for delayed ACKs.
const OWN_BYTES_MIN: f64 = 4.0 * super::SEGMENT_BYTES_MIN as f64;
/// CUBIC keeps 70 % of its window after a loss.
const STANDING: f64 = 0.7;
const NOISE_NS: f64 = 1.5e6;
const CONFIRMING_PERIODS: u32 = 3;
const LOSSLESS_PERIODS_MAX: u32 = 8;
const CAP_PERIODS_MAX: u32 = 40;
const FALSE_ALARMS_MAX: u32 = 2;
