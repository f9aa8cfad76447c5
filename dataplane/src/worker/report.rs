//! A worker and control: commands in, events and figures out, all through shared memory that control may have filled
//! with anything. Ends of jobs are kept until control has stored them; progress may be dropped.
use std::collections::{BTreeMap, VecDeque};
use std::os::fd::{AsFd, OwnedFd};
use std::time::{Duration, Instant};

use dwcp_abi::codec::{Encoded, SHORT_BYTES_MAX};
use dwcp_abi::link::{
    BaselineObject, Baselines, Command, Counts, Event, JobFinished, JobProgress, JobState, LaneChange,
    Outcome, PathDecision, PathFigures, Pong, RingReset, SnapshotEnd,
};
use dwcp_abi::shm::{Consumer, Producer, PushError, RECORD_BYTES_MAX};
use dwcp_abi::shm::{TraceFigures, TracesWriter, WorkerCounter as Counter, WorkerFigures, WorkerStatsWriter};
use dwcp_abi::wire::JOB_CHANGES_BYTES_MAX;
use dwcp_engine::JobKey;
use dwcp_hde::ObjectFigures;
use dwcp_sys::doorbell::Doorbell;
use dwcp_sys::link::WorkerLink;
use dwcp_sys::proactor::Proactor;
use dwcp_sys::shm::Part;

use super::incoming::IncomingJobs;
use super::{Token, Worker, WorkerError};
use crate::baselines::Answer;

/// A worker's ends of the link.
pub(super) struct Report {
    commands: Consumer<Part>,
    events: Producer<Part>,
    stats: WorkerStatsWriter<Part>,
    traces: TracesWriter<Part>,
    command_doorbell: OwnedFd,
    event_doorbell: Doorbell,
    must_ring: bool,
    /// For an event that may be dropped.
    record: Vec<u8>,
    /// For the command that is obeyed, which may have things to say.
    command: Vec<u8>,
    /// Events that must not be lost and found no room.
    waiting: VecDeque<Vec<u8>>,
    /// Ends of jobs that control has not stored yet.
    finished: BTreeMap<u64, Vec<u8>>,
    /// Where running jobs are.
    running: BTreeMap<u64, JobProgress>,
    /// Jobs that peers started here.
    pub(super) incoming: IncomingJobs,
    dropped: u64,
    /// Control may not know how many lanes stand: it is another one, or there was no room for what came and went.
    pub(super) lanes_untold: bool,
    resets: u64,
    /// The command ring was emptied since the last chores.
    pub(super) damaged: bool,
}

/// Commands of one turn.
const COMMAND_BATCH: usize = 64;
/// Events that may wait for room before lane changes are dropped.
const WAITING_MAX: usize = 1024;

impl Report {
    pub(super) fn new(link: &WorkerLink) -> Result<Self, WorkerError> {
        let clone = |doorbell: &Doorbell| doorbell.as_fd().try_clone_to_owned();
        let event_doorbell = Doorbell::open(clone(&link.event_doorbell)?)
            .map_err(|error| std::io::Error::other(error.to_string()))?;
        Ok(Self {
            commands: link.region.command_consumer()?,
            events: link.region.event_producer()?,
            stats: link.region.stats_writer(),
            traces: link.region.traces_writer(),
            command_doorbell: clone(&link.command_doorbell)?,
            event_doorbell,
            must_ring: false,
            record: vec![0; RECORD_BYTES_MAX],
            command: vec![0; RECORD_BYTES_MAX],
            waiting: VecDeque::new(),
            finished: BTreeMap::new(),
            running: BTreeMap::new(),
            incoming: IncomingJobs::default(),
            dropped: 0,
            lanes_untold: false,
            resets: 0,
            damaged: false,
        })
    }

    /// Lets the proactor hear control's doorbell.
    pub(super) fn listen(&self, proactor: &mut Proactor) -> Result<(), WorkerError> {
        Ok(proactor.doorbell(self.command_doorbell.try_clone()?, Token::Command.pack())?)
    }

    pub(super) fn may_sleep(&mut self) -> bool {
        self.commands.prepare_sleep()
    }

    pub(super) fn wake(&mut self) {
        self.commands.wake();
    }

    pub(super) fn publish(&mut self, figures: &WorkerFigures) {
        self.stats.publish(figures);
        self.retry();
        self.send_incoming_ends();
    }

    pub(super) fn show_traces(&mut self, traces: &TraceFigures) {
        self.traces.publish(traces);
    }

    /// Rings control's doorbell if anything was said while it slept.
    pub(super) fn ring(&mut self) {
        if std::mem::take(&mut self.must_ring)
            && let Err(error) = self.event_doorbell.ring()
        {
            tracing::warn!(%error, "control cannot be woken");
        }
    }

    pub(super) fn progress(
        &mut self,
        job: u64,
        attempt: u32,
        state: JobState,
        scanned: bool,
        lanes: u16,
        counts: Counts,
    ) {
        let progress = JobProgress { job, attempt, state, scanned, lanes, counts };
        self.running.insert(job, progress);
        self.say_if_room(&Event::Progress(progress));
    }

    #[expect(clippy::too_many_arguments, reason = "they are the fields of one event")]
    pub(super) fn finished(
        &mut self,
        job: u64,
        attempt: u32,
        outcome: Outcome,
        lanes: u16,
        counts: Counts,
        elapsed_ns: u64,
        (text, changes): (&str, &[u8]),
    ) {
        self.running.remove(&job);
        let text = &text.as_bytes()[..text.len().min(TEXT_MAX)];
        // A peer says them: what is no longer than it may be fits the record.
        let changes = if changes.len() > JOB_CHANGES_BYTES_MAX { &[] } else { changes };
        let event =
            Event::Finished(JobFinished { job, attempt, outcome, lanes, counts, elapsed_ns, text, changes });
        let mut bytes = vec![0; RECORD_BYTES_MAX];
        let Ok(length) = event.encode(&mut bytes) else { return };
        bytes.truncate(length);
        self.finished.insert(job, bytes.clone());
        self.say(bytes);
    }

    pub(super) fn lane_up(&mut self, peer: &[u8], lanes: u16, encrypted: bool) {
        let is_said = self.lanes_stand(peer, lanes, encrypted);
        self.note_lane(is_said);
    }

    /// So many lanes stand to a peer. False where there is no room to say so.
    pub(super) fn lanes_stand(&mut self, peer: &[u8], lanes: u16, encrypted: bool) -> bool {
        let (up, stood_ms, text) = (lanes > 0, 0, &b""[..]);
        self.try_to_say(&Event::Lane(LaneChange { peer, up, lanes, encrypted, stood_ms, text }))
    }

    /// `lanes` are those that are left, `stood` is how long this one did.
    pub(super) fn lane_down(
        &mut self,
        peer: &[u8],
        lanes: u16,
        encrypted: bool,
        stood: Duration,
        text: &str,
    ) {
        let text = &text.as_bytes()[..text.len().min(TEXT_MAX)];
        let stood_ms = stood.as_millis() as u64;
        let change = LaneChange { peer, up: false, lanes, encrypted, stood_ms, text };
        let is_said = self.try_to_say(&Event::Lane(change));
        self.note_lane(is_said);
    }

    fn note_lane(&mut self, is_said: bool) {
        self.dropped += u64::from(!is_said);
        self.lanes_untold |= !is_said;
    }

    pub(super) fn path(&mut self, figures: &PathFigures<'_>) {
        self.say_if_room(&Event::Path(*figures));
    }

    pub(super) fn decision(&mut self, decision: &PathDecision<'_>) {
        self.say_if_room(&Event::Decision(*decision));
    }

    pub(super) fn tunnels(&mut self, report: &crate::tunnel::Report) {
        report.events(|event| self.say_if_room(event));
    }

    pub(super) fn pong(&mut self, token: u64, rtt_ns: u64, text: &str) {
        let text = &text.as_bytes()[..text.floor_char_boundary(TEXT_MAX)];
        // Whoever asked waits for it.
        self.say_encoded(&Event::Pong(Pong { token, rtt_ns, text }));
    }

    pub(super) fn baselines(&mut self, token: u64, answer: &Answer) {
        let parts = parts_of(&answer.objects);
        let (deleted, deleted_bytes) = (answer.deleted, answer.deleted_bytes);
        for (parts_left, objects) in (0..parts.len() as u32).rev().zip(&parts) {
            let part = Baselines { token, parts_left, deleted, deleted_bytes, objects };
            self.say_encoded(&Event::Baselines(part));
        }
    }

    pub(super) fn snapshot(&mut self, token: u64) {
        // What waits is part of the snapshot anyway.
        self.waiting.clear();
        let running: Vec<JobProgress> = self.running.values().copied().collect();
        for progress in running {
            self.say_encoded(&Event::Progress(progress));
        }
        let finished: Vec<Vec<u8>> = self.finished.values().cloned().collect();
        for event in finished {
            self.say(event);
        }
        self.say_encoded(&Event::SnapshotEnd(SnapshotEnd { token }));
        self.lanes_untold = true;
        self.incoming.resend();
    }

    pub(super) fn incoming_progress(&mut self, job: JobKey, state: JobState, counts: Counts, now: Instant) {
        self.with_incoming(|incoming, send| incoming.progress(job, state, counts, now, send));
    }

    pub(super) fn incoming_tree_finished(&mut self, job: JobKey, changes: &[u8], now: Instant) {
        self.incoming.tree_finished(job, changes, now);
        self.send_incoming_ends();
    }

    pub(super) fn forget_incoming(&mut self, serial: u64) {
        self.incoming.forget(serial);
        self.send_incoming_ends();
    }

    pub(super) fn send_incoming_ends(&mut self) {
        self.with_incoming(|incoming, send| incoming.send_ends(send));
    }

    /// Lends out the table of incoming jobs together with a function that writes to the event ring.
    fn with_incoming(&mut self, work: impl FnOnce(&mut IncomingJobs, &mut dyn FnMut(&Event<'_>) -> bool)) {
        let mut incoming = std::mem::take(&mut self.incoming);
        work(&mut incoming, &mut |event| self.try_to_say(event));
        self.incoming = incoming;
    }

    pub(super) fn forget(&mut self, job: u64) {
        self.finished.remove(&job);
    }

    fn say_encoded(&mut self, event: &Event<'_>) {
        let mut bytes = vec![0; RECORD_BYTES_MAX];
        if let Ok(length) = event.encode(&mut bytes) {
            bytes.truncate(length);
            self.say(bytes);
        }
    }

    /// Says something that must not be lost.
    fn say(&mut self, event: Vec<u8>) {
        self.waiting.push_back(event);
        self.retry();
    }

    fn say_if_room(&mut self, event: &Event<'_>) {
        self.dropped += u64::from(!self.try_to_say(event));
    }

    /// False where there is no room.
    fn try_to_say(&mut self, event: &Event<'_>) -> bool {
        let Ok(length) = event.encode(&mut self.record) else { return false };
        if !self.waiting.is_empty() {
            return false;
        }
        match self.events.push(&self.record[..length]) {
            Ok(ring) => {
                self.must_ring |= ring;
                true
            }
            Err(PushError::Full | PushError::TooLarge { .. } | PushError::Corrupt { .. }) => false,
        }
    }

    fn retry(&mut self) {
        while let Some(event) = self.waiting.front() {
            match self.events.push(event) {
                Ok(ring) => self.must_ring |= ring,
                Err(PushError::Full | PushError::Corrupt { .. }) => break,
                Err(PushError::TooLarge { .. }) => {}
            }
            self.waiting.pop_front();
        }
        while self.waiting.len() > WAITING_MAX {
            // A snapshot brings ends of jobs back.
            self.waiting.pop_front();
            self.dropped += 1;
        }
    }
}

/// Objects as records, as many together as fit an event; at least one part, and an object less where its path is too
/// long.
fn parts_of(objects: &[ObjectFigures]) -> Vec<Vec<u8>> {
    let (mut parts, mut record) = (vec![Vec::new()], vec![0; SHORT_BYTES_MAX]);
    for figures in objects {
        let object = BaselineObject {
            versions: figures.versions,
            packed: figures.packed,
            bytes: figures.stored_bytes,
            kept_at_s: figures.kept_at.as_secs(),
            used_at_s: figures.used_at.as_secs(),
            path: &figures.object,
        };
        let Ok(length) = object.encode(&mut record) else { continue };
        if parts.last().is_none_or(|part| part.len() + length > SHORT_BYTES_MAX) {
            parts.push(Vec::new());
        }
        if let Some(part) = parts.last_mut() {
            part.extend_from_slice(&record[..length]);
        }
    }
    parts
}

/// Longest text of an event.
const TEXT_MAX: usize = 8 * 1024;

impl Worker {
    /// Orders wait for the first plan, which says who the peers are; and after a damaged ring for the next chores, so
    /// that a ring that stays damaged costs ten resets a second and not a core.
    pub(super) fn takes_orders(&self) -> bool {
        self.plan_generation > 0 && !self.report.damaged
    }

    /// Takes what control has ordered.
    pub(super) fn take_commands(&mut self) {
        if !self.takes_orders() {
            return;
        }
        let mut record = std::mem::take(&mut self.report.command);
        for _ in 0..COMMAND_BATCH {
            match self.report.commands.pop(&mut record) {
                Ok(None) => break,
                Ok(Some(length)) => match Command::decode(&record[..length]) {
                    Ok(command) => {
                        // What was set before a job was ordered holds for it from its first byte on.
                        self.follow_plan();
                        self.command(&command);
                    }
                    Err(error) => {
                        tracing::warn!(%error, "control sent a command that cannot be read");
                        self.reset_commands();
                    }
                },
                Err(error) => {
                    tracing::warn!(%error, "the command ring holds something impossible");
                    self.reset_commands();
                    break;
                }
            }
        }
        self.report.command = record;
        self.figures.set(Counter::EventsDropped, self.report.dropped);
        self.figures.set(Counter::RingResets, self.report.resets);
    }

    fn reset_commands(&mut self) {
        self.report.commands.reset();
        self.report.resets += 1;
        self.report.damaged = true;
        let count = self.report.resets;
        self.report.say_encoded(&Event::RingReset(RingReset { count }));
    }
}
