//! The complete small files and links that do not have their final names yet. The job's thread fills one
//! [`Batch`] while another thread flushes the previous one and renames its entries.
pub(crate) use super::batch::Written;
use super::batch::{Batch, State, Usage};
use super::rename_into_place::RenameContext;
use crate::destination::filesystems::Volumes;
use crate::destination::unnamed::UnnamedFile;
use crate::error::Failure;
use crate::paths::temp_name::TemporaryNames;
use crate::receive::compare::identical::IdenticalFiles;
use dwcp_abi::wire::checksum;
use dwcp_sys::{limits, threads};
use nix::errno::Errno;
use nix::unistd::close;
use std::collections::HashSet;
use std::mem::take;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;

/// The batches of one receiver.
#[derive(Debug, Default)]
pub(crate) struct Staged {
    filling: Batch,
    /// The checksums of the paths of the symlinks and special files in `filling`.
    node_paths: HashSet<u32>,
    running: Option<Running>,
    /// The number of entries that the job has staged.
    count: u64,
    pub(crate) identical: IdenticalFiles,
}

/// A batch that was handed to another thread.
#[derive(Debug)]
struct Running {
    batch: Arc<Mutex<Batch>>,
    node_paths: HashSet<u32>,
    /// `None` if no thread could be started, and the job's thread has done the work.
    thread: Option<JoinHandle<()>>,
}

impl Staged {
    /// Whether the job has so many files that `syncfs` is cheaper than an `fsync` for each.
    pub(crate) fn is_bulk(&self) -> bool {
        self.count >= SYNCED_ONE_BY_ONE_MAX
    }

    /// Adds an entry that has its temporary name.
    pub(crate) fn push(&mut self, mut written: Written<'_>, volumes: &Volumes) {
        let volume = written.directory.volume;
        let needs_fsync = volumes.syncs_per_file(volume) || volumes.is_persistent(volume) && !self.is_bulk();
        let state = match written.file.take() {
            Some((file, times)) if needs_fsync => State::Open(file, times),
            Some((file, _)) => State::after(close(file)),
            None => State::Named,
        };
        self.count += 1;
        self.filling.push(written, state, volumes);
    }

    /// Adds a file that has no name. Its file system must use `syncfs`.
    pub(crate) fn push_unnamed(&mut self, written: Written<'_>, file: UnnamedFile, volumes: &Volumes) {
        self.filling.push(written, State::Unnamed(file), volumes);
    }

    /// Adds a symlink or special file.
    pub(crate) fn push_node(&mut self, written: Written<'_>, volumes: &Volumes) {
        self.node_paths.insert(checksum(written.path));
        self.push(written, volumes);
    }

    /// Whether a staged symlink or special file may be renamed to `path`. False positives are possible.
    pub(crate) fn may_have_node(&self, path: &[u8]) -> bool {
        let has = |paths: &HashSet<u32>| !paths.is_empty() && paths.contains(&checksum(path));
        has(&self.node_paths) || self.running.as_ref().is_some_and(|running| has(&running.node_paths))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.filling.usage.files == 0
    }

    /// Whether the batch must be published before it gets another entry. Descriptors are limited, and a pack of patches
    /// can produce many times its own size.
    pub(crate) fn is_full(&self) -> bool {
        self.reaches_limits_times(1)
    }

    /// Whether the next pack might fill the batch.
    pub(crate) fn is_half_full(&self) -> bool {
        self.reaches_limits_times(2)
    }

    fn reaches_limits_times(&self, factor: usize) -> bool {
        let Usage { files, bytes, unsynced, descriptors } = self.filling.usage;
        files * factor >= FILES_MAX
            || bytes * factor as u64 >= BYTES_PER_FLUSH_MAX
            || unsynced * factor >= limits::descriptors(UNSYNCED_MAX)
            || descriptors * factor >= limits::descriptors(DESCRIPTORS_MAX).max(DESCRIPTORS_MIN)
    }

    /// Runs the current batch on another thread, which calls `notify` when it is done. The previous batch must have
    /// been concluded.
    pub(crate) fn start(&mut self, replacing: &RenameContext<'_>, notify: Arc<dyn Fn() + Send + Sync>) {
        assert!(self.running.is_none(), "batches are published in order");
        let batch = Arc::new(Mutex::new(take(&mut self.filling)));
        let (shared, names) = (Arc::clone(&batch), plain_renames(replacing).cloned());
        let run = move || {
            shared.lock().unwrap_or_else(PoisonError::into_inner).run(names.as_ref());
            notify();
        };
        let thread = threads::optional("publish", |builder| builder.spawn(run.clone()));
        let thread = thread.inspect_err(|_| run()).ok();
        self.running = Some(Running { batch, node_paths: take(&mut self.node_paths), thread });
    }

    /// Waits for the batch that [`Staged::start`] has handed over, if any. See [`Batch::conclude`].
    pub(crate) fn conclude_started(
        &mut self,
        replacing: &mut RenameContext<'_>,
        failures: &mut Vec<Failure>,
    ) -> Result<(), Errno> {
        self.running.take().map_or(Ok(()), |running| running.join().conclude(replacing, failures))
    }

    /// Makes every entry of both batches durable, then renames it. See [`Batch::conclude`].
    pub(crate) fn publish(
        &mut self,
        replacing: &mut RenameContext<'_>,
        failures: &mut Vec<Failure>,
    ) -> Result<(), Errno> {
        self.conclude_started(replacing, failures)?;
        self.node_paths.clear();
        let mut batch = take(&mut self.filling);
        batch.run(plain_renames(replacing));
        batch.conclude(replacing, failures)
    }

    /// Removes every entry that does not have its final name.
    pub(crate) fn discard(&mut self, names: &TemporaryNames) {
        if let Some(running) = self.running.take() {
            running.join().discard(names);
        }
        self.node_paths.clear();
        take(&mut self.filling).discard(names);
    }
}

impl Running {
    fn join(self) -> Batch {
        if let Some(Err(panic)) = self.thread.map(JoinHandle::join) {
            std::panic::resume_unwind(panic);
        }
        take(&mut self.batch.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// The temporary names, if a rename that succeeds needs no other step.
fn plain_renames<'a>(replacing: &RenameContext<'a>) -> Option<&'a TemporaryNames> {
    replacing.options.renames_plainly().then_some(replacing.names)
}

/// Measured on ext4: for 5000 files of 400 bytes, one syncfs takes a fifteenth of the time of one fdatasync each. But
/// syncfs also waits for other writers' data, so a job's first files are synced individually, all at the same time.
const SYNCED_ONE_BY_ONE_MAX: u64 = 32;
const FILES_MAX: usize = 12_288;
const UNSYNCED_MAX: usize = 256;
const DESCRIPTORS_MAX: usize = 96;
/// Even under a low limit on open files, the files of one directory share a flush.
const DESCRIPTORS_MIN: usize = 3;
/// The limit on the bytes of one batch.
pub const BYTES_PER_FLUSH_MAX: u64 = 48 << 20;
