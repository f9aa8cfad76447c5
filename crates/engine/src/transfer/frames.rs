//! Dispatches received frames. Lane frames are handled by the receiving worker, and job frames by the job's home
//! worker.
use dwcp_abi::codec::{CodecError, Encoded};
use dwcp_abi::wire::{
    Ack, Close, Code, FLAG_OWNER, FLAG_URGENT, FetchRequest, FrameHeader, FrameKind, JobAbort, JobAccept,
    JobDone, JobEnd, JobOpen, JobShare, ObjectDone, ObjectEnd, ObjectOpened, ObjectPlain, OfferReply,
    Signature, SignatureRequest,
};

use alloc::string::String;

use super::Engine;
use super::receiver::outcome_of;
use crate::io::{JobKey, LaneId, Owner, WorkerMessage};

impl Engine {
    pub(super) fn frame(&mut self, lane: LaneId, header: FrameHeader, payload: &[u8]) {
        if self.lane_mut(lane).is_none_or(|lane| lane.closing) {
            return;
        }
        self.on_lane_activity(lane);
        let result = match header.kind {
            FrameKind::Ack => Ack::decode(payload).map(|ack| self.acknowledged(lane, &ack)),
            FrameKind::Ping => {
                self.pong(lane, &payload[..payload.len().min(8)]);
                Ok(())
            }
            FrameKind::Pong => {
                self.handle_pong(lane, payload);
                Ok(())
            }
            FrameKind::TaskBack => {
                self.task_back(lane, payload);
                Ok(())
            }
            FrameKind::Close => {
                Close::decode(payload).map(|_| self.close_lane(lane, Code::Ok, "closed by the peer"))
            }
            // The driver handles this frame.
            FrameKind::Dictionary => Ok(()),
            FrameKind::Chunk | FrameKind::Pack => Err(CodecError::Unknown { field: "small frame", value: 0 }),
            FrameKind::JobOpen
            | FrameKind::JobAccept
            | FrameKind::ObjectOpened
            | FrameKind::ObjectEnd
            | FrameKind::ObjectDone
            | FrameKind::ObjectPlain
            | FrameKind::SignatureRequest
            | FrameKind::Signature
            | FrameKind::Wanted
            | FrameKind::JobEnd
            | FrameKind::JobDone
            | FrameKind::JobAbort
            | FrameKind::JobShare
            | FrameKind::Fetch => {
                if let Some(job) = self.key_of(lane, &header) {
                    if self.is_home(job) {
                        self.job_frame(job, header, payload);
                    } else {
                        let tell = WorkerMessage::Frame { job, header, payload: payload.to_vec() };
                        self.forwarded_bytes += tell.frame_of().map_or(0, |(_, bytes)| bytes);
                        self.tell(self.home(job), tell);
                    }
                }
                Ok(())
            }
        };
        if result.is_err() {
            self.close_lane(lane, Code::Protocol, "sent a malformed frame");
        }
    }

    /// The job that a frame received on `lane` belongs to.
    pub(super) fn key_of(&self, lane: LaneId, header: &FrameHeader) -> Option<JobKey> {
        let peer = self.lanes.get(lane.0 as usize)?.as_ref()?.peer;
        let owner = if header.flags & FLAG_OWNER != 0 { Owner::Remote } else { Owner::Local };
        Some(JobKey { peer, owner, id: header.job })
    }

    /// Handles a job frame on the job's home worker. A malformed frame aborts the job, since the peer is incompatible.
    pub(super) fn job_frame(&mut self, job: JobKey, header: FrameHeader, payload: &[u8]) {
        let opens = matches!(header.kind, FrameKind::JobOpen | FrameKind::Fetch);
        if !opens && !self.is_current(job, &header) {
            return;
        }
        if opens && job.owner == Owner::Remote {
            self.set_urgent(job, header.flags & FLAG_URGENT != 0);
        }
        if self.try_job_frame(job, header.kind, payload).is_err() {
            let text = "the peer sent a malformed frame for this job; compare the versions of both nodes";
            if self.sends.contains_key(&job) {
                self.abort_send(job, Code::Protocol, text);
            } else if self.receives.contains_key(&job) {
                self.abort_receive(job, Code::Protocol, text);
            } else if let Ok(attempt) = u32::try_from(header.sequence) {
                // A newer version may request an option that this version does not know.
                self.refuse_job((job, attempt), Code::Protocol, UNKNOWN);
            }
        }
    }

    /// Whether a frame belongs to the current attempt; frames of a previous attempt may arrive late. A frame for an
    /// unknown job gets a reply, so that the peer does not wait.
    fn is_current(&mut self, job: JobKey, header: &FrameHeader) -> bool {
        let Ok(attempt) = u32::try_from(header.sequence) else { return false };
        let send = self.sends.get(&job).map(|send| send.attempt);
        let current = send.or_else(|| self.receives.get(&job).map(|receive| receive.attempt));
        let is_final = matches!(header.kind, FrameKind::JobAbort | FrameKind::JobDone);
        if current.is_none() && !is_final {
            self.answer_unknown(job, attempt);
        }
        current == Some(attempt)
    }

    fn try_job_frame(&mut self, job: JobKey, kind: FrameKind, payload: &[u8]) -> Result<(), CodecError> {
        match kind {
            FrameKind::JobOpen => self.job_open(job, JobOpen::decode(payload)?),
            FrameKind::JobAccept => {
                let accept = JobAccept::decode(payload)?;
                if self.sends.contains_key(&job) {
                    self.job_accepted(job, accept);
                } else {
                    self.receive_accepted(job, accept);
                }
            }
            FrameKind::ObjectOpened => {
                let opened = ObjectOpened::decode(payload)?;
                if self.sends.contains_key(&job) {
                    self.object_opened(job, opened);
                } else {
                    self.object_queried(job, opened);
                }
            }
            FrameKind::ObjectEnd => self.object_ended(job, ObjectEnd::decode(payload)?),
            FrameKind::ObjectDone => {
                let done = ObjectDone::decode(payload)?;
                if self.sends.contains_key(&job) {
                    self.object_done(job, done);
                } else {
                    self.object_given_up(job, done);
                }
            }
            FrameKind::ObjectPlain => self.object_plain(job, ObjectPlain::decode(payload)?),
            FrameKind::SignatureRequest => self.signature_wanted(job, SignatureRequest::decode(payload)?),
            FrameKind::Signature => {
                let object = Signature::decode(payload)?.object;
                self.signature_part(job, object, payload);
            }
            FrameKind::Wanted => self.handle_wanted(job, &OfferReply::decode(payload)?),
            FrameKind::JobEnd => self.job_ended(job, JobEnd::decode(payload)?),
            FrameKind::JobDone => self.job_done(job, JobDone::decode(payload)?),
            FrameKind::JobAbort => self.job_aborted(job, JobAbort::decode(payload)?),
            // The owner of a fetch decides its share.
            FrameKind::JobShare if job.owner == Owner::Remote => {
                let share = JobShare::decode(payload)?;
                if self.sends.contains_key(&job) {
                    self.set_share(job, share);
                }
            }
            FrameKind::Fetch => {
                let fetch = FetchRequest::decode(payload)?;
                self.serve_fetch(job, fetch);
            }
            FrameKind::Chunk
            | FrameKind::Pack
            | FrameKind::Ack
            | FrameKind::Ping
            | FrameKind::Pong
            | FrameKind::TaskBack
            | FrameKind::JobShare
            | FrameKind::Dictionary
            | FrameKind::Close => {
                return Err(CodecError::Unknown { field: "job frame", value: kind as u64 });
            }
        }
        Ok(())
    }

    fn job_aborted(&mut self, job: JobKey, abort: JobAbort<'_>) {
        let text = String::from_utf8_lossy(abort.text);
        let outcome = outcome_of(abort.code);
        if self.sends.contains_key(&job) {
            self.end_send(job, outcome, text.into_owned());
        } else if self.receives.get(&job).is_some_and(|receive| !receive.can_finish_alone(job)) {
            self.close_receiver(job, outcome);
            self.end_receive(job, outcome, text.into_owned());
        }
    }

    /// Aborts a job on the operator's request.
    pub(super) fn stop(&mut self, job: JobKey, code: Code, text: &str) {
        if self.sends.contains_key(&job) {
            self.abort_send(job, code, text);
        } else if self.receives.contains_key(&job) {
            self.abort_receive(job, code, text);
        }
    }
}

/// The reason for refusing a job whose opening frame cannot be decoded.
const UNKNOWN: &str =
    "the other node does not support an option of this job; compare the versions of both nodes";
