//! Relays the frames of attachments between the lanes and a job's threads, which retransmit and reassemble them.
use dwcp_abi::codec::{CodecError, Encoded as _};
use dwcp_abi::wire::{AttachmentKind, AttachmentMessage, FrameKind};

use super::Engine;
use crate::io::{AttemptId, JobKey, Output};

impl Engine {
    pub(super) fn send_attachment(&mut self, job: JobKey, payload: &[u8]) {
        let attempt = self.send.attempt_of(job).or_else(|| self.receive.attempt_of(job));
        let (Some(attempt), Ok(message)) = (attempt, AttachmentMessage::decode(payload)) else { return };
        if message.kind() == AttachmentKind::Report {
            self.receive.note_report(job);
        }
        let id = AttemptId { job, attempt };
        self.cx.send_frame(id, FrameKind::Attachment, &message);
    }

    pub(super) fn attachment_received(&mut self, job: JobKey, payload: &[u8]) -> Result<(), CodecError> {
        AttachmentMessage::decode(payload)?;
        // A receiver answers no liveness query while it waits for the lists.
        self.send.note_activity(job, self.cx.now);
        self.receive.note_activity(job, self.cx.now);
        self.cx.outputs.push(Output::OnAttachment { job, payload: payload.to_vec() });
        Ok(())
    }
}
