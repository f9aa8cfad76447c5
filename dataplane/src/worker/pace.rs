//! How fast a worker's lanes may send: the kernel's figures of each lane go to the paths, and each lane's part of what
//! the path carries and the operator allows goes back into the sockets (SO_MAX_PACING_RATE: TCP paces itself, without
//! rights and without `fq`). Queue pairs keep what is allowed in the proactor; of their paths TCP knows nothing.
use std::time::Duration;

use dwcp_abi::link::CONGESTION_AUTO;
use dwcp_engine::{Input, LaneId, PeerId};
use dwcp_sys::socket::{
    TcpFigures, congestion_control, set_pacing_rate, set_unsent_bound, set_user_timeout, tcp_figures,
};

use super::Worker;
use super::coding::Link;
use super::lanes::CONNECTION_DEAD;
use crate::paths::{Measured, Terms};

/// Between two measurements while no lane stands.
const IDLE: Duration = Duration::from_millis(500);
/// Between two measurements where the operator has set a ceiling: what a lane leaves goes to the others soon.
const CEILING: Duration = Duration::from_millis(100);
/// In which the lanes of a job get their first tasks: sixteen chunks are read and sealed.
const BEGINNING: Duration = Duration::from_millis(5);
/// In which lanes that are done leave their rates to the others.
const ENDING: Duration = Duration::from_millis(10);
/// Measurements for which a lane without work keeps its part: between two tasks it has none.
const SHARES: u8 = 2;

/// Bytes that may wait unsent in the socket of a lane, unless it is alone on a short path: 10 ms at 100 Mbit/s.
pub const UNSENT_BYTES: u32 = 128 * 1024;

/// Bytes that count as a sign of life: many more than our own questions, which the kernel of a peer that is deaf takes
/// too.
const ALIVE_BYTES: u64 = 16 * 1024;

/// What was last seen of a lane's connection.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Seen {
    arrived_bytes: u64,
    sent_bytes: u64,
    resent_bytes: u64,
    received_bytes: u64,
    busy_us: u64,
    receiver_us: u64,
    buffer_us: u64,
}

impl Seen {
    fn of(figures: &TcpFigures) -> Self {
        Self {
            arrived_bytes: figures.arrived_bytes(),
            sent_bytes: figures.sent_bytes,
            resent_bytes: figures.resent_bytes,
            received_bytes: figures.received_bytes,
            busy_us: figures.busy_us,
            receiver_us: figures.receiver_limited_us,
            buffer_us: figures.buffer_limited_us,
        }
    }
}

/// TCP_USER_TIMEOUT also ends a connection whose peer advertises a zero window (tcp(7)). While the peer's window is the
/// limit, `transport.write_timeout` applies; otherwise a dead link is detected sooner.
fn user_timeout(before: &Seen, now: &Seen, write_timeout: Duration) -> Duration {
    if now.receiver_us > before.receiver_us { write_timeout.max(CONNECTION_DEAD) } else { CONNECTION_DEAD }
}

/// What a lane leaves of its ceiling in the next round trip, although its window doubles: it has just come, or has lost much.
fn spare_thousandths(figures: &TcpFigures, ceiling_bytes_per_s: u64) -> u32 {
    let window = f64::from(figures.window_segments) * f64::from(figures.segment_bytes);
    let most_bytes_per_s = 2.0 * window * 1e6 / f64::from(figures.rtt_us.max(1));
    (1000.0 * (1.0 - most_bytes_per_s / ceiling_bytes_per_s as f64)).max(0.0) as u32
}

impl Worker {
    /// A lane begins to send after a rest. Rates are divided among those that send: once all that begin with it have
    /// done so, they are divided anew.
    pub(super) fn wakes(&mut self, id: LaneId) {
        let Some(lane) = self.lanes.get(id).filter(|lane| lane.shares == 0) else { return };
        // On a short path only a ceiling is divided.
        if lane.pacing.is_some() || self.links.get(&lane.peer).is_some_and(|link| link.is_long) {
            self.next_pace = self.next_pace.min(self.now + BEGINNING);
        }
    }

    /// A lane has sent its last task. What it leaves goes to those that still send: all wait for the slowest. Where none
    /// does, work comes piece by piece, and there is nothing to divide.
    pub(super) fn runs_dry(&mut self, peer: PeerId) {
        let is_ending = !self.engine.has_more_for(peer)
            && self.links.get(&peer).is_some_and(|link| link.is_long)
            && self.lanes.values().any(|lane| lane.peer == peer && lane.sending.is_some());
        if is_ending {
            self.next_pace = self.next_pace.min(self.now + ENDING);
        }
    }

    /// Measures all lanes and sets their rates.
    pub(super) fn pace(&mut self) {
        let mut peers: Vec<PeerId> = self.lanes.values().map(|lane| lane.peer).collect();
        peers.sort_unstable();
        peers.dedup();
        let spans = peers.into_iter().map(|peer| self.pace_peer(peer)).min();
        self.next_pace = self.now + spans.unwrap_or(IDLE);
    }

    /// Measures the lanes to a peer. Says when to do so again.
    pub(super) fn pace_peer(&mut self, peer: PeerId) -> Duration {
        let (measured, received) = self.measure(peer);
        let moved = self.moved.entry(peer).or_default();
        *moved += measured.delivered_bytes + received;
        if *moved >= ALIVE_BYTES {
            *moved = 0;
            self.engine_input(Input::Alive { peer });
        }
        let name = self.node.peer_name(peer);
        let terms = self.node.plan().terms(&name);
        let mut paths = self.node.paths.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        paths.set_fairness(peer, self.node.plan().transport.fairness);
        let advice = paths.report(peer, self.index, &measured, &terms, self.now);
        drop(paths);
        if let Some(known) = &advice.known {
            let congestion = self.congestion_in_use(peer);
            self.report.path(&known.figures(&name.0, congestion.as_bytes()));
        }
        let carried = advice.carried_bytes_per_s.into_iter().chain(terms.total).chain(terms.peer).min();
        self.tell_rate(peer, &terms, (advice.found_bytes_per_s, measured.rtt_min_ns));
        let bytes_per_s = advice.rates(false).of(true).filter(|_| terms.have_ceiling());
        self.engine_input(Input::LaneRate { peer, bytes_per_s });
        let at_home = self.engine.sends_at_home(peer);
        let limit_bytes_per_s =
            advice.found_bytes_per_s.into_iter().chain(terms.total).chain(terms.peer).min();
        let link = Link { is_long: advice.is_long, bytes_per_s: carried, limit_bytes_per_s, at_home };
        self.links.insert(peer, link);
        let pay = self.node.plan().transport.deltas && link.differences_pay(self.node.worker_count());
        self.engine_input(Input::Deltas { peer, pay });
        if let Some(lanes) = advice.lanes {
            let window_bytes = if self.node.takes_ahead(peer) { advice.window_bytes } else { 0 };
            self.engine_input(Input::PathLanes { peer, lanes, window_bytes });
        }
        let lanes: Vec<(LaneId, Option<u64>)> = (self.lanes.iter())
            .filter(|(_, lane)| lane.peer == peer)
            .map(|(id, lane)| (id, advice.rates(lane.rdma).of(lane.shares > 0)))
            .collect();
        let are_several = lanes.len() > 1;
        let is_chosen = self.node.plan().transport.congestion == CONGESTION_AUTO;
        for (id, ceiling) in lanes {
            self.pace_lane(id, ceiling);
            if is_chosen {
                self.choose_congestion(id, &advice);
            }
            self.shorten(id, advice.is_long || terms.have_ceiling() || are_several);
        }
        if let Some(decided) = &advice.decided {
            // Asked of the kernel: it may have refused what was decided.
            let congestion = if is_chosen { self.congestion_in_use(peer) } else { String::new() };
            self.report.decision(&decided.event(&name.0, &congestion));
        }
        let span = Duration::from_nanos(advice.span_ns);
        if terms.have_ceiling() { span.min(CEILING) } else { span }
    }

    /// Tells the engine what all lanes to a peer may send together, as configured or found, and the path's round trip.
    fn tell_rate(&mut self, peer: PeerId, terms: &Terms, (found, round_trip): (Option<u64>, u64)) {
        let allowed = found.into_iter().chain(terms.total).chain(terms.peer).min();
        // Where each lane has a ceiling of its own, few lanes do not reach that of all.
        let bytes_per_s = allowed.filter(|&all| terms.lane.is_none_or(|lane| lane >= all));
        self.engine_input(Input::PathRate { peer, bytes_per_s, round_trip });
    }

    /// Where it is this worker's first lane to a peer, the engine hears what is configured before it gives it tasks.
    pub(super) fn expect_lane(&mut self, peer: PeerId) {
        if self.lanes.values().filter(|lane| lane.peer == peer).count() == 1 {
            let terms = self.node.plan().terms(&self.node.peer_name(peer));
            self.tell_rate(peer, &terms, (None, 0));
        }
    }

    /// The kernel's name of what a lane to the peer uses; empty where it does not say.
    fn congestion_in_use(&self, peer: PeerId) -> String {
        let lane = self.lanes.values().find(|lane| lane.peer == peer && !lane.rdma && !lane.closing);
        let fd = lane.and_then(|lane| self.proactor.fd(lane.socket));
        fd.and_then(|fd| congestion_control(&fd).ok()).unwrap_or_default()
    }

    /// What a lane's handshake carried is no part of what is measured.
    pub(super) fn see_first(&mut self, id: LaneId) {
        let Some(lane) = self.lanes.get_mut(id) else { return };
        let figures = self.proactor.fd(lane.socket).and_then(|fd| tcp_figures(&fd).ok());
        lane.seen = figures.as_ref().map_or(Seen::default(), Seen::of);
    }

    /// What its lanes sent, and how many bytes came.
    fn measure(&mut self, peer: PeerId) -> (Measured, u64) {
        let write_timeout = Duration::from_millis(u64::from(self.node.plan().transport.write_timeout_ms));
        let mut received = 0;
        let mut measured = Measured::default();
        let (mut weighted, mut weight) = (0u128, 0u128);
        for lane in self.lanes.values_mut().filter(|lane| lane.peer == peer && !lane.closing) {
            let Some(fd) = self.proactor.fd(lane.socket) else { continue };
            // A connection that is gone says nothing; its lane hears of that by its next operation.
            let Ok(figures) = tcp_figures(&fd) else { continue };
            let (before, mut seen) = (lane.seen, Seen::of(&figures));
            // Where there is a gap, what is acknowledged stands still and then leaps.
            seen.arrived_bytes = seen.arrived_bytes.max(before.arrived_bytes);
            lane.seen = seen;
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
            let came = seen.received_bytes.saturating_sub(before.received_bytes);
            received += came;
            // One operation may be a whole frame, which takes a slow lane minutes.
            if came > 0 {
                lane.last_received = self.now;
            }
            if delivered > 0
                && let Some(sending) = &mut lane.sending
            {
                sending.moved = self.now;
            }
            if figures.rtt_min_us != u32::MAX && figures.rtt_min_us > 0 {
                let rtt_min_ns = u64::from(figures.rtt_min_us) * 1000;
                let known = measured.rtt_min_ns;
                measured.rtt_min_ns = if known == 0 { rtt_min_ns } else { known.min(rtt_min_ns) };
            }
            // What a queue pair carries is nothing that its silent connection knows of.
            let is_busy = (figures.unsent_bytes > 0 || lane.sending.is_some()) && !lane.rdma;
            let has_work = is_busy || lane.sending.is_some();
            lane.shares = if has_work { SHARES } else { lane.shares.saturating_sub(1) };
            measured.standing += 1;
            measured.sharing += u16::from(lane.shares > 0);
            if is_busy {
                measured.busy += 1;
                measured.spare_thousandths +=
                    lane.pacing.map_or(0, |ceiling| spare_thousandths(&figures, ceiling));
                let lane_weight = u128::from(delivered) + 1;
                weighted += u128::from(figures.rtt_us) * 1000 * lane_weight;
                weight += lane_weight;
            }
        }
        measured.rtt_ns = (weighted / weight.max(1)) as u64;
        measured.rationed = self.engine.waits_for_rates(peer);
        (measured, received)
    }

    /// On a long path, and under a ceiling, little waits in a lane's socket: a small frame soon gets its turn, and at
    /// the end of an object no lane still has two chunks before it while others have none. Nor where lanes are
    /// several: what waits leaves the cache, and is sent by whichever core takes the acknowledgements. Four lanes over
    /// loopback are half as fast then.
    fn shorten(&mut self, id: LaneId, wanted: bool) {
        let Some(lane) = self.lanes.get_mut(id) else { return };
        if std::mem::replace(&mut lane.short, wanted) == wanted {
            return;
        }
        let Some(fd) = self.proactor.fd(lane.socket) else { return };
        if let Err(error) = set_unsent_bound(&fd, wanted.then_some(UNSENT_BYTES)) {
            tracing::debug!(%error, "a lane keeps its send buffer");
        }
    }

    fn pace_lane(&mut self, id: LaneId, ceiling: Option<u64>) {
        let Some(lane) = self.lanes.get_mut(id) else { return };
        if lane.pacing == ceiling {
            return;
        }
        if lane.rdma {
            lane.pacing = ceiling;
            return self.proactor.pace_pair(lane.socket, ceiling);
        }
        let Some(fd) = self.proactor.fd(lane.socket) else { return };
        if let Err(error) = set_pacing_rate(&fd, ceiling) {
            tracing::warn!(%error, "a lane cannot be paced");
        }
        lane.pacing = ceiling;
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
            let before = Seen::of(&tcp_figures(stream).unwrap());
            // Longer than a tick of the kernel's clock.
            std::thread::sleep(Duration::from_millis(30));
            user_timeout(&before, &Seen::of(&tcp_figures(stream).unwrap()), write_timeout)
        };
        assert_eq!(measure(&stream), CONNECTION_DEAD);
        stream.set_nonblocking(true).unwrap();
        let deadline = Instant::now() + Duration::from_secs(60);
        // The last five measurements span a time in which nothing was sent.
        let mut unchanged = 0;
        while unchanged < 5 {
            assert!(Instant::now() < deadline, "the closed window is not noticed");
            let sent = tcp_figures(&stream).unwrap().sent_bytes;
            while stream.write(&[0; 1 << 16]).is_ok() {}
            let applies =
                measure(&stream) == write_timeout && tcp_figures(&stream).unwrap().sent_bytes == sent;
            unchanged = if applies { unchanged + 1 } else { 0 };
        }
    }
}
