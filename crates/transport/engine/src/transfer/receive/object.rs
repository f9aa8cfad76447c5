//! The receiver's side of an object on its home worker, from the opening of its target to its commit.
use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};

use dwcp_abi::wire::{
    BaselineRef, CHUNK_BYTES, ChunkRanges, ErrorCode, FrameKind, ObjectDone, ObjectEnd, ObjectOpened,
    ObjectPlain,
};
use dwcp_outcome::{Cause, CauseKind, Side};

use super::ReceiveSide;
use super::chunks::Target;
use super::comparison::PendingComparison;
use super::job::ReceiveJob;
use super::recent_writes::Write;
use crate::digest::SubtreeDigests;
use crate::invariant::Invariant as _;
use crate::io::{
    AttemptId, Digest, Hash, JobKey, ObjectRange, OpenedObject, Output, TargetState, WorkerMessage,
};
use crate::range::RangeSet;
use crate::transfer::context::Context;
use crate::transfer::outcome::FRAGMENTS_MAX;

#[derive(Debug)]
pub(super) struct ReceiveObject {
    pub(super) size: u64,
    /// The object has a sparse digest.
    pub(super) sparse: bool,
    /// The content at the destination when the object was announced.
    pub(super) baseline: BaselineRef,
    /// How often the baseline's signature has been computed.
    pub(super) signed: u8,
    /// A signature is being computed, and a repeated request shares its result.
    pub(super) signing: bool,
    /// The requests that the driver is comparing with the baseline, by offset.
    pub(super) comparing: BTreeMap<u64, PendingComparison>,
    pub(super) written: RangeSet,
    /// Parts whose delta could not be decoded.
    undecoded: RangeSet,
    digests: SubtreeDigests,
    end: Option<Hash>,
    /// No more chunks are accepted. The object is committed, or kept for its successor if it `is_superseded`.
    pub(super) committing: bool,
    is_superseded: bool,
    /// During the commit: the number of workers that have no more writes in flight.
    drained_workers: u16,
    /// A part was written twice or comes from a previous attempt, so the file may differ from what was hashed.
    needs_verification: bool,
    /// A part comes from a previous attempt or arrived in overlapping slices, so the digest is not known here.
    resumed: bool,
}

impl ReceiveObject {
    fn new(size: u64, held: &[(u64, u64)], baseline: BaselineRef) -> Self {
        let mut written = RangeSet::new();
        for &(start, end) in held {
            written.insert(start, end.min(size));
        }
        let resumed = written.covered() > 0;
        Self {
            size,
            sparse: false,
            comparing: BTreeMap::new(),
            baseline,
            signed: 0,
            signing: false,
            written,
            undecoded: RangeSet::new(),
            digests: SubtreeDigests::new(size),
            end: None,
            committing: false,
            is_superseded: false,
            drained_workers: 0,
            needs_verification: resumed,
            resumed,
        }
    }
}

impl ReceiveSide {
    pub(crate) fn chunk_undecodable(&mut self, cx: &mut Context, part: ObjectRange) {
        let ObjectRange { job, attempt, object, .. } = part;
        let Some(receive) = self.receive_of(job, attempt) else { return };
        let Some(state) = receive.objects.get_mut(&object) else { return };
        let (start, end) = (part.offset, part.end().min(state.size));
        if start >= end || state.written.contains(start) {
            return;
        }
        state.undecoded.insert(start, end);
        if state.undecoded.fragments() > FRAGMENTS_MAX {
            return self.abort(cx, job, Cause::new(ErrorCode::Protocol, TOO_FRAGMENTED));
        }
        // Only whole chunks can be requested. Partly received chunks are requested after `ObjectEnd`.
        let chunk = u64::from(CHUNK_BYTES);
        let part = if state.end.is_some() {
            (start / chunk * chunk, end.div_ceil(chunk).saturating_mul(chunk))
        } else {
            (start, end)
        };
        let chunks = ChunkRanges::of_bytes([part], state.size);
        cx.send_frame(AttemptId { job, attempt }, FrameKind::ObjectPlain, &ObjectPlain { object, chunks });
        self.undecodable_chunks += 1;
    }

    /// Repeats the request for undecodable chunks that have not arrived since.
    fn request_undecoded(&mut self, cx: &mut Context, job: JobKey, object: u64) {
        let Some(receive) = self.jobs.get(&job).asserted() else { return };
        let Some(state) = receive.objects.get(&object).asserted() else { return };
        let attempt = receive.attempt;
        let chunk = u64::from(CHUNK_BYTES);
        let ranges = state.undecoded.iter().flat_map(|(start, end)| {
            let chunks = (start / chunk..end.div_ceil(chunk)).map(move |index| index * chunk);
            chunks.map(|start| (start, (start + chunk).min(state.size)))
        });
        let missing = ranges.filter(|&(start, end)| !state.written.covers(start, end));
        let chunks = ChunkRanges::of_bytes(missing, state.size);
        if !chunks.is_empty() {
            cx.send_frame(
                AttemptId { job, attempt },
                FrameKind::ObjectPlain,
                &ObjectPlain { object, chunks },
            );
        }
    }

    pub(super) fn is_written(&self, part: ObjectRange) -> bool {
        let object = self.jobs.get(&part.job).and_then(|receive| receive.objects.get(&part.object));
        object.is_some_and(|object| object.written.covers(part.offset, part.end()))
    }

    fn receive_of(&mut self, job: JobKey, attempt: u32) -> Option<&mut ReceiveJob> {
        self.jobs.get_mut(&job).filter(|receive| receive.attempt == attempt)
    }

    /// Records that one more worker has finished its writes of the object. The commit waits for all workers, so that a
    /// late duplicate chunk cannot be written into a verified file.
    pub(crate) fn object_drained(&mut self, cx: &mut Context, job: JobKey, attempt: u32, object: u64) {
        let workers = cx.config.workers;
        let state = self.receive_of(job, attempt).and_then(|receive| receive.objects.get_mut(&object));
        let Some(state) = state else { return };
        state.drained_workers += 1;
        if state.drained_workers != workers || !state.committing {
            return;
        }
        if state.is_superseded {
            self.supersede(cx, job, object);
        } else if let Some(digest) = state.end {
            let verify = state.needs_verification;
            cx.outputs.push(Output::Commit { job, object, digest, verify });
        }
    }

    /// Finishes a drained object whose successor will continue in the same file.
    fn supersede(&mut self, cx: &mut Context, job: JobKey, object: u64) {
        let Some(receive) = self.jobs.get_mut(&job).asserted() else { return };
        let Some(state) = receive.objects.get(&object).asserted() else { return };
        receive.superseded += 1;
        // The successor counts the file's bytes again.
        let counts = &mut receive.counts;
        counts.bytes_total = counts.bytes_total.saturating_sub(state.size);
        counts.bytes_done = counts.bytes_done.saturating_sub(state.written.covered());
        counts.bytes_resumed = counts.bytes_resumed.min(counts.bytes_done);
        cx.outputs.push(Output::Supersede { job, object });
        self.finish_object(cx, job, object, None);
    }

    pub(crate) fn chunk_written(&mut self, cx: &mut Context, part: ObjectRange, wire: u64, hash: Hash) {
        let ObjectRange { job, attempt, object, offset, length } = part;
        let Some(receive) = self.jobs.get_mut(&job).filter(|receive| receive.attempt == attempt) else {
            return;
        };
        receive.last_seen = cx.now;
        let Some(state) = receive.objects.get_mut(&object) else { return };
        let new = state.written.insert(offset, offset + length);
        if state.written.fragments() > FRAGMENTS_MAX {
            return self.abort(cx, job, Cause::new(ErrorCode::Protocol, TOO_FRAGMENTED));
        }
        receive.counts.bytes_done = receive.counts.bytes_done.saturating_add(new);
        receive.counts.bytes_wire = receive.counts.bytes_wire.saturating_add(wire);
        let write = Write { part, hash };
        if new == length {
            state.digests.insert(offset, length, hash);
            self.recent_writes.add(write);
        } else if new > 0 || !self.recent_writes.repeats(&write) {
            state.needs_verification = true;
            state.resumed |= new > 0;
        }
        self.check_object(cx, job, object);
    }

    pub(crate) fn write_failed(&mut self, cx: &mut Context, part: ObjectRange, cause: Cause) {
        let ObjectRange { job, attempt, object, .. } = part;
        if self.receive_of(job, attempt).is_none() {
            return;
        }
        if cause.code() == ErrorCode::NoSpace {
            return self.abort(cx, job, cause);
        }
        self.refuse_object(cx, job, object, cause);
    }

    pub(crate) fn object_ended(&mut self, cx: &mut Context, job: JobKey, end: ObjectEnd) {
        let Some(receive) = self.jobs.get_mut(&job) else { return };
        receive.last_seen = cx.now;
        if receive.finished_objects.contains(end.object) {
            return self.resend_object_done(cx, job, end.object);
        }
        let Some(state) = receive.objects.get_mut(&end.object) else {
            // The frame is speculative and the target is not open yet. If there is no space to store the frame, the
            // sender retransmits it.
            if receive.ends.len() < ENDS_MAX {
                receive.ends.insert(end.object, end);
            }
            return;
        };
        if state.committing {
            // The first `ObjectEnd` has already been verified.
            return;
        }
        if state.size != end.size {
            return self.refuse_object(
                cx,
                job,
                end.object,
                Cause::new(ErrorCode::Changed, "its size changed while it was sent"),
            );
        }
        state.end = Some(end.digest);
        self.request_undecoded(cx, job, end.object);
        self.check_object(cx, job, end.object);
    }

    /// The sender has abandoned an object.
    pub(crate) fn object_abandoned(&mut self, cx: &mut Context, job: JobKey, done: ObjectDone<'_>) {
        let Some(receive) = self.jobs.get_mut(&job).asserted() else { return };
        receive.last_seen = cx.now;
        let attempt = receive.attempt;
        match receive.objects.get_mut(&done.object) {
            // The object is about to be committed or superseded.
            Some(state) if state.committing => {}
            // The successor writes into the same file, so all writes of this object must finish first.
            Some(state) if done.code == ObjectDone::REREAD => {
                (state.committing, state.is_superseded) = (true, true);
                cx.outputs.broadcast(&WorkerMessage::ObjectClosed { job, attempt, object: done.object });
                self.close_target(cx, job, attempt, done.object);
            }
            Some(_) => {
                let kind = match done.code {
                    ErrorCode::NotFound => CauseKind::Vanished,
                    ErrorCode::Changed => CauseKind::Changed,
                    _ => CauseKind::Io,
                };
                let reason = String::from_utf8_lossy(&done.text[..done.text.len().min(OBJECT_TEXT_MAX)]);
                // This frame has a message instead of a typed cause.
                let errno = dwcp_outcome::released::errno_in(&reason);
                let cause = Cause { errno, ..Cause::new(kind, reason) };
                self.refuse_object(cx, job, done.object, cause.at(Side::Sender));
            }
            None if receive.finished_objects.contains(done.object) => {
                self.resend_object_done(cx, job, done.object)
            }
            None => {}
        }
    }

    /// The sender has not received an object's `ObjectOpened`, or proposes an original as its baseline.
    pub(crate) fn object_queried(&mut self, cx: &mut Context, job: JobKey, query: ObjectOpened) {
        let Some(receive) = self.jobs.get_mut(&job).asserted() else { return };
        receive.last_seen = cx.now;
        let (attempt, object) = (receive.attempt, query.object);
        if let Some(state) = receive.objects.get_mut(&object) {
            // Only the first proposal counts, so that a repeated one cannot disturb a comparison.
            if query.baseline.original().is_some() && state.baseline.original().is_none() && !state.committing
            {
                state.baseline = query.baseline;
                cx.outputs.push(Output::OpenOriginal { job, object, original: query.baseline });
            }
            self.send_opened(cx, job, object);
            self.request_undecoded(cx, job, object);
        } else if receive.failed.contains(object) {
            self.resend_object_done(cx, job, object);
        } else if receive.finished_objects.contains(object) {
            // The object finished without any data, so the file was already up to date.
            send_already_present(cx, AttemptId { job, attempt }, object);
        }
    }

    /// Sends `ObjectOpened` with the chunks that the target already contains.
    fn send_opened(&mut self, cx: &mut Context, job: JobKey, object: u64) {
        let Some(receive) = self.jobs.get(&job).asserted() else { return };
        let Some(state) = receive.objects.get(&object).asserted() else { return };
        let chunks = ChunkRanges::of_bytes(state.written.iter(), state.size);
        let attempt = receive.attempt;
        let opened = ObjectOpened { object, held: false, chunks, baseline: state.baseline };
        let kind = if state.sparse { FrameKind::SparseOpened } else { FrameKind::ObjectOpened };
        cx.send_frame(AttemptId { job, attempt }, kind, &opened);
    }

    /// Answers a request about an object that has failed. The `ObjectDone` may have been lost, and the sender would then
    /// wait for the reply to its request forever.
    pub(super) fn repeat_failure(&mut self, cx: &mut Context, job: JobKey, object: u64) {
        if self.jobs.get(&job).is_some_and(|receive| receive.failed.contains(object)) {
            self.resend_object_done(cx, job, object);
        }
    }

    /// Retransmits an object's `ObjectDone`.
    fn resend_object_done(&mut self, cx: &mut Context, job: JobKey, object: u64) {
        let Some(receive) = self.jobs.get(&job).asserted() else { return };
        let done = if receive.failed.contains(object) {
            ObjectDone { object, code: ErrorCode::Io, text: b"it could not be stored; see the job's result" }
        } else {
            ObjectDone { object, code: ErrorCode::Ok, text: b"" }
        };
        let attempt = receive.attempt;
        cx.send_frame(AttemptId { job, attempt }, FrameKind::ObjectDone, &done);
    }

    /// Commits an object once every byte is written and the digest matches the sender's.
    pub(super) fn check_object(&mut self, cx: &mut Context, job: JobKey, object: u64) {
        let Some(receive) = self.jobs.get_mut(&job).asserted() else { return };
        let attempt = receive.attempt;
        let Some(state) = receive.objects.get_mut(&object).asserted() else { return };
        let (Some(expected), false) = (state.end, state.committing) else { return };
        // A comparison in progress may still write into the file.
        if state.written.covered() < state.size || !state.comparing.is_empty() {
            return;
        }
        // The driver knows whether the job allows a changed source. If it does not, the verification fails.
        let has_changed = expected == ObjectEnd::CHANGED;
        state.needs_verification |= has_changed;
        // A resumed object is verified by reading it back during the commit.
        if !state.resumed && !has_changed && state.digests.root() != Some(expected) {
            cx.error_counters.refused += 1;
            let text = "the received data differs from the source; send it again, and check for faulty memory or a changing source";
            return self.refuse_object(cx, job, object, Cause::new(ErrorCode::Integrity, text));
        }
        state.committing = true;
        cx.outputs.broadcast(&WorkerMessage::ObjectClosed { job, attempt, object });
        self.close_target(cx, job, attempt, object);
    }

    pub(crate) fn committed(
        &mut self,
        cx: &mut Context,
        job: JobKey,
        object: u64,
        result: Result<(), Cause>,
    ) {
        let Err(cause) = result else { return self.finish_object(cx, job, object, None) };
        let code = cause.code();
        cx.error_counters.refused += u64::from(code == ErrorCode::Integrity);
        if code == ErrorCode::NoSpace {
            // The complete file keeps its temporary name, and the next attempt resumes from it.
            return self.abort(cx, job, cause);
        }
        if code == ErrorCode::Again {
            // The file's baseline has changed since it was compared.
            return self.abort(cx, job, cause);
        }
        let receive = self.jobs.get(&job);
        let resumed =
            receive.and_then(|receive| receive.objects.get(&object)).is_some_and(|state| state.resumed);
        if code == ErrorCode::Integrity && resumed {
            // The partial file came from a different source and has been removed. The next attempt starts from the
            // beginning.
            let cause = cause.suffixed(": the partial file was discarded and will be sent from the start");
            return self.abort(cx, job, Cause { kind: CauseKind::Interrupted, ..cause });
        }
        self.finish_object(cx, job, object, Some(cause));
    }

    fn refuse_object(&mut self, cx: &mut Context, job: JobKey, object: u64, cause: Cause) {
        let Some(receive) = self.jobs.get_mut(&job).asserted() else { return };
        if receive.objects.contains_key(&object) {
            cx.outputs.push(Output::Discard { job, object, cause: cause.clone() });
        }
        self.finish_object(cx, job, object, Some(cause));
    }

    fn finish_object(&mut self, cx: &mut Context, job: JobKey, object: u64, failure: Option<Cause>) {
        let Some(receive) = self.jobs.get_mut(&job) else { return };
        let (attempt, end) = (receive.attempt, object.saturating_add(1));
        let code = failure.as_ref().map_or(ErrorCode::Ok, Cause::code);
        let text = failure.as_ref().map(ToString::to_string).unwrap_or_default();
        let text = &text.as_bytes()[..text.len().min(OBJECT_TEXT_MAX)];
        if receive.objects.remove(&object).is_some() && code != ErrorCode::Ok {
            receive.counts.failures = receive.counts.failures.saturating_add(1);
        }
        if code != ErrorCode::Ok {
            receive.failed.insert(object, end);
            receive.first_error = receive.first_error.take().or(failure);
        }
        receive.finished_objects.insert(object, end);
        if receive.finished_objects.fragments() > FRAGMENTS_MAX {
            return self.abort(
                cx,
                job,
                Cause::new(ErrorCode::Protocol, "the object numbers of this job have too many gaps"),
            );
        }
        self.targets.remove(&(job, object));
        cx.outputs.broadcast(&WorkerMessage::ObjectClosed { job, attempt, object });
        cx.send_frame(AttemptId { job, attempt }, FrameKind::ObjectDone, &ObjectDone { object, code, text });
        self.maybe_finish(cx, job);
    }

    pub(crate) fn target_opened(&mut self, cx: &mut Context, job: JobKey, opened: OpenedObject) {
        let OpenedObject { object, target, size, held, baseline } = opened;
        let Some(receive) = self.jobs.get_mut(&job) else { return };
        if receive.finished_objects.contains(object) {
            return;
        }
        let attempt = receive.attempt;
        match target {
            TargetState::Held => {
                receive.finished_objects.insert(object, object.saturating_add(1));
                receive.counts.bytes_total = receive.counts.bytes_total.saturating_add(size);
                receive.counts.bytes_done = receive.counts.bytes_done.saturating_add(size);
                receive.counts.bytes_resumed = receive.counts.bytes_resumed.saturating_add(size);
                cx.outputs.broadcast(&WorkerMessage::ObjectClosed { job, attempt, object });
                send_already_present(cx, AttemptId { job, attempt }, object);
            }
            TargetState::Refused(code) => self.finish_object(
                cx,
                job,
                object,
                Some(Cause::new(code, "it cannot be stored; see the job's result")),
            ),
            TargetState::Open(file) | TargetState::Sparse(file) => {
                if !receive.objects.contains_key(&object) {
                    if receive.objects.len() >= OBJECTS_OPEN_MAX {
                        let text = "the peer announces too many objects at once";
                        return self.abort(cx, job, Cause::new(ErrorCode::Busy, text));
                    }
                    receive.counts.bytes_total = receive.counts.bytes_total.saturating_add(size);
                    let sparse = matches!(target, TargetState::Sparse(_));
                    let state = ReceiveObject { sparse, ..ReceiveObject::new(size, &held, baseline) };
                    let resumed = state.written.covered();
                    receive.counts.bytes_done = receive.counts.bytes_done.saturating_add(resumed);
                    receive.counts.bytes_resumed = receive.counts.bytes_resumed.saturating_add(resumed);
                    receive.objects.insert(object, state);
                    let digest = Digest { object_size: size, is_sparse: sparse };
                    self.targets.insert((job, object), Target::new(attempt, file, digest));
                    cx.outputs.broadcast(&WorkerMessage::Object { job, attempt, object, file, digest });
                }
                self.send_opened(cx, job, object);
            }
        }
        let end = self.jobs.get_mut(&job).and_then(|receive| receive.ends.remove(&object));
        if let Some(end) = end
            && matches!(target, TargetState::Open(_) | TargetState::Sparse(_))
        {
            self.object_ended(cx, job, end);
        }
    }
}

fn send_already_present(cx: &mut Context, id: AttemptId, object: u64) {
    let (chunks, baseline) = (ChunkRanges::NONE, BaselineRef::NOTHING);
    let opened = ObjectOpened { object, held: true, chunks, baseline };
    cx.send_frame(id, FrameKind::ObjectOpened, &opened);
}

/// Maximum open objects per job, whatever the sender announces. Each holds an open file.
const OBJECTS_OPEN_MAX: usize = 8192;
/// Maximum `ObjectEnd` frames that wait for their object's target.
const ENDS_MAX: usize = 1024;
/// Maximum length of the message about one object.
const OBJECT_TEXT_MAX: usize = 1024;
const TOO_FRAGMENTED: &str = "the received parts of an object have too many gaps";
