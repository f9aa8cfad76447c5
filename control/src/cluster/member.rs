//! The running local member: the channels to its driver, and its status. [`Cluster`](super::Cluster) starts and stops
//! it, and the HTTP API queries it.
use std::net::SocketAddr;
use std::path::Path;
use std::sync::mpsc::{SyncSender, TrySendError};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{ClusterAbout, ClusterFrameKind, ReplicatedCommand, ReplicatedNamed};
use dwcp_config::Overrides;
use dwcp_consensus::{Anchor, EpochConfig, Member, ReplicaId, TransactionId};
use dwcp_sys::identity::Identity;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;

use super::connections::Links;
use super::driver::{Driver, Request};
use super::ingress_quota::{IngressQuotas, QUEUE_MAX};
use super::join_token::Token;
use super::pending::Submission;
use super::proposals::Proposal;
use super::state_machine::needs_approval;
use super::status::View;
use super::tls::Tls;
use super::{
    Cluster, ClusterError, CommandResponse, Outcome, SubmitError, Value, command_id, gossip_inbox, join,
    listener, store,
};

/// This node as a running cluster member.
#[derive(Debug)]
pub(crate) struct LocalMember {
    pub(crate) me: ReplicaId,
    pub(super) cluster: [u8; 32],
    pub(super) inbox: SyncSender<Request>,
    pub(super) inlets: IngressQuotas,
    pub(super) links: Arc<Links>,
    view: Arc<Mutex<View>>,
    anchor: watch::Receiver<Anchor>,
    /// Proposals that still lack approvals.
    pub(super) proposals: watch::Receiver<Vec<Proposal>>,
    /// The cluster-wide settings; `None` until this member has caught up.
    pub(super) settings: watch::Receiver<Option<Overrides>>,
    pub(super) tokens: listener::Tokens,
    /// Incoming gossip.
    pub(crate) states: gossip_inbox::GossipInbox,
    doorkeeper: Mutex<Option<JoinHandle<()>>>,
    thread: Mutex<Option<std::thread::JoinHandle<()>>>,
}

impl LocalMember {
    /// Starts a member from its records.
    pub(super) async fn start(
        file: &Path,
        identity: store::Identity,
        node: &Identity,
        listen: SocketAddr,
    ) -> Result<Arc<Self>, ClusterError> {
        let tls = Tls::new(node);
        let acceptor = tls.acceptor()?;
        let listener = listener::bind(listen).await?;
        let links = Arc::new(Links::new(tls, tokio::runtime::Handle::current()));
        let (inbox, requests) = std::sync::mpsc::sync_channel(QUEUE_MAX);
        let (anchor_sender, anchor) = watch::channel(identity.anchor.clone());
        let (wishes_sender, proposals) = watch::channel(Vec::new());
        let (settings_sender, settings) = watch::channel(None);
        let plan = Some(identity.anchor.epoch_config.clone());
        let view = Arc::new(Mutex::new(View { plan, ..View::default() }));
        let [a, b, c, d, e, f, g, h, ..] = join::secret()?;
        let (me, cluster) = (ReplicaId(identity.replica), identity.cluster);
        let driver = Driver {
            file: file.to_owned(),
            identity,
            inbox: requests,
            links: Arc::clone(&links),
            view: Arc::clone(&view),
            anchor: anchor_sender,
            proposals: wishes_sender,
            settings: settings_sender,
            client: command_id::of_incarnation(me, u64::from_le_bytes([a, b, c, d, e, f, g, h])),
        };
        let thread = std::thread::Builder::new().name("cluster".into()).spawn(move || driver.run());
        let thread = thread
            .map_err(|error| ClusterError::Impossible(format!("cannot start the cluster thread: {error}")))?;
        let running = Arc::new(Self {
            me,
            cluster,
            inbox,
            inlets: IngressQuotas::default(),
            links,
            view,
            anchor,
            proposals,
            settings,
            tokens: listener::Tokens::default(),
            states: gossip_inbox::GossipInbox::default(),
            doorkeeper: Mutex::default(),
            thread: Mutex::new(Some(thread)),
        });
        let task = tokio::spawn(listener::serve(listener, acceptor, Arc::clone(&running)));
        *running.doorkeeper.lock().unwrap_or_else(PoisonError::into_inner) = Some(task);
        let (replica, address) = (me.0, listen.to_string());
        tracing::info!(component = "acp", replica, address, "cluster member started");
        Ok(running)
    }

    /// A snapshot of the member's status.
    pub(crate) fn view(&self) -> View {
        self.view.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The cluster's ID.
    pub(crate) fn cluster(&self) -> &[u8; 32] {
        &self.cluster
    }

    /// This member's advertised address; `None` once it has been removed.
    pub(crate) fn address(&self) -> Option<String> {
        let plan = self.view().plan?;
        let own = plan.members.iter().find(|member| member.replica == self.me)?;
        let about = ClusterAbout::decode(&own.about).ok()?;
        Some(crate::jobs::clean(about.address))
    }

    /// The other members that are connected.
    pub(crate) fn reached(&self) -> Vec<ReplicaId> {
        self.links.reached()
    }

    /// Sends a gossip message on a best-effort basis.
    pub(crate) fn send_state(&self, to: ReplicaId, bytes: Vec<u8>) {
        self.links.send(to, ClusterFrameKind::State, bytes.into());
    }

    /// Whether this node has been removed: either the epoch excludes it, or f + 1 members reject it and a probe has
    /// failed. Rejections alone are not enough, because members briefly reject a new node that they do not know yet.
    pub(crate) fn is_removed(&self) -> bool {
        let view = self.view();
        let Some(plan) = view.plan else { return false };
        let is_stalled = !view.is_deciding && view.failures > 0;
        !plan.contains(self.me) || is_stalled && self.is_refused(&plan)
    }

    fn is_refused(&self, plan: &EpochConfig) -> bool {
        plan.voters().is_some_and(|voters| self.links.refusing().len() >= voters.one_correct())
    }

    /// Whether the driver has exited because its records were deleted.
    pub(super) fn has_ended(&self) -> bool {
        let thread = self.thread.lock().unwrap_or_else(PoisonError::into_inner);
        thread.as_ref().is_none_or(std::thread::JoinHandle::is_finished)
    }

    /// Issues a token with which one node can join through this member within an hour.
    pub(crate) fn token(&self, directory: &Cluster) -> Result<Token, ClusterError> {
        let node = Identity::load_or_create(directory.directory())?;
        let mut secret = [0; 16];
        secret.copy_from_slice(&join::secret()?[..16]);
        self.tokens.add(&secret);
        Ok(Token { secret, fingerprint: node.fingerprint() })
    }

    /// Submits a command to consensus. Returns once it is applied locally, or once it is clear that it needs more
    /// approvals. A command with a `name` is applied once however often it is submitted. Commands that need approval
    /// ignore the name.
    pub(crate) async fn submit(
        &self,
        command: &ReplicatedCommand<'_>,
        name: Option<[u8; 16]>,
    ) -> Result<CommandResponse, SubmitError> {
        let bytes = encoded(command)?;
        let Some(name) = name.filter(|_| !needs_approval(command)) else {
            return self.request(bytes, None, None).await;
        };
        let named = encoded(&ReplicatedCommand::Named(ReplicatedNamed { name, command: &bytes }))?;
        let name = command_id::of_command(&named);
        self.request(named, Some(name), None).await
    }

    /// Reads a value linearisably: the read is ordered like a write, so it sees every command that any member has
    /// acknowledged.
    pub(crate) async fn read(&self, key: &str) -> Result<Option<Value>, SubmitError> {
        match self.request(vec![0, 0], None, Some(key.to_owned())).await? {
            CommandResponse::Value(value) => Ok(value),
            CommandResponse::Outcome(_) | CommandResponse::Repeated => Err(SubmitError::Timeout),
        }
    }

    async fn request(
        &self,
        command: Vec<u8>,
        name: Option<TransactionId>,
        then: Option<String>,
    ) -> Result<CommandResponse, SubmitError> {
        let (reply, answer) = oneshot::channel();
        let place = self.inlets.try_acquire_own().ok_or(SubmitError::Busy)?;
        let submission = Submission { command, name, then, reply };
        let request = Request::Submit { submission, permit: place };
        self.inbox.try_send(request).map_err(|error| match error {
            TrySendError::Full(_) | TrySendError::Disconnected(_) => SubmitError::Busy,
        })?;
        match tokio::time::timeout(ANSWER_TIMEOUT, answer).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(_)) => Err(SubmitError::Busy),
            Err(_) => Err(self.timeout_error()),
        }
    }

    /// Returns the error for a timeout. If there is no quorum, it lists the reachable and unreachable members.
    pub(crate) fn timeout_error(&self) -> SubmitError {
        if self.is_removed() {
            return SubmitError::Removed;
        }
        let Some(plan) = self.view().plan else { return SubmitError::Timeout };
        let Some(voters) = plan.voters() else { return SubmitError::Timeout };
        let reached = self.reached();
        let is_reachable = |member: &&Member| member.replica == self.me || reached.contains(&member.replica);
        let voting = plan.members.iter().filter(|member| voters.contains(member.replica));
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

    /// Waits for the first epoch that includes a member with these keys, and returns its anchor.
    pub(super) async fn epoch_with(&self, replica: ReplicaId, keys: ([u8; 32], [u8; 32])) -> Option<Anchor> {
        let has = |anchor: &Anchor| {
            anchor.epoch_config.members.iter().any(|member| member.replica == replica && member.keys == keys)
        };
        self.epoch(has).await
    }

    /// Proposes to remove a member. The removal takes effect when the next epoch begins.
    pub(crate) async fn remove(&self, replica: ReplicaId) -> Result<CommandResponse, SubmitError> {
        let answer = self.submit(&ReplicatedCommand::Remove(replica.0), None).await?;
        let is_refused =
            matches!(answer, CommandResponse::Outcome(Outcome::Rejected(_) | Outcome::NeedsApproval(_)));
        let is_over =
            is_refused || self.epoch(|anchor| !anchor.epoch_config.contains(replica)).await.is_some();
        // A member that asked to leave and is now rejected by the others has only missed the end of the epoch.
        let has_gone = || replica == self.me && self.view().plan.is_some_and(|plan| self.is_refused(&plan));
        if is_over || has_gone() { Ok(answer) } else { Err(SubmitError::Timeout) }
    }

    async fn epoch(&self, wanted: impl Fn(&Anchor) -> bool) -> Option<Anchor> {
        let mut anchor = self.anchor.clone();
        let found = tokio::time::timeout(EPOCH_TIMEOUT, anchor.wait_for(|anchor| wanted(anchor))).await;
        Some(found.ok()?.ok()?.clone())
    }

    pub(super) fn stop(&self) {
        if let Some(task) = self.doorkeeper.lock().unwrap_or_else(PoisonError::into_inner).take() {
            task.abort();
        }
        // The queue reserves space for this request. Sending fails only if the thread has already exited.
        drop(self.inbox.send(Request::Stop));
        let thread = self.thread.lock().unwrap_or_else(PoisonError::into_inner).take();
        if thread.is_some_and(|thread| thread.join().is_err()) {
            tracing::error!(component = "acp", "the replica's thread panicked");
        }
        // Close only after the thread has exited: a final epoch would open new connections, and the others would keep
        // sending to this node.
        self.links.close();
    }
}

/// Formats the members' names for an error message.
fn listed(members: &[&Member]) -> String {
    let name = |member: &&Member| match ClusterAbout::decode(&member.about) {
        Ok(about) => crate::jobs::clean(about.name),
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
const ANSWER_TIMEOUT: Duration = Duration::from_secs(12);
const EPOCH_TIMEOUT: Duration = Duration::from_secs(20);
