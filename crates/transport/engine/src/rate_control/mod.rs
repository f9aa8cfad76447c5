//! The rate controller: finds one pacing rate for all lanes of a path. The dataplane feeds it the kernel's statistics of
//! the lanes and divides the rate among them. It uses no socket or clock.
//!
//! Each lane keeps its own congestion control. Unpaced, the lanes together overflow the bottleneck's buffer and
//! retransmit a tenth of their data or more. A common limit, which keeps a short queue at the bottleneck, avoids that.
//!
//! [`io`] defines the inputs and outputs, and [`startup`] and [`steady_state`] are the two phases. [`lane_scaling`]
//! chooses the number of lanes, and [`lane_congestion`] their algorithm. A [`short_path`] is not paced. [`cross_traffic`]
//! detects other flows on any path.
mod base_rtt;
mod cross_traffic;
mod delivery;
mod drain;
mod io;
mod lane_congestion;
mod lane_scaling;
mod loss_cause;
mod loss_limit;
mod margin;
mod max_filter;
mod reading;
mod send_history;
mod short_path;
mod startup;
mod steady_state;
mod window_share;

use dwcp_abi::ipc::Fairness;

use crate::io::Time;
use cross_traffic::{CrossTraffic, OwnQueue};
pub use io::{Congestion, Demand, PathConfig, PathMode, PathSample, RateDecision, Reason};
pub use lane_congestion::{CongestionChange, LaneCongestion, lanes_in_use, spare_thousandths};
use lane_scaling::{PathFacts, Scaling, Stage};
use reading::Reading;
use send_history::SendHistory;
use short_path::{ShortInterval, ShortPath};
use startup::Startup;
use steady_state::SteadyState;

/// The rate controller of one network path.
#[derive(Debug)]
pub struct RateController {
    fairness: Fairness,
    config: PathConfig,
    mode: PathMode,
    transitions: u64,
    phase: Phase,
    scaling: Scaling,
    short_path: ShortPath,
    cross_traffic: CrossTraffic,
    congestion: Congestion,
    history: SendHistory,
    /// Delivery rate of the last sample, in bytes per second.
    latest: f64,
    /// EWMA of the fraction of bytes that were retransmitted.
    loss: f64,
    /// Consecutive backlogged intervals without retransmissions.
    clean_intervals: u32,
    /// Intervals since the sender was last app-limited.
    backlogged_intervals: u32,
    rtt_min_ns: Time,
    now: Time,
}

#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "a path spends its life in the large variant")]
enum Phase {
    Starting(Startup),
    Steady(SteadyState),
}

impl Default for RateController {
    fn default() -> Self {
        Self {
            fairness: Fairness::Fair,
            config: PathConfig::default(),
            mode: PathMode::Datacenter,
            transitions: 0,
            phase: Phase::Starting(Startup::default()),
            scaling: Scaling::new(PathConfig::default().lanes_min.into()),
            short_path: ShortPath::default(),
            cross_traffic: CrossTraffic::default(),
            congestion: Congestion::Bbr,
            history: SendHistory::default(),
            latest: 0.0,
            loss: 0.0,
            clean_intervals: 0,
            backlogged_intervals: 0,
            rtt_min_ns: 0,
            now: 0,
        }
    }
}

impl RateController {
    /// The desired sample interval in nanoseconds.
    #[must_use]
    pub fn interval_ns(&self) -> Time {
        let is_idle = self.latest == 0.0 && self.backlogged_intervals == 0 && !self.history.is_empty();
        let interval_ns = match (self.mode, &self.phase) {
            // A path that is known to be short is not paced, so its samples only choose the number of lanes.
            (PathMode::Datacenter, _) if is_idle => INTERVAL_MAX_NS,
            (PathMode::Datacenter, _) if self.rtt_min_ns > 0 => UNPACED_INTERVAL_NS,
            (_, Phase::Starting(_)) => self.rtt_min_ns,
            // The bytes in flight show a change of the rate at once, so the window is steered twice per RTT.
            (_, Phase::Steady(steady)) => ((steady.base_rtt_ns() / 2.0) as Time).min(self.rtt_min_ns),
        };
        interval_ns.clamp(INTERVAL_MIN_NS, INTERVAL_MAX_NS)
    }

    /// Sets the fairness policy.
    pub const fn set_fairness(&mut self, fairness: Fairness) {
        self.fairness = fairness;
    }

    /// Applies the operator's settings.
    pub fn configure(&mut self, config: PathConfig) {
        let lanes_max = config.lanes_max.max(1);
        let config = PathConfig { lanes_min: config.lanes_min.clamp(1, lanes_max), lanes_max, ..config };
        if core::mem::replace(&mut self.config, config) == config {
            return;
        }
        // A path that is busy or already measured keeps its lanes, because a removed lane loses its window.
        if self.backlogged_intervals == 0 && matches!(self.phase, Phase::Starting(_)) {
            self.scaling = Scaling::new(config.lanes_min.into());
        }
        if self.rtt_min_ns > 0 {
            self.choose_mode();
        }
    }

    /// Sets the initial RTT, in nanoseconds, from the handshake of the first lane.
    pub fn set_initial_rtt(&mut self, rtt_min_ns: Time) {
        if rtt_min_ns > 0 && self.rtt_min_ns == 0 {
            self.rtt_min_ns = rtt_min_ns;
            self.choose_mode();
        }
    }

    /// Records that the in-flight limit kept some lanes idle during the next sample.
    pub fn on_inflight_limited(&mut self) {
        if let Phase::Starting(startup) = &mut self.phase {
            startup.on_inflight_limited();
        }
    }

    /// Processes a sample.
    pub fn handle(&mut self, sample: &PathSample) {
        self.now += sample.interval_ns;
        if sample.interval_ns == 0 || sample.rtt_ns == 0 || sample.rtt_min_ns == 0 {
            return;
        }
        let is_backlogged = sample.demand == Demand::Backlogged;
        self.backlogged_intervals =
            if is_backlogged { self.backlogged_intervals.saturating_add(1) } else { 0 };
        self.rtt_min_ns = sample.rtt_min_ns;
        let arrived = sample.delivered_bytes as f64 * 1e9 / sample.interval_ns as f64;
        let before = core::mem::replace(&mut self.latest, arrived);
        // An outage delivers almost nothing, so a few retransmissions would look like heavy loss. The ratio is
        // therefore based on at least half of the usual bytes per interval.
        let usual = self.peak() * sample.interval_ns as f64 / 2e9;
        let sent = (sample.delivered_bytes as f64 + sample.resent_bytes as f64).max(usual).max(1.0);
        let loss = sample.resent_bytes as f64 / sent;
        self.loss += (loss - self.loss) * LOSS_WEIGHT;
        let lost_bytes = self.history.record(self.now, sample);
        self.choose_mode();
        let allowed = self.decision().rate_bytes_per_s.unwrap_or(0) as f64;
        let uses_rate = sample.sent_bytes as f64 * 1e9 / sample.interval_ns as f64 >= allowed * USED;
        let reading = self.reading(sample, lost_bytes);
        let queue_delay_ns = self.step(sample, &reading, loss);
        self.choose_congestion(sample);
        if self.mode == PathMode::Datacenter {
            self.cross_traffic.step(&reading, OwnQueue::Bursts, self.fairness);
            let interval = ShortInterval {
                arrived,
                peak: self.peak(),
                loss,
                fills_link: self.cross_traffic.fills_link(),
            };
            return self.short_path.step(&interval, &self.config, self.fairness);
        }
        // Lanes probe and pause at different times, and ACKs arrive in bursts, so one interval is unreliable.
        let facts = self.facts((arrived + before) / 2.0, queue_delay_ns, uses_rate);
        self.scaling.step(&facts.interval(self.scaling.lanes()));
    }

    fn reading(&self, sample: &PathSample, lost_bytes: u64) -> Reading {
        Reading {
            now: self.now,
            interval_ns: sample.interval_ns,
            delivered_bytes: sample.delivered_bytes as f64,
            sent_bytes: sample.sent_bytes as f64,
            lost_bytes: lost_bytes as f64,
            has_resent: sample.resent_bytes > 0,
            in_flight_bytes: sample.in_flight_bytes as f64,
            segment_bytes: sample.segment_bytes.max(SEGMENT_BYTES_MIN).into(),
            rtt_ns: (self.now - self.history.sent_at(sample.in_flight_bytes)).max(sample.rtt_min_ns) as f64,
            smoothed_rtt_ns: sample.rtt_ns as f64,
            rtt_min_ns: sample.rtt_min_ns as f64,
            loss: self.loss,
            busy_lanes: sample.busy_lanes,
            is_backlogged: sample.demand == Demand::Backlogged,
        }
    }

    /// Advances the phase, and returns the queueing delay.
    fn step(&mut self, sample: &PathSample, reading: &Reading, loss: f64) -> Time {
        if let Phase::Starting(startup) = &mut self.phase {
            let interval = startup::Interval {
                arrived: self.latest,
                loss,
                queue_delay_ns: sample.rtt_ns.saturating_sub(sample.rtt_min_ns),
                rtt_min_ns: sample.rtt_min_ns,
                backlogged_intervals: self.backlogged_intervals,
                lanes: self.config.lanes_min,
            };
            let Some(capacity) = startup.step(&interval) else { return interval.queue_delay_ns };
            // An unpaced path has no window, so it stays in startup, which measures its peak.
            if self.mode == PathMode::Datacenter {
                return interval.queue_delay_ns;
            }
            self.phase = Phase::Steady(SteadyState::new(capacity, reading.rtt_min_ns));
            // Anything that the detector knows comes from a shorter route.
            self.cross_traffic = CrossTraffic::default();
        }
        let Phase::Steady(steady) = &mut self.phase else { return 0 };
        steady.step(reading, &mut self.cross_traffic, self.fairness);
        (reading.rtt_ns - steady.base_rtt_ns()) as Time
    }

    /// The current decision.
    #[must_use]
    pub fn decision(&self) -> RateDecision {
        let (rate, capacity) = match (self.mode, &self.phase) {
            (PathMode::Datacenter, _) => (self.short_cap(), None),
            (PathMode::Internet, Phase::Starting(startup)) => (startup.rate_limit(), None),
            (PathMode::Internet, Phase::Steady(steady)) => (Some(steady.rate()), Some(steady.capacity())),
        };
        RateDecision {
            rate_bytes_per_s: rate.map(|rate| rate as u64),
            capacity_bytes_per_s: capacity.map(|rate| rate as u64),
            lanes: (self.mode == PathMode::Internet).then(|| self.scaling.lanes() as u16),
            unpaced_lanes: self.chooses_unpaced_lanes().then(|| self.short_path.lanes()),
            mode: self.mode,
            congestion: self.congestion,
        }
    }

    /// The reason for the current rate.
    #[must_use]
    pub fn reason(&self) -> Reason {
        match (self.mode, &self.phase) {
            _ if self.history.is_empty() => Reason::Unknown,
            (PathMode::Datacenter, _) if self.short_cap().is_some() => Reason::Queue,
            (PathMode::Datacenter, _) => Reason::Short,
            (PathMode::Internet, Phase::Starting(_)) => Reason::Startup,
            (PathMode::Internet, Phase::Steady(steady)) => steady.reason(),
        }
    }

    /// Number of mode changes.
    #[must_use]
    pub fn transitions(&self) -> u64 {
        self.transitions
    }

    /// The configured lanes remain if the operator has fixed their number, or has turned pacing off on a long path.
    fn chooses_unpaced_lanes(&self) -> bool {
        let is_short = (1..=INTERNET_ABOVE_NS).contains(&self.rtt_min_ns);
        self.mode == PathMode::Datacenter && is_short && self.config.lanes_min < self.config.lanes_max
    }

    /// The rate limit of an unpaced path, in bytes per second.
    fn short_cap(&self) -> Option<f64> {
        // There is no cap if the operator has turned pacing off, or within a rack, where busy hosts cause the delays.
        if self.config.mode.is_some() || self.rtt_min_ns < RACK_BELOW_NS {
            return None;
        }
        self.cross_traffic.cap()
    }

    /// The highest recent delivery rate, in bytes per second.
    fn peak(&self) -> f64 {
        match &self.phase {
            Phase::Starting(startup) => startup.peak(),
            Phase::Steady(steady) => steady.delivery().peak(),
        }
    }

    fn facts(&self, delivered: f64, queue_delay_ns: Time, uses_rate: bool) -> PathFacts {
        let (stage, rtt_ns) = match &self.phase {
            Phase::Starting(startup) if startup.is_growing() => (Stage::Doubling, self.rtt_min_ns),
            Phase::Starting(_) => (Stage::Stagnant, self.rtt_min_ns),
            Phase::Steady(steady) => {
                let stage = if matches!(steady.reason(), Reason::Queue | Reason::Loss) {
                    Stage::Full
                } else if uses_rate {
                    Stage::AtRate
                } else {
                    Stage::BelowRate
                };
                (stage, steady.base_rtt_ns() as Time)
            }
        };
        let Self { config, loss, backlogged_intervals, .. } = *self;
        PathFacts {
            config,
            stage,
            delivered,
            peak: self.peak(),
            rtt_ns,
            queue_delay_ns,
            loss,
            backlogged_intervals,
        }
    }

    fn choose_mode(&mut self) {
        let mode = match (self.config.mode, self.mode) {
            (Some(wanted), _) => wanted,
            (None, PathMode::Datacenter) if self.rtt_min_ns > INTERNET_ABOVE_NS => PathMode::Internet,
            (None, PathMode::Internet) if self.rtt_min_ns < DATACENTER_BELOW_NS => PathMode::Datacenter,
            (None, mode) => mode,
        };
        if mode != self.mode {
            self.mode = mode;
            self.transitions += 1;
            if mode == PathMode::Datacenter {
                // A cap may rest only on a steady rate, but the window's capacity is a peak.
                if matches!(self.phase, Phase::Steady(_)) {
                    self.cross_traffic = CrossTraffic::default();
                }
                self.phase = Phase::Starting(Startup::default());
            }
        }
    }

    fn choose_congestion(&mut self, sample: &PathSample) {
        let is_idle = sample.demand == Demand::AppLimited;
        let is_clean = !is_idle && sample.resent_bytes == 0;
        self.clean_intervals = if is_clean { self.clean_intervals.saturating_add(1) } else { 0 };
        // CUBIC fills any buffer, so it needs the pacing rate that startup finds. Within a rack, the hosts are the limit.
        let is_bounded = match self.mode {
            PathMode::Datacenter => self.rtt_min_ns < RACK_BELOW_NS,
            PathMode::Internet => matches!(self.phase, Phase::Steady(_)),
        };
        // Linux resets the window of an idle lane to its initial size, except with BBR (`tcp_slow_start_after_idle`).
        let is_pausing = is_idle && self.mode == PathMode::Internet;
        if self.loss > LOSSY || is_pausing || !is_bounded {
            self.congestion = Congestion::Bbr;
        } else if self.clean_intervals >= CLEAN_INTERVALS {
            self.congestion = Congestion::Cubic;
        }
    }
}

/// The mode has hysteresis between these two RTTs.
const INTERNET_ABOVE_NS: Time = 6_000_000;
const DATACENTER_BELOW_NS: Time = 4_000_000;
const RACK_BELOW_NS: Time = 100_000;
const INTERVAL_MIN_NS: Time = 40_000_000;
const UNPACED_INTERVAL_NS: Time = 50_000_000;
const INTERVAL_MAX_NS: Time = 500_000_000;
/// Backlogged intervals after which measurements are no longer affected by an app-limited period.
const BACKLOGGED_INTERVALS: u32 = 3;
/// Lanes that send less than this fraction of the pacing rate are limited by something else.
const USED: f64 = 0.85;
const LOSS_WEIGHT: f64 = 0.1;
/// The retransmission ratio from which congestion windows stay so small that more lanes help.
const LOSSY: f64 = 0.0005;
/// Intervals without retransmissions after which a path counts as loss-free.
const CLEAN_INTERVALS: u32 = 8;
/// Delay that schedulers and wireless links add even if we cause no queue.
const QUEUE_NOISE_NS: Time = 3_000_000;
/// The MSS of Ethernet, for which the margins are tuned. Jumbo frames and the loopback interface need larger ones.
const SEGMENT_BYTES_MIN: u32 = 1448;

#[cfg(test)]
mod tests;
