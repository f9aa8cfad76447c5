//! A non-voter's connection to a voter. It is the only connection that a non-voter needs: excerpts, calls and gossip all
//! use it, in both directions.
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{ClusterFrameKind, ClusterPresence, ExcerptChange, MemberInfo, ReplicatedCommand};
use dwcp_config::Overrides;
use dwcp_consensus::{Anchor, ReplicaId};
use dwcp_sys::identity::Fingerprint;
use tokio::io::{AsyncRead, AsyncWriteExt};
use tokio::sync::watch;

use super::LocalMember;
use super::calls::ROUTED_BYTES_MAX;
use crate::compression::Window;
use crate::escrow::SEALED_BYTES;
use crate::excerpt::receiver::{ExcerptError, Receiver};
use crate::excerpt::subscriber::Update;
use crate::excerpt::supplement::{SUPPLEMENT, SUPPLEMENT_STAMP, Supplement, SupplementReceiver};
use crate::excerpt::{Excerpt, Scope, Signers};
use crate::follow::{COMPRESSED, EXCERPT_REQUEST, REFUSED_OUTDATED, REFUSED_RESTORING, SEALED_KEYS, opening};
use crate::frame::{read_frame_unless_silent, write_frame};
use crate::paths::{PathSelector, Stream};
use crate::routes::{LinkSender, MemberSet, SILENCE_MAX};
use crate::state_machine::State;
use crate::store::{EntryTable, Note, Store, StoreError};
use crate::text::clean;
use crate::timeouts::Timeouts;
use crate::views::Publisher;

/// The channels through which a non-voter publishes its state.
#[derive(Debug)]
pub(super) struct Outputs {
    pub(super) publisher: Publisher,
    pub(super) anchor: watch::Sender<Anchor>,
    pub(super) settings: watch::Sender<Option<Overrides>>,
    pub(super) state: State,
    pub(super) scope: Scope,
    pub(super) is_caught_up: bool,
}

/// A voter that can be dialled.
#[derive(Debug, Clone)]
pub(super) struct Voter {
    replica: ReplicaId,
    fingerprint: Fingerprint,
    name: String,
    address: String,
}

/// Why a connection to a voter has ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum UplinkError {
    #[error("{}", describe(.0))]
    Connection(#[from] std::io::Error),
    #[error("{0}")]
    Refused(String),
    #[error("{0}")]
    Excerpt(#[from] ExcerptError),
    #[error("it has no quorum, but another voter has")]
    NoQuorum(ReplicaId),
    #[error(
        "it has sent no records that the known voters have signed; if they were all replaced, join again"
    )]
    NoExcerpt,
    #[error("the other voters do not confirm that it has sent the latest records")]
    Unconfirmed,
    #[error("its cluster state is older than that of its members")]
    Outdated,
    #[error("it is restoring the cluster")]
    Restoring,
}

/// Follows the voters for as long as the member runs.
pub(super) struct Uplink {
    local: Arc<LocalMember>,
    receiver: Receiver,
    supplement: SupplementReceiver,
    /// The keys that the only voter has put in escrow, or zeros.
    sealed_keys: [u8; SEALED_BYTES],
    disk: Arc<Mutex<StoredExcerpt>>,
    outputs: Arc<Mutex<Outputs>>,
    /// The voters that have failed since the last report, by name.
    failures: Vec<(String, UplinkError)>,
    /// When the current voter accepted the connection.
    connected_at: Option<Instant>,
    timeouts: Timeouts,
    /// The checks for withheld records that have failed in a row.
    failed_checks: u32,
}

/// The store, and the entries that it holds.
struct StoredExcerpt {
    store: Store,
    excerpt: Excerpt,
    supplement: Excerpt,
}

impl Uplink {
    /// Publishes the stored excerpt, if there is an intact one.
    pub(super) fn load(
        local: Arc<LocalMember>,
        file: &Path,
        mut outputs: Outputs,
        timeouts: Timeouts,
    ) -> Result<Self, StoreError> {
        let store = Store::open_existing(file)?;
        let mut receiver = Receiver::new(local.cluster, local.fingerprint, outputs.anchor.borrow().clone());
        let mut excerpt = Excerpt::default();
        let proof = store.read_entries(EntryTable::Excerpt, |change| _ = excerpt.apply(change))?;
        match receiver.restore(excerpt, &proof) {
            Ok(state) => outputs.publish_excerpt(&local, state, &receiver),
            // A voter sends the whole excerpt again.
            Err(_) => {
                store.commit_entries(EntryTable::Excerpt, [ExcerptChange::Clear(0)].into_iter(), &[])?
            }
        }
        // Control needs a moment to tell whether it still depends on the stored excerpt being full.
        if receiver.receipt.as_ref().is_some_and(|receipt| receipt.scope() == Scope::Full) {
            drop(local.request_full_excerpt());
        }
        let sealed_keys = store.note(Note::SealedKeys)?.and_then(|bytes| bytes.try_into().ok());
        let mut entries = Excerpt::default();
        let stamp = store.read_entries(EntryTable::Supplement, |change| _ = entries.apply(change))?;
        // A damaged supplement counts as none, so the voter sends it again.
        let supplement =
            SupplementReceiver::new(Supplement::new(entries.clone(), &stamp).unwrap_or_default());
        let disk = Arc::new(Mutex::new(StoredExcerpt {
            store,
            excerpt: receiver.excerpt.clone(),
            supplement: entries,
        }));
        let outputs = Arc::new(Mutex::new(outputs));
        Ok(Self {
            local,
            receiver,
            supplement,
            disk,
            outputs,
            sealed_keys: sealed_keys.unwrap_or([0; SEALED_BYTES]),
            failures: Vec::new(),
            connected_at: None,
            timeouts,
            failed_checks: 0,
        })
    }

    pub(super) async fn run(mut self) {
        let catching_up = catch_up(Arc::clone(&self.local), Arc::clone(&self.outputs));
        tokio::join!(catching_up, self.stay_connected());
    }

    /// Tries the voters in turn. Each non-voter starts with another one, which spreads the load.
    async fn stay_connected(&mut self) {
        let mut next = usize::from(self.local.me.0);
        let mut pause = PAUSE_MIN;
        loop {
            let voters = voters(&self.local, &self.receiver.anchor);
            let Some(voter) = voters.get(next % voters.len().max(1)) else { return };
            let error = self.follow(voter).await;
            tracing::debug!(component = "acp", voter = voter.name, %error, "connection to a voter ended");
            next = match error {
                UplinkError::NoQuorum(better) => {
                    voters.iter().position(|it| it.replica == better).unwrap_or(0)
                }
                _ => next + 1,
            };
            // The voter has served this member for a while, so the earlier failures say nothing about the voters now.
            let has_served = self.connected_at.take().is_some_and(|since| since.elapsed() > STABLE_AFTER);
            if has_served && !matches!(error, UplinkError::NoExcerpt) {
                self.failures.clear();
                pause = PAUSE_MIN;
            }
            self.failures.push((voter.name.clone(), error));
            if self.failures.len() >= voters.len() {
                let failures = std::mem::take(&mut self.failures);
                let is_removed = self.report(&failures);
                tokio::time::sleep(pause).await;
                pause = (2 * pause).min(if is_removed { PAUSE_REMOVED_MAX } else { PAUSE_MAX });
            }
        }
    }

    /// Records that no voter serves this member. Returns whether it has been removed.
    fn report(&self, failures: &[(String, UplinkError)]) -> bool {
        let refusals = failures.iter().filter(|(_, error)| matches!(error, UplinkError::Refused(_))).count();
        let is_removed = refusals >= Signers::of(&self.receiver.anchor.epoch_config).needed;
        self.local.is_unknown_to_voters.send_replace(is_removed);
        let outdated = failures.iter().find(|(_, error)| matches!(error, UplinkError::Outdated));
        self.set_outdated_voter(outdated.map(|(name, _)| name.clone()));
        let reasons: Vec<String> = failures.iter().map(|(name, error)| format!("{name}: {error}")).collect();
        let error = format!("this non-voter cannot follow any voter ({})", reasons.join("; "));
        let mut view = self.local.view_mut();
        if view.is_deciding || view.failures == 0 {
            tracing::warn!(component = "acp", error, "lost the connection to the cluster");
        }
        view.is_deciding = false;
        view.failures += 1;
        view.error = (!is_removed).then_some(error);
        is_removed
    }

    fn set_outdated_voter(&self, name: Option<String>) {
        self.local.continuity.evidence.send_modify(|evidence| evidence.outdated_voter = name);
    }

    /// Sends an [`opening`], and returns the body of the voter's first `Presence` frame. A voter that is being restored
    /// gets the excerpt and the supplement instead.
    async fn greet(
        &self,
        voter: &Voter,
        stream: &mut Stream,
        opening: &[u8],
    ) -> Result<Vec<u8>, UplinkError> {
        let (kind, body) = send_opening(stream, opening).await?;
        let (EXCERPT_REQUEST, Some(receipt)) = (kind, &self.receiver.receipt) else {
            return expect_presence(kind, body);
        };
        tracing::info!(component = "acp", voter = voter.name, "sending the cluster's records for a restore");
        let excerpt = Update::new(None, self.receiver.excerpt.clone(), receipt.proof.clone());
        for (kind, body) in excerpt.frames().chain(self.supplement.accepted.frames(None)) {
            write_frame(stream, kind, &body).await?;
        }
        stream.shutdown().await?;
        Err(UplinkError::Restoring)
    }

    async fn handle_sealed_keys(&mut self, body: Vec<u8>) {
        let Some(sealed) = <[u8; SEALED_BYTES]>::try_from(body).ok().filter(|it| *it != self.sealed_keys)
        else {
            return;
        };
        self.sealed_keys = sealed;
        let disk = Arc::clone(&self.disk);
        let storing =
            tokio::task::spawn_blocking(move || lock(&disk).store.put_note(Note::SealedKeys, &sealed));
        if let Ok(Err(error)) = storing.await {
            tracing::warn!(component = "acp", %error, "cannot store the voter's sealed keys");
        }
    }

    async fn follow(&mut self, voter: &Voter) -> UplinkError {
        let (mut stream, mut paths) = match dial(&self.local, voter).await {
            Ok(connected) => connected,
            Err(error) => return error.into(),
        };
        loop {
            match self.follow_on(voter, stream, &mut paths).await {
                Ok(better) => stream = better,
                Err(error) => return error,
            }
        }
    }

    /// Follows a voter on one connection. Returns a connection on a better path as soon as there is one.
    async fn follow_on(
        &mut self,
        voter: &Voter,
        mut stream: Stream,
        paths: &mut PathSelector,
    ) -> Result<Stream, UplinkError> {
        let local = Arc::clone(&self.local);
        let mut receipt = self.receiver.receipt.clone();
        if let Some(receipt) = &mut receipt {
            receipt.sealed_keys = self.sealed_keys;
        }
        let scope = local.demand.borrow().request().scope;
        self.supplement.begin();
        let request = opening(&self.receiver.begin(Some(scope)), receipt.as_ref(), &self.supplement.accepted);
        let presence = self.greet(voter, &mut stream, &request).await?;
        tracing::info!(component = "acp", voter = voter.name, "following a voter");
        self.connected_at = Some(Instant::now());
        // A voter that has refused this member earlier had not applied its admission yet.
        self.failures.retain(|(_, error)| !matches!(error, UplinkError::Refused(_)));
        local.is_unknown_to_voters.send_replace(false);
        self.set_outdated_voter(None);
        let (link, writer) = LinkSender::new();
        let _attachment = local.routes.attach(voter.replica, &link);
        let (input, output) = tokio::io::split(stream);
        let has_quorum = watch::Sender::new(false);
        self.handle_presence(voter, &presence, &has_quorum);
        let interval = self.timeouts.check_interval();
        let mut failed_checks = self.failed_checks;
        let result = tokio::select! {
            error = writer.run(output) => Err(error.into()),
            () = until_unconfirmed(&local, interval, &mut failed_checks) => Err(UplinkError::Unconfirmed),
            Err(error) = self.read(voter, input, &has_quorum) => Err(error),
            better = find_quorum(&local, voter, &request, has_quorum.subscribe()) => Err(UplinkError::NoQuorum(better)),
            never = local.send_requests(&link, scope) => match never {},
            better = paths.replacement() => Ok(better),
        };
        self.failed_checks = failed_checks;
        result
    }

    async fn read(
        &mut self,
        voter: &Voter,
        mut input: impl AsyncRead + Unpin,
        has_quorum: &watch::Sender<bool>,
    ) -> Result<std::convert::Infallible, UplinkError> {
        let mut last_excerpt = Instant::now();
        let mut window = Window::default();
        loop {
            let (kind, body) =
                match read_frame_unless_silent(&mut input, ROUTED_BYTES_MAX, SILENCE_MAX).await? {
                    (COMPRESSED, body) => window.decompress(&body).ok_or(ExcerptError::Malformed)?,
                    plain => plain,
                };
            match kind {
                ClusterFrameKind::Excerpt => {
                    last_excerpt = Instant::now();
                    self.receiver.handle_changes(&body)?;
                }
                ClusterFrameKind::Proof => self.handle_proof(body).await?,
                SUPPLEMENT => self.supplement.handle_changes(&body).ok_or(ExcerptError::Malformed)?,
                SUPPLEMENT_STAMP => self.handle_stamp(body).await?,
                SEALED_KEYS => self.handle_sealed_keys(body).await,
                ClusterFrameKind::Presence => self.handle_presence(voter, &body, has_quorum),
                ClusterFrameKind::State => self.local.handle_gossip(voter.replica, body),
                ClusterFrameKind::Routed => self.local.handle_routed(voter.replica, body),
                _ => {}
            }
            // A voter with a quorum must be able to bring this member up to date.
            if !*has_quorum.borrow() || self.local.roster().is_caught_up {
                last_excerpt = Instant::now();
            } else if last_excerpt.elapsed() > CATCH_UP_TIMEOUT {
                return Err(UplinkError::NoExcerpt);
            }
        }
    }

    fn handle_presence(&self, voter: &Voter, body: &[u8], has_quorum: &watch::Sender<bool>) {
        let Ok(presence) = ClusterPresence::decode(body) else { return };
        self.local.routes.set_beyond(voter.replica, MemberSet::from_wire(presence.reached));
        self.local.duplicates_mut().handle_report(MemberSet::duplicates_in(presence.reached), Instant::now());
        has_quorum.send_replace(presence.has_quorum);
        let is_caught_up = self.local.roster().is_caught_up;
        let mut view = self.local.view_mut();
        view.stats.position = presence.position;
        view.failures += u64::from(view.is_deciding && !presence.has_quorum);
        view.is_deciding = presence.has_quorum && is_caught_up;
        // Until the member has caught up, the reason for its earlier failure may still hold.
        if is_caught_up || !presence.has_quorum {
            view.error = None;
        }
    }

    async fn handle_proof(&mut self, proof: Vec<u8>) -> Result<(), UplinkError> {
        let state = self.receiver.handle_proof(&proof)?;
        if self.local.adopt_role(&state, &self.receiver.anchor) {
            return Ok(());
        }
        lock(&self.outputs).publish_excerpt(&self.local, state, &self.receiver);
        let disk = Arc::clone(&self.disk);
        let excerpt = self.receiver.excerpt.clone();
        // The task fails only by a panic, which is logged.
        drop(
            tokio::task::spawn_blocking(move || lock(&disk).replace(EntryTable::Excerpt, excerpt, &proof))
                .await,
        );
        Ok(())
    }

    async fn handle_stamp(&mut self, stamp: Vec<u8>) -> Result<(), UplinkError> {
        self.supplement.handle_stamp(&stamp).ok_or(ExcerptError::Malformed)?;
        let disk = Arc::clone(&self.disk);
        let entries = self.supplement.accepted.entries.clone();
        // The task fails only by a panic, which is logged.
        drop(
            tokio::task::spawn_blocking(move || lock(&disk).replace(EntryTable::Supplement, entries, &stamp))
                .await,
        );
        Ok(())
    }
}

impl StoredExcerpt {
    /// If the disk is full, the member continues, and the stored entries are only older.
    fn replace(&mut self, table: EntryTable, entries: Excerpt, proof: &[u8]) {
        let stored = match table {
            EntryTable::Excerpt => &mut self.excerpt,
            EntryTable::Supplement => &mut self.supplement,
        };
        let result = self.store.commit_entries(table, entries.changes_since(stored), proof);
        match result {
            Ok(()) => *stored = entries,
            Err(error) => tracing::warn!(component = "acp", %error, "cannot store the cluster's records"),
        }
    }
}

impl Outputs {
    fn publish_excerpt(&mut self, local: &LocalMember, state: State, receiver: &Receiver) {
        let anchor = &receiver.anchor;
        let mut view = local.view_mut();
        view.epoch_config = Some(anchor.epoch_config.clone());
        view.stats.epoch = anchor.epoch_config.epoch;
        view.is_running = true;
        drop(view);
        self.anchor.send_replace(anchor.clone());
        self.state = state;
        self.scope = receiver.excerpt.scope();
        self.publish();
    }

    fn publish(&self) {
        self.publisher.publish(&self.state, self.scope, self.is_caught_up);
        // Until the member has caught up, its settings may be long out of date.
        let settings = self.is_caught_up.then(|| self.state.settings());
        if *self.settings.borrow() != settings {
            self.settings.send_replace(settings);
        }
    }
}

/// Submits a no-op until one is decided and an excerpt includes it.
async fn catch_up(local: Arc<LocalMember>, outputs: Arc<Mutex<Outputs>>) {
    while local.submit(&ReplicatedCommand::Noop(0), None).await.is_err() {
        local.view_mut().failures += 1;
        tokio::time::sleep(if local.is_removed() { PAUSE_MAX } else { PAUSE_MIN }).await;
    }
    let mut view = local.view_mut();
    view.is_deciding = true;
    view.error = None;
    drop(view);
    let mut outputs = lock(&outputs);
    outputs.is_caught_up = true;
    outputs.publish();
}

/// Returns once the other voters fail to confirm that this member has the latest records.
async fn until_unconfirmed(local: &LocalMember, interval: Duration, failed_checks: &mut u32) {
    loop {
        tokio::time::sleep(interval).await;
        // The cluster tolerates no Byzantine voter, so one could corrupt the records of the others too.
        if local.confirmations_needed() == 1 {
            continue;
        }
        // The time limit doubles after each failure, because a large update on a slow link would otherwise never finish.
        let timeout = interval * (1 << (*failed_checks).min(DOUBLINGS_MAX));
        if !local.is_up_to_date(timeout).await {
            tracing::warn!(
                component = "acp",
                "too few voters confirm this node's records; trying another voter"
            );
            *failed_checks += 1;
            return;
        }
        *failed_checks = 0;
    }
}

/// Returns another voter that has a quorum, once `current` has none. The connection to `current` stays open until then,
/// because calls and gossip need no quorum.
async fn find_quorum(
    local: &LocalMember,
    current: &Voter,
    request: &[u8],
    has_quorum: watch::Receiver<bool>,
) -> ReplicaId {
    loop {
        tokio::time::sleep(SEARCH_INTERVAL).await;
        if *has_quorum.borrow() {
            continue;
        }
        let anchor = local.anchor.borrow().clone();
        for other in voters(local, &anchor).iter().filter(|other| other.replica != current.replica) {
            let Ok((_, presence)) = connect(local, other, request).await else { continue };
            if ClusterPresence::decode(&presence).is_ok_and(|presence| presence.has_quorum) {
                return other.replica;
            }
        }
    }
}

/// Sends an [`opening`] to a voter. Returns the connection and the body of the voter's first `Presence` frame.
pub(super) async fn connect(
    local: &LocalMember,
    voter: &Voter,
    request: &[u8],
) -> Result<(Stream, Vec<u8>), UplinkError> {
    let (mut stream, _) = dial(local, voter).await?;
    let (kind, body) = send_opening(&mut stream, request).await?;
    Ok((stream, expect_presence(kind, body)?))
}

async fn dial(local: &LocalMember, voter: &Voter) -> std::io::Result<(Stream, PathSelector)> {
    local.connections.connector.connect_to_member(voter.fingerprint, vec![voter.address.clone()]).await
}

/// Returns the voter's first frame.
async fn send_opening(stream: &mut Stream, opening: &[u8]) -> std::io::Result<(ClusterFrameKind, Vec<u8>)> {
    stream.write_all(opening).await?;
    stream.flush().await?;
    read_frame_unless_silent(stream, ROUTED_BYTES_MAX, SILENCE_MAX).await
}

fn expect_presence(kind: ClusterFrameKind, body: Vec<u8>) -> Result<Vec<u8>, UplinkError> {
    match &body[..] {
        _ if kind == ClusterFrameKind::Presence => Ok(body),
        REFUSED_OUTDATED => Err(UplinkError::Outdated),
        REFUSED_RESTORING => Err(UplinkError::Restoring),
        reason => Err(UplinkError::Refused(clean(reason))),
    }
}

/// The other voters of an epoch.
pub(super) fn voters(local: &LocalMember, anchor: &Anchor) -> Vec<Voter> {
    let members = anchor.epoch_config.members.iter().filter_map(|member| {
        let about = MemberInfo::decode(&member.about).ok()?;
        let fingerprint = Fingerprint(about.fingerprint);
        Some(Voter {
            replica: member.replica,
            fingerprint,
            name: clean(about.name),
            address: clean(about.address),
        })
    });
    members.filter(|voter| voter.fingerprint.0 != local.fingerprint).collect()
}

/// Replaces the text of rustls for a closed connection, which refers to its manual.
fn describe(error: &std::io::Error) -> String {
    let is_closed = error.kind() == std::io::ErrorKind::UnexpectedEof;
    if is_closed { "it closed the connection".to_owned() } else { error.to_string() }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(2);
const PAUSE_REMOVED_MAX: Duration = Duration::from_secs(30);
/// A connection that ends sooner counts as a failed attempt, so that attempts cannot repeat without a pause.
const STABLE_AFTER: Duration = Duration::from_secs(2);
const DOUBLINGS_MAX: u32 = 6;
const SEARCH_INTERVAL: Duration = Duration::from_secs(5);
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(20);
