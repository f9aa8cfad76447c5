//! This node's part in one order. It connects the core to its links and its storage, and keeps the state that control
//! sees.
mod partner;
mod pulling;
mod serving;

use std::sync::Weak;
use std::time::{Duration, Instant};

use dwcp_abi::codec::SHORT_BYTES_MAX;
use dwcp_abi::ipc::strings;
use dwcp_abi::ipc::swarm::{self as ipc, PartReport, PartState, Report, Role};
use dwcp_abi::wire::ErrorCode;
use dwcp_abi::wire::swarm::{Item, Join, LinkKind};
use dwcp_order_storage::{Demand, Error, Summary};
use dwcp_outcome::{Cause, list};
use dwcp_swarm::{Config, Input, Member, Output, Swarm};

use super::context::Context;
use super::control::{Control, error_fields};
use super::lane::Lane;
use super::link::PeerLink;
use super::locations::{directory_name, refusal_of};
use super::storage::{Completion, Disposal, Spec, Step, Storage};
use crate::network::peer::PeerName;
use crate::runtime_config::Refusal;
use partner::Partners;
use pulling::Pulling;
pub(super) use serving::Serving;

pub(super) struct RunningPart {
    attempt: u32,
    spec: Spec,
    pub(super) storage: Storage,
    storage_state: StorageState,
    core: Swarm,
    partners: Partners,
    pulling: Pulling,
    pub(super) serving: Serving,
    state: PartState,
    failure: Option<Refusal>,
    /// The result of a receiver that has finished.
    summary: Summary,
    is_paused: bool,
    /// Whether other members may get segments and pieces.
    serves: bool,
    /// Whether a member needed this source at its previous iteration.
    was_needed: bool,
    /// Whether the storage has been told to keep the delivered data as baselines.
    has_kept_baselines: bool,
    /// When the oldest piece that has not been flushed was stored.
    unflushed_since: Option<Instant>,
    lease_expires_at: Option<Instant>,
    /// Whether control should get a report before the next periodic one.
    pub(super) is_report_due: bool,
}

/// The storage jobs that are queued or running. Loads and verifications of single pieces are independent of these.
enum StorageState {
    /// The storage is opened once these earlier users of the part's directory have ended.
    Unopened {
        predecessors: Vec<Weak<()>>,
    },
    Idle,
    /// The storage is opening, performing a step or finishing. Only one of these runs at a time.
    Working,
    Flushing,
    /// A step runs concurrently with a flush.
    WorkingAndFlushing,
}

impl StorageState {
    fn end_work(&mut self) {
        match self {
            Self::Working => *self = Self::Idle,
            Self::WorkingAndFlushing => *self = Self::Flushing,
            Self::Unopened { .. } | Self::Idle | Self::Flushing => {}
        }
    }

    fn end_flush(&mut self) {
        match self {
            Self::Flushing => *self = Self::Idle,
            Self::WorkingAndFlushing => *self = Self::Working,
            Self::Unopened { .. } | Self::Idle | Self::Working => {}
        }
    }
}

impl RunningPart {
    pub(super) fn new(
        declared: &ipc::PartDeclaration<'_>,
        predecessors: Vec<Weak<()>>,
        cx: &mut Context,
    ) -> Self {
        let spec = Spec::new(declared, cx);
        let mut partners = Partners::new(cx.now);
        let has_source = declared.role == Role::Receiver && !declared.source.is_empty();
        let core = Swarm::new(Config {
            role: if declared.role == Role::Source {
                dwcp_swarm::Role::Source
            } else {
                dwcp_swarm::Role::Receiver
            },
            source: if has_source { partners.add(declared.source) } else { None },
            rank: declared.rank,
            // A part that does not serve refuses links instead, because that can change within an attempt.
            forwards: true,
            seed: cx.next_serial(),
        });
        tracing::info!(order = directory_name(&spec.order), role = ?spec.role, "part of an order started");
        Self {
            attempt: declared.attempt,
            storage: Storage::new(&spec, cx),
            spec,
            storage_state: StorageState::Unopened { predecessors },
            core,
            partners,
            pulling: Pulling::new(declared.order),
            serving: Serving::default(),
            state: PartState::Starting,
            failure: None,
            summary: Summary::default(),
            is_paused: false,
            serves: false,
            was_needed: false,
            has_kept_baselines: false,
            unflushed_since: None,
            lease_expires_at: None,
            is_report_due: true,
        }
    }

    /// Whether a declaration describes this attempt. A changed path or right restarts the part, so that it applies.
    pub(super) fn continues(&self, declared: &ipc::PartDeclaration<'_>) -> bool {
        self.attempt == declared.attempt && self.spec.location.is(&declared.path)
    }

    /// Applies the settings that can change within an attempt.
    pub(super) fn update(&mut self, declared: &ipc::PartDeclaration<'_>, cx: &mut Context) {
        self.is_paused = declared.is_paused;
        self.serving.weight = declared.weight;
        self.serves = declared.forwards || declared.role == Role::Source;
        self.pulling.set_kind(if declared.forwards { LinkKind::Forwarder } else { LinkKind::Leaf });
        let participants = self.partners.set_participants(strings(declared.participants.0).flatten());
        self.pulling.has_one_partner = participants.len() == 1;
        self.handle(Input::Participants(participants), cx);
        // The first tick dials the partners.
        self.tick_core(cx);
    }

    pub(super) fn set_partners(&mut self, names: &[u8], cx: &mut Context) {
        let members = strings(names).flatten().filter_map(|name| self.partners.add(name)).collect();
        self.handle(Input::Partners(members), cx);
    }

    pub(super) fn set_lease(&mut self, lease: &ipc::Lease, now: Instant) {
        self.serving.cap = Some(lease.send_bytes_per_s).filter(|&rate| rate > 0);
        self.pulling.lease.bytes_per_s = Some(lease.receive_bytes_per_s).filter(|&rate| rate > 0);
        self.lease_expires_at = Some(now + Duration::from_millis(lease.duration_ms.into()));
    }

    /// Closes the links and the storage. Returns the users of the part's directory that may still be running.
    pub(super) fn close(self, will_resume: bool) -> Vec<Weak<()>> {
        let disposal = if will_resume {
            Disposal::Keep
        } else if self.has_reached_receivers() {
            Disposal::Remove
        } else {
            Disposal::Cancel
        };
        tracing::info!(order = directory_name(&self.spec.order), ?disposal, "part of an order ended");
        let mut users = if let StorageState::Unopened { predecessors } = self.storage_state {
            predecessors
        } else {
            Vec::new()
        };
        users.push(self.storage.close(disposal));
        users
    }

    /// Whether this is the source, and its data has reached the receivers.
    fn has_reached_receivers(&self) -> bool {
        self.core.has_delivered() || self.core.source_can_leave()
    }

    pub(super) fn copied_order(&self) -> Option<[u8; 16]> {
        self.spec.copied_order()
    }

    pub(super) fn is_complete(&self) -> bool {
        self.state == PartState::Complete
    }

    /// Whether the part has links. A receiver of which only some files failed keeps serving.
    fn is_active(&self) -> bool {
        let is_receiver_done = self.spec.role == Role::Receiver && self.core.is_complete();
        !self.is_paused && (self.state != PartState::Failed || is_receiver_done)
    }

    pub(super) fn is_receiving(&self) -> bool {
        self.spec.role == Role::Receiver && self.is_active() && !self.core.is_complete()
    }

    /// Whether a member may open this link.
    pub(super) fn admits(&self, peer: &PeerName, join: &Join) -> bool {
        let is_ready = join.kind != LinkKind::Audit || self.is_complete();
        self.serves && self.is_active() && is_ready && self.partners.participant(peer).is_some()
    }

    /// Starts the link of a member that [`Self::admits`] it.
    pub(super) fn accept(&mut self, join: &Join, lane: Lane, cx: &mut Context) {
        let Some(from) = self.partners.participant(lane.peer()) else { return };
        let is_audit = join.kind == LinkKind::Audit;
        let has_replaced = self.serving.add(PeerLink::accept(join.link, lane, cx.now), from, is_audit);
        if !is_audit {
            if has_replaced {
                self.handle(Input::Left { from }, cx);
            }
            self.handle(Input::Joined { from, forwards: join.kind == LinkKind::Forwarder }, cx);
            self.send_short_manifest(from);
        }
    }

    /// Sends a source's short manifest speculatively, which saves one round trip. The receiver requests the segments when
    /// it reads the preceding notice, and so accepts them. Its requests are served too, because it may have been unable
    /// to accept them, and it drops the duplicates.
    fn send_short_manifest(&mut self, to: Member) {
        let status = self.storage.status();
        let is_short = status.manifest_bytes <= SPECULATIVE_MANIFEST_BYTES_MAX;
        if self.spec.role == Role::Source && self.is_complete() && is_short {
            (0..status.segments).for_each(|number| self.serving.upload(to, Item::Segment(number)));
        }
    }

    pub(super) fn links(&mut self) -> impl Iterator<Item = &mut PeerLink> {
        self.pulling.links().chain(self.serving.links())
    }

    /// Handles the frames that have arrived. Returns whether more may be waiting.
    pub(super) fn receive(&mut self, cx: &mut Context) -> bool {
        let mut has_more = self.pulling.receive(&mut self.core, &mut self.partners, cx);
        self.perform_outputs(cx);
        let mut requests = Vec::new();
        has_more |= self.serving.receive(cx.now, &mut requests, |member, bytes| {
            self.partners.count_sent(member, bytes);
            cx.totals.sent_bytes += bytes as u64;
            if self.spec.role == Role::Receiver {
                cx.totals.forwarded_bytes += bytes as u64;
            }
        });
        for (from, frame) in requests {
            self.serving.set_encoding(from, &frame);
            self.handle(Input::Request { from, request: frame.request }, cx);
        }
        has_more
    }

    pub(super) fn refill(&mut self, elapsed: Duration) {
        // The swarm thread may learn of received bytes only at its next tick, so the bucket holds more than that interval.
        const BURST: Duration = Duration::from_millis(150);
        self.pulling.lease.refill(elapsed, BURST);
    }

    pub(super) fn is_waiting_for_lease(&self) -> bool {
        self.pulling.lease.balance() < 0.0
    }

    /// The memory that one piece may need.
    pub(super) fn piece_bytes(&self) -> usize {
        self.pulling.piece_bytes
    }

    /// The memory that requested and unverified pieces may need.
    pub(super) fn in_flight_bytes(&self) -> usize {
        self.core.pieces_in_flight() as usize * self.piece_bytes()
    }

    /// Limits [`Self::in_flight_bytes`].
    pub(super) fn set_window(&mut self, bytes: usize, cx: &mut Context) {
        if let Some(window) = self.pulling.update_window(bytes) {
            self.handle(Input::Window(window), cx);
        }
    }

    /// Gives loaded items to the lanes, and starts loads, so that the part buffers at most about `bytes`.
    pub(super) fn serve(&mut self, bytes: usize, cx: &mut Context) {
        self.serving.load(bytes / self.piece_bytes(), &self.storage, cx);
        self.serving.send(self.storage.serial(), cx);
    }

    /// Drops the links that have failed or are no longer allowed, flushes the others, and starts storage jobs.
    /// Returns whether it has dropped a link.
    pub(super) fn maintain(&mut self, cx: &mut Context) -> bool {
        let is_active = self.is_active();
        let partners = &self.partners;
        let is_allowed = |member| is_active && partners.is_participant(member);
        let mut lost = self.pulling.maintain(is_allowed, cx);
        lost.extend(self.serving.maintain(|member| self.serves && is_allowed(member), cx));
        let has_lost_link = !lost.is_empty();
        lost.into_iter().for_each(|input| self.handle(input, cx));
        // Control ends a source with the counters of a report in which no member is connected.
        if self.spec.role == Role::Source && self.was_needed != self.serving.is_needed() {
            self.was_needed = !self.was_needed;
            self.is_report_due = true;
        }
        self.start_storage_job(cx);
        has_lost_link
    }

    pub(super) fn handle_tick(&mut self, cx: &mut Context) {
        if self.lease_expires_at.take_if(|at| cx.now >= *at).is_some() {
            self.serving.cap = None;
            self.pulling.lease.bytes_per_s = None;
        }
        if !self.has_kept_baselines && self.has_reached_receivers() {
            self.has_kept_baselines = true;
            self.storage.keep_baselines();
        }
        let demand = self.demand();
        if self.spec.role == Role::Source && demand != Demand::Absent {
            self.storage.set_path_fast(self.serving.are_paths_fast(cx));
            if self.serving.are_paths_long() {
                self.storage.end_pacing();
            }
        }
        self.storage.handle_tick(cx.now, demand);
        self.serving.handle_tick();
        self.tick_core(cx);
    }

    fn demand(&self) -> Demand {
        if self.serving.is_empty() {
            Demand::Absent
        } else if self.serving.is_drained() && self.core.has_waiting_receiver() {
            Demand::Unmet
        } else {
            Demand::Met
        }
    }

    /// The core gets no tick until the storage is open, because it would otherwise request pieces that a holder has.
    fn tick_core(&mut self, cx: &mut Context) {
        if self.is_active() && self.state != PartState::Starting {
            self.handle(Input::Tick, cx);
        }
    }

    fn start_storage_job(&mut self, cx: &Context) {
        let has_ended = matches!(self.state, PartState::Complete | PartState::Failed);
        if self.is_paused || has_ended {
            return;
        }
        let is_flush_due = self.unflushed_since.is_some_and(|since| cx.now >= since + FLUSH_INTERVAL);
        match &self.storage_state {
            StorageState::Unopened { predecessors } => {
                if predecessors.iter().all(|user| user.strong_count() == 0) {
                    self.storage.open(self.spec.clone(), cx);
                    self.storage_state = StorageState::Working;
                }
            }
            StorageState::Idle if self.core.is_complete() => {
                self.storage.finish();
                self.storage_state = StorageState::Working;
            }
            StorageState::Idle if is_flush_due => {
                self.unflushed_since = None;
                self.storage.flush();
                self.storage_state = StorageState::Flushing;
                // A step need not wait for the flush.
                self.start_storage_job(cx);
            }
            StorageState::Idle if self.storage.has_work() => {
                self.storage.step();
                self.storage_state = StorageState::Working;
            }
            // A complete part has only the finish left, which must wait for the flush.
            StorageState::Flushing if !self.core.is_complete() && self.storage.has_work() => {
                self.storage.step();
                self.storage_state = StorageState::WorkingAndFlushing;
            }
            StorageState::Idle
            | StorageState::Working
            | StorageState::Flushing
            | StorageState::WorkingAndFlushing => {}
        }
    }

    pub(super) fn handle_completion(&mut self, completion: Completion, cx: &mut Context) {
        match completion {
            Completion::Stepped(_) | Completion::Finished(_) => self.storage_state.end_work(),
            Completion::Flushed(_) => self.storage_state.end_flush(),
            Completion::Verified { .. } | Completion::Loaded { .. } => {}
        }
        match completion {
            Completion::Stepped(Ok(step)) => self.handle_step(step, cx),
            Completion::Verified { from, item, result } => self.handle_verified(from, item, result, cx),
            // Any participant can ask for a piece that is unavailable, so that must not fail the order.
            Completion::Loaded { result: Err(error), .. }
                if self.spec.role == Role::Source && error != Error::Unavailable =>
            {
                self.fail(refusal_of(&error))
            }
            Completion::Loaded { serial, result } => {
                // A read-back ends as soon as a piece fails, so the damage cannot wait for the periodic report.
                if result.is_err() && self.spec.role == Role::Holder {
                    self.is_report_due = true;
                }
                self.serving.handle_loaded(serial, result);
            }
            Completion::Flushed(Ok(())) => {}
            Completion::Finished(Ok(summary)) => self.handle_finished(&summary),
            Completion::Stepped(Err(error))
            | Completion::Flushed(Err(error))
            | Completion::Finished(Err(error)) => {
                self.fail(refusal_of(&error));
            }
        }
    }

    fn handle_step(&mut self, step: Step, cx: &mut Context) {
        for run in step.held.chunk_by(|piece, next| piece + 1 == *next) {
            self.handle(Input::Stored { first: run[0], count: run.len() as u32 }, cx);
        }
        let Some(status) = step.status else { return };
        if status.piece_bytes > 0 {
            self.pulling.piece_bytes = status.piece_bytes as usize;
        }
        // A source or a holder has every piece that its manifest lists.
        let has_all_data = self.spec.role != Role::Receiver;
        if has_all_data {
            let first = self.core.pieces_held();
            self.handle(Input::Stored { first, count: status.pieces.saturating_sub(first) }, cx);
        }
        self.handle(
            Input::Manifest {
                segments: status.segments,
                pieces: status.pieces,
                is_complete: status.is_final,
            },
            cx,
        );
        if self.state == PartState::Starting {
            self.set_state(PartState::Running);
            self.tick_core(cx);
        }
        if has_all_data && status.is_final && self.state == PartState::Running {
            self.set_state(PartState::Complete);
        }
    }

    fn handle_verified(&mut self, from: Member, item: Item, result: Result<Step, Error>, cx: &mut Context) {
        match result {
            Ok(step) => {
                self.unflushed_since.get_or_insert(cx.now);
                self.handle_step(step, cx);
            }
            Err(Error::NeedsPlain) if self.pulling.accepts_another_encoding(item) => {
                self.handle(Input::Discarded { from, item }, cx);
            }
            Err(error @ (Error::Corrupt(_) | Error::NeedsPlain)) => {
                let order = directory_name(&self.spec.order);
                let peer = self.partners.ban(from);
                tracing::warn!(order, %peer, ?item, %error, "a member served wrong data; asking other members");
                cx.totals.rejected_pieces += 1;
                self.is_report_due = true;
                self.handle(Input::Invalid { from, item }, cx);
            }
            Err(error) => self.fail(refusal_of(&error)),
        }
    }

    fn handle_finished(&mut self, summary: &Summary) {
        self.summary = summary.clone();
        if summary.failed == 0 {
            return self.set_state(PartState::Complete);
        }
        let messages = Vec::from_iter(summary.causes.iter().map(Cause::to_string));
        let entries = if summary.failed == 1 { "entry" } else { "entries" };
        self.fail(Refusal::new(
            ErrorCode::Io,
            format!("{} {entries} failed: {}", summary.failed, messages.join("; ")),
        ));
    }

    fn fail(&mut self, failure: Refusal) {
        if self.failure.is_none() {
            tracing::warn!(
                order = directory_name(&self.spec.order),
                error = %failure,
                "part of an order failed"
            );
            self.failure = Some(failure);
            self.set_state(PartState::Failed);
        }
    }

    fn set_state(&mut self, state: PartState) {
        self.state = state;
        self.is_report_due = true;
    }

    fn handle(&mut self, input: Input, cx: &mut Context) {
        self.core.handle(cx.time(), input);
        self.perform_outputs(cx);
    }

    fn perform_outputs(&mut self, cx: &mut Context) {
        while let Some(output) = self.core.poll_output() {
            match output {
                Output::Connect { to } => self.pulling.connect(to, &self.partners, cx),
                Output::Disconnect { to } => self.pulling.disconnect(to),
                Output::Request { to, request } => self.pulling.request(to, request, &self.storage),
                Output::Verify { from, item } => self.pulling.verify(from, item, &self.storage),
                Output::Notice { to, notice } => self.serving.notify(to, notice),
                Output::Upload { to, item } => self.serving.upload(to, item),
                Output::Abort { to, item } => self.serving.abort(to, item),
                Output::Evict { from } => self.serving.evict(from),
            }
        }
    }

    /// Updates the rates, and adapts the links to them.
    pub(super) fn measure(&mut self, now: Instant) {
        self.partners.update_rates(now);
        self.pulling.measure(&mut self.partners);
        self.serving.measure(&mut self.partners);
    }

    pub(super) fn report(&mut self, control: &mut Control) {
        self.is_report_due = false;
        if let Some(damage) = self.storage.take_damage() {
            control.report_damage(0, &self.spec.location.name(), &damage);
        }
        self.partners
            .report(|member| self.pulling.is_connected(member) || self.serving.is_connected(member), control);
        let status = self.storage.status();
        let (error, text) = error_fields(self.failure.as_ref());
        let lines = list::encode(&self.summary.causes, SHORT_BYTES_MAX);
        control.report(&Report::Part(PartReport {
            order: self.spec.order,
            attempt: self.attempt,
            state: self.state,
            error,
            text: &text,
            root: status.root.filter(|_| status.has_manifest).unwrap_or_default(),
            total_bytes: status.bytes_total,
            files: status.files_total,
            verified_bytes: status.bytes_held,
            traffic: self.partners.traffic(),
            pieces: status.pieces,
            pieces_held: self.core.pieces_held(),
            pieces_available: self.core.pieces_available(),
            source_can_leave: self.core.source_can_leave(),
            blocked_links: self.serving.blocked_links,
            deleted: self.summary.deleted,
            omitted: self.summary.omitted,
            lines: &lines,
        }));
    }
}

const FLUSH_INTERVAL: Duration = Duration::from_secs(1);
/// The duplicates and the first pieces share the initial congestion window (RFC 6928).
const SPECULATIVE_MANIFEST_BYTES_MAX: u64 = 4 << 10;
