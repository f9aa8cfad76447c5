//! Hashes the parts of objects that the receiver has from a previous attempt, because the digest covers the whole
//! object. The home worker reads them while the lanes send the rest.
use dwcp_abi::wire::{CHUNK_BYTES, Code};

use super::Engine;
use super::send_queue::Piece;
use super::task::Task;
use crate::io::{Hash, JobKey, Source, TaskId};

/// Concurrent reads per worker: enough to keep a disk busy. At least half of the buffers remain for the lanes.
const HASHING_MAX: u32 = 4;

impl Engine {
    /// Starts reads of resumed parts, up to the limit. They get free buffers first, because busy lanes would otherwise
    /// starve them.
    pub(super) fn hash_known(&mut self) {
        let most = (self.config.send_buffers.len() as u32 / 2).clamp(1, HASHING_MAX);
        // Stalled reads must not keep the other jobs from hashing.
        let stalled = (self.reads.stalled_operations(|_| true) as u32).min(most);
        while self.hashing < most + stalled {
            let free = !self.free_send.is_empty();
            let next = self.sends.iter_mut().filter(|(job, _)| !self.reads.is_stalled(**job)).find_map(
                |(&job, send)| {
                    let extent =
                        send.known.front_mut().filter(|extent| free || extent.source == Source::Hole)?;
                    let piece = extent.cut(u64::from(CHUNK_BYTES));
                    if extent.start >= extent.end {
                        send.known.pop_front();
                    }
                    Some((job, send.attempt, piece))
                },
            );
            let Some((job, attempt, piece)) = next else { return };
            self.hash_piece(job, attempt, piece);
        }
    }

    fn hash_piece(&mut self, job: JobKey, attempt: u32, piece: Piece) {
        // The buffer is not charged to a peer, because its release depends only on the disk.
        let buffer = if piece.source == Source::File { self.free_send.pop() } else { None };
        self.hashing += 1;
        let task = self.tasks.insert(Task::Known { job, attempt, piece, buffer });
        self.read_piece(job, TaskId(task), &piece, buffer);
    }

    /// Schedules a withdrawn read again.
    pub(super) fn return_known(&mut self, task: TaskId) {
        let Some(Task::Known { job, attempt, piece, buffer }) = self.tasks.remove(task.0) else { return };
        self.hashing -= 1;
        self.free_send.extend(buffer);
        let send = self.sends.get_mut(&job).filter(|send| send.attempt == attempt);
        if let Some(send) = send.filter(|send| send.objects.contains_key(&piece.object)) {
            send.known.push_front(piece.into());
        }
    }

    /// A resumed part was read and hashed.
    pub(super) fn known_read(&mut self, task: TaskId, result: Result<Hash, Code>) {
        let Some(Task::Known { job, attempt, piece, buffer }) = self.tasks.remove(task.0) else { return };
        self.hashing -= 1;
        self.free_send.extend(buffer);
        self.part_read(job, attempt, piece.object, (piece.offset, piece.length), result);
        self.hash_known();
        self.pump_all();
    }
}
