//! What stands behind the lock of the shared state.
use std::collections::VecDeque;
use std::sync::Arc;

use dwcp_abi::shm::WorkerCounter;
use dwcp_api::{RecentError, Timestamp};
use dwcp_policy::RateLimiter;

use super::unix_ms;
use crate::access::ApiKeys;
use crate::figures::{Figures, Rates};
use crate::history::{Allocation, Sampler};
use crate::jobs::Jobs;
use crate::link::Attachment;
use crate::metrics::Times;
use crate::peers::Peers;
use crate::recovery::Recoveries;
use crate::store::{Recovered, StoreError};
use crate::tunnels::Tunnels;

/// What stands behind the lock.
pub(crate) struct Shared {
    pub(crate) jobs: Jobs,
    /// Transfers that peers start on this node.
    pub(crate) incoming: crate::incoming::Incoming,
    pub(crate) keys: ApiKeys,
    pub(crate) limiter: RateLimiter,
    /// Of callers that are nobody: however many they are, they take no room from those that are known.
    pub(crate) strangers: RateLimiter,
    /// Those that the HTTPS interface uses; none where there is no such interface.
    pub(crate) certificates: Vec<crate::certificates::InUse>,
    pub(crate) peers: Peers,
    pub(crate) tunnels: Tunnels,
    pub(crate) recoveries: Recoveries,
    pub(crate) dataplane: Option<Arc<Attachment>>,
    /// SHA-256 of the node's certificate, once the dataplane said it.
    pub(crate) fingerprint: Option<[u8; 32]>,
    pub(crate) figures: Figures,
    pub(crate) rates: Rates,
    pub(crate) sampler: Sampler,
    /// What the last plan gave, until the store has it.
    pub(crate) given: Option<Vec<Allocation>>,
    pub(crate) links: Vec<crate::links::Link>,
    pub(crate) recent_errors: VecDeque<RecentError>,
    pub(crate) totals: Totals,
    /// Why there is no dataplane.
    pub(crate) link_trouble: Option<String>,
    /// The dataplane speaks another version: only a person helps.
    pub(crate) is_version_wrong: bool,
    pub(crate) store_trouble: Option<String>,
    /// How the cluster does that this node is in; `None` where it is in none.
    pub(crate) agreement: Option<crate::cluster::Agreement>,
    /// Whether its members hear of each other; `None` where they are not asked.
    pub(crate) news: Option<crate::sync::News>,
    /// Why the configuration in use is not the one of the files.
    pub(crate) config_trouble: Option<String>,
    /// When the last copy of the state was made, and its bytes.
    pub(crate) backup: Option<(u64, u64)>,
    pub(crate) metrics_listener: Option<(u16, bool)>,
    /// When the dataplane was attached, by the clock of its heartbeats.
    pub(crate) attached_ns: u64,
    pub(super) last_instance: Option<u64>,
}

/// Counters of control itself.
#[derive(Debug, Clone)]
pub(crate) struct Totals {
    /// How long lanes stood that have ended.
    pub(crate) lane_lives: Times,
    pub(crate) dataplane_restarts: u64,
    pub(crate) garbage: u64,
}

impl Default for Totals {
    fn default() -> Self {
        Self { lane_lives: Times::new(LANE_LIVES_US), dataplane_restarts: 0, garbage: 0 }
    }
}

/// What has begun and not ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct UnderWay {
    pub(crate) transfers: u64,
    /// Ordered by peers.
    pub(crate) peer_transfers: u64,
    /// Tunnelled.
    pub(crate) connections: u64,
}

impl UnderWay {
    pub(crate) fn is_nothing(self) -> bool {
        self.transfers + self.peer_transfers + self.connections == 0
    }
}

impl Shared {
    /// What would be cut off if the node stopped now.
    pub(crate) fn under_way(&self) -> UnderWay {
        // Fresh pages: a transfer of a peer may have begun since the last look.
        let figures = self.dataplane.as_ref().map(|dataplane| Figures::read(dataplane, &self.figures));
        UnderWay {
            transfers: self.jobs.under_way() as u64,
            peer_transfers: figures.map_or(0, |figures| figures.sum(WorkerCounter::JobsOfPeers)),
            connections: self.tunnels.connections(),
        }
    }

    /// The store is open, and this is what it knew.
    pub(super) fn handle_recovered(&mut self, mut recovered: Recovered) {
        self.keys = ApiKeys::new(std::mem::take(&mut recovered.keys));
        self.tunnels = Tunnels::new(std::mem::take(&mut recovered.tunnels));
        self.backup = recovered.backup;
        self.incoming.handle_recovered(std::mem::take(&mut recovered.incoming));
        self.jobs.handle_recovered(recovered);
    }

    /// Whether the store's state is another one now.
    pub(super) fn handle_store_result(&mut self, result: Result<(), StoreError>) -> bool {
        let before = self.store_trouble.is_some();
        match result {
            Ok(()) if self.jobs.unstored() == 0 => self.store_trouble = None,
            Ok(()) => {}
            Err(error) => {
                let text = error.to_string();
                if !before {
                    self.note_error("store", "write", &text);
                }
                self.store_trouble = Some(text);
            }
        }
        before != self.store_trouble.is_some()
    }

    pub(super) fn note_error(&mut self, component: &str, kind: &str, message: &str) {
        let error = RecentError {
            timestamp: Timestamp::from_unix_ms(unix_ms()),
            component: component.to_owned(),
            kind: kind.to_owned(),
            message: message.to_owned(),
        };
        // What is tried again and again fails in the same way, and is to push nothing else out.
        self.recent_errors.retain(|former| (&former.kind, &former.message) != (&error.kind, &error.message));
        self.recent_errors.truncate(RECENT_ERRORS_MAX - 1);
        self.recent_errors.push_front(error);
    }
}

/// From a tenth of a second to a day.
const LANE_LIVES_US: &[u64] = &[
    100_000,
    1_000_000,
    10_000_000,
    60_000_000,
    300_000_000,
    1_800_000_000,
    3_600_000_000,
    21_600_000_000,
    86_400_000_000,
];
const RECENT_ERRORS_MAX: usize = 20;
