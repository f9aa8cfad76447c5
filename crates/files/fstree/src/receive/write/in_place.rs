//! `--inplace`: writes into an existing file or block device. This is the one exception to atomic replacement: an
//! interrupted job leaves a mixture of the old and the new content, and the next attempt finds the pages that still differ.
//! Only those are written, unless the job has `--whole-file`.
//!
//! Until a file is complete, it ends with [`INCOMPLETE`] after its new content. Neither its size nor its new mtime can
//! then make a later job skip it. `--append` needs no such marker, because it extends the file [in order](Appender).
//!
//! The file is its own baseline. A delta that refers to bytes which were already overwritten fails the checksum of its
//! chunk, and the sender then sends the rest of the file without deltas.
use std::collections::HashMap;
use std::fmt::Debug;
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::Arc;

use dwcp_abi::wire::{Entry, EntryHeader, EntryKind, ErrorCode, FLAG_ONLY_ENTRY};
use dwcp_outcome::{Cause, CauseKind};
use dwcp_sys::fs::write_full;
use nix::errno::Errno;
use nix::fcntl::{OFlag, openat};
use nix::sys::stat::{FileStat, Mode, futimens};
use nix::sys::time::TimeSpec;
use nix::sys::uio::{pread, pwrite};
use nix::unistd::{fdatasync, ftruncate};

use super::large_files::{OpenPartial, OpenedObject, Opening};
use super::superseded::succeeding;
use super::write_entry::{EntryOutcome, patched_content};
use super::writer::Writer;
use crate::destination::unnamed::scratch_file;
use crate::error::{EntryError, TreeError};
use crate::metadata::change_mode;
use crate::metadata::refused::UnappliedMetadata;
use crate::paths::regular::{is_regular, is_same, is_unchanged, open_leaf};
use crate::receive::compare::quick_check::{SmallFile, find_unchanged};
use crate::receive::context::Context;
use crate::receive::deletion::backups;
use crate::receive::receiver::error;
use crate::receive::sync::copied_bytes;
use crate::receive::tree::Existing;
use crate::source::changed_error;
use crate::storage::appender::Appender;
use crate::storage::caches::{drop_aliased_pages, is_on_smb};
use crate::storage::changed_pages::changed_pages;
use crate::storage::consistency::starts_with;
use crate::storage::extents::{Zeros, sparse_record};
use crate::storage::stamp::stat_file;

/// The large files that are being written in place, by object number.
#[derive(Debug, Default)]
pub(crate) struct InPlaceFiles(pub(crate) HashMap<u64, InPlaceFile>);

#[derive(Debug)]
pub(crate) struct InPlaceFile {
    pub(super) file: Arc<OwnedFd>,
    /// A device keeps its size and its metadata.
    pub(super) is_device: bool,
    /// The length of the old content that is compared with the new one.
    compared_bytes: u64,
    /// The file has the data of an earlier read of its source.
    is_reread: bool,
    /// It gets holes, and its sender offers a sparse digest.
    pub(crate) is_sparse: bool,
    pub(crate) header: EntryHeader,
    pub(crate) path: Vec<u8>,
    pub(crate) extra: Vec<u8>,
    /// Set for a large file with `--append`.
    pub(crate) appender: Option<Arc<Appender>>,
    /// The result of a flush ahead of the commit.
    pub(super) flushed: Option<Result<UnappliedMetadata, Errno>>,
}

impl Drop for InPlaceFile {
    fn drop(&mut self) {
        if let Some(appender) = &self.appender {
            appender.interrupt();
        }
    }
}

impl InPlaceFile {
    /// `stat` is the status of a regular file, and `None` for a device.
    pub(crate) fn new(cx: &Context, file: OwnedFd, entry: &Entry<'_>, stat: Option<&FileStat>) -> Self {
        let old_size = stat.map_or(entry.header.size, |stat| stat.st_size.unsigned_abs());
        Self {
            file: Arc::new(file),
            is_device: stat.is_none(),
            compared_bytes: if cx.plan.update.rewrites_equal_pages { 0 } else { old_size },
            is_reread: false,
            is_sparse: false,
            header: entry.header,
            path: entry.name.to_vec(),
            extra: entry.extra.to_vec(),
            appender: None,
            flushed: None,
        }
    }

    /// Prepares the file to be overwritten with another version of its source.
    pub(super) fn restart(&mut self, header: &EntryHeader) -> Result<(), EntryError> {
        if let Some(appender) = &self.appender {
            // A source that is no longer ahead of its copy has been rotated or truncated.
            if !appender.resize(header.size) {
                return Err(changed_error(&self.path));
            }
        } else if self.is_device {
            // Only the first size has been checked against that of the device.
            if header.size != self.header.size {
                return Err(changed_error(&self.path));
            }
        } else {
            stat_file(&self.file)
                .and_then(|now| mark_incomplete(&self.file, &now, || true, header))
                .and_then(|()| fdatasync(&self.file))
                .map_err(|errno| EntryError::system(errno, WRITE, &self.path))?;
        }
        if self.appender.is_none() {
            self.compared_bytes = header.size;
        }
        self.is_reread = true;
        self.header = succeeding(&self.header, header);
        Ok(())
    }

    pub(crate) fn opened(&self) -> OpenedObject {
        let partial = OpenPartial {
            file: Arc::clone(&self.file),
            held: Vec::new(),
            partial: None,
            is_persistent: true,
            old_version: if self.compared_bytes > 0 { Some(Arc::clone(&self.file)) } else { None },
            zeros: Zeros::Overwritten,
            is_on_smb: is_on_smb(&self.file),
        };
        let EntryHeader { object, size, .. } = self.header;
        OpenedObject { object, size, opening: Opening::Write(partial) }
    }
}

impl Writer {
    /// Writes or opens a file in place. Returns `None` if the entry takes the ordinary path, because there is nothing
    /// to overwrite or the file is unchanged.
    pub(crate) fn write_in_place(
        &mut self,
        cx: &mut Context,
        entry: &Entry<'_>,
        existing: Option<&Existing>,
    ) -> Option<Result<EntryOutcome, EntryError>> {
        if entry.header.kind == EntryKind::Patched
            && let Some(old) = existing
        {
            cx.ledger.totals.changes.savings.matched += copied_bytes(entry.content);
            let content = match patched_content(
                &cx.plan,
                self.reuse.signed.get(entry.name),
                SmallFile::open(&*old.parent, old.leaf()),
                entry,
            ) {
                Ok(content) => content,
                Err(entry_error) => return Some(Err(entry_error)),
            };
            let header =
                EntryHeader { kind: EntryKind::InlineFile, size: content.len() as u64, ..entry.header };
            let whole = Entry { header, name: entry.name, extra: entry.extra, content: &content };
            // The size of a patch says nothing about the file's, so the caller could not make this check.
            return self.write_in_place(cx, &whole, existing.filter(|old| may_overwrite(cx, old, &header)));
        }
        let (header, is_object) = (entry.header, entry.header.kind == EntryKind::Object);
        if !cx.plan.update.overwrites() || !is_object && header.kind != EntryKind::InlineFile {
            return None;
        }
        if is_object && self.objects.is_settled(header.object) {
            return None;
        }
        if is_object && let Some(open) = self.in_place.0.get(&header.object) {
            return Some(Ok(EntryOutcome::Opened(open.opened())));
        }
        if self.is_open(entry) {
            return None;
        }
        // The source may have shrunk between its offer and its patch.
        let is_longer = |old: &Existing| {
            would_shorten(cx, old, &header) && !cx.shared_inodes.is_overwritten_by_other(&old.stat, entry)
        };
        if !is_object && existing.is_some_and(is_longer) {
            return Some(Ok(EntryOutcome::Skipped));
        }
        let existing = existing.filter(|existing| {
            // If another entry has kept or written this inode, this entry needs a separate file.
            is_regular(&existing.stat)
                && !cx.shared_inodes.is_claimed_by_other(&existing.stat, entry)
                && find_unchanged(&cx.plan, &existing.parent, existing.leaf(), entry).is_none()
        })?;
        cx.shared_inodes.claim_to_overwrite(&existing.stat, entry, cx.policy, &cx.attributes);
        if cx.plan.is_dry_run() {
            return None;
        }
        // The entries for the other names of a file must find its new content.
        let may_wait = !is_object && existing.stat.st_nlink == 1;
        let order = if may_wait { self.placer.waiting.order.as_mut() } else { None };
        if order.is_some_and(|order| self.held_writes.hold(order, entry)) {
            return Some(Ok(EntryOutcome::Stored(header.size)));
        }
        // The receipt of a move, and the end of a job with one entry, need the file's result at once.
        let needs_result =
            cx.plan.naming.in_order || cx.plan.update.is_only_copy || header.flags & FLAG_ONLY_ENTRY != 0;
        if may_wait && !needs_result {
            let open = self.open_to_overwrite(cx, entry, existing);
            return Some(open.and_then(|open| write_small(open, entry)).map(|open| {
                self.unflushed_in_place.written.push(open);
                EntryOutcome::Stored(header.size)
            }));
        }
        Some(self.overwrite_file(cx, entry, existing))
    }

    pub(super) fn overwrite_file(
        &mut self,
        cx: &mut Context,
        entry: &Entry<'_>,
        existing: &Existing,
    ) -> Result<EntryOutcome, EntryError> {
        let open = self.open_to_overwrite(cx, entry, existing)?;
        if entry.header.kind == EntryKind::Object && open.appender.is_none() {
            self.unflushed_in_place.marked.push(entry.header.object);
        }
        self.overwrite(cx, entry, open)
    }

    fn open_to_overwrite(
        &mut self,
        cx: &mut Context,
        entry: &Entry<'_>,
        existing: &Existing,
    ) -> Result<InPlaceFile, EntryError> {
        self.check_open_files(entry)?;
        // The appender of a large file makes this check as the chunks arrive.
        if cx.plan.update.keeps_prefix && entry.header.kind == EntryKind::InlineFile {
            check_prefix(existing, entry)?;
        }
        let old =
            backups::Existing { directory: existing.parent.as_fd(), leaf: existing.leaf(), path: entry.name };
        self.placer.backups.before_overwrite(old, &existing.stat)?;
        open_existing_file(cx, existing, entry).map_err(|errno| EntryError::system(errno, WRITE, entry.name))
    }

    /// Fails if no further file may be opened for writing in place.
    pub(crate) fn check_open_files(&self, entry: &Entry<'_>) -> Result<(), EntryError> {
        if self.in_place.0.len() >= self.objects.count_max {
            return Err(EntryError::new(ErrorCode::Busy, entry.name, "too many large files are open"));
        }
        Ok(())
    }

    /// Writes a small entry into a file or device, or leaves that open for the chunks of an object.
    pub(crate) fn overwrite(
        &mut self,
        cx: &mut Context,
        entry: &Entry<'_>,
        open: InPlaceFile,
    ) -> Result<EntryOutcome, EntryError> {
        if entry.header.kind == EntryKind::Object {
            return Ok(EntryOutcome::Opened(
                self.in_place.0.entry(entry.header.object).or_insert(open).opened(),
            ));
        }
        let completed = write_small(open, entry)?.complete(cx);
        completed.map_err(|errno| EntryError::system(errno, WRITE, entry.name))?;
        Ok(EntryOutcome::Stored(entry.header.size))
    }

    pub(crate) fn overwritten_bytes(&self, object: u64) -> u64 {
        let in_place = self.in_place.0.get(&object).map(|open| open.compared_bytes);
        in_place.or_else(|| self.objects.reread_bytes(object)).unwrap_or(0)
    }

    pub(crate) fn compares_only_in_place(&self, cx: &Context, object: u64) -> bool {
        self.is_reread(object)
            || self.in_place.0.get(&object).is_some_and(|open| {
                open.is_device || open.is_sparse || open.appender.is_some() || !cx.plan.reuse.baselines
            })
    }

    pub(crate) fn is_reread(&self, object: u64) -> bool {
        self.in_place.0.get(&object).is_some_and(|open| open.is_reread)
            || self.objects.reread_bytes(object).is_some()
    }

    pub(crate) fn prefix_failure(&self, object: u64) -> Option<Cause> {
        let open = self.in_place.0.get(&object)?;
        open.appender.as_ref()?.has_other_prefix().then(|| Cause::new(CauseKind::Changed, OTHER_PREFIX))
    }

    pub(crate) fn appender(&self, object: u64) -> Option<Arc<Appender>> {
        self.in_place.0.get(&object)?.appender.clone()
    }

    pub(crate) fn complete_append(&self, object: u64) -> Result<(), TreeError> {
        let Some(InPlaceFile { appender: Some(appender), path, .. }) = self.in_place.0.get(&object) else {
            return Ok(());
        };
        appender.complete().map_err(|errno| error(EntryError::system(errno, WRITE, path), path, Some(object)))
    }

    /// Completes an object. Returns `None` if it is not written in place.
    pub(crate) fn commit_in_place(&mut self, cx: &mut Context, object: u64) -> Option<Result<(), TreeError>> {
        let open = self.in_place.0.remove(&object)?;
        if let Err(errno) = open.complete(cx) {
            // After a failed flush, the disk may lack the appended bytes, and the next run would build on them.
            open.appender.iter().for_each(|appender| appender.roll_back());
            cx.ledger.totals.failed += 1;
            cx.ledger.errors += 1;
            return Some(Err(error(EntryError::system(errno, WRITE, &open.path), &open.path, Some(object))));
        }
        self.objects.settle(object);
        self.placer.waiting.settle(&open.path, None);
        cx.ledger.totals.objects += 1;
        cx.ledger.totals.bytes += open.header.size;
        Some(Ok(()))
    }
}

/// Whether `--inplace` may write into an existing file. A file with the size and mtime in the sender's `header` may
/// be the source itself, through a hard link or another mount, so the entry is written to a new file instead.
pub(crate) fn may_overwrite(cx: &Context, existing: &Existing, header: &EntryHeader) -> bool {
    cx.plan.update.overwrites()
        && !is_unchanged(&existing.stat, &existing.parent.as_stored(header, &existing.stat))
}

/// Whether the job has `--append`, and the existing file has more content than its source.
pub(crate) fn would_shorten(cx: &Context, existing: &Existing, header: &EntryHeader) -> bool {
    let excess = existing.stat.st_size.unsigned_abs().saturating_sub(header.size);
    cx.plan.update.appends
        && is_regular(&existing.stat)
        && excess > 0
        && (excess > INCOMPLETE.len() as u64 || !is_incomplete(existing))
}

/// Fails unless a small entry starts with the content of the existing file.
fn check_prefix(existing: &Existing, entry: &Entry<'_>) -> Result<(), EntryError> {
    // An interrupted `--inplace` has left a mixture, which is not worth keeping.
    if is_incomplete(existing) {
        return Ok(());
    }
    let failed = |errno| EntryError::system(errno, "compare it with its source", entry.name);
    let file = open_leaf(&*existing.parent, existing.leaf()).map_err(failed)?;
    let size = stat_file(&file).map_err(failed)?.st_size.unsigned_abs();
    if entry.content.get(..size as usize).is_some_and(|prefix| starts_with(&file, prefix)) {
        Ok(())
    } else {
        Err(EntryError::new(ErrorCode::Changed, entry.name, OTHER_PREFIX))
    }
}

fn open_existing_file(
    cx: &mut Context,
    existing: &Existing,
    entry: &Entry<'_>,
) -> Result<InPlaceFile, Errno> {
    let (file, stat) = open_file(existing)?;
    let mut open = InPlaceFile::new(cx, file, entry, Some(&stat));
    let update = &cx.plan.update;
    open.is_sparse = update.punches_holes && !update.appends && sparse_record(entry.extra).is_some();
    // A file that an interrupted `--inplace` has marked is no prefix, so it stays marked until it is complete.
    if !cx.plan.update.appends || is_incomplete(existing) {
        mark_incomplete(&open.file, &stat, || is_incomplete(existing), &entry.header)?;
    } else if stat.st_size.unsigned_abs() > entry.header.size {
        // The file has grown since it was compared, or that comparison used a cached size.
        return Err(Errno::ESTALE);
    } else if entry.header.kind == EntryKind::Object {
        let scratch = scratch_file(&existing.parent, &mut cx.names)?;
        let appender = Appender::new(Arc::clone(&open.file), stat, entry.header.size, scratch);
        open.appender =
            Some(Arc::new(if cx.plan.update.keeps_prefix { appender.keeping_prefix() } else { appender }));
    }
    if stat.st_mode & 0o6000 != 0 {
        // A privileged process would keep the set-ID bits while it writes a peer's content.
        change_mode(&*open.file, stat.st_mode & 0o1777)?;
    }
    Ok(open)
}

/// Writes the changed pages of a small entry.
fn write_small(open: InPlaceFile, entry: &Entry<'_>) -> Result<InPlaceFile, EntryError> {
    changed_pages(&open.file, open.compared_bytes, entry.content, 0)
        .try_for_each(|range| write_full(&*open.file, &entry.content[range.clone()], range.start as u64))
        .map_err(|errno| EntryError::system(errno, WRITE, entry.name))?;
    Ok(open)
}

/// Whether an interrupted job has left a regular file partly overwritten.
pub(crate) fn is_incomplete(existing: &Existing) -> bool {
    let mut tail = [0; INCOMPLETE.len()];
    let offset = existing.stat.st_size - INCOMPLETE.len() as i64;
    offset >= 0
        && open_leaf(&*existing.parent, existing.leaf())
            .and_then(|file| pread(&file, &mut tail, offset))
            .is_ok()
        && tail == *INCOMPLETE
}

/// Opens a regular file for writing, and returns it with its current status.
fn open_file(existing: &Existing) -> Result<(OwnedFd, FileStat), Errno> {
    let (parent, leaf) = (&*existing.parent, existing.leaf());
    let open = || openat(parent, leaf, FLAGS, Mode::empty());
    let file = match open() {
        Err(Errno::EACCES) => {
            let readable = open_leaf(parent, leaf)?;
            change_mode(readable, existing.stat.st_mode & 0o777 | 0o600).map_err(|_| Errno::EACCES)?;
            open()
        }
        opened => opened,
    }?;
    drop_aliased_pages(&file);
    let now = stat_file(&file)?;
    if !is_same(&now, &existing.stat) {
        return Err(Errno::ESTALE);
    }
    Ok((file, now))
}

/// Ends a file with the marker, at the size of its new content. A large file must then be flushed before its first write.
fn mark_incomplete(
    file: &OwnedFd,
    now: &FileStat,
    has_marker: impl FnOnce() -> bool,
    header: &EntryHeader,
) -> Result<(), Errno> {
    let size = i64::try_from(header.size).map_err(|_| Errno::EFBIG)?;
    let marked_size = size.checked_add(INCOMPLETE.len() as i64).ok_or(Errno::EFBIG)?;
    // A retry reuses the marker of the interrupted attempt, so that it needs no further space.
    if now.st_size != marked_size || !has_marker() {
        append_marker(file, now, size.max(now.st_size))?;
    }
    if now.st_size > size {
        // The file shrinks. Its last marker stays until there is one after the new content.
        write_marker(file, size)?;
        ftruncate(file, marked_size)?;
    }
    Ok(())
}

/// Writes the marker at or beyond the end of a file. If that fails, as on a full disk, the file keeps its old content.
fn append_marker(file: &OwnedFd, old: &FileStat, offset: i64) -> Result<(), Errno> {
    let Err(errno) = write_marker(file, offset) else { return Ok(()) };
    // Even a failed write can extend the file and set its mtime, which would make `--update` skip it.
    let truncated = ftruncate(file, old.st_size);
    let atime = TimeSpec::new(old.st_atime, old.st_atime_nsec);
    let mtime = TimeSpec::new(old.st_mtime, old.st_mtime_nsec);
    if let Err(errno) = truncated.and_then(|()| futimens(file, &atime, &mtime)) {
        tracing::warn!(%errno, "cannot restore the size and mtime of a file after a failed write in place");
    }
    Err(errno)
}

fn write_marker(file: &OwnedFd, offset: i64) -> Result<(), Errno> {
    // A short write means that the marker's second block could not be allocated.
    let length = pwrite(file, INCOMPLETE, offset)?;
    if length == INCOMPLETE.len() { Ok(()) } else { Err(Errno::ENOSPC) }
}

const INCOMPLETE: &[u8; 32] = b"\nDWCP: this file is incomplete.\n";
const FLAGS: OFlag = OFlag::O_RDWR.union(OFlag::O_NOFOLLOW).union(OFlag::O_CLOEXEC);
pub(crate) const OTHER_PREFIX: &str = "not appended, because the source does not start with the content of its copy; rename the \
    copy, or overwrite it with --append-verify";
pub(super) const WRITE: &str = "write it in place";
