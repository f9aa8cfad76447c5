//! Incoming chunks, and the files into which this worker writes them. A job's home worker opens a target on all
//! workers, and each reports when its last write has finished.
use alloc::string::String;

use dwcp_abi::wire::{CHUNK_HEAD_BYTES, ChunkHead, Codec, ErrorCode, FLAG_SPECULATIVE, FrameHeader};

use super::ReceiveSide;
use super::packs::wire_bytes;
use crate::digest::{is_long_hole, is_slice};
use crate::invariant::Invariant as _;
use crate::io::{
    AttemptId, BufferId, Digest, FileId, FileRange, Hash, JobKey, LaneId, MissingInput, Output, Source,
    TaskId, WorkerMessage,
};
use crate::transfer::context::Context;
use crate::transfer::lanes::{Incoming, Retirement};
use crate::transfer::task::{Origin, Task};

#[derive(Debug, Clone, Copy)]
pub(crate) struct Target {
    pub(super) attempt: u32,
    pub(super) file: FileId,
    pub(super) digest: Digest,
    /// Writes in flight on this worker.
    pub(super) writes: u32,
    /// No more chunks are accepted.
    pub(super) closed: bool,
}

impl Target {
    pub(crate) fn new(attempt: u32, file: FileId, digest: Digest) -> Self {
        Self { attempt, file, digest, writes: 0, closed: false }
    }
}

impl ReceiveSide {
    /// A chunk is in its buffer.
    pub(crate) fn chunk_received(
        &mut self,
        cx: &mut Context,
        lane: LaneId,
        header: FrameHeader,
        head: ChunkHead,
        buffer: BufferId,
    ) {
        let Some(state) = cx.lanes.get_mut(lane).asserted() else { return };
        state.incoming = Incoming::Nothing;
        if self.discard_if_retiring(cx, lane, buffer) {
            return;
        }
        let (Some(from), Some(job)) = (cx.lanes.reference(lane), cx.lanes.key_of(lane, &header)) else {
            return;
        };
        let target = self.targets.get(&(job, head.object));
        let wanted = target.filter(|target| !target.closed && target.attempt == head.attempt);
        let Some(&Target { attempt, file, digest, writes, .. }) = wanted else {
            self.release_buffer(cx, job.peer, buffer);
            return self.handle_missing_target(cx, from, job, &header, &head);
        };
        let from = Origin { lane: from, sequence: header.sequence };
        let part = FileRange { offset: head.offset, length: head.length };
        let duplicate_of = if writes > 0 { write_covering(cx, job, &head, part) } else { None };
        if self.is_written(job, head.object, part) || duplicate_of.is_some() {
            if let Some(original) = duplicate_of {
                self.stores.pin(original);
            }
            self.release_buffer(cx, job.peer, buffer);
            return cx.acknowledge(from);
        }
        let coded = header.length - CHUNK_HEAD_BYTES as u32;
        let source = match head.codec {
            Codec::Hole => Source::Hole,
            Codec::Raw | Codec::Block => Source::File,
        };
        let expected_coded = if source == Source::Hole { 0 } else { head.length };
        let size = digest.object_size;
        let is_hole =
            digest.is_sparse && source == Source::Hole && is_long_hole(head.offset, head.length, size);
        if !is_hole && !is_slice(head.offset, head.length, size) {
            self.release_buffer(cx, job.peer, buffer);
            return cx.close_lane(lane, ErrorCode::Protocol, "sent a chunk that does not fit its object");
        }
        if head.codec == Codec::Raw && u64::from(coded) != expected_coded
            || source == Source::Hole && coded != 0
        {
            self.release_buffer(cx, job.peer, buffer);
            return cx.close_lane(lane, ErrorCode::Protocol, "sent a chunk whose length is wrong");
        }
        let (object, offset, length) = (head.object, head.offset, head.length);
        if let Some(target) = self.targets.get_mut(&(job, object)) {
            target.writes += 1;
        }
        let wire = wire_bytes(&header);
        let task = cx.tasks.insert(Task::Write { job, attempt, object, offset, length, from, buffer, wire });
        let write =
            Output::Write { task: TaskId(task), file, offset, length: length as u32, source, buffer, digest };
        self.store(cx, job, TaskId(task), write);
    }

    /// A chunk arrived as a delta whose baseline is missing or has changed.
    pub(crate) fn handle_undecodable(
        &mut self,
        cx: &mut Context,
        lane: LaneId,
        header: FrameHeader,
        head: ChunkHead,
        buffer: BufferId,
        missing: MissingInput,
    ) {
        let Some(state) = cx.lanes.get_mut(lane).asserted() else { return };
        state.incoming = Incoming::Nothing;
        if self.discard_if_retiring(cx, lane, buffer) {
            return;
        }
        let (Some(from), Some(job)) = (cx.lanes.reference(lane), cx.lanes.key_of(lane, &header)) else {
            return;
        };
        self.release_buffer(cx, job.peer, buffer);
        let ChunkHead { object, offset, length, attempt, .. } = head;
        let target = self.targets.get(&(job, object)).filter(|target| !target.closed);
        if target.is_none_or(|target| target.attempt != attempt) {
            return self.handle_missing_target(cx, from, job, &header, &head);
        }
        if missing == MissingInput::Stalled {
            return cx.defer(from, header.sequence);
        }
        if missing == MissingInput::Parts
            || missing == MissingInput::Baseline && header.flags & FLAG_SPECULATIVE != 0
        {
            // The sender retransmits it as a delta against the actual baseline.
            return cx.return_chunk(from, header.sequence);
        }
        cx.acknowledge(Origin { lane: from, sequence: header.sequence });
        if cx.config.is_home(job) {
            self.chunk_undecodable(cx, job, attempt, object, FileRange { offset, length });
        } else {
            cx.outputs.send_home(job, WorkerMessage::DecodeFailed { job, attempt, object, offset, length });
        }
    }

    pub(crate) fn written(
        &mut self,
        cx: &mut Context,
        task: TaskId,
        result: Result<Hash, ErrorCode>,
        text: &str,
    ) {
        let Some(Task::Write { job, attempt, object, offset, length, from, buffer, wire }) =
            cx.tasks.remove(task.0).asserted()
        else {
            return;
        };
        self.stores.completed(job, cx.now);
        self.start_stores(cx);
        self.release_buffer(cx, job.peer, buffer);
        cx.acknowledge(from);
        if !cx.config.is_home(job) {
            let result = result.map_err(|code| (code, String::from(text)));
            cx.outputs.send_home(
                job,
                WorkerMessage::Written { job, attempt, object, offset, length, wire, result },
            );
        } else {
            match result {
                Ok(hash) => self.chunk_written(
                    cx,
                    AttemptId { job, attempt },
                    object,
                    FileRange { offset, length },
                    wire,
                    hash,
                ),
                Err(code) => self.write_failed(cx, job, attempt, object, code, text),
            }
        }
        self.write_finished(cx, job, attempt, object);
    }

    /// Discards a received task if its lane is about to close, and reports whether it did. The task stays
    /// unacknowledged.
    pub(super) fn discard_if_retiring(&mut self, cx: &mut Context, id: LaneId, buffer: BufferId) -> bool {
        let Some(lane) = cx.lanes.get(id).asserted() else { return false };
        if matches!(lane.retirement, None | Some(Retirement::Draining)) {
            return false;
        }
        self.release_buffer(cx, lane.peer, buffer);
        true
    }

    /// Accepts the chunks of an object that its home worker has opened.
    pub(crate) fn open_target(&mut self, job: JobKey, object: u64, target: Target) {
        self.targets.insert((job, object), target);
    }

    /// The target file for a chunk of this object on this lane, while the target is open.
    pub(crate) fn target_file(
        &self,
        cx: &Context,
        lane: LaneId,
        header: &FrameHeader,
        object: u64,
    ) -> Option<FileId> {
        let job = cx.lanes.key_of(lane, header)?;
        self.targets.get(&(job, object)).filter(|target| !target.closed).map(|target| target.file)
    }

    /// Stops accepting an object's chunks, and notifies its home worker once no write is in flight.
    pub(crate) fn close_target(&mut self, cx: &mut Context, job: JobKey, attempt: u32, object: u64) {
        let target = self.targets.get_mut(&(job, object)).filter(|target| target.attempt == attempt);
        let Some(target) = target else { return };
        target.closed = true;
        if target.writes == 0 {
            self.target_drained(cx, job, attempt, object);
        }
    }

    /// Records the completion of a write.
    pub(super) fn write_finished(&mut self, cx: &mut Context, job: JobKey, attempt: u32, object: u64) {
        let target = self.targets.get_mut(&(job, object)).filter(|target| target.attempt == attempt);
        let Some(target) = target else { return };
        target.writes = target.writes.saturating_sub(1);
        if target.closed && target.writes == 0 {
            self.target_drained(cx, job, attempt, object);
        }
    }

    fn target_drained(&mut self, cx: &mut Context, job: JobKey, attempt: u32, object: u64) {
        self.targets.remove(&(job, object));
        if cx.config.is_home(job) {
            self.object_drained(cx, job, attempt, object);
        } else {
            cx.outputs.send_home(job, WorkerMessage::ObjectDrained { job, attempt, object });
        }
    }
}

/// The pending write that covers this range, if two lanes brought the same chunk. Writing it twice would force a
/// second read of the whole file.
fn write_covering(cx: &Context, job: JobKey, head: &ChunkHead, part: FileRange) -> Option<TaskId> {
    let covers = |(_, task): &(u32, &Task)| match **task {
        Task::Write { job: of, attempt, object: part_of, offset, length, .. } => {
            (of, part_of, attempt) == (job, head.object, head.attempt)
                && offset <= part.offset
                && part.end() <= offset + length
        }
        _ => false,
    };
    cx.tasks.entries().find(covers).map(|(index, _)| TaskId(index))
}
