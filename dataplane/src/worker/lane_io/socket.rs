//! A lane's socket options and TCP statistics. Rates are set with SO_MAX_PACING_RATE, which needs neither capabilities
//! nor `fq`; the proactor paces a queue pair. Each option is cached, so that only a change costs a system call.
use std::time::{Duration, Instant};

use dwcp_abi::bpf::FlowKey;
use dwcp_engine::LaneId;
use dwcp_engine::paths::LaneCounters;
use dwcp_sys::proactor::{Handle, Proactor};
use dwcp_sys::socket::{
    Keepalive, TcpStats, congestion_control, set_keepalive, set_pacing_rate, set_unsent_bound,
    set_user_timeout, tcp_stats,
};

use crate::bpf::flow_key;
use crate::network::tcp_control::{CongestionState, discard_on_close, lane_counters, window_bytes_per_s};
use crate::pacing::PacingDecision;
use crate::worker::context::Context;

/// Limit on a socket's unsent bytes, unless it is the only lane on a short path: 10 ms at 100 Mbit/s.
pub const UNSENT_BYTES: u32 = 128 * 1024;

/// A lane's TCP connection, with its queue pair if it uses RDMA.
pub(super) struct Socket {
    handle: Handle,
    flow_key: Option<FlowKey>,
    is_rdma: bool,
    /// Its pacing rate in bytes per second; `None` means unpaced.
    rate: Option<u64>,
    unsent_bytes_max: Option<u32>,
    /// The bytes that the queue pair has sent since the last sample.
    rdma_sent_bytes: u64,
    /// What the completed operations have moved.
    traffic: LaneCounters,
    congestion: CongestionState,
    /// The last sample.
    counters: TcpCounters,
    /// The rate that the congestion window allowed at that sample.
    window_bytes_per_s: u64,
    user_timeout: Duration,
}

/// Cumulative TCP counters, or their increase between two samples.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct TcpCounters {
    pub(super) arrived_bytes: u64,
    pub(super) sent_bytes: u64,
    pub(super) resent_bytes: u64,
    pub(super) received_bytes: u64,
    pub(super) busy_us: u64,
    pub(super) receiver_us: u64,
    pub(super) buffer_us: u64,
}

/// One measurement of a socket.
pub(super) struct Sample {
    pub(super) stats: TcpStats,
    pub(super) increase: TcpCounters,
    pub(super) rdma_sent_bytes: u64,
}

impl Socket {
    /// Enables TCP keepalive and a user timeout, to detect a peer that disappears silently.
    pub(super) fn tcp(proactor: &Proactor, handle: Handle, now: Instant) -> Self {
        if let Some(fd) = proactor.fd(handle)
            && let Err(error) =
                set_keepalive(&fd, KEEPALIVE).and_then(|()| set_user_timeout(&fd, USER_TIMEOUT))
        {
            tracing::debug!(%error, "cannot set a lane's keepalive and user timeout");
        }
        Self {
            handle,
            flow_key: proactor.fd(handle).and_then(|fd| flow_key(&fd)),
            is_rdma: false,
            rate: None,
            unsent_bytes_max: None,
            rdma_sent_bytes: 0,
            traffic: LaneCounters::default(),
            congestion: CongestionState::new(now),
            counters: TcpCounters::default(),
            window_bytes_per_s: u64::MAX,
            user_timeout: USER_TIMEOUT,
        }
    }

    pub(super) fn rdma(proactor: &Proactor, handle: Handle, now: Instant) -> Self {
        Self { is_rdma: true, ..Self::tcp(proactor, handle, now) }
    }

    pub(super) const fn handle(&self) -> Handle {
        self.handle
    }

    pub(super) const fn flow_key(&self) -> Option<FlowKey> {
        self.flow_key
    }

    pub(super) const fn is_rdma(&self) -> bool {
        self.is_rdma
    }

    pub(super) const fn rate(&self) -> Option<u64> {
        self.rate
    }

    pub(super) const fn window_bytes_per_s(&self) -> u64 {
        self.window_bytes_per_s
    }

    /// Takes the first sample, so that the handshake is excluded from measurements. Returns the RTT of the handshake
    /// in microseconds, or 0 if it is unknown.
    pub(super) fn start_sampling(&mut self, proactor: &Proactor) -> u32 {
        let stats = proactor.fd(self.handle).and_then(|fd| tcp_stats(&fd).ok());
        self.counters = stats.as_ref().map_or(TcpCounters::default(), TcpCounters::of);
        stats.as_ref().map_or(0, rtt_min_us)
    }

    pub(super) fn count_traffic(&mut self, sent_bytes: u32, received_bytes: u32) {
        // Only on a queue pair does a completed send show progress, because it needs credit from the peer.
        if self.is_rdma {
            self.traffic.acked_bytes += u64::from(sent_bytes);
        }
        self.traffic.received_bytes += u64::from(received_bytes);
    }

    /// The counters for the path table. TCP does not see the data of a queue pair or of an attached lane.
    pub(super) fn lane_counters(&self, proactor: &Proactor) -> LaneCounters {
        proactor
            .fd(self.handle)
            .filter(|_| !self.is_rdma)
            .and_then(|fd| lane_counters(&fd))
            .unwrap_or(self.traffic)
    }

    pub(super) fn discard_on_close(&self, proactor: &Proactor) {
        proactor.fd(self.handle).iter().for_each(discard_on_close);
    }

    pub(super) const fn count_rdma_sent(&mut self, bytes: u64) {
        self.rdma_sent_bytes += bytes;
    }

    /// Measures the socket and adjusts its user timeout. Returns `None` for a dead socket, whose next operation reports
    /// the error.
    pub(super) fn sample(&mut self, proactor: &Proactor, write_timeout: Duration) -> Option<Sample> {
        let fd = proactor.fd(self.handle)?;
        let stats = tcp_stats(&fd).ok()?;
        let (before, mut now) = (self.counters, TcpCounters::of(&stats));
        // During a sequence gap the acknowledged count stalls and then jumps, so keep the estimate monotonic.
        now.arrived_bytes = now.arrived_bytes.max(before.arrived_bytes);
        self.counters = now;
        if !self.is_rdma {
            self.window_bytes_per_s = window_bytes_per_s(&stats);
        }
        let timeout = user_timeout(&before, &now, write_timeout);
        if std::mem::replace(&mut self.user_timeout, timeout) != timeout
            && let Err(error) = set_user_timeout(&fd, timeout)
        {
            tracing::debug!(%error, "cannot change TCP_USER_TIMEOUT of a lane");
        }
        Some(Sample {
            stats,
            increase: now.since(&before),
            rdma_sent_bytes: std::mem::take(&mut self.rdma_sent_bytes),
        })
    }

    pub(super) fn set_rate(&mut self, proactor: &mut Proactor, rate: Option<u64>) {
        if self.rate == rate {
            return;
        }
        if self.is_rdma {
            self.rate = rate;
            return proactor.pace_pair(self.handle, rate);
        }
        let Some(fd) = proactor.fd(self.handle) else { return };
        if let Err(error) = set_pacing_rate(&fd, rate) {
            tracing::warn!(%error, "cannot pace a lane");
        }
        self.rate = rate;
    }

    /// Limits the unsent bytes. On a long or rate-limited path this keeps small frames from queueing, and keeps one
    /// lane from holding the last chunks of an object. The limit also helps with several lanes. Without it, queued data
    /// leaves the CPU cache and is sent by whichever core handles the ACKs, which halves the speed of four lanes over
    /// loopback.
    pub(super) fn limit_unsent(&mut self, proactor: &Proactor, bytes: Option<u32>) {
        if std::mem::replace(&mut self.unsent_bytes_max, bytes) == bytes {
            return;
        }
        let Some(fd) = proactor.fd(self.handle) else { return };
        if let Err(error) = set_unsent_bound(&fd, bytes) {
            tracing::debug!(%error, "cannot limit a lane's unsent bytes");
        }
    }

    /// Applies the congestion control of a decision. BBR is restarted only on a lane that `is_active`.
    pub(super) fn select_congestion(
        &mut self,
        cx: &Context,
        lane: LaneId,
        decision: &PacingDecision,
        is_active: bool,
    ) {
        let Some(fd) = cx.proactor.fd(self.handle) else { return };
        let is_steered = is_active && decision.bottleneck_bytes_per_s.is_some();
        self.congestion.select(&fd, decision.congestion, is_steered.then_some(lane.0), cx.now);
    }

    /// The kernel's name of the congestion control in use.
    pub(super) fn congestion_in_use(&self, proactor: &Proactor) -> Option<String> {
        congestion_control(&proactor.fd(self.handle)?).ok()
    }
}

impl TcpCounters {
    fn of(stats: &TcpStats) -> Self {
        Self {
            arrived_bytes: stats.arrived_bytes(),
            sent_bytes: stats.sent_bytes,
            resent_bytes: stats.resent_bytes,
            received_bytes: stats.received_bytes,
            busy_us: stats.busy_us,
            receiver_us: stats.receiver_limited_us,
            buffer_us: stats.buffer_limited_us,
        }
    }

    const fn since(&self, before: &Self) -> Self {
        Self {
            arrived_bytes: self.arrived_bytes.saturating_sub(before.arrived_bytes),
            sent_bytes: self.sent_bytes.saturating_sub(before.sent_bytes),
            resent_bytes: self.resent_bytes.saturating_sub(before.resent_bytes),
            received_bytes: self.received_bytes.saturating_sub(before.received_bytes),
            busy_us: self.busy_us.saturating_sub(before.busy_us),
            receiver_us: self.receiver_us.saturating_sub(before.receiver_us),
            buffer_us: self.buffer_us.saturating_sub(before.buffer_us),
        }
    }
}

/// The minimum RTT in microseconds, or 0 if the kernel has not measured it.
pub(super) const fn rtt_min_us(stats: &TcpStats) -> u32 {
    if stats.rtt_min_us == u32::MAX { 0 } else { stats.rtt_min_us }
}

/// TCP_USER_TIMEOUT also ends a connection whose peer advertises a zero window (tcp(7)). While the peer's window is the
/// limit, `transport.write_timeout` applies; otherwise a shorter timeout applies, to detect a dead link sooner.
fn user_timeout(before: &TcpCounters, now: &TcpCounters, write_timeout: Duration) -> Duration {
    if now.receiver_us > before.receiver_us { write_timeout.max(USER_TIMEOUT) } else { USER_TIMEOUT }
}

const KEEPALIVE: Keepalive =
    Keepalive { idle: Duration::from_secs(10), interval: Duration::from_secs(5), probes: 3 };
/// A connection is dead if sent bytes stay unacknowledged for this long (RFC 5482).
const USER_TIMEOUT: Duration = Duration::from_secs(25);

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::{TcpListener, TcpStream};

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
