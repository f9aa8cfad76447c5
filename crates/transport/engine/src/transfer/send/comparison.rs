//! Compares an object with the receiver's baseline at equal offsets. Disk images and databases change in place, and logs
//! only grow, so this finds their changed pages with one read of each file.
//!
//! The driver hashes a batch of segments, and the sender sends a short tag for each. The receiver copies the segments
//! that have the same tag into its target, and replies with the page sums of the others. Those are then sent as deltas
//! that copy their unchanged pages. A segment's hash is its node in the object's digest, so an unchanged segment is not
//! read again. Batches form a sliding window, which overlaps the work of both nodes and bounds their memory.
//!
//! A segment that has almost no unchanged page may hold moved data. Such *unmatched* ranges wait until the comparison
//! ends, and are then looked up in the baseline's signature (`signatures`) if they are large enough. On a slow path, the
//! changed pages of a smaller object wait too, because its signature finds edits that are shorter than a page.
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use dwcp_abi::wire::{
    BaselineHint, BaselineRef, COMPARED_SEGMENTS_MAX, CompareReply, CompareRequest, ErrorCode,
    FRAME_HEADER_BYTES, FrameKind, PAGE_BYTES, SEGMENT_BYTES, SEGMENT_ENTRY_BYTES, SEGMENT_SUMS_BYTES,
};

use super::SendSide;
use super::job::SendJob;
use super::object::{End, cut};
use crate::invariant::Invariant as _;
use crate::io::{
    AttemptId, Digest, Extent, JobKey, ObjectRange, Output, SegmentHashes, SegmentRange, SegmentTag, Source,
    Time, UnchangedPages,
};
use crate::transfer::context::Context;
use crate::transfer::outcome::{COMPARE_WINDOW_SEGMENTS, window_share};

/// The state of one object's comparison.
#[derive(Debug)]
pub(super) struct Comparison {
    seed: u64,
    baseline: BaselineRef,
    /// The parts that are not in a batch yet, including holes.
    remaining: VecDeque<Extent>,
    /// Unanswered batches by offset.
    batches: BTreeMap<u64, Batch>,
    unmatched: Vec<Extent>,
    /// The segments with changed pages, if they wait for the end of the comparison.
    edited: Option<Vec<Extent>>,
    /// The size of the changed pages in `edited`.
    edited_bytes: u64,
    /// The number of consecutive batches in which no data matched.
    misses: u32,
}

#[derive(Debug)]
struct Batch {
    extent: Extent,
    /// The range before the batch that is assumed to be unmatched if the batch is.
    skipped: Option<Extent>,
    /// Empty until the driver has hashed the segments.
    hashes: Vec<SegmentHashes>,
    sent: Time,
    may_be_lost: bool,
    /// The receiver may look for the segments at other offsets.
    may_shift: bool,
}

/// What the receiver's reply says about one segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Match {
    Present,
    /// The bitmap of its unchanged pages.
    Pages(u32),
    None,
}

impl SendSide {
    /// Starts comparing the parts of an object that wait for its baseline.
    pub(crate) fn start_comparison(
        &mut self,
        cx: &Context,
        job: JobKey,
        object: u64,
        seed: u64,
        baseline: BaselineRef,
    ) {
        let Some(send) = self.jobs.get_mut(&job) else { return };
        if send.objects.get(&object).is_none_or(|state| matches!(state.end, Some(End::Abandoned(_)))) {
            return;
        }
        let may_refine = baseline.length < REFINED_BYTES_MAX
            && baseline.hint() != Some(BaselineHint::InPlace)
            && !cx.peers.is_faster_than_signing(job.peer);
        send.comparisons.entry(object).or_insert_with(|| Comparison::new(seed, baseline, may_refine));
    }

    /// Fills the windows of all jobs, repeats requests that may be lost, and ends complete comparisons.
    pub(crate) fn advance_comparisons(&mut self, cx: &mut Context) {
        // This runs after every batch of inputs. The list is normally empty, and then needs no allocation.
        let comparing = self.jobs.iter().filter(|(_, send)| !send.comparisons.is_empty());
        let jobs: Vec<JobKey> = comparing.map(|(&job, _)| job).collect();
        for job in jobs {
            let Some(send) = self.jobs.get_mut(&job).asserted() else { continue };
            let queued = send.work.extents.len();
            fill_window(cx, job, send);
            repeat_requests(cx, AttemptId { job, attempt: send.attempt }, send);
            let has_new_work = send.work.extents.len() > queued;
            let complete = send.comparisons.extract_if(.., |_, comparison| comparison.is_complete());
            for (object, comparison) in complete.collect::<Vec<_>>() {
                self.end_comparison(cx, job, object, comparison);
            }
            if has_new_work {
                self.schedule(cx, job);
                self.announce_work(cx, job);
            }
        }
    }

    /// The driver has hashed a batch, so its request can be sent.
    pub(crate) fn segments_hashed(
        &mut self,
        cx: &mut Context,
        job: JobKey,
        range: SegmentRange,
        result: Result<Vec<SegmentHashes>, ErrorCode>,
    ) {
        let Some(send) = self.jobs.get_mut(&job) else { return };
        let comparison = send.comparisons.get_mut(&range.object);
        let Some(batch) = comparison.and_then(|comparison| comparison.batches.get_mut(&range.start)) else {
            return;
        };
        match result {
            Ok(hashes) => {
                batch.hashes = hashes;
                send.counts.bytes_wire +=
                    batch.send(cx, AttemptId { job, attempt: send.attempt }, range.seed);
            }
            Err(code) => self.abandon_object(cx, job, range.object, code.into()),
        }
    }

    /// Handles the receiver's reply: counts the segments that it has, and queues the changed ones.
    pub(crate) fn compare_answered(&mut self, cx: &mut Context, job: JobKey, reply: CompareReply<'_>) {
        let Some(send) = self.jobs.get_mut(&job) else { return };
        send.last_seen = cx.now;
        let Some(comparison) = send.comparisons.get_mut(&reply.object) else { return };
        if comparison.batches.get(&reply.offset).is_none_or(|batch| batch.hashes.is_empty()) {
            return;
        }
        let Some(batch) = comparison.batches.remove(&reply.offset).asserted() else { return };
        let matches = batch.matches(&reply, comparison.baseline.length);
        let pages = comparison.apply(&batch, &matches, &mut send.work.extents);
        if !pages.is_empty() {
            cx.outputs.push(Output::CopyPages { file: batch.extent.file, pages });
        }
        let (attempt, object) = (send.attempt, reply.object);
        for ((segment, hashes), _) in
            batch.segments().zip(&matches).filter(|(_, found)| **found == Match::Present)
        {
            let length = segment.end - segment.start;
            let part = ObjectRange { job, attempt, object, offset: segment.start, length };
            self.part_done(cx, part, 0);
            self.part_read(cx, part, Ok(hashes.leaf));
        }
        if self.jobs.get(&job).is_some_and(|send| !send.work.is_empty()) {
            self.schedule(cx, job);
            self.announce_work(cx, job);
        }
    }

    /// Queues the unmatched ranges, after a search for moved data if that can save more than it costs.
    fn end_comparison(&mut self, cx: &mut Context, job: JobKey, object: u64, comparison: Comparison) {
        let Some(state) = self.jobs.get_mut(&job).and_then(|send| send.objects.get_mut(&object)).asserted()
        else {
            return;
        };
        let is_worthwhile = comparison.is_worth_a_signature(state.size, state.sparse);
        let Comparison { baseline, mut unmatched, edited, .. } = comparison;
        unmatched.extend(edited.into_iter().flatten());
        unmatched.sort_unstable_by_key(|extent| extent.start);
        for extent in unmatched {
            // A returned part may have merged with its neighbours. Its hash is already in the digest, so no slice may
            // span both.
            let parts = cut(extent.start, extent.end, &state.read).into_iter();
            state.waiting.extend(parts.map(|(start, end, _)| Extent { start, end, ..extent }));
        }
        if is_worthwhile {
            return cx.outputs.push(Output::Prepare { job, object, file: state.file, baseline });
        }
        self.object_prepared(cx, job, object, false);
    }
}

/// Starts batches, lowest object first, until the job's window is full or its lanes have a backlog.
fn fill_window(cx: &mut Context, job: JobKey, send: &mut SendJob) {
    let batches = send.comparisons.values().flat_map(|comparison| comparison.batches.values());
    let share = |batch: &Batch| window_share(batch.extent.end - batch.extent.start);
    let mut hashing: u64 = batches.clone().filter(|batch| batch.hashes.is_empty()).map(share).sum();
    let mut window: u64 = batches.map(share).sum();
    // The tasks may belong to other jobs, so they must not stop a job that has nothing in progress.
    let is_idle = window == 0 && send.work.is_empty();
    let tasks = if is_idle { 0 } else { cx.tasks.len() * usize::from(cx.config.workers) };
    let queue = &mut send.work.extents;
    for (&object, comparison) in &mut send.comparisons {
        let Some(state) = send.objects.get_mut(&object).asserted() else { continue };
        comparison
            .remaining
            .extend(state.waiting.drain(..).map(|extent| Extent { speculative: false, ..extent }));
        while hashing < HASHING_SEGMENTS_MAX
            && window < COMPARE_WINDOW_SEGMENTS
            && queue.len() < QUEUED_EXTENTS_MAX
            && tasks < TASKS_MAX
            && let Some(extent) = comparison.remaining.pop_front()
        {
            if let Some(range) = comparison.start_batch(extent, queue) {
                hashing += window_share(range.end - range.start);
                window += window_share(range.end - range.start);
                cx.outputs.push(Output::HashSegments { job, range });
            }
        }
    }
}

fn repeat_requests(cx: &mut Context, id: AttemptId, send: &mut SendJob) {
    for Comparison { seed, batches, .. } in send.comparisons.values_mut() {
        for batch in batches.values_mut() {
            if batch.may_be_lost && cx.now - batch.sent >= REPEAT_AFTER {
                send.counts.bytes_wire += batch.send(cx, id, *seed);
            }
        }
    }
}

impl Comparison {
    fn new(seed: u64, baseline: BaselineRef, may_refine: bool) -> Self {
        Self {
            seed,
            baseline,
            remaining: VecDeque::new(),
            batches: BTreeMap::new(),
            unmatched: Vec::new(),
            edited: may_refine.then(Vec::new),
            edited_bytes: 0,
            misses: 0,
        }
    }

    /// Marks the requests in flight for retransmission, unless their replies arrive soon.
    pub(super) fn suspect_loss(&mut self) {
        self.batches.values_mut().for_each(|batch| batch.may_be_lost = !batch.hashes.is_empty());
    }

    fn is_complete(&self) -> bool {
        self.remaining.is_empty() && self.batches.is_empty()
    }

    /// Whether the baseline's signature is likely to save more than it costs, for an object of `size` bytes.
    fn is_worth_a_signature(&self, size: u64, is_sparse: bool) -> bool {
        let length = self.baseline.length;
        let unmatched_below = |end: u64| -> u64 {
            self.unmatched.iter().map(|extent| extent.end.min(end).saturating_sub(extent.start)).sum()
        };
        let mut bytes = unmatched_below(size);
        // If the old content has stayed in place, the rest was appended, and seldom repeats it.
        let is_in_place = unmatched_below(length / PAGE * PAGE) == 0;
        if is_in_place && bytes < length / APPENDED_DIVISOR {
            bytes = 0;
        }
        bytes += self.edited_bytes;
        let divisor = if is_sparse { SPARSE_SEARCH_DIVISOR } else { SEARCH_DIVISOR };
        let cost = SEARCHED_BYTES_MIN.min(length / SIGNATURE_DIVISOR).max(size.max(length) / divisor);
        bytes > PAGE && bytes >= cost && self.baseline.hint() != Some(BaselineHint::InPlace)
    }

    /// Makes a batch of the start of an extent, and puts the rest back. Returns `None` if the extent cannot be
    /// compared; it is then queued or unmatched.
    fn start_batch(&mut self, mut extent: Extent, queue: &mut VecDeque<Extent>) -> Option<SegmentRange> {
        let is_aligned = extent.start.is_multiple_of(SEGMENT)
            && (extent.end.is_multiple_of(SEGMENT) || extent.end == extent.size);
        if extent.source == Source::Hole || !is_aligned {
            queue.push_back(extent);
            return None;
        }
        let length = self.baseline.length;
        // The segment in which a shorter baseline ends is compared too, if the baseline has a whole page of it.
        let shared = if length >= extent.size { extent.size } else { length / PAGE * PAGE };
        let common = extent.end.min(shared.next_multiple_of(SEGMENT));
        if extent.start >= common {
            self.add_unmatched(extent, queue);
            return None;
        }
        // The data is new or has moved far, so only samples are compared until one of them matches.
        let spare = (common - extent.start).saturating_sub(BATCH_BYTES) / SEGMENT * SEGMENT;
        let skip = if self.misses >= MISSES_BEFORE_SKIPPING { spare.min(SKIPPED_BYTES) } else { 0 };
        let skipped = (skip > 0).then_some(Extent { end: extent.start + skip, ..extent });
        extent.start += skip;
        let end = common.min(extent.start + BATCH_BYTES);
        if end < extent.end {
            self.remaining.push_front(Extent { start: end, ..extent });
        }
        let Extent { object, start, size, sparse, .. } = extent;
        let extent = Extent { end, ..extent };
        if self.batches.contains_key(&start) {
            // A hedged part was returned twice.
            queue.extend(skipped.into_iter().chain([extent]));
            return None;
        }
        let may_shift = self.baseline.hint() != Some(BaselineHint::InPlace);
        self.batches.insert(
            start,
            Batch { extent, skipped, hashes: Vec::new(), sent: 0, may_be_lost: false, may_shift },
        );
        let digest = Digest { object_size: size, is_sparse: sparse };
        Some(SegmentRange { object, start, end, seed: self.seed, digest })
    }

    /// Queues the changed segments of an answered batch, and returns their unchanged pages.
    fn apply(
        &mut self,
        batch: &Batch,
        matches: &[Match],
        queue: &mut VecDeque<Extent>,
    ) -> Vec<UnchangedPages> {
        // Zeros are equal at any offset, so they do not show that data has stayed in place.
        let has_data = |hashes: &SegmentHashes| hashes.pages.iter().any(|&sum| sum != 0);
        let is_hit =
            batch.hashes.iter().zip(matches).any(|(hashes, &found)| found != Match::None && has_data(hashes));
        let is_miss = !is_hit && matches.contains(&Match::None);
        self.misses = if is_hit { 0 } else { self.misses.saturating_add(u32::from(is_miss)) };
        match batch.skipped {
            Some(skipped) if is_miss => self.add_unmatched(skipped, queue),
            Some(skipped) => self.remaining.push_front(skipped),
            None => {}
        }
        let mut pages = Vec::new();
        for ((segment, _), &found) in batch.segments().zip(matches) {
            match found {
                Match::Present => {}
                Match::Pages(bitmap) => {
                    pages.push(UnchangedPages { offset: segment.start, bitmap });
                    self.add_edited(Extent { whole: true, ..segment }, bitmap, queue);
                }
                Match::None => self.add_unmatched(segment, queue),
            }
        }
        pages
    }

    fn add_edited(&mut self, segment: Extent, unchanged: u32, queue: &mut VecDeque<Extent>) {
        let Some(edited) = &mut self.edited else { return queue.push_back(segment) };
        let changed = !unchanged & first_pages(self.baseline.length.min(segment.end) - segment.start);
        self.edited_bytes += u64::from(changed.count_ones()) * PAGE;
        edited.push(segment);
    }

    fn add_unmatched(&mut self, extent: Extent, queue: &mut VecDeque<Extent>) {
        let is_full = self.unmatched.len() >= UNMATCHED_MAX;
        match self.unmatched.last_mut() {
            Some(last) if last.end == extent.start => last.end = extent.end,
            _ if is_full => queue.push_back(extent),
            _ => self.unmatched.push(extent),
        }
    }
}

impl Batch {
    fn segments(&self) -> impl Iterator<Item = (Extent, &SegmentHashes)> {
        let extent = self.extent;
        let segment = move |start: u64| Extent { start, end: extent.end.min(start + SEGMENT), ..extent };
        (extent.start..extent.end).step_by(SEGMENT_BYTES as usize).map(segment).zip(&self.hashes)
    }

    /// Sends the batch's request, and returns its approximate size on the wire.
    fn send(&mut self, cx: &mut Context, id: AttemptId, seed: u64) -> u64 {
        (self.sent, self.may_be_lost) = (cx.now, false);
        let mut entries = Vec::with_capacity(self.hashes.len() * SEGMENT_ENTRY_BYTES);
        for SegmentHashes { leaf, pages, anchor } in &self.hashes {
            entries.extend(SegmentTag::new(leaf, seed).hash);
            entries.extend((pages[0] as u16).to_le_bytes());
            if self.may_shift {
                entries.extend(anchor);
            }
        }
        let Extent { object, start, .. } = self.extent;
        let offset = if self.may_shift { start | CompareRequest::ANCHORED } else { start };
        cx.send_frame(
            id,
            FrameKind::CompareRequest,
            &CompareRequest { object, offset, seed, entries: &entries },
        );
        (FRAME_HEADER_BYTES + entries.len()) as u64
    }

    fn matches(&self, reply: &CompareReply<'_>, baseline_bytes: u64) -> Vec<Match> {
        let (present, described) = (u128::from_le_bytes(reply.present), u128::from_le_bytes(reply.described));
        let mut sums = reply.sums.as_chunks::<SEGMENT_SUMS_BYTES>().0.iter();
        let match_of = |(index, (segment, own)): (usize, (Extent, &SegmentHashes))| {
            let sums = if described >> index & 1 == 1 { sums.next() } else { None };
            if present >> index & 1 == 1 {
                Match::Present
            } else if segment.end <= baseline_bytes {
                match_pages(own, sums, u32::MAX)
            } else if sums.is_some() {
                // The receiver has padded the end of its baseline with zeros, which cannot be copied.
                match_pages(own, sums, first_pages(baseline_bytes - segment.start))
            } else {
                Match::None
            }
        };
        self.segments().enumerate().map(match_of).collect()
    }
}

/// The bitmap of the whole pages in the first `bytes` of a segment.
fn first_pages(bytes: u64) -> u32 {
    ((1_u64 << (bytes.min(SEGMENT) / PAGE)) - 1) as u32
}

/// A segment counts as changed in place if a quarter of its pages with data are unchanged. A segment with very little
/// data is too small to be found elsewhere. Only the pages in the bitmap `compared` count.
fn match_pages(own: &SegmentHashes, sums: Option<&[u8; SEGMENT_SUMS_BYTES]>, compared: u32) -> Match {
    let (mut bitmap, mut with_data) = (0u32, 0u32);
    for (page, &sum) in own.pages.iter().enumerate().filter(|(page, _)| compared >> page & 1 == 1) {
        let is_same = sums.is_some_and(|sums| u32::from_le_bytes(sums.as_chunks().0[page]) == sum);
        bitmap |= u32::from(is_same) << page;
        with_data |= u32::from(sum != 0) << page;
    }
    if (bitmap & with_data).count_ones() >= with_data.count_ones() / 4 {
        Match::Pages(bitmap)
    } else {
        Match::None
    }
}

const SEGMENT: u64 = SEGMENT_BYTES as u64;
const PAGE: u64 = PAGE_BYTES as u64;
const BATCH_BYTES: u64 = COMPARED_SEGMENTS_MAX as u64 * SEGMENT;
/// The segments that the job's thread has not hashed yet. More would delay its packs.
const HASHING_SEGMENTS_MAX: u64 = 2 * COMPARED_SEGMENTS_MAX as u64;
/// These three limits keep the gaps in the receiver's file below `FRAGMENTS_MAX`, however slow the path is.
const QUEUED_EXTENTS_MAX: usize = 1024;
const TASKS_MAX: usize = 4096;
const UNMATCHED_MAX: usize = 4096;
const MISSES_BEFORE_SKIPPING: u32 = 4;
const SKIPPED_BYTES: u64 = 15 * BATCH_BYTES;
/// Every new lane causes a resynchronization, so a request is repeated at most this often.
const REPEAT_AFTER: Time = 1_000_000_000;
/// Twice the largest signature. Less unmatched data is cheaper to send than to search for.
const SEARCHED_BYTES_MIN: u64 = 1 << 20;
/// The same for a small baseline, whose signature has half of this fraction of its size.
const SIGNATURE_DIVISOR: u64 = 64;
/// A signature costs another read of both files, so at least this fraction of their size must be unmatched.
const SEARCH_DIVISOR: u64 = 1024;
/// The same for a sparse object, because that read includes the holes.
const SPARSE_SEARCH_DIVISOR: u64 = 64;
/// Appended data is looked up in the signature only if it is at least this fraction of the baseline.
const APPENDED_DIVISOR: u64 = 8;
/// The signature of a larger baseline has chunks of more than half a page, so it says little about a changed page.
const REFINED_BYTES_MAX: u64 = 64 << 20;

#[cfg(test)]
mod tests;
