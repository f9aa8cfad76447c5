//! Resynchronization after lost frames, and job timeouts.
//!
//! Only tasks are acknowledged on the wire. Whenever a lane comes up or fails, or the peer has been silent for a while,
//! each side of a job therefore asks whether the other still has the job, and the sender retransmits its unanswered
//! frames. A side that does not know the job reports that, and the job ends or is retried.
use alloc::string::String;
use alloc::vec::Vec;

use dwcp_abi::ipc::{JobState, Outcome};
use dwcp_abi::wire::{BaselineRef, ChunkRanges, FrameKind, JobAccept, ObjectOpened, TreeOptions};

use super::task::Task;
use super::{Engine, receiver, sender};
use crate::io::{JobKey, Output, Owner, PeerId, Time};
use crate::range::RangeSet;

/// Number of liveness queries sent to a silent peer before a job times out.
const QUERIES_PER_TIMEOUT: Time = 4;
/// How long a stream survives a network outage, in nanoseconds. It is long because a stream can be read only once.
const STREAM_TIMEOUT: Time = 3_600_000_000_000;

impl Engine {
    /// Performs the resynchronizations that lane changes and peer queries have requested, once per batch.
    pub(super) fn resync_all(&mut self) {
        let sends: Vec<JobKey> = self.sends.keys().copied().collect();
        let receives: Vec<JobKey> = self.receives.keys().copied().collect();
        let is_due = |engine: &Self, peer| engine.peers.get(&peer).is_some_and(|peer| peer.resync);
        for job in sends {
            let due = is_due(self, job.peer);
            let Some(send) = self.sends.get_mut(&job) else { continue };
            let requested = core::mem::take(&mut send.needs_resync);
            if due {
                self.resync_send(job);
            } else if requested {
                self.resend_unanswered(job);
            }
        }
        for job in receives {
            if is_due(self, job.peer) {
                self.resync_receive(job);
            }
        }
        for peer in self.peers.values_mut() {
            peer.resync = false;
        }
    }

    fn resync_send(&mut self, job: JobKey) {
        let Some(send) = self.sends.get(&job) else { return };
        match send.stage {
            _ if send.accepted => {
                self.query_liveness((job, send.attempt));
                self.resend_unanswered(job);
            }
            sender::Stage::Opening if job.owner == Owner::Remote => {}
            sender::Stage::Opening
            | sender::Stage::Running
            | sender::Stage::Finals
            | sender::Stage::Ending => self.send_job_open(job),
        }
    }

    fn resync_receive(&mut self, job: JobKey) {
        let Some(receive) = self.receives.get(&job) else { return };
        match receive.stage {
            receiver::Stage::Requesting => self.send_fetch(job),
            receiver::Stage::Opening => {}
            receiver::Stage::Running | receiver::Stage::Finishing => {
                self.query_liveness((job, receive.attempt));
                self.send_share(job);
            }
        }
    }

    fn query_liveness(&mut self, job: (JobKey, u32)) {
        self.send_frame(job, FrameKind::JobAccept, &JobAccept { question: true });
    }

    /// Retransmits the frames that the receiver may have missed, or whose reply may have been lost.
    fn resend_unanswered(&mut self, job: JobKey) {
        let Some(send) = self.sends.get_mut(&job) else { return };
        let is_out = |task: &Task| matches!(*task, Task::Chunk { job: of, .. } if of == job);
        if send.work.is_empty() && !self.tasks.iter().any(is_out) {
            // Nothing is in flight, so honour the receiver's next request for any chunk.
            send.objects.values_mut().for_each(|object| object.plain = RangeSet::new());
        }
        let (attempt, ending) = (send.attempt, send.stage == sender::Stage::Ending);
        let objects: Vec<(u64, bool)> =
            send.objects.iter().map(|(&object, state)| (object, state.opened)).collect();
        for (object, opened) in objects {
            if opened {
                self.send_signature_request(job, object);
                self.send_object_end(job, object);
            } else {
                let (chunks, baseline) = (ChunkRanges::NONE, BaselineRef::NOTHING);
                let question = ObjectOpened { object, held: false, chunks, baseline };
                self.send_frame((job, attempt), FrameKind::ObjectOpened, &question);
            }
        }
        self.resend_offer_queries(job);
        if ending {
            self.send_job_end(job);
        }
    }

    /// Handles a peer restart. The new incarnation knows none of the jobs that the previous one accepted.
    pub(super) fn peer_restarted(&mut self, peer: PeerId) {
        let text = "the peer restarted";
        // The peer's job IDs may restart too, so stored final frames no longer apply.
        self.past.retain(|(job, _, _)| job.peer != peer);
        // Speculative chunks of new jobs may arrive before the home worker has ended the old ones.
        self.targets.retain(|&(job, _), _| job.peer != peer);
        self.cancel_speculation(peer);
        let sends: Vec<JobKey> = (self.sends.iter())
            .filter(|(job, send)| {
                // Speculatively sent data is lost with the previous incarnation.
                let waits = !send.accepted && !send.work.is_begun;
                job.peer == peer && !(waits && job.owner == Owner::Local)
            })
            .map(|(&job, _)| job)
            .collect();
        for job in sends {
            self.end_send(job, Outcome::Interrupted, String::from(text));
        }
        let receives: Vec<JobKey> = (self.receives.iter())
            .filter(|(job, receive)| job.peer == peer && !receive.can_finish_alone(**job))
            .filter(|(_, receive)| receive.stage != receiver::Stage::Requesting)
            .map(|(&job, _)| job)
            .collect();
        for job in receives {
            self.lose_sender(job, String::from(text));
        }
    }

    /// Ends a job whose sending process has exited. A stream's buffered data is lost with it, so the stream cannot be
    /// resumed.
    fn lose_sender(&mut self, job: JobKey, text: String) {
        let receive = self.receives.get(&job).filter(|_| job.owner == Owner::Remote);
        let is_stream = receive.is_some_and(|receive| receive.options.has(TreeOptions::STREAM));
        self.close_receiver(job, if is_stream { Outcome::Failed } else { Outcome::Interrupted });
        self.end_receive(job, Outcome::Interrupted, text);
    }

    /// The error message for a job whose peer is silent.
    fn silence(&self, peer: PeerId) -> String {
        if self.lanes_of(peer) > 0 {
            return String::from(
                "the peer is connected but does not respond about this job; see the peer's log",
            );
        }
        self.unreachable_reason(peer)
    }

    /// When bytes were last exchanged with a peer. This postpones job timeouts but not liveness queries, because only a
    /// reply shows that the peer still has the job.
    fn alive(&self, peer: PeerId) -> Time {
        self.peers.get(&peer).map_or(0, |peer| peer.alive)
    }

    /// Whether there is no lane because the peer closed them. It will then reconnect soon, or has restarted and lost
    /// its jobs.
    fn has_left(&self, peer: PeerId) -> bool {
        self.peers.get(&peer).is_some_and(|peer| peer.has_left && peer.lanes_everywhere() == 0)
    }

    pub(super) fn watch_sends(&mut self) {
        let jobs: Vec<JobKey> = self.sends.keys().copied().collect();
        for job in jobs {
            self.give_up_unanswered(job);
            self.expire_signature_requests(job);
            let lanes = self.lanes_of(job.peer);
            let (now, timeout) = (self.now, self.config.timeout);
            let (alive, has_left) = (self.alive(job.peer), self.has_left(job.peer));
            let streams = self.sends.get(&job).map_or(0, |send| send.streams);
            let carrying = self.lanes_for(job.peer, streams);
            let Some(send) = self.sends.get_mut(&job) else { continue };
            send.lanes_most = send.lanes_most.max(carrying);
            let is_running = send.accepted && !has_left;
            if now.saturating_sub(send.last_seen.max(alive)) > job_timeout(timeout, is_running, send.options)
            {
                let text = self.silence(job.peer);
                self.end_send(job, Outcome::Interrupted, text);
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
                sender::Stage::Finals | sender::Stage::Ending if is_sent => JobState::Finishing,
                _ => JobState::Running,
            };
            let (attempt, scanned, counts) = (send.attempt, send.scanned, send.counts);
            self.outputs.push_back(Output::Progress {
                job,
                attempt,
                state,
                scanned,
                lanes: carrying,
                counts,
            });
            if is_query_due {
                self.resync_send(job);
            }
            self.want_lanes_again(job.peer, lanes);
        }
    }

    pub(super) fn watch_receives(&mut self) {
        let jobs: Vec<JobKey> = self.receives.keys().copied().collect();
        for job in jobs {
            let lanes = self.lanes_of(job.peer);
            let (now, timeout) = (self.now, self.config.timeout);
            let (alive, has_left) = (self.alive(job.peer), self.has_left(job.peer));
            let Some(receive) = self.receives.get_mut(&job) else { continue };
            receive.lanes_most = receive.lanes_most.max(lanes);
            // The job is waiting for local storage, not for the peer.
            if receive.stage == receiver::Stage::Opening || receive.can_finish_alone(job) {
                receive.last_seen = now;
            }
            let is_running = receive.stage == receiver::Stage::Running && !has_left;
            if now.saturating_sub(receive.last_seen.max(alive))
                > job_timeout(timeout, is_running, receive.options)
            {
                let (attempt, text) = (receive.attempt, self.silence(job.peer));
                if has_left {
                    self.lose_sender(job, text);
                } else {
                    self.interrupt_receive(job, text);
                }
                // Data that has arrived will not be retransmitted, so this attempt must not be reopened.
                self.remember(job, attempt, Vec::new());
                continue;
            }
            let is_query_due =
                now.saturating_sub(receive.last_seen.max(receive.last_query)) > timeout / QUERIES_PER_TIMEOUT;
            if is_query_due {
                receive.last_query = now;
            }
            let state = match receive.stage {
                receiver::Stage::Requesting | receiver::Stage::Opening => JobState::Connecting,
                receiver::Stage::Running => JobState::Running,
                receiver::Stage::Finishing => JobState::Finishing,
            };
            let (attempt, scanned, counts) = (receive.attempt, receive.end.is_some(), receive.reported(job));
            self.outputs.push_back(Output::Progress { job, attempt, state, scanned, lanes, counts });
            if job.owner == Owner::Local {
                self.want_lanes_again(job.peer, lanes);
            }
            if is_query_due {
                self.resync_receive(job);
            }
        }
    }
}

/// How long a job waits for a silent peer.
fn job_timeout(timeout: Time, is_running: bool, options: TreeOptions) -> Time {
    if is_running && options.has(TreeOptions::STREAM) { timeout.max(STREAM_TIMEOUT) } else { timeout }
}
