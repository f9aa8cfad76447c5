//! Decides when a peer's bulk connections are striped, requests and closes the stripe lanes, and paces them under the rate
//! controller of the path. The core (`dwcp_engine::Mux`) divides the data among the lanes.
//!
//! ```text
//! Off ── a bulk connection outgrows its home lane ─► Starting ── the stripe lanes are up to speed ─► On
//!     ◄──────────────────────────── no bulk data for 30 s ─────────────────────────────────────────
//! ```
use std::time::{Duration, Instant};

use dwcp_abi::ipc::CONGESTION_AUTO;
use dwcp_engine::paths::Backoff;
use dwcp_engine::{LaneWait, PathConfig, PathMode, Striping, TunnelLane, spare_thousandths};
use dwcp_sys::socket::{TcpStats, congestion_control, tcp_stats};

use super::Peer;
use crate::network::paths::LaneRequest;
use crate::network::tcp_control::{in_flight_bytes, window_bytes, window_bytes_per_s};
use crate::pacing::{Measurement, PacingDecision};
use crate::tunnel::event_loop::LoopContext;
use crate::tunnel::lane::Lane;
use crate::tunnel::pacing::change_rate;

/// The state of striping to one peer.
#[derive(Debug)]
pub(super) struct Stripes {
    phase: Phase,
    /// When this side last had a bulk connection.
    last_bulk: Option<Instant>,
    lanes: LaneRequest,
    /// The number of lanes that the peer has asked this side to dial, and when.
    asked: Option<(u16, Instant)>,
    /// Delays the repetition of a request that the peer has not met.
    requests: Backoff,
}

impl Stripes {
    pub(super) fn new(lanes: LaneRequest) -> Self {
        Self { phase: Phase::Off, last_bulk: None, lanes, asked: None, requests: Backoff::default() }
    }
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Phase {
    #[default]
    Off,
    /// The stripe lanes are being dialled or are in slow start, so the home lanes still send bulk data too.
    Starting,
    On,
}

/// The statistics of a peer's lanes since the last update.
#[derive(Default)]
struct Sample {
    measured: Measurement,
    /// The sums of the congestion windows, in bytes.
    home_windows: u64,
    stripe_windows: u64,
}

impl Peer {
    /// Updates striping and pacing. Returns how many stripe lanes are missing, which is at most `free_slots`.
    pub(in crate::tunnel) fn update_stripes(&mut self, free_slots: u16, cx: &mut LoopContext<'_>) -> u16 {
        self.update_phase(cx);
        let own = if self.stripes.phase == Phase::Off { 0 } else { self.pace_stripes(cx) };
        let open = self.stripe_lanes();
        // The side that has dialled a home lane is known to reach the other.
        if !self.dialled.iter().any(|id| self.lanes.get(id).is_some_and(|lane| !lane.is_stripe)) {
            if own > open && self.stripes.requests.begin(cx.time) {
                self.mux.request_stripes(own);
            }
            self.stripes.lanes.set(0);
            return 0;
        }
        let earlier = self.stripes.asked.filter(|(_, at)| cx.now < *at + REQUEST_LIFETIME);
        self.stripes.asked = self.mux.take_stripe_request().map(|lanes| (lanes, cx.now)).or(earlier);
        let requested = self.stripes.asked.map_or(0, |(lanes, _)| lanes);
        let wanted = own.max(requested).min(lanes_max(&cx.config.path_limits(&self.name).config));
        let missing = wanted.saturating_sub(open).min(free_slots);
        self.stripes.lanes.set(wanted.min(open + missing));
        missing
    }

    /// Whether this side stripes, so that [`Self::update_stripes`] must run several times per RTT.
    pub(in crate::tunnel) fn is_striping(&self) -> bool {
        self.stripes.phase != Phase::Off
    }

    pub(in crate::tunnel) fn active_stripes(&self) -> u16 {
        self.mux.active_stripes() as u16
    }

    /// The number of established stripe lanes.
    pub(in crate::tunnel) fn stripe_lanes(&self) -> u16 {
        self.lanes.values().filter(|lane| lane.is_stripe).count() as u16
    }

    /// How long the stripe lanes have carried no data.
    pub(super) fn stripes_idle_for(&self, cx: &LoopContext<'_>) -> Duration {
        Duration::from_nanos(cx.time.saturating_sub(self.mux.stripes_last_used()))
    }

    /// Closes the stripe lanes that this side has dialled, if neither side uses them.
    pub(super) fn close_idle_stripes(&mut self, cx: &mut LoopContext<'_>) {
        if self.is_striping() || self.stripes_idle_for(cx) < STRIPES_IDLE_MAX {
            return;
        }
        let is_stripe = |id: &TunnelLane| self.lanes.get(id).is_some_and(|lane| lane.is_stripe);
        for id in self.dialled.iter().copied().filter(is_stripe).collect::<Vec<_>>() {
            self.mux.handle_lane_down(id, cx.time);
            self.remove_lane(id, cx);
        }
    }

    fn update_phase(&mut self, cx: &LoopContext<'_>) {
        let has_bulk = self.mux.wants_stripes();
        if has_bulk {
            self.stripes.last_bulk = Some(cx.now);
        }
        if self.is_striping() {
            if self.stripes.last_bulk.is_none_or(|last| cx.now.duration_since(last) >= STRIPES_IDLE_MAX) {
                self.stripes.phase = Phase::Off;
                self.mux.set_striping(Striping::default());
            }
        } else if has_bulk {
            let config = cx.config.path_limits(&self.name).config;
            if self.lanes.values().any(|lane| !lane.is_stripe && is_outgrown(lane, &config)) {
                self.stripes.phase = Phase::Starting;
                self.lanes.values_mut().for_each(|lane| lane.paced.reported = None);
            }
        }
    }

    /// Reports to the rate controller and applies its decision. Returns the number of stripe lanes that are needed now.
    fn pace_stripes(&mut self, cx: &LoopContext<'_>) -> u16 {
        let Some(path) = self.path() else { return 0 };
        let sample = self.measure_stripes();
        let limits = cx.node.path_limits(path);
        let mut pacing = cx.node.pacing();
        let decision = pacing.report_stripes(path, &sample.measured, &limits, cx.now);
        pacing.set_fairness(path, cx.config.transport.fairness, cx.now);
        drop(pacing);
        let active = self.active_stripes();
        if active == 0 {
            self.stripes.phase = Phase::Starting;
        } else if sample.ends_start() {
            self.stripes.phase = Phase::On;
        }
        let known = [decision.bottleneck_bytes_per_s, limits.total, limits.peer, limits.uplink_bytes_per_s()]
            .into_iter()
            .flatten()
            .min();
        let lanes = lane_count(decision.lanes, known).min(lanes_max(&limits.config));
        self.mux.set_striping(Striping { lanes, is_exclusive: self.stripes.phase == Phase::On });
        let rate = lane_rate(&decision, sample.measured.busy, active);
        for (lane, number) in self.lanes.values_mut().filter(|lane| lane.is_stripe).zip(0..) {
            change_rate(lane, |paced| paced.controlled_rate = rate);
            if cx.config.transport.congestion == CONGESTION_AUTO {
                lane.select_congestion(&decision, number, cx.now);
            }
        }
        if self.stripes.last_bulk == Some(cx.now) { lanes } else { 0 }
    }

    /// Measures the lanes that carry bulk data. Home lanes are never paced, so they count only until the start is over.
    fn measure_stripes(&mut self) -> Sample {
        let mut sample = Sample::default();
        let (mut weighted_rtt_ns, mut weight) = (0_u128, 0_u128);
        let counts_home = self.stripes.phase == Phase::Starting && self.mux.active_stripes() > 0;
        for lane in self.lanes.values_mut() {
            // Ignore a dead socket here; the lane's next operation reports the error.
            let Ok(stats) = tcp_stats(lane.stream()) else { continue };
            let measured = &mut sample.measured;
            if stats.rtt_min_us != u32::MAX && stats.rtt_min_us > 0 {
                let (rtt_min_ns, so_far) = (u64::from(stats.rtt_min_us) * 1000, measured.rtt_min_ns);
                measured.rtt_min_ns = if so_far == 0 { rtt_min_ns } else { so_far.min(rtt_min_ns) };
            }
            let before = lane.paced.reported.replace(stats).unwrap_or(stats);
            // During a sequence gap the count of arrived bytes can fall, so keep the higher one.
            if stats.arrived_bytes() < before.arrived_bytes() {
                lane.paced.reported = Some(before);
            } else if lane.is_stripe || counts_home {
                measured.delivered_bytes += stats.arrived_bytes() - before.arrived_bytes();
                measured.sent_bytes += stats.sent_bytes.saturating_sub(before.sent_bytes);
                measured.resent_bytes += stats.resent_bytes.saturating_sub(before.resent_bytes);
            }
            if lane.is_stripe || counts_home {
                measured.in_flight_bytes += in_flight_bytes(&stats);
                measured.segment_bytes = measured.segment_bytes.max(stats.segment_bytes);
            }
            if stats.unsent_bytes == 0 {
                continue;
            }
            if !lane.is_stripe {
                sample.home_windows += window_bytes(&stats);
                continue;
            }
            sample.stripe_windows += window_bytes(&stats);
            measured.busy += 1;
            measured.spare_thousandths += lane
                .paced
                .controlled_rate
                .map_or(0, |rate| spare_thousandths(window_bytes_per_s(&stats), rate));
            weighted_rtt_ns += u128::from(stats.rtt_us) * 1000 * u128::from(window_bytes(&stats));
            weight += u128::from(window_bytes(&stats));
        }
        for _ in sample.measured.busy..self.active_stripes() {
            sample.measured.starved.count(LaneWait::Work);
        }
        sample.measured.rtt_ns = (weighted_rtt_ns / weight.max(1)) as u64;
        sample
    }
}

impl Sample {
    /// Whether the home lanes can stop sending bulk data: the stripe lanes will replace them within an RTT, or a queue
    /// shows that the path is full.
    fn ends_start(&self) -> bool {
        let Measurement { rtt_ns, rtt_min_ns, busy, .. } = self.measured;
        busy > 0 && (self.stripe_windows >= self.home_windows || rtt_ns > rtt_min_ns + rtt_min_ns / 4)
    }
}

fn is_outgrown(lane: &Lane, config: &PathConfig) -> bool {
    let is_loss_based = || congestion_control(lane.stream()).is_ok_and(|name| name != "bbr");
    tcp_stats(lane.stream()).is_ok_and(|stats| needs_stripes(&stats, config, is_loss_based))
}

/// Whether striping is worthwhile for a home lane with these statistics. It is on a long path that holds much data, or
/// whose random loss keeps the window of a loss-based congestion control small. One lane fills any other path.
fn needs_stripes(stats: &TcpStats, config: &PathConfig, is_loss_based: impl FnOnce() -> bool) -> bool {
    let is_long = config.mode.map_or(stats.rtt_min_us > RTT_MIN_US, |mode| mode == PathMode::Internet);
    let has_queue = stats.rtt_us.saturating_sub(stats.rtt_min_us) > stats.rtt_min_us / 8;
    let is_loss_limited = || stats.retransmits > 0 && stats.unsent_bytes > 0 && !has_queue && is_loss_based();
    is_long && lanes_max(config) > 1 && (window_bytes(stats) >= WINDOW_MIN_BYTES || is_loss_limited())
}

/// Limits the controller's lane count on a path whose rate is known. Data waits in the socket of a slow lane, and the
/// whole connection waits for that data.
fn lane_count(wanted: Option<u16>, path_bytes_per_s: Option<u64>) -> u16 {
    let most = path_bytes_per_s.map_or(u64::MAX, |rate| (rate / LANE_MIN_BYTES_PER_S).max(2));
    u64::from(wanted.unwrap_or(0)).min(most) as u16
}

/// The pacing rate of each stripe lane. The controller divides its rate among the busy lanes, but all `active` lanes
/// may become busy before the next update.
fn lane_rate(decision: &PacingDecision, busy: u16, active: u16) -> Option<u64> {
    let each = decision.stripe_bytes_per_s?;
    Some(each.min(each.saturating_mul(2 * u64::from(busy.max(1))) / u64::from(active.max(1))).max(1))
}

fn lanes_max(config: &PathConfig) -> u16 {
    config.lanes_max.min(DIALLED_STRIPES_MAX)
}

/// With 2 MiB in flight each, this many lanes cover the largest window of a connection.
const DIALLED_STRIPES_MAX: u16 = 32;
/// The peer repeats a request that has not been met.
const REQUEST_LIFETIME: Duration = Duration::from_secs(4);
/// Both sides may have dialled.
pub(super) const STRIPES_MAX: u16 = 2 * DIALLED_STRIPES_MAX;
/// Unused stripe lanes are closed after this time.
pub(super) const STRIPES_IDLE_MAX: Duration = Duration::from_secs(30);
/// The rate controller paces paths with a longer RTT.
const RTT_MIN_US: u32 = 6_000;
/// Far below what one lane can hold, because the window doubles three more times while stripe lanes are dialled.
const WINDOW_MIN_BYTES: u64 = 128 * 1024;
/// At this rate a lane sends its unsent data within about 200 ms.
const LANE_MIN_BYTES_PER_S: u64 = 600_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_long_paths_that_one_lane_cannot_fill_are_striped() {
        let config = PathConfig::default();
        let slow = TcpStats {
            rtt_us: 101_000,
            rtt_min_us: 100_000,
            window_segments: 30,
            segment_bytes: 1448,
            unsent_bytes: 1,
            ..TcpStats::default()
        };
        let fat = TcpStats { window_segments: 200, ..slow };
        assert!(needs_stripes(&fat, &config, || false));
        assert!(!needs_stripes(&slow, &config, || true));
        assert!(!needs_stripes(&TcpStats { rtt_min_us: 300, ..fat }, &config, || true));
        assert!(!needs_stripes(&fat, &PathConfig { mode: Some(PathMode::Datacenter), ..config }, || true));
        assert!(!needs_stripes(&fat, &PathConfig { lanes_max: 1, ..config }, || true));
        let lossy = TcpStats { retransmits: 3, ..slow };
        assert!(needs_stripes(&lossy, &config, || true));
        assert!(!needs_stripes(&lossy, &config, || false), "BBR ignores random loss");
        assert!(!needs_stripes(&TcpStats { rtt_us: 180_000, ..lossy }, &config, || true), "the link is full");
    }

    #[test]
    fn slow_paths_use_few_lanes() {
        let counts =
            [None, Some(100_000), Some(2_500_000), Some(60_000_000)].map(|rate| lane_count(Some(16), rate));
        assert_eq!(counts, [16, 2, 4, 16]);
    }
}
