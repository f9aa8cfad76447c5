//! A simulated sender: one plain connection, or the lanes of a path. For a path, it does what the dataplane does: it
//! samples the lanes, feeds the rate controller, and applies its decisions.
use dwcp_abi::ipc::Fairness;
use dwcp_engine::{
    Congestion, Demand, LaneCongestion, PathConfig, PathSample, RateController, RateDecision, lanes_in_use,
    spare_thousandths,
};

use crate::lane::{Counters, Lane, SEGMENT_BYTES};

/// What sends over the link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sender {
    /// One plain TCP connection.
    Tcp(Congestion),
    /// DWCP's lanes under its rate controller.
    Dwcp(Fairness),
}

/// What a sender has done in some period.
#[derive(Debug, Default, Clone)]
pub struct Totals {
    /// The payload that was acknowledged.
    pub delivered_bytes: u64,
    /// The payload that was sent, including retransmissions.
    pub sent_bytes: u64,
    /// The payload that was retransmitted.
    pub resent_bytes: u64,
    /// The RTT in seconds, sampled at equal distances.
    pub rtts: Vec<f64>,
}

impl Totals {
    /// The fraction of the sent bytes that were retransmissions.
    #[must_use]
    pub fn resent_share(&self) -> f64 {
        self.resent_bytes as f64 / self.sent_bytes.max(1) as f64
    }

    /// The RTT in seconds that this fraction of the samples does not exceed.
    #[must_use]
    pub fn rtt_quantile(&self, fraction: f64) -> f64 {
        let mut sorted = self.rtts.clone();
        sorted.sort_by(f64::total_cmp);
        sorted.get((sorted.len().saturating_sub(1) as f64 * fraction) as usize).copied().unwrap_or(0.0)
    }
}

#[derive(Debug)]
pub(crate) struct Flow {
    pub(crate) lanes: Vec<Lane>,
    /// The lanes from this index on get no more data.
    pub(crate) active: usize,
    pub(crate) path: Option<Path>,
    /// The segments per second that the application supplies, and those that it has ready.
    pub(crate) demand: f64,
    pub(crate) available: f64,
    pub(crate) latest_rtt: f64,
    reported: Counters,
}

/// The rate control of a flow.
#[derive(Debug)]
pub(crate) struct Path {
    pub(crate) control: RateController,
    congestion: Vec<LaneCongestion>,
    sampled_ns: u64,
    sampled: Counters,
}

impl Flow {
    pub(crate) fn new(sender: Sender, rtt: f64, now_ns: u64) -> Self {
        let (lanes, path) = match sender {
            Sender::Tcp(congestion) => (vec![Lane::new(congestion, rtt, seconds(now_ns) + rtt)], None),
            Sender::Dwcp(fairness) => {
                let mut control = RateController::default();
                control.set_fairness(fairness);
                control.set_initial_rtt((rtt * 1e9) as u64);
                let sampled = Counters::default();
                (Vec::new(), Some(Path { control, congestion: Vec::new(), sampled_ns: now_ns, sampled }))
            }
        };
        let mut flow = Self {
            active: lanes.len(),
            lanes,
            path,
            demand: f64::INFINITY,
            available: 0.0,
            latest_rtt: rtt,
            reported: Counters::default(),
        };
        flow.apply(rtt, now_ns);
        flow
    }

    /// Adds what the lanes have done since the last call to `totals`.
    pub(crate) fn report(&mut self, totals: &mut Totals) {
        let now = self.counters();
        let before = std::mem::replace(&mut self.reported, now);
        totals.delivered_bytes += (now.delivered - before.delivered) * SEGMENT_BYTES;
        totals.sent_bytes += (now.sent - before.sent) * SEGMENT_BYTES;
        totals.resent_bytes += (now.resent - before.resent) * SEGMENT_BYTES;
    }

    /// Runs the rate controller if a sample is due.
    pub(crate) fn control(&mut self, now_ns: u64) {
        if self.path.as_ref().is_none_or(|path| now_ns < path.sampled_ns + path.control.interval_ns()) {
            return;
        }
        let counters = self.counters();
        let Some(path) = &mut self.path else { return };
        let before = std::mem::replace(&mut path.sampled, counters);
        let in_flight: u64 = self.lanes.iter().map(Lane::in_flight).sum();
        let weighted_rtt: f64 = self.lanes.iter().map(|lane| lane.srtt * lane.in_flight() as f64).sum();
        let rtt_min = self.lanes.iter().map(|lane| lane.rtt_min).fold(f64::MAX, f64::min);
        let has_sent = counters.sent > 0;
        let is_backlogged = has_sent && self.available >= self.active as f64;
        path.control.handle(&PathSample {
            interval_ns: now_ns - std::mem::replace(&mut path.sampled_ns, now_ns),
            delivered_bytes: (counters.delivered - before.delivered) * SEGMENT_BYTES,
            sent_bytes: (counters.sent - before.sent) * SEGMENT_BYTES,
            resent_bytes: (counters.resent - before.resent) * SEGMENT_BYTES,
            in_flight_bytes: in_flight * SEGMENT_BYTES,
            segment_bytes: SEGMENT_BYTES as u32,
            busy_lanes: if is_backlogged { self.active as u16 } else { 0 },
            rtt_ns: ((weighted_rtt / in_flight.max(1) as f64).max(rtt_min) * 1e9) as u64,
            rtt_min_ns: (rtt_min * 1e9) as u64,
            demand: if is_backlogged { Demand::Backlogged } else { Demand::AppLimited },
        });
        self.apply(rtt_min, now_ns);
    }

    fn apply(&mut self, rtt: f64, now_ns: u64) {
        let Some(path) = &mut self.path else { return };
        let RateDecision { rate_bytes_per_s, capacity_bytes_per_s, lanes, unpaced_lanes, congestion, .. } =
            path.control.decision();
        self.active = lanes.or(unpaced_lanes).unwrap_or(PathConfig::default().lanes_min).into();
        let now = seconds(now_ns);
        while self.lanes.len() < self.active {
            let ready = now + HANDSHAKE_RTTS * rtt + HANDSHAKE_CPU * self.lanes.len() as f64;
            self.lanes.push(Lane::new(Congestion::Bbr, rtt, ready));
            path.congestion.push(LaneCongestion::new(now_ns));
        }
        let lanes = &mut self.lanes[..self.active];
        let unused = lanes.iter().map(spare).sum();
        let shares = lanes_in_use(self.active as u16, unused);
        let share = rate_bytes_per_s.map_or(f64::MAX, |rate| rate as f64 / SEGMENT_BYTES as f64 / shares);
        for (number, (lane, selection)) in (0..).zip(lanes.iter_mut().zip(&mut path.congestion)) {
            if selection.select(congestion, capacity_bytes_per_s.map(|_| number), now_ns).is_some() {
                lane.restart(congestion, now);
            }
            lane.set_rate_max(share);
        }
    }

    fn counters(&self) -> Counters {
        self.lanes.iter().fold(Counters::default(), |sum, lane| Counters {
            sent: sum.sent + lane.counters.sent,
            resent: sum.resent + lane.counters.resent,
            delivered: sum.delivered + lane.counters.delivered,
        })
    }
}

fn spare(lane: &Lane) -> u32 {
    let bytes = |segments: f64| (segments * SEGMENT_BYTES as f64) as u64;
    if lane.rate_max < f64::MAX {
        spare_thousandths(bytes(lane.window_rate()), bytes(lane.rate_max))
    } else {
        0
    }
}

pub(crate) fn seconds(time_ns: u64) -> f64 {
    time_ns as f64 / 1e9
}

/// TCP, TLS and DWCP's own handshake.
const HANDSHAKE_RTTS: f64 = 3.0;
/// The seconds by which each lane starts later than the one before.
const HANDSHAKE_CPU: f64 = 0.001;
