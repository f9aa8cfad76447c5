//! A worker's channel to control: commands in, events and statistics out. It uses shared memory, whose contents are
//! untrusted. Job results are kept until control has stored them; progress events may be dropped.
use std::collections::{BTreeMap, VecDeque};
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use dwcp_abi::codec::{Encoded, SHORT_BYTES_MAX};
use dwcp_abi::ipc::{
    BaselineObject, Baselines, Command, CurrentFile, Event, JobFinished, JobProgress, LaneChange,
    PathDecision, PathStats, PeerOutdated, Pong, RingReset, SnapshotEnd,
};
use dwcp_abi::shm::{Consumer, Producer, PushError, RECORD_BYTES_MAX};
use dwcp_abi::shm::{TraceBuffer, TracesWriter, WorkerCounter as Counter, WorkerStats, WorkerStatsWriter};
use dwcp_abi::wire::JOB_CHANGES_BYTES_MAX;
use dwcp_compression::ObjectStats;
use dwcp_sys::doorbell::Doorbell;
use dwcp_sys::ipc::WorkerLink;
use dwcp_sys::proactor::Proactor;
use dwcp_sys::shm::MappedSection;

use super::WorkerError;
use super::user_data::Token;
use crate::baselines::PruneResult;

/// The worker's side of the shared-memory channel.
pub(super) struct ControlChannel {
    commands: Consumer<MappedSection>,
    events: Producer<MappedSection>,
    stats: WorkerStatsWriter<MappedSection>,
    traces: TracesWriter<MappedSection>,
    command_doorbell: OwnedFd,
    event_doorbell: Doorbell,
    must_ring: bool,
    /// Buffer for encoding an event that may be dropped.
    record: Vec<u8>,
    /// Events that must not be lost and did not fit the ring.
    waiting: VecDeque<Vec<u8>>,
    /// Job results that control has not stored yet.
    finished: BTreeMap<u64, Vec<u8>>,
    /// The latest progress of each running job.
    running: BTreeMap<u64, JobProgress>,
    dropped: u64,
    /// Control may not know the lane counts, because it restarted or a lane event was dropped.
    needs_lane_resync: bool,
    resets: u64,
    /// The command ring was reset since the last housekeeping.
    is_suspended: bool,
}

/// The result of reading the command ring.
pub(super) enum NextCommand<'a> {
    Valid(Command<'a>),
    /// A record could not be decoded, so the ring was reset.
    Invalid,
    /// The ring is empty, or it was corrupt and has been reset.
    None,
}

/// Limit on events queued for the ring. Beyond it, the oldest are dropped.
const WAITING_MAX: usize = 1024;

impl ControlChannel {
    pub(super) fn new(link: &WorkerLink) -> Result<Self, WorkerError> {
        let clone = |doorbell: &Doorbell| doorbell.as_fd().try_clone_to_owned();
        let event_doorbell = link.event_doorbell.try_clone()?;
        Ok(Self {
            commands: link.region.command_consumer()?,
            events: link.region.event_producer()?,
            stats: link.region.stats_writer(),
            traces: link.region.traces_writer(),
            command_doorbell: clone(&link.command_doorbell)?,
            event_doorbell,
            must_ring: false,
            record: vec![0; RECORD_BYTES_MAX],
            waiting: VecDeque::new(),
            finished: BTreeMap::new(),
            running: BTreeMap::new(),
            dropped: 0,
            needs_lane_resync: false,
            resets: 0,
            is_suspended: false,
        })
    }

    /// Registers control's doorbell with the proactor.
    pub(super) fn listen(&self, proactor: &mut Proactor) -> Result<(), WorkerError> {
        Ok(proactor.doorbell(self.command_doorbell.try_clone()?, Token::Command.pack())?)
    }

    /// Copies the next command into `buffer` and decodes it.
    pub(super) fn next_command<'a>(&mut self, buffer: &'a mut [u8]) -> NextCommand<'a> {
        match self.commands.pop(buffer) {
            Ok(None) => NextCommand::None,
            Ok(Some(length)) => match Command::decode(&buffer[..length]) {
                Ok(command) => NextCommand::Valid(command),
                Err(error) => {
                    tracing::warn!(%error, "control sent an invalid command");
                    self.reset_commands();
                    NextCommand::Invalid
                }
            },
            Err(error) => {
                tracing::warn!(%error, "the command ring is corrupt");
                self.reset_commands();
                NextCommand::None
            }
        }
    }

    fn reset_commands(&mut self) {
        self.commands.reset();
        self.resets += 1;
        self.is_suspended = true;
        self.encode_and_send(&Event::RingReset(RingReset { count: self.resets }));
    }

    /// Whether the command ring was reset since [`Self::resume_commands`].
    pub(super) const fn is_suspended(&self) -> bool {
        self.is_suspended
    }

    pub(super) const fn resume_commands(&mut self) {
        self.is_suspended = false;
    }

    pub(super) fn update_counters(&self, stats: &mut WorkerStats) {
        stats.set(Counter::EventsDropped, self.dropped);
        stats.set(Counter::RingResets, self.resets);
    }

    pub(super) fn may_sleep(&mut self) -> bool {
        self.commands.prepare_sleep()
    }

    pub(super) fn wake(&mut self) {
        self.commands.wake();
    }

    pub(super) fn publish(&mut self, stats: &WorkerStats) {
        self.stats.publish(stats);
        self.retry();
    }

    pub(super) fn publish_traces(&mut self, traces: &TraceBuffer) {
        self.traces.publish(traces);
    }

    /// Rings control's doorbell if an event was sent while it slept.
    pub(super) fn ring(&mut self) {
        if std::mem::take(&mut self.must_ring)
            && let Err(error) = self.event_doorbell.ring()
        {
            tracing::warn!(%error, "cannot wake control");
        }
    }

    pub(super) fn progress(&mut self, progress: JobProgress) {
        self.running.insert(progress.job, progress);
        self.send_or_drop(&Event::Progress(progress));
    }

    pub(super) fn current_file(&mut self, job: u64, attempt: u32, name: &[u8]) {
        self.send_or_drop(&Event::CurrentFile(CurrentFile { job, attempt, name }));
    }

    pub(super) fn finished(&mut self, result: JobFinished<'_>) {
        let job = result.job;
        self.running.remove(&job);

        // The changes come from a peer. Within their size limit they fit the record.
        let changes = if result.changes.len() > JOB_CHANGES_BYTES_MAX { &[] } else { result.changes };
        let event = Event::Finished(JobFinished { changes, ..result });
        let mut bytes = vec![0; RECORD_BYTES_MAX];
        let Ok(length) = event.encode(&mut bytes) else { return };
        bytes.truncate(length);
        self.finished.insert(job, bytes.clone());
        self.send_reliably(bytes);
    }

    pub(super) fn lane_up(&mut self, peer: &[u8], lanes: u16, encrypted: bool) {
        let is_sent = self.lane_count(peer, lanes, encrypted);
        self.record_lane_event(is_sent);
    }

    /// Reports the number of lanes to a peer. Returns false if the ring is full.
    pub(super) fn lane_count(&mut self, peer: &[u8], lanes: u16, encrypted: bool) -> bool {
        let (up, lifetime_ms, text) = (lanes > 0, 0, &b""[..]);
        self.try_send(&Event::Lane(LaneChange { peer, up, lanes, encrypted, lifetime_ms, text }))
    }

    /// `lanes` is the number that remain, and `lifetime` is how long this one was open.
    pub(super) fn lane_down(
        &mut self,
        peer: &[u8],
        lanes: u16,
        encrypted: bool,
        lifetime: Duration,
        text: &str,
    ) {
        let text = &text.as_bytes()[..text.len().min(TEXT_MAX)];
        let lifetime_ms = lifetime.as_millis() as u64;
        let change = LaneChange { peer, up: false, lanes, encrypted, lifetime_ms, text };
        let is_sent = self.try_send(&Event::Lane(change));
        self.record_lane_event(is_sent);
    }

    pub(super) fn peer_outdated(&mut self, peer: &[u8], text: &str) {
        self.try_send(&Event::PeerOutdated(PeerOutdated { peer, text: text.as_bytes() }));
    }

    pub(super) const fn needs_lane_resync(&self) -> bool {
        self.needs_lane_resync
    }

    pub(super) const fn on_lanes_resynced(&mut self) {
        self.needs_lane_resync = false;
    }

    fn record_lane_event(&mut self, is_sent: bool) {
        self.dropped += u64::from(!is_sent);
        self.needs_lane_resync |= !is_sent;
    }

    pub(super) fn path(&mut self, stats: &PathStats<'_>) {
        self.send_or_drop(&Event::Path(*stats));
    }

    pub(super) fn decision(&mut self, decision: &PathDecision<'_>) {
        self.send_or_drop(&Event::Decision(*decision));
    }

    pub(super) fn tunnels(&mut self, report: &crate::tunnel::Report) {
        report.events(|event| self.send_or_drop(event));
    }

    pub(super) fn pong(&mut self, token: u64, rtt_ns: u64, text: &str) {
        let text = &text.as_bytes()[..text.floor_char_boundary(TEXT_MAX)];
        // A client is waiting for this, so it must not be dropped.
        self.encode_and_send(&Event::Pong(Pong { token, rtt_ns, text }));
    }

    pub(super) fn baselines(&mut self, token: u64, result: &PruneResult) {
        let parts = encode_parts(&result.objects);
        let (deleted, deleted_bytes) = (result.deleted, result.deleted_bytes);
        for (parts_left, objects) in (0..parts.len() as u32).rev().zip(&parts) {
            let part = Baselines { token, parts_left, deleted, deleted_bytes, objects };
            self.encode_and_send(&Event::Baselines(part));
        }
    }

    pub(super) fn snapshot(&mut self, token: u64) {
        // The snapshot supersedes queued events.
        self.waiting.clear();
        let running: Vec<JobProgress> = self.running.values().copied().collect();
        for progress in running {
            self.encode_and_send(&Event::Progress(progress));
        }
        let finished: Vec<Vec<u8>> = self.finished.values().cloned().collect();
        for event in finished {
            self.send_reliably(event);
        }
        self.encode_and_send(&Event::SnapshotEnd(SnapshotEnd { token }));
        self.needs_lane_resync = true;
    }

    pub(super) fn forget(&mut self, job: u64) {
        self.finished.remove(&job);
    }

    fn encode_and_send(&mut self, event: &Event<'_>) {
        let mut bytes = vec![0; RECORD_BYTES_MAX];
        if let Ok(length) = event.encode(&mut bytes) {
            bytes.truncate(length);
            self.send_reliably(bytes);
        }
    }

    /// Sends an event that must not be lost, queueing it if necessary.
    fn send_reliably(&mut self, event: Vec<u8>) {
        self.waiting.push_back(event);
        self.retry();
    }

    pub(super) fn send_or_drop(&mut self, event: &Event<'_>) {
        self.dropped += u64::from(!self.try_send(event));
    }

    /// Returns false if the ring is full.
    pub(super) fn try_send(&mut self, event: &Event<'_>) -> bool {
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
            // A snapshot recovers dropped job results.
            self.waiting.pop_front();
            self.dropped += 1;
        }
    }
}

/// Encodes objects into parts that each fit an event. There is at least one part. An object whose path is too long is
/// skipped.
fn encode_parts(objects: &[ObjectStats]) -> Vec<Vec<u8>> {
    let (mut parts, mut record) = (vec![Vec::new()], vec![0; SHORT_BYTES_MAX]);
    for stats in objects {
        let object = BaselineObject {
            versions: stats.versions,
            packed: stats.packed,
            bytes: stats.stored_bytes,
            stored_at_s: stats.kept_at.as_secs(),
            used_at_s: stats.used_at.as_secs(),
            path: &stats.object,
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
pub(super) const TEXT_MAX: usize = 8 * 1024;
