//! Cluster membership. The members of a cluster replicate the member list, the protocol, a key-value map and owned
//! records. Membership is optional; transfers between configured peers work the same without it.
//!
//! [`Cluster`] creates, joins and leaves a cluster, and passes commands to the driver thread, which runs one
//! `dwcp_consensus` replica and stores its records. A non-voter runs no replica, and follows an excerpt of the state
//! instead. [`LocalMember`] submits commands and reports the status. Control is the only user of this crate; the crate knows nothing about jobs or HTTP.
mod advertise_address;
mod announcement;
mod approver;
mod attributes;
mod command_id;
mod compression;
mod connections;
#[cfg(test)]
mod connections_tests;
mod contacts;
mod driver;
mod duplicates;
mod encoding;
mod error;
mod escrow;
mod excerpt;
mod fleet_state;
mod follow;
mod frame;
mod gossip_inbox;
mod hedging;
mod history;
mod ingress_quota;
mod invitation;
mod invite;
mod join;
mod join_token;
mod kv;
mod member;
#[cfg(test)]
mod member_tests;
mod membership_proof;
mod outcome;
mod owner_key;
mod ownership;
pub mod pairing;
mod partners;
mod paths;
mod pending;
mod probe_schedule;
mod proposals;
mod record_write;
mod records;
mod repeated_entry;
mod reserve;
mod restore;
mod restriction;
mod role;
mod roster;
mod routes;
mod signature;
mod simulated_records;
mod state_machine;
#[cfg(test)]
mod state_machine_tests;
mod status;
mod store;
mod submission;
mod text;
mod timeouts;
mod tls;
mod token_text;
mod views;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use dwcp_abi::wire::ClusterAdmitted;
use dwcp_consensus::{Anchor, Digest, EpochConfig, Member, ProtocolKind, ReplicaId, Rotation};
use dwcp_sys::identity::Identity;
use tokio::sync::{Notify, watch};

pub use advertise_address::{address_towards, advertise_address, host_addresses};
pub use approver::Approver;
pub use attributes::Attributes;
pub use contacts::CONTACTS_MAX;
pub use error::{CallError, ClusterError, SubmitError, WriteError};
pub use excerpt::audience::{Audience, Barrier, Interests, PrivateRecords, Readers};
pub use gossip_inbox::GossipMessage;
pub use ingress_quota::Permit;
pub use invitation::{Contact, Invitation, Terms};
pub use invite::{Invitee, ReceivedInvitation};
use join::{Candidate, Keys};
pub use join::{JoinPermit, NodeInfo};
pub use join_token::JoinToken;
pub use kv::{SETTINGS, Value};
pub use member::LocalMember;
pub use member::calls::{CALL_REPLY_BYTES_MAX, CALL_REQUEST_BYTES_MAX, Call};
pub use member::demand::FullExcerptGuard;
pub use member::findings::Finding;
use member::{MemberOptions, listener};
pub use outcome::Outcome;
pub use owner_key::{OwnerKey, owner_key_text};
pub use ownership::CreatedOwnerKey;
use paths::Connector;
pub use paths::PathSettings;
pub use pending::CommandResponse;
pub use proposals::{Approvals, Proposal};
pub use record_write::{Condition, RecordId, RecordPut, RecordWrite, WRITE_OPERATIONS_MAX};
pub use records::{PROTECTED_TABLES, RECORD_VALUE_BYTES_MAX, Record, Records, TABLES};
pub use repeated_entry::{EntryRequest, EntryRight};
pub use restore::{RestoreOptions, Restored};
pub use role::{Role, VOTERS_DEFAULT};
pub use roster::{Roster, RosterMember};
pub use simulated_records::SimulatedRecords;
pub use state_machine::{ROLLOUT_PERCENT, is_key};
pub use status::{LATENCY_BOUNDS_S, Latency, MESSAGE_KINDS, MemberStatus};
pub use store::StoreError;
pub use timeouts::Timeouts;
use tls::Tls;

/// The authenticated connections between members. They are public so that a test can run its own replica over them.
pub mod transport {
    pub use crate::connections::ConnectionPool;
    pub use crate::paths::Connector;
    pub use crate::tls::Tls;
}

/// This node's cluster membership, if any.
#[derive(Debug)]
pub struct Cluster {
    directory: PathBuf,
    options: MemberOptions,
    local: watch::Sender<Option<Arc<LocalMember>>>,
    /// The last join request, until it is accepted.
    join_request: Mutex<Option<Candidate>>,
    /// The error that currently prevents this member from starting.
    start_error: Mutex<Option<String>>,
    /// Serialises init, join and leave.
    changing: tokio::sync::Mutex<()>,
    /// Ends the wait for an invitation, which holds `changing` and the cluster port.
    interrupt: Notify,
    /// Whether the cluster port accepts invitations.
    is_invitable: watch::Sender<bool>,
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
    pub fn new(directory: &Path, timeouts: Timeouts) -> Self {
        Self {
            options: MemberOptions {
                timeouts,
                audience: Audience::default(),
                role_changed: Arc::default(),
                network: Arc::default(),
            },
            directory: directory.to_owned(),
            local: watch::Sender::default(),
            join_request: Mutex::default(),
            start_error: Mutex::default(),
            changing: tokio::sync::Mutex::default(),
            interrupt: Notify::new(),
            is_invitable: watch::Sender::new(false),
        }
    }

    /// Limits the records that non-voters get. Without this, every record concerns every member.
    #[must_use]
    pub fn with_audience(mut self, audience: Audience) -> Self {
        self.options.audience = audience;
        self
    }

    /// Sets the paths among which the cluster's connections choose. Open connections follow a change of the uplinks.
    pub fn configure_paths(&self, settings: PathSettings) {
        self.options.network.configure(settings);
    }

    /// The name of a standby uplink that carries one of the cluster's connections now.
    pub fn standby_uplink(&self) -> Option<String> {
        self.options.network.standby_uplink()
    }

    fn connector(&self, node: &Identity) -> Connector {
        Connector::new(Tls::new(node), Arc::clone(&self.options.network))
    }

    /// Completes when the member's role has changed. [`Cluster::resume`] then restarts it in the new one.
    pub async fn until_role_changes(&self) {
        self.options.role_changed.notified().await;
    }

    /// Whether this node belongs to a cluster, even if its member is not running.
    pub fn has_records(&self) -> bool {
        self.file().try_exists().unwrap_or(true)
    }

    fn file(&self) -> PathBuf {
        self.directory.join("cluster.db")
    }

    fn running(&self) -> Option<Arc<LocalMember>> {
        self.local.borrow().clone()
    }

    /// SHA-256 of this node's certificate, whether or not it is a member.
    pub fn fingerprint(&self) -> Result<[u8; 32], ClusterError> {
        Ok(Identity::load_or_create(&self.directory)?.fingerprint().0)
    }

    /// Subscribes to the start and the end of this node's member.
    pub fn watch_member(&self) -> watch::Receiver<Option<Arc<LocalMember>>> {
        self.local.subscribe()
    }

    /// Waits for any other change of this node's membership, and interrupts a wait for an invitation.
    async fn begin_change(&self) -> tokio::sync::MutexGuard<'_, ()> {
        let mut lock = std::pin::pin!(self.changing.lock());
        loop {
            self.interrupt.notify_waiters();
            if let Ok(guard) = tokio::time::timeout(Duration::from_millis(100), &mut lock).await {
                return guard;
            }
        }
    }

    /// Returns the running member, or the reason why there is none.
    pub fn member(&self) -> Result<Arc<LocalMember>, ClusterError> {
        self.running().ok_or_else(|| match self.start_error() {
            Some(start_error) => self.start_failed(start_error),
            None => ClusterError::NotMember,
        })
    }

    /// Starts the member if this node has records, and remembers the error if that fails.
    pub async fn resume(&self, listen: SocketAddr) -> Result<(), ClusterError> {
        let _one_at_a_time = self.changing.lock().await;
        let resumed = self.start_if_member(listen).await;
        self.set_start_error(resumed.as_ref().err().map(ToString::to_string));
        resumed
    }

    async fn start_if_member(&self, listen: SocketAddr) -> Result<(), ClusterError> {
        let local = self.running();
        if let Some(local) = local {
            // Its records were deleted, so the node is no longer a member.
            if local.has_ended() {
                self.stop();
                return Ok(());
            }
            let Some(next) = local.next_role.borrow().clone() else { return Ok(()) };
            // Without an error, the time without a running member would look like the end of the membership.
            self.set_start_error(Some("its role is changing".into()));
            self.stop();
            local.until_stopped().await;
            store::Store::open_existing(&self.file())?.change_role(next.replica.0, &next.anchor)?;
        }
        let Some((store, identity)) = store::Store::open(&self.file())? else { return Ok(()) };
        drop(store);
        self.run(identity, listen).await
    }

    /// The error that prevents this member from starting, if any.
    fn start_error(&self) -> Option<String> {
        self.start_error.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn set_start_error(&self, error: Option<String>) {
        *self.start_error.lock().unwrap_or_else(PoisonError::into_inner) = error;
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
        let _one_at_a_time = self.begin_change().await;
        self.ensure_not_member()?;
        let node = Identity::load_or_create(&self.directory)?;
        let (Keys { signing, random, public }, cluster) = (Keys::generate()?, join::secret()?);
        if about.address.is_empty() {
            return Err(ClusterError::Impossible(role::VOTER_NEEDS_ADDRESS.into()));
        }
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

    /// Listens on the cluster port until a member sends an invitation that is signed with `owner_key`. Returns `None` if
    /// another operation needs the port.
    pub async fn await_invitation(
        &self,
        listen: SocketAddr,
        owner_key: [u8; 32],
    ) -> Result<Option<ReceivedInvitation>, ClusterError> {
        let _one_at_a_time = self.changing.lock().await;
        self.ensure_not_member()?;
        let node = Identity::load_or_create(&self.directory)?;
        let (listener, acceptor) = (listener::bind(listen).await?, Tls::new(&node).acceptor()?);
        let _invitable = invite::Raised::new(&self.is_invitable);
        tokio::select! {
            received = invite::receive(listener, acceptor, node.fingerprint().0, owner_key) => Ok(Some(received)),
            () = self.interrupt.notified() => Ok(None),
        }
    }

    /// Completes once [`Cluster::await_invitation`] listens.
    pub async fn until_invitable(&self) {
        // The sender is part of `self`, so the wait cannot fail.
        drop(self.is_invitable.subscribe().wait_for(|is_invitable| *is_invitable).await);
    }

    /// Joins a cluster. `data_address` is the `host:port` of this node's dataplane.
    pub async fn join(
        &self,
        about: &NodeInfo,
        listen: SocketAddr,
        permit: &JoinPermit,
        data_address: &str,
    ) -> Result<(), ClusterError> {
        let _one_at_a_time = self.begin_change().await;
        self.ensure_not_member()?;
        let node = Identity::load_or_create(&self.directory)?;
        if text::printable(data_address.as_bytes()).is_none() {
            return Err(ClusterError::Impossible(
                "the data address must be at most 128 printable bytes".into(),
            ));
        }
        let mut about = about.clone();
        // If the node also stated the region of its invitation, that region would count as its own statement.
        if matches!(permit, JoinPermit::Invitation(invitation) if invitation.has_region(&about.region)) {
            about.region.clear();
        }
        let candidate = self.candidate(&node, about.encoded(node.fingerprint())?)?;
        let listener = listener::bind(listen).await?;
        let response = candidate.request_join(&self.connector(&node), listener, permit, data_address).await?;
        let (admitted, anchor) = join::read_admitted(&response)?;
        if matches!(permit, JoinPermit::Invitation(invitation) if invitation.cluster != admitted.cluster) {
            return Err(ClusterError::Refused("the member answered for another cluster".into()));
        }
        let Keys { signing, random, public } = candidate.keys;
        let own_entry =
            anchor.epoch_config.members.iter().find(|member| member.replica.0 == admitted.replica);
        let is_voter = role::is_voter(ReplicaId(admitted.replica));
        if is_voter && own_entry.is_none_or(|own_entry| own_entry.keys != public) {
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
        if !local.is_voter() {
            return Err(ClusterError::Impossible(role::NEEDS_VOTER.into()));
        }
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
        let _one_at_a_time = self.begin_change().await;
        let local = self.member()?;
        let members = local.view().epoch_config.map_or(0, |epoch_config| epoch_config.members.len());
        if (members > 1 || local.roster().members.len() > 1 || !local.is_voter()) && !local.is_removed() {
            let response = tokio::time::timeout(timeout, local.remove(local.me)).await;
            match response.unwrap_or_else(|_| Err(local.timeout_error())) {
                Ok(CommandResponse::Outcome(Outcome::Rejected(why))) => {
                    return Err(ClusterError::Impossible(why.into()));
                }
                Ok(CommandResponse::RejectedAtVoter(why)) => return Err(ClusterError::Impossible(why)),
                Ok(CommandResponse::Outcome(Outcome::NeedsApproval(approvals))) => {
                    return Err(ClusterError::Impossible(approvals.to_string()));
                }
                Ok(CommandResponse::Outcome(_) | CommandResponse::Value(_) | CommandResponse::Repeated)
                | Err(SubmitError::Removed) => {}
                // The others can decide the removal and disconnect this member before it learns the result.
                Err(_) if local.view().epoch_config.is_some_and(|epoch| local.is_refused(&epoch)) => {}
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
        let _one_at_a_time = self.begin_change().await;
        if self.running().is_none() && !self.file().exists() {
            return Err(ClusterError::NotMember);
        }
        self.end()
    }

    /// Stops the member and deletes its records.
    fn end(&self) -> Result<(), ClusterError> {
        self.stop();
        store::remove(&self.file())?;
        self.set_start_error(None);
        Ok(())
    }

    /// Stops the threads; the node remains a member.
    pub fn stop(&self) {
        let local = self.local.send_replace(None);
        if let Some(local) = local {
            local.stop();
        }
    }

    /// The state of consensus, or `None` if this node is not in a cluster.
    pub fn health(&self) -> Option<ClusterHealth> {
        let Some(local) = self.running() else { return self.start_error().map(ClusterHealth::Failing) };
        if let Some(Finding { detail, fix, .. }) = local.outdated() {
            return Some(ClusterHealth::Failing(format!("{detail}; {fix}")));
        }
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
        if self.running().is_some() {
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
        self.local.send_replace(Some(
            LocalMember::start(&self.file(), identity, &node, listen, &self.options).await?,
        ));
        Ok(())
    }
}
