//! Exchanges the signature of a baseline that the sender does not have. The sender requests the signature. The receiver
//! computes it from its file, and sends it in small frames as fast as the lanes accept them. Only the drivers interpret
//! its content. The object's chunks wait for it, with a timeout.
use alloc::vec::Vec;

use dwcp_abi::wire::{FrameKind, SignatureRequest};

use super::SendSide;
use crate::invariant::Invariant as _;
use crate::io::{AttemptId, JobKey, Output, Time};
use crate::transfer::context::Context;

/// An unanswered signature request.
#[derive(Debug, Clone, Copy)]
pub(super) struct PendingSignature {
    seed: u64,
    since: Time,
}

impl SendSide {
    /// Requests the signature of a baseline that the driver does not have.
    pub(crate) fn request_signature(&mut self, cx: &mut Context, job: JobKey, object: u64, seed: u64) {
        let since = cx.now;
        let state = self.jobs.get_mut(&job).and_then(|send| send.objects.get_mut(&object));
        if let Some(state) = state {
            state.pending_signature = Some(PendingSignature { seed, since });
            self.send_signature_request(cx, job, object);
        }
    }

    /// Sends or repeats an object's pending signature request.
    pub(super) fn send_signature_request(&mut self, cx: &mut Context, job: JobKey, object: u64) {
        let Some(send) = self.jobs.get(&job).asserted() else { return };
        let pending_signature = send.objects.get(&object).and_then(|state| state.pending_signature);
        if let Some(PendingSignature { seed, .. }) = pending_signature {
            let request = SignatureRequest { object, seed };
            cx.send_frame(AttemptId { job, attempt: send.attempt }, FrameKind::SignatureRequest, &request);
        }
    }

    /// A part of a signature has arrived.
    pub(crate) fn signature_part(&mut self, cx: &mut Context, job: JobKey, object: u64, part: &[u8]) {
        let Some(send) = self.jobs.get_mut(&job) else { return };
        send.last_seen = cx.now;
        if send.objects.get(&object).is_some_and(|state| state.pending_signature.is_some()) {
            cx.outputs.push(Output::OnSignature { job, object, part: part.to_vec() });
        }
    }

    /// Gives up on signature requests that have timed out, and sends their objects without a signature.
    pub(super) fn expire_signature_requests(&mut self, cx: &mut Context, job: JobKey) {
        let (now, timeout) = (cx.now, cx.config.timeout / TIMEOUT_DIVISOR);
        let Some(send) = self.jobs.get(&job) else { return };
        let objects = send.objects.iter().filter(|(_, state)| {
            let read = state.baseline_bytes.clamp(state.size, state.size.saturating_mul(BASELINE_RATIO_MAX));
            let timeout = timeout.saturating_add(read.saturating_mul(READ_NS));
            state
                .pending_signature
                .is_some_and(|pending_signature| now.saturating_sub(pending_signature.since) > timeout)
        });
        let late: Vec<u64> = objects.map(|(&object, _)| object).collect();
        for object in late {
            self.object_prepared(cx, job, object, false);
        }
    }
}

/// The signature timeout is the peer timeout divided by this, plus the time to read the object or the receiver's
/// baseline, which may consist of several files.
const TIMEOUT_DIVISOR: Time = 2;
/// The timeout allows for reading a baseline of at most this multiple of the object's size. With a larger baseline,
/// sending the object is faster than waiting.
const BASELINE_RATIO_MAX: u64 = 8;
/// Assumed read time per byte in nanoseconds: 200 MB/s, like a slow disk.
const READ_NS: Time = 5;
