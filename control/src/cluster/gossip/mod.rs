//! Gossip between cluster members: liveness, health, stored baselines and the fleet's facts. This state is only advice,
//! so it needs neither ordering nor a quorum, and it keeps working between any members that are connected.
//!
//! `cluster::tasks::gossip` drives `dwcp_crdt::Replica` between the voters, and `dwcp_crdt::Star` for the non-voters. [`Gossip`]
//! exposes both to the HTTP API, metrics and health checks.
mod clocks;
pub(crate) mod facts;
mod node_state;
mod replica;
mod versions;

use std::sync::{Mutex, MutexGuard};

use dwcp_api::ClusterState;
use dwcp_cluster::Latency;

use crate::monitoring::stats::monotonic_ns;
use crate::util::lock;
use facts::OwnFacts;
pub(crate) use node_state::Publisher;
pub(crate) use replica::{GossipState, now};

/// This node's part in gossip. `state` is locked before `own_facts`.
#[derive(Debug, Default)]
pub(crate) struct Gossip {
    state: Mutex<Option<GossipState>>,
    own_facts: Mutex<OwnFacts>,
    /// Signals a change of this node's facts that should not wait for the next round.
    pub(crate) urgent: tokio::sync::Notify,
}

/// The state of gossip, for health checks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum GossipHealth {
    /// Updates arrive within `sync.max_staleness` plus the convergence timeout.
    Fresh,
    /// No update has arrived yet.
    Starting,
    /// Updates are overdue; the text has the details.
    Stale(String),
}

/// Gossip statistics for metrics.
#[derive(Debug)]
pub(crate) struct GossipStats {
    /// From a request to its complete response.
    pub(crate) latency: Latency,
    /// Three quantiles, each with its value over the recent latencies in seconds.
    pub(crate) quantiles: [(f64, Option<f64>); 3],
    pub(crate) exchanges: dwcp_crdt::Stats,
    pub(crate) entries: usize,
    pub(crate) tombstones: usize,
    pub(crate) bytes: usize,
    /// The name of each other member, and the age of its last update in seconds.
    pub(crate) ages: Vec<(String, f64)>,
}

impl Gossip {
    /// Locks the state; it is `None` if this node does not participate.
    pub(crate) fn lock(&self) -> MutexGuard<'_, Option<GossipState>> {
        lock(&self.state)
    }

    /// Writes the changes of this node's facts to the replica.
    pub(crate) fn write_facts(&self) {
        if let Some(state) = self.lock().as_mut() {
            lock(&self.own_facts).write_to(&mut state.replica, state.me);
        }
    }

    /// The health of gossip; `None` if this node does not participate.
    pub(crate) fn health(&self) -> Option<GossipHealth> {
        self.lock().as_ref().map(|gossip| gossip.health(monotonic_ns()))
    }

    /// The known state of all members; `None` if this node does not participate.
    pub(crate) fn state(&self) -> Option<ClusterState> {
        self.lock().as_ref().map(|gossip| gossip.state(monotonic_ns()))
    }

    /// Statistics; `None` if this node does not participate.
    pub(crate) fn stats(&self) -> Option<GossipStats> {
        self.lock().as_ref().map(|gossip| gossip.stats(monotonic_ns()))
    }
}
