//! Detects other flows at the bottleneck, and decides which part of the link is ours beside them. In a small buffer, our
//! lanes would otherwise starve a loss-based flow such as CUBIC (RFC 9438).
//!
//! Another flow shows as a delivery rate that falls while a queue stands. A short path is then capped at its share, and a
//! paced path [shrinks its window](super::window_share). That is also the test: our own queue then shrinks, whereas another
//! flow refills what we release.
use dwcp_abi::ipc::Fairness;

use super::max_filter::MaxFilter;
use super::reading::Reading;
use crate::io::Time;

#[derive(Debug, Default)]
pub(super) struct CrossTraffic {
    current: Period,
    /// The last periods, the newest first.
    recent: [Period; 4],
    /// The highest delivery rate, in bytes per second. Its clock runs only while the path seems to be alone.
    capacity: MaxFilter,
    alone_ns: Time,
    detection: Option<Detection>,
    /// Consecutive detections that found no other flow, and the periods until the next one is allowed.
    false_alarms: u32,
    pause: u32,
}

/// What bounds the queue of our own lanes.
#[derive(Debug, Clone, Copy)]
pub(super) enum OwnQueue {
    /// The path is not paced, so the kernel's bursts decide.
    Bursts,
    /// The path is paced.
    Window {
        /// A longer queueing delay may fill the buffer.
        delay_ns: f64,
        /// Whether a queue has outlasted the window's recent drains.
        has_other_queue: bool,
        /// Whether the buffer has overflowed in this sample, and our own queue does not explain that.
        has_overflow: bool,
    },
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

/// The time in which the path yields to another flow.
#[derive(Debug)]
struct Detection {
    /// Our share, in bytes per second.
    share: f64,
    /// A shorter queue shows that no other flow wants the link.
    shared_queue_ns: f64,
    periods: u32,
    /// Consecutive periods without loss.
    lossless_periods: u32,
}

impl CrossTraffic {
    pub(super) const fn is_detected(&self) -> bool {
        self.detection.is_some()
    }

    /// The rate limit of an unpaced path in bytes per second, while another flow is detected.
    pub(super) fn cap(&self) -> Option<f64> {
        self.detection.as_ref().map(|detection| detection.share)
    }

    /// The rate that `fair` mode aims at beside other flows, in bytes per second.
    pub(super) fn fair_share(&self) -> f64 {
        self.capacity.value() * FAIR_SHARE
    }

    /// Whether the link has a queue, and no other flow is known to have taken most of it.
    pub(super) fn fills_link(&self) -> bool {
        self.recent[0].queue_ns() > NOISE_NS && self.recent[0].rate() >= self.capacity.value() / 2.0
    }

    pub(super) fn step(&mut self, reading: &Reading, own_queue: OwnQueue, fairness: Fairness) {
        let queue_ns = (reading.smoothed_rtt_ns - reading.rtt_min_ns).max(0.0);
        self.current.length_ns += reading.interval_ns;
        self.current.delivered_bytes += reading.delivered_bytes;
        self.current.has_loss |= match own_queue {
            OwnQueue::Bursts => reading.has_resent,
            // On a long path, jitter looks like a queue, and the link's random loss would then look like its overflow.
            OwnQueue::Window { has_overflow, .. } => has_overflow,
        };
        self.current.weighted_queue += queue_ns * reading.interval_ns as f64;
        if self.current.length_ns < PERIOD_NS {
            return;
        }
        self.recent.rotate_right(1);
        self.recent[0] = core::mem::take(&mut self.current);
        // While we yield, the delivery rate says nothing about the link.
        if self.detection.is_some() {
            return self.review(own_queue, fairness);
        }
        self.measure_capacity(own_queue);
        self.pause = self.pause.saturating_sub(1);
        if self.pause == 0 {
            self.detection = self.detect(reading.rtt_min_ns, own_queue, fairness);
        }
    }

    fn measure_capacity(&mut self, own_queue: OwnQueue) {
        let (rate, is_alone, memory_ns) = match own_queue {
            // On a link that always varies, a lower rate is no sign of another flow, and a needless cap would cost
            // throughput. Only a steady rate counts.
            OwnQueue::Bursts => (self.steady_rate().unwrap_or(0.0), true, CAPACITY_MEMORY_NS),
            // A smaller window still fills a link that no other flow wants, so every rate counts. In a large buffer,
            // another flow causes no loss for a long time, and the capacity must not follow our shrinking share.
            OwnQueue::Window { has_other_queue, .. } => {
                (self.recent[0].rate(), !has_other_queue, PACED_CAPACITY_MEMORY_NS)
            }
        };
        if is_alone {
            self.alone_ns += self.recent[0].length_ns;
        }
        self.capacity.add(self.alone_ns, rate, memory_ns);
    }

    /// The lowest recent rate, if all recent periods had about the same.
    fn steady_rate(&self) -> Option<f64> {
        let rates = self.recent.map(|period| period.rate());
        let lowest = rates.into_iter().fold(f64::MAX, f64::min);
        rates.iter().all(|rate| rate * STEADY <= lowest).then_some(lowest)
    }

    fn detect(&self, rtt_min_ns: f64, own_queue: OwnQueue, fairness: Fairness) -> Option<Detection> {
        // BBR's own pause of 200 ms lowers the rate of up to two periods.
        let periods = &self.recent[..3];
        if needs_loss(own_queue, fairness) && !periods.iter().any(|period| period.has_loss) {
            return None;
        }
        let fraction = match fairness {
            Fairness::Background => BACKGROUND_SHARE,
            Fairness::Fair => FAIR_SHARE,
            Fairness::Aggressive => return None,
        };
        let capacity = self.capacity.value();
        let is_slower = periods.iter().all(|period| period.rate() < capacity * STEADY);
        let queue_ns = periods.iter().map(Period::queue_ns).fold(f64::MAX, f64::min);
        // If our own lanes have slowed down, as they do after a trial, the queue shrinks with the rate.
        let is_standing = periods[0].queue_ns() >= periods[2].queue_ns() * STANDING;
        // The less we send, the shorter is the queue that we could cause alone. Only the kernel's bursts do not shrink.
        let (own_queue_ns, shared_queue_ns) = match own_queue {
            OwnQueue::Bursts => {
                let own_bytes = (burst_bytes(rtt_min_ns) * BURST_DELAY).max(OWN_BYTES_MIN);
                let delay_ns = own_bytes / capacity * 1e9 + NOISE_NS;
                (delay_ns, delay_ns.max(queue_ns * fraction))
            }
            OwnQueue::Window { delay_ns, .. } => (delay_ns, delay_ns * fraction),
        };
        if !is_slower || !is_standing || queue_ns <= own_queue_ns {
            return None;
        }
        Some(Detection { share: capacity * fraction, shared_queue_ns, periods: 0, lossless_periods: 0 })
    }

    /// Ends the detection if the other flow has gone, or if it was never there.
    fn review(&mut self, own_queue: OwnQueue, fairness: Fairness) {
        let Some(detection) = &mut self.detection else { return };
        detection.periods += 1;
        detection.lossless_periods = if self.recent[0].has_loss { 0 } else { detection.lossless_periods + 1 };
        let (lossless_periods_max, is_expired) = match own_queue {
            // A longer route looks like a queue for minutes, so every cap expires.
            OwnQueue::Bursts => (LOSSLESS_PERIODS_MAX, detection.periods >= CAP_PERIODS_MAX),
            // Only overflows count as loss here, and they end with the other flow.
            OwnQueue::Window { .. } => (PACED_LOSSLESS_PERIODS_MAX, false),
        };
        let has_room = needs_loss(own_queue, fairness) && detection.lossless_periods >= lossless_periods_max;
        // A starved flow needs time to fill what we release, and any flow may pause for a retransmission timeout.
        let short_periods = if fairness == Fairness::Background { 3 } else { 2 };
        let is_short = |period: &Period| period.queue_ns() < detection.shared_queue_ns;
        let is_alone = self.recent[..short_periods].iter().all(is_short);
        // The operator may have changed the policy meanwhile.
        let may_yield = fairness != Fairness::Aggressive;
        if may_yield && !is_alone && !has_room && !is_expired {
            return;
        }
        // Each false alarm costs throughput, so the next test waits four times as long.
        let is_confirmed = detection.periods > CONFIRMING_PERIODS;
        self.false_alarms = if is_confirmed { 0 } else { (self.false_alarms + 1).min(FALSE_ALARMS_MAX) };
        // The periods in which we yielded must leave `recent` first.
        self.pause = (self.recent.len() as u32) << (2 * self.false_alarms);
        self.detection = None;
    }
}

impl Period {
    fn rate(&self) -> f64 {
        self.delivered_bytes * 1e9 / self.length_ns.max(1) as f64
    }

    fn queue_ns(&self) -> f64 {
        self.weighted_queue / self.length_ns.max(1) as f64
    }
}

/// Whether only a queue that loses data counts. A loss-based flow is held back only if the buffer overflows. `background`
/// mode yields to any queue, but a window does that without the detector.
fn needs_loss(own_queue: OwnQueue, fairness: Fairness) -> bool {
    fairness != Fairness::Background || matches!(own_queue, OwnQueue::Window { .. })
}

/// What Linux sends at once, whatever the pacing rate (`tcp_tso_autosize` in net/ipv4/tcp_output.c).
fn burst_bytes(rtt_min_ns: f64) -> f64 {
    let halvings = (rtt_min_ns as Time / 512_000).min(16);
    f64::from(65_536_u32 >> halvings)
}

const PERIOD_NS: Time = 240_000_000;
const CAPACITY_MEMORY_NS: Time = 15_000_000_000;
/// On a long and fast path, CUBIC's queue may grow for this long between two losses.
const PACED_CAPACITY_MEMORY_NS: Time = 30_000_000_000;
/// Rates down to this fraction of another count as the same.
const STEADY: f64 = 0.94;
/// Our share beside other flows, as a fraction of the capacity.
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
/// After this many periods without loss, the buffer has room. With a longer RTT, CUBIC needs longer to refill it.
const LOSSLESS_PERIODS_MAX: u32 = 8;
const PACED_LOSSLESS_PERIODS_MAX: u32 = 32;
const CAP_PERIODS_MAX: u32 = 40;
const FALSE_ALARMS_MAX: u32 = 2;
