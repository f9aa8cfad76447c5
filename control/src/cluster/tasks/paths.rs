//! Gives the cluster's connections this node's uplinks and the members' further addresses, and tells the other members
//! if this node is on a standby uplink.
use std::sync::Arc;
use std::time::Duration;

use dwcp_api::PathState;
use dwcp_cluster::PathSettings;

use crate::cluster::ClusterHandle;
use crate::cluster::gossip::facts::STANDBY_TOPIC;
use crate::util::ticks;

/// Runs until the process exits.
pub(crate) async fn run(handle: Arc<ClusterHandle>) {
    loop {
        ticks::until_next(POLL_INTERVAL).await;
        configure(&handle);
        publish_standby(&handle);
    }
}

pub(super) fn configure(handle: &ClusterHandle) {
    let mesh = handle.node.mesh();
    // The mesh has validated the addresses.
    let peers = mesh.config.peers.iter().filter(|peer| !peer.addresses.0.is_empty());
    handle.cluster.configure_paths(PathSettings {
        uplinks: mesh.config.transport.uplinks.clone(),
        further_addresses: peers.map(|peer| (peer.identity.0, peer.addresses.0.clone())).collect(),
    });
}

fn publish_standby(handle: &ClusterHandle) {
    let Some(uplink) = handle.cluster.standby_uplink().or_else(|| standby_uplink_of_lanes(handle)) else {
        return handle.gossip.retract(STANDBY_TOPIC);
    };
    if let Err(error) = handle.gossip.publish(STANDBY_TOPIC, &uplink) {
        tracing::debug!(component = "fleet", %error, "cannot publish the standby uplink");
    }
}

/// A standby uplink that has an active path to any peer.
fn standby_uplink_of_lanes(handle: &ClusterHandle) -> Option<String> {
    let settings = handle.node.settings();
    let state = handle.node.lock();
    let is_active = |name: &String| {
        let mut paths = state.peers.path_lists().flat_map(|(_, list)| list.shown());
        paths.any(|path| path.settled == PathState::Active && path.report.uplink.as_ref() == Some(name))
    };
    let mut uplinks = settings.config.transport.uplinks.iter();
    uplinks.find(|uplink| uplink.standby && is_active(&uplink.name)).map(|uplink| uplink.name.clone())
}

const POLL_INTERVAL: Duration = Duration::from_secs(1);
