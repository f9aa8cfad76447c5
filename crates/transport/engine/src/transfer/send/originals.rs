//! Proposes a committed object of the job, the *original*, as the baseline of a later one. The proposal is a query for the
//! object's state that names the original, and the receiver's `ObjectOpened` confirms it.
use dwcp_abi::wire::{BaselineRef, ChunkRanges, FrameKind, ObjectOpened};

use super::SendSide;
use crate::invariant::Invariant as _;
use crate::io::{AttemptId, JobKey};
use crate::transfer::context::Context;

impl SendSide {
    pub(crate) fn propose_original(
        &mut self,
        cx: &mut Context,
        job: JobKey,
        object: u64,
        original: BaselineRef,
    ) {
        if let Some(state) = self.jobs.get_mut(&job).and_then(|send| send.objects.get_mut(&object)) {
            state.proposed = Some(original);
            state.baseline_bytes = original.length;
            self.send_proposal(cx, job, object);
        }
    }

    /// Sends or repeats an object's unanswered proposal.
    pub(super) fn send_proposal(&self, cx: &mut Context, job: JobKey, object: u64) {
        let Some(send) = self.jobs.get(&job).asserted() else { return };
        if let Some(baseline) = send.objects.get(&object).and_then(|state| state.proposed) {
            let query = ObjectOpened { object, held: false, chunks: ChunkRanges::NONE, baseline };
            cx.send_frame(AttemptId { job, attempt: send.attempt }, FrameKind::ObjectOpened, &query);
        }
    }
}
