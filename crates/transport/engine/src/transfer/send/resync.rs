//! Resynchronization after lost frames, and job timeouts.
//!
//! Only tasks are acknowledged on the wire. Whenever a lane comes up or fails, or the peer has been silent for a while,
//! each side of a job therefore asks whether the other still has the job, and the sender retransmits its unanswered
//! frames. A side that does not know the job reports that, and the job ends or is retried.
use alloc::vec::Vec;

use dwcp_abi::ipc::{JobState, Outcome};
use dwcp_abi::wire::{BaselineRef, ChunkRanges, FrameKind, ObjectOpened};
use dwcp_outcome::{Cause, CauseKind};

use super::SendSide;
use super::comparison::Comparison;
use super::job::Stage;
use crate::invariant::Invariant as _;
use crate::io::{AttemptId, JobKey, Output, Owner, PeerId};
use crate::range::RangeSet;
use crate::transfer::context::Context;
use crate::transfer::outcome::{PEER_RESTARTED, QUERIES_PER_TIMEOUT, job_timeout};
use crate::transfer::task::Task;

impl SendSide {
    /// Performs the resynchronizations that lane changes and peer queries have requested.
    pub(crate) fn resync_all(&mut self, cx: &mut Context) {
        // This runs after every batch. The list is normally empty, and then needs no allocation.
        let due = self.jobs.iter().filter(|(job, send)| send.needs_resync || cx.peers.needs_resync(job.peer));
        let jobs: Vec<JobKey> = due.map(|(&job, _)| job).collect();
        for job in jobs {
            let Some(send) = self.jobs.get_mut(&job).asserted() else { continue };
            let requested = core::mem::take(&mut send.needs_resync);
            if cx.peers.needs_resync(job.peer) {
                self.resync(cx, job);
            } else if requested {
                self.resend_unanswered(cx, job);
            }
        }
    }

    fn resync(&mut self, cx: &mut Context, job: JobKey) {
        let Some(send) = self.jobs.get(&job).asserted() else { return };
        match send.stage {
            _ if send.accepted => {
                cx.query_liveness(AttemptId { job, attempt: send.attempt });
                self.resend_unanswered(cx, job);
            }
            Stage::Opening if job.owner == Owner::Remote => {}
            Stage::Opening | Stage::Running | Stage::DirMetadata | Stage::Ending => {
                self.send_job_open(cx, job)
            }
        }
    }

    /// Retransmits the frames that the receiver may have missed, or whose reply may have been lost.
    fn resend_unanswered(&mut self, cx: &mut Context, job: JobKey) {
        let Some(send) = self.jobs.get_mut(&job).asserted() else { return };
        let is_out = |task: &Task| matches!(*task, Task::Chunk { job: of, .. } if of == job);
        if send.work.is_empty() && !cx.tasks.iter().any(is_out) {
            // Nothing is in flight, so honour the receiver's next request for any chunk.
            send.objects.values_mut().for_each(|object| object.plain = RangeSet::new());
        }
        send.comparisons.values_mut().for_each(Comparison::suspect_loss);
        let (attempt, ending) = (send.attempt, send.stage == Stage::Ending);
        let objects: Vec<(u64, bool)> =
            send.objects.iter().map(|(&object, state)| (object, state.opened)).collect();
        for (object, opened) in objects {
            if opened {
                self.send_proposal(cx, job, object);
                self.send_signature_request(cx, job, object);
                self.send_object_end(cx, job, object);
            } else {
                let (chunks, baseline) = (ChunkRanges::NONE, BaselineRef::NOTHING);
                let query = ObjectOpened { object, held: false, chunks, baseline };
                cx.send_frame(AttemptId { job, attempt }, FrameKind::ObjectOpened, &query);
            }
        }
        self.resend_offer_queries(cx, job);
        if ending {
            self.send_job_end(cx, job);
        }
    }

    /// Ends the jobs that the peer's previous incarnation knew.
    pub(crate) fn peer_restarted(&mut self, cx: &mut Context, peer: PeerId) {
        let sends: Vec<JobKey> = (self.jobs.iter())
            .filter(|(job, send)| {
                // Speculatively sent data is lost with the previous incarnation.
                let waits = !send.accepted && !send.work.is_started;
                job.peer == peer && !(waits && job.owner == Owner::Local)
            })
            .map(|(&job, _)| job)
            .collect();
        for job in sends {
            self.end(
                cx,
                job,
                Outcome::Interrupted,
                alloc::vec![Cause::new(CauseKind::Interrupted, PEER_RESTARTED)],
            );
        }
    }

    pub(crate) fn watch_jobs(&mut self, cx: &mut Context) {
        let jobs: Vec<JobKey> = self.jobs.keys().copied().collect();
        for job in jobs {
            self.abort_unanswered(cx, job);
            self.expire_signature_requests(cx, job);

            let (now, timeout) = (cx.now, cx.config.timeout);
            let (alive, has_left) = (cx.peers.last_activity(job.peer), cx.peers.has_left(job.peer));
            let streams = self.jobs.get(&job).map_or(0, |send| send.streams);
            let carrying = cx.lanes_for(job.peer, streams);
            let Some(send) = self.jobs.get_mut(&job) else { continue };
            send.lanes_peak = send.lanes_peak.max(carrying);
            let is_running = send.accepted && !has_left;
            if now.saturating_sub(send.last_seen.max(alive)) > job_timeout(timeout, is_running, send.options)
            {
                let causes =
                    alloc::vec![Cause::new(CauseKind::Unreachable, cx.peers.timeout_reason(job.peer))];
                self.end(cx, job, Outcome::Interrupted, causes);
                continue;
            }
            let is_query_due =
                now.saturating_sub(send.last_seen.max(send.last_query)) > timeout / QUERIES_PER_TIMEOUT;
            if is_query_due {
                send.last_query = now;
            }
            let is_sent = send.objects.is_empty() && send.packs_open == 0;
            let state = match send.stage {
                _ if !send.accepted => JobState::Connecting,
                Stage::DirMetadata | Stage::Ending if is_sent => JobState::Finishing,
                _ => JobState::Running,
            };
            let (attempt, scanned, counts) = (send.attempt, send.scanned, send.reported());
            cx.outputs.push(Output::Progress { job, attempt, state, scanned, lanes: carrying, counts });
            if is_query_due {
                self.resync(cx, job);
            }
        }
    }
}
