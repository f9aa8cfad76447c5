//! Writes one file, link or object of a pack to disk, under a temporary name if it must wait for a flush.
use super::deferred_rename::DeferredRenames;
use super::large_files::{Announced, Objects, OpenedObject, Opening};
use super::special;
use super::staged::{Staged, Written};
use crate::destination::assembly::{SPOOL_FULL, spool_has_space};
use crate::destination::dir_cache::Directory;
use crate::destination::files::write_all;
use crate::destination::files::{Access, create_exclusive, remove, times_of};
use crate::destination::filesystems::Volumes;
use crate::destination::unnamed::UnnamedFile;
use crate::error::{EntryError, Failure};
use crate::metadata::capabilities::Capability;
use crate::metadata::refused::UnappliedMetadata;
use crate::metadata::xattr::Attributes;
use crate::metadata::{self, Policy, atime};
use crate::options::Options;
use crate::paths::temp_name::{NameBuffer, TemporaryNames};
use crate::receive::compare::quick_check::{SmallFile, digest, find_unchanged};
use crate::receive::compare::rename_detect::{Candidate, RenameDetector};
use crate::receive::compare::shared_inodes::SharedInodes;
use crate::storage::extents::Zeros;
use crate::storage::free_space::{self, CHECKED_BYTES_MIN};
use crate::storage::zero_pages::next_data;
use dwcp_abi::wire::{Entry, EntryHeader, EntryKind, ErrorCode, FLAG_ONLY_ENTRY};
use dwcp_hde::apply_patch;
use nix::errno::Errno;
use nix::fcntl::{AtFlags, OFlag, openat};
use nix::sys::stat::{FileStat, Mode, fstatat};
use nix::unistd::{Whence, ftruncate, linkat, lseek, symlinkat};
use std::os::fd::OwnedFd;
use std::sync::{Arc, LazyLock};

/// The result of processing one entry.
pub(crate) enum EntryOutcome {
    Stored(u64),
    /// The existing file was kept.
    Skipped,
    /// The file was copied or linked from another name at the destination, so its content was not sent.
    Copied,
    Opened(OpenedObject),
    /// The offered file is missing or differs. Holds its old version if the sender should get a signature.
    Wanted(Option<SmallFile>),
    /// The offered file may exist under another name, so the sender must offer it again with its digest.
    NeedsDigest,
    /// Another pack has already delivered the entry.
    Duplicate,
    SenderFailure(Failure),
}

/// The parts of a receiver that storing one file needs.
pub(crate) struct Store<'a> {
    /// The directory that entry paths are relative to.
    pub(crate) root: &'a Directory,
    pub(crate) renames: &'a mut RenameDetector,
    pub(crate) names: &'a mut TemporaryNames,
    pub(crate) options: &'a Options,
    pub(crate) policy: Policy,
    pub(crate) attributes: &'a Attributes,
    pub(crate) volumes: &'a mut Volumes,
    pub(crate) staged: &'a mut Staged,
    pub(crate) objects: &'a mut Objects,
    pub(crate) waiting: &'a DeferredRenames,
    pub(crate) shared_inodes: &'a mut SharedInodes,
}

impl Store<'_> {
    /// Stores a file, link or object as `leaf` in its directory.
    pub(crate) fn entry(
        &mut self,
        parent: Arc<Directory>,
        leaf: &[u8],
        entry: &Entry<'_>,
    ) -> Result<EntryOutcome, EntryError> {
        match entry.header.kind {
            EntryKind::InlineFile if self.keep_existing(&parent, leaf, entry) => Ok(EntryOutcome::Skipped),
            EntryKind::InlineFile => self.inline(parent, leaf, entry),
            EntryKind::Patched => self.patched(parent, leaf, entry),
            EntryKind::Offered if self.keep_existing(&parent, leaf, entry) => Ok(EntryOutcome::Skipped),
            EntryKind::Offered => self.offered(parent, leaf, entry),
            EntryKind::Symlink => self.link(parent, leaf, entry),
            EntryKind::Object => self.object(parent, leaf, entry),
            EntryKind::Special => self.special(parent, leaf, entry),
            EntryKind::Directory
            | EntryKind::DirectoryFinal
            | EntryKind::HardLink
            | EntryKind::Failed
            | EntryKind::StreamEnd => Ok(EntryOutcome::Skipped),
        }
    }

    fn inline(
        &mut self,
        parent: Arc<Directory>,
        leaf: &[u8],
        entry: &Entry<'_>,
    ) -> Result<EntryOutcome, EntryError> {
        self.reclaim_space(&parent, entry.header.size);
        let number = self.names.take_number();
        let mut space = NameBuffer::new();
        let temporary = self.names.inline(number, &mut space);
        let volume = parent.volume;
        let failed = |errno| EntryError::storage(errno, "write it", entry.name, volume);
        let (bytes, path) = (entry.header.size, entry.name);
        if self.staged.is_bulk() && self.volumes.uses_syncfs(volume) && self.options.renames_plainly() {
            match fstatat(&*parent, leaf, AtFlags::AT_SYMLINK_NOFOLLOW) {
                Ok(stat) if self.keep_identical(&parent, leaf, &stat, entry) => {
                    return Ok(EntryOutcome::Stored(bytes));
                }
                Err(Errno::ENOENT) if !self.policy.owns() || *LINKS_ANY_FILE => {
                    let mode = self.policy.creation_mode(&entry.header);
                    if let Some(unnamed) = UnnamedFile::create(&parent, mode, temporary) {
                        self.fill(&parent, &unnamed.descriptor, entry).map_err(failed)?;
                        let written = Written { directory: parent, number, bytes, path, leaf, file: None };
                        self.staged.push_unnamed(written, unnamed, self.volumes);
                        return Ok(EntryOutcome::Stored(bytes));
                    }
                }
                Ok(_) | Err(_) => {}
            }
        }
        let mut file = None;
        if !self.options.renames_plainly() {
            // An unnamed file would get its final name without the further step.
            self.volumes.disable_tmpfile(volume);
        }
        if self.volumes.uses_tmpfile(volume) {
            match self.tmpfile(&parent, leaf, temporary, entry).map_err(failed)? {
                TmpfileLink::Finally => return Ok(EntryOutcome::Stored(entry.header.size)),
                TmpfileLink::Temporarily => {}
                TmpfileLink::NotAtAll => self.volumes.disable_tmpfile(volume),
            }
        }
        if !self.volumes.uses_tmpfile(volume) {
            let mode = self.policy.creation_mode(&entry.header);
            let created = create_exclusive(&parent, temporary, mode, Access::Write).map_err(failed)?;
            if let Err(errno) = self.fill(&parent, &created, entry) {
                // Some file systems refuse to remove an open file.
                drop(created);
                remove(&parent, temporary);
                return Err(failed(errno));
            }
            file = Some((created, times_of(self.policy, &entry.header, entry.extra)));
        }
        self.staged.push(Written { directory: parent, number, bytes, path, leaf, file }, self.volumes);
        Ok(EntryOutcome::Stored(entry.header.size))
    }

    /// Keeps the existing file if writing the entry would change nothing. A write-only peer could tell from the time
    /// that this saves which files exist.
    fn keep_identical(
        &mut self,
        parent: &Directory,
        leaf: &[u8],
        stat: &FileStat,
        entry: &Entry<'_>,
    ) -> bool {
        let is_kept = !self.options.write_only
            && self.attributes.wanted(entry.extra).next().is_none()
            && atime::of(entry.extra).is_none()
            && !self.staged.may_have_node(entry.name)
            && self.staged.identical.matches(parent, leaf, stat, entry, self.policy);
        if is_kept {
            self.volumes.mark(parent);
        }
        is_kept
    }

    /// Handles an offered file that is missing or differs: copies it from another name, or requests it.
    fn offered(
        &mut self,
        parent: Arc<Directory>,
        leaf: &[u8],
        entry: &Entry<'_>,
    ) -> Result<EntryOutcome, EntryError> {
        match self.find_renamed(&parent, leaf, entry) {
            Some(Candidate::Content(content)) => {
                let header = EntryHeader { kind: EntryKind::InlineFile, ..entry.header };
                let whole = Entry { header, name: entry.name, extra: entry.extra, content: &content };
                self.inline(parent, leaf, &whole).map(|_| EntryOutcome::Copied)
            }
            Some(Candidate::Unconfirmed) => Ok(EntryOutcome::NeedsDigest),
            None => Ok(EntryOutcome::Wanted(self.old_version(&parent, leaf, entry))),
        }
    }

    /// Looks for a file under other names, but only if the job uses deltas. There is no search in a job with hard
    /// links: the entry may be another name of an existing file, and that is known only at the end. A repeated offer is
    /// checked even if the budget is used up.
    fn find_renamed(&mut self, parent: &Directory, leaf: &[u8], entry: &Entry<'_>) -> Option<Candidate> {
        let is_searched = self.options.takes_patches()
            && !self.options.hard_links
            && entry.header.flags & FLAG_ONLY_ENTRY == 0
            && (self.renames.has_budget() || !self.options.checksum && digest(entry).is_some());
        if !is_searched {
            return None;
        }
        match fstatat(parent, leaf, AtFlags::AT_SYMLINK_NOFOLLOW) {
            // A copy of another file would replace the file that must be overwritten.
            Ok(_) if self.options.overwrites => None,
            Ok(_) => self.renames.find_moved(self.root, entry),
            Err(Errno::ENOENT) => self.renames.find(self.root, entry),
            Err(_) => None,
        }
    }

    /// The old version to send a signature of. A file that has changed since the job began may keep changing, as a log
    /// does, so later attempts request it whole.
    fn old_version(&self, parent: &Directory, leaf: &[u8], entry: &Entry<'_>) -> Option<SmallFile> {
        if !self.options.takes_patches() || entry.header.size < PATCHED_BYTES_MIN as u64 {
            return None;
        }
        let since = self.options.placed_since;
        SmallFile::open(parent, leaf)
            .filter(|old| old.size >= PATCHED_BYTES_MIN)
            .filter(|old| since.is_none_or(|since| !old.has_changed_since(since)))
    }

    fn patched(
        &mut self,
        parent: Arc<Directory>,
        leaf: &[u8],
        entry: &Entry<'_>,
    ) -> Result<EntryOutcome, EntryError> {
        let content = patched_content(self.options, &parent, leaf, entry)?;
        let header = EntryHeader { kind: EntryKind::InlineFile, size: content.len() as u64, ..entry.header };
        let whole = Entry { header, name: entry.name, extra: entry.extra, content: &content };
        self.inline(parent, leaf, &whole)
    }

    /// Creates the file with `O_TMPFILE`, so that a crash leaves nothing behind, and links it when it is complete.
    fn tmpfile(
        &mut self,
        parent: &Directory,
        leaf: &[u8],
        temporary: &[u8],
        entry: &Entry<'_>,
    ) -> Result<TmpfileLink, Errno> {
        let flags = OFlag::O_TMPFILE | OFlag::O_WRONLY | OFlag::O_CLOEXEC;
        let Ok(file) = openat(parent, c".", flags, self.policy.creation_mode(&entry.header)) else {
            return Ok(TmpfileLink::NotAtAll);
        };
        self.fill(parent, &file, entry)?;
        let name = |name: &[u8]| linkat(&file, c"", parent, name, AtFlags::AT_EMPTY_PATH);
        // A staged symlink of the same name would later replace this file, so the file must be renamed after it.
        let linked = if self.staged.may_have_node(entry.name) { Err(Errno::EEXIST) } else { name(leaf) };
        match linked {
            Ok(()) => return Ok(TmpfileLink::Finally),
            Err(Errno::EEXIST) => {}
            // Without CAP_DAC_READ_SEARCH before Linux 6.10 (open_by_handle_at(2) has the same rule).
            Err(Errno::ENOENT) => return Ok(TmpfileLink::NotAtAll),
            Err(errno) => return Err(errno),
        }
        if let Err(errno) = name(temporary) {
            if errno != Errno::EEXIST {
                return Err(errno);
            }
            // A killed run has left this name.
            remove(parent, temporary);
            name(temporary)?;
        }
        Ok(TmpfileLink::Temporarily)
    }

    /// Writes the content and the metadata of a new small file.
    fn fill(&mut self, parent: &Directory, file: &OwnedFd, entry: &Entry<'_>) -> Result<(), Errno> {
        match Zeros::of(entry.content.len() as u64, entry.extra) {
            Zeros::Skipped if parent.writes().random => write_data(file, entry.content)?,
            Zeros::Skipped | Zeros::Written | Zeros::Overwritten => write_all(file, entry.content)?,
        }
        let unset = if self.attributes.any() {
            // An inherited ACL may have given the file another mode than the one it was created with.
            self.attributes.apply(file, entry.extra, entry.name);
            let unset = self.policy.finish_private(file, &entry.header)?;
            self.attributes.restore_capability(file, entry.extra);
            unset
        } else {
            self.policy.finish_created(file, &entry.header)?
        };
        atime::set(file, entry.extra);
        self.volumes.refused.add(unset, entry.name);
        Ok(())
    }

    fn link(
        &mut self,
        parent: Arc<Directory>,
        leaf: &[u8],
        entry: &Entry<'_>,
    ) -> Result<EntryOutcome, EntryError> {
        let number = self.names.take_number();
        let mut space = NameBuffer::new();
        let temporary = self.names.inline(number, &mut space);
        let failed = |errno| EntryError::storage(errno, "create the link", entry.name, parent.volume);
        let make = || symlinkat(entry.content, &*parent, temporary);
        match make() {
            Err(Errno::EEXIST) => {
                remove(&parent, temporary);
                make()
            }
            Err(Errno::EACCES) => metadata::open_up(&*parent).and_then(|()| make()),
            other => other,
        }
        .map_err(failed)?;
        let finished = self.policy.finish_named(&*parent, temporary, &entry.header);
        let unset = finished.inspect_err(|_| remove(&parent, temporary)).map_err(failed)?;
        self.attributes.apply_to_node(&*parent, temporary, entry);
        let written = Written { directory: parent, number, bytes: 0, path: entry.name, leaf, file: None };
        Ok(self.stage_node(written, unset))
    }

    /// Adds a symlink or special file to the batch.
    fn stage_node(&mut self, written: Written<'_>, unset: UnappliedMetadata) -> EntryOutcome {
        self.volumes.refused.add(unset, written.path);
        self.staged.push_node(written, self.volumes);
        EntryOutcome::Stored(0)
    }

    fn special(
        &mut self,
        parent: Arc<Directory>,
        leaf: &[u8],
        entry: &Entry<'_>,
    ) -> Result<EntryOutcome, EntryError> {
        let node = special::admit(self.options, entry)?;
        let number = self.names.take_number();
        let mut space = NameBuffer::new();
        let temporary = self.names.inline(number, &mut space);
        let made = special::make(&parent, temporary, node, self.policy, &entry.header);
        let unset = made.map_err(|errno| {
            remove(&parent, temporary);
            EntryError::storage(errno, "create the special file", entry.name, parent.volume)
        })?;
        self.attributes.apply_to_node(&*parent, temporary, entry);
        let written = Written { directory: parent, number, bytes: 0, path: entry.name, leaf, file: None };
        Ok(self.stage_node(written, unset))
    }

    fn object(
        &mut self,
        parent: Arc<Directory>,
        leaf: &[u8],
        entry: &Entry<'_>,
    ) -> Result<EntryOutcome, EntryError> {
        let (object, size) = (entry.header.object, entry.header.size);
        let opened = |opening| Ok(EntryOutcome::Opened(OpenedObject { object, size, opening }));
        if let Some(opening) = self.objects.known(&entry.header, entry.name)? {
            return opened(opening);
        }
        if self.keep_existing(&parent, leaf, entry) {
            self.objects.settle(object);
            return opened(Opening::Unchanged);
        }
        if self.objects.count() >= self.options.objects_max {
            let text =
                format!("the limit of {} open large files per transfer is reached", self.options.objects_max);
            return Err(EntryError::new(ErrorCode::Busy, entry.name, &text));
        }
        let volume = parent.volume;
        let spool = self.objects.spool.for_destination(&parent, self.volumes);
        let spool =
            spool.map_err(|errno| EntryError::system(errno, "open the spool directory", entry.name))?;
        let is_spooled = spool.is_some() && !self.objects.spool.is_temp_dir();
        // Without chmod, the file keeps the mode that it is created with.
        let final_mode =
            if parent.writes().chmod { Mode::empty() } else { self.policy.creation_mode(&entry.header) };
        let announced = Announced {
            entry,
            leaf,
            is_persistent: self.volumes.is_persistent(spool.as_ref().unwrap_or(&parent).volume),
            directory: Arc::clone(&parent),
            spool,
            mode: final_mode | Mode::S_IRUSR | Mode::S_IWUSR,
            wants_baseline: self.options.baselines,
        };
        let created = self.objects.create(self.names, announced);
        let opening = created.map_err(|errno| EntryError::storage(errno, "create it", entry.name, volume))?;
        if let Opening::Write(open_partial) = &opening {
            let held: u64 = open_partial.held.iter().map(|(start, end)| end - start).sum();
            let missing = free_space::needed(size, entry.extra).unwrap_or(size).saturating_sub(held);
            self.reclaim_space(&parent, missing);
            // A write that runs out of space ends the whole attempt, so files for another disk are checked at any size.
            let checked_min = if volume.is_root() { CHECKED_BYTES_MIN } else { 1 };
            let lack = if is_spooled {
                (!spool_has_space(&open_partial.file, missing)).then(|| SPOOL_FULL.to_owned())
            } else {
                self.objects.free_space.lacking(&open_partial.file, size, held, checked_min, entry.extra)
            };
            if let Some(lack) = lack {
                match self.objects.take(object) {
                    // A file without a map would count as held when it is reopened, and would not be checked again.
                    Some(open) if self.options.caller_verifies && held == 0 => open.discard(self.names),
                    Some(open) => open.leave(self.names),
                    None => {}
                }
                let entry_error = EntryError::new(ErrorCode::NoSpace, entry.name, &lack);
                // If a resumed file lacks space, the job stops. Otherwise new files would use up any space that is
                // freed for the resumed file. This does not apply to a file on another disk, which does not compete
                // with them.
                return Err(EntryError { stops_job: held > 0 && volume.is_root(), ..entry_error });
            }
        }
        opened(opening)
    }

    /// Keeps the existing file if it matches the entry, and updates its metadata. Returns whether it was kept.
    fn keep_existing(&mut self, parent: &Directory, leaf: &[u8], entry: &Entry<'_>) -> bool {
        let Some(same) = find_unchanged(self.options, self.shared_inodes, parent, leaf, entry) else {
            return false;
        };
        if !self.shared_inodes.claim(&same.stat, entry, self.policy, self.attributes) {
            return false;
        }
        // The process that renamed a recent file may have been killed before the rename was durable.
        let header = parent.as_stored(&entry.header, &same.stat);
        let may_change = self.attributes.any() || self.policy.would_change(&header, &same.stat);
        if same.is_recent() || may_change && self.volumes.uses_syncfs(parent.volume) {
            self.volumes.mark(parent);
        }
        let unset = same.finish(self.policy, self.attributes, parent, leaf, entry);
        if unset.is_some() {
            atime::set_by_name(parent, leaf, entry.extra);
        }
        unset.inspect(|unset| self.volumes.refused.add(*unset, entry.name)).is_some()
    }
}

/// Applies a delta to the existing file in memory. If that file has changed since its signature was sent, the job must
/// be retried.
pub(crate) fn patched_content(
    options: &Options,
    parent: &Directory,
    leaf: &[u8],
    entry: &Entry<'_>,
) -> Result<Vec<u8>, EntryError> {
    if !options.takes_patches() {
        return Err(EntryError::new(ErrorCode::Protocol, entry.name, "unexpected delta entry"));
    }
    let old = SmallFile::open(parent, leaf).and_then(|old| old.read()).unwrap_or_default();
    let made = apply_patch(entry.content, &old);
    let made = made.map_err(|error| EntryError::new(ErrorCode::Protocol, entry.name, &error.to_string()))?;
    made.ok_or_else(|| EntryError {
        stops_job: true,
        ..EntryError::new(ErrorCode::Again, entry.name, CHANGED)
    })
}

/// The minimum size of a file and its old version for a delta. In smaller files one block is a large share, and the
/// checksums of a few bytes would reveal them.
const PATCHED_BYTES_MIN: usize = 2048;
/// With `fs.protected_hardlinks`, a file that was given to another user can be linked only with this capability.
static LINKS_ANY_FILE: LazyLock<bool> = LazyLock::new(|| Capability::Fowner.is_held());
const CHANGED: &str = "changed at the destination while its delta was in transit: the job is retried";

/// The name that a file created with `O_TMPFILE` has received.
enum TmpfileLink {
    Finally,
    /// A temporary name. The final name exists or is reserved for a staged entry, so a rename must follow.
    Temporarily,
    NotAtAll,
}

/// Writes a new sparse file, skipping its pages of zeros.
fn write_data(file: &OwnedFd, content: &[u8]) -> Result<(), Errno> {
    ftruncate(file, content.len() as i64)?;
    let (mut from, mut to) = next_data(content, 0);
    while from < to {
        lseek(file, i64::from(from), Whence::SeekSet)?;
        write_all(file, &content[from as usize..to as usize])?;
        (from, to) = next_data(content, to);
    }
    Ok(())
}
