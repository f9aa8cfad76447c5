//! The data that `dwcp top` shows: the daemon's latest responses and the history of its rates.
use std::collections::VecDeque;

use dwcp_api::{CoreStatus, Health, IncomingTransfer, PeerStats, Status, Transfer};

/// The daemon's responses from one refresh.
pub(super) struct Snapshot {
    pub(super) status: Status,
    pub(super) health: Health,
    pub(super) peers: Vec<PeerStats>,
    /// Active transfers first.
    pub(super) transfers: Vec<Transfer>,
    /// Transfers that peers started, running ones first.
    pub(super) incoming: Vec<IncomingTransfer>,
}

/// The latest snapshot and the recent rates.
#[derive(Default)]
pub(super) struct View {
    pub(super) latest: Option<Snapshot>,
    /// Why the last refresh failed.
    pub(super) error: Option<String>,
    pub(super) is_paused: bool,
    /// Bytes per second, oldest first.
    pub(super) sending: VecDeque<u64>,
    pub(super) receiving: VecDeque<u64>,
}

impl View {
    /// Records a new snapshot.
    pub(super) fn handle_snapshot(&mut self, snapshot: Snapshot) {
        let sum = |rate: fn(&CoreStatus) -> u64| snapshot.status.cores.iter().map(rate).sum();
        record(&mut self.sending, sum(|core| core.send_rate_bytes_per_s));
        record(&mut self.receiving, sum(|core| core.receive_rate_bytes_per_s));
        self.latest = Some(snapshot);
        self.error = None;
    }

    /// Records that the daemon did not respond. The previous snapshot stays on the screen.
    pub(super) fn handle_error(&mut self, message: String) {
        record(&mut self.sending, 0);
        record(&mut self.receiving, 0);
        self.error = Some(message);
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
