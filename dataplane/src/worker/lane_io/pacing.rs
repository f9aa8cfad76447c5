//! Paces a worker's lanes. It reports their TCP statistics to [`crate::pacing`], applies the resulting rates, and
//! passes the estimate of each path to the engine, the codec and control. RDMA lanes are paced to the configured limit
//! only, because TCP does not measure their path.
use std::collections::HashMap;
use std::sync::PoisonError;
use std::time::{Duration, Instant};

use dwcp_abi::ipc::CONGESTION_AUTO;
use dwcp_engine::{Input, PeerId};
use dwcp_hde::PathEstimate;

use super::lane::{Lane, LaneTable};
use super::socket::Sample;
use crate::pacing::{Measurement, PacingDecision, PathLimits, Starvation};
use crate::tcp_control::spare_thousandths;
use crate::worker::codec::CodecPolicy;
use crate::worker::context::Context;

/// Schedules the measurements of a worker's lanes.
pub(super) struct Pacer {
    next: Instant,
    peers: HashMap<PeerId, PeerState>,
}

#[derive(Default)]
struct PeerState {
    /// Bytes exchanged since the last liveness signal to the engine.
    exchanged_bytes: u64,
    is_long_path: bool,
}

impl Pacer {
    pub(super) fn new(now: Instant) -> Self {
        Self { next: now, peers: HashMap::new() }
    }

    /// When the next measurement is due.
    pub(super) const fn next(&self) -> Instant {
        self.next
    }

    /// Makes the next measurement due no later than `deadline`.
    pub(super) fn schedule(&mut self, deadline: Instant) {
        self.next = self.next.min(deadline);
    }

    /// Handles a task that is about to be sent. If the lane was idle, rates are redivided shortly after, once the other
    /// lanes have started too.
    pub(super) fn on_task(&mut self, lane: &Lane, now: Instant) {
        // On a short path, only a configured limit is divided.
        if lane.share_rounds == 0 && (lane.socket.rate().is_some() || self.is_long_path(lane.info.peer)) {
            self.schedule(now + START_DELAY);
        }
    }

    /// Handles a task that was sent. If it was the last task of its lane, the lane's share goes to the lanes that are
    /// still sending, because the job waits for the slowest lane. If no lane is sending, the job is app-limited and
    /// there is nothing to divide.
    pub(super) fn on_task_sent(&mut self, cx: &Context, lanes: &LaneTable, peer: PeerId) {
        let is_ending = !cx.engine.has_more_for(peer)
            && self.is_long_path(peer)
            && lanes.of_peer(peer).any(|lane| lane.sending.is_some());
        if is_ending {
            self.schedule(cx.now + FINISH_DELAY);
        }
    }

    /// Measures all lanes and sets their rates.
    pub(super) fn pace(&mut self, cx: &mut Context, lanes: &mut LaneTable, policy: &mut CodecPolicy) {
        let mut peers: Vec<PeerId> = lanes.all().map(|lane| lane.info.peer).collect();
        peers.sort_unstable();
        peers.dedup();
        let interval = peers.into_iter().map(|peer| self.pace_peer(cx, lanes, policy, peer)).min();
        self.next = cx.now + interval.unwrap_or(IDLE_INTERVAL);
    }

    /// Measures and paces the lanes to a peer. Returns the time until the next measurement.
    pub(super) fn pace_peer(
        &mut self,
        cx: &mut Context,
        lanes: &mut LaneTable,
        policy: &mut CodecPolicy,
        peer: PeerId,
    ) -> Duration {
        let (measured, received_bytes) = measure(cx, lanes, peer);
        let state = self.peers.entry(peer).or_default();
        state.exchanged_bytes += measured.delivered_bytes + received_bytes;
        if state.exchanged_bytes >= ALIVE_BYTES {
            state.exchanged_bytes = 0;
            cx.input(Input::Alive { peer });
        }
        let (name, config) = (cx.node.peer_name(peer), cx.node.config());
        let limits = config.path_limits(&name);
        let mut paths = cx.node.paths.lock().unwrap_or_else(PoisonError::into_inner);
        paths.set_fairness(peer, config.transport.fairness);
        let decision = paths.report(peer, cx.worker, &measured, &limits, cx.now);
        drop(paths);
        state.is_long_path = decision.is_long;
        if let Some(status) = &decision.status {
            let congestion = congestion_in_use(cx, lanes, peer);
            cx.control.path(&status.to_event(&name.0, congestion.as_bytes()));
        }

        report_path_rate(cx, peer, &limits, decision.bottleneck_bytes_per_s, measured.rtt_min_ns);
        let bytes_per_s = decision.rates(false).of(true).filter(|_| limits.has_rate_limit());
        cx.input(Input::LaneRate { peer, bytes_per_s });
        let estimate = PathEstimate {
            is_long: decision.is_long,
            bytes_per_s: capped(decision.peak_bytes_per_s, &limits),
            limit_bytes_per_s: capped(decision.bottleneck_bytes_per_s, &limits),
            at_home: cx.engine.sends_at_home(peer),
        };
        policy.set_path(peer, estimate);
        let worthwhile =
            config.transport.deltas && policy.delta_may_be_worthwhile(peer, cx.node.worker_count());
        cx.input(Input::Deltas { peer, worthwhile });
        if let Some(lanes) = decision.lanes {
            let window_bytes =
                if cx.node.accepts_speculative_chunks(peer) { decision.window_bytes } else { 0 };
            cx.input(Input::PathLanes { peer, lanes, window_bytes });
        }

        let selects_congestion = config.transport.congestion == CONGESTION_AUTO;
        let limits_unsent = decision.is_long || limits.has_rate_limit() || lanes.of_peer(peer).count() > 1;
        for lane in lanes.of_peer_mut(peer) {
            lane.apply_rate(cx, &decision);
            if selects_congestion {
                lane.socket.select_congestion(cx, lane.info.id, &decision, lane.share_rounds > 0);
            }
            lane.socket.limit_unsent(&cx.proactor, limits_unsent);
        }
        if let Some(change) = &decision.change {
            // Query the kernel, because it may have refused the selected algorithm.
            let congestion =
                if selects_congestion { congestion_in_use(cx, lanes, peer) } else { String::new() };
            cx.control.decision(&change.event(&name.0, &congestion));
        }
        let interval = Duration::from_nanos(decision.interval_ns);
        if limits.has_rate_limit() { interval.min(LIMITED_INTERVAL) } else { interval }
    }

    fn is_long_path(&self, peer: PeerId) -> bool {
        self.peers.get(&peer).is_some_and(|state| state.is_long_path)
    }
}

impl Lane {
    fn apply_rate(&mut self, cx: &mut Context, decision: &PacingDecision) {
        let rate = decision.rates(self.socket.is_rdma()).of(self.share_rounds > 0);
        self.socket.set_rate(&mut cx.proactor, rate);
    }

    /// Updates the lane's timers and share from a sample. Returns whether its TCP connection has data to send.
    fn on_sample(&mut self, sample: &Sample, now: Instant) -> bool {
        // Count partial progress, because one operation can be a whole frame, which takes minutes on a slow lane.
        if sample.increase.received_bytes > 0 {
            self.last_received = now;
        }
        if sample.increase.arrived_bytes > 0
            && let Some(sending) = &mut self.sending
        {
            sending.last_progress = now;
        }
        // An RDMA lane's idle TCP connection does not measure its path.
        let is_busy = (sample.stats.unsent_bytes > 0 || self.sending.is_some()) && !self.socket.is_rdma();
        let has_work = is_busy || self.sending.is_some();
        self.share_rounds = if has_work { SHARE_ROUNDS } else { self.share_rounds.saturating_sub(1) };
        is_busy
    }
}

/// Gives the engine a peer's configured rate, before anything is measured.
pub(super) fn report_configured_rate(cx: &mut Context, peer: PeerId) {
    let limits = cx.node.config().path_limits(&cx.node.peer_name(peer));
    report_path_rate(cx, peer, &limits, None, 0);
}

/// Gives the engine the path's RTT and the total rate for a peer, as configured or measured.
fn report_path_rate(
    cx: &mut Context,
    peer: PeerId,
    limits: &PathLimits,
    bottleneck: Option<u64>,
    rtt_ns: u64,
) {
    // With a per-lane limit, a few lanes cannot reach the total.
    let bytes_per_s =
        capped(bottleneck, limits).filter(|&total| limits.lane.is_none_or(|lane| lane >= total));
    cx.input(Input::PathRate { peer, bytes_per_s, rtt_ns });
}

/// The lowest of a measured rate and the configured limits for the node and the peer.
fn capped(bytes_per_s: Option<u64>, limits: &PathLimits) -> Option<u64> {
    bytes_per_s.into_iter().chain(limits.total).chain(limits.peer).min()
}

/// The kernel's name of the congestion control on a lane to the peer; empty if unknown.
fn congestion_in_use(cx: &Context, lanes: &LaneTable, peer: PeerId) -> String {
    let lane = lanes.of_peer(peer).find(|lane| !lane.socket.is_rdma() && !lane.is_closing);
    lane.and_then(|lane| lane.socket.congestion_in_use(&cx.proactor)).unwrap_or_default()
}

/// Returns the measurement of a peer's lanes, and the bytes received on them.
fn measure(cx: &Context, lanes: &mut LaneTable, peer: PeerId) -> (Measurement, u64) {
    let write_timeout = Duration::from_millis(u64::from(cx.node.config().transport.write_timeout_ms));
    let starved = Starvation::new(cx.engine.job_wait(peer));
    let (mut measured, mut received_bytes) = (Measurement { starved, ..Measurement::default() }, 0);
    let (mut weighted_rtt_ns, mut weight) = (0u128, 0u128);
    for lane in lanes.of_peer_mut(peer).filter(|lane| !lane.is_closing) {
        let Some(sample) = lane.socket.sample(&cx.proactor, write_timeout) else { continue };
        let is_busy = lane.on_sample(&sample, cx.now);
        let Sample { stats, increase } = sample;
        measured.delivered_bytes += increase.arrived_bytes;
        measured.sent_bytes += increase.sent_bytes;
        measured.resent_bytes += increase.resent_bytes;
        measured.busy_us += increase.busy_us;
        measured.receiver_us += increase.receiver_us;
        measured.buffer_us += increase.buffer_us;
        received_bytes += increase.received_bytes;
        if stats.rtt_min_us != u32::MAX && stats.rtt_min_us > 0 {
            let (rtt_min_ns, so_far) = (u64::from(stats.rtt_min_us) * 1000, measured.rtt_min_ns);
            measured.rtt_min_ns = if so_far == 0 { rtt_min_ns } else { so_far.min(rtt_min_ns) };
        }
        measured.established += 1;
        measured.sharing += u16::from(lane.share_rounds > 0);
        if is_busy {
            measured.busy += 1;
            measured.spare_thousandths +=
                lane.socket.rate().map_or(0, |rate| spare_thousandths(&stats, rate));
            let lane_weight = u128::from(increase.arrived_bytes) + 1;
            weighted_rtt_ns += u128::from(stats.rtt_us) * 1000 * lane_weight;
            weight += lane_weight;
        } else if !lane.socket.is_rdma() {
            measured.starved.count(cx.engine.lane_wait(lane.info.id));
        }
    }
    measured.rtt_ns = (weighted_rtt_ns / weight.max(1)) as u64;
    measured.job_limited = cx.engine.waits_for_rates(peer);
    (measured, received_bytes)
}

/// Measurement interval while there are no lanes.
const IDLE_INTERVAL: Duration = Duration::from_millis(500);
/// Longest measurement interval under a rate limit, so that unused share is soon redistributed.
const LIMITED_INTERVAL: Duration = Duration::from_millis(100);
/// Time for a job's lanes to get their first tasks: reading and sealing sixteen chunks.
const START_DELAY: Duration = Duration::from_millis(5);
/// Delay before the rates of finished lanes are redistributed.
const FINISH_DELAY: Duration = Duration::from_millis(10);
/// An idle lane keeps its share for this many measurements, to bridge the gap between tasks.
const SHARE_ROUNDS: u8 = 2;
/// Exchanging this many bytes proves that a peer is alive. It far exceeds the size of this node's probes, which even
/// the kernel of a hung peer acknowledges.
const ALIVE_BYTES: u64 = 16 * 1024;
