//! Measures and steers the TCP connection of a lane under rate control. Workers use it for the lanes of jobs, and the
//! tunnel thread for stripe lanes.
use std::os::fd::AsFd;
use std::time::Instant;

use dwcp_engine::paths::LaneCounters;
use dwcp_engine::{Congestion, CongestionChange, LaneCongestion};
use dwcp_sys::socket::{TcpStats, set_congestion_control, tcp_stats};
use nix::libc::linger;
use nix::sys::socket::{setsockopt, sockopt};

/// Applies the engine's choice of a lane's congestion control to its socket.
#[derive(Debug)]
pub(crate) struct CongestionState {
    choice: LaneCongestion,
    opened: Instant,
}

impl CongestionState {
    pub(crate) const fn new(now: Instant) -> Self {
        Self { choice: LaneCongestion::new(0), opened: now }
    }

    /// Starts `wanted` on the socket if [`LaneCongestion::select`] says so.
    pub(crate) fn select(
        &mut self,
        socket: &impl AsFd,
        wanted: Congestion,
        steered_lane: Option<u32>,
        now: Instant,
    ) {
        let age_ns = now.saturating_duration_since(self.opened).as_nanos() as u64;
        let Some(change) = self.choice.select(wanted, steered_lane, age_ns) else { return };
        let names: &[&str] = match change {
            CongestionChange::Switch(Congestion::Bbr) => &["bbr"],
            CongestionChange::Switch(Congestion::Cubic) => &["cubic"],
            // The kernel ignores setting the current algorithm, so switch through Reno, which is always allowed.
            CongestionChange::RestartBbr => &["bbr", "reno", "bbr"],
        };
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

/// The lane's bytes that are neither acknowledged nor known to be lost.
pub(crate) fn in_flight_bytes(stats: &TcpStats) -> u64 {
    u64::from(stats.in_flight_segments) * u64::from(stats.segment_bytes)
}

/// The rate that the lane's congestion window allows.
pub(crate) fn window_bytes_per_s(stats: &TcpStats) -> u64 {
    window_bytes(stats) * 1_000_000 / u64::from(stats.rtt_us.max(1))
}
