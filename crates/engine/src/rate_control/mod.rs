//! The rate controller: finds one pacing rate for all lanes of a session, just below the bottleneck rate. The dataplane
//! feeds it the kernel's statistics of the lanes and divides the rate among them. It uses no socket or clock.
//!
//! Each lane keeps its own congestion control. Unpaced, the lanes together overflow the bottleneck's buffer and
//! retransmit a tenth of their data or more. A common limit at the delivery rate, steered by the queueing delay (the
//! RTT minus the minimum RTT), avoids that loss.
//!
//! ```text
//! Starting ── queue and no more growth, or loss jumps ─► Steady: low queue → raise the rate
//!                                                                high queue or loss jump → cut to the delivery rate
//!          ◄── once, if the delay was not our queue ────
//! ```
//!
//! Not all delay comes from our queue: slow lanes see delayed ACKs, other flows fill the same buffer, and radio links
//! have jitter. Delay counts as ambient if it does not shrink when we send less than the delivery rate ([`drain`]), or
//! if it shrinks faster than a queue can ([`jitter`]). If a small queue persists, the controller tries a higher rate
//! and keeps it if the data arrives ([`probe`]). Loss-based cross traffic gets its share ([`cross_traffic`]).
//!
//! [`io`] defines the inputs and outputs, [`startup`] and [`steady_state`] are the two phases, and
//! [`lane_scaling`] chooses the number of lanes.
mod cross_traffic;
mod drain;
mod fairness;
mod io;
mod jitter;
mod lane_scaling;
mod max_filter;
mod probe;
mod startup;
mod steady_state;

use dwcp_abi::ipc::Fairness;

use crate::io::Time;
use cross_traffic::CrossTraffic;
use drain::Drain;
use fairness::ScavengerState;
pub use io::{Congestion, Demand, PathConfig, PathMode, PathSample, RateDecision, Reason};
use jitter::Jitter;
use lane_scaling::Scaling;
use max_filter::MaxFilter;
use probe::BandwidthProbe;
use startup::Startup;

/// The rate controller of one network path.
#[derive(Debug)]
pub struct RateController {
    fairness: Fairness,
    scavenger: ScavengerState,
    cross_traffic: CrossTraffic,
    config: PathConfig,
    mode: PathMode,
    phase: Phase,
    rate: f64,
    /// The rate at which a queue was last seen.
    bottleneck_rate: f64,
    /// Number of consecutive rate increases.
    streak: u32,
    delivered: MaxFilter,
    delivered_long: MaxFilter,
    /// Queueing delay that does not depend on our rate.
    ambient_delay_ns: Time,
    /// Queueing delay of the last sample.
    queue_delay_ns: Time,
    /// The highest queueing delay so far, as an estimate of the bottleneck's buffer.
    deepest_queue_ns: Time,
    /// Delivery rate of the last sample, in bytes per second.
    latest: f64,
    jitter: Jitter,
    startup: Startup,
    /// Intervals since startup ended. It is `None` once startup can no longer be resumed.
    since_startup_end: Option<u32>,
    /// Startup has already been resumed once.
    startup_resumed: bool,
    loss: f64,
    /// Consecutive backlogged intervals without retransmissions.
    clean: u32,
    congestion: Congestion,
    /// Our queue must drain before the rate rises again.
    draining: bool,
    /// The current series of consecutive rate cuts.
    drain: Option<Drain>,
    probe: BandwidthProbe,
    scaling: Scaling,
    /// The number of lanes that share the rate; 0 if unknown.
    busy_lanes: u16,
    /// Intervals since the sender was last app-limited.
    backlogged_intervals: u32,
    /// Total duration of the samples that measured the path. It is the clock of the maximum filters.
    backlogged_ns: Time,
    rtt_min_ns: Time,
    now: Time,
    reason: Reason,
    transitions: u64,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Phase {
    Starting,
    Steady,
}

impl Default for RateController {
    fn default() -> Self {
        Self {
            fairness: Fairness::Fair,
            scavenger: ScavengerState::default(),
            cross_traffic: CrossTraffic::default(),
            config: PathConfig::default(),
            mode: PathMode::Datacenter,
            phase: Phase::Starting,
            rate: 0.0,
            bottleneck_rate: 0.0,
            streak: 0,
            delivered: MaxFilter::default(),
            delivered_long: MaxFilter::default(),
            ambient_delay_ns: 0,
            queue_delay_ns: 0,
            deepest_queue_ns: 0,
            latest: 0.0,
            jitter: Jitter::default(),
            startup: Startup::default(),
            since_startup_end: None,
            startup_resumed: false,
            loss: 0.0,
            clean: 0,
            congestion: Congestion::Bbr,
            draining: false,
            drain: None,
            probe: BandwidthProbe::default(),
            scaling: Scaling::new(PathConfig::default().lanes_min.into()),
            busy_lanes: 0,
            backlogged_intervals: 0,
            backlogged_ns: 0,
            rtt_min_ns: 0,
            now: 0,
            reason: Reason::Unknown,
            transitions: 0,
        }
    }
}

impl RateController {
    /// The desired sample interval in nanoseconds: about one RTT on a paced path.
    #[must_use]
    pub fn interval_ns(&self) -> Time {
        match self.mode {
            // A path that is known to be short is not paced, so no rate depends on frequent samples.
            PathMode::Datacenter if self.rtt_min_ns > 0 => INTERVAL_MAX_NS,
            PathMode::Datacenter | PathMode::Internet => {
                self.feedback_ns().clamp(INTERVAL_MIN_NS, INTERVAL_MAX_NS)
            }
        }
    }

    /// How long a change of the rate takes to show in the samples. That is one RTT, except on a slow path: the kernel's
    /// smoothed RTT needs several ACKs on each lane to follow, and a few segments do not measure a rate.
    fn feedback_ns(&self) -> Time {
        self.rtt_min_ns.max(self.segments_ns(SAMPLE_SEGMENTS))
    }

    /// The time that the bottleneck takes for this many segments, or 0 if its rate is not known yet.
    fn segments_ns(&self, segments: f64) -> Time {
        if self.phase == Phase::Starting {
            return 0;
        }
        let rate = self.delivered_long.value().max(self.rate).max(RATE_MIN_BYTES_PER_S as f64);
        (segments * steady_state::SEGMENT_BYTES / rate * 1e9) as Time
    }

    /// Sets the fairness policy.
    pub fn set_fairness(&mut self, fairness: Fairness) {
        if core::mem::replace(&mut self.fairness, fairness) != fairness {
            self.cross_traffic.reset();
        }
    }

    /// Applies the operator's settings.
    pub fn configure(&mut self, config: PathConfig) {
        let lanes_max = config.lanes_max.max(1);
        let config = PathConfig { lanes_min: config.lanes_min.clamp(1, lanes_max), lanes_max, ..config };
        if core::mem::replace(&mut self.config, config) == config {
            return;
        }
        // A path that is busy or already measured keeps its lanes, because a removed lane loses its window.
        if self.backlogged_intervals == 0 && self.phase == Phase::Starting {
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

    /// Sets the number of lanes that had data to send in the next sample. The controller then tolerates the delay that
    /// so many slow lanes cause by themselves.
    pub fn set_busy_lanes(&mut self, lanes: u16) {
        self.busy_lanes = lanes;
    }

    /// Records that the in-flight limit kept some lanes idle during the next sample.
    pub fn on_inflight_limited(&mut self) {
        self.startup.on_inflight_limited();
    }

    /// Processes a sample.
    pub fn handle(&mut self, sample: &PathSample) {
        if sample.interval_ns == 0 || sample.rtt_ns == 0 || sample.rtt_min_ns == 0 {
            self.now += sample.interval_ns;
            return;
        }
        self.backlogged_intervals =
            if sample.demand == Demand::Backlogged { self.backlogged_intervals.saturating_add(1) } else { 0 };
        self.check_jitter(sample);
        // Merging hides a varying delay. `background` must yield to any delay, and with cross traffic the variation
        // comes from the other flow's queue, so neither case merges samples.
        let is_ours = self.fairness != Fairness::Background && !self.cross_traffic.is_present();
        let has_jitter = self.jitter.is_frequent() && is_ours;
        // Startup changes its limit every RTT, so it cannot wait for a merged sample. A merge that has begun is
        // completed even if the jitter has stopped, so that its bytes are counted.
        if self.phase == Phase::Starting || !has_jitter && !self.jitter.is_merging() {
            self.update(sample);
        } else if let Some(merged) = self.jitter.merge(sample) {
            self.update(&merged);
        }
    }

    /// Detects jitter, and undoes the reaction to a delay that our queue did not cause.
    fn check_jitter(&mut self, sample: &PathSample) {
        let is_steady = self.phase == Phase::Steady;
        let capacity = if is_steady { self.bottleneck_rate } else { self.startup.peak() };
        let has_fallen =
            self.jitter.record(sample, capacity, self.backlogged_intervals >= BACKLOGGED_INTERVALS);
        self.since_startup_end = self
            .since_startup_end
            .filter(|intervals| *intervals < RESUME_STARTUP_INTERVALS)
            .map(|intervals| intervals + 1);
        // Startup has made no cut to undo, and the delay also falls quickly if cross traffic backs off after a loss.
        if !has_fallen || !is_steady || self.cross_traffic.is_present() {
            return;
        }
        if self.resume_startup() || self.fairness == Fairness::Background {
            return;
        }
        // Undo the cuts. The short window of `delivered` may no longer contain the rate from before the first cut.
        let carried = self.delivered_long.value();
        if carried > self.rate {
            (self.rate, self.bottleneck_rate) = (carried, carried);
            (self.drain, self.draining) = (None, false);
        }
    }

    /// Resumes startup if it has just ended because of a delay that our queue did not cause. This happens at most once.
    fn resume_startup(&mut self) -> bool {
        // A scavenger yields to every queue.
        if self.fairness == Fairness::Background || self.since_startup_end.take().is_none() {
            return false;
        }
        self.phase = Phase::Starting;
        // The limit of startup is far above the path's rate. With any other reason, it would count as measured.
        self.reason = Reason::Startup;
        self.startup_resumed = true;
        (self.drain, self.draining) = (None, false);
        self.jitter.discard_merged();
        true
    }

    fn update(&mut self, sample: &PathSample) {
        self.now += sample.interval_ns;
        self.rtt_min_ns = sample.rtt_min_ns;
        self.choose_mode();
        let arrived = sample.delivered_bytes as f64 * 1e9 / sample.interval_ns as f64;
        // Lanes probe and pause at different times, and ACKs arrive in bursts, so one interval is unreliable.
        let delivered = (arrived + self.latest) / 2.0;
        self.record_delivery(delivered, sample.interval_ns);
        // An outage delivers almost nothing, so a few retransmissions would look like heavy loss. The ratio is
        // therefore based on at least half of the usual bytes per interval.
        let usual = self.delivered.value() * sample.interval_ns as f64 / 2e9;
        let sent = ((sample.delivered_bytes + sample.resent_bytes) as f64).max(usual).max(1.0);
        let loss = sample.resent_bytes as f64 / sent;
        let queue_delay_ns = sample.rtt_ns.saturating_sub(sample.rtt_min_ns);
        self.deepest_queue_ns = self.deepest_queue_ns.max(queue_delay_ns);
        match (self.mode, self.phase) {
            (PathMode::Datacenter, _) => (self.phase, self.reason) = (Phase::Starting, Reason::Short),
            (PathMode::Internet, Phase::Starting) => self.step_startup(arrived, queue_delay_ns, loss),
            (PathMode::Internet, Phase::Steady) => {
                self.steer(sample.interval_ns, delivered, queue_delay_ns, loss)
            }
        }
        self.rate = self.rate.max(RATE_MIN_BYTES_PER_S as f64);
        self.loss += (loss - self.loss) * LOSS_WEIGHT;
        self.latest = arrived;
        self.choose_congestion(sample);
        self.scale(delivered, queue_delay_ns);
    }

    /// Updates the maximum delivery rates. An app-limited sample shows only that the path carries at least that much
    /// (draft-cheng-iccrg-delivery-rate-estimation). It may raise the maxima, but it does not age them.
    fn record_delivery(&mut self, delivered: f64, interval_ns: Time) {
        if self.backlogged_intervals >= BACKLOGGED_INTERVALS {
            self.backlogged_ns += interval_ns;
        }
        self.delivered.add(self.backlogged_ns, delivered, self.memory_ns());
        // Deliveries above the sending rate come from a buffer that drains, and do not show a sustainable rate.
        let sent = if self.phase == Phase::Steady { self.jitter.most_sent() } else { f64::MAX };
        self.delivered_long.add(self.backlogged_ns, delivered.min(sent), self.memory_ns().max(LONG_NS));
    }

    /// The current decision.
    #[must_use]
    pub fn decision(&self) -> RateDecision {
        let rate = match (self.mode, self.phase) {
            (PathMode::Datacenter, _) => None,
            (PathMode::Internet, Phase::Starting) => self.startup.rate_limit(),
            (PathMode::Internet, Phase::Steady) => Some(self.rate),
        };
        RateDecision {
            rate_bytes_per_s: rate.map(|rate| rate as u64),
            lanes: (self.mode == PathMode::Internet).then(|| self.scaling.lanes() as u16),
            mode: self.mode,
            congestion: self.congestion,
        }
    }

    /// The reason for the current rate.
    #[must_use]
    pub fn reason(&self) -> Reason {
        self.reason
    }

    /// Number of mode changes.
    #[must_use]
    pub fn transitions(&self) -> u64 {
        self.transitions
    }

    fn choose_mode(&mut self) {
        // Between the two RTT thresholds, a busy path with loss benefits from pacing.
        let has_losses = self.loss > PACED_ABOVE_LOSS && self.delivered.value() > RATE_MIN_BYTES_PER_S as f64;
        let internet_above_ns = if has_losses { LOSSY_ABOVE_NS } else { INTERNET_ABOVE_NS };
        let mode = match (self.config.mode, self.mode) {
            (Some(wanted), _) => wanted,
            (None, PathMode::Datacenter) if self.rtt_min_ns > internet_above_ns => PathMode::Internet,
            (None, PathMode::Internet) if self.rtt_min_ns < DATACENTER_BELOW_NS => PathMode::Datacenter,
            (None, mode) => mode,
        };
        if mode != self.mode {
            self.mode = mode;
            self.transitions += 1;
        }
    }

    fn choose_congestion(&mut self, sample: &PathSample) {
        let is_idle = sample.demand == Demand::AppLimited;
        self.clean = if is_idle || sample.resent_bytes > 0 { 0 } else { self.clean.saturating_add(1) };
        // CUBIC is used only after startup and without loss, because only then is the pacing rate its sole limit.
        let is_found = self.mode == PathMode::Datacenter || self.phase == Phase::Steady;
        // Linux resets the window of an idle lane to its initial size, except with BBR (`tcp_slow_start_after_idle`).
        let is_pausing = is_idle && self.mode == PathMode::Internet;
        if self.loss > LOSSY || is_pausing {
            self.congestion = Congestion::Bbr;
        } else if is_found && self.clean >= CLEAN_INTERVALS {
            self.congestion = Congestion::Cubic;
        }
    }

    fn step_startup(&mut self, arrived: f64, queue_delay_ns: Time, loss: f64) {
        self.reason = Reason::Startup;
        self.queue_delay_ns = queue_delay_ns;
        let (rtt_min_ns, backlogged_intervals, lanes) =
            (self.rtt_min_ns, self.backlogged_intervals, self.config.lanes_min);
        // Under the in-flight limit, the rate grows in steps. A pause between two steps does not show a full path,
        // unless the delay is too high for jitter.
        let is_held_back = self.startup.is_inflight_limited(arrived) && queue_delay_ns < rtt_min_ns * 3 / 4;
        // One high delay may be jitter, so the path must then look full for several intervals.
        let is_doubtful = (self.jitter.is_seen() || is_held_back) && self.fairness != Fairness::Background;
        let full_intervals_min = if is_doubtful { JITTER_FULL_INTERVALS } else { 1 };
        let queue_delay_ns = queue_delay_ns.saturating_sub(self.ambient_delay_ns);
        let interval = startup::Interval {
            arrived,
            loss,
            queue_delay_ns,
            rtt_min_ns,
            backlogged_intervals,
            lanes,
            full_intervals_min,
        };
        let Some(found) = self.startup.step(&interval) else { return };
        self.phase = Phase::Steady;
        // If jitter was known, startup has already waited for several full intervals, so it is not resumed.
        self.since_startup_end = (!self.startup_resumed && !self.jitter.is_seen()).then_some(0);
        self.bottleneck_rate = found;
        // Drain the queue within a few RTTs.
        self.rate = self.bottleneck_rate * DRAIN;
        self.draining = true;
        self.streak = 0;
        self.reason = if loss > LOSS_JUMP { Reason::Loss } else { Reason::Queue };
    }

    fn memory_ns(&self) -> Time {
        (self.rtt_min_ns * 10).max(1_000_000_000)
    }
}

/// The mode has hysteresis between this and `DATACENTER_BELOW_NS`. A lossy path uses `LOSSY_ABOVE_NS` instead.
const INTERNET_ABOVE_NS: Time = 6_000_000;
const LOSSY_ABOVE_NS: Time = 4_500_000;
const DATACENTER_BELOW_NS: Time = 4_000_000;
/// Window of the long-term maximum of the delivery rate.
const LONG_NS: Time = 4_000_000_000;
const INTERVAL_MIN_NS: Time = 40_000_000;
const INTERVAL_MAX_NS: Time = 500_000_000;
/// The segments that a sample should cover. Two of them are acknowledged at once, so its error is then about 4 %.
const SAMPLE_SEGMENTS: f64 = 48.0;
/// Backlogged intervals after which measurements are no longer affected by an app-limited period.
const BACKLOGGED_INTERVALS: u32 = 3;
/// A spurious delay resumes startup only if it is recognized within this many intervals after startup ended.
const RESUME_STARTUP_INTERVALS: u32 = 16;
/// Intervals for which a path with jitter must look full before startup ends. HyStart++ examines a doubtful slow start
/// for this many rounds, with as many samples in each (RFC 9406, 4.3).
const JITTER_FULL_INTERVALS: u32 = 8;
const DRAIN: f64 = 0.9;
/// Fraction of the rate that must be used before the rate is raised.
const USED: f64 = 0.85;
/// A retransmission ratio that indicates congestion, if loss was low before.
const LOSS_JUMP: f64 = 0.1;
const LOSS_WEIGHT: f64 = 0.1;
/// Below this rate, segments are too far apart to distinguish a queue from a delayed ACK, so the lanes' own congestion
/// control takes over. A wrong measurement therefore cannot reduce a path's rate below this value.
const RATE_MIN_BYTES_PER_S: u64 = 256 * 1024;
/// The retransmission ratio from which congestion windows stay so small that more lanes help.
const LOSSY: f64 = 0.0005;
/// Loss ratio above which a path between the RTT thresholds is paced. A single burst must not be enough, because the
/// hysteresis makes the switch hard to reverse.
const PACED_ABOVE_LOSS: f64 = 0.002;
/// Intervals without retransmissions after which a path counts as loss-free.
const CLEAN_INTERVALS: u32 = 8;

#[cfg(test)]
mod tests;
