//! Detects transfers that do not advance. A node retries a transfer for a day before it fails, so the counts of ended
//! transfers would not show a change that stops all of them.
use std::collections::BTreeMap;
use std::time::Duration;

/// An unfinished transfer that is meant to advance.
#[derive(Debug, Clone, Copy)]
pub struct WatchedTransfer<'a> {
    /// The transfer's ID.
    pub id: u64,
    /// The peer's name.
    pub peer: &'a str,
    /// A number that grows while the transfer advances.
    pub progress: u64,
    /// Whether it has a lane, instead of waiting for one or for a retry.
    pub is_connected: bool,
}

/// Watches one group's transfers on one node. They count as stalled if none of those to some peer advances, because a
/// single transfer may wait for one of higher priority.
#[derive(Debug, Clone, Default)]
pub struct StallDetector {
    peers: BTreeMap<String, PeerProgress>,
}

#[derive(Debug, Clone, Default)]
struct PeerProgress {
    /// The highest progress of each transfer. A new attempt counts from zero again, which is no advance.
    transfers: BTreeMap<u64, u64>,
    advanced_at: Duration,
    is_connected: bool,
}

impl StallDetector {
    /// Takes the current transfers, and returns whether those to some peer are stalled.
    pub fn poll(&mut self, now: Duration, transfers: &[WatchedTransfer<'_>]) -> bool {
        let previous = std::mem::take(&mut self.peers);
        for transfer in transfers {
            let before = previous.get(transfer.peer);
            let advanced_at = before.map_or(now, |before| before.advanced_at);
            let peer = self.peers.entry(transfer.peer.to_owned());
            let peer = peer.or_insert_with(|| PeerProgress { advanced_at, ..PeerProgress::default() });
            let highest = before.and_then(|before| before.transfers.get(&transfer.id)).copied().unwrap_or(0);
            if transfer.progress > highest {
                peer.advanced_at = now;
            }
            peer.transfers.insert(transfer.id, transfer.progress.max(highest));
            peer.is_connected |= transfer.is_connected;
        }
        self.peers.values().any(|peer| {
            // A connected transfer also stands still while one side hashes or flushes a large file.
            let limit = if peer.is_connected { CONNECTED_MAX } else { WAITING_MAX };
            now.saturating_sub(peer.advanced_at) >= limit
        })
    }

    /// Notes that a transfer to `peer` has succeeded. A short one can start and end between two polls.
    pub fn handle_success(&mut self, peer: &str) {
        self.peers.remove(peer);
    }
}

const WAITING_MAX: Duration = Duration::from_secs(30);
const CONNECTED_MAX: Duration = Duration::from_secs(120);

#[cfg(test)]
mod tests {
    use super::*;

    /// The first second at which the transfers count as stalled.
    fn first_stall(transfers: impl Fn(u64) -> Vec<WatchedTransfer<'static>>) -> Option<u64> {
        let mut detector = StallDetector::default();
        (0..600).find(|second| detector.poll(Duration::from_secs(*second), &transfers(*second)))
    }

    #[test]
    fn transfers_are_stalled_if_none_to_their_peer_advances() {
        let waiting = WatchedTransfer { id: 1, peer: "lyon", progress: 0, is_connected: false };
        let moving = |progress| WatchedTransfer { id: 2, progress, is_connected: true, ..waiting };
        assert_eq!(first_stall(|_| vec![waiting]), Some(30));
        assert_eq!(first_stall(|second| vec![waiting, moving(second)]), None);
        assert_eq!(
            first_stall(|second| vec![waiting, WatchedTransfer { peer: "oslo", ..moving(second) }]),
            Some(30)
        );
        assert_eq!(first_stall(|second| vec![moving(second.min(10))]), Some(130));
        // Neither new transfers nor attempts that reach the same point again hide a stall.
        assert_eq!(first_stall(|id| vec![waiting, WatchedTransfer { id, ..waiting }]), Some(30));
        assert_eq!(first_stall(|second| vec![moving(second % 11)]), Some(130));
    }
}
