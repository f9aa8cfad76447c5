//! Per-job threads for file system work, which may block. The sender scans and packs ([`sending`]); the receiver
//! unpacks and commits ([`receiving`]). Streams have similar threads ([`streaming`], [`joining`]). Workers send
//! commands that refer to files by descriptor or number, and get replies in their inbox. The payload of large objects
//! does not pass through these threads.
mod backup_dir;
mod baseline_access;
mod failure_log;
mod first_seen;
mod job_files;
mod path_server;
mod pins;
mod sources;
mod stream_checkpoint;
mod stream_fsync;
mod stream_receiver;
mod stream_reorder;
mod stream_resume;
mod stream_sender;
mod stream_sink;
mod tree_receiver;
mod tree_sender;

use std::collections::{HashMap, VecDeque};
use std::sync::{Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crossbeam_channel::Sender;
use dwcp_abi::wire::{BaselineRef, Code};
use dwcp_engine::{
    FileId, Files, FinalCheck, FoundObject, Hash, JobKey, Offers, OpenedObject, PartialFilePolicy, TaskId,
};
use dwcp_sys::proactor::SharedBytes;

pub use first_seen::FirstSeen;
pub use path_server::serve_paths;
pub use sources::SourcePaths;
pub use stream_receiver::start_joiner;
pub use stream_resume::Streamers;
pub use stream_sender::start_streamer;
pub use tree_receiver::{Destination, ReceiveTree, nothing_unpacked, start_receiver};
pub use tree_sender::{SendTree, start_scanner};

/// A command to the thread of a sending job.
#[expect(missing_docs, reason = "each variant's comment describes its fields")]
#[derive(Debug)]
pub enum ScanCommand {
    /// Fill the buffer `room` with the next pack. With `compare`, deltas are worthwhile: large files are compared with
    /// those sent earlier, and small files with the receiver's checksums.
    Fill { room: Vec<u8>, compare: bool },
    /// Fill the next pack of final directory metadata.
    Finals(Vec<u8>),
    /// Check whether an object's source has changed since content with this digest was read from it.
    Check { object: u64, digest: Hash },
    /// Look for the receiver's baseline locally, so that the file's chunks can be sent as deltas.
    Prepare { object: u64, file: FileId, baseline: BaselineRef },
    /// A part of a requested [`dwcp_abi::wire::Signature`] has arrived.
    OnSignature { object: u64, part: Vec<u8> },
    /// The receiver has replied to an offer with the files that it wants.
    OnOfferReply { question: u64, missing: Vec<u8> },
    /// The object has ended. `keep` is the digest of the delivered content, which is stored as a baseline unless it
    /// belongs to a stream.
    Forget { object: u64, keep: Option<Hash> },
}

/// A command to the thread of a receiving job.
#[expect(missing_docs, reason = "each variant's comment describes its fields")]
#[derive(Debug)]
pub enum ReceiveCommand {
    /// Unpack a pack if it belongs to the current attempt, and reply to this worker.
    Unpack { worker: u16, task: TaskId, attempt: u32, pack: ArrivedPack },
    /// Make an object durable under its final name. With `verify`, first read it back and compare it with `digest`.
    Commit { object: u64, digest: Hash, verify: bool },
    /// Compute the signature of the file that an object will replace.
    Sign { object: u64, seed: u64 },
    /// Discard the object for the reason in `text`. With `left_out`, it was skipped and has not failed.
    Discard { object: u64, text: String, left_out: bool },
    /// Finalise the tree.
    Finish,
    /// Remove partial files, because no attempt will resume them.
    Abandon,
}

/// A pack in its receive buffer. The buffer is reused once the task is answered, so this must be dropped before the
/// reply.
#[derive(Debug)]
pub struct ArrivedPack {
    /// The pack.
    pub bytes: SharedBytes,
    /// Its CRC-32C, if the lane computed one.
    pub checksum: Option<u32>,
}

/// An error code with a human-readable message.
pub type Refusal = (Code, String);

/// A reply from a job's thread.
#[expect(missing_docs, reason = "each variant's comment describes its fields")]
#[derive(Debug)]
pub enum TreeReply {
    /// The scanner is ready or has failed.
    ScannerOpened { job: JobKey, result: Result<(), Refusal> },
    /// A pack is filled. `failures` are human-readable lines.
    Filled {
        job: JobKey,
        pack: Vec<u8>,
        entries: u64,
        bytes: u64,
        objects: Vec<FoundObject>,
        failures: Vec<String>,
        end: bool,
    },
    /// The offers in the next pack.
    Offers { job: JobKey, offers: Offers },
    /// A pack of final directory metadata is filled.
    FinalsFilled { job: JobKey, pack: Vec<u8>, entries: u64, end: bool },
    /// The baseline lookup has finished; see [`dwcp_engine::Input::Prepared`].
    Prepared { job: JobKey, object: u64, whole: bool },
    /// The baseline is not stored here, so the receiver must send its signature.
    Unknown { job: JobKey, object: u64, seed: u64 },
    /// A source was checked for changes.
    Checked { job: JobKey, object: u64, check: FinalCheck },
    /// The receiver is ready or has failed.
    ReceiverOpened { job: JobKey, result: Result<(), Refusal> },
    /// A pack is unpacked.
    Unpacked {
        task: TaskId,
        entries: u64,
        bytes: u64,
        opened: Vec<OpenedObject>,
        failures: u64,
        fatal: Option<Refusal>,
    },
    /// An announced object is open. The reply to its pack did not include it.
    Placed { job: JobKey, placed: OpenedObject },
    /// The offered files that the receiver wants.
    Wanted { job: JobKey, question: u64, missing: Vec<u8>, held: Files },
    /// An early pack timed out waiting for its job.
    Unclaimed { task: TaskId },
    /// An object was committed, or its commit failed.
    Committed { job: JobKey, object: u64, result: Result<(), Refusal> },
    /// The signature of the file that an object will replace; empty if there is none.
    Signed { job: JobKey, object: u64, signature: Vec<u8> },
    /// The tree is finalised. `text` has a line per failure, and `changes` is an encoded [`dwcp_abi::wire::JobChanges`]
    /// or empty.
    Finished { job: JobKey, result: Result<(), Refusal>, failures: u64, text: String, changes: Vec<u8> },
}

/// Whether a pack was accepted for unpacking.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Taken {
    /// It was passed to its job's thread, or queued until the job starts.
    Yes,
    /// Its job is unknown.
    NoJob,
    /// Its job may still start, but the queue of early packs is full.
    NoRoom,
}

/// The receiving threads of the process. They are shared because a pack may arrive on any worker.
#[derive(Debug, Default)]
pub struct ReceiveTrees {
    trees: Mutex<HashMap<JobKey, ReceiverThread>>,
    /// Packs that arrived before their job, with their arrival times.
    early: Mutex<Vec<(JobKey, Instant, ReceiveCommand)>>,
    /// Recently ended jobs, whose packs are not queued as early.
    over: Mutex<VecDeque<JobKey>>,
    /// Threads of ended jobs that may still be removing partial files.
    ending: Mutex<HashMap<JobKey, JoinHandle<()>>>,
}

#[derive(Debug)]
struct ReceiverThread {
    serial: u64,
    orders: Sender<ReceiveCommand>,
    thread: JoinHandle<()>,
}

impl ReceiveTrees {
    /// Registers a job's thread for all workers.
    pub fn insert(&self, job: JobKey, serial: u64, orders: Sender<ReceiveCommand>, thread: JoinHandle<()>) {
        // Hold both locks, so that each pack either finds the thread or is drained here.
        let mut trees = self.trees.lock().unwrap_or_else(PoisonError::into_inner);
        let mut early = self.early.lock().unwrap_or_else(PoisonError::into_inner);
        for (_, _, order) in early.extract_if(.., |(other, _, _)| *other == job) {
            // The send cannot fail while the new thread holds the receiver.
            drop(orders.send(order));
        }
        self.over.lock().unwrap_or_else(PoisonError::into_inner).retain(|other| *other != job);
        trees.insert(job, ReceiverThread { serial, orders, thread });
    }

    /// Passes a pack to its job's thread. If the job has not started and `early` gives the arrival time, the pack is
    /// queued.
    pub fn unpack(&self, job: JobKey, order: ReceiveCommand, early: Option<Instant>) -> Taken {
        let trees = self.trees.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(running) = trees.get(&job) {
            return running.orders.send(order).map_or(Taken::NoJob, |()| Taken::Yes);
        }
        let is_over = || self.over.lock().unwrap_or_else(PoisonError::into_inner).contains(&job);
        let Some(now) = early.filter(|_| !is_over()) else { return Taken::NoJob };
        let mut waiting = self.early.lock().unwrap_or_else(PoisonError::into_inner);
        if waiting.len() >= EARLY_MAX {
            return Taken::NoRoom;
        }
        waiting.push((job, now, order));
        Taken::Yes
    }

    /// Removes the early packs that have timed out, and returns their workers and tasks.
    pub fn take_late(&self, now: Instant) -> Vec<(u16, TaskId)> {
        self.take_early(|_, since| now.saturating_duration_since(since) > EARLY_WAIT)
    }

    fn take_early(&self, is_due: impl Fn(JobKey, Instant) -> bool) -> Vec<(u16, TaskId)> {
        let mut early = self.early.lock().unwrap_or_else(PoisonError::into_inner);
        let due = early.extract_if(.., |(job, since, _)| is_due(*job, *since));
        let task = |(_, _, order)| match order {
            ReceiveCommand::Unpack { worker, task, .. } => Some((worker, task)),
            _ => None,
        };
        due.filter_map(task).collect()
    }

    /// Takes the previous attempt's thread, which must be joined because both attempts use the same temporary names.
    pub fn take_ending(&self, job: JobKey) -> Option<JoinHandle<()>> {
        self.ending.lock().unwrap_or_else(PoisonError::into_inner).remove(&job)
    }

    /// The serial number of the job's running thread.
    pub fn serial(&self, job: JobKey) -> Option<u64> {
        self.trees.lock().unwrap_or_else(PoisonError::into_inner).get(&job).map(|running| running.serial)
    }

    /// The channel to a job's thread.
    pub fn get(&self, job: JobKey) -> Option<Sender<ReceiveCommand>> {
        self.trees
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .get(&job)
            .map(|running| running.orders.clone())
    }

    /// Ends a job; its thread exits after the queued commands. Returns the workers and tasks of any early packs that
    /// were still waiting for the job.
    pub fn remove(&self, job: JobKey, leftovers: PartialFilePolicy) -> Vec<(u16, TaskId)> {
        // Hold the lock throughout, so that no pack starts waiting for an ended job.
        let mut trees = self.trees.lock().unwrap_or_else(PoisonError::into_inner);
        let unclaimed = self.take_early(|other, _| other == job);
        let mut over = self.over.lock().unwrap_or_else(PoisonError::into_inner);
        over.truncate(OVER_MAX - 1);
        over.push_front(job);
        drop(over);
        let running = trees.remove(&job);
        drop(trees);
        let Some(running) = running else { return unclaimed };
        if leftovers == PartialFilePolicy::Remove {
            // A thread that has already exited has left nothing to remove.
            drop(running.orders.send(ReceiveCommand::Abandon));
        }
        let mut ending = self.ending.lock().unwrap_or_else(PoisonError::into_inner);
        ending.retain(|_, thread| !thread.is_finished());
        ending.insert(job, running.thread);
        unclaimed
    }
}

/// Maximum number of early packs, at half a MiB each.
const EARLY_MAX: usize = 32;
/// Number of ended jobs that are remembered.
const OVER_MAX: usize = 256;
/// How long an early pack waits. A job that was sent before its packs arrives within one RTT.
const EARLY_WAIT: Duration = Duration::from_secs(5);
/// Maximum number of failure lines in one message.
const FAILURE_LINES_MAX: usize = 20;

/// Adds a line unless it is a duplicate. An entry that blocks a directory causes the same error for everything inside
/// it.
fn add_line(lines: &mut Vec<String>, line: String) {
    if lines.len() < FAILURE_LINES_MAX && !lines.contains(&line) {
        lines.push(line);
    }
}

#[cfg(test)]
mod tests {
    use dwcp_engine::{Owner, PeerId};
    use dwcp_sys::proactor::{BufferId, Options, Proactor, Span};

    use super::*;

    #[test]
    fn duplicate_failure_lines_are_dropped() {
        let mut lines = Vec::new();
        for line in ["a: in the way", "a: in the way", "b: in the way", "a: in the way"] {
            add_line(&mut lines, line.to_owned());
        }
        assert_eq!(lines, ["a: in the way", "b: in the way"]);
    }

    #[test]
    fn packs_wait_for_a_job_that_may_come_and_not_for_one_that_was_refused() {
        let trees = ReceiveTrees::default();
        let [refused, other] = [1, 2].map(|id| JobKey { peer: PeerId(1), owner: Owner::Remote, id });
        let proactor = Proactor::open(&Options { large_count: 1, ..Options::default() }).unwrap();
        let unpack = |job, task| {
            let bytes = proactor.share(Span { buffer: BufferId(0), start: 0, length: 0 });
            let pack = ArrivedPack { bytes, checksum: None };
            let order = ReceiveCommand::Unpack { worker: 3, task: TaskId(task), attempt: 1, pack };
            trees.unpack(job, order, Some(Instant::now()))
        };
        for (task, job) in [(10, refused), (11, other), (12, refused)] {
            assert_eq!(unpack(job, task), Taken::Yes);
        }
        assert_eq!(trees.remove(refused, PartialFilePolicy::Keep), [(3, TaskId(10)), (3, TaskId(12))]);
        assert_eq!(unpack(refused, 13), Taken::NoJob);
        assert_eq!(unpack(other, 14), Taken::Yes);
    }
}
