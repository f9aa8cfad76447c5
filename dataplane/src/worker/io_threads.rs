//! The threads that wait for storage on behalf of one worker. They are started on demand and stop when idle.
//!
//! Operations of different file systems never queue behind each other, so a stalled file system blocks only its own
//! threads. That is why writes use a ring of their thread, and not the worker's: a ring's kernel threads (io-wq) serve all
//! its file systems, and before Linux 6.12 a write to a frozen XFS or Btrfs blocks the submitting thread. The engine
//! bounds the reads and writes in flight by its buffers.
use std::iter::once;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender, unbounded};
use dwcp_engine::TaskId;
use dwcp_sys::buffers::Region;
use dwcp_sys::file_ring::{self, DEPTH};
use dwcp_sys::proactor::{Backend, Errno, LentBytes, Proactor, SharedBytes, Waker};
use dwcp_sys::threads;
use dwcp_sys::topology::pin_current_thread_to;

use super::codec::{Decode, Encode};
use crate::files::open_file::OpenFile;
use crate::tree::{ChunkPosition, WriteError};

/// A worker's I/O threads.
pub(super) struct IoThreads {
    threads: Vec<IoThread>,
    next_id: u64,
    /// The number of direct writes that one thread can have in flight.
    depth: usize,
    outcomes: Receiver<(ThreadId, Outcome)>,
    setup: Arc<ThreadSetup>,
}

/// Work that may block.
pub(super) enum Operation {
    Read {
        task: TaskId,
        file: Arc<OpenFile>,
        offset: u64,
        bytes: LentBytes,
    },
    Write(Write),
    Encode(Box<Encode>),
    Decode(Box<Decode>),
    /// Drops a value that may hold the last descriptor of a file on this device.
    Close {
        device: u64,
        value: Box<dyn Send>,
    },
}

/// The write of a chunk, or of a hole.
pub(super) struct Write {
    pub(super) task: TaskId,
    pub(super) file: Arc<OpenFile>,
    pub(super) position: ChunkPosition,
    pub(super) bytes: Option<SharedBytes>,
}

/// The result of an [`Operation`]. Its buffer is free again.
pub(super) enum Outcome {
    Read { task: TaskId, result: Result<u32, Errno> },
    Written { task: TaskId, result: Result<(), WriteError> },
    Encoded(Box<Encode>),
    Decoded(Box<Decode>),
    Closed,
}

/// Identifies a thread of one worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ThreadId(u64);

/// A class of operations that may wait behind each other. The numbers are device numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Queue {
    Reads(u64),
    Writes(u64),
    Closes(u64),
    /// Each of these operations gets its own thread. The callers limit their number.
    Exclusive,
}

struct IoThread {
    id: ThreadId,
    operations: Sender<Operation>,
    /// The queue of its pending operations.
    queue: Queue,
    pending: usize,
    last_used: Instant,
}

struct ThreadSetup {
    name: String,
    /// The CPUs of the process. A new thread inherits the single CPU of its worker.
    cpus: Vec<usize>,
    outcomes: Sender<(ThreadId, Outcome)>,
    waker: Waker,
    /// The worker's registered buffers.
    region: Option<Region>,
}

impl IoThreads {
    pub(super) fn new(worker: u16, cpus: Vec<usize>, proactor: &Proactor) -> Self {
        let (sender, outcomes) = unbounded();
        let depth = if proactor.features().backend() == Backend::IoUring {
            DEPTH
        } else {
            file_ring::disable();
            1
        };
        let setup = ThreadSetup {
            name: format!("io-{worker}"),
            cpus,
            outcomes: sender,
            waker: proactor.waker(),
            region: proactor.registered_region(),
        };
        Self { threads: Vec::new(), next_id: 0, depth, outcomes, setup: Arc::new(setup) }
    }

    /// Queues an operation and returns its thread. It goes to `preferred` if that thread is still busy with its queue:
    /// parallel buffered writes to one file would only contend for the inode's lock, and direct ones form a batch.
    pub(super) fn submit(
        &mut self,
        operation: Operation,
        preferred: Option<ThreadId>,
        now: Instant,
    ) -> ThreadId {
        let queue = operation.queue();
        // If a batch of direct writes is full, another thread's batch keeps the disk busy.
        let is_full = |id| self.threads.iter().any(|thread| thread.id == id && thread.pending >= self.depth);
        let preferred = preferred.filter(|id| !operation.is_direct_write() || !is_full(*id));
        let Some(index) = self.choose(queue, preferred, now) else {
            // Without any thread, blocking the worker is the only way to make progress.
            let id = ThreadId(u64::MAX);
            self.setup.run(id, operation);
            return id;
        };
        let thread = &mut self.threads[index];
        (thread.queue, thread.pending, thread.last_used) = (queue, thread.pending + 1, now);
        let sent = thread.operations.send(operation);
        assert!(sent.is_ok(), "an I/O thread runs until its channel is closed");
        thread.id
    }

    /// Drops a value on a thread, because closing a file can block: NFS and FUSE flush, and the last close of a deleted
    /// file writes to the file system.
    pub(super) fn close(&mut self, device: u64, value: impl Send + 'static, now: Instant) {
        if dwcp_sys::limits::open_files() < OPEN_FILES_MIN {
            return drop(value);
        }
        self.submit(Operation::Close { device, value: Box::new(value) }, None, now);
    }

    pub(super) fn has_outcomes(&self) -> bool {
        !self.outcomes.is_empty()
    }

    pub(super) fn poll_outcome(&mut self) -> Option<Outcome> {
        let (id, outcome) = self.outcomes.try_recv().ok()?;
        if let Some(thread) = self.threads.iter_mut().find(|thread| thread.id == id) {
            thread.pending -= 1;
        }
        Some(outcome)
    }

    pub(super) fn stop_idle(&mut self, now: Instant) {
        let idle_max = if threads::are_scarce() { Duration::ZERO } else { IDLE_MAX };
        self.threads.retain(|thread| {
            thread.pending > 0 || now.saturating_duration_since(thread.last_used) < idle_max
        });
    }

    fn choose(&mut self, queue: Queue, preferred: Option<ThreadId>, now: Instant) -> Option<usize> {
        let busy =
            self.threads.iter().enumerate().filter(|(_, thread)| thread.pending > 0 && thread.queue == queue);
        if let Some((index, _)) = busy.clone().find(|(_, thread)| Some(thread.id) == preferred) {
            return Some(index);
        }
        let least_busy = busy.clone().min_by_key(|(_, thread)| thread.pending).map(|(index, _)| index);
        if busy.count() >= queue.threads_max() {
            return least_busy;
        }
        let idle = self.threads.iter().position(|thread| thread.pending == 0);
        idle.or_else(|| self.spawn(queue, now)).or(least_busy)
    }

    fn spawn(&mut self, queue: Queue, now: Instant) -> Option<usize> {
        if threads::are_scarce() {
            return None;
        }
        let (id, setup) = (ThreadId(self.next_id), Arc::clone(&self.setup));
        self.next_id += 1;
        let (operations, received) = unbounded();
        let run = move || {
            if let Err(error) = pin_current_thread_to(&setup.cpus) {
                tracing::debug!(%error, "an I/O thread stays on the CPU of its worker");
            }
            setup.serve(id, &received);
        };
        if let Err(error) = threads::optional(&self.setup.name, |builder| builder.spawn(run)) {
            tracing::warn!(%error, "cannot start an I/O thread; raise the limit of tasks (`TasksMax=`, `ulimit -u`)");
            return None;
        }
        self.threads.push(IoThread { id, operations, queue, pending: 0, last_used: now });
        Some(self.threads.len() - 1)
    }
}

impl ThreadSetup {
    fn serve(&self, id: ThreadId, operations: &Receiver<Operation>) {
        if let Some(region) = &self.region {
            file_ring::register(region.clone());
        }
        let mut batch: Vec<Write> = Vec::with_capacity(DEPTH);
        for operation in operations {
            match operation {
                Operation::Write(write) if write.file.is_direct() => {
                    if batch.first().is_some_and(|first| !Arc::ptr_eq(&first.file, &write.file)) {
                        self.write_batch(id, &mut batch);
                    }
                    batch.push(write);
                    if batch.len() == DEPTH || operations.is_empty() {
                        self.write_batch(id, &mut batch);
                    }
                }
                other => {
                    self.write_batch(id, &mut batch);
                    self.run(id, other);
                }
            }
        }
    }

    /// Runs writes to one file together, and empties the batch.
    fn write_batch(&self, id: ThreadId, batch: &mut Vec<Write>) {
        let Some(first) = batch.first() else { return };
        let result = first.file.write(batch.iter().map(|write| (write.position, write.bytes.as_deref())));
        // Each buffer is released before the worker learns of its outcome.
        for task in batch.drain(..).map(|write| write.task) {
            // The send fails only if the worker has stopped.
            drop(self.outcomes.send((id, Outcome::Written { task, result })));
        }
        self.waker.wake();
    }

    fn run(&self, id: ThreadId, operation: Operation) {
        let outcome = operation.run();
        // The send fails only if the worker has stopped.
        if self.outcomes.send((id, outcome)).is_ok() {
            self.waker.wake();
        }
    }
}

impl Operation {
    fn is_direct_write(&self) -> bool {
        matches!(self, Self::Write(write) if write.file.is_direct())
    }

    fn queue(&self) -> Queue {
        match self {
            Self::Read { file, .. } => Queue::Reads(file.device),
            Self::Write(Write { file, .. }) => Queue::Writes(file.device),
            Self::Close { device, .. } => Queue::Closes(*device),
            Self::Encode(_) | Self::Decode(_) => Queue::Exclusive,
        }
    }

    fn run(self) -> Outcome {
        match self {
            Self::Read { task, file, offset, mut bytes } => {
                Outcome::Read { task, result: file.read(&mut bytes, offset) }
            }
            Self::Write(Write { task, file, position, bytes }) => {
                Outcome::Written { task, result: file.write(once((position, bytes.as_deref()))) }
            }
            Self::Encode(mut encode) => {
                encode.run();
                Outcome::Encoded(encode)
            }
            Self::Decode(mut decode) => {
                decode.run();
                Outcome::Decoded(decode)
            }
            Self::Close { value, .. } => {
                drop(value);
                Outcome::Closed
            }
        }
    }
}

impl Queue {
    const fn threads_max(self) -> usize {
        match self {
            Self::Reads(_) | Self::Writes(_) => 8,
            Self::Closes(_) => 1,
            Self::Exclusive => usize::MAX,
        }
    }
}

/// Under a lower limit, the files that wait for their thread could use up all descriptors.
const OPEN_FILES_MIN: u64 = 256;
const IDLE_MAX: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use dwcp_sys::proactor::Options;
    use dwcp_sys::topology::{allowed_cores, pin_current_thread};

    use super::*;

    /// Reports the CPUs of the thread that drops it, and then blocks until it is released.
    struct SlowClose(Sender<BTreeSet<usize>>, Receiver<()>);

    impl Drop for SlowClose {
        fn drop(&mut self) {
            self.0.send(allowed_cores().unwrap()).unwrap();
            assert!(self.1.recv().is_err());
        }
    }

    #[test]
    fn a_blocked_device_delays_no_other_and_threads_use_all_cpus() {
        let cpus = allowed_cores().unwrap();
        pin_current_thread(*cpus.first().unwrap()).unwrap();
        let proactor = Proactor::open(&Options { large_count: 1, ..Options::default() }).unwrap();
        let mut threads = IoThreads::new(0, cpus.iter().copied().collect(), &proactor);
        let ((entered, has_entered), (release, released)) = (unbounded(), unbounded());
        for device in [1, 1, 1, 2] {
            threads.close(device, SlowClose(entered.clone(), released.clone()), Instant::now());
        }
        for _ in [1, 2] {
            assert_eq!(has_entered.recv_timeout(Duration::from_secs(60)).unwrap(), cpus);
        }
        assert_eq!(threads.threads.len(), 2);
        drop(release);
        for _ in 0..4 {
            assert!(threads.outcomes.recv_timeout(Duration::from_secs(60)).is_ok());
        }
    }
}
