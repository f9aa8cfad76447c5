//! Measures and steers the TCP connection of a lane under rate control. Workers use it for the lanes of jobs, and the
//! tunnel thread for stripe lanes.
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use dwcp_engine::Congestion;
use dwcp_engine::paths::LaneCounters;
use dwcp_sys::socket::{TcpStats, set_congestion_control, tcp_stats};
use nix::libc::linger;
use nix::sys::socket::{setsockopt, sockopt};

/// The congestion control that was last selected for a lane, and when.
#[derive(Debug)]
pub(crate) struct CongestionState {
    selected: Congestion,
    since: Instant,
}

impl CongestionState {
    /// The connector opens lanes with BBR, because the best algorithm is known only once the path is measured.
    pub(crate) const fn new(now: Instant) -> Self {
        Self { selected: Congestion::Bbr, since: now }
    }

    /// Applies the algorithm that the rate controller wants. `paced_bytes_per_s` is the path's bottleneck rate, if it is
    /// known and the lane is sending. `lane` is any number that differs between the lanes of a path.
    pub(crate) fn select(
        &mut self,
        socket: &impl AsFd,
        wanted: Congestion,
        paced_bytes_per_s: Option<u64>,
        lane: u32,
        now: Instant,
    ) {
        let is_paced = paced_bytes_per_s.is_some_and(|rate| rate >= RESTART_MIN_BYTES_PER_S);
        let restart_at = self.since + RESTART_INTERVAL + RESTART_STAGGER * (lane % STAGGER_SLOTS);
        let names: &[&str] = match (self.selected, wanted) {
            (Congestion::Cubic, Congestion::Bbr) => &["bbr"],
            (Congestion::Bbr, Congestion::Cubic) => &["cubic"],
            // The kernel ignores setting the current algorithm, so switch through Reno, which is always allowed.
            (Congestion::Bbr, Congestion::Bbr) if is_paced && now >= restart_at => &["bbr", "reno", "bbr"],
            (Congestion::Bbr, Congestion::Bbr) | (Congestion::Cubic, Congestion::Cubic) => return,
        };
        *self = Self { selected: wanted, since: now };
        // If BBR is not allowed, the first call fails and the lane is not left with Reno.
        if let Err(error) = names.iter().try_for_each(|name| set_congestion_control(socket, name)) {
            tracing::debug!(?names, %error, "cannot change a lane's congestion control");
        }
    }
}

/// The counters that show whether a lane's path works; `None` if the socket is not a TCP socket.
pub(crate) fn lane_counters(socket: &impl AsFd) -> Option<LaneCounters> {
    let stats = tcp_stats(socket).ok()?;
    let is_waiting = stats.unacked_segments > 0 || stats.unanswered_probes > 0;
    let in_flight = stats.sent_bytes.saturating_sub(stats.resent_bytes + stats.acked_bytes);
    Some(LaneCounters {
        acked_bytes: stats.acked_bytes,
        arrived_bytes: stats.arrived_bytes(),
        received_bytes: stats.received_bytes,
        unacked_bytes: if is_waiting { in_flight.max(1) } else { 0 },
        rtt_ns: u64::from(stats.rtt_us) * 1000,
    })
}

/// Makes the socket discard its data when it is closed. Otherwise the kernel would deliver the data if the path came back.
pub(crate) fn discard_on_close(socket: &impl AsFd) {
    if let Err(error) = setsockopt(socket, sockopt::Linger, &linger { l_onoff: 1, l_linger: 0 }) {
        tracing::debug!(%error, "cannot set SO_LINGER on a lane");
    }
}

/// The lane's congestion window in bytes.
pub(crate) fn window_bytes(stats: &TcpStats) -> u64 {
    u64::from(stats.window_segments) * u64::from(stats.segment_bytes)
}

/// The fraction of its pacing rate that a lane cannot use in the next RTT, even if its window doubles. The window is
/// that small if the lane is new or has had heavy loss.
pub(crate) fn spare_thousandths(stats: &TcpStats, rate_bytes_per_s: u64) -> u32 {
    let bytes_per_s_max = 2.0 * window_bytes(stats) as f64 * 1e6 / f64::from(stats.rtt_us.max(1));
    (1000.0 * (1.0 - bytes_per_s_max / rate_bytes_per_s as f64)).max(0.0) as u32
}

/// Every ten seconds BBR enters PROBE_RTT and sends almost nothing for 200 ms plus one RTT (`bbr_min_rtt_win_sec`,
/// net/ipv4/tcp_bbr.c). With packet loss, it needs seconds to recover. Lanes that are paced together build no queue, so
/// BBR is restarted before that, one lane at a time and with its current window.
const RESTART_INTERVAL: Duration = Duration::from_secs(4);
const RESTART_STAGGER: Duration = Duration::from_millis(160);
const STAGGER_SLOTS: u32 = 16;

/// On slower paths the rate estimate is coarse, and a restarted BBR may overshoot it.
const RESTART_MIN_BYTES_PER_S: u64 = 1_250_000;
