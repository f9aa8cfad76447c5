//! The running local member: the channels to its driver, and its status. [`Cluster`](crate::Cluster) starts and stops
//! it, and the HTTP API queries it.
mod actions;
mod address;
mod admission;
pub(crate) mod calls;
mod confirmation;
pub(crate) mod continuity;
pub(crate) mod demand;
mod downlink;
pub(crate) mod findings;
mod forwarding;
pub(crate) mod listener;
mod presence;
mod role_change;
mod routing;
mod uplink;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;
use std::sync::mpsc::{SyncSender, TrySendError};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{ClusterAction, ClusterJoin, IdentifiedCommand, MemberInfo, ReplicatedCommand};
use dwcp_config::Overrides;
use dwcp_consensus::{Anchor, EpochConfig, Member, ReplicaId, TransactionId};
use dwcp_sys::identity::Identity;
use tokio::sync::{Notify, oneshot, watch};
use tokio::task::JoinHandle;

use crate::connections::ConnectionPool;
use crate::driver::{Driver, Request};
use crate::duplicates::Duplicates;
use crate::encoding::to_vec;
use crate::error::{ClusterError, SubmitError};
use crate::escrow::ReplicaKeys;
use crate::excerpt::audience::Audience;
use crate::excerpt::publication::Publications;
use crate::ingress_quota::{IngressQuotas, QUEUE_MAX};
use crate::kv::Value;
use crate::outcome::Outcome;
use crate::paths::{Connector, Network};
use crate::pending::{CommandResponse, Submission};
use crate::proposals::Proposal;
use crate::records::Records;
use crate::roster::Roster;
use crate::routes::Routes;
use crate::signature::SecretKey;
use crate::state_machine::{State, needs_approval};
use crate::status::MemberStatus;
use crate::tls::Tls;
use crate::{command_id, gossip_inbox, hedging, join, role, store, submission, views};

/// This node as a running cluster member.
#[derive(Debug)]
pub struct LocalMember {
    /// This member's replica ID.
    pub me: ReplicaId,
    pub(crate) cluster: [u8; 32],
    pub(crate) inbox: SyncSender<Request>,
    pub(crate) quotas: IngressQuotas,
    pub(crate) connections: Arc<ConnectionPool>,
    view: Arc<Mutex<MemberStatus>>,
    anchor: watch::Receiver<Anchor>,
    proposals: watch::Receiver<Vec<Proposal>>,
    settings: watch::Receiver<Option<Overrides>>,
    /// The state directory.
    directory: PathBuf,
    views: views::Views,
    fingerprint: [u8; 32],
    /// The replica's signing key, which also signs this member's actions.
    key: SecretKey,
    /// The lowest sequence number that this process has not used.
    sequence: AtomicU64,
    /// Serialises announcements, so that a second one sees the result of the first.
    announcing: tokio::sync::Mutex<()>,
    /// Held while an invited node is admitted.
    admitting: tokio::sync::Mutex<()>,
    calls: calls::Calls,
    pub(crate) tokens: admission::Tokens,
    /// Incoming gossip.
    pub(crate) gossip: gossip_inbox::GossipInbox,
    routes: Routes,
    duplicates: Mutex<Duplicates>,
    continuity: continuity::Continuity,
    /// This member's keys in the form that non-voters store while it is the only voter.
    sealed_keys: Vec<u8>,
    /// A voter's excerpts for its non-voters.
    publications: watch::Sender<Publications>,
    /// A voter's latest report to its non-voters.
    presence: watch::Sender<presence::Presence>,
    /// What a non-voter needs from its voter.
    demand: watch::Sender<demand::Demand>,
    /// Whether the voters refuse this non-voter.
    is_unknown_to_voters: watch::Sender<bool>,
    /// Set once this member must restart in another role.
    pub(crate) next_role: watch::Sender<Option<role_change::NextRole>>,
    role_changed: Arc<Notify>,
    tasks: Mutex<Vec<JoinHandle<()>>>,
    /// The driver. A non-voter has none.
    thread: Mutex<Option<std::thread::JoinHandle<()>>>,
}

/// The settings that all of a node's memberships share.
#[derive(Debug, Clone)]
pub(crate) struct MemberOptions {
    pub(crate) timeouts: crate::Timeouts,
    pub(crate) audience: Audience,
    /// Signals that the running member must restart in another role.
    pub(crate) role_changed: Arc<Notify>,
    pub(crate) network: Arc<Network>,
}

impl LocalMember {
    /// Starts a member from its records.
    pub(crate) async fn start(
        file: &Path,
        identity: store::Identity,
        node: &Identity,
        listen: SocketAddr,
        options: &MemberOptions,
    ) -> Result<Arc<Self>, ClusterError> {
        let tls = Tls::new(node);
        let acceptor = tls.acceptor()?;
        let listener = listener::bind(listen).await?;
        let connector = Connector::new(tls, Arc::clone(&options.network));
        let connections = Arc::new(ConnectionPool::new(connector, tokio::runtime::Handle::current()));
        let (inbox, requests) = std::sync::mpsc::sync_channel(QUEUE_MAX);
        let (anchor_sender, anchor) = watch::channel(identity.anchor.clone());
        let (proposals_sender, proposals) = watch::channel(Vec::new());
        let (settings_sender, settings) = watch::channel(None);
        let epoch_config = Some(identity.anchor.epoch_config.clone());
        let view = Arc::new(Mutex::new(MemberStatus { epoch_config, ..MemberStatus::default() }));
        let [a, b, c, d, e, f, g, h, ..] = join::secret()?;
        let random = u64::from_le_bytes([a, b, c, d, e, f, g, h]);
        let (me, cluster) = (ReplicaId(identity.replica), identity.cluster);
        let (fingerprint, key) = (node.fingerprint().0, SecretKey(identity.signing));
        let state = State::of_epoch(&identity.anchor.epoch_config);
        let (publisher, views) = views::channels(&state, cluster, fingerprint);
        let local = Arc::new(Self {
            me,
            cluster,
            inbox,
            quotas: IngressQuotas::default(),
            connections,
            view,
            anchor,
            proposals,
            settings,
            directory: file.parent().unwrap_or(file).to_owned(),
            views,
            fingerprint,
            key,
            sequence: AtomicU64::new(0),
            announcing: tokio::sync::Mutex::default(),
            admitting: tokio::sync::Mutex::default(),
            calls: calls::Calls::new(random),
            tokens: admission::Tokens::default(),
            gossip: gossip_inbox::GossipInbox::default(),
            routes: Routes::default(),
            duplicates: Mutex::default(),
            continuity: continuity::Continuity::load(file)?,
            sealed_keys: ReplicaKeys::of(&identity).seal(node).unwrap_or_default(),
            publications: watch::Sender::default(),
            presence: watch::Sender::default(),
            demand: watch::Sender::default(),
            is_unknown_to_voters: watch::Sender::default(),
            next_role: watch::Sender::default(),
            role_changed: Arc::clone(&options.role_changed),
            tasks: Mutex::default(),
            thread: Mutex::default(),
        });
        if local.is_voter() {
            let (loading, loaded) = oneshot::channel();
            local.start_driver(Driver {
                file: file.to_owned(),
                timeouts: options.timeouts,
                identity,
                inbox: requests,
                connections: Arc::clone(&local.connections),
                view: Arc::clone(&local.view),
                anchor: anchor_sender,
                proposals: proposals_sender,
                settings: settings_sender,
                publisher,
                publications: local.publications.clone(),
                audience: options.audience,
                loading: Some(loading),
                client: command_id::of_incarnation(me, random),
            })?;
            local.spawn(listener::serve(listener, acceptor, Arc::clone(&local)));
            // Readers should not see the roster of the first epoch after a restart, because they would close lanes.
            drop(tokio::time::timeout(LOAD_TIMEOUT, loaded).await);
        } else {
            let (anchor, settings) = (anchor_sender, settings_sender);
            let outputs = uplink::Outputs {
                publisher,
                anchor,
                settings,
                state,
                scope: Default::default(),
                is_caught_up: false,
            };
            let uplink = uplink::Uplink::load(Arc::clone(&local), file, outputs, options.timeouts)?;
            local.spawn(uplink.run());
            // The listener lets a voter check this node's address, and refers a joining node to the voters.
            local.spawn(listener::serve(listener, acceptor, Arc::clone(&local)));
        }
        let (replica, address, role) = (me.0, listen.to_string(), role::Role::of(me).name());
        tracing::info!(component = "acp", replica, address, role, "cluster member started");
        Ok(local)
    }

    /// Starts a voter's thread and its services for non-voters.
    fn start_driver(self: &Arc<Self>, driver: Driver) -> Result<(), ClusterError> {
        let thread = std::thread::Builder::new().name("cluster".into()).spawn(move || driver.run());
        let thread = thread
            .map_err(|error| ClusterError::Impossible(format!("cannot start the cluster thread: {error}")))?;
        *self.thread.lock().unwrap_or_else(PoisonError::into_inner) = Some(thread);
        self.spawn(Arc::clone(self).serve_commands());
        self.spawn(Arc::clone(self).serve_address_checks());
        self.spawn(Arc::clone(self).report_presence());
        self.spawn(Arc::clone(self).watch_for_demotion());
        Ok(())
    }

    /// Runs a task until the member stops.
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.lock().unwrap_or_else(PoisonError::into_inner).push(tokio::spawn(task));
    }

    /// Whether this member takes part in consensus. A change of its role restarts it.
    pub fn is_voter(&self) -> bool {
        role::is_voter(self.me)
    }

    /// The time since this member started.
    pub fn uptime(&self) -> Duration {
        self.continuity.started.elapsed()
    }

    /// A snapshot of the member's status.
    pub fn view(&self) -> MemberStatus {
        self.view_mut().clone()
    }

    fn view_mut(&self) -> MutexGuard<'_, MemberStatus> {
        self.view.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// SHA-256 of this node's certificate.
    pub fn fingerprint(&self) -> [u8; 32] {
        self.fingerprint
    }

    /// The members, as far as this member has applied the log.
    pub fn roster(&self) -> Arc<Roster> {
        Arc::clone(&self.views.roster.borrow())
    }

    /// Whether the invitation with this [`crate::Invitation::id`] has admitted a node. A partial roster knows of none.
    pub fn is_invitation_used(&self, expires_at: u64, key: [u8; 32]) -> bool {
        self.views.used_invitations.borrow().contains(&(expires_at, key))
    }

    /// Subscribes to changes of the roster. The channel closes when the member stops.
    pub fn watch_roster(&self) -> watch::Receiver<Arc<Roster>> {
        self.views.roster.clone()
    }

    /// The owned records, as far as this member has applied the log.
    pub fn records(&self) -> Arc<Records> {
        Arc::clone(&self.views.records.borrow())
    }

    /// Subscribes to changes of the records. The channel closes when the member stops.
    pub fn watch_records(&self) -> watch::Receiver<Arc<Records>> {
        self.views.records.clone()
    }

    /// The records and the roster at one position of the log.
    pub fn records_and_roster(&self) -> (Arc<Records>, Arc<Roster>) {
        self.views.state()
    }

    /// The proposals that still lack approvals.
    pub fn watch_proposals(&self) -> watch::Receiver<Vec<Proposal>> {
        self.proposals.clone()
    }

    /// The cluster-wide settings; `None` until this member has caught up.
    pub fn watch_settings(&self) -> watch::Receiver<Option<Overrides>> {
        self.settings.clone()
    }

    /// Subscribes to incoming gossip, replacing any previous subscriber.
    pub fn subscribe_to_gossip(&self) -> tokio::sync::mpsc::Receiver<gossip_inbox::GossipMessage> {
        self.gossip.listen()
    }

    /// The cluster's ID.
    pub fn cluster(&self) -> &[u8; 32] {
        &self.cluster
    }

    /// This member's advertised address; `None` once it has been removed.
    pub fn address(&self) -> Option<String> {
        if !self.is_voter() {
            return self.roster().by_fingerprint(&self.fingerprint).map(|own| own.address.clone());
        }
        let epoch_config = self.view().epoch_config?;
        let own = epoch_config.members.iter().find(|member| member.replica == self.me)?;
        let about = MemberInfo::decode(&own.about).ok()?;
        Some(crate::text::clean(about.address))
    }

    /// How long this member leaves the approval of an invitation to other voters, because few approvals are needed.
    pub fn approval_delay(&self) -> Duration {
        let committee = self.view().epoch_config.and_then(|epoch_config| epoch_config.voters());
        committee.map_or(Duration::ZERO, |committee| hedging::delay(self.me, &committee, &self.reached()))
    }

    /// Whether this node has been removed. That is the case if the epoch excludes it, or if a probe has failed and f +
    /// 1 members reject it. Rejections alone are not enough, because members briefly reject a new node that they do not
    /// know yet.
    pub fn is_removed(&self) -> bool {
        if !self.is_voter() {
            return *self.is_unknown_to_voters.borrow();
        }
        // A demoted member is about to restart.
        if self.roster().by_fingerprint(&self.fingerprint).is_some_and(|own| !own.is_voter()) {
            return false;
        }
        let view = self.view();
        let Some(epoch_config) = view.epoch_config else { return false };
        let is_stalled = !view.is_deciding && view.failures > 0;
        !epoch_config.contains(self.me) || is_stalled && self.is_refused(&epoch_config)
    }

    pub(crate) fn is_refused(&self, epoch_config: &EpochConfig) -> bool {
        epoch_config.voters().is_some_and(|voters| self.connections.refusing().len() >= voters.one_correct())
    }

    /// Whether the driver has exited because its records were deleted.
    pub(crate) fn has_ended(&self) -> bool {
        let thread = self.thread.lock().unwrap_or_else(PoisonError::into_inner);
        self.is_voter() && thread.as_ref().is_none_or(std::thread::JoinHandle::is_finished)
    }

    /// Submits a command to consensus. Returns once it is applied locally, or once it is clear that it needs more
    /// approvals. A command with a `name` is applied once however often it is submitted. Commands that need approval
    /// ignore the name.
    pub async fn submit(
        &self,
        command: &ReplicatedCommand<'_>,
        name: Option<[u8; 16]>,
    ) -> Result<CommandResponse, SubmitError> {
        if let Err(why) = submission::check(command, &self.roster(), self.me) {
            return Ok(CommandResponse::Outcome(Outcome::Rejected(why)));
        }
        let bytes = encoded(command)?;
        let name = match name {
            Some(name) if !needs_approval(command) => name,
            Some(_) | None => return self.request(bytes, None, None).await,
        };
        let named = encoded(&ReplicatedCommand::Identified(IdentifiedCommand { name, command: &bytes }))?;
        let name = command_id::of_command(&named);
        self.request(named, Some(name), None).await
    }

    /// Reads a value linearisably: the read is ordered like a write, so it sees every command that any member has
    /// acknowledged.
    pub async fn read(&self, key: &str) -> Result<Option<Value>, SubmitError> {
        match self.request(vec![0, 0], None, Some(key.to_owned())).await? {
            CommandResponse::Value(value) => Ok(value),
            CommandResponse::Outcome(_) | CommandResponse::Repeated | CommandResponse::RejectedAtVoter(_) => {
                Err(SubmitError::Timeout)
            }
        }
    }

    async fn request(
        &self,
        command: Vec<u8>,
        name: Option<TransactionId>,
        then: Option<String>,
    ) -> Result<CommandResponse, SubmitError> {
        if !self.is_voter() {
            return self.forward(&command, then.as_deref().unwrap_or_default()).await;
        }
        let is_read = matches!(ReplicatedCommand::decode(&command), Ok(ReplicatedCommand::Noop(_)));
        if !is_read && !self.may_change_state().await {
            return Ok(CommandResponse::Outcome(Outcome::Rejected(continuity::OUTDATED)));
        }
        let (reply, response) = oneshot::channel();
        let permit = self.quotas.try_acquire_own().ok_or(SubmitError::Busy)?;
        let submission = Submission { command, name, then, reply };
        let request = Request::Submit { submission, permit };
        self.inbox.try_send(request).map_err(|error| match error {
            TrySendError::Full(_) | TrySendError::Disconnected(_) => SubmitError::Busy,
        })?;
        match tokio::time::timeout(RESPONSE_TIMEOUT, response).await {
            Ok(Ok(response)) => response,
            Ok(Err(_)) => Err(SubmitError::Busy),
            Err(_) => Err(self.timeout_error()),
        }
    }

    /// Returns the error for a timeout. If there is no quorum, it lists the reachable and unreachable members.
    pub fn timeout_error(&self) -> SubmitError {
        if self.is_removed() {
            return SubmitError::Removed;
        }
        let Some(epoch_config) = self.view().epoch_config else { return SubmitError::Timeout };
        let Some(voters) = epoch_config.voters() else { return SubmitError::Timeout };
        // A voter submits through its own replica, which stops at each failed write.
        if voters.contains(self.me)
            && let Some(error) = self.view().error
        {
            return SubmitError::Unwritable(error);
        }
        let reached = self.reached();
        let is_reachable = |member: &&Member| member.replica == self.me || reached.contains(&member.replica);
        let voting = epoch_config.members.iter().filter(|member| voters.contains(member.replica));
        let (reachable, unreachable): (Vec<&Member>, Vec<&Member>) = voting.partition(is_reachable);
        if reachable.len() >= voters.quorum() {
            return SubmitError::Timeout;
        }
        SubmitError::NoQuorum {
            needed: voters.quorum(),
            voters: reachable.len() + unreachable.len(),
            reached: listed(&reachable),
            missing: listed(&unreachable),
        }
    }

    /// Waits for the first epoch that includes the member with the keys in `request`, and returns its anchor. A non-voter
    /// is in no epoch, and gets the current anchor.
    pub(crate) async fn wait_for_admission(
        &self,
        replica: ReplicaId,
        request: &ClusterJoin<'_>,
    ) -> Option<Anchor> {
        if !role::is_voter(replica) {
            return Some(self.anchor.borrow().clone());
        }
        let keys = (request.signing, request.random);
        let has = |anchor: &Anchor| {
            anchor.epoch_config.members.iter().any(|member| member.replica == replica && member.keys == keys)
        };
        self.epoch(ADMISSION_TIMEOUT, has).await
    }

    /// Proposes to remove a member. The removal takes effect when the next epoch begins.
    pub async fn remove(&self, replica: ReplicaId) -> Result<CommandResponse, SubmitError> {
        let mut response = self.submit(&ReplicatedCommand::Remove(replica.0), None).await?;
        // A cluster with restricted membership accepts only a signed leave. The rejection has brought the roster and the
        // signing counters up to date, which they may not have been before.
        let is_rejected = response.is_rejection();
        if is_rejected && replica == self.me && self.roster().is_restricted {
            let action = to_vec(&ClusterAction::Remove(self.fingerprint));
            response = self.request(self.sign_action(None, &action), None, None).await?;
        }
        let is_refused = response.is_rejection()
            || matches!(response, CommandResponse::Outcome(Outcome::NeedsApproval(_)));
        let is_without = |anchor: &Anchor| !anchor.epoch_config.contains(replica);
        let is_over = is_refused || self.epoch(EPOCH_TIMEOUT, is_without).await.is_some();
        // If this member asked to leave and the others now reject it, the removal succeeded and it has only missed the
        // end of the epoch.
        let has_left = || {
            replica == self.me
                && self.view().epoch_config.is_some_and(|epoch_config| self.is_refused(&epoch_config))
        };
        if is_over || has_left() { Ok(response) } else { Err(SubmitError::Timeout) }
    }

    async fn epoch(&self, timeout: Duration, wanted: impl Fn(&Anchor) -> bool) -> Option<Anchor> {
        let mut anchor = self.anchor.clone();
        let found = tokio::time::timeout(timeout, anchor.wait_for(|anchor| wanted(anchor))).await;
        Some(found.ok()?.ok()?.clone())
    }

    pub(crate) fn stop(&self) {
        self.tasks.lock().unwrap_or_else(PoisonError::into_inner).iter().for_each(JoinHandle::abort);
        // The queue reserves space for this request. Sending fails only if the thread has already exited.
        drop(self.inbox.send(Request::Stop));
        let thread = self.thread.lock().unwrap_or_else(PoisonError::into_inner).take();
        if thread.is_some_and(|thread| thread.join().is_err()) {
            tracing::error!(component = "acp", "the replica's thread panicked");
        }
        // Close only after the thread has exited: a final epoch would open new connections, and the others would keep
        // sending to this node.
        self.connections.close();
        self.calls.close();
    }

    /// Waits until the tasks of a stopped member have ended, which frees its port.
    pub(crate) async fn until_stopped(&self) {
        let tasks = std::mem::take(&mut *self.tasks.lock().unwrap_or_else(PoisonError::into_inner));
        for task in tasks {
            // The error only reports the cancellation.
            drop(task.await);
        }
    }
}

/// Formats the members' names for an error message.
fn listed(members: &[&Member]) -> String {
    let name = |member: &&Member| match MemberInfo::decode(&member.about) {
        Ok(about) => crate::text::clean(about.name),
        Err(_) => member.replica.0.to_string(),
    };
    let names: Vec<String> = members.iter().map(name).collect();
    if names.is_empty() { "none".to_owned() } else { names.join(", ") }
}

fn encoded(command: &ReplicatedCommand<'_>) -> Result<Vec<u8>, SubmitError> {
    let mut bytes = vec![0; COMMAND_BYTES_MAX];
    let length = command.encode(&mut bytes).map_err(|_| SubmitError::TooLarge)?;
    bytes.truncate(length);
    Ok(bytes)
}

const COMMAND_BYTES_MAX: usize = 16 << 10;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(12);
const LOAD_TIMEOUT: Duration = Duration::from_secs(2);
const EPOCH_TIMEOUT: Duration = Duration::from_secs(20);
/// An epoch ends with a checkpoint of the whole state, which is slow on a busy host. The admitted node already counts
/// towards the quorum, so the member waits almost as long as that node does.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(100);
