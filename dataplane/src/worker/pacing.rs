//! Paces a worker's lanes. It reports each lane's TCP statistics to [`crate::pacing`], and applies the resulting rates
//! with SO_MAX_PACING_RATE, which needs neither capabilities nor `fq`. RDMA lanes are paced by the proactor to the
//! configured limit only, because TCP does not measure their path.
use std::time::Duration;

use dwcp_abi::ipc::CONGESTION_AUTO;
use dwcp_engine::{Input, LaneId, PeerId};
use dwcp_hde::PathEstimate;
use dwcp_sys::socket::{
    TcpStats, congestion_control, set_pacing_rate, set_unsent_bound, set_user_timeout, tcp_stats,
};

use super::Worker;
use super::lane_lifecycle::USER_TIMEOUT;
use crate::pacing::{Measurement, PathLimits};

/// Measurement interval while there are no lanes.
const IDLE_INTERVAL: Duration = Duration::from_millis(500);
/// Longest measurement interval under a rate limit, so that unused share is soon redistributed.
const LIMITED_INTERVAL: Duration = Duration::from_millis(100);
/// Time for a job's lanes to get their first tasks: reading and sealing sixteen chunks.
const START_DELAY: Duration = Duration::from_millis(5);
/// Delay before the rates of finished lanes are redistributed.
const FINISH_DELAY: Duration = Duration::from_millis(10);
/// Measurements for which an idle lane keeps its share, to bridge the gap between tasks.
const SHARES: u8 = 2;

/// Limit on a socket's unsent bytes, unless it is the only lane on a short path: 10 ms at 100 Mbit/s.
pub const UNSENT_BYTES: u32 = 128 * 1024;

/// Bytes that prove a peer alive. This far exceeds our own probes, which even a hung peer's kernel acknowledges.
const ALIVE_BYTES: u64 = 16 * 1024;

/// The last sample of a lane's TCP counters.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct TcpCounters {
    arrived_bytes: u64,
    sent_bytes: u64,
    resent_bytes: u64,
    received_bytes: u64,
    busy_us: u64,
    receiver_us: u64,
    buffer_us: u64,
}

impl TcpCounters {
    fn of(info: &TcpStats) -> Self {
        Self {
            arrived_bytes: info.arrived_bytes(),
            sent_bytes: info.sent_bytes,
            resent_bytes: info.resent_bytes,
            received_bytes: info.received_bytes,
            busy_us: info.busy_us,
            receiver_us: info.receiver_limited_us,
            buffer_us: info.buffer_limited_us,
        }
    }
}

/// TCP_USER_TIMEOUT also ends a connection whose peer advertises a zero window (tcp(7)). While the peer's window is the
/// limit, `transport.write_timeout` applies; otherwise a dead link is detected sooner.
fn user_timeout(before: &TcpCounters, now: &TcpCounters, write_timeout: Duration) -> Duration {
    if now.receiver_us > before.receiver_us { write_timeout.max(USER_TIMEOUT) } else { USER_TIMEOUT }
}

/// The fraction of its rate that a lane cannot use in the next RTT even if its window doubles, because it is new or has
/// had heavy loss.
fn spare_thousandths(info: &TcpStats, rate_bytes_per_s: u64) -> u32 {
    let window = f64::from(info.window_segments) * f64::from(info.segment_bytes);
    let most_bytes_per_s = 2.0 * window * 1e6 / f64::from(info.rtt_us.max(1));
    (1000.0 * (1.0 - most_bytes_per_s / rate_bytes_per_s as f64)).max(0.0) as u32
}

impl Worker {
    /// Handles an idle lane that starts sending. Rates are redivided shortly after, once the other lanes have started
    /// too.
    pub(super) fn lane_woke(&mut self, id: LaneId) {
        let Some(lane) = self.lanes.get(id).filter(|lane| lane.shares == 0) else { return };
        // On a short path, only a configured limit is divided.
        if lane.pacing.is_some()
            || self.path_estimates.get(&lane.peer).is_some_and(|estimate| estimate.is_long)
        {
            self.next_pace = self.next_pace.min(self.now + START_DELAY);
        }
    }

    /// Handles a lane that has sent its last task. Its share goes to the lanes that still send, because the job waits
    /// for the slowest. If none does, the job is app-limited and there is nothing to divide.
    pub(super) fn lane_drained(&mut self, peer: PeerId) {
        let is_ending = !self.engine.has_more_for(peer)
            && self.path_estimates.get(&peer).is_some_and(|estimate| estimate.is_long)
            && self.lanes.values().any(|lane| lane.peer == peer && lane.sending.is_some());
        if is_ending {
            self.next_pace = self.next_pace.min(self.now + FINISH_DELAY);
        }
    }

    /// Measures all lanes and sets their rates.
    pub(super) fn pace(&mut self) {
        let mut peers: Vec<PeerId> = self.lanes.values().map(|lane| lane.peer).collect();
        peers.sort_unstable();
        peers.dedup();
        let spans = peers.into_iter().map(|peer| self.pace_peer(peer)).min();
        self.next_pace = self.now + spans.unwrap_or(IDLE_INTERVAL);
    }

    /// Measures and paces the lanes to a peer. Returns the time until the next measurement.
    pub(super) fn pace_peer(&mut self, peer: PeerId) -> Duration {
        let (measured, received) = self.measure(peer);
        let moved = self.moved.entry(peer).or_default();
        *moved += measured.delivered_bytes + received;
        if *moved >= ALIVE_BYTES {
            *moved = 0;
            self.engine_input(Input::Alive { peer });
        }
        let name = self.node.peer_name(peer);
        let limits = self.node.config().path_limits(&name);
        let mut paths = self.node.paths.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        paths.set_fairness(peer, self.node.config().transport.fairness);
        let decision = paths.report(peer, self.index, &measured, &limits, self.now);
        drop(paths);
        if let Some(known) = &decision.status {
            let congestion = self.congestion_in_use(peer);
            self.control.path(&known.to_event(&name.0, congestion.as_bytes()));
        }
        let carried = decision.peak_bytes_per_s.into_iter().chain(limits.total).chain(limits.peer).min();
        self.report_path_rate(peer, &limits, (decision.bottleneck_bytes_per_s, measured.rtt_min_ns));
        let bytes_per_s = decision.rates(false).of(true).filter(|_| limits.has_rate_limit());
        self.engine_input(Input::LaneRate { peer, bytes_per_s });
        let at_home = self.engine.sends_at_home(peer);
        let limit_bytes_per_s =
            decision.bottleneck_bytes_per_s.into_iter().chain(limits.total).chain(limits.peer).min();
        let estimate =
            PathEstimate { is_long: decision.is_long, bytes_per_s: carried, limit_bytes_per_s, at_home };
        self.path_estimates.insert(peer, estimate);
        let pay =
            self.node.config().transport.deltas && estimate.delta_is_worthwhile(self.node.worker_count());
        self.engine_input(Input::Deltas { peer, worthwhile: pay });
        if let Some(lanes) = decision.lanes {
            let window_bytes =
                if self.node.accepts_speculative_chunks(peer) { decision.window_bytes } else { 0 };
            self.engine_input(Input::PathLanes { peer, lanes, window_bytes });
        }
        let lanes: Vec<(LaneId, Option<u64>)> = (self.lanes.iter())
            .filter(|(_, lane)| lane.peer == peer)
            .map(|(id, lane)| (id, decision.rates(lane.rdma).of(lane.shares > 0)))
            .collect();
        let are_several = lanes.len() > 1;
        let is_chosen = self.node.config().transport.congestion == CONGESTION_AUTO;
        for (id, rate) in lanes {
            self.pace_lane(id, rate);
            if is_chosen {
                self.choose_congestion(id, &decision);
            }
            self.limit_unsent(id, decision.is_long || limits.has_rate_limit() || are_several);
        }
        if let Some(decided) = &decision.change {
            // Query the kernel, because it may have refused the selected algorithm.
            let congestion = if is_chosen { self.congestion_in_use(peer) } else { String::new() };
            self.control.decision(&decided.event(&name.0, &congestion));
        }
        let span = Duration::from_nanos(decision.interval_ns);
        if limits.has_rate_limit() { span.min(LIMITED_INTERVAL) } else { span }
    }

    /// Gives the engine the path's RTT and the total rate for a peer, as configured or measured.
    fn report_path_rate(
        &mut self,
        peer: PeerId,
        limits: &PathLimits,
        (found, round_trip): (Option<u64>, u64),
    ) {
        let allowed = found.into_iter().chain(limits.total).chain(limits.peer).min();
        // With a per-lane limit, a few lanes cannot reach the total.
        let bytes_per_s = allowed.filter(|&all| limits.lane.is_none_or(|lane| lane >= all));
        self.engine_input(Input::PathRate { peer, bytes_per_s, round_trip });
    }

    /// On this worker's first lane to a peer, gives the engine the configured rate before it assigns tasks.
    pub(super) fn expect_lane(&mut self, peer: PeerId) {
        if self.lanes.values().filter(|lane| lane.peer == peer).count() == 1 {
            let limits = self.node.config().path_limits(&self.node.peer_name(peer));
            self.report_path_rate(peer, &limits, (None, 0));
        }
    }

    /// The kernel's name of the congestion control on a lane to the peer; empty if unknown.
    fn congestion_in_use(&self, peer: PeerId) -> String {
        let lane = self.lanes.values().find(|lane| lane.peer == peer && !lane.rdma && !lane.closing);
        let fd = lane.and_then(|lane| self.proactor.fd(lane.socket));
        fd.and_then(|fd| congestion_control(&fd).ok()).unwrap_or_default()
    }

    /// Takes a lane's first sample, so that the handshake is excluded from measurements.
    pub(super) fn take_first_sample(&mut self, id: LaneId) {
        let Some(lane) = self.lanes.get_mut(id) else { return };
        let info = self.proactor.fd(lane.socket).and_then(|fd| tcp_stats(&fd).ok());
        lane.tcp_counters = info.as_ref().map_or(TcpCounters::default(), TcpCounters::of);
    }

    /// Returns the measurement of a peer's lanes, and the bytes received on them.
    fn measure(&mut self, peer: PeerId) -> (Measurement, u64) {
        let write_timeout = Duration::from_millis(u64::from(self.node.config().transport.write_timeout_ms));
        let mut received = 0;
        let mut measured = Measurement::default();
        let (mut weighted, mut weight) = (0u128, 0u128);
        for lane in self.lanes.values_mut().filter(|lane| lane.peer == peer && !lane.closing) {
            let Some(fd) = self.proactor.fd(lane.socket) else { continue };
            // Ignore a dead socket here; the lane's next operation reports the error.
            let Ok(info) = tcp_stats(&fd) else { continue };
            let (before, mut seen) = (lane.tcp_counters, TcpCounters::of(&info));
            // During a sequence gap the acknowledged count stalls and then jumps, so keep the estimate monotonic.
            seen.arrived_bytes = seen.arrived_bytes.max(before.arrived_bytes);
            lane.tcp_counters = seen;
            let timeout = user_timeout(&before, &seen, write_timeout);
            if std::mem::replace(&mut lane.user_timeout, timeout) != timeout
                && let Err(error) = set_user_timeout(&fd, timeout)
            {
                tracing::debug!(%error, "cannot change TCP_USER_TIMEOUT of a lane");
            }
            let delivered = seen.arrived_bytes - before.arrived_bytes;
            measured.delivered_bytes += delivered;
            measured.sent_bytes += seen.sent_bytes.saturating_sub(before.sent_bytes);
            measured.resent_bytes += seen.resent_bytes.saturating_sub(before.resent_bytes);
            measured.busy_us += seen.busy_us.saturating_sub(before.busy_us);
            measured.receiver_us += seen.receiver_us.saturating_sub(before.receiver_us);
            measured.buffer_us += seen.buffer_us.saturating_sub(before.buffer_us);
            let arrived = seen.received_bytes.saturating_sub(before.received_bytes);
            received += arrived;
            // Count partial progress, because one operation can be a whole frame, which takes minutes on a slow lane.
            if arrived > 0 {
                lane.last_received = self.now;
            }
            if delivered > 0
                && let Some(sending) = &mut lane.sending
            {
                sending.last_progress = self.now;
            }
            if info.rtt_min_us != u32::MAX && info.rtt_min_us > 0 {
                let rtt_min_ns = u64::from(info.rtt_min_us) * 1000;
                let known = measured.rtt_min_ns;
                measured.rtt_min_ns = if known == 0 { rtt_min_ns } else { known.min(rtt_min_ns) };
            }
            // An RDMA lane's idle TCP connection does not measure its path.
            let is_busy = (info.unsent_bytes > 0 || lane.sending.is_some()) && !lane.rdma;
            let has_work = is_busy || lane.sending.is_some();
            lane.shares = if has_work { SHARES } else { lane.shares.saturating_sub(1) };
            measured.established += 1;
            measured.sharing += u16::from(lane.shares > 0);
            if is_busy {
                measured.busy += 1;
                measured.spare_thousandths += lane.pacing.map_or(0, |rate| spare_thousandths(&info, rate));
                let lane_weight = u128::from(delivered) + 1;
                weighted += u128::from(info.rtt_us) * 1000 * lane_weight;
                weight += lane_weight;
            }
        }
        measured.rtt_ns = (weighted / weight.max(1)) as u64;
        measured.job_limited = self.engine.waits_for_rates(peer);
        (measured, received)
    }

    /// Limits a socket's unsent bytes. On a long or rate-limited path this keeps small frames from queueing, and keeps
    /// one lane from holding the last chunks of an object. With several lanes, queued data leaves the CPU cache and is
    /// sent by whichever core handles the ACKs, which halves the speed of four lanes over loopback.
    fn limit_unsent(&mut self, id: LaneId, wanted: bool) {
        let Some(lane) = self.lanes.get_mut(id) else { return };
        if std::mem::replace(&mut lane.limits_unsent, wanted) == wanted {
            return;
        }
        let Some(fd) = self.proactor.fd(lane.socket) else { return };
        if let Err(error) = set_unsent_bound(&fd, wanted.then_some(UNSENT_BYTES)) {
            tracing::debug!(%error, "cannot limit a lane's unsent bytes");
        }
    }

    fn pace_lane(&mut self, id: LaneId, rate: Option<u64>) {
        let Some(lane) = self.lanes.get_mut(id) else { return };
        if lane.pacing == rate {
            return;
        }
        if lane.rdma {
            lane.pacing = rate;
            return self.proactor.pace_pair(lane.socket, rate);
        }
        let Some(fd) = self.proactor.fd(lane.socket) else { return };
        if let Err(error) = set_pacing_rate(&fd, rate) {
            tracing::warn!(%error, "cannot pace a lane");
        }
        lane.pacing = rate;
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::{TcpListener, TcpStream};
    use std::time::Instant;

    use super::*;

    #[test]
    fn the_write_timeout_applies_while_the_peer_does_not_read() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut stream = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let _unread = listener.accept().unwrap();
        let write_timeout = Duration::from_secs(600);
        let measure = |stream: &TcpStream| {
            let before = TcpCounters::of(&tcp_stats(stream).unwrap());
            // Longer than a tick of the kernel's clock.
            std::thread::sleep(Duration::from_millis(30));
            user_timeout(&before, &TcpCounters::of(&tcp_stats(stream).unwrap()), write_timeout)
        };
        assert_eq!(measure(&stream), USER_TIMEOUT);
        stream.set_nonblocking(true).unwrap();
        let deadline = Instant::now() + Duration::from_secs(60);
        // The last five measurements span a time in which nothing was sent.
        let mut unchanged = 0;
        while unchanged < 5 {
            assert!(Instant::now() < deadline, "the closed window is not noticed");
            let sent = tcp_stats(&stream).unwrap().sent_bytes;
            while stream.write(&[0; 1 << 16]).is_ok() {}
            let applies = measure(&stream) == write_timeout && tcp_stats(&stream).unwrap().sent_bytes == sent;
            unchanged = if applies { unchanged + 1 } else { 0 };
        }
    }
}
