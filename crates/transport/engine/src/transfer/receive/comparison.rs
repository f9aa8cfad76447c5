//! Answers the sender's requests to compare segments of an object with its baseline. `send::comparison` describes the
//! method. No reply is stored: a repeated request is compared again, except for the segments that are already written.
use alloc::vec::Vec;

use dwcp_abi::wire::{
    COMPARED_SEGMENTS_MAX, CompareReply, CompareRequest, ErrorCode, FrameKind, SEGMENT_BYTES,
    SEGMENT_ENTRY_BYTES,
};
use dwcp_outcome::Cause;

use super::ReceiveSide;
use crate::io::{AttemptId, ComparedSegment, Digest, JobKey, ObjectRange, Output, SegmentRange, SegmentTag};
use crate::transfer::context::Context;
use crate::transfer::outcome::{COMPARE_WINDOW_SEGMENTS, window_share};

/// A request that the driver is working on.
#[derive(Debug)]
pub(super) struct PendingComparison {
    bytes: u64,
    /// The sample of each segment's first page at the sender.
    samples: Vec<u16>,
}

/// A reply that waits for space on a lane.
#[derive(Debug)]
pub(super) struct QueuedReply {
    id: AttemptId,
    object: u64,
    offset: u64,
    present: u128,
    described: u128,
    sums: Vec<u8>,
}

impl ReceiveSide {
    /// Passes a request to the driver. A request beyond the limits is dropped, and the sender repeats it.
    pub(crate) fn compare_requested(&mut self, cx: &mut Context, job: JobKey, request: CompareRequest<'_>) {
        let Some(receive) = self.jobs.get_mut(&job) else { return };
        receive.last_seen = cx.now;
        let pending = receive.objects.values().flat_map(|state| state.comparing.values());
        let window: u64 = pending.map(|pending| window_share(pending.bytes)).sum();
        let CompareRequest { object, offset, seed, entries } = request;
        let start = offset & !CompareRequest::ANCHORED;
        let anchor_bytes = if offset == start { 0 } else { CompareRequest::ANCHOR_BYTES };
        let Some(state) = receive.objects.get_mut(&object) else {
            return self.repeat_failure(cx, job, object);
        };
        let entries = entries.chunks_exact(SEGMENT_ENTRY_BYTES + anchor_bytes);
        let segments_left = state.size.saturating_sub(start).div_ceil(SEGMENT);
        let count_max = segments_left.min(COMPARED_SEGMENTS_MAX as u64);
        let fits = start.is_multiple_of(SEGMENT) && (1..=count_max).contains(&(entries.len() as u64));
        if !fits || !entries.remainder().is_empty() || state.baseline.length == 0 {
            return self.abort(
                cx,
                job,
                Cause::new(
                    ErrorCode::Protocol,
                    "the peer asked for a comparison that does not fit its object",
                ),
            );
        }
        // Repeated requests may be in progress in addition to the sender's window.
        if state.committing || state.comparing.contains_key(&start) || window >= 2 * COMPARE_WINDOW_SEGMENTS {
            return;
        }
        let end = state.size.min(start.saturating_add(entries.len() as u64 * SEGMENT));
        let digest = Digest { object_size: state.size, is_sparse: state.sparse };
        let range = SegmentRange { object, start, end, seed, digest };
        let (mut tags, mut samples) = (Vec::new(), Vec::new());
        let entries = entries.filter_map(<[u8]>::split_first_chunk::<SEGMENT_ENTRY_BYTES>);
        for ((&[hash @ .., low, high], anchor), (offset, length)) in entries.zip(range.segments()) {
            let is_written = state.written.covers(offset, offset + u64::from(length));
            let sample = u16::from_le_bytes([low, high]);
            let anchor = anchor.first_chunk().map(|bytes| (*bytes, sample));
            tags.push((!is_written).then_some(SegmentTag { hash, anchor }));
            samples.push(sample);
        }
        state.comparing.insert(start, PendingComparison { bytes: end - start, samples });
        cx.outputs.push(Output::CompareSegments { job, range, tags });
    }

    /// Records the segments that the driver has copied, and queues the reply.
    pub(crate) fn segments_compared(
        &mut self,
        cx: &mut Context,
        job: JobKey,
        range: SegmentRange,
        result: Result<Vec<ComparedSegment>, Cause>,
    ) {
        let Some(receive) = self.jobs.get(&job) else { return };
        let (id, object) = (AttemptId { job, attempt: receive.attempt }, range.object);
        if receive.objects.get(&object).is_none_or(|state| !state.comparing.contains_key(&range.start)) {
            return;
        }
        let length = range.end - range.start;
        let compared = ObjectRange { job, attempt: id.attempt, object, offset: range.start, length };
        let segments = match result {
            Ok(segments) => segments,
            Err(cause) => return self.write_failed(cx, compared, cause),
        };
        let mut present = 0;
        for (index, ((offset, length), segment)) in range.segments().zip(&segments).enumerate() {
            let part = ObjectRange { offset, length: u64::from(length), ..compared };
            if let ComparedSegment::Copied(hash) = *segment {
                self.chunk_written(cx, part, 0, hash);
            }
            present |= u128::from(self.is_written(part)) << index;
        }
        let state = self.jobs.get_mut(&job).and_then(|receive| receive.objects.get_mut(&object));
        let Some(pending) = state.and_then(|state| state.comparing.remove(&range.start)) else { return };
        let (described, sums) = describe(&segments, &pending.samples, present);
        if self.compare_replies.iter().filter(|reply| reply.id.job.peer == job.peer).count() < REPLIES_MAX {
            self.compare_replies.push_back(QueuedReply {
                id,
                object,
                offset: range.start,
                present,
                described,
                sums,
            });
        }
        self.check_object(cx, job, object);
    }

    /// Sends the queued replies that the lanes accept now.
    pub(crate) fn send_compare_replies(&mut self, cx: &mut Context) {
        self.compare_replies.retain(|reply| {
            let AttemptId { job, attempt } = reply.id;
            if self.jobs.get(&job).is_none_or(|receive| receive.attempt != attempt) {
                return false;
            }
            // The outboxes of other workers' lanes cannot be checked.
            if cx.has_lanes(job.peer) && !cx.has_outbox_space(job.peer) {
                return true;
            }
            let QueuedReply { object, offset, present, described, ref sums, .. } = *reply;
            let (present, described) = (present.to_le_bytes(), described.to_le_bytes());
            cx.send_frame(
                reply.id,
                FrameKind::CompareReply,
                &CompareReply { object, offset, present, described, sums },
            );
            false
        });
    }
}

/// Returns the bitmap and the page sums of the changed segments. A group of segments is left out if no segment and no
/// sample in it is unchanged, because its data has then moved or is new, and the sums would match nothing.
fn describe(segments: &[ComparedSegment], samples: &[u16], present: u128) -> (u128, Vec<u8>) {
    let sums_of = |index: usize| match &segments[index] {
        ComparedSegment::Differs(sums) if present >> index & 1 == 0 => Some(sums),
        ComparedSegment::Differs(_) | ComparedSegment::Copied(_) | ComparedSegment::Skipped => None,
    };
    let is_in_place = |index: usize| {
        present >> index & 1 == 1 || sums_of(index).is_some_and(|sums| sums[0] as u16 == samples[index])
    };
    let (count, mut described, mut bytes) = (segments.len().min(samples.len()), 0, Vec::new());
    let groups = (0..count).step_by(GROUP_SEGMENTS).map(|first| first..count.min(first + GROUP_SEGMENTS));
    for index in groups.filter(|group| group.clone().any(is_in_place)).flatten() {
        if let Some(sums) = sums_of(index) {
            described |= 1 << index;
            bytes.extend(sums.iter().flat_map(|sum| sum.to_le_bytes()));
        }
    }
    (described, bytes)
}

const SEGMENT: u64 = SEGMENT_BYTES as u64;
/// If half of all pages have changed, one group of this size in 256 has no unchanged sample.
const GROUP_SEGMENTS: usize = 8;
/// Replies to one peer that wait for lanes, at up to 15 KiB each.
const REPLIES_MAX: usize = 1024;
