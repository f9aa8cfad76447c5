//! The small files and links that do not have their final names yet. The job's thread fills one
//! [`Batch`] while another thread flushes the previous one and renames its entries.
use std::collections::HashSet;
use std::convert::Infallible;
use std::fmt::Debug;
use std::mem::{replace, take};
use std::sync::Arc;

use crossbeam_channel::Sender;
use dwcp_abi::wire::{Entry, FLAG_ONLY_ENTRY, checksum};
use dwcp_sys::limits;
use nix::errno::Errno;

use super::batch::{Batch, Losses, Usage};
use super::entry_bytes::{EntryBytes, SharedPart};
use super::publisher::{Publication, Publisher};
use super::rename_into_place::RenameContext;
use super::room::Room;
use super::unwritten::{EntryWriter, Flush, NewKind, State, Steps, Unwritten};
use crate::destination::dir_cache::Directory;
use crate::destination::filesystems::Volumes;
use crate::error::{EntryError, Failure};
use crate::metadata::Policy;
use crate::metadata::xattr::Attributes;
use crate::paths::temp_name::TemporaryNames;
use crate::policies::Policies;
use crate::receive::compare::identical::IdenticalFiles;
use crate::volume_index::VolumeIndex;

/// The batches of one receiver.
#[derive(Debug, Default)]
pub(crate) struct Staged {
    filling: Batch,
    /// The checksums of the paths in `filling`.
    paths: HashSet<u32>,
    running: Option<Running>,
    publisher: Option<Publisher>,
    /// The pack that is being staged, if its files may be written from it.
    pub(crate) pack: Option<SharedPart>,
    /// The number of entries that the job has staged.
    pub(crate) count: u64,
    pub(crate) room: Room,
    /// The batch has used its share of the free space.
    lacks_room: bool,
    /// The number of offered files that the job has requested.
    pub(crate) requested: u64,
    pub(crate) losses: Losses,
    /// The file system and the owner of the latest kept file whose metadata could be updated.
    pub(crate) updatable: Option<(VolumeIndex, u32)>,
    identical: IdenticalFiles,
}

/// An entry to write as `leaf` in `directory`.
pub(crate) struct NewEntry<'a> {
    pub(crate) directory: Arc<Directory>,
    pub(crate) leaf: &'a [u8],
    pub(crate) entry: &'a Entry<'a>,
    pub(crate) kind: NewKind,
}

/// The parts of a receiver that decide how an entry is written.
pub(crate) struct JobSettings<'a> {
    pub(crate) names: &'a mut TemporaryNames,
    pub(crate) plan: &'a Policies,
    pub(crate) policy: Policy,
    pub(crate) attributes: &'a Attributes,
    pub(crate) volumes: &'a Volumes,
}

/// A batch that was handed to another thread.
#[derive(Debug)]
struct Running {
    paths: HashSet<u32>,
    /// Set if the job's thread has waited for the work, or has done it because no thread could be started.
    finished: Option<Batch>,
}

impl Staged {
    /// Adds an entry, which is written in the background. Its errors appear when it is published, unless it is the
    /// job's only entry.
    pub(crate) fn push(&mut self, new: NewEntry<'_>, job: JobSettings<'_>) -> Result<(), EntryError> {
        let NewEntry { directory, leaf, entry, kind } = new;
        let JobSettings { names, plan, policy, attributes, volumes } = job;
        let path = checksum(entry.name);
        let is_first = self.paths.insert(path)
            && self.running.as_ref().is_none_or(|running| !running.paths.contains(&path));
        // As in rsync, a link to a basis does not wait for the files that are transferred.
        let has_turn = !plan.naming.in_order || matches!(kind, NewKind::Link(..));
        let may_skip_rename = is_first && plan.naming.is_plain() && has_turn;
        // A file frees space once it has its name: that of its old version, or in a move that of its source.
        if matches!(kind, NewKind::File { was_missing } if !was_missing || plan.update.is_only_copy) {
            let usage = &self.filling.usage;
            let budget = self.room.budget(&directory, entry.header.size + BLOCK_BYTES);
            self.lacks_room = usage.bytes + usage.files as u64 * BLOCK_BYTES > budget;
        }
        let flush = self.flush_for(&kind, directory.volume, volumes);
        // A write-only peer could tell from the time that this saves which files exist.
        let may_keep = may_skip_rename
            && !plan.hides_destination
            && self.count >= UNDECIDED_MAX
            && volumes.uses_syncfs(directory.volume);
        // A write that waits for a round trip would hold the pack's buffer, and delay the replies for its objects.
        let may_wait =
            flush == Flush::Immediate || !directory.capabilities.is_local() || directory.window.is_slow();
        let is_quick = !volumes.is_persistent(directory.volume) || !may_wait;
        let pack = self.pack.as_mut().filter(|_| is_quick).map(|part| {
            part.advance_to(entry);
            part.clone()
        });
        let new = Unwritten {
            directory,
            number: names.take_number(),
            steps: Steps { kind, flush, may_skip_rename, may_keep },
            header: entry.header,
            bytes: EntryBytes::new(leaf, entry, pack),
        };
        let writer = || EntryWriter {
            names: names.clone(),
            policy,
            attributes: attributes.clone(),
            identical: self.identical.clone(),
        };
        if entry.header.flags & FLAG_ONLY_ENTRY == 0 {
            self.filling.push(&new, volumes);
            self.filling.queue.push(new, self.count, writer);
        } else {
            let written = writer().write(&new);
            if let State::NotWritten(entry_error) = written.0 {
                return Err(*entry_error);
            }
            self.filling.push(&new, volumes);
            self.filling.queue.push_written(written);
        }
        self.count += 1;
        Ok(())
    }

    fn flush_for(&self, kind: &NewKind, volume: VolumeIndex, volumes: &Volumes) -> Flush {
        match kind {
            _ if !volumes.is_persistent(volume) => Flush::Needless,
            NewKind::Link(..) | NewKind::Kept(_) => Flush::Needless,
            NewKind::File { .. } if self.count < UNDECIDED_MAX => Flush::Undecided,
            NewKind::File { .. } if volumes.syncs_per_file(volume) => Flush::Immediate,
            _ if volumes.syncs_per_file(volume) => Flush::Needless,
            // The job is too small to wait for the data of other programs.
            _ if self.count.max(self.requested) < volumes.fsyncs_per_syncfs() => Flush::Immediate,
            _ => Flush::Shared,
        }
    }

    /// Starts writing the entries that wait for their group to fill.
    pub(crate) fn start_writes(&mut self) {
        self.filling.queue.start_group();
    }

    /// Whether no batch is being filled or flushed.
    pub(crate) fn is_idle(&self) -> bool {
        self.is_empty() && self.running.is_none()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.filling.usage.files == 0
    }

    /// The size of the content in the batch that is being filled.
    pub(crate) const fn bytes(&self) -> u64 {
        self.filling.usage.bytes
    }

    /// Whether the batch must be published before it gets another entry. Descriptors are limited, and a pack of patches
    /// can produce many times its own size.
    pub(crate) fn is_full(&self) -> bool {
        self.reaches_limits_times(1) || self.lacks_room && !self.is_empty()
    }

    /// Whether the next pack might fill the batch.
    pub(crate) fn is_half_full(&self) -> bool {
        self.reaches_limits_times(2)
    }

    fn reaches_limits_times(&self, factor: usize) -> bool {
        let Usage { files, bytes, descriptors } = self.filling.usage;
        files * factor >= FILES_MAX
            || bytes * factor as u64 >= BYTES_PER_FLUSH_MAX
            || descriptors * factor >= limits::descriptors(DESCRIPTORS_MAX).max(DESCRIPTORS_MIN)
    }

    /// Runs the current batch on another thread, which drops `signal` when it is done. The previous batch must have
    /// been concluded.
    pub(crate) fn start(&mut self, replacing: &RenameContext<'_>, signal: Sender<Infallible>) {
        assert!(self.running.is_none(), "batches are published in order");
        let publication =
            Publication { batch: take(&mut self.filling), names: plain_renames(replacing).cloned(), signal };
        self.publisher = self.publisher.take().or_else(|| Publisher::spawn().ok());
        let finished = if let Some(publisher) = &self.publisher {
            publisher.start(publication);
            None
        } else {
            Some(publication.run())
        };
        // The next batch is probably as large, and growing the set would hash each path again.
        let next_paths = HashSet::with_capacity(self.paths.len());
        self.running = Some(Running { paths: replace(&mut self.paths, next_paths), finished });
    }

    /// Waits until the batch that [`Staged::start`] has handed over is flushed, but does not conclude it. Returns false
    /// if that flush has failed.
    pub(super) fn await_flush(&mut self) -> bool {
        let Some(running) = &mut self.running else { return true };
        if running.finished.is_none() {
            running.finished = self.publisher.as_mut().map(Publisher::wait);
        }
        running.finished.as_ref().is_some_and(Batch::is_flushed)
    }

    fn wait_for_started(&mut self) -> Option<Batch> {
        self.running.take()?.finished.or_else(|| self.publisher.as_mut().map(Publisher::wait))
    }

    /// Waits for the batch that [`Staged::start`] has handed over, if any. See [`Batch::conclude`].
    pub(crate) fn conclude_started(
        &mut self,
        replacing: &mut RenameContext<'_>,
        failures: &mut Vec<Failure>,
    ) -> Result<(), Errno> {
        self.wait_for_started().map_or(Ok(()), |batch| batch.conclude(replacing, failures, &mut self.losses))
    }

    /// Makes every entry of both batches durable, then renames it. See [`Batch::conclude`].
    pub(crate) fn publish(
        &mut self,
        replacing: &mut RenameContext<'_>,
        failures: &mut Vec<Failure>,
    ) -> Result<(), Errno> {
        self.conclude_started(replacing, failures)?;
        self.lacks_room = false;
        self.paths.clear();
        let mut batch = take(&mut self.filling);
        batch.run(plain_renames(replacing));
        batch.conclude(replacing, failures, &mut self.losses)
    }

    /// Removes every entry that does not have its final name.
    pub(crate) fn discard(&mut self, names: &TemporaryNames) {
        if let Some(batch) = self.wait_for_started() {
            batch.discard(names);
        }
        self.paths.clear();
        take(&mut self.filling).discard(names);
    }
}

/// The temporary names, if a rename that succeeds needs no other step.
fn plain_renames<'a>(replacing: &RenameContext<'a>) -> Option<&'a TemporaryNames> {
    (replacing.plan.naming.is_plain() && !replacing.plan.naming.in_order).then_some(replacing.names)
}

/// Measured on ext4: for 5000 files of 400 bytes, one syncfs takes a fifteenth of the time of one fdatasync each. But
/// syncfs also waits for other writers' data, so a job's first files are synced individually, all at the same time.
const UNDECIDED_MAX: u64 = 32;
/// The space that a file takes beyond its size, at most.
pub(super) const BLOCK_BYTES: u64 = 4096;
const FILES_MAX: usize = 12_288;
const DESCRIPTORS_MAX: usize = 96;
/// Even under a low limit on open files, the files of one directory share a flush.
const DESCRIPTORS_MIN: usize = 3;
/// The limit on the bytes of one batch.
pub const BYTES_PER_FLUSH_MAX: u64 = 48 << 20;
