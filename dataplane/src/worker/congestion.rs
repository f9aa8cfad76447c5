//! Selects each lane's congestion control, if the configuration leaves that to the node.
use std::time::Duration;

use dwcp_engine::{Congestion, LaneId};
use dwcp_sys::socket::set_congestion_control;

use super::Worker;
use crate::pacing::PacingDecision;

/// Every ten seconds BBR enters PROBE_RTT and sends almost nothing for 200 ms plus one RTT (`bbr_min_rtt_win_sec`,
/// net/ipv4/tcp_bbr.c). With packet loss, it needs seconds to recover. Lanes that are paced together build no queue, so
/// BBR is restarted before that, one lane at a time and with its current window.
const RESTART_INTERVAL: Duration = Duration::from_secs(4);
const RESTART_STAGGER: Duration = Duration::from_millis(160);
const STAGGER_SLOTS: u32 = 16;

/// On slower paths the rate estimate is coarse, and a restarted BBR may overshoot it.
const RESTART_MIN_BYTES_PER_S: u64 = 1_250_000;

impl Worker {
    /// The connector opens lanes with BBR. The best algorithm is known only once the path is measured.
    pub(super) fn choose_congestion(&mut self, id: LaneId, decision: &PacingDecision) {
        let Some(lane) = self.lanes.get_mut(id) else { return };
        let is_paced = decision.bottleneck_bytes_per_s.is_some_and(|rate| rate >= RESTART_MIN_BYTES_PER_S);
        let is_old = self.now >= lane.chosen + RESTART_INTERVAL + RESTART_STAGGER * (id.0 % STAGGER_SLOTS);
        let names: &[&str] = match (lane.congestion, decision.congestion) {
            (Congestion::Cubic, Congestion::Bbr) => &["bbr"],
            (Congestion::Bbr, Congestion::Cubic) => &["cubic"],
            // The kernel ignores setting the current algorithm, so switch through Reno, which is always allowed.
            (Congestion::Bbr, Congestion::Bbr) if is_paced && is_old && lane.shares > 0 => {
                &["bbr", "reno", "bbr"]
            }
            (Congestion::Bbr, Congestion::Bbr) | (Congestion::Cubic, Congestion::Cubic) => return,
        };
        (lane.congestion, lane.chosen) = (decision.congestion, self.now);
        let Some(fd) = self.proactor.fd(lane.socket) else { return };
        // If BBR is not allowed, the first call fails and the lane is not left with Reno.
        if let Err(error) = names.iter().try_for_each(|name| set_congestion_control(&fd, name)) {
            tracing::debug!(?names, %error, "cannot change a lane's congestion control");
        }
    }
}
