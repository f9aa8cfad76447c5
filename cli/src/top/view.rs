//! The data that `dwcp top` shows: the daemon's latest responses and the history of its rates.
use std::collections::VecDeque;
use std::time::Instant;

use dwcp_api::{
    CoreStatus, Dataset, FleetMemberState, FleetView, Health, IncomingTransfer, PeerStats, RateHistory,
    Status, Transfer,
};

/// The daemon's responses from one refresh.
pub(super) struct Snapshot {
    pub(super) status: Status,
    pub(super) health: Health,
    pub(super) peers: Vec<PeerStats>,
    /// Active transfers first.
    pub(super) transfers: Vec<Transfer>,
    /// Transfers that peers started, running ones first.
    pub(super) incoming: Vec<IncomingTransfer>,
    /// `None` outside a cluster.
    pub(super) fleet: Option<FleetView>,
    pub(super) datasets: Vec<Dataset>,
    /// `None` if the daemon is too old to keep its recent rates.
    pub(super) rates: Option<RateHistory>,
}

/// The latest snapshot and the recent rates.
#[derive(Default)]
pub(super) struct View {
    pub(super) latest: Option<Snapshot>,
    pub(super) received_at: Option<Instant>,
    /// Why the last refresh failed.
    pub(super) error: Option<String>,
    pub(super) is_paused: bool,
    pub(super) shows_fleet: bool,
    /// Bytes per second, oldest first: the daemon's value for each second, or else one for each refresh.
    pub(super) sending: VecDeque<u64>,
    pub(super) receiving: VecDeque<u64>,
}

impl View {
    /// Records a new snapshot.
    pub(super) fn handle_snapshot(&mut self, snapshot: Snapshot) {
        let sum = |rate: fn(&CoreStatus) -> u64| snapshot.status.cores.iter().map(rate).sum();
        if let Some(rates) = &snapshot.rates {
            self.sending = rates.sent_bytes_per_s.clone().into();
            self.receiving = rates.received_bytes_per_s.clone().into();
        } else {
            record(&mut self.sending, sum(|core| core.send_rate_bytes_per_s));
            record(&mut self.receiving, sum(|core| core.receive_rate_bytes_per_s));
        }
        self.received_at = Some(Instant::now());
        self.latest = Some(snapshot);
        self.error = None;
    }

    /// Records that the daemon did not respond. The previous snapshot stays on the screen, but the states of
    /// members and data sets are no longer known.
    pub(super) fn handle_error(&mut self, message: String) {
        record(&mut self.sending, 0);
        record(&mut self.receiving, 0);
        self.error = Some(message);
        let Some(snapshot) = &mut self.latest else { return };
        snapshot.datasets.clear();
        for member in snapshot.fleet.iter_mut().flat_map(|fleet| &mut fleet.members) {
            (member.state, member.traffic) = (FleetMemberState::Unknown, None);
            member.standby_uplink = None;
        }
    }

    /// The age of the snapshot in seconds, if the daemon no longer responds.
    pub(super) fn stale_s(&self) -> Option<u64> {
        self.received_at.filter(|_| self.error.is_some()).map(|at| at.elapsed().as_secs())
    }
}

fn record(rates: &mut VecDeque<u64>, rate: u64) {
    rates.push_back(rate);
    if rates.len() > HISTORY_MAX {
        rates.pop_front();
    }
}

/// More than the widest screen shows.
const HISTORY_MAX: usize = 1024;
