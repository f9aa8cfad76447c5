//! Cluster membership. The members of a cluster replicate the member list, the protocol and a key-value map. Membership
//! is optional; everything else works the same without it.
//!
//! [`Cluster`] creates, joins and leaves a cluster, and passes commands to the [`driver`] thread. The HTTP API is its
//! only caller.
mod advertise_address;
pub(crate) mod auto_approve;
mod command_id;
pub(crate) mod config_sync;
mod connections;
#[cfg(test)]
mod connections_tests;
mod driver;
mod gossip_inbox;
mod ingress_quota;
mod join;
mod join_token;
mod kv;
mod listener;
mod member;
mod pending;
mod proposals;
pub(crate) mod protocol_switch;
pub(crate) mod rejoin;
mod state_machine;
mod status;
mod store;
mod tls;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dwcp_abi::wire::{ClusterAdmitted, ClusterFrameKind};
use dwcp_consensus::{Anchor, Digest, EpochConfig, Member, ProtocolKind, ReplicaId, Rotation};
use dwcp_sys::identity::{Identity, IdentityError};

pub(crate) use advertise_address::reached_at;
pub(crate) use join::About;
use join::{Candidate, Keys};
pub(crate) use join_token::Token;
pub(crate) use kv::Value;
pub(crate) use member::LocalMember;
pub(crate) use state_machine::{Outcome, ROLLOUT_PERCENT, SETTINGS, is_key};
pub(crate) use status::{LATENCY_BOUNDS_S, Latency, MESSAGES, View};
pub(crate) use store::StoreError;
use tls::Tls;

/// This node's cluster membership, if any.
#[derive(Debug)]
pub(crate) struct Cluster {
    directory: PathBuf,
    running: Mutex<Option<Arc<LocalMember>>>,
    /// The last join request, until it is accepted.
    join_request: Mutex<Option<Candidate>>,
    /// The error that currently prevents this member from starting.
    obstacle: Mutex<Option<String>>,
    /// Serialises init, join and leave.
    changing: tokio::sync::Mutex<()>,
}

/// The state of consensus, for health checks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ClusterHealth {
    /// The last probe succeeded.
    Decides,
    /// No probe has completed yet.
    Starts,
    /// Consensus is failing, for this reason.
    Fails(String),
}

/// Why a cluster operation failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ClusterError {
    #[error("this node is already in a cluster; run `dwcp cluster leave` first")]
    Member,
    #[error(
        "this node is in a cluster, but its member cannot start: {0}. Control retries every few seconds; do not \
         delete its records in {1}"
    )]
    StartFailed(String, String),
    #[error("this node is not in a cluster; create one with `dwcp cluster init`, or run `dwcp cluster join`")]
    NotMember,
    #[error("{0}")]
    Identity(#[from] IdentityError),
    #[error("{0}")]
    Store(#[from] StoreError),
    #[error(
        "cannot listen for members on {address}: {error}. Free the port (see `ss -ltnp`), or set consensus.listen"
    )]
    Listen { address: SocketAddr, error: std::io::Error },
    #[error("cannot contact {peer}: {error}. Check that it is the member that issued the token")]
    Peer { peer: String, error: std::io::Error },
    #[error("another service answers at {0}: members listen at `consensus.listen`, usually port 6000")]
    Foreign(String),
    #[error("not admitted: {0}")]
    Refused(String),
    #[error("{0}")]
    Submit(#[from] SubmitError),
    #[error(
        "{0}. `dwcp cluster leave --force` leaves anyway; this node then counts towards the quorum until it is removed"
    )]
    LeaveFailed(SubmitError),
    #[error("{0}")]
    Impossible(String),
    #[error("cannot read random bytes: {0}")]
    Random(std::io::Error),
    #[error("{0}")]
    Tls(#[from] rustls::Error),
}

/// Why a command has no result.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SubmitError {
    #[error("too many pending cluster commands on this node (the limit is 128); retry later")]
    Busy,
    #[error("the command is too large: a key is limited to 128 bytes and a value to 8192 bytes")]
    TooLarge,
    #[error(
        "the cluster did not decide in time: more than a third of its members may be down. The command may \
         still be applied"
    )]
    Timeout,
    #[error(
        "the cluster has no quorum: {needed} of {voters} members must respond in time. Reachable: {reached}; \
         unreachable: {missing}. The command may still be applied"
    )]
    NoQuorum { needed: usize, voters: usize, reached: String, missing: String },
    #[error("this node was removed from the cluster; run `dwcp cluster leave`, then join again")]
    Removed,
}

/// The result of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum CommandResponse {
    Outcome(Outcome),
    /// The value after all earlier commands were applied.
    Value(Option<Value>),
    /// The command was already applied, and its outcome is no longer known.
    Repeated,
}

impl Cluster {
    /// Creates the handle for the records in `directory`. Does not start the member.
    pub(crate) fn new(directory: &Path) -> Self {
        Self {
            directory: directory.to_owned(),
            running: Mutex::default(),
            join_request: Mutex::default(),
            obstacle: Mutex::default(),
            changing: tokio::sync::Mutex::default(),
        }
    }

    /// The state directory.
    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    fn file(&self) -> PathBuf {
        self.directory.join("cluster.db")
    }

    fn slot(&self) -> MutexGuard<'_, Option<Arc<LocalMember>>> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the running member, or the reason why there is none.
    pub(crate) fn member(&self) -> Result<Arc<LocalMember>, ClusterError> {
        self.slot().clone().ok_or_else(|| match self.obstacle() {
            Some(obstacle) => self.held(obstacle),
            None => ClusterError::NotMember,
        })
    }

    /// Creates a cluster with this node as its only member.
    pub(crate) async fn init(
        &self,
        about: &About,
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
        let plan = EpochConfig::new(0, protocol, vec![member], rotation);
        let plan =
            plan.ok_or_else(|| ClusterError::Impossible("invalid protocol or committee settings".into()))?;
        let anchor = Anchor { epoch_config: plan, position: 0, origin: Digest::default() };
        let identity = store::Identity { replica: 0, cluster, signing, random, anchor };
        store::Store::create(&self.file(), &identity)?;
        let begun = self.run(identity, listen).await;
        if begun.is_err() {
            // No other node knows this cluster yet, so the next attempt can create a new one.
            store::remove(&self.file())?;
        }
        begun
    }

    /// Joins a cluster through the member that issued `token`.
    pub(crate) async fn join(
        &self,
        about: &About,
        listen: SocketAddr,
        peer: &str,
        token: &Token,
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
        let mine = anchor.epoch_config.members.iter().find(|member| member.replica.0 == admitted.replica);
        if mine.is_none_or(|mine| mine.keys != public) {
            return Err(ClusterError::Refused("the epoch in the response does not include this node".into()));
        }
        let ClusterAdmitted { cluster, replica } = admitted;
        let identity = store::Identity { replica, cluster, signing, random, anchor };
        store::Store::create(&self.file(), &identity)?;
        self.join_request.lock().unwrap_or_else(PoisonError::into_inner).take();
        self.run(identity, listen).await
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
    pub(crate) async fn leave(&self, timeout: Duration) -> Result<(), ClusterError> {
        let _one_at_a_time = self.changing.lock().await;
        let running = self.member()?;
        let members = running.view().plan.map_or(0, |plan| plan.members.len());
        if members > 1 && !running.is_removed() {
            let answer = tokio::time::timeout(timeout, running.remove(running.me)).await;
            match answer.unwrap_or_else(|_| Err(running.timeout_error())) {
                Ok(CommandResponse::Outcome(Outcome::Rejected(why))) => {
                    return Err(ClusterError::Impossible(why.into()));
                }
                Ok(CommandResponse::Outcome(Outcome::NeedsApproval(support))) => {
                    return Err(ClusterError::Impossible(support.to_string()));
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
    pub(crate) async fn forget(&self) -> Result<(), ClusterError> {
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
        *self.obstacle.lock().unwrap_or_else(PoisonError::into_inner) = None;
        Ok(())
    }

    /// Stops the threads; the node remains a member.
    pub(crate) fn stop(&self) {
        let running = self.slot().take();
        if let Some(running) = running {
            running.stop();
        }
    }

    /// The state of consensus, or `None` if this node is not in a cluster.
    pub(crate) fn agreement(&self) -> Option<ClusterHealth> {
        let Some(running) = self.slot().clone() else { return self.obstacle().map(ClusterHealth::Fails) };
        let view = running.view();
        Some(match (view.error, view.is_deciding, view.failures) {
            (Some(error), ..) => ClusterHealth::Fails(error),
            (None, true, _) => ClusterHealth::Decides,
            (None, false, 0) => ClusterHealth::Starts,
            (None, false, _) if running.is_removed() => {
                ClusterHealth::Fails(SubmitError::Removed.to_string())
            }
            (None, false, _) => ClusterHealth::Fails(
                "a probe was not decided within 15 s: too many members are unreachable".into(),
            ),
        })
    }

    /// Fails if this node has member records, even if the member is not running. They are never overwritten, because
    /// they hold the keys that the others know it by.
    fn ensure_not_member(&self) -> Result<(), ClusterError> {
        if self.slot().is_some() {
            return Err(ClusterError::Member);
        }
        match store::Store::open(&self.file())? {
            None => Ok(()),
            Some(_) => Err(self.held(self.obstacle().unwrap_or_else(|| "it is still starting".into()))),
        }
    }

    async fn run(&self, identity: store::Identity, listen: SocketAddr) -> Result<(), ClusterError> {
        let node = Identity::load_or_create(&self.directory)?;
        *self.slot() = Some(LocalMember::start(&self.file(), identity, &node, listen).await?);
        Ok(())
    }
}
