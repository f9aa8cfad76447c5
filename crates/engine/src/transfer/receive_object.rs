//! The receiver's side of an object: its target, its chunks from all lanes and workers, and its commit.
use alloc::string::String;

use dwcp_abi::wire::{
    BaselineRef, CHUNK_BYTES, CHUNK_HEAD_BYTES, ChunkHead, ChunkRanges, Code, Codec, FLAG_SPECULATIVE,
    FrameHeader, FrameKind, ObjectDone, ObjectEnd, ObjectOpened, ObjectPlain,
};

use super::Engine;
use super::lanes::Incoming;
use super::receiver::{FRAGMENTS_MAX, ReceiveJob, wire_bytes};
use super::task::Task;
use super::write_targets::Target;
use crate::digest::{SubtreeDigests, is_piece};
use crate::io::{
    BufferId, Digest, Hash, JobKey, LaneId, MissingInput, OpenedObject, Output, Source, TargetState, TaskId,
    WorkerMessage,
};
use crate::range::RangeSet;

/// Maximum open objects per job, whatever the sender announces. Each holds an open file.
const OBJECTS_OPEN_MAX: usize = 8192;
/// Maximum `ObjectEnd` frames that wait for their object's target.
const ENDS_MAX: usize = 1024;
/// Maximum length of the message about one object.
const OBJECT_TEXT_MAX: usize = 1024;
const TOO_FRAGMENTED: &str = "the received parts of an object have too many gaps";

#[derive(Debug)]
pub(super) struct ReceiveObject {
    size: u64,
    /// The content at the destination when the object was announced.
    pub(super) baseline: BaselineRef,
    /// How often the baseline's signature has been computed.
    pub(super) signed: u8,
    /// A signature is being computed, and a repeated request shares its result.
    pub(super) signing: bool,
    written: RangeSet,
    /// Parts whose delta could not be decoded.
    undecoded: RangeSet,
    digests: SubtreeDigests,
    end: Option<Hash>,
    committing: bool,
    /// During the commit: the number of workers that have no more writes in flight.
    quiet: u16,
    /// A part was written twice or comes from a previous attempt, so the file may differ from what was hashed.
    needs_verification: bool,
    /// A part comes from a previous attempt or arrived in overlapping pieces, so the digest is not known here.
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
            baseline,
            signed: 0,
            signing: false,
            written,
            undecoded: RangeSet::new(),
            digests: SubtreeDigests::new(size),
            end: None,
            committing: false,
            quiet: 0,
            needs_verification: resumed,
            resumed,
        }
    }
}

impl Engine {
    /// A chunk is in its buffer.
    pub(super) fn chunk(&mut self, lane: LaneId, header: FrameHeader, head: ChunkHead, buffer: BufferId) {
        let Some(state) = self.lane_mut(lane) else { return };
        state.incoming = Incoming::Nothing;
        if self.discard_if_retiring(lane, buffer) {
            return;
        }
        let (Some(from), Some(job)) = (self.lane_ref(lane), self.key_of(lane, &header)) else { return };
        let target = self.targets.get(&(job, head.object));
        let wanted = target.filter(|target| !target.closed && target.attempt == head.attempt);
        let Some(&Target { attempt, file, size, writes, .. }) = wanted else {
            self.release_receive(job.peer, buffer);
            return self.handle_missing_target(from, job, &header, &head);
        };
        let from = (from, header.sequence);
        let part = (head.offset, head.offset.saturating_add(head.length));
        let duplicate_of = if writes > 0 { self.write_covering(job, &head, part) } else { None };
        if self.is_written(job, head.object, part) || duplicate_of.is_some() {
            if let Some(original) = duplicate_of {
                self.stores.pin(original);
            }
            self.release_receive(job.peer, buffer);
            return self.acknowledge(from);
        }
        let coded = header.length - CHUNK_HEAD_BYTES as u32;
        let source = match head.codec {
            Codec::Hole => Source::Hole,
            Codec::Raw | Codec::Block => Source::File,
        };
        let expected_coded = if source == Source::Hole { 0 } else { head.length };
        if !is_piece(head.offset, head.length, size) {
            self.release_receive(job.peer, buffer);
            return self.close_lane(lane, Code::Protocol, "sent a chunk that does not fit its object");
        }
        if head.codec == Codec::Raw && u64::from(coded) != expected_coded
            || source == Source::Hole && coded != 0
        {
            self.release_receive(job.peer, buffer);
            return self.close_lane(lane, Code::Protocol, "sent a chunk whose length is wrong");
        }
        let (object, offset, length) = (head.object, head.offset, head.length);
        if let Some(target) = self.targets.get_mut(&(job, object)) {
            target.writes += 1;
        }
        let wire = wire_bytes(&header);
        let task =
            self.tasks.insert(Task::Write { job, attempt, object, offset, length, from, buffer, wire });
        let write = Output::Write {
            task: TaskId(task),
            file,
            offset,
            length: length as u32,
            source,
            buffer,
            digest: Digest { object_size: size },
        };
        self.store(job, TaskId(task), write);
    }

    /// A chunk arrived as a delta whose baseline is missing or has changed.
    pub(super) fn handle_undecodable(
        &mut self,
        lane: LaneId,
        header: FrameHeader,
        head: ChunkHead,
        buffer: BufferId,
        lack: MissingInput,
    ) {
        let Some(state) = self.lane_mut(lane) else { return };
        state.incoming = Incoming::Nothing;
        if self.discard_if_retiring(lane, buffer) {
            return;
        }
        let (Some(from), Some(job)) = (self.lane_ref(lane), self.key_of(lane, &header)) else { return };
        self.release_receive(job.peer, buffer);
        let ChunkHead { object, offset, length, attempt, .. } = head;
        let target = self.targets.get(&(job, object)).filter(|target| !target.closed);
        if target.is_none_or(|target| target.attempt != attempt) {
            return self.handle_missing_target(from, job, &header, &head);
        }
        if lack == MissingInput::Stalled {
            return self.defer(from, header.sequence);
        }
        if lack == MissingInput::Parts
            || lack == MissingInput::Baseline && header.flags & FLAG_SPECULATIVE != 0
        {
            // The sender retransmits it as a delta against the actual baseline.
            return self.give_back(from, header.sequence);
        }
        self.acknowledge((from, header.sequence));
        if self.is_home(job) {
            self.chunk_undecodable(job, attempt, object, (offset, length));
        } else {
            self.tell(self.home(job), WorkerMessage::DecodeFailed { job, attempt, object, offset, length });
        }
    }

    pub(super) fn chunk_undecodable(&mut self, job: JobKey, attempt: u32, object: u64, part: (u64, u64)) {
        let Some(receive) = self.receive_of(job, attempt) else { return };
        let Some(state) = receive.objects.get_mut(&object) else { return };
        let (start, end) = (part.0, part.0.saturating_add(part.1).min(state.size));
        if start >= end || state.written.contains(start) {
            return;
        }
        state.undecoded.insert(start, end);
        if state.undecoded.fragments() > FRAGMENTS_MAX {
            return self.abort_receive(job, Code::Protocol, TOO_FRAGMENTED);
        }
        // Only whole chunks can be requested. Partly received chunks are requested after `ObjectEnd`.
        let chunk = u64::from(CHUNK_BYTES);
        let part = if state.end.is_some() {
            (start / chunk * chunk, end.div_ceil(chunk).saturating_mul(chunk))
        } else {
            (start, end)
        };
        let chunks = ChunkRanges::of_bytes([part], state.size);
        self.send_frame((job, attempt), FrameKind::ObjectPlain, &ObjectPlain { object, chunks });
    }

    /// Repeats the request for undecodable chunks that have not arrived since.
    fn request_undecoded(&mut self, job: JobKey, object: u64) {
        let Some(receive) = self.receives.get(&job) else { return };
        let Some(state) = receive.objects.get(&object) else { return };
        let attempt = receive.attempt;
        let chunk = u64::from(CHUNK_BYTES);
        let ranges = state.undecoded.iter().flat_map(|(start, end)| {
            let chunks = (start / chunk..end.div_ceil(chunk)).map(move |index| index * chunk);
            chunks.map(|start| (start, (start + chunk).min(state.size)))
        });
        let missing = ranges.filter(|&(start, end)| !state.written.covers(start, end));
        let chunks = ChunkRanges::of_bytes(missing, state.size);
        if !chunks.is_empty() {
            self.send_frame((job, attempt), FrameKind::ObjectPlain, &ObjectPlain { object, chunks });
        }
    }

    pub(super) fn written(&mut self, task: TaskId, result: Result<Hash, Code>, text: &str) {
        let Some(Task::Write { job, attempt, object, offset, length, from, buffer, wire }) =
            self.tasks.remove(task.0)
        else {
            return;
        };
        self.stores.completed(job, self.now);
        self.start_stores();
        self.release_receive(job.peer, buffer);
        self.acknowledge(from);
        if !self.is_home(job) {
            let result = result.map_err(|code| (code, String::from(text)));
            self.tell(
                self.home(job),
                WorkerMessage::Wrote { job, attempt, object, offset, length, wire, result },
            );
        } else {
            match result {
                Ok(hash) => self.wrote(job, attempt, object, (offset, length), wire, hash),
                Err(code) => self.write_failed(job, attempt, object, code, text),
            }
        }
        self.write_finished(job, attempt, object);
    }

    fn is_written(&self, job: JobKey, object: u64, (start, end): (u64, u64)) -> bool {
        let object = self.receives.get(&job).and_then(|receive| receive.objects.get(&object));
        object.is_some_and(|object| object.written.covers(start, end))
    }

    /// The pending write that covers this range, if two lanes brought the same chunk. Writing it twice would force a
    /// second read of the whole file.
    fn write_covering(&self, job: JobKey, head: &ChunkHead, (start, end): (u64, u64)) -> Option<TaskId> {
        let covers = |(_, task): &(u32, &Task)| match **task {
            Task::Write { job: of, attempt, object: part_of, offset, length, .. } => {
                (of, part_of, attempt) == (job, head.object, head.attempt)
                    && offset <= start
                    && end <= offset + length
            }
            _ => false,
        };
        self.tasks.entries().find(covers).map(|(index, _)| TaskId(index))
    }

    fn receive_of(&mut self, job: JobKey, attempt: u32) -> Option<&mut ReceiveJob> {
        self.receives.get_mut(&job).filter(|receive| receive.attempt == attempt)
    }

    /// One more worker has finished its writes of the object. The commit waits for all workers, so that a late
    /// duplicate chunk cannot be written into a verified file.
    pub(super) fn object_quiet(&mut self, job: JobKey, attempt: u32, object: u64) {
        let workers = self.config.workers;
        let state = self.receive_of(job, attempt).and_then(|receive| receive.objects.get_mut(&object));
        let Some(state) = state else { return };
        state.quiet += 1;
        if let Some(digest) = state.end.filter(|_| state.quiet == workers && state.committing) {
            let verify = state.needs_verification;
            self.outputs.push_back(Output::Commit { job, object, digest, verify });
        }
    }

    pub(super) fn wrote(
        &mut self,
        job: JobKey,
        attempt: u32,
        object: u64,
        (offset, length): (u64, u64),
        wire: u64,
        hash: Hash,
    ) {
        let now = self.now;
        let Some(receive) = self.receive_of(job, attempt) else { return };
        receive.last_seen = now;
        let Some(state) = receive.objects.get_mut(&object) else { return };
        let new = state.written.insert(offset, offset + length);
        if state.written.fragments() > FRAGMENTS_MAX {
            return self.abort_receive(job, Code::Protocol, TOO_FRAGMENTED);
        }
        receive.counts.bytes_done = receive.counts.bytes_done.saturating_add(new);
        receive.counts.bytes_wire = receive.counts.bytes_wire.saturating_add(wire);
        if new == length {
            state.digests.insert(offset, length, hash);
        } else {
            state.needs_verification = true;
            state.resumed |= new > 0;
        }
        self.check_object(job, object);
    }

    pub(super) fn write_failed(&mut self, job: JobKey, attempt: u32, object: u64, code: Code, text: &str) {
        if self.receive_of(job, attempt).is_none() {
            return;
        }
        if code == Code::NoSpace {
            return self.abort_receive(job, code, text);
        }
        self.refuse_object(job, object, code, text.as_bytes());
    }

    pub(super) fn object_ended(&mut self, job: JobKey, end: ObjectEnd) {
        let Some(receive) = self.receives.get_mut(&job) else { return };
        receive.last_seen = self.now;
        if receive.finished_objects.contains(end.object) {
            return self.resend_object_done(job, end.object);
        }
        let Some(state) = receive.objects.get_mut(&end.object) else {
            // The frame is speculative and the target is not open yet. If it cannot be stored, the sender retransmits
            // it.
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
            return self.refuse_object(job, end.object, Code::Changed, b"its size changed while it was sent");
        }
        state.end = Some(end.digest);
        self.request_undecoded(job, end.object);
        self.check_object(job, end.object);
    }

    /// The sender has abandoned an object.
    pub(super) fn object_given_up(&mut self, job: JobKey, done: ObjectDone<'_>) {
        let Some(receive) = self.receives.get_mut(&job) else { return };
        receive.last_seen = self.now;
        match receive.objects.get(&done.object) {
            // The object is complete and about to be committed.
            Some(state) if state.committing => {}
            Some(_) => {
                let code = if done.code == Code::Ok { Code::Io } else { done.code };
                self.refuse_object(job, done.object, code, done.text);
            }
            None if receive.finished_objects.contains(done.object) => {
                self.resend_object_done(job, done.object)
            }
            None => {}
        }
    }

    /// The sender has not received an object's `ObjectOpened`.
    pub(super) fn object_queried(&mut self, job: JobKey, query: ObjectOpened) {
        let Some(receive) = self.receives.get_mut(&job) else { return };
        receive.last_seen = self.now;
        let (attempt, object) = (receive.attempt, query.object);
        if receive.objects.contains_key(&object) {
            self.send_opened(job, object);
            self.request_undecoded(job, object);
        } else if receive.failed.contains(object) {
            self.resend_object_done(job, object);
        } else if receive.finished_objects.contains(object) {
            // The object finished without any data, so the file was already up to date.
            self.send_already_present((job, attempt), object);
        }
    }

    /// Sends `ObjectOpened` with the chunks that the target already contains.
    fn send_opened(&mut self, job: JobKey, object: u64) {
        let Some(receive) = self.receives.get(&job) else { return };
        let Some(state) = receive.objects.get(&object) else { return };
        let chunks = ChunkRanges::of_bytes(state.written.iter(), state.size);
        let attempt = receive.attempt;
        let opened = ObjectOpened { object, held: false, chunks, baseline: state.baseline };
        self.send_frame((job, attempt), FrameKind::ObjectOpened, &opened);
    }

    fn send_already_present(&mut self, job: (JobKey, u32), object: u64) {
        let (chunks, baseline) = (ChunkRanges::NONE, BaselineRef::NOTHING);
        let opened = ObjectOpened { object, held: true, chunks, baseline };
        self.send_frame(job, FrameKind::ObjectOpened, &opened);
    }

    /// Retransmits an object's `ObjectDone`.
    fn resend_object_done(&mut self, job: JobKey, object: u64) {
        let Some(receive) = self.receives.get(&job) else { return };
        let done = if receive.failed.contains(object) {
            ObjectDone { object, code: Code::Io, text: b"it could not be stored; see the job's result" }
        } else {
            ObjectDone { object, code: Code::Ok, text: b"" }
        };
        let attempt = receive.attempt;
        self.send_frame((job, attempt), FrameKind::ObjectDone, &done);
    }

    /// Commits an object once every byte is written and the digest matches the sender's.
    fn check_object(&mut self, job: JobKey, object: u64) {
        let Some(receive) = self.receives.get_mut(&job) else { return };
        let attempt = receive.attempt;
        let Some(state) = receive.objects.get_mut(&object) else { return };
        let (Some(expected), false) = (state.end, state.committing) else { return };
        if state.written.covered() < state.size {
            return;
        }
        // A resumed object is verified by reading it back during the commit.
        if !state.resumed && state.digests.root() != Some(expected) {
            self.error_counters.refused += 1;
            let text = b"the received data differs from the source; send it again, and check for faulty memory or a changing source";
            return self.refuse_object(job, object, Code::Integrity, text);
        }
        state.committing = true;
        self.broadcast(&WorkerMessage::ObjectGone { job, attempt, object });
        self.close_target(job, attempt, object);
    }

    pub(super) fn committed(&mut self, job: JobKey, object: u64, result: Result<(), (Code, &str)>) {
        let (code, text) = match result {
            Ok(()) => (Code::Ok, ""),
            Err((code, text)) => (code, text),
        };
        self.error_counters.refused += u64::from(code == Code::Integrity);
        if code == Code::NoSpace {
            // The complete file keeps its temporary name, and the next attempt resumes from it.
            return self.abort_receive(job, code, text);
        }
        let receive = self.receives.get(&job);
        let resumed =
            receive.and_then(|receive| receive.objects.get(&object)).is_some_and(|state| state.resumed);
        if code == Code::Integrity && resumed {
            // The partial file came from a different source and has been removed. The next attempt starts from the
            // beginning.
            let text =
                alloc::format!("{text}: the partial file was discarded and will be sent from the start");
            return self.abort_receive(job, Code::Again, &text);
        }
        self.finish_receive_object(job, object, code, text.as_bytes());
    }

    fn refuse_object(&mut self, job: JobKey, object: u64, code: Code, text: &[u8]) {
        let Some(receive) = self.receives.get_mut(&job) else { return };
        if receive.objects.contains_key(&object) {
            let text = String::from_utf8_lossy(&text[..text.len().min(OBJECT_TEXT_MAX)]).into_owned();
            // Only the sender reports `NotFound`.
            let left_out = code == Code::NotFound;
            self.outputs.push_back(Output::Discard { job, object, text, left_out });
        }
        self.finish_receive_object(job, object, code, text);
    }

    fn finish_receive_object(&mut self, job: JobKey, object: u64, code: Code, text: &[u8]) {
        let Some(receive) = self.receives.get_mut(&job) else { return };
        let (attempt, end) = (receive.attempt, object.saturating_add(1));
        let text = &text[..text.len().min(OBJECT_TEXT_MAX)];
        if receive.objects.remove(&object).is_some() && code != Code::Ok {
            receive.counts.failures = receive.counts.failures.saturating_add(1);
        }
        if code != Code::Ok {
            receive.failed.insert(object, end);
            if receive.first_error.is_empty() {
                receive.first_error = String::from_utf8_lossy(text).into_owned();
            }
        }
        receive.finished_objects.insert(object, end);
        if receive.finished_objects.fragments() > FRAGMENTS_MAX {
            return self.abort_receive(
                job,
                Code::Protocol,
                "the object numbers of this job have too many gaps",
            );
        }
        self.targets.remove(&(job, object));
        self.broadcast(&WorkerMessage::ObjectGone { job, attempt, object });
        self.send_frame((job, attempt), FrameKind::ObjectDone, &ObjectDone { object, code, text });
        self.maybe_finish(job);
    }

    pub(super) fn object_placed(&mut self, job: JobKey, placed: OpenedObject) {
        let OpenedObject { object, place, size, held, baseline } = placed;
        let Some(receive) = self.receives.get_mut(&job) else { return };
        if receive.finished_objects.contains(object) {
            return;
        }
        let attempt = receive.attempt;
        match place {
            TargetState::Held => {
                receive.finished_objects.insert(object, object.saturating_add(1));
                receive.counts.bytes_total = receive.counts.bytes_total.saturating_add(size);
                receive.counts.bytes_done = receive.counts.bytes_done.saturating_add(size);
                receive.counts.bytes_resumed = receive.counts.bytes_resumed.saturating_add(size);
                self.broadcast(&WorkerMessage::ObjectGone { job, attempt, object });
                self.send_already_present((job, attempt), object);
            }
            TargetState::Refused(code) => {
                self.finish_receive_object(job, object, code, b"it cannot be stored; see the job's result")
            }
            TargetState::Open(file) => {
                if !receive.objects.contains_key(&object) {
                    if receive.objects.len() >= OBJECTS_OPEN_MAX {
                        let text = "the peer announces too many objects at once";
                        return self.abort_receive(job, Code::Busy, text);
                    }
                    receive.counts.bytes_total = receive.counts.bytes_total.saturating_add(size);
                    let state = ReceiveObject::new(size, &held, baseline);
                    let resumed = state.written.covered();
                    receive.counts.bytes_done = receive.counts.bytes_done.saturating_add(resumed);
                    receive.counts.bytes_resumed = receive.counts.bytes_resumed.saturating_add(resumed);
                    receive.objects.insert(object, state);
                    let target = Target { attempt, file, size, writes: 0, closed: false };
                    self.targets.insert((job, object), target);
                    self.broadcast(&WorkerMessage::Object { job, attempt, object, file, size });
                }
                self.send_opened(job, object);
            }
        }
        let end = self.receives.get_mut(&job).and_then(|receive| receive.ends.remove(&object));
        if let Some(end) = end.filter(|_| matches!(place, TargetState::Open(_))) {
            self.object_ended(job, end);
        }
    }
}
