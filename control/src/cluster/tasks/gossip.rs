//! The gossip task. It passes messages between the cluster's connections and this node's replica, and publishes this
//! node's status at every `sync.sync_interval`.
use std::sync::Arc;
use std::time::Duration;

use dwcp_abi::shm::WorkerCounter;
use dwcp_api::NodeReport;
use dwcp_cluster::LocalMember;
use tokio::time::Instant;

use crate::cluster::ClusterHandle;
use crate::cluster::gossip::{GossipState, Publisher, now};
use crate::monitoring::stats::monotonic_ns;

/// Runs gossip whenever this node is a member and gossip is enabled.
pub(crate) async fn run(handle: Arc<ClusterHandle>, is_busy: impl Fn() -> bool) {
    let mut membership = handle.cluster.watch_member();
    loop {
        membership.mark_unchanged();
        let participation = async {
            match handle.cluster.member() {
                Ok(local) if is_enabled(&handle, &local) => participate(&handle, &local, &is_busy).await,
                // The configuration or the roster may enable gossip later.
                _ => tokio::time::sleep(POLL_INTERVAL).await,
            }
        };
        tokio::select! {
            // The facts of one cluster must not be read in the next.
            Ok(()) = membership.changed() => {}
            () = participation => {}
        }
        *handle.gossip.lock() = None;
    }
}

/// A fleet needs gossip, whatever the configuration says.
fn is_enabled(handle: &ClusterHandle, local: &LocalMember) -> bool {
    handle.node.settings().config.sync.enabled || local.roster().is_fleet_enabled
}

/// Runs until the member stops or gossip is disabled.
async fn participate(handle: &Arc<ClusterHandle>, local: &Arc<LocalMember>, is_busy: &impl Fn() -> bool) {
    let mut messages = local.subscribe_to_gossip();
    let Some(gossip) = GossipState::new(local, &handle.node.settings().config.sync) else {
        // The roster does not include this node yet; a later one will.
        return tokio::time::sleep(POLL_INTERVAL).await;
    };
    let mut due_ns = monotonic_ns();
    *handle.gossip.lock() = Some(gossip);
    let mut publisher = Publisher::new(&handle.node.files.state_dir);
    let mut rosters = local.watch_roster();
    let mut may_flush_at = Instant::now();
    loop {
        let until_urgent = async {
            tokio::time::sleep_until(may_flush_at).await;
            tokio::select! {
                () = handle.gossip.urgent.notified() => {}
                Ok(()) = rosters.changed() => {}
            }
        };
        let pause = Duration::from_nanos(due_ns.saturating_sub(monotonic_ns()));
        tokio::select! {
            message = messages.recv() => {
                let Some((from, bytes, _permit)) = message else { return };
                if let Some(gossip) = handle.gossip.lock().as_mut() {
                    gossip.follow_roster(local.roster());
                    gossip.handle_message(from, &bytes);
                }
            }
            () = until_urgent, if !local.is_voter() => {
                may_flush_at = Instant::now() + FLUSH_INTERVAL;
                handle.gossip.write_facts();
                if let Some(gossip) = handle.gossip.lock().as_mut() {
                    gossip.follow_roster(local.roster());
                    gossip.flush();
                }
            }
            () = tokio::time::sleep(pause) => {
                let settings = handle.node.settings();
                if !is_enabled(handle, local) {
                    return;
                }
                publisher.list_baselines().await;
                let (report, bytes_sent) = sample(handle);
                let is_busy = is_busy();
                if let Some(gossip) = handle.gossip.lock().as_mut() {
                    gossip.recover_from_clock_step(now());
                }
                if !local.is_voter() {
                    handle.gossip.publish_clock_offset();
                }
                handle.gossip.write_facts();
                let mut slot = handle.gossip.lock();
                let Some(gossip) = slot.as_mut() else { return };
                let mut sync = settings.config.sync.clone();
                if local.roster().is_fleet_enabled {
                    sync.sync_interval = sync.sync_interval.min(FLEET_INTERVAL_MAX);
                }
                gossip.follow(local, &sync);
                publisher.publish(gossip, &report, bytes_sent);
                gossip.handle_timeout();
                gossip.set_busy(is_busy);
                gossip.start_star_round(&local.neighbours());
                due_ns = monotonic_ns() + sync.sync_interval.as_nanos() as u64;
            }
        }
        if let Some(gossip) = handle.gossip.lock().as_mut() {
            gossip.dispatch_outputs(local);
        }
    }
}

/// This node's status, and the dataplane's count of uncompressed bytes sent.
fn sample(handle: &ClusterHandle) -> (NodeReport, u64) {
    let health = handle.node.condition.verdict();
    let state = handle.node.lock();
    let deltas = state.dataplane.stats().deltas();
    let report = NodeReport {
        health: health.status,
        circuit_breaker: health.breaker,
        streams: state.dataplane.stats().sum(WorkerCounter::Lanes),
        transfers: state.jobs.active() as u64,
        throughput_bytes_per_s: state.dataplane.rates().goodput(),
        baselines: deltas.baselines,
        baseline_bytes: deltas.baseline_bytes,
    };
    (report, state.dataplane.stats().sum(WorkerCounter::PlainBytesSent))
}

/// A longer interval would make healthy members look silent.
const FLEET_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// The least time between a non-voter's messages outside the rounds.
const FLUSH_INTERVAL: Duration = Duration::from_millis(200);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
