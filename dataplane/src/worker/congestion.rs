//! Which congestion control a lane has, where the operator leaves that to the node.
use std::time::Duration;

use dwcp_engine::{Congestion, LaneId};
use dwcp_sys::socket::set_congestion_control;

use super::Worker;
use crate::paths::Advice;

/// Every ten seconds bbr sends next to nothing for 200 ms and a round trip, to see the path without a queue
/// (`bbr_min_rtt_win_sec`, net/ipv4/tcp_bbr.c), and where segments get lost it needs seconds to come back. Lanes that are
/// paced together keep no queue: so their bbr begins anew before that, with the window that it has, one after the other.
const RENEWED_AFTER: Duration = Duration::from_secs(4);
const RENEWED_APART: Duration = Duration::from_millis(160);
const TURNS: u32 = 16;

/// On slower paths the rate is known roughly, and a bbr that begins may overrun them.
const RENEWED_FROM_BYTES_PER_S: u64 = 1_250_000;

impl Worker {
    /// A lane is made with bbr (the door); what it is worth is only known later.
    pub(super) fn choose_congestion(&mut self, id: LaneId, advice: &Advice) {
        let Some(lane) = self.lanes.get_mut(id) else { return };
        let is_paced = advice.found_bytes_per_s.is_some_and(|rate| rate >= RENEWED_FROM_BYTES_PER_S);
        let is_old = self.now >= lane.chosen + RENEWED_AFTER + RENEWED_APART * (id.0 % TURNS);
        let names: &[&str] = match (lane.congestion, advice.congestion) {
            (Congestion::Cubic, Congestion::Bbr) => &["bbr"],
            (Congestion::Bbr, Congestion::Cubic) => &["cubic"],
            // The kernel takes the one that a socket has for no change. Everybody may choose reno.
            (Congestion::Bbr, Congestion::Bbr) if is_paced && is_old && lane.shares > 0 => {
                &["bbr", "reno", "bbr"]
            }
            (Congestion::Bbr, Congestion::Bbr) | (Congestion::Cubic, Congestion::Cubic) => return,
        };
        (lane.congestion, lane.chosen) = (advice.congestion, self.now);
        let Some(fd) = self.proactor.fd(lane.socket) else { return };
        // Where bbr is refused, the first try says so.
        if let Err(error) = names.iter().try_for_each(|name| set_congestion_control(&fd, name)) {
            tracing::debug!(?names, %error, "a lane keeps its congestion control");
        }
    }
}
