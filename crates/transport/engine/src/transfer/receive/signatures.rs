//! Answers the sender's request for the signature of a baseline. The signature is sent in small frames, as fast as the
//! lanes accept them.
use alloc::vec::Vec;

use dwcp_abi::wire::{BaselineRef, FrameKind, SIGNATURE_PART_BYTES, Signature, SignatureRequest};

use super::ReceiveSide;
use crate::invariant::Invariant as _;
use crate::io::{AttemptId, JobKey, Output};
use crate::transfer::context::Context;

/// A signature that is being sent to the peer.
#[derive(Debug)]
pub(super) struct SignatureReply {
    job: JobKey,
    attempt: u32,
    object: u64,
    baseline: BaselineRef,
    signature: Vec<u8>,
    sent: usize,
}

impl ReceiveSide {
    /// Handles the sender's request for the signature of an object's baseline.
    pub(crate) fn signature_requested(&mut self, cx: &mut Context, job: JobKey, request: SignatureRequest) {
        let Some(receive) = self.jobs.get_mut(&job) else { return };
        receive.last_seen = cx.now;
        let SignatureRequest { object, seed } = request;
        let Some(state) = receive.objects.get_mut(&object) else {
            return self.repeat_failure(cx, job, object);
        };
        if state.signed < SIGNED_MAX && state.baseline.length > 0 && !state.signing {
            state.signed += 1;
            state.signing = true;
            cx.outputs.push(Output::Sign { job, object, seed });
        }
    }

    /// Queues a computed signature, which is empty if computing it failed.
    pub(crate) fn signed(&mut self, job: JobKey, object: u64, mut signature: Vec<u8>) {
        let Some(receive) = self.jobs.get_mut(&job) else { return };
        let Some(state) = receive.objects.get_mut(&object) else { return };
        state.signing = false;
        let waiting: usize = self.signature_replies.iter().map(|reply| reply.signature.len()).sum();
        if waiting + signature.len() > SIGNATURE_REPLY_BYTES_MAX {
            signature.clear();
        }
        let (attempt, baseline) = (receive.attempt, state.baseline);
        self.signature_replies.push_back(SignatureReply {
            job,
            attempt,
            object,
            baseline,
            signature,
            sent: 0,
        });
    }

    /// Sends as much of the queued signatures as the lanes accept now.
    pub(crate) fn send_signatures(&mut self, cx: &mut Context) {
        for _ in 0..self.signature_replies.len() {
            let Some(mut reply) = self.signature_replies.pop_front().asserted() else { return };
            let current = self.jobs.get(&reply.job).map(|receive| receive.attempt);
            if current == Some(reply.attempt) && !send_signature(cx, &mut reply) {
                self.signature_replies.push_back(reply);
            }
        }
    }
}

/// Returns true once the whole signature is sent.
fn send_signature(cx: &mut Context, reply: &mut SignatureReply) -> bool {
    let peer = reply.job.peer;
    let is_elsewhere = cx.peers.get(peer).is_some_and(|peer| peer.lanes.is_empty());
    while is_elsewhere || cx.has_outbox_space(peer) {
        // The outboxes of other workers' lanes cannot be checked, so send only an empty signature through them.
        let end = if is_elsewhere { 0 } else { reply.signature.len().min(reply.sent + SIGNATURE_PART_BYTES) };
        let part = Signature {
            object: reply.object,
            baseline: reply.baseline,
            offset: reply.sent as u32,
            total: if is_elsewhere { 0 } else { reply.signature.len() as u32 },
            bytes: reply.signature.get(reply.sent..end).unwrap_or_default(),
        };
        cx.send_frame(AttemptId { job: reply.job, attempt: reply.attempt }, FrameKind::Signature, &part);
        reply.sent = end;
        if is_elsewhere || end == reply.signature.len() {
            return true;
        }
    }
    false
}

/// Maximum number of times that an object's signature is computed. A lost one may be requested again.
const SIGNED_MAX: u8 = 3;
/// Maximum bytes of signatures that wait for lanes. Beyond that, peers get an empty signature.
const SIGNATURE_REPLY_BYTES_MAX: usize = 32 << 20;
