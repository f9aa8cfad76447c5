//! Paces a worker's lanes. It reports their TCP statistics to [`crate::pacing`], applies the resulting rates, and
//! passes the estimate of each path to the engine, the codec and control. RDMA lanes do not follow the rate
//! controller, because TCP does not measure their path.
use std::collections::HashMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use dwcp_abi::ipc::{CONGESTION_AUTO, PathStats};
use dwcp_compression::PathEstimate;
use dwcp_engine::{BURST_BYTES_PER_S, Input, PathId, PathRole, PathUse};

use super::attached::AttachedPath;
use super::enforcement::Enforcement;
use super::lane::{Lane, LaneTable};
use super::measurement::{PathMeasurement, measure};
use super::socket::UNSENT_BYTES;
use crate::pacing::{FlowId, FlowRates, PacingDecision, PathLimits, Standing};
use crate::worker::codec::CodecPolicy;
use crate::worker::context::Context;

/// Schedules the measurements of a worker's lanes.
pub(super) struct Pacer {
    next: Instant,
    /// When all paths are measured, even if they are not due.
    requested: Option<Instant>,
    paths: HashMap<PathId, PathState>,
    attached: AttachedPath,
}

#[derive(Default)]
struct PathState {
    /// When the next measurement is due; `None` before the first.
    due: Option<Instant>,
    /// Bytes exchanged since the last liveness signal to the engine.
    exchanged_bytes: u64,
    is_long_path: bool,
    target_lanes: Option<u16>,
    outruns_encoder: bool,
    /// Whether only parts were sending at the last measurement, and each at its cap.
    is_capped: bool,
    enforcement: Enforcement,
}

impl Pacer {
    pub(super) fn new(now: Instant) -> Self {
        Self { next: now, requested: None, paths: HashMap::new(), attached: AttachedPath::default() }
    }

    /// When the next measurement is due.
    pub(super) const fn next(&self) -> Instant {
        self.next
    }

    /// Has all paths measured no later than `deadline`.
    pub(super) fn schedule(&mut self, deadline: Instant) {
        self.requested = Some(self.requested.map_or(deadline, |requested| requested.min(deadline)));
        self.next = self.next.min(deadline);
    }

    /// Handles a task that is about to be sent. If the lane was idle, rates are redivided shortly after, once the other
    /// lanes have started too.
    pub(super) fn on_task(&mut self, lane: &Lane, now: Instant) {
        // On a short path, only a lane that has a rate has a share.
        if lane.share_rounds == 0 && (lane.socket.rate().is_some() || self.is_long_path(lane.path())) {
            self.schedule(now + START_DELAY);
        }
    }

    /// Handles a lane that has sent its last task or piece. Its share goes to the lanes that are still sending, because
    /// the receiver waits for the slowest lane. If no lane is sending, there is nothing to divide.
    pub(super) fn on_last_task_sent(&mut self, lanes: &LaneTable, path: PathId, now: Instant) {
        if self.is_long_path(path) && lanes.of_path(path).any(|lane| lane.sending.is_some()) {
            self.schedule(now + FINISH_DELAY);
        }
    }

    /// Measures the lanes of the paths that are due, and sets their rates.
    pub(super) fn pace(&mut self, cx: &mut Context, lanes: &mut LaneTable, policy: &mut CodecPolicy) {
        // A path whose last lane has closed is measured once more, so that its flows give up their shares.
        let known = self.paths.keys().copied();
        let mut paths: Vec<PathId> = lanes.all().map(Lane::path).chain(known).collect();
        paths.sort_unstable();
        paths.dedup();
        let horizon = cx.now + TIMER_SLACK;
        let is_requested = self.requested.take_if(|requested| *requested <= horizon).is_some();
        for path in paths {
            let due = self.paths.get(&path).and_then(|state| state.due);
            if !is_requested && due.is_some_and(|due| due > horizon) {
                continue;
            }
            let interval = self.pace_path(cx, lanes, policy, path);
            if lanes.of_path(path).next().is_some() {
                self.paths.entry(path).or_default().due = Some(cx.now + interval);
            } else {
                self.paths.remove(&path);
            }
        }
        let deadlines = self.paths.values().filter_map(|state| state.due).chain(self.requested);
        self.next = deadlines.min().unwrap_or(cx.now + IDLE_INTERVAL);
    }

    /// Measures and paces the lanes of a path. Returns the time until the next measurement.
    pub(super) fn pace_path(
        &mut self,
        cx: &mut Context,
        lanes: &mut LaneTable,
        policy: &mut CodecPolicy,
        path: PathId,
    ) -> Duration {
        let peer = path.peer;
        if lanes.of_path(path).any(|lane| lane.is_attached) {
            return self.attached.report(cx, lanes, policy, path);
        }
        // The rate controller of a path that has failed or was removed must not come back.
        if lanes.of_path(path).all(|lane| lane.is_closing) && !cx.node.pacing().contains(path) {
            return IDLE_INTERVAL;
        }
        let PathMeasurement { path: mut measured, flows, job_bytes } = measure(cx, lanes, path);
        // Rates need the time of the sample, and this iteration of the loop may have begun much earlier.
        let sampled = Instant::now();
        let state = self.paths.entry(path).or_default();
        measured.job_limited |= state.is_capped;
        state.outruns_encoder |= measured.outruns_encoder();
        state.exchanged_bytes += job_bytes;
        if state.exchanged_bytes >= ALIVE_BYTES {
            state.exchanged_bytes = 0;
            cx.input(Input::Alive { peer });
        }
        let (name, config) = (cx.node.peer_name(peer), cx.node.config());
        let limits = cx.node.path_limits(path);
        let is_held = lanes.is_held(path);
        let mut pacing = cx.node.pacing();
        pacing.set_fairness(path, config.transport.fairness, cx.now);
        let mut decision = pacing.report(path, cx.worker, &measured, &flows, &limits, sampled);
        let standing = pacing.standing(path, is_held, cx.now);
        drop(pacing);
        // The loopback interface has no buffer to overflow, and TCP does not measure the path of a queue pair.
        if lanes.of_path(path).any(|lane| lane.info.is_loopback || lane.socket.is_rdma()) {
            decision.unpaced_lanes = None;
        }
        if std::mem::replace(&mut state.target_lanes, decision.lanes) != decision.lanes {
            cx.node.paths.with(|table, _| table.set_target_lanes(path, decision.lanes));
        }
        state.is_long_path = decision.is_long;
        let sending = || flows.iter().filter(|flow| flow.sharing > 0).map(|flow| decision.flow(flow.id));
        state.is_capped = sending().next().is_some() && sending().all(|flow| flow.is_capped);
        let is_paced_by_ebpf = state.enforcement.update(cx, lanes, path, &decision, &limits);
        if let Some(status) = &decision.status {
            let congestion = congestion_in_use(cx, lanes, path);
            cx.control
                .path(&PathStats { is_paced_by_ebpf, ..status.to_event(&name.0, congestion.as_bytes()) });
        }

        if decision.lanes.is_none() {
            cx.input(Input::UnpacedLanes { path, lanes: decision.unpaced_lanes });
        }
        let jobs = decision.flow(FlowId::Jobs);
        let available = decision.bottleneck_bytes_per_s.into_iter().chain(jobs.bytes_per_s).min();
        report_path_rate(cx, path, &limits, available, measured.rtt_min_ns);
        // A short path has a rate only while it is capped, which slows its lanes as suddenly as a new limit does.
        let is_limit = limits.has_rate_limit() || jobs.bytes_per_s.is_some() || decision.lanes.is_none();
        let bytes_per_s = if is_limit { jobs.tcp.of(true) } else { None };
        cx.input(Input::LaneRate { path, bytes_per_s });
        let estimate = PathEstimate {
            is_long: decision.is_long,
            seems_fast: lanes.of_path(path).any(|lane| lane.info.is_loopback),
            // A job with its own rate limit gains nothing from a fast path.
            outruns_encoder: state.outruns_encoder && !measured.job_limited,
            bytes_per_s: of_all_paths(decision.peak_bytes_per_s, &standing, &limits),
            limit_bytes_per_s: of_all_paths(decision.bottleneck_bytes_per_s, &standing, &limits),
            at_home: cx.engine.sends_at_home(peer),
        };
        // Data is encoded before it is known which path takes it.
        if standing.is_fastest {
            policy.set_path(peer, estimate);
        }
        let worthwhile =
            config.transport.deltas && policy.delta_may_be_worthwhile(peer, cx.node.worker_count());
        cx.input(Input::Deltas { peer, worthwhile });
        if let Some(lanes) = decision.lanes {
            cx.input(Input::PathLanes { path, lanes, window_bytes: decision.window_bytes });
        }
        let usage = PathUse {
            role: standing.role,
            bytes_per_s: standing.capacity_bytes_per_s.map(|rate| rate.min(jobs.bytes_per_s.unwrap_or(rate))),
            rtt_ns: measured.rtt_ns.max(measured.rtt_min_ns),
        };
        cx.input(Input::PathUse { path, usage });

        let selects_congestion = config.transport.congestion == CONGESTION_AUTO;
        let is_alone = lanes.of_path(path).count() == 1;
        for lane in lanes.of_path_mut(path) {
            lane.apply(cx, &decision, &limits, is_alone);
            lane.pieces
                .iter()
                .for_each(|pieces| pieces.counters.is_minor.store(standing.role == PathRole::Minor, Relaxed));
            if selects_congestion {
                lane.socket.select_congestion(cx, lane.info.id, &decision, lane.share_rounds > 0);
            }
        }
        if standing.is_fastest
            && let Some(change) = decision.change
        {
            // Query the kernel, because it may have refused the selected algorithm.
            let congestion =
                if selects_congestion { congestion_in_use(cx, lanes, path) } else { String::new() };
            cx.control.decision(&change.event(&name.0, &congestion));
        }
        let interval = Duration::from_nanos(decision.interval_ns);
        // The choice of the codec waits for a sign of the rate.
        let is_unknown =
            estimate.presumed_bytes_per_s().is_none() && measured.sent_bytes > 0 && !estimate.seems_fast;
        // The first flow is that of jobs, so any other is a part.
        if limits.has_rate_limit() || flows.len() > 1 || is_unknown {
            interval.min(LIMITED_INTERVAL)
        } else {
            interval
        }
    }

    fn is_long_path(&self, path: PathId) -> bool {
        self.paths.get(&path).is_some_and(|state| state.is_long_path)
    }
}

impl Lane {
    fn apply(&mut self, cx: &mut Context, decision: &PacingDecision, limits: &PathLimits, is_alone: bool) {
        // A lane that only pulls pieces sends too little to need pacing.
        let flow = self.flow().map(|id| decision.flow(id)).unwrap_or_default();
        let rates = if self.socket.is_rdma() { flow.rdma } else { flow.tcp };
        let mut rate = rates.of(self.share_rounds > 0);
        let mut unsent_bytes = (decision.is_long || rate.is_some() || !is_alone).then_some(UNSENT_BYTES);
        if let Some(pieces) = &mut self.pieces {
            let speed = rate.unwrap_or(u64::MAX).min(self.socket.window_bytes_per_s());
            unsent_bytes = Some(pieces.size_queue(speed));
            rate = pieces.set_rate(rate, decision.is_long, cx.now);
            let useful = useful_lanes(decision, &flow, limits);
            if pieces.counters.useful_lanes.swap(useful, Relaxed) < useful {
                cx.swarms.wake();
            }
        }
        self.socket.set_rate(&mut cx.proactor, rate);
        self.socket.limit_unsent(&cx.proactor, unsent_bytes);
    }
}

/// The number of lanes of one link that should carry pieces. Each must be fast enough to finish its piece soon.
fn useful_lanes(decision: &PacingDecision, flow: &FlowRates, limits: &PathLimits) -> u16 {
    let lane_bytes_per_s = if decision.is_long { LONG_PATH_LANE_BYTES_PER_S } else { BURST_BYTES_PER_S };
    let lane_bytes_per_s = limits.lane.map_or(lane_bytes_per_s, |limit| limit.clamp(1, lane_bytes_per_s));
    let of_rate = flow.bytes_per_s.map_or(u64::MAX, |rate| rate / lane_bytes_per_s);
    let of_path = decision.lanes.or(decision.unpaced_lanes).unwrap_or(limits.config.lanes_max);
    of_rate.min(of_path.into()).max(1) as u16
}

/// Gives the engine a path's configured rate, before anything is measured.
pub(super) fn report_configured_rate(cx: &mut Context, path: PathId) {
    let limits = cx.node.path_limits(path);
    report_path_rate(cx, path, &limits, None, 0);
}

/// Gives the engine the path's RTT and its total rate, as configured or measured.
fn report_path_rate(
    cx: &mut Context,
    path: PathId,
    limits: &PathLimits,
    bottleneck: Option<u64>,
    rtt_ns: u64,
) {
    // With a per-lane limit, a few lanes cannot reach the total.
    let bytes_per_s =
        capped(bottleneck, limits).filter(|&total| limits.lane.is_none_or(|lane| lane >= total));
    cx.input(Input::PathRate { path, bytes_per_s, rtt_ns });
}

/// The lowest of a measured rate and the configured limits for the node, the peer and the uplink.
fn capped(bytes_per_s: Option<u64>, limits: &PathLimits) -> Option<u64> {
    bytes_per_s.into_iter().chain(limits.total).chain(limits.peer).chain(limits.uplink_bytes_per_s()).min()
}

/// As [`capped`], with the rates of the peer's other paths added.
fn of_all_paths(bytes_per_s: Option<u64>, standing: &Standing, limits: &PathLimits) -> Option<u64> {
    let sum = capped(bytes_per_s, limits).map(|rate| rate + standing.others_bytes_per_s);
    capped(sum, &PathLimits { uplink: None, peer_uplink: None, ..*limits })
}

/// The kernel's name of the congestion control on a lane of the path; empty if unknown.
fn congestion_in_use(cx: &Context, lanes: &LaneTable, path: PathId) -> String {
    let lane = lanes.of_path(path).find(|lane| !lane.socket.is_rdma() && !lane.is_closing);
    lane.and_then(|lane| lane.socket.congestion_in_use(&cx.proactor)).unwrap_or_default()
}

/// Paths that are due within this time are measured together, which limits the wakeups of a worker with many paths.
const TIMER_SLACK: Duration = Duration::from_millis(2);
/// Measurement interval while there are no lanes.
const IDLE_INTERVAL: Duration = Duration::from_millis(500);
/// Longest measurement interval under a rate limit or with several flows, so that unused share is soon redistributed.
/// It also applies to a path without an estimate, whose codec depends on one.
const LIMITED_INTERVAL: Duration = Duration::from_millis(100);
/// Time for a job's lanes to get their first tasks: reading and sealing sixteen chunks.
const START_DELAY: Duration = Duration::from_millis(5);
/// Delay before the rates of finished lanes are redistributed.
const FINISH_DELAY: Duration = Duration::from_millis(10);
/// A lane that is planned for less would take seconds for a large piece.
const LONG_PATH_LANE_BYTES_PER_S: u64 = 256 << 10;
/// Exchanging this many bytes proves that a peer is alive. It far exceeds the size of this node's probes, which even
/// the kernel of a hung peer acknowledges.
const ALIVE_BYTES: u64 = 16 * 1024;
