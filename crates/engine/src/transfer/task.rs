//! Tasks in flight: outgoing chunks and packs from their assignment to a lane until their acknowledgement, and incoming
//! ones until they are written or unpacked.
use dwcp_abi::wire::{ChunkHead, Code, Codec, FLAG_SPECULATIVE, PIECE_BYTES, PackHead};

use super::Engine;
use super::lanes::LaneRef;
use super::outbox::flags_of;
use super::send_queue::{FullPack, Piece};
use crate::io::{BufferId, Digest, Hash, JobKey, LaneId, Output, PeerId, Source, TaskId, WorkerMessage};

#[derive(Debug)]
pub(super) enum Task {
    Chunk {
        job: JobKey,
        attempt: u32,
        piece: Piece,
        lane: LaneRef,
        buffer: Option<BufferId>,
        read: bool,
        /// The chunk is also being sent on another lane.
        hedged: bool,
        wire: u64,
    },
    /// A part that the receiver already has. It is read for the digest but not sent.
    Known {
        job: JobKey,
        attempt: u32,
        piece: Piece,
        buffer: Option<BufferId>,
    },
    Pack {
        job: JobKey,
        attempt: u32,
        pack: FullPack,
        /// The pack is stored elsewhere, but until it is sent it uses as much of the driver's capacity as a chunk.
        buffer: Option<BufferId>,
        wire: u64,
    },
    Write {
        job: JobKey,
        attempt: u32,
        object: u64,
        offset: u64,
        length: u64,
        from: (LaneRef, u64),
        buffer: BufferId,
        wire: u64,
    },
    Unpack {
        job: JobKey,
        head: PackHead,
        from: (LaneRef, u64),
        buffer: BufferId,
        wire: u64,
    },
}

impl Task {
    /// The task's job, and its size on a lane.
    pub(super) fn bytes(&self) -> (JobKey, u64) {
        match self {
            Self::Chunk { job, piece, .. } => (*job, piece.bytes()),
            Self::Pack { job, pack, .. } => (*job, pack.weight),
            Self::Known { job, .. } | Self::Write { job, .. } | Self::Unpack { job, .. } => (*job, 0),
        }
    }

    /// The lane and sequence number of a received task.
    pub(super) fn origin(&self) -> Option<(LaneRef, u64)> {
        match self {
            Self::Write { from, .. } | Self::Unpack { from, .. } => Some(*from),
            Self::Chunk { .. } | Self::Known { .. } | Self::Pack { .. } => None,
        }
    }

    /// The task's job, and the bytes with which it can still delay later tasks on its lane.
    fn queued_bytes(&self) -> (JobKey, u64) {
        match *self {
            // Once the kernel has accepted a task, only its tail is still local. The rest is in flight or waits for the
            // peer's disk.
            Self::Chunk { job, wire, .. } | Self::Pack { job, wire, .. } if wire > 0 => {
                (job, wire.min(u64::from(PIECE_BYTES)))
            }
            // Most of an unsplit chunk is in the baseline, so its delta is small.
            Self::Chunk { job, ref piece, .. } if piece.whole => {
                (job, piece.bytes().min(u64::from(PIECE_BYTES)))
            }
            _ => self.bytes(),
        }
    }
}

impl Engine {
    /// Registers an outgoing task and counts its queued bytes.
    fn add_task(&mut self, task: Task) -> TaskId {
        let (job, bytes) = task.queued_bytes();
        self.update_queued_bytes(job, 0, bytes);
        TaskId(self.tasks.insert(task))
    }

    /// Removes an outgoing task and its queued bytes.
    pub(super) fn remove_task(&mut self, task: TaskId) -> Option<Task> {
        let task = self.tasks.remove(task.0)?;
        let (job, bytes) = task.queued_bytes();
        self.update_queued_bytes(job, bytes, 0);
        Some(task)
    }

    /// Starts reading a piece for a lane.
    pub(super) fn read_for(
        &mut self,
        (job, attempt): (JobKey, u32),
        piece: Piece,
        hedged: bool,
        lane: LaneRef,
    ) {
        let buffer = self.buffer_for(job.peer, &piece);
        let task =
            self.add_task(Task::Chunk { job, attempt, piece, lane, buffer, read: false, hedged, wire: 0 });
        if let Some(state) = self.lane_at(lane) {
            state.assigned += 1;
        }
        self.read_piece(job, task, &piece, buffer);
    }

    /// Takes a send buffer for a piece. A hole needs none.
    fn buffer_for(&mut self, peer: PeerId, piece: &Piece) -> Option<BufferId> {
        match piece.source {
            Source::File => self.take_send(peer),
            Source::Hole => None,
        }
    }

    /// Requests that a piece is read and hashed. A hole needs no storage and bypasses the queue.
    pub(super) fn read_piece(&mut self, job: JobKey, task: TaskId, piece: &Piece, buffer: Option<BufferId>) {
        let read = Output::Read {
            task,
            file: piece.file,
            offset: piece.offset,
            length: piece.length as u32,
            source: piece.source,
            buffer: buffer.unwrap_or(BufferId(u32::MAX)),
            digest: Digest { object_size: piece.size },
        };
        if buffer.is_none() {
            return self.outputs.push_back(read);
        }
        self.reads.push(job, task, read);
        self.start_reads();
    }

    /// Queues a pack on a lane.
    pub(super) fn pack_for(&mut self, job: JobKey, attempt: u32, pack: FullPack, lane: LaneRef) {
        let buffer = self.take_send(job.peer);
        let task = self.add_task(Task::Pack { job, attempt, pack, buffer, wire: 0 });
        if let Some(state) = self.lane_at(lane) {
            state.assigned += 1;
            state.ready.push_back(task);
        }
        self.send_next(lane.id);
    }

    /// A chunk was read and hashed.
    pub(super) fn read(&mut self, task: TaskId, result: Result<Hash, Code>) {
        if let Some(
            &Task::Known { job, buffer: Some(_), .. }
            | &Task::Chunk { job, buffer: Some(_), read: false, .. },
        ) = self.tasks.get(task.0)
        {
            self.reads.completed(job, self.now);
            self.start_reads();
        }
        if let Some(Task::Known { .. }) = self.tasks.get(task.0) {
            return self.known_read(task, result);
        }
        let Some(Task::Chunk { job, attempt, piece, lane, buffer, read, .. }) = self.tasks.get_mut(task.0)
        else {
            return;
        };
        if core::mem::replace(read, true) {
            return;
        }
        let (job, attempt, piece, lane, buffer) = (*job, *attempt, *piece, *lane, *buffer);
        self.part_read_anywhere(job, attempt, piece.object, (piece.offset, piece.length), result);
        let still_wanted = result.is_ok() && self.is_wanted(job, attempt);
        if still_wanted && let Some(state) = self.lane_at(lane).filter(|state| !state.closing && !state.late)
        {
            state.ready.push_back(task);
            return self.send_next(lane.id);
        }
        if let Some(state) = self.lane_at(lane) {
            state.assigned -= 1;
        }
        self.remove_task(task);
        self.release_send(job.peer, buffer);
        if still_wanted {
            self.return_piece(job, attempt, piece);
        }
        self.offer(lane.id);
        self.pump_all();
    }

    pub(super) fn send_task(&mut self, lane: LaneId, task: TaskId, sequence: u64) {
        let output = match self.tasks.get(task.0) {
            Some(&Task::Chunk { job, attempt, piece, buffer, .. }) => {
                let codec = match piece.source {
                    Source::File => Codec::Raw,
                    Source::Hole => Codec::Hole,
                };
                let head = ChunkHead {
                    object: piece.object,
                    offset: piece.offset,
                    length: piece.length,
                    codec,
                    reserved: [0; 3],
                    attempt,
                };
                let buffer = buffer.unwrap_or(BufferId(u32::MAX));
                let ahead = if piece.ahead { FLAG_SPECULATIVE } else { 0 };
                let (flags, file) = (flags_of(job) | ahead, piece.file);
                Output::SendChunk { lane, job: job.id, flags, sequence, buffer, file, head }
            }
            Some(&Task::Pack { job, attempt, pack, .. }) => Output::SendPack {
                lane,
                job: job.id,
                flags: flags_of(job),
                sequence,
                pack: pack.pack,
                head: PackHead { number: pack.number, attempt, plain_length: 0 },
            },
            Some(Task::Known { .. } | Task::Write { .. } | Task::Unpack { .. }) | None => {
                debug_assert!(false, "only chunks and packs are queued on lanes");
                return;
            }
        };
        self.outputs.push_back(output);
    }

    /// The kernel has accepted all of a task, so its buffer is freed. If the data is lost, the source is read again.
    pub(super) fn task_sent(&mut self, task: TaskId, bytes: u64) {
        let Some(task) = self.tasks.get_mut(task.0) else { return };
        let (job, before) = task.queued_bytes();
        let mut freed = None;
        match task {
            Task::Chunk { buffer, wire, .. } | Task::Pack { buffer, wire, .. } => {
                (*wire, freed) = (bytes, buffer.take());
            }
            Task::Known { .. } | Task::Write { .. } | Task::Unpack { .. } => {}
        }
        let (_, now) = task.queued_bytes();
        self.update_queued_bytes(job, before, now);
        self.release_send(job.peer, freed);
    }

    pub(super) fn task_acknowledged(&mut self, task: TaskId) {
        if let Some((job, _)) = self.tasks.get(task.0).map(Task::bytes) {
            self.stop_probing(job);
        }
        match self.remove_task(task) {
            Some(Task::Chunk { job, attempt, piece, wire, .. }) => {
                let Piece { object, length, .. } = piece;
                if self.is_home(job) {
                    self.refund(job, piece.bytes().saturating_sub(wire));
                    self.part_done(job, attempt, object, length, wire);
                } else {
                    self.tell(self.home(job), WorkerMessage::PartDone { job, attempt, object, length, wire });
                }
            }
            Some(Task::Pack { job, attempt, pack, wire, .. }) => {
                let hedged = self.hedged_packs.remove(&pack.pack);
                if hedged == Some(false) {
                    // The other lane may still need the pack.
                    self.hedged_packs.insert(pack.pack, true);
                } else {
                    self.outputs.push_back(Output::DropPack { pack: pack.pack });
                }
                if hedged == Some(true) {
                    self.resent_anywhere(job, attempt, wire);
                } else if self.is_home(job) {
                    self.refund(job, pack.weight.saturating_sub(wire));
                    self.pack_counted(job, attempt, (pack.entries, pack.bytes), wire);
                } else {
                    let FullPack { entries, bytes, .. } = pack;
                    self.tell(self.home(job), WorkerMessage::PackDone { job, attempt, entries, bytes, wire });
                }
            }
            Some(Task::Known { .. } | Task::Write { .. } | Task::Unpack { .. }) | None => {}
        }
    }

    /// Schedules a task's work again, because its lane died or the task was withdrawn or deferred.
    pub(super) fn return_task(&mut self, task: TaskId) {
        match self.remove_task(task) {
            Some(Task::Chunk { job, attempt, piece, buffer, wire, .. }) => {
                self.release_send(job.peer, buffer);
                self.resent_anywhere(job, attempt, wire);
                self.return_piece(job, attempt, piece);
            }
            Some(Task::Pack { job, attempt, pack, buffer, wire }) => {
                self.release_send(job.peer, buffer);
                self.resent_anywhere(job, attempt, wire);
                match self.hedged_packs.remove(&pack.pack) {
                    None => self.return_pack(job, attempt, pack),
                    // The other copy is still in flight.
                    Some(false) => {}
                    Some(true) => self.outputs.push_back(Output::DropPack { pack: pack.pack }),
                }
            }
            Some(Task::Known { .. } | Task::Write { .. } | Task::Unpack { .. }) | None => {}
        }
    }

    fn return_piece(&mut self, job: JobKey, attempt: u32, piece: Piece) {
        if let Some((current, work)) = self.work_of(job)
            && current == attempt
        {
            work.returned.push_back(piece);
            self.has_work(job);
        }
    }

    pub(super) fn return_pack(&mut self, job: JobKey, attempt: u32, pack: FullPack) {
        match self.work_of(job) {
            Some((current, work)) if current == attempt => {
                work.packs.push_front(pack);
                self.has_work(job);
            }
            _ => self.outputs.push_back(Output::DropPack { pack: pack.pack }),
        }
    }
}
