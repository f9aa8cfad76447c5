//! Pacing state of the network paths to all peers. Workers report their measurements about twice per RTT, never per
//! chunk, and get back pacing rates and a lane count. The engine's [`RateController`] does the rate control, and
//! `division` divides its rate and the configured limits among jobs and orders.
mod aggregate;
mod bottleneck;
mod decision;
mod division;
mod fair_share;
mod flow;
mod schedule;
mod shared_bottleneck;
mod siblings;
mod starvation;
mod stripes;
pub(crate) mod token_bucket;

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use dwcp_abi::ipc::{Fairness, PathLimit};
use dwcp_abi::wire::SLICE_BYTES;
use dwcp_engine::{
    Congestion, Demand, LONG_RTT_NS, PathConfig, PathId, PathMode, PathSample, RateController, RateDecision,
    Reason, lanes_in_use,
};

pub use aggregate::Measurement;
use aggregate::{PeakRate, ReportTotals, SampleTotals};
use bottleneck::Evidence;
pub use decision::{FlowRates, PacingDecision, PathChange, PathStatus, Rates};
use decision::{OtherPaths, ReportedRate};
use division::Division;
use flow::Flows;
pub use flow::{FlowId, FlowMeasurement};
use shared_bottleneck::DelayHistory;
pub use siblings::{PathOutlook, Standing};
pub use starvation::Starvation;

/// The rate controller of each path.
#[derive(Debug, Default)]
pub struct Paths {
    paths: BTreeMap<PathId, Path>,
}

/// The configured limits for the lanes of a path. Rates are in bytes per second; `None` means unlimited.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct PathLimits {
    /// The path mode and the minimum and maximum number of lanes.
    pub config: PathConfig,
    /// Limit for all lanes to all peers.
    pub total: Option<u64>,
    /// Limit for all lanes to this peer.
    pub peer: Option<u64>,
    /// Limit for all lanes on the path's uplink.
    pub uplink: Option<UplinkLimit>,
    /// Limit that the peer has set for its own uplink.
    pub peer_uplink: Option<PeerUplinkLimit>,
    /// Limit for each lane.
    pub lane: Option<u64>,
}

/// The limit of an uplink.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UplinkLimit {
    /// The uplink's position in the configuration.
    pub index: usize,
    /// The rate.
    pub bytes_per_s: u64,
}

/// The limit of an uplink of a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PeerUplinkLimit {
    /// The first of the paths that lead through the uplink.
    pub first_path: PathId,
    /// The rate.
    pub bytes_per_s: u64,
}

impl PathLimits {
    /// The lower limit of the uplinks at the two ends.
    #[must_use]
    pub fn uplink_bytes_per_s(&self) -> Option<u64> {
        let own = self.uplink.map(|uplink| uplink.bytes_per_s);
        own.into_iter().chain(self.peer_uplink.map(|uplink| uplink.bytes_per_s)).min()
    }

    /// Whether any rate limit is set.
    #[must_use]
    pub fn has_rate_limit(&self) -> bool {
        self.total.or(self.peer).or(self.lane).or(self.uplink_bytes_per_s()).is_some()
    }
}

#[derive(Debug)]
struct Path {
    control: RateController,
    /// Totals for the next status report.
    totals: ReportTotals,
    since: Instant,
    sample: SampleTotals,
    backlogged_peak: PeakRate,
    /// The peak rate, including app-limited samples.
    peak: PeakRate,
    /// Whether there was data to send throughout the last interval.
    was_busy: bool,
    rtt_min_ns: u64,
    limits: PathLimits,
    lanes: HashMap<u16, Lanes>,
    flows: Flows,
    /// The tunnels' rate in bytes per second, and when it was reported.
    tunnels: Option<(u64, Instant)>,
    stripes: stripes::Pending,
    reported: (PathMode, Option<u16>, Reason, Congestion),
    reported_rate: ReportedRate,
    /// Whether control has received a status from a period in which the path was in use.
    has_reported: bool,
    /// The limit of the last period in which jobs were not just starting or finishing.
    last_limit: Option<PathLimit>,
    change: Option<PathChange>,
    /// The latest status, and its time.
    last_status: Option<(PathStatus, Instant)>,
    /// The path table keeps jobs off this path.
    is_held: bool,
    delays: DelayHistory,
}

/// One worker's lanes on a path.
#[derive(Debug, Clone, Copy)]
struct Lanes {
    in_flight_bytes: u64,
    segment_bytes: u32,
    busy: u16,
    spare_thousandths: u32,
    sharing: u16,
    established: u16,
    seen: Instant,
}

impl Lanes {
    const fn new(measured: &Measurement, seen: Instant) -> Self {
        let Measurement {
            in_flight_bytes, segment_bytes, busy, spare_thousandths, sharing, established, ..
        } = *measured;
        Self { in_flight_bytes, segment_bytes, busy, spare_thousandths, sharing, established, seen }
    }
}

impl Paths {
    /// Whether a path has been measured.
    #[must_use]
    pub fn contains(&self, id: PathId) -> bool {
        self.paths.contains_key(&id)
    }

    /// Drops a path's rate controller.
    pub fn forget(&mut self, id: PathId) {
        self.paths.remove(&id);
    }

    /// Sets how a path competes with cross traffic. Of the paths behind one bottleneck, only one competes.
    pub fn set_fairness(&mut self, id: PathId, fairness: Fairness, now: Instant) {
        let fairness = if self.yields(id, now) { Fairness::Background } else { fairness };
        if let Some(path) = self.paths.get_mut(&id) {
            path.control.set_fairness(fairness);
        }
    }

    /// Records a worker's measurement of all its lanes on a path, and of each flow. Returns the resulting decision.
    pub fn report(
        &mut self,
        id: PathId,
        worker: u16,
        measured: &Measurement,
        flows: &[FlowMeasurement],
        limits: &PathLimits,
        now: Instant,
    ) -> PacingDecision {
        let path = self.paths.entry(id).or_insert_with(|| Path::new(now));
        path.lanes.insert(worker, Lanes::new(measured, now));
        path.limits = *limits;
        path.control.configure(limits.config);
        path.flows.record(worker, flows, now);
        let with_stripes = path.stripes.add_to(measured, now);
        if with_stripes.busy == 0 && path.flows.has_busy_part(now) {
            // A link may have fewer lanes than there are workers. A worker without one must not hide its backlog.
            path.sample.add_counters(&with_stripes);
        } else {
            path.sample.add(&with_stripes);
        }
        path.control.set_initial_rtt(measured.rtt_min_ns);
        if measured.rtt_min_ns > 0 {
            path.rtt_min_ns = measured.rtt_min_ns;
        }
        let span = now.saturating_duration_since(path.since).as_nanos() as u64;
        if path.is_sample_complete(span, now) {
            path.step(id, span, now);
        }
        self.detect_shared_bottleneck(id, measured, now);
        let Division { flows, configured_bytes_per_s } = self.divide(id, now);
        let path = self.paths.entry(id).or_insert_with(|| Path::new(now));
        let status = path.status(configured_bytes_per_s, now);
        let interval_ns = path.next_measurement_ns(now);
        let decision = PacingDecision { flows, interval_ns, change: path.change.take(), ..path.decision() };
        PacingDecision { status: status.and_then(|status| self.status_of_peer(id, status, now)), ..decision }
    }

    /// Records the rate of a peer's tunnels, in bytes per second, and the number of their busy lanes. Returns the
    /// pacing rate of each lane; `None` means unpaced. Tunnels take priority, and bulk gets the remainder.
    pub fn report_tunnels(
        &mut self,
        id: PathId,
        bytes_per_s: u64,
        lanes: u16,
        limits: &PathLimits,
        now: Instant,
    ) -> Option<u64> {
        let path = self.paths.entry(id).or_insert_with(|| Path::new(now));
        path.tunnels = Some((bytes_per_s, now));
        path.limits = *limits;
        let lanes = u64::from(lanes.max(1));
        let users = |shares_limit: &dyn Fn(&PathLimits) -> bool| {
            let in_use = self.paths.values().filter(|path| path.tunnels_use(now) > 0);
            in_use.filter(|path| shares_limit(&path.limits)).count().max(1) as u64
        };
        let each = |rate: u64| (rate - rate / BULK_MIN_DIVISOR) / lanes;
        [
            limits.total.map(|rate| each(rate) / users(&|_| true)),
            limits.peer.map(each),
            limits.uplink.map(|own| each(own.bytes_per_s) / users(&|other| other.uplink == Some(own))),
            limits
                .peer_uplink
                .map(|far| each(far.bytes_per_s) / users(&|other| other.peer_uplink == Some(far))),
        ]
        .into_iter()
        .flatten()
        .map(|rate| rate.max(1))
        .min()
    }
}

/// The part of `rate` that tunnels leave to bulk.
fn bulk_share(rate: u64, tunnels: u64) -> u64 {
    rate.saturating_sub(tunnels).max(rate / BULK_MIN_DIVISOR)
}

/// Bulk always gets at least a tenth, however much tunnels have to send.
const BULK_MIN_DIVISOR: u64 = 10;
/// Workers report at least twice a second. One that is silent for this long has no lanes left.
const STALE: Duration = Duration::from_secs(2);
/// Minimum time between status reports for one path.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// Report a path as silent after this long without delivery. The first bytes over a satellite link take half of this
/// time.
const SILENCE: Duration = Duration::from_secs(2);

impl Path {
    fn new(now: Instant) -> Self {
        let control = RateController::default();
        let reported = (control.decision().mode, None, control.reason(), control.decision().congestion);
        Self {
            control,
            totals: ReportTotals::new(now),
            since: now,
            sample: SampleTotals::default(),
            backlogged_peak: PeakRate::new(now),
            peak: PeakRate::new(now),
            was_busy: false,
            rtt_min_ns: 0,
            limits: PathLimits::default(),
            lanes: HashMap::new(),
            flows: Flows::default(),
            tunnels: None,
            stripes: stripes::Pending::default(),
            reported,
            reported_rate: ReportedRate::new(now),
            has_reported: false,
            last_limit: None,
            last_status: None,
            is_held: false,
            delays: DelayHistory::default(),
            change: None,
        }
    }

    fn lanes(&self, now: Instant) -> impl Iterator<Item = &Lanes> {
        self.lanes.values().filter(move |lanes| now.saturating_duration_since(lanes.seen) < STALE)
    }

    fn busy(&self, now: Instant) -> u16 {
        self.lanes(now).map(|lanes| lanes.busy).sum()
    }

    fn established(&self, now: Instant) -> u64 {
        self.lanes(now).map(|lanes| u64::from(lanes.established)).sum()
    }

    /// The number of lanes that recently had data to send.
    fn sharing(&self, now: Instant) -> u64 {
        self.lanes(now).map(|lanes| u64::from(lanes.sharing)).sum()
    }

    /// Whether the limit for each lane is the lowest configured limit.
    fn is_limited_per_lane(&self, now: Instant) -> bool {
        let all = self.limits.lane.map(|lane| lane.saturating_mul(self.sharing(now)));
        all.is_some_and(|all| {
            [self.limits.total, self.limits.peer].into_iter().flatten().all(|rate| all < rate)
        })
    }

    fn tunnels_use(&self, now: Instant) -> u64 {
        self.tunnels
            .filter(|&(_, seen)| now.saturating_duration_since(seen) < STALE)
            .map_or(0, |(rate, _)| rate)
    }

    fn step(&mut self, id: PathId, interval_ns: u64, now: Instant) {
        let sample = std::mem::take(&mut self.sample);
        let began = std::mem::replace(&mut self.since, now);
        if self.totals.delivered_bytes == 0 && (sample.samples_busy == 0 || self.totals.busy_us == 0) {
            // Idle time before the first bytes must not lower the reported rate.
            self.totals = ReportTotals { configured: self.totals.configured, ..ReportTotals::new(began) };
        }
        let rtt_ns = sample.rtt_ns();
        let sent = sample.sent_bytes.saturating_mul(1_000_000_000) / interval_ns.max(1);
        let uses_rate = bottleneck::is_used(self.control.decision().rate_bytes_per_s, sent);
        let is_busy = sample.is_backlogged(uses_rate);
        let was_busy = std::mem::replace(&mut self.was_busy, is_busy);
        // On a short path a job may start and finish within an interval, so one busy interval is not a reliable sample.
        let arrived = sample.delivered_bytes.saturating_mul(1_000_000_000) / interval_ns.max(1);
        if is_busy && (was_busy || self.rtt_min_ns >= LONG_RTT_NS) {
            self.backlogged_peak.add(arrived, now);
        } else {
            self.backlogged_peak.raise(arrived);
        }
        self.peak.add(arrived, now);
        self.totals.add(&sample, rtt_ns);
        if sample.starved.is_inflight_limited() {
            self.control.on_inflight_limited();
        }
        self.control.handle(&PathSample {
            interval_ns,
            delivered_bytes: sample.delivered_bytes,
            sent_bytes: sample.sent_bytes,
            resent_bytes: sample.resent_bytes,
            in_flight_bytes: self.lanes(now).map(|lanes| lanes.in_flight_bytes).sum(),
            segment_bytes: self.lanes(now).map(|lanes| lanes.segment_bytes).max().unwrap_or(0),
            busy_lanes: self.busy(now),
            rtt_ns: if rtt_ns == 0 { sample.rtt_min_ns } else { rtt_ns },
            rtt_min_ns: sample.rtt_min_ns,
            demand: if is_busy { Demand::Backlogged } else { Demand::AppLimited },
        });
        let limit = bottleneck::of_sample(&sample, self.control.reason(), uses_rate);
        if let Some(limit) = limit {
            self.totals.limits.add(limit, interval_ns, sample.delivered_bytes);
        }
        let RateDecision { rate_bytes_per_s, lanes, mode, congestion, .. } = self.control.decision();
        tracing::trace!(
            peer = id.peer.0,
            path = id.number,
            delivered_bytes_per_s = sample.delivered_bytes * 1000 / (interval_ns / 1_000_000).max(1),
            resent_bytes = sample.resent_bytes,
            rtt_us = rtt_ns / 1000,
            rtt_min_us = sample.rtt_min_ns / 1000,
            rate_bytes_per_s,
            reason = ?self.control.reason(),
            ?limit,
            busy = sample.busy,
            starved = ?sample.starved,
            "path measured"
        );
        self.report_changes(id, now, rate_bytes_per_s, (mode, lanes, self.control.reason(), congestion));
    }

    /// The bottleneck rate in bytes per second, if it was found by saturating the path.
    fn bottleneck_rate(&self) -> Option<u64> {
        self.control.decision().capacity_bytes_per_s
    }

    fn report_changes(
        &mut self,
        id: PathId,
        instant: Instant,
        rate_bytes_per_s: Option<u64>,
        now: (PathMode, Option<u16>, Reason, Congestion),
    ) {
        let before = std::mem::replace(&mut self.reported, now);
        let active = self.busy(instant);
        let bottleneck_rate = self.bottleneck_rate().unwrap_or(0);
        if self.reported_rate.update(bottleneck_rate, instant)
            || (before.0, before.1, before.3) != (now.0, now.1, now.3)
        {
            let ((mode, target, reason, congestion), rtt_min_us) = (now, clamped(self.rtt_min_ns / 1000));
            let rate = self.reported_rate.bytes_per_s();
            self.change = Some(PathChange { mode, active, target, reason, congestion, rtt_min_us, rate });
        }
        if before.0 != now.0 {
            tracing::info!(peer = id.peer.0, path = id.number, mode = ?now.0, "path mode changed");
        }
        if before.1 != now.1 {
            let (active_streams, target_streams) = (active, now.1);
            tracing::info!(
                peer = id.peer.0,
                path = id.number,
                active_streams,
                target_streams,
                "Stream scaling triggered"
            );
        }
        if before.3 != now.3 {
            tracing::info!(peer = id.peer.0, path = id.number, congestion = ?now.3, "selected congestion control for the path");
        }
        if before.2 != now.2 {
            tracing::debug!(peer = id.peer.0, path = id.number, rate_bytes_per_s, reason = ?now.2, "path rate decided");
        }
    }

    /// Returns a status report about once a second, while there is data to send.
    fn status(&mut self, configured: Option<u64>, now: Instant) -> Option<PathStatus> {
        // Keep the last limit, because lanes that have finished no longer have a share.
        self.totals.configured = configured.or(self.totals.configured);
        let elapsed = now.saturating_duration_since(self.totals.since);
        let is_silent = self.totals.delivered_bytes == 0;
        if elapsed < if is_silent { SILENCE } else { REPORT_INTERVAL }
            || is_silent && self.totals.busy_us == 0
        {
            return None;
        }
        let totals = std::mem::replace(&mut self.totals, ReportTotals::new(now));
        self.last_limit = totals.limits.longest().or(self.last_limit);
        // Always report that sent data is not being delivered.
        let is_use = is_silent || totals.was_used();
        if self.has_reported && !is_use {
            return None;
        }
        self.has_reported |= is_use;
        let sent = (totals.delivered_bytes + totals.resent_bytes).max(1);
        let RateDecision { rate_bytes_per_s, capacity_bytes_per_s, mode, .. } = self.control.decision();
        Some(PathStatus {
            mode,
            evidence: Evidence {
                sampled: self.last_limit.unwrap_or_else(|| bottleneck::limit(self.control.reason())),
                sustained: totals.limits.delivered(),
                is_per_lane: self.is_limited_per_lane(now),
                delivered: (totals.delivered_bytes as f64 / elapsed.as_secs_f64()) as u64,
                peak: self.peak.max().unwrap_or(0),
                pacing_rate: capacity_bytes_per_s.or(rate_bytes_per_s),
                configured: totals.configured,
                resent_millionths: clamped(totals.resent_bytes * 1_000_000 / sent),
                busy_us: totals.busy_us,
                receiver_us: totals.receiver_us,
                buffer_us: totals.buffer_us,
                job_limited: totals.job_limited,
            },
            rtt_us: clamped(totals.rtt_ns / 1000),
            rtt_min_us: clamped(totals.rtt_min_ns / 1000),
            busy: self.busy(now),
            transitions: clamped(self.control.transitions()),
            others: OtherPaths::default(),
        })
    }

    /// The decision for the path as a whole, without the rates of its flows.
    fn decision(&self) -> PacingDecision {
        let RateDecision { rate_bytes_per_s, lanes, unpaced_lanes, congestion, .. } = self.control.decision();
        let busy = self.lanes.values().map(|lanes| lanes.busy).sum();
        let spare = self.lanes.values().map(|lanes| lanes.spare_thousandths).sum();
        let paced = rate_bytes_per_s.map(|rate| ((rate as f64 / lanes_in_use(busy, spare)) as u64).max(1));
        let peak = self.bottleneck_rate().or(rate_bytes_per_s).or(self.backlogged_peak.max());
        let bdp = |rate: u64| u128::from(rate) * u128::from(self.rtt_min_ns) / 1_000_000_000;
        // Before any rate is measured, assume one piece per lane.
        let first = u128::from(lanes.unwrap_or(0)) * u128::from(SLICE_BYTES);
        let window = peak.map_or(first, bdp);
        PacingDecision {
            flows: Vec::new(),
            steady_bytes_per_s: self.bottleneck_rate().and(rate_bytes_per_s),
            stripe_bytes_per_s: paced,
            lanes,
            // Under a limit for each lane, the operator expects all of them to send.
            unpaced_lanes: unpaced_lanes.filter(|_| self.limits.lane.is_none()),
            congestion,
            is_long: self.rtt_min_ns >= LONG_RTT_NS,
            peak_bytes_per_s: peak,
            bottleneck_bytes_per_s: self.bottleneck_rate(),
            window_bytes: u64::try_from(window).unwrap_or(u64::MAX),
            interval_ns: self.control.interval_ns(),
            status: None,
            change: None,
        }
    }
}

fn clamped(value: u64) -> u32 {
    u32::try_from(value).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests;
