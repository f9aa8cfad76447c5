//! The margin: how much data the window keeps in the bottleneck's queue. A steady link needs little. A link whose rate or
//! delay varies needs enough to stay busy until the controller has reacted.
use dwcp_abi::ipc::Fairness;

use super::QUEUE_NOISE_NS;
use super::loss_cause::LossCause;
use super::reading::Reading;
use crate::io::Time;

/// The queueing delay to aim at. `variation` is that of the delivery rate.
pub(super) fn delay_ns(
    reading: &Reading,
    base_ns: f64,
    variation: f64,
    room: &Room,
    fairness: Fairness,
) -> f64 {
    // Two paths behind one bottleneck count each other's margin as base RTT, and must not escalate.
    let rtt_ns = base_ns.min(reading.rtt_min_ns * BASE_RTTS_MAX);
    let least_ns = (rtt_ns * LEAST_RTTS).max(QUEUE_NOISE_NS as f64);
    let most_ns = (rtt_ns * MOST_RTTS).max(MOST_NS_MIN).min(room.margin_ns.unwrap_or(f64::MAX));
    let reaction_ns = rtt_ns * REACTION_RTTS + REACTION_NS;
    let varying_ns = ((variation - SAMPLING_VARIATION) * reaction_ns).min(most_ns);
    match fairness {
        Fairness::Background => least_ns.max((varying_ns / 2.0).min(BACKGROUND_NS_MAX)),
        Fairness::Fair => least_ns.max(varying_ns),
        Fairness::Aggressive => least_ns.max(varying_ns) + rtt_ns / 2.0,
    }
}

/// The bytes that the lanes need in flight on any link, because they send in bursts and their ACKs are delayed.
pub(super) fn lane_bytes(reading: &Reading) -> f64 {
    reading.segment_bytes * (SEGMENTS_PER_LANE * f64::from(reading.busy_lanes) + SEGMENTS_PER_PATH)
}

/// A margin that nearly every buffer holds. `empty_ns` is the RTT without a queue.
pub(super) fn fitting_ns(empty_ns: f64) -> f64 {
    (empty_ns * FITTING_RTTS).max(FITTING_NS_MIN)
}

/// Limits the margin to what the buffer holds. A larger one would lose data all the time, and starve loss-based flows.
#[derive(Debug, Default)]
pub(super) struct Room {
    margin_ns: Option<f64>,
    cut_at: Option<Time>,
}

impl Room {
    /// Handles a backlogged interval, in which the window had a margin of `margin_ns`.
    pub(super) fn step(&mut self, reading: &Reading, cause: Option<LossCause>, margin_ns: f64) {
        // A few segments may be the link's own loss, and the last cut needs an RTT to take effect.
        let may_cut =
            reading.lost_bytes >= OVERFLOW_SEGMENTS * reading.segment_bytes && !reading.may_show(self.cut_at);
        self.margin_ns = match cause {
            // A far longer queue comes from a link that has slowed down, and a smaller margin would not prevent it.
            Some(LossCause::FullBuffer { queue_ns })
                if may_cut && queue_ns < margin_ns * EXPLAINED_MARGINS =>
            {
                self.cut_at = Some(reading.now);
                Some((margin_ns * ROOM_CUT).max(fitting_ns(reading.rtt_ns - queue_ns)))
            }
            // The earlier loss was probably the link's own too.
            Some(LossCause::Link) => None,
            _ => self.margin_ns.map(|room_ns| room_ns * (1.0 + reading.interval_ns as f64 / ROOM_GROWTH_NS)),
        };
    }
}

/// The factor by which the margin has grown while the link had no queue. It lets the rate find freed capacity quickly.
#[derive(Debug, Clone, Copy)]
pub(super) struct Boost(f64);

impl Default for Boost {
    fn default() -> Self {
        Self(1.0)
    }
}

impl Boost {
    pub(super) fn of(self, margin_ns: f64) -> f64 {
        margin_ns * self.0
    }

    /// Handles an interval without a queue. The boost stops at the factor `doubling`, which doubles the rate.
    pub(super) fn grow(&mut self, reading: &Reading, doubling: f64) {
        self.0 = (self.0 * (1.0 + BOOST_GROWTH * reading.rtts())).min(doubling).max(1.0);
    }
}

/// A queue below this fraction of its target leaves the link idle at times. One above this multiple is too long.
pub(super) const SHORT_QUEUE: f64 = 0.3;
pub(super) const HIGH_QUEUE: f64 = 1.5;
const BASE_RTTS_MAX: f64 = 1.5;
const LEAST_RTTS: f64 = 0.1;
/// The largest margin. BBR queues about as much on a link that varies.
const MOST_RTTS: f64 = 1.5;
const MOST_NS_MIN: f64 = 25e6;
const BACKGROUND_NS_MAX: f64 = 15e6;
/// The time for which the queue must cover a typical error of the delivery rate. It is tuned on recorded LTE and
/// satellite links.
const REACTION_RTTS: f64 = 2.0;
const REACTION_NS: f64 = 140e6;
/// Samples of a steady link vary this much, because they count whole bursts.
const SAMPLING_VARIATION: f64 = 0.02;
const FITTING_RTTS: f64 = 0.35;
const FITTING_NS_MIN: f64 = 12e6;
const OVERFLOW_SEGMENTS: f64 = 8.0;
/// The margin explains an overflow at up to this multiple of itself, because the queue swings around it.
const EXPLAINED_MARGINS: f64 = 4.0;
/// The factor by which an overflow cuts the margin, and the time constant with which the limit grows again.
const ROOM_CUT: f64 = 0.6;
const ROOM_GROWTH_NS: f64 = 10e9;
const SEGMENTS_PER_LANE: f64 = 0.75;
const SEGMENTS_PER_PATH: f64 = 2.0;
/// The fraction by which the boost grows per RTT.
const BOOST_GROWTH: f64 = 1.5;
