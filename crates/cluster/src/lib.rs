//! Cluster membership. The members of a cluster replicate the member list, the protocol and a key-value map. Membership
//! is optional; everything else works the same without it.
//!
//! [`Cluster`] creates, joins and leaves a cluster, and passes commands to the driver thread, which runs one
//! `dwcp_consensus` replica and stores its records. [`LocalMember`] submits commands and reports the status. Control is
//! the only user of this crate; the crate knows nothing about jobs or HTTP.
mod advertise_address;
mod approver;
mod command_id;
mod connections;
#[cfg(test)]
mod connections_tests;
mod driver;
mod error;
mod frame;
mod gossip_inbox;
mod ingress_quota;
mod join;
mod join_token;
mod kv;
mod member;
mod pending;
mod proposals;
mod state_machine;
mod status;
mod store;
mod text;
mod tls;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dwcp_abi::wire::{ClusterAdmitted, ClusterFrameKind};
use dwcp_consensus::{Anchor, Digest, EpochConfig, Member, ProtocolKind, ReplicaId, Rotation};
use dwcp_sys::identity::Identity;

pub use advertise_address::advertise_address;
pub use approver::Approver;
pub use error::{ClusterError, SubmitError};
pub use gossip_inbox::GossipMessage;
pub use ingress_quota::Permit;
pub use join::NodeInfo;
use join::{Candidate, Keys};
pub use join_token::JoinToken;
pub use kv::{SETTINGS, Value};
pub use member::LocalMember;
use member::listener;
pub use pending::CommandResponse;
pub use proposals::{Approvals, Proposal};
pub use state_machine::{Outcome, ROLLOUT_PERCENT, is_key};
pub use status::{LATENCY_BOUNDS_S, Latency, MESSAGE_KINDS, MemberStatus};
pub use store::StoreError;
use tls::Tls;

/// The authenticated connections between members. They are public so that a test can run its own replica over them.
pub mod transport {
    pub use crate::connections::ConnectionPool;
    pub use crate::tls::Tls;
}

/// This node's cluster membership, if any.
#[derive(Debug)]
pub struct Cluster {
    directory: PathBuf,
    local: Mutex<Option<Arc<LocalMember>>>,
    /// The last join request, until it is accepted.
    join_request: Mutex<Option<Candidate>>,
    /// The error that currently prevents this member from starting.
    start_error: Mutex<Option<String>>,
    /// Serialises init, join and leave.
    changing: tokio::sync::Mutex<()>,
}

/// The state of consensus, for health checks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClusterHealth {
    /// The last probe succeeded.
    Deciding,
    /// No probe has completed yet.
    Starting,
    /// Consensus is failing, for this reason.
    Failing(String),
}

impl Cluster {
    /// Creates the handle for the records in `directory`. Does not start the member.
    pub fn new(directory: &Path) -> Self {
        Self {
            directory: directory.to_owned(),
            local: Mutex::default(),
            join_request: Mutex::default(),
            start_error: Mutex::default(),
            changing: tokio::sync::Mutex::default(),
        }
    }

    fn file(&self) -> PathBuf {
        self.directory.join("cluster.db")
    }

    fn slot(&self) -> MutexGuard<'_, Option<Arc<LocalMember>>> {
        self.local.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the running member, or the reason why there is none.
    pub fn member(&self) -> Result<Arc<LocalMember>, ClusterError> {
        self.slot().clone().ok_or_else(|| match self.start_error() {
            Some(start_error) => self.start_failed(start_error),
            None => ClusterError::NotMember,
        })
    }

    /// Starts the member if this node has records, and remembers the error if that fails.
    pub async fn resume(&self, listen: SocketAddr) -> Result<(), ClusterError> {
        let _one_at_a_time = self.changing.lock().await;
        let resumed = self.start_if_member(listen).await;
        *self.start_error.lock().unwrap_or_else(PoisonError::into_inner) =
            resumed.as_ref().err().map(ToString::to_string);
        resumed
    }

    async fn start_if_member(&self, listen: SocketAddr) -> Result<(), ClusterError> {
        let local = self.slot().clone();
        if let Some(local) = local {
            // Its records were deleted, so the node is no longer a member.
            if local.has_ended() {
                self.stop();
            }
            return Ok(());
        }
        let Some((store, identity)) = store::Store::open(&self.file())? else { return Ok(()) };
        drop(store);
        self.run(identity, listen).await
    }

    /// The error that prevents this member from starting, if any.
    fn start_error(&self) -> Option<String> {
        self.start_error.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn start_failed(&self, start_error: String) -> ClusterError {
        ClusterError::StartFailed(start_error, self.file().display().to_string())
    }

    /// Creates a cluster with this node as its only member.
    pub async fn init(
        &self,
        about: &NodeInfo,
        listen: SocketAddr,
        protocol: ProtocolKind,
        rotation: Option<Rotation>,
    ) -> Result<(), ClusterError> {
        let _one_at_a_time = self.changing.lock().await;
        self.ensure_not_member()?;
        let node = Identity::load_or_create(&self.directory)?;
        let (Keys { signing, random, public }, cluster) = (Keys::generate()?, join::secret()?);
        let about = about.encoded(node.fingerprint())?;
        let member = Member { replica: ReplicaId(0), keys: public, about: about.into() };
        let epoch_config = EpochConfig::new(0, protocol, vec![member], rotation);
        let epoch_config = epoch_config
            .ok_or_else(|| ClusterError::Impossible("invalid protocol or committee settings".into()))?;
        let anchor = Anchor { epoch_config, position: 0, origin: Digest::default() };
        let identity = store::Identity { replica: 0, cluster, signing, random, anchor };
        store::Store::create(&self.file(), &identity)?;
        let started = self.run(identity, listen).await;
        if started.is_err() {
            // No other node knows this cluster yet, so the next attempt can create a new one.
            store::remove(&self.file())?;
        }
        started
    }

    /// Joins a cluster through the member that issued `token`.
    pub async fn join(
        &self,
        about: &NodeInfo,
        listen: SocketAddr,
        peer: &str,
        token: &JoinToken,
    ) -> Result<(), ClusterError> {
        let _one_at_a_time = self.changing.lock().await;
        self.ensure_not_member()?;
        let node = Identity::load_or_create(&self.directory)?;
        let candidate = self.candidate(&node, about.encoded(node.fingerprint())?)?;
        let listener = listener::bind(listen).await?;
        let (admitted, anchor) = match candidate.request_join(&Tls::new(&node), listener, peer, token).await?
        {
            (ClusterFrameKind::Admitted, body) => join::read_admitted(&body)?,
            (_, reason) => return Err(ClusterError::Refused(String::from_utf8_lossy(&reason).into_owned())),
        };
        let Keys { signing, random, public } = candidate.keys;
        let own_entry =
            anchor.epoch_config.members.iter().find(|member| member.replica.0 == admitted.replica);
        if own_entry.is_none_or(|own_entry| own_entry.keys != public) {
            return Err(ClusterError::Refused("the epoch in the response does not include this node".into()));
        }
        let ClusterAdmitted { cluster, replica } = admitted;
        let identity = store::Identity { replica, cluster, signing, random, anchor };
        store::Store::create(&self.file(), &identity)?;
        self.join_request.lock().unwrap_or_else(PoisonError::into_inner).take();
        self.run(identity, listen).await
    }

    /// Issues a token with which one node can join through `local` within an hour.
    pub fn issue_token(&self, local: &LocalMember) -> Result<JoinToken, ClusterError> {
        let node = Identity::load_or_create(&self.directory)?;
        let mut secret = [0; 16];
        secret.copy_from_slice(&join::secret()?[..16]);
        local.tokens.add(&secret);
        Ok(JoinToken { secret, fingerprint: node.fingerprint() })
    }

    /// Returns the join request. A recent request that lacked approvals is reused, so that the approvals add up.
    fn candidate(&self, node: &Identity, about: Vec<u8>) -> Result<Candidate, ClusterError> {
        let mut join_request = self.join_request.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(candidate) = join_request.as_ref().filter(|candidate| candidate.is_reusable(&about)) {
            return Ok(candidate.clone());
        }
        Ok(join_request.insert(Candidate::new(node, about)?).clone())
    }

    /// Asks the other members to remove this node, and leaves if they do so in time. The last member simply deletes the
    /// cluster.
    pub async fn leave(&self, timeout: Duration) -> Result<(), ClusterError> {
        let _one_at_a_time = self.changing.lock().await;
        let local = self.member()?;
        let members = local.view().epoch_config.map_or(0, |epoch_config| epoch_config.members.len());
        if members > 1 && !local.is_removed() {
            let response = tokio::time::timeout(timeout, local.remove(local.me)).await;
            match response.unwrap_or_else(|_| Err(local.timeout_error())) {
                Ok(CommandResponse::Outcome(Outcome::Rejected(why))) => {
                    return Err(ClusterError::Impossible(why.into()));
                }
                Ok(CommandResponse::Outcome(Outcome::NeedsApproval(approvals))) => {
                    return Err(ClusterError::Impossible(approvals.to_string()));
                }
                Ok(CommandResponse::Outcome(_) | CommandResponse::Value(_) | CommandResponse::Repeated)
                | Err(SubmitError::Removed) => {}
                Err(error) => return Err(ClusterError::LeaveFailed(error)),
            }
            // The others may still need this member's last messages of the epoch.
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        self.end()
    }

    /// Leaves without notifying the others, whether or not the member is running. This is how to leave a cluster that
    /// has lost its quorum.
    pub async fn forget(&self) -> Result<(), ClusterError> {
        let _one_at_a_time = self.changing.lock().await;
        if self.slot().is_none() && !self.file().exists() {
            return Err(ClusterError::NotMember);
        }
        self.end()
    }

    /// Stops the member and deletes its records.
    fn end(&self) -> Result<(), ClusterError> {
        self.stop();
        store::remove(&self.file())?;
        *self.start_error.lock().unwrap_or_else(PoisonError::into_inner) = None;
        Ok(())
    }

    /// Stops the threads; the node remains a member.
    pub fn stop(&self) {
        let local = self.slot().take();
        if let Some(local) = local {
            local.stop();
        }
    }

    /// The state of consensus, or `None` if this node is not in a cluster.
    pub fn health(&self) -> Option<ClusterHealth> {
        let Some(local) = self.slot().clone() else { return self.start_error().map(ClusterHealth::Failing) };
        let view = local.view();
        Some(match (view.error, view.is_deciding, view.failures) {
            (Some(error), ..) => ClusterHealth::Failing(error),
            (None, true, _) => ClusterHealth::Deciding,
            (None, false, 0) => ClusterHealth::Starting,
            (None, false, _) if local.is_removed() => {
                ClusterHealth::Failing(SubmitError::Removed.to_string())
            }
            (None, false, _) => ClusterHealth::Failing(
                "a probe was not decided within 15 s: too many members are unreachable".into(),
            ),
        })
    }

    /// Fails if this node has member records, even if the member is not running. They are never overwritten, because
    /// they hold the keys by which the other members identify this node.
    fn ensure_not_member(&self) -> Result<(), ClusterError> {
        if self.slot().is_some() {
            return Err(ClusterError::Member);
        }
        match store::Store::open(&self.file())? {
            None => Ok(()),
            Some(_) => {
                Err(self.start_failed(self.start_error().unwrap_or_else(|| "it is still starting".into())))
            }
        }
    }

    async fn run(&self, identity: store::Identity, listen: SocketAddr) -> Result<(), ClusterError> {
        let node = Identity::load_or_create(&self.directory)?;
        *self.slot() = Some(LocalMember::start(&self.file(), identity, &node, listen).await?);
        Ok(())
    }
}
