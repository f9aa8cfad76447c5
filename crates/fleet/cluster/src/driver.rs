//! The thread that drives the replica: it takes inputs, persists records, performs the other outputs and responds to
//! pending commands.
//!
//! Safety rests on one rule: no output of a loop iteration is released before all of that iteration's records are on
//! disk. Many inputs share one iteration and one flush. A disk error is treated as a crash: the replica restarts from
//! its durable records.
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use dwcp_abi::wire::{ClusterFrameKind, ExcerptVersion};
use dwcp_config::Overrides;
use dwcp_consensus::{
    Anchor, Apply, Began, Bytes, Config, Crypto, Digest, Ed25519, EpochConfig, EpochParts, Epochs, Input,
    MILLISECOND, Output, Replica, ReplicaFactory, ReplicaId, Start, Time, TransactionId,
};
use tokio::sync::{oneshot, watch};

use crate::connections::ConnectionPool;
use crate::encoding::to_vec;
use crate::error::SubmitError;
use crate::escrow::ReplicaKeys;
use crate::excerpt::audience::Audience;
use crate::excerpt::publication::{Publication, Publications};
use crate::excerpt::{Scope, Signers};
use crate::history::History;
use crate::ingress_quota::Permit;
use crate::outcome::Outcome;
use crate::pending::{CommandResponse, PendingCommands, Submission};
use crate::probe_schedule::ProbeSchedule;
use crate::proposals::{Proposal, Voters};
use crate::signature::SecretKey;
use crate::state_machine::{
    OrderedCommand, SNAPSHOT_BYTES_MAX, State, affects_views, is_common_value, is_noop,
};
use crate::status::MemberStatus;
use crate::store::{Change, Identity, Store, StoreError};
use crate::timeouts::Timeouts;
use crate::views::Publisher;
use crate::{command_id, hedging};

/// A request to the driver thread.
#[derive(Debug)]
pub(crate) enum Request {
    /// A message from a member, with its queue permit.
    Message { from: ReplicaId, bytes: Bytes, permit: Permit },
    /// A command to be ordered.
    Submit { submission: Submission, permit: Permit },
    /// Asks for a copy of the state and its epoch.
    Export(oneshot::Sender<(State, Anchor)>),
    /// Stops the thread.
    Stop,
}

/// The state of the driver thread.
pub(crate) struct Driver {
    pub(crate) file: PathBuf,
    pub(crate) timeouts: Timeouts,
    pub(crate) identity: Identity,
    pub(crate) inbox: Receiver<Request>,
    pub(crate) connections: Arc<ConnectionPool>,
    pub(crate) view: Arc<Mutex<MemberStatus>>,
    pub(crate) anchor: watch::Sender<Anchor>,
    /// Proposals that still lack approvals.
    pub(crate) proposals: watch::Sender<Vec<Proposal>>,
    /// The cluster-wide settings; `None` until this member has caught up.
    pub(crate) settings: watch::Sender<Option<Overrides>>,
    pub(crate) publisher: Publisher,
    /// The excerpts for non-voters.
    pub(crate) publications: watch::Sender<Publications>,
    pub(crate) audience: Audience,
    /// Dropped once the state in the local records is published, or has failed to load.
    pub(crate) loading: Option<oneshot::Sender<()>>,
    /// The client ID of this process. Each incarnation has a different one.
    pub(crate) client: u64,
}

/// Provides the configuration and keys for each epoch.
#[derive(Debug)]
struct EpochFactory {
    timeouts: Timeouts,
    identity: Identity,
}

impl ReplicaFactory for EpochFactory {
    fn config(&self, epoch_config: &EpochConfig, binding: Digest) -> Option<Config> {
        Config::for_epoch(
            ReplicaId(self.identity.replica),
            epoch_config,
            binding,
            Digest(self.identity.cluster),
        )
        .map(|config| Config { snapshot_bytes_max: SNAPSHOT_BYTES_MAX, ..self.timeouts.apply(config) })
    }

    fn crypto(&self, epoch_config: &EpochConfig) -> Box<dyn Crypto> {
        let Identity { signing, random, .. } = &self.identity;
        let keys = Ed25519::new(signing, random, &epoch_config.members, command_id::are_authorized);
        Box::new(keys.expect("keys are checked before their member is admitted"))
    }
}

struct Incarnation {
    store: Store,
    epochs: Epochs,
    state: State,
    /// The voters of the epoch that is being applied.
    voters: Voters,
    sessions: PendingCommands,
    requested_epoch_config: Option<EpochConfig>,
    /// When this member requests the next epoch, if the state needs one.
    request_epoch_at: Option<Instant>,
    probe: Option<PendingNoOp>,
    schedule: ProbeSchedule,
    /// Whether a write has succeeded since the replica started, which shows that the disk works.
    has_written: bool,
    /// When the reserve for a full disk was last checked.
    reserved_at: Instant,
    /// Whether the cluster-wide settings may have changed since they were last published.
    settings_changed: bool,
    /// Whether the roster or the records may have changed since they were last published.
    views_changed: bool,
    /// Whether a probe has succeeded since the replica started.
    is_caught_up: bool,
    /// When the current fault was first seen.
    fault: Option<Instant>,
    view_changes: u64,
    /// No excerpts are built before this time.
    next_publication_at: Instant,
    /// Whether the state may have changed since the supplement was built.
    supplement_changed: bool,
    next_supplement_at: Instant,
}

/// A pending no-op command.
struct PendingNoOp {
    name: TransactionId,
    since: Instant,
    /// Kept open, because a command without a waiter is dropped.
    _answer: oneshot::Receiver<Result<CommandResponse, SubmitError>>,
}

impl Driver {
    /// Runs until it is asked to stop or all senders are dropped.
    pub(crate) fn run(mut self) {
        let start = Instant::now();
        let mut sessions = PendingCommands::new(self.client);
        loop {
            match self.run_replica(start, &mut sessions) {
                Ok(()) => return,
                Err(error) => {
                    self.loading = None;
                    let mut view = self.view();
                    let before = view.error.replace(error.to_string());
                    view.is_deciding = false;
                    // Log each error once, because a disk may stay full for days.
                    if before != view.error {
                        tracing::error!(component = "acp", %error, "replica stopped; restarting it from its records");
                    }
                }
            }
            if self.reject_requests_for(Duration::from_secs(1)) {
                return;
            }
        }
    }

    /// Rejects requests for the duration of `pause`. Returns true if asked to stop.
    fn reject_requests_for(&mut self, pause: Duration) -> bool {
        let end = Instant::now() + pause;
        loop {
            match self.inbox.recv_timeout(end.saturating_duration_since(Instant::now())) {
                Ok(Request::Stop) | Err(RecvTimeoutError::Disconnected) => return true,
                Ok(Request::Submit { submission, .. }) => {
                    drop(submission.reply.send(Err(SubmitError::Busy)));
                }
                Ok(Request::Message { .. } | Request::Export(_)) => {}
                Err(RecvTimeoutError::Timeout) => return false,
            }
        }
    }

    fn view(&self) -> MutexGuard<'_, MemberStatus> {
        self.view.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs one incarnation of the replica.
    fn run_replica(&mut self, start: Instant, sessions: &mut PendingCommands) -> Result<(), StoreError> {
        let Some((store, identity)) = Store::open(&self.file)? else { return Ok(()) };
        store.reserve();
        let records = store.records()?;
        let history = History::new(store.signed_roots()?);
        self.publications.send_modify(|publications| publications.history = history);
        let found = if records.is_empty() { Start::Fresh } else { Start::Resume(records) };
        let parts = EpochParts {
            me: ReplicaId(identity.replica),
            maker: Box::new(EpochFactory { timeouts: self.timeouts, identity: identity.clone() }),
            anchor: identity.anchor.clone(),
            start: found,
        };
        let epoch_config = &identity.anchor.epoch_config;
        let voters = Voters::of(epoch_config).ok_or_else(|| store.damaged("invalid anchor"))?;
        let state = State::of_epoch(epoch_config);
        let epochs = Epochs::start(parts, time(start)).map_err(|_| store.damaged("invalid replica state"))?;
        let mut incarnation = Incarnation {
            store,
            epochs,
            state,
            voters,
            sessions: std::mem::take(sessions),
            requested_epoch_config: None,
            request_epoch_at: None,
            probe: None,
            schedule: ProbeSchedule::new(ReplicaId(identity.replica)),
            has_written: false,
            reserved_at: Instant::now(),
            settings_changed: true,
            views_changed: true,
            is_caught_up: false,
            fault: None,
            view_changes: 0,
            next_publication_at: Instant::now(),
            supplement_changed: true,
            next_supplement_at: Instant::now(),
        };
        let ended = self.work(&mut incarnation, start);
        *sessions = incarnation.sessions;
        ended
    }

    /// Runs the event loop until the thread must stop or the disk fails.
    fn work(&mut self, incarnation: &mut Incarnation, start: Instant) -> Result<(), StoreError> {
        self.dispatch_outputs(incarnation, start)?;
        incarnation.publish_views(&self.publisher);
        self.loading = None;
        loop {
            let now = time(start);
            let due = incarnation.epochs.poll_timeout().min(now + 50 * MILLISECOND);
            let wait = Duration::from_nanos(due.saturating_sub(now));
            match self.inbox.recv_timeout(wait) {
                Ok(first) => {
                    for request in std::iter::once(first).chain(self.inbox.try_iter().take(REQUESTS_MAX)) {
                        if !take(incarnation, request, time(start)) {
                            return Ok(());
                        }
                    }
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return Ok(()),
            }
            if incarnation.epochs.poll_timeout() <= time(start) {
                incarnation.epochs.handle(time(start), Input::Tick);
            }
            incarnation.probe(&self.view, time(start));
            incarnation.resubmit_overdue(time(start));
            // Bring the state up to date with the epoch first. A stale state would propose removed members again.
            self.dispatch_outputs(incarnation, start)?;
            self.request_next_epoch(incarnation, time(start));
            self.dispatch_outputs(incarnation, start)?;
            self.publish(incarnation);
            self.publish_excerpts(incarnation)?;
            self.publish_supplement(incarnation)?;
        }
    }

    /// Requests the next epoch if the replicated state needs one. Every member computes the same request.
    fn request_next_epoch(&self, incarnation: &mut Incarnation, now: Time) {
        let wanted = incarnation.state.next_epoch_config(incarnation.epochs.epoch_config());
        let Some(wanted) = wanted.filter(|it| Some(it) != incarnation.requested_epoch_config.as_ref()) else {
            return;
        };
        let me = ReplicaId(self.identity.replica);
        let delay = || hedging::delay(me, &incarnation.voters.committee, &self.connections.reached());
        let due = *incarnation.request_epoch_at.get_or_insert_with(|| Instant::now() + delay());
        if due <= Instant::now() {
            incarnation.requested_epoch_config = Some(wanted.clone());
            incarnation.epochs.handle(now, Input::ProposeEpoch(wanted));
        }
    }

    /// Persists records and then performs the other outputs, until none are left.
    fn dispatch_outputs(&self, incarnation: &mut Incarnation, start: Instant) -> Result<(), StoreError> {
        loop {
            let mut changes = Vec::new();
            let mut rest = Vec::new();
            while let Some(output) = incarnation.epochs.poll_output() {
                match output {
                    Output::Persist { key, value } => changes.push(Change::Put(key, value)),
                    Output::Forget { key } => changes.push(Change::Remove(key)),
                    other => rest.push(other),
                }
            }
            if changes.is_empty() && rest.is_empty() {
                return Ok(());
            }
            if !changes.is_empty() {
                incarnation.store.commit(&changes)?;
                incarnation.has_written = true;
                if incarnation.reserved_at.elapsed() >= RESERVE_INTERVAL {
                    incarnation.reserved_at = Instant::now();
                    incarnation.store.reserve();
                }
            }
            for output in rest {
                self.perform(incarnation, output, start)?;
            }
        }
    }

    fn perform(
        &self,
        incarnation: &mut Incarnation,
        output: Output,
        start: Instant,
    ) -> Result<(), StoreError> {
        match output {
            Output::Send { to, bytes } => self.connections.send(to, ClusterFrameKind::Message, bytes),
            Output::Apply(apply) => incarnation.apply(&apply, self),
            Output::TakeSnapshot { position } => {
                let state = incarnation.state.snapshot().into();
                incarnation.epochs.handle(time(start), Input::Snapshot { position, state });
            }
            Output::Restore { position, state } => {
                incarnation.state = match state {
                    None => State::of_epoch(&self.identity.anchor.epoch_config),
                    Some(state) => State::from_snapshot(&state)
                        .map_err(|_| incarnation.store.damaged("invalid checkpoint"))?,
                };
                (incarnation.settings_changed, incarnation.views_changed) = (true, true);
                incarnation.supplement_changed = true;
                tracing::info!(component = "acp", position, "state restored from a checkpoint");
            }
            Output::Refused { transaction, refusal } => {
                incarnation.sessions.handle_refused(&transaction, refusal)
            }
            Output::Evidence(evidence) => {
                let culprit = evidence.culprit.0;
                if self.view().suspects.insert(culprit) {
                    tracing::error!(component = "acp", culprit, "a member signed two conflicting statements");
                }
            }
            Output::Began(began) => self.begin(incarnation, &began),
            Output::Probable(probable) => {
                let mut view = self.view();
                view.forecasts += 1;
                for name in &probable.transactions {
                    if let Some(since) = incarnation.sessions.since(name) {
                        view.probable_after.observe(since.elapsed());
                    }
                }
            }
            Output::Reached(reached) => self.view().reached(reached),
            Output::Persist { .. } | Output::Forget { .. } | Output::Ended(_) => {}
        }
        Ok(())
    }

    fn begin(&self, incarnation: &mut Incarnation, began: &Began) {
        let (epoch, protocol) = (began.epoch_config.epoch, began.epoch_config.protocol.name());
        let (members, voting) = (began.epoch_config.members.len(), began.epoch_config.committee.len());
        tracing::info!(component = "acp", epoch, protocol, members, voting, "epoch began");
        self.connections.set_epoch(ReplicaId(self.identity.replica), &began.epoch_config);
        let mut view = self.view();
        view.switches +=
            u64::from(view.epoch_config.as_ref().is_some_and(|epoch_config| epoch_config.epoch < epoch));
        view.began(began);
        drop(view);
        incarnation.requested_epoch_config = None;
        incarnation.request_epoch_at = None;
        if let Some(voters) = Voters::of(&began.epoch_config) {
            incarnation.voters = voters;
        }
        self.anchor.send_replace(incarnation.epochs.anchor().clone());
    }

    fn publish(&self, incarnation: &mut Incarnation) {
        let [sent, received, dropped] = self.connections.counters.load();
        let mut view = self.view();
        view.stats = incarnation.epochs.stats();
        let refused = view.stats.refused;
        view.count_messages(incarnation.epochs.epoch_config().protocol, [sent, received, dropped, refused]);
        view.is_running = incarnation.epochs.is_running();
        view.waiting = incarnation.sessions.len();
        view.values = incarnation.state.values.len();
        if incarnation.has_written {
            view.error = None;
        }
        if view.stats.leaders_given_up > incarnation.view_changes {
            incarnation.view_changes = view.stats.leaders_given_up;
            incarnation.fault.get_or_insert_with(Instant::now);
        }
        let is_deciding = view.is_deciding;
        drop(view);
        if is_deciding && !incarnation.is_caught_up {
            (incarnation.is_caught_up, incarnation.views_changed) = (true, true);
        }
        incarnation.publish_views(&self.publisher);
        self.proposals.send_if_modified(|proposals| {
            let is_new = *proposals != incarnation.state.proposals.open();
            if is_new {
                *proposals = incarnation.state.proposals.open().to_vec();
            }
            is_new
        });
        // Until a probe succeeds, this member may be catching up and its settings may be long out of date.
        if is_deciding && incarnation.settings_changed {
            incarnation.settings_changed = false;
            self.settings.send_replace(Some(incarnation.state.settings()));
        }
    }

    /// Publishes the excerpts of a new state.
    fn publish_excerpts(&self, incarnation: &mut Incarnation) -> Result<(), StoreError> {
        let anchor = incarnation.epochs.anchor();
        let version =
            ExcerptVersion { epoch: anchor.epoch_config.epoch, revision: incarnation.state.revision() };
        let previous = self.publications.borrow().latest().cloned();
        // Until the replica runs, the state is that of an earlier epoch.
        if !incarnation.epochs.is_running() {
            return Ok(());
        }
        let started = Instant::now();
        if started < incarnation.next_publication_at {
            return Ok(());
        }
        let roster = self.publisher.roster();
        let is_only_voter = anchor.epoch_config.members.len() == 1;
        let is_new = previous.as_ref().is_none_or(|it| it.version != version);
        let build =
            || Publication::new(&incarnation.state, &roster, anchor, &self.audience, previous.as_deref());
        let publication = is_new.then(build).flatten();
        // A publication costs time for each member, so one for each member's write would be quadratic. Voters that must
        // sign the same versions cannot skip them on purpose.
        if is_new && roster.is_large() && Signers::of(&anchor.epoch_config).needed == 1 {
            incarnation.next_publication_at =
                Instant::now() + (PUBLICATION_PAUSE_FACTOR * started.elapsed()).min(PUBLICATION_PAUSE_MAX);
        }
        // The history must include a publication before any non-voter can hold it.
        if is_only_voter && let Some(publication) = publication.as_ref() {
            publication
                .roots()
                .try_for_each(|(_, root)| self.record_root(&incarnation.store, version, root))?;
        }
        let current = (is_only_voter && incarnation.is_caught_up).then_some(version);
        self.publications
            .send_if_modified(|it| std::mem::replace(&mut it.history.current, current) != current);
        if let Some(publication) = publication {
            self.attest(publication);
        }
        Ok(())
    }

    /// Publishes the supplement of a new state, if this is the only voter.
    fn publish_supplement(&self, incarnation: &mut Incarnation) -> Result<(), StoreError> {
        let started = Instant::now();
        if !incarnation.supplement_changed || started < incarnation.next_supplement_at {
            return Ok(());
        }
        let publications = self.publications.borrow();
        // The records come from the publication, so that must be of the present state. Only the sole voter has a
        // current version.
        let is_current = |it: &&Arc<Publication>| {
            publications.history.current == Some(it.version)
                && it.version.revision == incarnation.state.revision()
        };
        let Some(publication) = publications.latest().filter(is_current).cloned() else { return Ok(()) };
        let previous = publications.supplement.clone();
        drop(publications);
        incarnation.supplement_changed = false;
        let position = incarnation.epochs.stats().position;
        let keys = ReplicaKeys::of(&self.identity);
        if let Some(next) = previous.next(&publication, &incarnation.state.values, position, &keys) {
            // The history must include a supplement before any custodian can hold it.
            next.stamp
                .iter()
                .try_for_each(|it| self.record_root(&incarnation.store, it.version, it.root()))?;
            self.publications.send_modify(|publications| publications.supplement = next);
        }
        // Each supplement costs this voter and every custodian a flush, so a burst of writes shares one.
        incarnation.next_supplement_at = Instant::now()
            + (PUBLICATION_PAUSE_FACTOR * started.elapsed())
                .clamp(SUPPLEMENT_PAUSE_MIN, PUBLICATION_PAUSE_MAX);
        Ok(())
    }

    fn record_root(&self, store: &Store, version: ExcerptVersion, root: [u8; 32]) -> Result<(), StoreError> {
        let entry = self.publications.borrow().history.entry_for(version, root);
        if let Some(entry) = entry {
            store.add_signed_root(&entry)?;
            self.publications.send_modify(|publications| publications.history.push(entry));
        }
        Ok(())
    }

    /// Signs a publication, and sends the signatures to the other voters.
    fn attest(&self, publication: Publication) {
        let mut attestations = Vec::new();
        self.publications.send_modify(|publications| {
            let key = SecretKey(self.identity.signing);
            attestations = publications.add(publication, &self.identity.cluster, &key);
        });
        for voter in self.connections.reached() {
            for attestation in &attestations {
                self.connections.send(voter, ClusterFrameKind::Attestation, to_vec(attestation).into());
            }
        }
    }
}

/// Handles one request. Returns false if asked to stop.
fn take(incarnation: &mut Incarnation, request: Request, now: Time) -> bool {
    match request {
        Request::Message { from, bytes, permit } => {
            incarnation.epochs.handle(now, Input::Message { from, bytes: &bytes });
            drop(permit);
        }
        Request::Submit { submission, permit } => {
            incarnation.submit(submission, now);
            drop(permit);
        }
        // The caller may have been cancelled.
        Request::Export(reply) => {
            drop(reply.send((incarnation.state.clone(), incarnation.epochs.anchor().clone())))
        }
        Request::Stop => return false,
    }
    true
}

impl Incarnation {
    fn submit(&mut self, submission: Submission, now: Time) -> Option<TransactionId> {
        let name = self.sessions.add(submission, now)?;
        self.propose(name, now);
        Some(name)
    }

    fn propose(&mut self, name: TransactionId, now: Time) {
        let payload = self.sessions.command(&name);
        self.epochs.handle(now, Input::Submit { transaction: name, payload });
    }

    fn resubmit_overdue(&mut self, now: Time) {
        for name in self.sessions.take_overdue(now) {
            self.propose(name, now);
        }
    }

    fn publish_views(&mut self, publisher: &Publisher) {
        if std::mem::take(&mut self.views_changed) {
            publisher.publish(&self.state, Scope::Full, self.is_caught_up);
        }
    }

    fn apply(&mut self, apply: &Apply, driver: &Driver) {
        let (cluster, author) = (&driver.identity.cluster, apply.batch.name().author);
        let mut applied = Vec::new();
        for (name, command) in apply.transactions() {
            let ordered =
                OrderedCommand { cluster, position: apply.position, author, voters: &self.voters, command };
            let outcome = self.state.apply(&ordered);
            self.settings_changed |= matches!(outcome, Outcome::Done(_)) && is_common_value(command);
            self.views_changed |= affects_views(command);
            self.supplement_changed |= !is_noop(command);
            applied.push((name, command, outcome));
        }
        let count = applied.len() as u64;
        let mut waited = Vec::new();
        for (name, command, outcome) in applied {
            // The submitter must find its own write when it gets the response. The views are built once for the batch.
            if self.sessions.is_waiting(&name) {
                self.publish_views(&driver.publisher);
            }
            waited.extend(self.sessions.handle_applied(&name, command, &outcome, &self.state));
        }
        let protocol = self.epochs.epoch_config().protocol as usize;
        let mut view = driver.view();
        view.applied[protocol] += count;
        waited.into_iter().for_each(|took| view.latency[protocol].observe(took));
        self.schedule.handle_applied(Instant::now());
        if let Some(since) = self.fault.take() {
            view.recovery[protocol].observe(since.elapsed());
        }
    }

    /// Periodically submits a no-op command, to measure whether and how fast the cluster makes progress.
    fn probe(&mut self, view: &Mutex<MemberStatus>, at: Time) {
        let now = Instant::now();
        let is_over = |probe: &mut PendingNoOp| {
            !self.sessions.is_waiting(&probe.name) || now > probe.since + PROBE_TIMEOUT
        };
        if let Some(probe) = self.probe.take_if(is_over) {
            let is_deciding = !self.sessions.is_waiting(&probe.name);
            let mut view = view.lock().unwrap_or_else(PoisonError::into_inner);
            view.failures += u64::from(!is_deciding);
            view.is_deciding = is_deciding;
            self.schedule.handle_result(is_deciding);
            if !is_deciding {
                self.fault.get_or_insert(probe.since);
            }
        }
        if self.probe.is_none() && self.schedule.take_due(now) {
            let (reply, response) = oneshot::channel();
            let submission = Submission { command: vec![0, 0], name: None, then: None, reply };
            let name = self.submit(submission, at);
            self.probe = name.map(|name| PendingNoOp { name, since: now, _answer: response });
        }
    }
}

/// Nanoseconds since the thread started; never 0.
fn time(start: Instant) -> Time {
    u64::try_from(start.elapsed().as_nanos()).unwrap_or(Time::MAX).saturating_add(1)
}

const RESERVE_INTERVAL: Duration = Duration::from_secs(10);
/// The most requests per loop iteration, and therefore per flush.
const REQUESTS_MAX: usize = 512;
const PUBLICATION_PAUSE_FACTOR: u32 = 9;
const PUBLICATION_PAUSE_MAX: Duration = Duration::from_millis(500);
const SUPPLEMENT_PAUSE_MIN: Duration = Duration::from_millis(200);
const PROBE_TIMEOUT: Duration = Duration::from_secs(15);
