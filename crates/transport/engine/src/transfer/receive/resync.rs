//! The receiver's part of resynchronization after lost frames, and its job timeouts. `send::resync` describes the
//! protocol.
use alloc::vec::Vec;

use dwcp_abi::ipc::{JobState, Outcome};
use dwcp_abi::wire::TreeOptions;
use dwcp_outcome::{Cause, CauseKind};

use super::ReceiveSide;
use super::job::Stage;
use crate::invariant::Invariant as _;
use crate::io::{AttemptId, JobKey, Output, Owner, PeerId};
use crate::transfer::context::Context;
use crate::transfer::outcome::{PEER_RESTARTED, QUERIES_PER_TIMEOUT, job_timeout};

impl ReceiveSide {
    /// Performs the resynchronizations that lane changes have requested.
    pub(crate) fn resync_all(&mut self, cx: &mut Context) {
        // This runs after every batch. The list is normally empty, and then needs no allocation.
        let jobs: Vec<JobKey> =
            self.jobs.keys().copied().filter(|job| cx.peers.needs_resync(job.peer)).collect();
        for job in jobs {
            self.resync(cx, job);
        }
    }

    fn resync(&mut self, cx: &mut Context, job: JobKey) {
        let Some(receive) = self.jobs.get(&job).asserted() else { return };
        match receive.stage {
            Stage::Requesting => self.send_fetch(cx, job),
            Stage::Opening => {}
            Stage::Running | Stage::Finishing => {
                cx.query_liveness(AttemptId { job, attempt: receive.attempt });
                self.send_share(cx, job);
            }
        }
    }

    /// Ends the jobs that the peer's previous incarnation knew.
    pub(crate) fn peer_restarted(&mut self, cx: &mut Context, peer: PeerId) {
        // Speculative chunks of new jobs may arrive before the home worker has ended the old ones.
        self.targets.retain(|&(job, _), _| job.peer != peer);
        let receives: Vec<JobKey> = (self.jobs.iter())
            .filter(|(job, receive)| job.peer == peer && !receive.can_finish_alone(**job))
            .filter(|(_, receive)| receive.stage != Stage::Requesting)
            .map(|(&job, _)| job)
            .collect();
        for job in receives {
            self.lose_sender(cx, job, alloc::vec![Cause::new(CauseKind::Interrupted, PEER_RESTARTED)]);
        }
    }

    /// Ends a job whose sending process has exited. A stream's buffered data is lost with it, so the stream cannot be
    /// resumed.
    fn lose_sender(&mut self, cx: &mut Context, job: JobKey, causes: Vec<Cause>) {
        let receive = if job.owner == Owner::Remote { self.jobs.get(&job) } else { None };
        let is_stream = receive.is_some_and(|receive| receive.options.has(TreeOptions::STREAM));
        self.close_receiver(cx, job, if is_stream { Outcome::Failed } else { Outcome::Interrupted });
        self.end(cx, job, Outcome::Interrupted, causes);
    }

    pub(crate) fn watch_jobs(&mut self, cx: &mut Context) {
        let jobs: Vec<JobKey> = self.jobs.keys().copied().collect();
        for job in jobs {
            let lanes = cx.peers.lanes_of(job.peer);
            let (now, timeout) = (cx.now, cx.config.timeout);
            let (alive, has_left) = (cx.peers.last_activity(job.peer), cx.peers.has_left(job.peer));
            let Some(receive) = self.jobs.get_mut(&job).asserted() else { continue };
            receive.lanes_peak = receive.lanes_peak.max(lanes);
            // The job is waiting for local storage, not for the peer.
            if receive.stage == Stage::Opening || receive.can_finish_alone(job) {
                receive.last_seen = now;
            }
            let is_running = receive.stage == Stage::Running && !has_left;
            if now.saturating_sub(receive.last_seen.max(alive))
                > job_timeout(timeout, is_running, receive.options)
            {
                let attempt = receive.attempt;
                let causes =
                    alloc::vec![Cause::new(CauseKind::Unreachable, cx.peers.timeout_reason(job.peer))];
                if has_left {
                    self.lose_sender(cx, job, causes);
                } else {
                    self.interrupt(cx, job, causes);
                }
                // Data that has arrived will not be retransmitted, so this attempt must not be reopened.
                cx.jobs.remember(AttemptId { job, attempt }, Vec::new());
                continue;
            }
            let is_query_due =
                now.saturating_sub(receive.last_seen.max(receive.last_query)) > timeout / QUERIES_PER_TIMEOUT;
            if is_query_due {
                receive.last_query = now;
            }
            let state = match receive.stage {
                Stage::Requesting | Stage::Opening => JobState::Connecting,
                Stage::Running => JobState::Running,
                Stage::Finishing => JobState::Finishing,
            };
            let (attempt, scanned, counts) = (receive.attempt, receive.end.is_some(), receive.reported(job));
            cx.outputs.push(Output::Progress { job, attempt, state, scanned, lanes, counts });

            if is_query_due {
                self.resync(cx, job);
            }
        }
    }
}
