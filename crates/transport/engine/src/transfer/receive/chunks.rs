//! Incoming chunks, and the files into which this worker writes them. A job's home worker opens a target on all
//! workers, and each reports when its last write has finished.
use alloc::boxed::Box;

use dwcp_abi::wire::{CHUNK_HEAD_BYTES, ChunkHead, Codec, ErrorCode, FLAG_SPECULATIVE, FrameHeader};
use dwcp_outcome::Cause;

use super::ReceiveSide;
use super::packs::wire_bytes;
use crate::digest::{is_long_hole, is_slice};
use crate::invariant::Invariant as _;
use crate::io::{
    BufferId, Digest, FileId, Hash, JobKey, LaneId, MissingInput, ObjectRange, Output, Source, TaskId,
    WorkerMessage,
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
        let Some((from, job)) = self.take_incoming(cx, lane, &header, buffer) else { return };
        let target = self.targets.get(&(job, head.object));
        let wanted = target.filter(|target| !target.closed && target.attempt == head.attempt);
        let Some(&Target { attempt, file, digest, writes, .. }) = wanted else {
            self.release_buffer(cx, job.peer, buffer);
            return self.handle_missing_target(cx, from.lane, job, &header, &head);
        };
        let ChunkHead { object, offset, length, .. } = head;
        let part = ObjectRange { job, attempt, object, offset, length };
        let duplicate_of = if writes > 0 { write_covering(cx, part) } else { None };
        if self.is_written(part) || duplicate_of.is_some() {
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
        if let Some(target) = self.targets.get_mut(&(job, object)) {
            target.writes += 1;
        }
        let wire = wire_bytes(&header);
        let task = cx.tasks.insert(Task::Write { part, from, buffer, wire });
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
        let Some((from, job)) = self.take_incoming(cx, lane, &header, buffer) else { return };
        self.release_buffer(cx, job.peer, buffer);
        let ChunkHead { object, offset, length, attempt, .. } = head;
        let target = self.targets.get(&(job, object)).filter(|target| !target.closed);
        if target.is_none_or(|target| target.attempt != attempt) {
            return self.handle_missing_target(cx, from.lane, job, &header, &head);
        }
        if missing == MissingInput::Stalled {
            return cx.defer(from.lane, header.sequence);
        }
        if missing == MissingInput::Parts
            || missing == MissingInput::Baseline && header.flags & FLAG_SPECULATIVE != 0
        {
            // The sender retransmits it as a delta against the actual baseline.
            return cx.return_chunk(from.lane, header.sequence);
        }
        cx.acknowledge(from);
        let part = ObjectRange { job, attempt, object, offset, length };
        if cx.config.is_home(job) {
            self.chunk_undecodable(cx, part);
        } else {
            cx.outputs.send_home(job, WorkerMessage::DecodeFailed { part });
        }
    }

    pub(crate) fn written(&mut self, cx: &mut Context, task: TaskId, result: Result<Hash, Cause>) {
        let Some(Task::Write { part, from, buffer, wire }) = cx.tasks.remove(task.0).asserted() else {
            return;
        };
        let ObjectRange { job, attempt, object, .. } = part;
        self.stores.completed(job, cx.now);
        self.start_stores(cx);
        self.release_buffer(cx, job.peer, buffer);
        cx.acknowledge(from);
        if !cx.config.is_home(job) {
            let result = result.map_err(Box::new);
            cx.outputs.send_home(job, WorkerMessage::Written { part, wire, result });
        } else {
            match result {
                Ok(hash) => self.chunk_written(cx, part, wire, hash),
                Err(cause) => self.write_failed(cx, part, cause),
            }
        }
        self.write_finished(cx, job, attempt, object);
    }

    /// Ends the reception of a task, and returns its origin and its job. If its lane is about to close, the task is
    /// discarded and stays unacknowledged.
    pub(super) fn take_incoming(
        &mut self,
        cx: &mut Context,
        id: LaneId,
        header: &FrameHeader,
        buffer: BufferId,
    ) -> Option<(Origin, JobKey)> {
        let job = cx.lanes.key_of(id, header).asserted()?;
        let lane = cx.lanes.get_mut(id)?;
        lane.incoming = Incoming::Nothing;
        if !matches!(lane.retirement, None | Some(Retirement::Draining)) {
            self.release_buffer(cx, job.peer, buffer);
            return None;
        }
        Some((Origin { lane: cx.lanes.reference(id)?, sequence: header.sequence }, job))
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
fn write_covering(cx: &Context, part: ObjectRange) -> Option<TaskId> {
    let covers = |(_, task): &(u32, &Task)| match **task {
        Task::Write { part: other, .. } => {
            (other.job, other.attempt, other.object) == (part.job, part.attempt, part.object)
                && other.offset <= part.offset
                && part.end() <= other.end()
        }
        _ => false,
    };
    cx.tasks.entries().find(covers).map(|(index, _)| TaskId(index))
}
