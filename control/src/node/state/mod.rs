//! The node's shared state. `Node` holds it behind one lock, so that each dataplane event, store result or configuration
//! change is applied atomically. Each part owns its fields; this module only coordinates changes that span several
//! parts.
//!
//! State that need not change together with the job table does not belong here: it goes into its feature's handle.
mod dataplane;
mod events;
mod faults;
mod peer_messages;
pub(crate) mod recovery;

use dwcp_abi::shm::WorkerCounter;
use dwcp_config::Config;

use crate::auth::RateLimits;
use crate::auth::api_keys::ApiKeys;
use crate::incoming::Incoming;
use crate::jobs::{Jobs, RecoveredJobs};
use crate::monitoring::history::PendingHistory;
use crate::node::state::recovery::Recoveries;
use crate::peers::Peers;
use crate::store::{LastBackup, Recovered, StoreError};
use crate::tunnels::Tunnels;
use crate::util::Now;
use dataplane::Dataplane;
use faults::Faults;
use peer_messages::PeerMessages;

/// The state behind `Node::lock`.
pub(crate) struct NodeState {
    pub(crate) jobs: Jobs,
    /// Transfers that peers start on this node.
    pub(crate) incoming: Incoming,
    pub(crate) peer_messages: PeerMessages,
    pub(crate) peers: Peers,
    pub(crate) tunnels: Tunnels,
    pub(crate) dataplane: Dataplane,
    pub(crate) recoveries: Recoveries,
    pub(crate) faults: Faults,
    pub(crate) history: PendingHistory,
    pub(crate) keys: ApiKeys,
    pub(crate) rate_limits: RateLimits,
    pub(crate) last_backup: Option<LastBackup>,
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

impl NodeState {
    /// Creates the state of a node that has not read its store yet.
    pub(crate) fn new(config: &Config) -> Self {
        let mut peers = Peers::default();
        peers.handle_config(config);
        Self {
            jobs: Jobs::new(config),
            incoming: Incoming::default(),
            peer_messages: PeerMessages::default(),
            peers,
            tunnels: Tunnels::default(),
            dataplane: Dataplane::default(),
            recoveries: Recoveries::new(config),
            faults: Faults::default(),
            history: PendingHistory::default(),
            keys: ApiKeys::default(),
            rate_limits: RateLimits::new(config),
            last_backup: None,
        }
    }

    /// The work that stopping the node now would interrupt.
    pub(crate) fn active_counts(&self) -> ActiveCounts {
        // Read fresh statistics: a peer may have started a transfer since the last poll.
        let stats = self.dataplane.read_stats();
        ActiveCounts {
            transfers: self.jobs.in_progress() as u64,
            peer_transfers: stats.map_or(0, |stats| stats.sum(WorkerCounter::JobsOfPeers)),
            connections: self.tunnels.connections(),
        }
    }

    /// Applies a new configuration, whose peers include the cluster's members.
    pub(crate) fn handle_config(&mut self, config: &Config, now: Now) {
        self.peers.handle_config(config);
        self.tunnels.handle_config(config);
        self.jobs.handle_config(config, now);
        self.recoveries.handle_config(config);
        self.rate_limits.handle_config(config);
    }

    /// Runs once a second, to advance the timers and to sample the dataplane's statistics.
    pub(crate) fn handle_tick(&mut self, now: Now) {
        self.jobs.handle_tick(now);
        self.incoming.handle_tick();
        self.peer_messages.expire(now);
        let finished = self.jobs.finished();
        self.dataplane.sample(now, finished, self.jobs.request_errors());
        if self.dataplane.is_attached() {
            self.history.sampler.observe(self.dataplane.stats(), finished);
        }
    }

    /// Installs the state recovered from the store.
    pub(crate) fn handle_recovered(&mut self, recovered: Recovered) {
        let Recovered { unfinished, next_id, incoming, keys, tunnels, backup } = recovered;
        self.keys = ApiKeys::new(keys);
        self.tunnels = Tunnels::new(tunnels);
        self.last_backup = backup;
        self.incoming.handle_recovered(incoming);
        self.jobs.handle_recovered(RecoveredJobs { unfinished, next_id });
    }

    /// Records the result of a store write. Returns whether the store's health changed.
    pub(crate) fn handle_store_result(&mut self, result: Result<(), StoreError>) -> bool {
        let had_failed = self.faults.store_error().is_some();
        match result {
            Ok(()) if self.jobs.unstored() == 0 => self.faults.clear_store_error(),
            Ok(()) => {}
            Err(error) => self.faults.handle_store_error("write", &error),
        }
        had_failed != self.faults.store_error().is_some()
    }
}
