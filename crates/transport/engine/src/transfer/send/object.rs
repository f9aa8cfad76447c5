//! The sender's side of an object, from the receiver's `ObjectOpened` to its `ObjectDone`.
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;

use dwcp_abi::wire::hello::FEATURE_CHANGING_FILES;
use dwcp_abi::wire::{
    BaselineRef, ErrorCode, FrameKind, ObjectDone, ObjectEnd, ObjectOpened, ObjectPlain, TreeOptions,
};
use dwcp_outcome::{Cause, Side};

use super::SendSide;
use super::signatures::PendingSignature;
use crate::digest::SubtreeDigests;
use crate::invariant::Invariant as _;
use crate::io::{
    AttemptId, Extent, FileId, FinalCheck, FoundObject, Hash, JobKey, ObjectRange, Output, ReadError, Source,
};
use crate::range::RangeSet;
use crate::transfer::context::Context;
use crate::transfer::outcome::FRAGMENTS_MAX;

#[derive(Debug)]
pub(super) struct SendObject {
    pub(super) file: FileId,
    pub(super) size: u64,
    pub(super) extents: Vec<(u64, u64)>,
    pub(super) opened: bool,
    /// The size of the receiver's baseline, which it must read to compute a signature.
    pub(super) baseline_bytes: u64,
    /// The receiver's probable baseline, if the object may be sent speculatively.
    pub(super) expected_baseline: Option<BaselineRef>,
    /// The offset up to which the object was queued speculatively.
    pub(super) speculated_to: u64,
    /// The object is not split into slices smaller than a chunk.
    pub(super) whole: bool,
    /// The receiver has chosen a sparse digest, which is not a content ID.
    pub(super) sparse: bool,
    /// Parts that wait until it is known whether they can be sent as deltas.
    pub(super) waiting: Vec<Extent>,
    /// The baseline is being looked up.
    pub(super) preparing: bool,
    /// See [`FoundObject::may_be_copy`].
    may_be_copy: bool,
    /// See [`FoundObject::may_reread`].
    may_reread: bool,
    /// The original that the receiver has not confirmed yet.
    pub(super) proposed: Option<BaselineRef>,
    /// The pending signature request, if any.
    pub(super) pending_signature: Option<PendingSignature>,
    pub(super) digests: SubtreeDigests,
    pub(super) read: RangeSet,
    /// Parts whose delta failed and that are being resent in full. The receiver repeats its request until they arrive.
    pub(super) plain: RangeSet,
    /// Bytes counted as done.
    pub(super) done: u64,
    /// The state of the object's final frame, which is retransmitted if a lane is lost.
    pub(super) end: Option<End>,
}

impl SendObject {
    /// Creates the state of an object that the scanner found.
    pub(super) fn new(found: FoundObject, options: TreeOptions) -> Self {
        let FoundObject { file, size, extents, expected_baseline, whole, may_be_copy, may_reread, .. } =
            found;
        Self {
            file,
            size,
            extents,
            opened: false,
            baseline_bytes: 0,
            expected_baseline,
            speculated_to: 0,
            // A checksum-based digest is defined over whole chunks.
            whole: whole || options.has(TreeOptions::CRC32C),
            sparse: false,
            waiting: Vec::new(),
            preparing: false,
            may_be_copy,
            may_reread,
            proposed: None,
            pending_signature: None,
            digests: SubtreeDigests::new(size),
            read: RangeSet::new(),
            plain: RangeSet::new(),
            done: 0,
            end: None,
        }
    }

    /// Whether the receiver is asked to keep the object's data for another read of its source.
    fn is_superseded(&self) -> bool {
        matches!(self.end, Some(End::Abandoned(ReadError { code: ObjectDone::REREAD, .. })))
    }

    /// A range of this object, which has the number `object`.
    pub(super) fn extent(&self, object: u64, range: Range<u64>, source: Source) -> Extent {
        let Self { whole, sparse, file, size, .. } = *self;
        let Range { start, end } = range;
        Extent { whole, speculative: false, sparse, object, file, size, start, end, source }
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) enum End {
    Checking,
    Sent(Hash),
    Abandoned(ReadError),
}

impl SendSide {
    /// The receiver has opened an object's target, and accepts a sparse digest.
    pub(crate) fn sparse_opened(&mut self, cx: &mut Context, job: JobKey, opened: ObjectOpened) {
        let send = self.jobs.get_mut(&job).filter(|send| !send.options.has(TreeOptions::STREAM));
        let object = send.and_then(|send| send.objects.get_mut(&opened.object));
        if let Some(object) = object.filter(|object| !object.opened && object.speculated_to == 0) {
            object.sparse = true;
        }
        self.object_opened(cx, job, opened);
    }

    /// The receiver has opened an object's target, or already has the file.
    pub(crate) fn object_opened(&mut self, cx: &mut Context, job: JobKey, opened: ObjectOpened) {
        let Some(send) = self.jobs.get_mut(&job) else { return };
        send.last_seen = cx.now;
        if !send.accepted {
            // `JobAccept` may still be in flight on a slower lane.
            self.mark_accepted(cx, job);
            if self.jobs.get(&job).is_some_and(|send| send.is_cancelled) {
                return self.cancel(cx, job);
            }
            self.fill(cx, job);
        }
        let Some(send) = self.jobs.get_mut(&job).asserted() else { return };
        let Some(object) = send.objects.get_mut(&opened.object) else { return };
        if object.opened {
            if let Some(baseline) = object.proposed.take_if(|proposed| *proposed == opened.baseline) {
                cx.outputs.push(Output::Prepare { job, object: opened.object, file: object.file, baseline });
            }
            return;
        }
        (object.opened, object.baseline_bytes) = (true, opened.baseline.length);
        if opened.held {
            let held = object.size - object.done;
            send.counts.bytes_done += held;
            send.counts.bytes_resumed += held;
            return self.finish_object(cx, job, opened.object, None);
        }
        if matches!(object.end, Some(End::Abandoned(_))) {
            // A speculative read failed, so nothing more is read.
            return self.send_object_end(cx, job, opened.object);
        }
        let SendObject { file, size, speculated_to, expected_baseline: expected, .. } = *object;
        let extents = core::mem::take(&mut object.extents);
        let needs_preparation =
            if opened.baseline.length > 0 { expected != Some(opened.baseline) } else { object.may_be_copy };
        let mut held = RangeSet::new();
        for (start, end) in opened.chunks.bytes(size).filter(|&(_, end)| end > speculated_to) {
            held.insert(start.max(speculated_to), end);
        }
        // A speculative chunk that was sent on two lanes has been counted twice.
        let resumed = held.covered().min(size - object.done);
        object.done += resumed;
        send.counts.bytes_done += resumed;
        send.counts.bytes_resumed += resumed;
        let behind = with_holes(&extents, size).into_iter().filter(|&(_, end, _)| end > speculated_to);
        for (start, end, source) in behind.map(|(start, end, source)| (start.max(speculated_to), end, source))
        {
            for (start, end, is_held) in cut(start, end, &held) {
                let extent = object.extent(opened.object, start..end, source);
                if is_held { send.resumed_extents.push_back(extent) } else { object.waiting.push(extent) }
            }
        }
        if size == 0 {
            return self.all_read(cx, job, opened.object);
        }
        self.hash_resumed(cx);
        let (object, baseline) = (opened.object, opened.baseline);
        // A speculative `ObjectEnd` may have been lost.
        self.send_object_end(cx, job, object);
        if expected.is_some_and(|held| held != baseline && held.length > 0) {
            // The guessed baseline was wrong.
            cx.outputs.push(Output::SendPlain { file });
        }
        if needs_preparation {
            self.hold_object(job, object);
            return cx.outputs.push(Output::Prepare { job, object, file, baseline });
        }
        self.object_prepared(cx, job, object, false);
    }

    /// Queues an object's waiting parts, now that their encoding is known. `whole` forbids slices smaller than a chunk.
    pub(crate) fn object_prepared(&mut self, cx: &mut Context, job: JobKey, object: u64, whole: bool) {
        let Some(send) = self.jobs.get_mut(&job) else { return };
        let Some(state) = send.objects.get_mut(&object) else { return };
        (state.pending_signature, state.preparing) = (None, false);
        let extents = core::mem::take(&mut state.waiting).into_iter();
        let plan = |extent: Extent| Extent { whole: extent.whole || whole, speculative: false, ..extent };
        send.work.extents.extend(extents.map(plan));
        self.schedule(cx, job);
        self.announce_work(cx, job);
    }

    /// The receiver could not decode these chunks. They and all later chunks are sent without deltas.
    pub(crate) fn object_plain(&mut self, cx: &mut Context, job: JobKey, plain: ObjectPlain) {
        let Some(send) = self.jobs.get_mut(&job) else { return };
        send.last_seen = cx.now;
        let Some(state) = send.objects.get_mut(&plain.object) else { return };
        if !state.opened || matches!(state.end, Some(End::Abandoned(_))) {
            return;
        }
        let SendObject { file, size, .. } = *state;
        let entire = state.extent(plain.object, 0..size, Source::File);
        cx.outputs.push(Output::SendPlain { file });
        let SendObject { read, plain: again, done, .. } = state;
        // Skip chunks that are not fully read yet or that exceed the queue's capacity. The receiver requests them again
        // at the end.
        let capacity = FRAGMENTS_MAX.saturating_sub(send.work.extents.len().max(again.fragments()));
        let wanted = plain.chunks.bytes(size).filter(|&(start, end)| read.covers(start, end));
        let parts = wanted.flat_map(|(start, end)| cut(start, end, again));
        let new: Vec<_> = parts.filter(|&(_, _, is_in_flight)| !is_in_flight).take(capacity).collect();
        for (start, end, _) in new {
            again.insert(start, end);
            let wasted = (end - start).min(*done);
            *done -= wasted;
            send.counts.bytes_done = send.counts.bytes_done.saturating_sub(wasted);
            send.work.extents.push_front(Extent { whole: true, start, end, ..entire });
        }
        self.schedule(cx, job);
        self.announce_work(cx, job);
    }

    /// A chunk was read here or by a carrier.
    pub(crate) fn part_read(&mut self, cx: &mut Context, part: ObjectRange, result: Result<Hash, ReadError>) {
        let ObjectRange { job, attempt, object, offset, length } = part;
        let Some(send) = self.jobs.get_mut(&job).filter(|send| send.attempt == attempt) else { return };
        let Some(state) = send.objects.get_mut(&object) else { return };
        match result {
            Ok(hash) => {
                let new = state.read.insert(offset, offset + length);
                if new > 0 && new < length {
                    // A repeated read covers more than the first read only if the peer requested data that it does not
                    // need.
                    return self.abandon_object(cx, job, object, ErrorCode::Protocol.into());
                }
                if new > 0 {
                    state.digests.insert(offset, length, hash);
                    if state.digests.root().is_some() {
                        self.all_read(cx, job, object);
                    }
                }
            }
            Err(error) => self.abandon_object(cx, job, object, error),
        }
    }

    fn all_read(&mut self, cx: &mut Context, job: JobKey, object: u64) {
        let Some(state) = self.jobs.get_mut(&job).and_then(|send| send.objects.get_mut(&object)).asserted()
        else {
            return;
        };
        if let (None, Some(digest)) = (state.end, state.digests.root()) {
            state.end = Some(End::Checking);
            cx.outputs.push(Output::CheckSource {
                job,
                object,
                file: state.file,
                digest,
                is_sparse: state.sparse,
            });
        }
    }

    pub(crate) fn source_checked(&mut self, cx: &mut Context, job: JobKey, object: u64, check: FinalCheck) {
        let Some(state) = self.jobs.get_mut(&job).and_then(|send| send.objects.get_mut(&object)) else {
            return;
        };
        if state.is_superseded() {
            // A repeated read has failed during the check, and the receiver is already waiting for a successor.
            return;
        }
        match (check, state.digests.root()) {
            (FinalCheck::Unchanged, Some(digest)) => {
                state.end = Some(End::Sent(digest));
                self.send_object_end(cx, job, object);
            }
            (FinalCheck::ChangeAllowed, _) => {
                state.end = Some(End::Sent(ObjectEnd::CHANGED));
                self.send_object_end(cx, job, object);
            }
            (FinalCheck::Changed, _) | (FinalCheck::Unchanged, None) => {
                self.abandon_object(cx, job, object, ErrorCode::Changed.into())
            }
            (FinalCheck::Removed, _) => self.abandon_object(cx, job, object, ErrorCode::NotFound.into()),
        }
    }

    /// Abandons an object that cannot be sent, and asks the receiver to confirm that. The receiver discards the data,
    /// unless the source has changed and is read again.
    pub(super) fn abandon_object(&mut self, cx: &mut Context, job: JobKey, object: u64, error: ReadError) {
        let Some(send) = self.jobs.get_mut(&job).asserted() else { return };
        let Some(state) = send.objects.get_mut(&object).asserted() else { return };
        if matches!(state.end, Some(End::Abandoned(_))) {
            return;
        }
        let is_supported =
            cx.peers.get(job.peer).is_some_and(|peer| peer.features & FEATURE_CHANGING_FILES != 0);
        // After `ObjectEnd`, the receiver's confirmation could also mean that it has committed the object.
        let may_reread = state.may_reread && is_supported && !matches!(state.end, Some(End::Sent(_)));
        let is_reread = error.code == ErrorCode::Changed && may_reread;
        state.end = Some(End::Abandoned(if is_reread { ObjectDone::REREAD.into() } else { error }));
        state.waiting.clear();
        send.comparisons.remove(&object);
        send.resumed_extents.retain(|extent| extent.object != object);
        send.work.remove_object(object);
        self.send_object_end(cx, job, object);
    }

    pub(super) fn send_object_end(&mut self, cx: &mut Context, job: JobKey, object: u64) {
        let Some(send) = self.jobs.get(&job).asserted() else { return };
        let attempt = send.attempt;
        let Some(state) = send.objects.get(&object).asserted() else { return };
        match state.end {
            Some(End::Sent(digest)) => {
                let end = ObjectEnd { object, size: state.size, digest };
                self.send_after_open(cx, job, FrameKind::ObjectEnd, &end);
            }
            // The failure is sent once the receiver has opened the object.
            Some(End::Abandoned(_)) if !state.opened => {}
            Some(End::Abandoned(ReadError { code, description, hint })) => {
                let text = match code {
                    ErrorCode::Changed => {
                        "it changed while it was read; send it again when nothing writes to it"
                    }
                    ObjectDone::REREAD => "it changed while it was read, and is read again",
                    ErrorCode::NotFound => "it was removed while it was read",
                    _ => &alloc::format!("cannot read it: {description}{hint} (at the sender)"),
                };
                let text = text.as_bytes();
                cx.send_frame(
                    AttemptId { job, attempt },
                    FrameKind::ObjectDone,
                    &ObjectDone { object, code, text },
                );
            }
            Some(End::Checking) | None => {}
        }
    }

    /// The receiver has written a chunk.
    pub(crate) fn part_done(&mut self, cx: &Context, part: ObjectRange, wire: u64) {
        let ObjectRange { job, attempt, object, length, .. } = part;
        let Some(send) = self.jobs.get_mut(&job).filter(|send| send.attempt == attempt) else { return };
        send.last_seen = cx.now;
        send.counts.bytes_wire += wire;
        if let Some(state) = send.objects.get_mut(&object) {
            let length = length.min(state.size - state.done);
            state.done += length;
            send.counts.bytes_done += length;
        }
    }

    pub(crate) fn count_resent(&mut self, job: JobKey, attempt: u32, wire: u64) {
        if let Some(send) = self.jobs.get_mut(&job).filter(|send| send.attempt == attempt) {
            send.counts.bytes_resent += wire;
            send.counts.bytes_wire += wire;
        }
    }

    /// The receiver has finished an object.
    pub(crate) fn object_done(&mut self, cx: &mut Context, job: JobKey, done: ObjectDone<'_>) {
        let Some(send) = self.jobs.get_mut(&job).asserted() else { return };
        send.last_seen = cx.now;
        let Some(object) = send.objects.get(&done.object) else { return };
        if done.code == ErrorCode::Ok && object.is_superseded() {
            // The successor counts the file's bytes again.
            send.counts.bytes_total = send.counts.bytes_total.saturating_sub(object.size);
            send.counts.bytes_done = send.counts.bytes_done.saturating_sub(object.done);
            send.counts.bytes_resumed = send.counts.bytes_resumed.min(send.counts.bytes_done);
            cx.outputs.push(Output::Reread { job, object: done.object });
            return self.finish_object(cx, job, done.object, None);
        }
        let end = if object.sparse { None } else { object.end };
        if done.code != ErrorCode::Ok && send.options.has(TreeOptions::STREAM) {
            // A stream is useless without one of its parts.
            return self.abort(
                cx,
                job,
                Cause::new(done.code, String::from_utf8_lossy(done.text)).at(Side::Receiver),
            );
        }
        if done.code == ErrorCode::Ok {
            // The acknowledgements of its last chunks may still be in flight on other lanes.
            send.counts.bytes_done += object.size - object.done;
            send.counts.entries_done += 1;
        } else {
            send.counts.failures += 1;
        }
        // A stream's delivered parts are always reported, because another attempt may resume from them.
        let is_kept = send.options.has(TreeOptions::STREAM) || cx.peers.deltas_are_worthwhile(job.peer);
        let keep = match end {
            Some(End::Sent(digest)) if done.code == ErrorCode::Ok && is_kept => Some(digest),
            _ => None,
        };
        self.finish_object(cx, job, done.object, keep);
    }

    fn finish_object(&mut self, cx: &mut Context, job: JobKey, object: u64, keep: Option<Hash>) {
        let Some(send) = self.jobs.get_mut(&job).asserted() else { return };
        let Some(state) = send.objects.remove(&object).asserted() else { return };
        send.comparisons.remove(&object);
        send.resumed_extents.retain(|extent| extent.object != object);
        send.work.remove_object(object);
        cx.outputs.push(Output::CloseFile { job, object, file: state.file, keep });
        self.fill(cx, job);
    }
}

/// Covers the whole object with its extents and the holes between them.
pub(super) fn with_holes(extents: &[(u64, u64)], size: u64) -> Vec<(u64, u64, Source)> {
    let mut parts = Vec::with_capacity(extents.len() * 2 + 1);
    let mut at = 0;
    for &(start, end) in extents {
        if start > at {
            parts.push((at, start, Source::Hole));
        }
        let end = end.min(size);
        if end > start.max(at) {
            parts.push((start.max(at), end, Source::File));
        }
        at = at.max(end);
    }
    if at < size {
        parts.push((at, size, Source::Hole));
    }
    parts
}

/// Splits a range at the boundaries of `held`, and flags the parts that are in `held`.
pub(super) fn cut(start: u64, end: u64, held: &RangeSet) -> Vec<(u64, u64, bool)> {
    let (mut parts, mut at) = (Vec::new(), start);
    for (held_start, held_end) in
        held.iter().filter(|&(held_start, held_end)| held_start < end && start < held_end)
    {
        let (held_start, held_end) = (held_start.max(start), held_end.min(end));
        if at < held_start {
            parts.push((at, held_start, false));
        }
        parts.push((held_start, held_end, true));
        at = held_end;
    }
    if at < end {
        parts.push((at, end, false));
    }
    parts
}
