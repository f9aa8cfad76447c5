//! Shows the core this node's replica of the cluster.
use std::sync::Arc;

use dwcp_cluster::{Cluster, ClusterHealth, Finding, LocalMember, RosterMember, SubmitError};
use dwcp_consensus::ReplicaId;
use dwcp_member::ports::Replica;

use crate::fleet::Fleet;

pub(super) struct RunningReplica {
    cluster: Arc<Cluster>,
    local: Arc<LocalMember>,
}

impl RunningReplica {
    pub(super) fn new(fleet: &Fleet, local: &Arc<LocalMember>) -> Self {
        Self { cluster: Arc::clone(&fleet.cluster), local: Arc::clone(local) }
    }
}

impl Replica for RunningReplica {
    fn id(&self) -> ReplicaId {
        self.local.me
    }

    fn fingerprint(&self) -> [u8; 32] {
        self.local.fingerprint()
    }

    fn reached(&self) -> Vec<ReplicaId> {
        self.local.reached()
    }

    fn duplicates(&self) -> Vec<String> {
        self.local.duplicates()
    }

    fn outdated(&self) -> Option<Finding> {
        self.local.outdated()
    }

    fn missing_quorum(&self) -> Option<String> {
        match self.local.timeout_error() {
            SubmitError::NoQuorum { needed, voters, missing, .. } => Some(format!(
                "the cluster has no quorum: {needed} of {voters} members must respond. Unreachable: {missing}"
            )),
            SubmitError::Removed => Some(SubmitError::Removed.to_string()),
            SubmitError::Timeout | SubmitError::Busy | SubmitError::TooLarge => None,
        }
    }

    fn is_failing(&self) -> bool {
        matches!(self.cluster.health(), Some(ClusterHealth::Failing(_)))
    }

    fn sign(&self, domain: &str, bytes: &[u8]) -> [u8; 64] {
        self.local.sign(domain, bytes)
    }

    fn is_signed_by(&self, member: &RosterMember, domain: &str, bytes: &[u8], signature: &[u8; 64]) -> bool {
        self.local.roster().is_signed_by(&member.fingerprint, domain, bytes, signature)
    }
}
