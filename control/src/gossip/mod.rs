//! Gossip between cluster members: liveness, health and stored baselines. No decision depends on this state, so it
//! needs neither ordering nor a quorum, and it keeps working between any members that are connected.
//!
//! [`run`] drives `dwcp_crdt::Replica` over the cluster's connections. [`Sync`] exposes it to the HTTP API, metrics and
//! health checks.
mod node_state;
mod replica;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dwcp_api::ClusterState;
use dwcp_crdt::{Input, Output};

use crate::app::App;
use crate::cluster::{Latency, LocalMember};
use crate::stats::monotonic_ns;
use node_state::Publisher;
use replica::{GossipState, now};

/// This node's gossip state, if it participates.
#[derive(Debug, Default)]
pub(crate) struct Sync(Mutex<Option<GossipState>>);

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
pub(crate) struct SyncStats {
    /// From a request to its complete response.
    pub(crate) latency: Latency,
    /// Quantiles of the recent latencies in seconds, with their labels.
    pub(crate) quantiles: [(&'static str, Option<f64>); 3],
    pub(crate) exchanges: dwcp_crdt::Stats,
    /// The number of keys, tombstones and bytes.
    pub(crate) size: (usize, usize, usize),
    /// The name of each other member, and the age of its last update in seconds.
    pub(crate) ages: Vec<(String, f64)>,
}

impl Sync {
    fn live(&self) -> MutexGuard<'_, Option<GossipState>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The health of gossip; `None` if this node does not participate.
    pub(crate) fn news(&self) -> Option<GossipHealth> {
        self.live().as_ref().map(|live| live.health(monotonic_ns()))
    }

    /// The known state of all members; `None` if this node does not participate.
    pub(crate) fn state(&self) -> Option<ClusterState> {
        self.live().as_ref().map(|live| live.state(monotonic_ns()))
    }

    /// Statistics; `None` if this node does not participate.
    pub(crate) fn figures(&self) -> Option<SyncStats> {
        self.live().as_ref().map(|live| live.stats(monotonic_ns()))
    }
}

/// Runs gossip whenever this node is a member and `sync.enabled` is set.
pub(crate) async fn run(app: Arc<App>) {
    loop {
        match app.cluster.member() {
            Ok(running) if app.settings().config.sync.enabled => {
                participate(&app, &running).await;
                *app.sync.live() = None;
            }
            _ => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

/// Runs until this node leaves the cluster or gossip is disabled.
async fn participate(app: &Arc<App>, running: &Arc<LocalMember>) {
    let mut messages = running.states.listen();
    let Some(live) = GossipState::new(running, &app.settings().config.sync) else {
        // The current epoch does not include this node yet; a later one will.
        return tokio::time::sleep(POLL_INTERVAL).await;
    };
    let mut due_ns = monotonic_ns();
    *app.sync.live() = Some(live);
    let mut publisher = Publisher::new(app.cluster.directory());
    loop {
        let pause = Duration::from_nanos(due_ns.saturating_sub(monotonic_ns()));
        tokio::select! {
            message = messages.recv() => {
                let Some((from, bytes, _permit)) = message else { return };
                if let Some(live) = app.sync.live().as_mut() {
                    live.handle_message(from, &bytes);
                }
            }
            () = tokio::time::sleep(pause) => {
                let settings = app.settings();
                let is_member = app.cluster.member().is_ok_and(|now| Arc::ptr_eq(&now, running));
                if !is_member || !settings.config.sync.enabled {
                    return;
                }
                let report = publisher.sample(app).await;
                let mut slot = app.sync.live();
                let Some(live) = slot.as_mut() else { return };
                live.follow(running, &settings.config.sync);
                publisher.publish(live, report);
                // This input never fails.
                let _ = live.replica.handle(now(), Input::Timeout);
                due_ns = monotonic_ns() + settings.config.sync.sync_interval.as_nanos() as u64;
            }
        }
        if let Some(live) = app.sync.live().as_mut() {
            dispatch_outputs(live, running);
        }
    }
}

fn dispatch_outputs(live: &mut GossipState, running: &LocalMember) {
    while let Some(output) = live.replica.poll_output() {
        match output {
            Output::Send { to, bytes } => {
                if let Some(to) = live.replica_of(to) {
                    running.send_state(to, bytes);
                }
            }
            Output::Synchronised { took_ns, .. } => live.observe(Duration::from_nanos(took_ns)),
        }
    }
}

const POLL_INTERVAL: Duration = Duration::from_secs(1);
