//! Accounts for each lane's own congestion control: which algorithm it runs, when that is restarted, and which part of the
//! lane's share of the rate its window cannot use.
use super::Congestion;
use crate::io::Time;

/// The algorithm that was last started on a lane, and when.
#[derive(Debug)]
pub struct LaneCongestion {
    selected: Congestion,
    since: Time,
}

/// How a lane's algorithm changes. The lane keeps its window.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CongestionChange {
    /// Another algorithm starts.
    Switch(Congestion),
    /// BBR starts again, without what it has learned.
    RestartBbr,
}

impl LaneCongestion {
    /// Lanes are opened with BBR, because the best algorithm is known only once the path is measured.
    #[must_use]
    pub const fn new(now: Time) -> Self {
        Self { selected: Congestion::Bbr, since: now }
    }

    /// Applies the algorithm that the rate controller wants. `steered_lane` is any number that differs between the lanes
    /// of a path, if the lane is sending and startup has found the path's rate.
    pub fn select(
        &mut self,
        wanted: Congestion,
        steered_lane: Option<u32>,
        now: Time,
    ) -> Option<CongestionChange> {
        let restart_at =
            |lane| self.since + RESTART_INTERVAL_NS + RESTART_STAGGER_NS * u64::from(lane % STAGGER_SLOTS);
        let change = if wanted != self.selected {
            CongestionChange::Switch(wanted)
        } else if wanted == Congestion::Bbr && steered_lane.is_some_and(|lane| now >= restart_at(lane)) {
            CongestionChange::RestartBbr
        } else {
            return None;
        };
        *self = Self { selected: wanted, since: now };
        Some(change)
    }
}

/// The fraction of its pacing rate that a lane cannot use in the next RTT, even if its window doubles. The window is that
/// small if the lane is new or has had heavy loss.
#[must_use]
pub fn spare_thousandths(window_bytes_per_s: u64, rate_bytes_per_s: u64) -> u32 {
    (1000.0 * (1.0 - 2.0 * window_bytes_per_s as f64 / rate_bytes_per_s as f64)).max(0.0) as u32
}

/// The number by which a rate is divided among `busy` lanes. The rate that window-limited lanes cannot use goes to the
/// other lanes, which get at most twice their equal share.
#[must_use]
pub fn lanes_in_use(busy: u16, spare_thousandths: u32) -> f64 {
    let busy = f64::from(busy.max(1));
    busy - (f64::from(spare_thousandths) / 1000.0).min(busy / 2.0)
}

/// Every ten seconds BBR enters PROBE_RTT and sends almost nothing for 200 ms plus one RTT (`bbr_min_rtt_win_sec`,
/// net/ipv4/tcp_bbr.c). With packet loss, it needs seconds to recover. The rate controller drains the queue itself, so BBR
/// is restarted before that, one lane at a time.
const RESTART_INTERVAL_NS: Time = 4_000_000_000;
const RESTART_STAGGER_NS: Time = 160_000_000;
const STAGGER_SLOTS: u32 = 16;
