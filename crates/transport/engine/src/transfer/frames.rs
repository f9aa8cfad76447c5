//! Dispatches received frames. Lane frames are handled by the receiving worker, and job frames by the job's home
//! worker.

use dwcp_abi::codec::{CodecError, Encoded};
use dwcp_abi::wire::{
    Ack, Close, CompareReply, CompareRequest, ErrorCode, FLAG_URGENT, FetchRequest, FrameHeader, FrameKind,
    JobAbort, JobAccept, JobDone, JobEnd, JobOpen, JobShare, ObjectDone, ObjectEnd, ObjectOpened,
    ObjectPlain, OfferReply, RateGrant, Signature, SignatureRequest, Urgency,
};
use dwcp_outcome::{Cause, list, released};

use super::Engine;
use super::outcome::outcome_of;
use crate::io::{AttemptId, JobKey, LaneId, Output, Owner, WorkerMessage};

impl Engine {
    pub(super) fn handle_frame(&mut self, lane: LaneId, header: FrameHeader, payload: &[u8]) {
        if self.cx.lanes.get_mut(lane).is_none_or(|lane| lane.closing) {
            return;
        }
        self.on_lane_activity(lane);
        let result = match header.kind {
            FrameKind::Ack => {
                Ack::decode(payload).map(|ack| self.send.acknowledged(&mut self.cx, lane, &ack))
            }
            FrameKind::Ping => {
                self.cx.pong(lane, &payload[..payload.len().min(8)]);
                Ok(())
            }
            FrameKind::Pong => {
                self.cx.handle_pong(lane, payload);
                Ok(())
            }
            FrameKind::TaskReturn => {
                self.send.task_returned(&mut self.cx, lane, payload);
                Ok(())
            }
            FrameKind::Close => {
                Close::decode(payload).map(|_| self.cx.close_lane(lane, ErrorCode::Ok, "closed by the peer"))
            }
            // The driver handles this frame.
            FrameKind::Dictionary => Ok(()),
            FrameKind::Chunk | FrameKind::Pack => Err(CodecError::Unknown { field: "small frame", value: 0 }),
            FrameKind::JobOpen
            | FrameKind::JobAccept
            | FrameKind::ObjectOpened
            | FrameKind::SparseOpened
            | FrameKind::CompareRequest
            | FrameKind::CompareReply
            | FrameKind::ObjectEnd
            | FrameKind::ObjectDone
            | FrameKind::ObjectPlain
            | FrameKind::SignatureRequest
            | FrameKind::Signature
            | FrameKind::OfferReply
            | FrameKind::JobEnd
            | FrameKind::JobDone
            | FrameKind::JobAbort
            | FrameKind::JobShare
            | FrameKind::Urgency
            | FrameKind::RateGrant
            | FrameKind::Attachment
            | FrameKind::Fetch => {
                if let Some(job) = self.cx.lanes.key_of(lane, &header) {
                    if self.cx.config.is_home(job) {
                        self.job_frame(job, header, payload);
                    } else {
                        let message = WorkerMessage::Frame { job, header, payload: payload.to_vec() };
                        self.forwarded_bytes += message.frame_of().map_or(0, |(_, bytes)| bytes);
                        self.cx.outputs.send_home(job, message);
                    }
                }
                Ok(())
            }
        };
        if result.is_err() {
            self.cx.close_lane(lane, ErrorCode::Protocol, "sent a malformed frame");
        }
    }

    /// Handles a job frame on the job's home worker. A malformed frame aborts the job, since the peer is incompatible.
    pub(super) fn job_frame(&mut self, job: JobKey, header: FrameHeader, payload: &[u8]) {
        let opens = matches!(header.kind, FrameKind::JobOpen | FrameKind::Fetch);
        if !opens && !self.is_current(job, &header) {
            return;
        }
        if opens && job.owner == Owner::Remote {
            self.cx.jobs.set_urgent(job, header.flags & FLAG_URGENT != 0);
        }
        if self.try_job_frame(job, header.kind, payload).is_err() {
            let text = "the peer sent a malformed frame for this job; compare the versions of both nodes";
            if self.cx.jobs.contains(job) {
                self.stop(job, Cause::new(ErrorCode::Protocol, text));
            } else if let Ok(attempt) = u32::try_from(header.sequence) {
                // A newer version may request an option that this version does not know.
                self.receive.refuse_job(
                    &mut self.cx,
                    AttemptId { job, attempt },
                    Cause::new(ErrorCode::Protocol, UNKNOWN),
                );
            }
        }
    }

    /// Whether a frame belongs to the current attempt; frames of a previous attempt may arrive late. A frame for an
    /// unknown job gets a reply, so that the peer does not wait.
    fn is_current(&mut self, job: JobKey, header: &FrameHeader) -> bool {
        let Ok(attempt) = u32::try_from(header.sequence) else { return false };
        let current = self.send.attempt_of(job).or_else(|| self.receive.attempt_of(job));
        // A part of an attachment, an urgency or a grant can overtake the frame that opens its job, and is repeated.
        let needs_no_reply = matches!(
            header.kind,
            FrameKind::JobAbort
                | FrameKind::JobDone
                | FrameKind::Attachment
                | FrameKind::Urgency
                | FrameKind::RateGrant
        );
        if current.is_none() && !needs_no_reply {
            self.cx.reply_to_unknown(job, attempt);
        }
        current == Some(attempt)
    }

    fn try_job_frame(&mut self, job: JobKey, kind: FrameKind, payload: &[u8]) -> Result<(), CodecError> {
        let Self { cx, send, receive, .. } = self;
        match kind {
            FrameKind::JobOpen => receive.job_open(cx, job, JobOpen::decode(payload)?),
            FrameKind::JobAccept => {
                let accept = JobAccept::decode(payload)?;
                if send.contains(job) {
                    send.job_accepted(cx, job, accept);
                } else {
                    receive.job_accepted(cx, job, accept);
                }
            }
            FrameKind::ObjectOpened => {
                let opened = ObjectOpened::decode(payload)?;
                if send.contains(job) {
                    send.object_opened(cx, job, opened);
                } else {
                    receive.object_queried(cx, job, opened);
                }
            }
            FrameKind::SparseOpened => send.sparse_opened(cx, job, ObjectOpened::decode(payload)?),
            FrameKind::CompareRequest => receive.compare_requested(cx, job, CompareRequest::decode(payload)?),
            FrameKind::CompareReply => send.compare_answered(cx, job, CompareReply::decode(payload)?),
            FrameKind::ObjectEnd => receive.object_ended(cx, job, ObjectEnd::decode(payload)?),
            FrameKind::ObjectDone => {
                let done = ObjectDone::decode(payload)?;
                if send.contains(job) {
                    send.object_done(cx, job, done);
                } else {
                    receive.object_abandoned(cx, job, done);
                }
            }
            FrameKind::ObjectPlain => send.object_plain(cx, job, ObjectPlain::decode(payload)?),
            FrameKind::SignatureRequest => {
                receive.signature_requested(cx, job, SignatureRequest::decode(payload)?)
            }
            FrameKind::Signature => {
                let object = Signature::decode(payload)?.object;
                send.signature_part(cx, job, object, payload);
            }
            FrameKind::OfferReply => {
                let reply = OfferReply::decode(payload)?;
                if send.contains(job) {
                    send.offer_answered(cx, job, &reply);
                } else {
                    receive.offer_queried(cx, job, reply.offer_id);
                }
            }
            FrameKind::Attachment => self.attachment_received(job, payload)?,
            FrameKind::JobEnd => receive.job_ended(cx, job, JobEnd::decode(payload)?),
            FrameKind::JobDone => send.job_done(cx, job, JobDone::decode(payload)?),
            FrameKind::JobAbort => self.job_aborted(job, JobAbort::decode(payload)?),
            // The owner of a fetch decides its share.
            FrameKind::JobShare if job.owner == Owner::Remote => {
                let share = JobShare::decode(payload)?;
                send.set_share(cx, job, share);
            }
            FrameKind::Urgency if job.owner == Owner::Remote => {
                cx.outputs.push(Output::OnUrgency { job, urgency: Urgency::decode(payload)? });
            }
            FrameKind::RateGrant if job.owner == Owner::Local => {
                cx.outputs.push(Output::OnGrant { job, grant: RateGrant::decode(payload)? });
            }
            FrameKind::Fetch => {
                let fetch = FetchRequest::decode(payload)?;
                send.serve_fetch(cx, job, fetch);
            }
            FrameKind::Chunk
            | FrameKind::Pack
            | FrameKind::Ack
            | FrameKind::Ping
            | FrameKind::Pong
            | FrameKind::TaskReturn
            | FrameKind::JobShare
            | FrameKind::Urgency
            | FrameKind::RateGrant
            | FrameKind::Dictionary
            | FrameKind::Close => {
                return Err(CodecError::Unknown { field: "job frame", value: kind as u64 });
            }
        }
        Ok(())
    }

    fn job_aborted(&mut self, job: JobKey, abort: JobAbort<'_>) {
        let causes = list::decode(abort.text, released::Origin::Code(abort.code));
        let outcome = outcome_of(abort.code);
        if self.send.contains(job) {
            self.send.end(&mut self.cx, job, outcome, causes);
        } else {
            self.receive.sender_aborted(&mut self.cx, job, outcome, causes);
        }
    }

    /// Aborts a job in either direction, and notifies the peer.
    pub(super) fn stop(&mut self, job: JobKey, cause: Cause) {
        if self.send.contains(job) {
            self.send.abort(&mut self.cx, job, cause);
        } else {
            self.receive.abort(&mut self.cx, job, cause);
        }
    }

    pub(super) fn task_header(&mut self, id: LaneId, header: FrameHeader) {
        if self.cx.admit_task(id, &header) {
            self.on_lane_activity(id);
            self.receive.request_buffer(&mut self.cx, id, &header);
        }
    }
}

/// The reason for refusing a job whose opening frame cannot be decoded.
const UNKNOWN: &str =
    "the other node does not support an option of this job; compare the versions of both nodes";
