//! The simulated disk: executes a worker's operations when they are due, including chunk reads and writes. The sender's
//! tree operations are in `scanner`, and the receiver's in `tree`.
use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{BaselineRef, ContentId, EARLY_PACKS_MAX, ErrorCode, PACK_HEAD_BYTES, PackHead};
use dwcp_engine::{Hash, Source, Time, ZERO_CHUNK, ZEROS};

use super::comparison::leaf;
use super::{Event, World};
use crate::node::File;
use crate::op::{Completion, Op, Slice};
use crate::scenario::MS;

/// Record kinds of a simulated pack. A record is the kind, the entry's index, and fields that depend on the kind.
pub(super) const SMALL: u8 = 1;
pub(super) const LARGE: u8 = 2;
pub(super) const OFFERED: u8 = 9;
pub(super) const DIR_METADATA: u8 = 3;
pub(super) const FAILED: u8 = 4;
/// Probability that a changing entry changes between two reads.
const CHANGES_PER_MILLE: u64 = 300;
/// Probability that a write is followed by a flush.
const FLUSHES_PER_MILLE: u64 = 150;
/// Maximum signature length. It exceeds what a lane sends at once.
const SIGNATURE_BYTES: u64 = 300_000;
const VERSIONS_MAX: usize = 5;
/// Interval at which a speculative pack checks whether its job is open.
const EARLY_POLL_INTERVAL: Time = 50 * MS;

/// The stand-in for a job's path.
pub(super) fn path_of(job: usize) -> Vec<u8> {
    [&b"DWCPSIM:"[..], &(job as u64).to_le_bytes()].concat()
}

pub(super) fn job_of(path: &[u8]) -> Option<usize> {
    let number = path.strip_prefix(b"DWCPSIM:")?;
    Some(u64::from_le_bytes(number.try_into().ok()?) as usize)
}

impl World {
    /// Executes an operation and queues its completion.
    pub(super) fn execute(&mut self, node: usize, worker: usize, op: Op) {
        let completion = match op {
            Op::Read(slice) => Some(self.execute_read(node, worker, slice)),
            Op::Write(slice) => Some(self.execute_write(node, worker, slice)),
            Op::OpenScanner { job, serial, sources } => self.open_scanner(node, job, serial, sources),
            Op::Fill { job, serial } => self.fill(node, worker, job, serial),
            Op::FillDirMetadata { job, serial } => self.fill_dir_metadata(node, job, serial),
            Op::Prepare { job, serial, object, file } => self.prepare(node, job, serial, object, file),
            Op::Sign { job, serial, object } => {
                let signature = vec![7; self.rng.below(SIGNATURE_BYTES) as usize];
                Some(Completion::Signed { job, serial, object, signature })
            }
            Op::HashSegments { job, serial, range } => self.hash_segments(node, job, serial, range),
            Op::CompareSegments { job, serial, range, tags } => {
                self.compare_segments(node, job, serial, range, &tags)
            }
            Op::CheckSource { job, serial, object } => self.check_source(node, job, serial, object),
            Op::OpenReceiver { job, serial, destination } => {
                self.open_receiver(node, job, serial, destination)
            }
            Op::Unpack { task, job, attempt, polls_left, buffer, length } => {
                let (tree, is_closed) =
                    (self.nodes[node].trees.get(&job), self.nodes[node].closed_trees.contains(&job));
                let may_come = tree.map_or(!is_closed, |tree| tree.attempt == attempt && !tree.ready);
                let bytes = &self.nodes[node].workers[worker].buffers[buffer.0 as usize];
                let head = PackHead::decode(&bytes[..PACK_HEAD_BYTES]);
                let is_early = head.is_ok_and(|head| head.number < EARLY_PACKS_MAX);
                if polls_left > 0 && may_come {
                    let polls_left = polls_left - 1;
                    let op = Op::Unpack { task, job, attempt, polls_left, buffer, length };
                    let epoch = self.nodes[node].epoch;
                    return self.after(EARLY_POLL_INTERVAL, Event::Op { node, epoch, worker, op });
                }
                if is_early && may_come {
                    self.nodes[node].workers[worker].busy.remove(&buffer);
                    return self.complete(node, worker, Completion::Unclaimed { task });
                }
                self.nodes[node].workers[worker].busy.remove(&buffer);
                let bytes = self.nodes[node].workers[worker].buffers[buffer.0 as usize].clone();
                Some(self.unpack(node, task, job, attempt, &bytes[..PACK_HEAD_BYTES + length as usize]))
            }
            Op::Commit { job, serial, object, verify } => self.commit(node, job, serial, object, verify),
            Op::Finish { job, serial } => self.finish(node, job, serial),
        };
        if let Some(completion) = completion {
            self.complete(node, worker, completion);
        }
    }

    fn execute_read(&mut self, node: usize, worker: usize, slice: Slice) -> Completion {
        let Slice { task, buffer, .. } = slice;
        self.nodes[node].workers[worker].busy.remove(&buffer);
        Completion::Read { task, result: self.read(node, worker, slice) }
    }

    fn read(&mut self, node: usize, worker: usize, slice: Slice) -> Result<Hash, ErrorCode> {
        let Some(&File::Source { job, entry, .. }) = self.nodes[node].files.get(&slice.file) else {
            return Err(ErrorCode::Io);
        };
        let changes = self.faults_on() && self.rng.chance(CHANGES_PER_MILLE);
        let node = &mut self.nodes[node];
        let entry = &mut self.jobs[job].entries[entry];
        if changes && entry.will_change && entry.versions.len() < VERSIONS_MAX {
            entry.change(&mut self.rng);
        }
        assert!(slice.offset + u64::from(slice.length) <= entry.size(), "a read beyond the end of its file");
        let range = slice.offset as usize..slice.offset as usize + slice.length as usize;
        let end = slice.offset + u64::from(slice.length);
        if entry.read_fails && end == entry.size() {
            return Err(ErrorCode::Io);
        }
        let bytes = match slice.source {
            Source::Hole if slice.digest.is_sparse => return Ok(ZEROS),
            Source::Hole => &ZERO_CHUNK[..slice.length as usize],
            Source::File => &entry.current()[range],
        };
        if slice.source == Source::File {
            let buffer = &mut node.workers[worker].buffers[slice.buffer.0 as usize];
            buffer.clear();
            buffer.extend_from_slice(bytes);
        }
        Ok(leaf(bytes, slice.offset, slice.digest))
    }

    fn execute_write(&mut self, node: usize, worker: usize, slice: Slice) -> Completion {
        let Slice { task, buffer, .. } = slice;
        self.nodes[node].workers[worker].busy.remove(&buffer);
        Completion::Written { task, result: self.write(node, worker, slice) }
    }

    fn write(&mut self, index: usize, worker: usize, slice: Slice) -> Result<Hash, ErrorCode> {
        let full = self.is_full(index);
        let node = &mut self.nodes[index];
        let flushes = self.rng.chance(FLUSHES_PER_MILLE);
        let Some(File::Partial { tree, partial, writes, committing }) = node.files.get_mut(&slice.file)
        else {
            return Err(ErrorCode::Io);
        };
        assert!(!*committing, "a chunk is written into a file that is being committed");
        *writes -= 1;
        let object = node.trees.get(tree).and_then(|tree| {
            let object = tree.objects.values().find(|object| object.file == Some(slice.file))?;
            Some(&self.jobs[tree.job?].entries[object.entry])
        });
        if object.is_some_and(|entry| entry.write_fails) {
            return Err(ErrorCode::Io);
        }
        if full {
            return Err(ErrorCode::NoSpace);
        }
        let range = slice.offset as usize..slice.offset as usize + slice.length as usize;
        let target = partial.bytes.get_mut(range).expect("a write beyond the end of its file");
        let payload = match slice.source {
            Source::Hole if slice.digest.is_sparse => {
                target.fill(0);
                partial.record_write(slice.offset, u64::from(slice.length), flushes);
                return Ok(ZEROS);
            }
            Source::Hole => &ZERO_CHUNK[..slice.length as usize],
            Source::File => {
                let buffer = &node.workers[worker].buffers[slice.buffer.0 as usize];
                &buffer[dwcp_abi::wire::CHUNK_HEAD_BYTES..][..slice.length as usize]
            }
        };
        target.copy_from_slice(payload);
        partial.record_write(slice.offset, u64::from(slice.length), flushes);
        Ok(leaf(payload, slice.offset, slice.digest))
    }

    pub(super) fn is_full(&self, node: usize) -> bool {
        self.scenario.disk_full && node == 0 && self.faults_on()
    }
}

/// The simulated baseline of this length. Callers use only a few lengths, so a sender's guess of the baseline is often
/// right.
pub(super) fn baseline(length: u64) -> BaselineRef {
    BaselineRef { content: ContentId([7; 16]), length }
}
