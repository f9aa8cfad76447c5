//! The jobs' interface to the dataplane: attaching, reconciling and events. Every event is checked against the job
//! table, and one that does not match changes nothing.
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use dwcp_abi::ipc::{
    BaselinesQuery, CancelJob, Command, Event, ForgetIncoming, ForgetJob, IncomingLease, JobFinished,
    JobProgress, JobState, LeaseShare, LocalUrgency, Outcome, PauseJob, Ping, ShareJob, Snapshot,
};
use dwcp_abi::wire::JobShare;
use dwcp_api::{PathText, TransferState};
use dwcp_outcome::{Cause, CauseKind};

use dwcp_job_adapter::outcome::{causes, final_state, running_state};
use dwcp_job_adapter::{JobRequest, encode};

use super::Jobs;
use super::active_job::Phase;
use super::breakers::PeerSignal;
use super::persist::AfterCommit;
use super::pinning::PinnedAt;
use super::retry::{Backoff, dataplane_restarted};
use crate::util::Now;

/// The attached dataplane.
pub(crate) struct AttachedDataplane {
    pub(crate) instance: u64,
    /// The node drains, because this dataplane is about to be stopped.
    pub(super) is_stopping: bool,
    workers: Vec<Worker>,
}

#[derive(Default)]
struct Worker {
    /// Commands that are not in the ring yet.
    commands: VecDeque<Vec<u8>>,
    /// The snapshot in progress.
    snapshot: Option<PendingSnapshot>,
    /// Events were lost, so take another snapshot at the next tick. This limits a faulty worker to one snapshot a
    /// second.
    is_behind: bool,
}

struct PendingSnapshot {
    token: u64,
    /// Jobs that the worker should have and has not reported yet.
    missing: BTreeSet<u64>,
}

/// An invalid event, which is counted and ignored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum InvalidEvent {
    /// The worker is not the job's home, or does not exist.
    WrongWorker,
    /// No snapshot with this token was requested.
    UnknownToken,
}

impl Jobs {
    /// Handles an attached dataplane. Jobs of the same instance are reconciled by a snapshot; jobs of another instance
    /// are retried.
    pub(crate) fn handle_attached(&mut self, instance: u64, workers: u16, now: Now) {
        if !self.is_recovered() {
            // Until the store has been read, the dataplane's jobs would look unknown and be cancelled. Let them run;
            // control attaches again later.
            return;
        }
        let workers = (0..workers.max(1)).map(|_| Worker::default()).collect();
        self.dataplane = Some(AttachedDataplane { instance, is_stopping: false, workers });
        self.unavailable_reason = None;
        let ids: Vec<u64> = self.active.keys().copied().collect();
        for id in ids {
            let Some(job) = self.active.get(&id) else { continue };
            let is_foreign = job.record.instance != instance;
            // A stream is tied to the dataplane that its client connected to, even between attempts.
            let waits = matches!(job.phase, Phase::Waiting | Phase::Backoff(_)) && job.record.attempt > 0;
            let is_lost = job.phase == Phase::Submitted || waits && job.record.request.is_stream();
            if is_lost && is_foreign {
                self.interrupt(id, &dataplane_restarted(), Backoff::None, now);
            }
        }
        // Responses to a previous control may still arrive, so tokens must be unique across restarts.
        self.tokens = self.tokens.max(now.unix_ms << 10);
        for worker in 0..self.workers() {
            self.begin_snapshot(worker);
        }
        self.handle_tick(now);
    }

    /// Handles a lost IPC connection. The dataplane's jobs may still be running.
    pub(crate) fn handle_detached(&mut self) {
        self.dataplane = None;
        for job in self.active.values_mut().filter(|job| job.phase == Phase::Submitted) {
            job.record.state = TransferState::Interrupted;
            let reason = "no connection to the dataplane: the transfer continues when it is back";
            job.record.causes = vec![Cause::new(CauseKind::NoDataplane, reason)];
            job.record.lanes = 0;
            job.changed.send_replace(());
        }
    }

    /// Records why control cannot attach to a dataplane.
    pub(crate) fn handle_unavailable(&mut self, error_text: &str) {
        self.unavailable_reason = Some(error_text.to_owned());
        for job in self.active.values().filter(|job| job.phase == Phase::Waiting) {
            job.changed.send_replace(());
        }
    }

    /// The next command for the worker's ring; [`Jobs::handle_command_taken`] removes it.
    pub(crate) fn next_command(&self, worker: usize) -> Option<&[u8]> {
        self.dataplane.as_ref()?.workers.get(worker)?.commands.front().map(Vec::as_slice)
    }

    /// Removes the command that was written to the ring.
    pub(crate) fn handle_command_taken(&mut self, worker: usize) {
        if let Some(worker) = self.worker(worker) {
            worker.commands.pop_front();
        }
    }

    /// Whether any command is queued for a ring.
    pub(crate) fn has_commands(&self) -> bool {
        self.dataplane
            .as_ref()
            .is_some_and(|home| home.workers.iter().any(|worker| !worker.commands.is_empty()))
    }

    /// Handles one event from a worker. Events that do not concern jobs are ignored.
    pub(crate) fn handle_event(
        &mut self,
        worker: usize,
        event: &Event<'_>,
        now: Now,
    ) -> Result<(), InvalidEvent> {
        match event {
            _ if self.dataplane.is_none() => Ok(()),
            Event::Progress(progress) => self.handle_progress(worker, progress, now),
            Event::CurrentFile(file) => {
                if let Some(job) = self.active.get_mut(&file.job) {
                    let name = if file.name.is_empty() { None } else { PathText::new(file.name).ok() };
                    job.current_file = name.map(|name| (file.attempt, name));
                }
                Ok(())
            }
            Event::Finished(finished) => self.handle_finished(worker, finished, now),
            Event::SnapshotEnd(end) => self.handle_snapshot_end(worker, end.token, now),
            Event::RingReset(_) => {
                self.handle_lost_events(worker);
                Ok(())
            }
            Event::Lane(_)
            | Event::Path(_)
            | Event::Tunnel(_)
            | Event::TunnelPeer(_)
            | Event::Pong(_)
            | Event::Baselines(_)
            | Event::CodecTrial(_)
            | Event::SelectorCounts(_)
            | Event::Decision(_)
            | Event::Urgency(_)
            | Event::Grant(_)
            | Event::PathReport(_)
            | Event::PeerOutdated(_)
            | Event::Incoming(_)
            | Event::IncomingEnded(_) => Ok(()),
        }
    }

    /// Schedules a snapshot after the event ring was found corrupt and reset.
    pub(crate) fn handle_lost_events(&mut self, worker: usize) {
        if let Some(worker) = self.worker(worker) {
            worker.is_behind = true;
        }
    }

    /// Takes the snapshots that are due.
    pub(super) fn catch_up(&mut self) {
        for index in 0..self.workers() {
            let is_behind = self.worker(index).is_some_and(|worker| std::mem::take(&mut worker.is_behind));
            if is_behind {
                self.begin_snapshot(index);
            }
        }
    }

    fn handle_progress(
        &mut self,
        worker: usize,
        progress: &JobProgress,
        now: Now,
    ) -> Result<(), InvalidEvent> {
        self.record_reported(worker, progress.job)?;
        let Some(job) = self.active.get_mut(&progress.job) else {
            // The job was abandoned here, or belongs to a previous database.
            self.command(worker, &Command::Cancel(CancelJob { job: progress.job }));
            return Ok(());
        };
        if job.phase == Phase::Paused {
            // A restore has paused the job while the dataplane kept running.
            self.command_pause(progress.job);
            return Ok(());
        }
        let record = &mut job.record;
        if job.phase != Phase::Submitted || record.attempt != progress.attempt || job.is_clearing {
            return Ok(());
        }
        // A stalled attempt does not prove that the peer is healthy.
        let made_progress = progress.counts.bytes_done > job.counted.bytes_done || !job.is_proven;
        record.state = running_state(progress.state);
        // Keep the connection error until there is a lane.
        if progress.lanes > 0 {
            record.causes.clear();
        }
        record.lanes = progress.lanes;
        job.count(&progress.counts, progress.scanned);
        job.rate.observe(now.uptime, progress.counts.bytes_done);
        job.record_start(now);
        job.changed.send_replace(());
        if job.record.held_hours > 0 && job.made_progress() {
            // Store this immediately, or a restarted control would time the job out too early.
            job.reset_blocked();
            self.store(progress.job, AfterCommit::Change(None));
        }
        if progress.state != JobState::Connecting {
            self.handle_pinned(progress.job, PinnedAt::Both);
            self.handle_taken(progress.job, now);
        }
        if made_progress && progress.state != JobState::Connecting && progress.lanes > 0 {
            self.handle_peer_signal(progress.job, PeerSignal::Progress, now);
        }
        Ok(())
    }

    /// Shows a connection error on the jobs that are waiting for that peer, so that it is visible long before their
    /// attempts time out.
    pub(crate) fn handle_peer_error(&mut self, peer: &[u8], text: &str) {
        let waiting = self.active.values_mut().filter(|job| job.has_no_lane());
        for job in waiting.filter(|job| job.record.request.peer.as_bytes() == peer) {
            let outdated = self.outdated_peers.cause(&job.record.request.peer).cloned();
            job.record.causes = vec![outdated.unwrap_or_else(|| Cause::new(CauseKind::Unreachable, text))];
            job.changed.send_replace(());
        }
    }

    /// Shows an already known connection error on a job that has just started to wait for its peer.
    pub(crate) fn explain<'a>(&mut self, id: u64, error_text: impl FnOnce(&str) -> Option<&'a str>) {
        let Some(job) = self.active.get_mut(&id) else { return };
        if !job.record.causes.is_empty() || !job.has_no_lane() {
            return;
        }
        let peer = &job.record.request.peer;
        let outdated = self.outdated_peers.cause(peer).cloned();
        if let Some(cause) = outdated.or_else(|| Some(Cause::new(CauseKind::Unreachable, error_text(peer)?)))
        {
            job.record.causes = vec![cause];
            job.changed.send_replace(());
        }
    }

    fn handle_finished(
        &mut self,
        worker: usize,
        finished: &JobFinished<'_>,
        now: Now,
    ) -> Result<(), InvalidEvent> {
        self.record_reported(worker, finished.job)?;
        let id = finished.job;
        let Some(job) = self.active.get_mut(&id) else {
            // Its result is already stored; the worker missed the first `Forget`.
            self.command(worker, &Command::Forget(ForgetJob { job: id }));
            return Ok(());
        };
        if job.phase != Phase::Submitted || job.record.attempt != finished.attempt {
            return Ok(());
        }
        if job.is_clearing {
            self.end(id, TransferState::Cancelled, Vec::new(), now);
            self.hand_over_slot(id, now);
            return Ok(());
        }
        let mut causes = causes(finished.outcome, finished.text);
        let pass_end = job.passes.handle_end(finished.outcome, &mut causes);
        let reason = causes.first().cloned().unwrap_or_else(|| Cause::new(CauseKind::Interrupted, ""));
        let is_root_changed = reason.kind == CauseKind::FileSystemChanged;
        let are_pins_lost = reason.kind == CauseKind::PinsLost;
        // Zero elapsed time means that the local worker refused the job: it is full, or has no runtime configuration
        // yet.
        let is_refused = match finished.outcome {
            Outcome::Interrupted => finished.elapsed_ns == 0,
            outcome => {
                outcome == Outcome::Postponed && !is_root_changed && !are_pins_lost && pass_end.is_none()
            }
        };
        job.count(&finished.counts, job.record.is_scanned);
        job.record.lanes = finished.lanes;
        job.record.changes = finished.changes.into();
        if !is_refused {
            job.record_taken(Duration::from_nanos(finished.elapsed_ns), now);
        }

        if matches!(finished.outcome, Outcome::Done | Outcome::Partial) {
            self.handle_peer_signal(id, PeerSignal::Completed, now);
        }
        if finished.outcome == Outcome::Done {
            self.note_completion(id, now);
        }
        // An attempt can be interrupted before its first report of progress.
        if final_state(finished).is_none() && finished.is_accepted {
            self.handle_pinned(id, PinnedAt::Both);
        }
        match (final_state(finished), finished.outcome) {
            (Some(state), _) => self.end(id, state, causes, now),
            (None, _) if let Some(end) = pass_end => self.start_next_pass(id, end, &reason, now),
            (None, Outcome::NoSpace) => self.wait_for_space(id, &reason, now),
            (None, Outcome::Postponed) if are_pins_lost => self.handle_lost_pins(id, reason, now),
            (None, Outcome::Postponed) if is_root_changed => self.wait_for_root(id, &reason, now),
            (None, Outcome::Postponed) => self.interrupt(id, &reason, Backoff::Peer, now),
            (None, _) if is_refused => self.interrupt(id, &reason, Backoff::LocalRefusal, now),
            (None, _) if let Some(cause) = self.awaited_upgrade(id) => self.wait_for_upgrade(id, &cause, now),
            (None, _) => self.interrupt(id, &reason, Backoff::Policy, now),
        }
        if !is_refused {
            self.handle_taken(id, now);
            self.hand_over_slot(id, now);
        }
        Ok(())
    }

    fn handle_snapshot_end(&mut self, worker: usize, token: u64, now: Now) -> Result<(), InvalidEvent> {
        let slot = &mut self.worker(worker).ok_or(InvalidEvent::WrongWorker)?.snapshot;
        let Some(taken) = slot.take_if(|pending| pending.token == token) else {
            return Err(InvalidEvent::UnknownToken);
        };
        for id in taken.missing {
            let Some(job) = self.active.get(&id).filter(|job| job.phase == Phase::Submitted) else {
                continue;
            };
            if job.record.is_cancelled {
                self.end(id, TransferState::Cancelled, Vec::new(), now);
            } else if job.record.is_paused {
                self.handle_halted(id);
            } else if let Some(change) = self.peer_change(id) {
                self.end_for_replaced_peer(id, change, now);
            } else {
                tracing::info!(
                    component = "jobs",
                    job = id,
                    worker,
                    "worker does not know the transfer; resubmitting it"
                );
                self.command_start(id);
            }
        }
        Ok(())
    }

    /// Asks a worker to report all its jobs. Only jobs submitted before now can count as missing.
    fn begin_snapshot(&mut self, worker: usize) {
        self.tokens += 1;
        let (token, count) = (self.tokens, self.workers() as u64);
        let Some(instance) = self.dataplane.as_ref().map(|home| home.instance) else { return };
        let submitted: Vec<(u64, bool)> = self
            .active
            .iter()
            .filter(|(id, job)| {
                job.phase == Phase::Submitted
                    && job.record.instance == instance
                    && *id % count == worker as u64
            })
            .map(|(id, job)| (*id, job.record.is_cancelled))
            .collect();
        let missing = submitted.iter().map(|(id, _)| *id).collect();
        let Some(state) = self.worker(worker) else { return };
        state.snapshot = Some(PendingSnapshot { token, missing });
        self.command(worker, &Command::Snapshot(Snapshot { token }));
        for (job, is_cancelled) in submitted {
            if is_cancelled {
                self.command_cancel(job);
            } else {
                self.halt(job);
            }
        }
    }

    /// Checks that the worker is the job's home, and marks the job as reported in the snapshot.
    fn record_reported(&mut self, worker: usize, job: u64) -> Result<(), InvalidEvent> {
        if job % self.workers().max(1) as u64 != worker as u64 {
            return Err(InvalidEvent::WrongWorker);
        }
        if let Some(pending) = self.worker(worker).and_then(|worker| worker.snapshot.as_mut()) {
            pending.missing.remove(&job);
        }
        Ok(())
    }

    pub(super) fn command_start(&mut self, id: u64) {
        let Some(home) = &self.dataplane else { return };
        let Some(job) = self.active.get(&id).filter(|job| job.record.instance == home.instance) else {
            return;
        };
        let mut request = JobRequest::clone(&job.record.request);
        request.options.tree = job.record.required_pins().restrict(request.options.tree);
        match encode::start(&request, id, job.record.attempt, &job.passes) {
            Ok(bytes) => {
                self.push(self.home_of(id), bytes);
                self.begin_share(id);
            }
            // Oversized requests are rejected before they become jobs.
            Err(error) => {
                tracing::error!(component = "jobs", job = id, %error, "transfer is too large for a dataplane command")
            }
        }
    }

    pub(super) fn command_cancel(&mut self, id: u64) {
        self.command(self.home_of(id), &Command::Cancel(CancelJob { job: id }));
    }

    pub(super) fn command_pause(&mut self, id: u64) {
        self.command(self.home_of(id), &Command::Pause(PauseJob { job: id }));
    }

    pub(super) fn command_share(&mut self, id: u64, share: JobShare) {
        self.command(self.home_of(id), &Command::Share(ShareJob { job: id, share }));
    }

    pub(super) fn command_lease(&mut self, lease: LeaseShare) {
        self.command(self.home_of(lease.job), &Command::Lease(lease));
    }

    pub(crate) fn command_urgency(&mut self, statement: LocalUrgency) {
        self.command(self.home_of(statement.job), &Command::Urgency(statement));
    }

    /// Leases a share to the job that a peer knows as `peer_job`.
    pub(crate) fn command_lease_incoming(&mut self, peer_job: u64, lease: IncomingLease) {
        self.command(self.home_of(peer_job), &Command::LeaseIncoming(lease));
    }

    pub(super) fn command_forget(&mut self, id: u64) {
        self.command(self.home_of(id), &Command::Forget(ForgetJob { job: id }));
    }

    /// Acknowledges the end of a job that a peer started.
    pub(crate) fn command_forget_incoming(&mut self, worker: usize, serial: u64) {
        self.command(worker, &Command::ForgetIncoming(ForgetIncoming { serial }));
    }

    /// Asks the dataplane to measure the RTT to a peer. Returns false if no dataplane is attached.
    pub(crate) fn command_ping(&mut self, peer: &str, token: u64) -> bool {
        let is_attached = self.workers() > 0;
        self.command(PINGING_WORKER, &Command::Ping(Ping { token, peer: peer.as_bytes() }));
        is_attached
    }

    /// Sends a baseline request to the dataplane. Returns false if none is attached.
    pub(crate) fn command_baselines(&mut self, query: BaselinesQuery<'_>) -> bool {
        let is_attached = self.workers() > 0;
        self.command(LISTING_WORKER, &Command::Baselines(query));
        is_attached
    }

    fn command(&mut self, worker: usize, command: &Command<'_>) {
        match encode::encode(command) {
            Ok(bytes) => self.push(worker, bytes),
            Err(error) => tracing::error!(component = "jobs", %error, "command does not fit the ring"),
        }
    }

    fn push(&mut self, worker: usize, bytes: Vec<u8>) {
        let Some(state) = self.worker(worker) else { return };
        if state.commands.len() < COMMANDS_WAITING_MAX {
            state.commands.push_back(bytes);
            return;
        }
        // The worker is not draining its ring. Dropped commands are resent after the next snapshot.
        tracing::warn!(component = "jobs", worker, "worker's command queue is full; dropping a command");
    }

    pub(super) fn workers(&self) -> usize {
        self.dataplane.as_ref().map_or(0, |home| home.workers.len())
    }

    fn worker(&mut self, worker: usize) -> Option<&mut Worker> {
        self.dataplane.as_mut()?.workers.get_mut(worker)
    }

    pub(super) fn home_of(&self, id: u64) -> usize {
        (id % self.workers().max(1) as u64) as usize
    }
}

/// The worker that receives ping commands. The choice is arbitrary, because the tunnel thread does the measurement.
const PINGING_WORKER: usize = 0;
/// The worker that receives baseline requests. The choice is arbitrary, because the baseline store's thread responds.
const LISTING_WORKER: usize = 0;
const COMMANDS_WAITING_MAX: usize = 8192;
