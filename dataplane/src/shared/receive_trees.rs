//! Routes packs from any worker to the thread of their receiving job, and queues those that arrive before the job.
use std::collections::{HashMap, VecDeque};
use std::sync::{Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crossbeam_channel::Sender;
use dwcp_engine::{JobKey, PartialFilePolicy, TaskId};

use super::job_messages::ReceiveCommand;

/// Whether a pack was accepted for unpacking.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PackAdmission {
    /// It was passed to its job's thread, or queued until the job starts.
    Yes,
    /// Its job is unknown.
    NoJob,
    /// Its job may still start, but the queue of early packs is full.
    QueueFull,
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
    commands: Sender<ReceiveCommand>,
    thread: JoinHandle<()>,
}

impl ReceiveTrees {
    /// Registers a job's thread for all workers.
    pub fn insert(&self, job: JobKey, serial: u64, commands: Sender<ReceiveCommand>, thread: JoinHandle<()>) {
        // Hold both locks, so that each pack either finds the thread or is drained here.
        let mut trees = self.trees.lock().unwrap_or_else(PoisonError::into_inner);
        let mut early = self.early.lock().unwrap_or_else(PoisonError::into_inner);
        for (_, _, command) in early.extract_if(.., |(other, _, _)| *other == job) {
            // The send cannot fail while the new thread holds the receiver.
            drop(commands.send(command));
        }
        self.over.lock().unwrap_or_else(PoisonError::into_inner).retain(|other| *other != job);
        trees.insert(job, ReceiverThread { serial, commands, thread });
    }

    /// Passes a pack to its job's thread. If the job has not started and `early` gives the arrival time, the pack is
    /// queued.
    pub fn unpack(&self, job: JobKey, command: ReceiveCommand, early: Option<Instant>) -> PackAdmission {
        let trees = self.trees.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(running) = trees.get(&job) {
            return running.commands.send(command).map_or(PackAdmission::NoJob, |()| PackAdmission::Yes);
        }
        let is_over = || self.over.lock().unwrap_or_else(PoisonError::into_inner).contains(&job);
        if is_over() {
            return PackAdmission::NoJob;
        }
        let Some(now) = early else { return PackAdmission::NoJob };
        let mut waiting = self.early.lock().unwrap_or_else(PoisonError::into_inner);
        if waiting.len() >= EARLY_MAX {
            return PackAdmission::QueueFull;
        }
        waiting.push((job, now, command));
        PackAdmission::Yes
    }

    /// Removes the early packs that have timed out, and returns their workers and tasks.
    pub fn take_late(&self, now: Instant) -> Vec<(u16, TaskId)> {
        self.take_early(|_, since| now.saturating_duration_since(since) > EARLY_WAIT)
    }

    fn take_early(&self, is_due: impl Fn(JobKey, Instant) -> bool) -> Vec<(u16, TaskId)> {
        let mut early = self.early.lock().unwrap_or_else(PoisonError::into_inner);
        let due = early.extract_if(.., |(job, since, _)| is_due(*job, *since));
        let task = |(_, _, command)| match command {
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
            .map(|running| running.commands.clone())
    }

    /// Ends a job; its thread exits after the queued commands. Returns the workers and tasks of any early packs that
    /// were still waiting for the job.
    pub fn remove(&self, job: JobKey, policy: PartialFilePolicy) -> Vec<(u16, TaskId)> {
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
        if policy == PartialFilePolicy::Remove {
            // A thread that has already exited has left nothing to remove.
            drop(running.commands.send(ReceiveCommand::Abandon));
        }
        let mut ending = self.ending.lock().unwrap_or_else(PoisonError::into_inner);
        ending.retain(|_, thread| !thread.is_finished());
        ending.insert(job, running.thread);
        unclaimed
    }

    /// Ends all jobs as interrupted, and waits for their threads. The workers must have stopped.
    pub fn stop_all(&self) {
        let running = std::mem::take(&mut *self.trees.lock().unwrap_or_else(PoisonError::into_inner));
        let ending = std::mem::take(&mut *self.ending.lock().unwrap_or_else(PoisonError::into_inner));
        for thread in running.into_values().map(|running| running.thread).chain(ending.into_values()) {
            // A panic has already been logged.
            drop(thread.join());
        }
    }
}

/// Maximum number of early packs, at half a MiB each.
const EARLY_MAX: usize = 32;
/// Number of ended jobs that are remembered.
const OVER_MAX: usize = 256;
/// How long an early pack waits. A job that was sent before its packs arrives within one RTT.
const EARLY_WAIT: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use dwcp_engine::{Owner, PeerId};
    use dwcp_sys::proactor::{BufferId, Options, Proactor, Span};

    use super::*;
    use crate::shared::{ArrivedPack, PackBytes};

    #[test]
    fn packs_wait_for_a_job_that_may_come_and_not_for_one_that_was_refused() {
        let trees = ReceiveTrees::default();
        let [refused, other] = [1, 2].map(|id| JobKey { peer: PeerId(1), owner: Owner::Remote, id });
        let proactor = Proactor::open(&Options { large_count: 1, ..Options::default() }).unwrap();
        let unpack = |job, task| {
            let bytes = proactor.share(Span { buffer: BufferId(0), start: 0, length: 0 });
            let pack = ArrivedPack { number: 0, bytes: PackBytes::Received { bytes, verified: None } };
            let command = ReceiveCommand::Unpack { worker: 3, task: TaskId(task), attempt: 1, pack };
            trees.unpack(job, command, Some(Instant::now()))
        };
        for (task, job) in [(10, refused), (11, other), (12, refused)] {
            assert_eq!(unpack(job, task), PackAdmission::Yes);
        }
        assert_eq!(trees.remove(refused, PartialFilePolicy::Keep), [(3, TaskId(10)), (3, TaskId(12))]);
        assert_eq!(unpack(refused, 13), PackAdmission::NoJob);
        assert_eq!(unpack(other, 14), PackAdmission::Yes);
    }
}
