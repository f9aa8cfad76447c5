//! Shows the core this node's replica of the cluster.
use std::sync::Arc;

use dwcp_cluster::{Cluster, ClusterHealth, Finding, LocalMember, RosterMember, SubmitError};
use dwcp_consensus::ReplicaId;
use dwcp_member::ports::Replica;

use super::memo::Memo;
use crate::fleet::Fleet;

pub(super) struct RunningReplica {
    cluster: Arc<Cluster>,
    local: Arc<LocalMember>,
    signed: Memo<[u8; 64]>,
    verified: Memo<bool>,
}

impl RunningReplica {
    pub(super) fn new(fleet: &Fleet, local: &Arc<LocalMember>) -> Self {
        Self {
            cluster: Arc::clone(&fleet.cluster),
            local: Arc::clone(local),
            signed: Memo::new(),
            verified: Memo::new(),
        }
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
            SubmitError::Unwritable(reason) => Some(reason),
            SubmitError::Removed => Some(SubmitError::Removed.to_string()),
            SubmitError::Timeout | SubmitError::Busy | SubmitError::TooLarge => None,
        }
    }

    fn is_failing(&self) -> bool {
        matches!(self.cluster.health(), Some(ClusterHealth::Failing(_)))
    }

    fn sign(&self, domain: &str, bytes: &[u8]) -> [u8; 64] {
        self.signed.get(&[domain.as_bytes(), bytes], || self.local.sign(domain, bytes))
    }

    fn is_signed_by(&self, member: &RosterMember, domain: &str, bytes: &[u8], signature: &[u8; 64]) -> bool {
        let roster = self.local.roster();
        let Some(RosterMember { fingerprint, signing_key, .. }) = roster.by_fingerprint(&member.fingerprint)
        else {
            return false;
        };
        let verify = || roster.is_signed_by(fingerprint, domain, bytes, signature);
        self.verified.get(&[signing_key, domain.as_bytes(), bytes, signature], verify)
    }
}
