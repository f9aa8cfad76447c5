//! The mutable state that the app's lock protects.
use std::collections::VecDeque;
use std::sync::Arc;

use dwcp_abi::shm::WorkerCounter;
use dwcp_api::{RecentError, Timestamp};
use dwcp_policy::RateLimiter;

use super::unix_ms;
use crate::api_keys::ApiKeys;
use crate::history::{Allocation, Sampler};
use crate::ipc::Attachment;
use crate::jobs::Jobs;
use crate::metrics::Histogram;
use crate::peers::Peers;
use crate::recovery::Recoveries;
use crate::stats::{Figures, Rates};
use crate::store::{Recovered, StoreError};
use crate::tunnels::Tunnels;

/// The state behind [`super::App::lock`].
pub(crate) struct Shared {
    pub(crate) jobs: Jobs,
    /// Transfers that peers start on this node.
    pub(crate) incoming: crate::incoming::Incoming,
    pub(crate) keys: ApiKeys,
    pub(crate) limiter: RateLimiter,
    /// A separate limiter for unauthenticated clients, so that they cannot evict authenticated ones.
    pub(crate) anonymous_limiter: RateLimiter,
    /// Certificates loaded by the HTTPS listener; empty if HTTPS is off.
    pub(crate) certificates: Vec<crate::certificates::InUse>,
    pub(crate) peers: Peers,
    pub(crate) tunnels: Tunnels,
    pub(crate) recoveries: Recoveries,
    pub(crate) dataplane: Option<Arc<Attachment>>,
    /// SHA-256 of the node's certificate, once the dataplane has reported it.
    pub(crate) fingerprint: Option<[u8; 32]>,
    pub(crate) figures: Figures,
    pub(crate) rates: Rates,
    pub(crate) sampler: Sampler,
    /// Allocations of the last runtime configuration, until they are stored.
    pub(crate) given: Option<Vec<Allocation>>,
    pub(crate) links: Vec<crate::nic_speed::Link>,
    pub(crate) recent_errors: VecDeque<RecentError>,
    pub(crate) totals: Totals,
    /// Why no dataplane is attached.
    pub(crate) ipc_error: Option<String>,
    /// The dataplane uses another IPC version, which only an operator can fix.
    pub(crate) is_version_mismatch: bool,
    pub(crate) store_error: Option<String>,
    /// Consensus health; `None` if the node is not in a cluster.
    pub(crate) agreement: Option<crate::cluster::ClusterHealth>,
    /// Gossip health; `None` if gossip is not running.
    pub(crate) news: Option<crate::gossip::GossipHealth>,
    /// Why the active configuration differs from the files.
    pub(crate) config_error: Option<String>,
    /// Time (Unix milliseconds) and size of the last backup.
    pub(crate) backup: Option<(u64, u64)>,
    pub(crate) metrics_listener: Option<(u16, bool)>,
    /// When the dataplane attached, on the clock that its heartbeats use.
    pub(crate) attached_ns: u64,
    pub(super) last_instance: Option<u64>,
}

/// Control's own counters.
#[derive(Debug, Clone)]
pub(crate) struct Totals {
    /// Lifetimes of closed lanes.
    pub(crate) lane_lifetimes: Histogram,
    pub(crate) dataplane_restarts: u64,
    pub(crate) invalid_events: u64,
}

impl Default for Totals {
    fn default() -> Self {
        Self {
            lane_lifetimes: Histogram::new(LANE_LIFETIME_BOUNDS_US),
            dataplane_restarts: 0,
            invalid_events: 0,
        }
    }
}

/// Counts of work in progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ActiveCounts {
    pub(crate) transfers: u64,
    /// Transfers started by peers.
    pub(crate) peer_transfers: u64,
    /// Tunnel connections.
    pub(crate) connections: u64,
}

impl ActiveCounts {
    pub(crate) fn is_empty(self) -> bool {
        self.transfers + self.peer_transfers + self.connections == 0
    }
}

impl Shared {
    /// The work that stopping the node now would interrupt.
    pub(crate) fn under_way(&self) -> ActiveCounts {
        // Read fresh statistics: a peer may have started a transfer since the last poll.
        let figures = self.dataplane.as_ref().map(|dataplane| Figures::read(dataplane, &self.figures));
        ActiveCounts {
            transfers: self.jobs.under_way() as u64,
            peer_transfers: figures.map_or(0, |figures| figures.sum(WorkerCounter::JobsOfPeers)),
            connections: self.tunnels.connections(),
        }
    }

    /// Installs the state recovered from the store.
    pub(super) fn handle_recovered(&mut self, mut recovered: Recovered) {
        self.keys = ApiKeys::new(std::mem::take(&mut recovered.keys));
        self.tunnels = Tunnels::new(std::mem::take(&mut recovered.tunnels));
        self.backup = recovered.backup;
        self.incoming.handle_recovered(std::mem::take(&mut recovered.incoming));
        self.jobs.handle_recovered(recovered);
    }

    /// Records the result of a store write. Returns whether the store's health changed.
    pub(super) fn handle_store_result(&mut self, result: Result<(), StoreError>) -> bool {
        let before = self.store_error.is_some();
        match result {
            Ok(()) if self.jobs.unstored() == 0 => self.store_error = None,
            Ok(()) => {}
            Err(error) => {
                let text = error.to_string();
                if !before {
                    self.note_error("store", "write", &text);
                }
                self.store_error = Some(text);
            }
        }
        before != self.store_error.is_some()
    }

    pub(super) fn note_error(&mut self, component: &str, kind: &str, message: &str) {
        let error = RecentError {
            timestamp: Timestamp::from_unix_ms(unix_ms()),
            component: component.to_owned(),
            kind: kind.to_owned(),
            message: message.to_owned(),
        };
        // Deduplicate, so that an operation that is retried repeatedly does not evict other errors.
        self.recent_errors
            .retain(|previous| (&previous.kind, &previous.message) != (&error.kind, &error.message));
        self.recent_errors.truncate(RECENT_ERRORS_MAX - 1);
        self.recent_errors.push_front(error);
    }
}

/// Histogram bounds, from 100 ms to one day.
const LANE_LIFETIME_BOUNDS_US: &[u64] = &[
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
