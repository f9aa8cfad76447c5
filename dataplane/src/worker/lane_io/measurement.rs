//! Measures a worker's lanes on one path for [`crate::pacing`]: all of them together, and those of each flow.
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use dwcp_engine::{JobWait, PathId, spare_thousandths};

use super::lane::{Lane, LaneTable};
use super::socket::{Sample, rtt_min_us};
use crate::network::tcp_control::in_flight_bytes;
use crate::pacing::{FlowId, FlowMeasurement, Measurement, Starvation};
use crate::worker::context::Context;

pub(super) struct PathMeasurement {
    pub(super) path: Measurement,
    /// The flow of jobs, even if it has no lane, and then those of parts.
    pub(super) flows: Vec<FlowMeasurement>,
    /// The bytes that the lanes of jobs have delivered and received.
    pub(super) job_bytes: u64,
}

/// A flow while its lanes are measured.
struct Flow {
    measured: FlowMeasurement,
    starved: Starvation,
}

/// Samples the sockets of a path's lanes.
pub(super) fn measure(cx: &mut Context, lanes: &mut LaneTable, id: PathId) -> PathMeasurement {
    let peer = id.peer;
    let write_timeout = Duration::from_millis(u64::from(cx.node.config().transport.write_timeout_ms));
    let jobs = FlowMeasurement { weight: cx.engine.sending_weight(peer), ..FlowMeasurement::default() };
    let mut flows = vec![Flow { measured: jobs, starved: Starvation::new(cx.engine.job_wait(peer)) }];
    let mut path = Measurement::default();
    let mut job_bytes = 0;
    let mut weighted_rtt_ns = 0;
    let mut weight = 0;
    for lane in lanes.of_path_mut(id).filter(|lane| !lane.is_closing) {
        let Some(sample) = lane.socket.sample(&cx.proactor, write_timeout) else { continue };
        let has_work = lane.on_sample(&sample, cx.now);
        add_counters(&mut path, &sample);
        if lane.pieces.is_none() {
            job_bytes += sample.increase.arrived_bytes + sample.increase.received_bytes;
        }
        let Some(flow) = flow_of(&mut flows, lane) else { continue };
        flow.add(cx, lane, &sample, has_work);
        // An RDMA lane's idle TCP connection does not measure its path.
        if has_work && !lane.socket.is_rdma() {
            let lane_weight = u128::from(sample.increase.arrived_bytes) + 1;
            weighted_rtt_ns += u128::from(sample.stats.rtt_us) * 1000 * lane_weight;
            weight += lane_weight;
        }
    }
    path.rtt_ns = (weighted_rtt_ns / weight.max(1)) as u64;
    let has_backlog = flows.iter().any(Flow::is_mostly_busy);
    for flow in &flows {
        path.busy += flow.measured.busy;
        path.sharing += flow.measured.sharing;
        path.spare_thousandths += flow.measured.spare_thousandths;
        // The idle lanes of one flow must not hide the backlog of another.
        if flow.is_mostly_busy() || !has_backlog {
            path.starved.add(&flow.starved);
        }
    }
    path.job_limited =
        cx.engine.waits_for_rates(peer) && flows[1..].iter().all(|flow| flow.measured.sharing == 0);
    PathMeasurement { path, flows: flows.iter().map(|flow| flow.measured).collect(), job_bytes }
}

fn add_counters(path: &mut Measurement, sample: &Sample) {
    let Sample { stats, increase, .. } = sample;
    path.delivered_bytes += increase.arrived_bytes;
    path.sent_bytes += increase.sent_bytes;
    path.resent_bytes += increase.resent_bytes;
    path.in_flight_bytes += in_flight_bytes(stats);
    path.segment_bytes = path.segment_bytes.max(stats.segment_bytes);
    path.busy_us += increase.busy_us;
    path.receiver_us += increase.receiver_us;
    path.buffer_us += increase.buffer_us;
    path.established += 1;
    let minima = [path.rtt_min_ns, u64::from(rtt_min_us(stats)) * 1000];
    path.rtt_min_ns = minima.into_iter().filter(|&rtt_ns| rtt_ns > 0).min().unwrap_or(0);
}

/// The flow that a lane belongs to. It is added to `flows` if it is new.
fn flow_of<'a>(flows: &'a mut Vec<Flow>, lane: &Lane) -> Option<&'a mut Flow> {
    let id = lane.flow()?;
    if let Some(share) = lane.pieces.as_ref().and_then(|pieces| pieces.share)
        && flows.iter().all(|flow| flow.measured.id != id)
    {
        let measured =
            FlowMeasurement { id, weight: share.weight.into(), cap: share.cap, ..Default::default() };
        flows.push(Flow { measured, starved: Starvation::new(JobWait::Nothing) });
    }
    flows.iter_mut().find(|flow| flow.measured.id == id)
}

impl Flow {
    fn is_mostly_busy(&self) -> bool {
        u32::from(self.measured.busy) >= self.starved.lanes().max(1)
    }

    fn add(&mut self, cx: &Context, lane: &Lane, sample: &Sample, has_work: bool) {
        let measured = &mut self.measured;
        measured.delivered_bytes += sample.increase.arrived_bytes + sample.rdma_sent_bytes;
        measured.established += 1;
        measured.sharing += u16::from(lane.share_rounds > 0);
        if !has_work {
            let wait = lane
                .pieces
                .as_ref()
                .map_or_else(|| cx.engine.lane_wait(lane.info.id), |pieces| pieces.wait());
            let mut starved = Starvation::NONE;
            starved.count(wait);
            measured.starved += starved.lanes() as u16;
            if !lane.socket.is_rdma() {
                self.starved.add(&starved);
            }
            return;
        }
        if lane.socket.is_rdma() {
            measured.backlogged += 1;
            return;
        }
        let spare =
            lane.socket.rate().map_or(0, |rate| spare_thousandths(lane.socket.window_bytes_per_s(), rate));
        measured.busy += 1;
        measured.spare_thousandths += spare;
        // A higher rate does not help a lane that waits for the receive window or for its congestion window.
        if 2 * sample.increase.receiver_us > sample.increase.busy_us || spare > SPARE_THOUSANDTHS_MAX {
            measured.starved += 1;
        } else {
            measured.backlogged += 1;
        }
    }
}

impl Lane {
    /// The flow whose data the lane sends. It is `None` for a swarm lane that only pulls.
    pub(super) fn flow(&self) -> Option<FlowId> {
        match &self.pieces {
            None => Some(FlowId::Jobs),
            Some(pieces) => pieces.share.map(|share| FlowId::Part(share.part)),
        }
    }

    /// Updates the lane's timers and share from a sample. Returns whether it has data to send.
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
        let mut has_work = self.sending.is_some() || sample.stats.unsent_bytes > 0 && !self.socket.is_rdma();
        if let Some(pieces) = &self.pieces {
            pieces.counters.rtt_min_us.store(rtt_min_us(&sample.stats), Relaxed);
            pieces.counters.is_blocked.store(has_work, Relaxed);
            has_work |= pieces.is_throttled();
        }
        self.share_rounds = if has_work { SHARE_ROUNDS } else { self.share_rounds.saturating_sub(1) };
        has_work
    }
}

/// An idle lane keeps its share for this many measurements, to bridge the gap between tasks.
const SHARE_ROUNDS: u8 = 2;
/// A lane whose window cannot carry half of its rate is window-limited.
const SPARE_THOUSANDTHS_MAX: u32 = 500;
