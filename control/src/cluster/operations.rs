//! This node's entry into a cluster: the name and addresses that it publishes, and creating or joining the cluster.
use std::sync::Arc;
use std::time::Duration;

use dwcp_api::ClusterNode;
use dwcp_cluster::{
    Attributes, ClusterError, JoinPermit, LocalMember, NodeInfo, OwnerKey, Terms, address_towards,
    advertise_address,
};
use dwcp_consensus::{ProtocolKind, Rotation};

use crate::cluster::ClusterHandle;
use crate::cluster::errors::failure;
use crate::http::ApiError;

impl ClusterHandle {
    /// This node's advertised name, address and region, from the request and the configuration. `others` are the
    /// addresses of nodes that must be able to reach it.
    pub(crate) async fn node_info(
        &self,
        node: ClusterNode,
        others: &[&str],
    ) -> Result<NodeInfo, ClusterError> {
        let settings = self.node.settings();
        let consensus = &settings.config.consensus;
        let configured = Some(consensus.address.clone()).filter(|address| !address.is_empty());
        let address = match node.address.or(configured) {
            Some(address) => Some(address),
            None => advertise_address(consensus.listen, others).await.map(|address| address.to_string()),
        };
        let address = address.ok_or_else(|| {
            ClusterError::Impossible(
                "cannot determine the address at which other members reach this node; specify address (--address \
                 HOST:PORT) or set consensus.address"
                    .into(),
            )
        })?;
        let name = node.node_id.unwrap_or_else(|| self.node.node_id.clone());
        Ok(NodeInfo { name, address, region: node.region.unwrap_or_default() })
    }

    /// Joins a cluster. Waits briefly until the member has caught up, so that its roster is complete on return.
    pub(crate) async fn join_cluster(
        &self,
        mut node: ClusterNode,
        permit: &JoinPermit,
    ) -> Result<Arc<LocalMember>, ClusterError> {
        let consensus = self.node.settings().config.consensus.clone();
        let contact = permit.contact();
        // A failed attempt does not use up an invitation, so the node may guess its address.
        let may_guess = matches!(permit, JoinPermit::Invitation(_));
        let has_address = node.address.is_some() || !consensus.address.is_empty();
        if !has_address && self.node.settings().config.fleet.dial_out {
            node.address = Some(String::new());
        } else if !has_address && may_guess && consensus.listen.ip().is_unspecified() {
            node.address =
                address_towards(consensus.listen, contact).await.map(|address| address.to_string());
        }
        let mut about = self.node_info(node, &[contact]).await?;
        match self.cluster.join(&about, consensus.listen, permit, &self.data_address(&about.address)).await {
            // The node is behind NAT or a firewall. An address that the operator has named is meant to work, so its
            // failure remains an error.
            Err(ClusterError::NotReachable(reason)) if !has_address && may_guess => {
                tracing::warn!(component = "acp", reason, "joining as a member that only dials out");
                about.address.clear();
                let result =
                    self.cluster.join(&about, consensus.listen, permit, &self.data_address("")).await;
                result.map_err(|error| explain_failed_fallback(&reason, error))?;
            }
            result => result?,
        }
        let local = self.cluster.member()?;
        let mut roster = local.watch_roster();
        // The node is a member even if the wait times out.
        drop(tokio::time::timeout(CATCH_UP_TIMEOUT, roster.wait_for(|roster| roster.is_caught_up)).await);
        Ok(local)
    }

    /// Whether this node was removed from its cluster, and knows `name` only as a member of it.
    pub(crate) fn has_lost_peer_by_removal(&self, name: &str) -> bool {
        let Some(local) = self.cluster.member().ok().filter(|local| local.is_removed()) else { return false };
        let Some(fingerprint) = local.roster().by_name(name).map(|member| member.fingerprint) else {
            return false;
        };
        self.node
            .settings()
            .config
            .peers
            .iter()
            .all(|peer| peer.name != name && peer.identity.0 != fingerprint)
    }

    /// The `host:port` at which members reach the dataplane, if they reach control at `cluster_address`. It is empty if
    /// this node only dials out.
    pub(crate) fn data_address(&self, cluster_address: &str) -> String {
        let config = &self.node.settings().config;
        if config.fleet.dial_out {
            return String::new();
        }
        if !config.fleet.data_address.is_empty() {
            return config.fleet.data_address.clone();
        }
        if cluster_address.is_empty() {
            return String::new();
        }
        let (data, cluster) = (config.peer_listen.ip(), config.consensus.listen.ip());
        if !data.is_unspecified() && !cluster.is_unspecified() && data != cluster {
            return config.peer_listen.to_string();
        }
        let host = cluster_address.rsplit_once(':').map_or(cluster_address, |(host, _)| host);
        format!("{host}:{}", config.peer_listen.port())
    }
}

/// Creates a cluster that has `key` as its owner key, or else a new key that this node stores.
pub(super) async fn create(
    handle: &ClusterHandle,
    node: ClusterNode,
    key: Option<&OwnerKey>,
    attributes: &Attributes,
) -> Result<Arc<LocalMember>, ApiError> {
    crate::http::mark_waiting();
    let settings = handle.node.settings();
    let peers: Vec<&str> = settings.config.peers.iter().map(|peer| peer.address.as_str()).collect();
    // The founder has the owner key, so it signs its region below instead of stating it.
    let about = handle.node_info(ClusterNode { region: None, ..node }, &peers).await.map_err(failure)?;
    let consensus = &settings.config.consensus;
    let (protocol, rotation) = algorithm(handle, consensus.algorithm.as_str())?;
    handle.cluster.init(&about, consensus.listen, protocol, rotation).await.map_err(failure)?;
    let finish = async {
        let local = handle.cluster.member()?;
        local.announce(&handle.data_address(&about.address)).await?;
        match key {
            Some(key) => drop(local.set_owner_key(None, key.public()).await?),
            None => drop(handle.cluster.create_owner_key(None).await?),
        }
        local.restrict_membership().await?;
        if *attributes != Attributes::default() {
            let key = key.cloned().map_or_else(|| handle.cluster.owner_key(None), Ok)?;
            local.set_attributes(&key, local.fingerprint(), attributes).await?;
        }
        Ok(local)
    };
    let finished: Result<_, ClusterError> = finish.await;
    if finished.is_err() {
        // No other node knows this cluster yet, so the next attempt can create a new one.
        handle.cluster.forget().await.map_err(failure)?;
    }
    finished.map_err(failure)
}

/// The consensus protocol with this name, and its configured rotation.
pub(super) fn algorithm(
    handle: &ClusterHandle,
    name: &str,
) -> Result<(ProtocolKind, Option<Rotation>), ApiError> {
    let protocol = ProtocolKind::ALL.into_iter().find(|kind| kind.name() == name);
    let protocol = protocol
        .ok_or_else(|| ApiError::invalid("algorithm must be one of raft, pbft, bullshark, tpbft, probft"))?;
    let settings = handle.node.settings();
    let consensus = &settings.config.consensus;
    let rotation =
        Rotation { positions: u64::from(consensus.epoch_positions), seats: consensus.committee_size };
    Ok((protocol, (protocol == ProtocolKind::TPbft).then_some(rotation)))
}

/// The terms of an invitation for any node.
pub(super) fn terms(handle: &ClusterHandle, attributes: Attributes, lifetime_s: u64) -> Terms {
    Terms { attributes, expires_at: handle.node.now().unix_ms / 1000 + lifetime_s, node: None }
}

/// Signs invitations for any node, and remembers them.
pub(super) async fn issue(
    handle: &ClusterHandle,
    local: &Arc<LocalMember>,
    key: &OwnerKey,
    terms: &Terms,
    count: u16,
) -> Result<Vec<String>, ApiError> {
    let invitations: Vec<_> =
        (0..count).map(|_| local.invite(key, terms)).collect::<Result<_, _>>().map_err(failure)?;
    let tokens = invitations.iter().map(ToString::to_string).collect();
    let (node, local) = (Arc::clone(&handle.node), Arc::clone(local));
    crate::http::run_blocking(move || super::issued::record(&node.edit_config(), &local, &invitations))
        .await??;
    Ok(tokens)
}

/// How long an invitation is valid by default.
pub(super) const LIFETIME_DEFAULT_S: u64 = 3600;

/// Gives both reasons if a node can join neither with its address, because of `reason`, nor without one.
fn explain_failed_fallback(reason: &str, error: ClusterError) -> ClusterError {
    match error {
        // The refusal comes first, because an open port seldom lifts it, and a node behind NAT has none.
        ClusterError::Refused(obstacle) => ClusterError::NotReachable(format!(
            "{obstacle}. This node tried to join without an address. Only if it should accept connections: {reason}"
        )),
        other => other,
    }
}

const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
