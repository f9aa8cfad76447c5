//! Write-ahead persistence of jobs. The app writes a record, and the job continues only once it is durable. Failed
//! writes are retried on every tick.
use dwcp_api::TransferState;
use tokio::sync::oneshot;

use super::active_job::Phase;
use super::{JobRecord, Jobs, Now};

/// A write for the app to perform: store `record`, then call [`Jobs::handle_stored`].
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
}

impl Jobs {
    /// Queues a write of the job's current record.
    pub(super) fn store(&mut self, id: u64, then: AfterCommit) {
        let Some(live) = self.live.get_mut(&id) else { return };
        live.changed.send_replace(());
        let mut record = live.record.clone();
        if live.phase == Phase::Submitted && record.state == TransferState::Interrupted {
            // Only the IPC connection is lost, so a restarted control must ask the dataplane about the attempt.
            record.state = TransferState::Connecting;
        }
        if live.phase == Phase::Submitted {
            record.counts = live.counts_without_current();
        }
        self.effects.push_back(Effect { record, then });
    }

    /// Handles the result of an effect's write.
    pub(crate) fn handle_stored(&mut self, id: u64, then: AfterCommit, stored: Result<(), String>, now: Now) {
        self.unix_seconds = now.unix_ms / 1000;
        if let Err(reason) = stored {
            return self.handle_write_error(id, then, reason);
        }
        if let Some(live) = self.live.get_mut(&id) {
            live.write_error = None;
        }
        match then {
            AfterCommit::Created(done) => {
                answer(Some(done), true);
                let is_decided = self.live.get(&id).is_some_and(|live| live.record.attempt > 0);
                if is_decided {
                    self.submit_attempt(id, now);
                } else {
                    self.set_phase(id, Phase::Waiting);
                    self.submit_waiting(now);
                }
            }
            AfterCommit::Submit => self.submit_attempt(id, now),
            AfterCommit::Cancel(done) => {
                answer(done, true);
                if self.live.get(&id).is_some_and(|live| live.phase == Phase::Submitted) {
                    self.command_cancel(id);
                }
            }
            AfterCommit::Pause(done) => {
                answer(done, true);
                self.halt(id);
            }
            AfterCommit::Resume(done) => {
                answer(done, true);
                self.submit_waiting(now);
            }
            AfterCommit::Change(done) => {
                answer(done, true);
                self.send_share(id);
            }
            AfterCommit::Forget => self.command_forget(id),
            AfterCommit::End => {
                let ended = self.live.remove(&id);
                if ended.is_some_and(|live| live.record.request.is_outgoing_stream()) {
                    // Between attempts, only this makes the dataplane release the stream's buffered data.
                    self.command_cancel(id);
                }
                self.command_forget(id);
            }
        }
    }

    fn handle_write_error(&mut self, id: u64, then: AfterCommit, reason: String) {
        let (done, again) = match then {
            AfterCommit::Created(done) => {
                self.live.remove(&id);
                return answer(Some(done), false);
            }
            AfterCommit::Cancel(done) => (done, AfterCommit::Cancel(None)),
            AfterCommit::Pause(done) => (done, AfterCommit::Pause(None)),
            AfterCommit::Resume(done) => (done, AfterCommit::Resume(None)),
            AfterCommit::Change(done) => (done, AfterCommit::Change(None)),
            AfterCommit::Submit | AfterCommit::Forget | AfterCommit::End => (None, then),
        };
        answer(done, false);
        let Some(live) = self.live.get_mut(&id) else { return };
        live.write_error = Some(reason);
        live.changed.send_replace(());
        let is_same = |then: &AfterCommit| std::mem::discriminant(then) == std::mem::discriminant(&again);
        if !live.unstored.iter().any(is_same) {
            live.unstored.push(again);
        }
    }
}

/// Responds to the requester, if there is one.
fn answer(done: Option<oneshot::Sender<bool>>, is_durable: bool) {
    if let Some(done) = done {
        // The requester may have gone away.
        let _ = done.send(is_durable);
    }
}
