//! Write-ahead persistence of jobs. The app writes a record, and the job continues only once it is durable. Failed
//! writes are retried on every tick.
use dwcp_api::TransferState;
use tokio::sync::oneshot;

use super::active_job::Phase;
use super::{JobRecord, Jobs};
use crate::util::Now;

/// A write for the node to perform: store `record`, then call [`Jobs::handle_stored`].
pub(crate) struct Effect {
    pub(crate) record: JobRecord,
    pub(crate) then: AfterCommit,
}

/// The action to take once a record is durable.
pub(crate) enum AfterCommit {
    /// Respond to the request that created the job, and submit its first attempt if that was stored with it.
    Created(oneshot::Sender<bool>),
    /// Submit the attempt to the dataplane.
    Submit,
    /// Tell the dataplane to cancel the job, and respond to the request.
    Cancel(Option<oneshot::Sender<bool>>),
    /// Tell the dataplane to stop the attempt, and respond to the request.
    Pause(Option<oneshot::Sender<bool>>),
    /// Resume the job, and respond to the request.
    Resume(Option<oneshot::Sender<bool>>),
    /// Send the job's priority and limit to the dataplane, and respond to the request.
    Change(Option<oneshot::Sender<bool>>),
    /// Tell the dataplane to forget the attempt; the job continues later.
    Forget,
    /// Tell the dataplane to forget the job, and remove it here.
    End,
    /// No action depends on the write.
    Nothing,
}

impl Jobs {
    /// Queues a write of the job's current record.
    pub(super) fn store(&mut self, id: u64, then: AfterCommit) {
        let Some(job) = self.active.get_mut(&id) else { return };
        job.changed.send_replace(());
        job.is_write_deferred = false;
        let mut record = job.record.clone();
        if job.phase == Phase::Submitted && record.state == TransferState::Interrupted {
            // Only the IPC connection is lost, so a restarted control must ask the dataplane about the attempt.
            record.state = TransferState::Connecting;
        }
        if job.phase == Phase::Submitted {
            record.counts = job.counts_without_current();
        }
        self.effects.push_back(Effect { record, then });
    }

    /// Handles the result of an effect's write.
    pub(crate) fn handle_stored(&mut self, id: u64, then: AfterCommit, stored: Result<(), String>, now: Now) {
        self.unix_seconds = now.unix_ms / 1000;
        if let Err(reason) = stored {
            return self.handle_write_error(id, then, reason);
        }
        if let Some(job) = self.active.get_mut(&id) {
            job.write_error = None;
        }
        match then {
            AfterCommit::Created(done) => {
                reply(Some(done), true);
                let is_decided = self.active.get(&id).is_some_and(|job| job.record.attempt > 0);
                if is_decided {
                    self.submit_attempt(id, now);
                } else {
                    self.set_phase(id, Phase::Waiting);
                    self.submit_waiting(now);
                }
            }
            AfterCommit::Submit => self.submit_attempt(id, now),
            AfterCommit::Cancel(done) => {
                reply(done, true);
                if self.active.get(&id).is_some_and(|job| job.phase == Phase::Submitted) {
                    self.command_cancel(id);
                }
            }
            AfterCommit::Pause(done) => {
                reply(done, true);
                self.halt(id);
            }
            AfterCommit::Resume(done) => {
                reply(done, true);
                self.submit_waiting(now);
            }
            AfterCommit::Change(done) => {
                reply(done, true);
                self.send_share(id);
            }
            AfterCommit::Nothing => {}
            AfterCommit::Forget => self.command_forget(id),
            AfterCommit::End => {
                let ended = self.active.remove(&id);
                if let Some(job) = &ended {
                    self.count_deadline(&job.record, now);
                }
                if ended.is_some_and(|job| job.record.request.is_outgoing_stream()) {
                    // Between attempts, only a cancel command makes the dataplane release the stream's buffered data.
                    self.command_cancel(id);
                }
                self.command_forget(id);
            }
        }
    }

    fn handle_write_error(&mut self, id: u64, then: AfterCommit, reason: String) {
        let (done, again) = match then {
            AfterCommit::Created(done) => {
                self.active.remove(&id);
                return reply(Some(done), false);
            }
            AfterCommit::Cancel(done) => (done, AfterCommit::Cancel(None)),
            AfterCommit::Pause(done) => (done, AfterCommit::Pause(None)),
            AfterCommit::Resume(done) => (done, AfterCommit::Resume(None)),
            AfterCommit::Change(done) => (done, AfterCommit::Change(None)),
            AfterCommit::Submit | AfterCommit::Forget | AfterCommit::End | AfterCommit::Nothing => {
                (None, then)
            }
        };
        reply(done, false);
        let Some(job) = self.active.get_mut(&id) else { return };
        job.write_error = Some(reason);
        job.changed.send_replace(());
        let is_same = |then: &AfterCommit| std::mem::discriminant(then) == std::mem::discriminant(&again);
        if !job.unstored.iter().any(is_same) {
            job.unstored.push(again);
        }
    }
}

/// Responds to the requester, if there is one.
fn reply(done: Option<oneshot::Sender<bool>>, is_durable: bool) {
    if let Some(done) = done {
        // The requester may have gone away.
        let _ = done.send(is_durable);
    }
}
