//! Exchanges the signature of a baseline that the sender does not have. The sender requests it, the receiver computes
//! it from its file, and it returns in small frames as fast as the lanes accept them. Only the drivers interpret its
//! content. The object's chunks wait for it, with a timeout.
use alloc::vec::Vec;

use dwcp_abi::wire::{BaselineRef, FrameKind, SIGNATURE_PART_BYTES, Signature, SignatureRequest};

use super::Engine;
use crate::io::{JobKey, LaneId, Output, Time};

/// An unanswered signature request.
#[derive(Debug, Clone, Copy)]
pub(super) struct PendingSignature {
    seed: u64,
    since: Time,
}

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

/// The signature timeout is the peer timeout divided by this, plus the time to read the object or the receiver's
/// baseline, which may consist of several files.
const TIMEOUT_DIVISOR: Time = 2;
/// The baseline counts up to this multiple of the object's size. Beyond that, sending the object is faster than
/// waiting.
const BASELINE_RATIO_MAX: u64 = 8;
/// Assumed read time per byte in nanoseconds: 200 MB/s, like a slow disk.
const READ_NS: Time = 5;
/// Maximum number of times that an object's signature is computed. A lost one may be requested again.
const SIGNED_MAX: u8 = 3;
/// Maximum bytes of signatures that wait for lanes. Beyond that, peers get an empty signature.
const ANSWERS_BYTES_MAX: usize = 32 << 20;
/// A part is queued only on a lane whose outbox holds less than this.
const OUTBOX_BYTES_FREE: usize = 64 << 10;

impl Engine {
    /// Requests the signature of a baseline that the driver does not have.
    pub(super) fn request_signature(&mut self, job: JobKey, object: u64, seed: u64) {
        let since = self.now;
        let state = self.sends.get_mut(&job).and_then(|send| send.objects.get_mut(&object));
        if let Some(state) = state {
            state.question = Some(PendingSignature { seed, since });
            self.send_signature_request(job, object);
        }
    }

    /// Sends or repeats an object's pending signature request.
    pub(super) fn send_signature_request(&mut self, job: JobKey, object: u64) {
        let Some(send) = self.sends.get(&job) else { return };
        let question = send.objects.get(&object).and_then(|state| state.question);
        if let Some(PendingSignature { seed, .. }) = question {
            let request = SignatureRequest { object, seed };
            self.send_frame((job, send.attempt), FrameKind::SignatureRequest, &request);
        }
    }

    /// A part of a signature has arrived.
    pub(super) fn signature_part(&mut self, job: JobKey, object: u64, part: &[u8]) {
        let Some(send) = self.sends.get_mut(&job) else { return };
        send.last_seen = self.now;
        if send.objects.get(&object).is_some_and(|state| state.question.is_some()) {
            self.outputs.push_back(Output::OnSignature { job, object, part: part.to_vec() });
        }
    }

    /// Sends the objects whose signature request has timed out without a signature.
    pub(super) fn expire_signature_requests(&mut self, job: JobKey) {
        let (now, timeout) = (self.now, self.config.timeout / TIMEOUT_DIVISOR);
        let Some(send) = self.sends.get(&job) else { return };
        let objects = send.objects.iter().filter(|(_, state)| {
            let read = state.baseline_bytes.clamp(state.size, state.size.saturating_mul(BASELINE_RATIO_MAX));
            let timeout = timeout.saturating_add(read.saturating_mul(READ_NS));
            state.question.is_some_and(|question| now.saturating_sub(question.since) > timeout)
        });
        let late: Vec<u64> = objects.map(|(&object, _)| object).collect();
        for object in late {
            self.object_prepared(job, object, false);
        }
    }

    /// Handles the sender's request for the signature of an object's baseline.
    pub(super) fn signature_wanted(&mut self, job: JobKey, request: SignatureRequest) {
        let Some(receive) = self.receives.get_mut(&job) else { return };
        receive.last_seen = self.now;
        let SignatureRequest { object, seed } = request;
        let Some(state) = receive.objects.get_mut(&object) else { return };
        if state.signed < SIGNED_MAX && state.baseline.length > 0 && !state.signing {
            state.signed += 1;
            state.signing = true;
            self.outputs.push_back(Output::Sign { job, object, seed });
        }
    }

    /// Queues a computed signature, which is empty if computing it failed.
    pub(super) fn signed(&mut self, job: JobKey, object: u64, mut signature: Vec<u8>) {
        let Some(receive) = self.receives.get_mut(&job) else { return };
        let Some(state) = receive.objects.get_mut(&object) else { return };
        state.signing = false;
        let waiting: usize = self.answers.iter().map(|reply| reply.signature.len()).sum();
        if waiting + signature.len() > ANSWERS_BYTES_MAX {
            signature.clear();
        }
        let (attempt, baseline) = (receive.attempt, state.baseline);
        self.answers.push_back(SignatureReply { job, attempt, object, baseline, signature, sent: 0 });
    }

    /// Sends as much of the queued signatures as the lanes accept now.
    pub(super) fn send_signatures(&mut self) {
        for _ in 0..self.answers.len() {
            let Some(mut reply) = self.answers.pop_front() else { return };
            let current = self.receives.get(&reply.job).map(|receive| receive.attempt);
            if current == Some(reply.attempt) && !self.send_signature(&mut reply) {
                self.answers.push_back(reply);
            }
        }
    }

    /// Returns true once the whole signature is sent.
    fn send_signature(&mut self, reply: &mut SignatureReply) -> bool {
        let peer = reply.job.peer;
        let is_elsewhere = self.peers.get(&peer).is_some_and(|peer| peer.lanes.is_empty());
        while is_elsewhere || self.has_outbox_space(peer) {
            // The outboxes of other workers' lanes cannot be checked, so send only an empty signature through them.
            let end =
                if is_elsewhere { 0 } else { reply.signature.len().min(reply.sent + SIGNATURE_PART_BYTES) };
            let part = Signature {
                object: reply.object,
                baseline: reply.baseline,
                offset: reply.sent as u32,
                total: if is_elsewhere { 0 } else { reply.signature.len() as u32 },
                bytes: reply.signature.get(reply.sent..end).unwrap_or_default(),
            };
            self.send_frame((reply.job, reply.attempt), FrameKind::Signature, &part);
            reply.sent = end;
            if is_elsewhere || end == reply.signature.len() {
                return true;
            }
        }
        false
    }

    fn has_outbox_space(&self, peer: crate::io::PeerId) -> bool {
        let has_outbox_space = |id: &LaneId| {
            self.lane(*id).is_some_and(|lane| {
                !lane.closing && !lane.late && !lane.unresponsive && lane.outbox.len() < OUTBOX_BYTES_FREE
            })
        };
        self.peers.get(&peer).is_some_and(|peer| peer.lanes.iter().any(has_outbox_space))
    }
}
