//! Uses an entry's [basis](super::link_dest) instead of the sender's content.
//!
//! | The basis has | `--link-dest` | `--compare-dest` | `--copy-dest` |
//! |---|---|---|---|
//! | The content and the metadata | It is linked. | The entry is left out. | It is copied. |
//! | The content | It is copied. | It is copied. | It is copied. |
//! | Other content | It is the baseline of a large file. | The same | The same |
//!
//! As in rsync, only the first row of the first two columns applies if the destination has the name already.
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::Arc;

use dwcp_abi::wire::{Entry, EntryHeader, EntryKind, ErrorCode, ItemKind, ReportRecord};
use nix::errno::Errno;
use nix::sys::stat::fstat;
use nix::unistd::UnlinkatFlags;

use super::itemize::{is_file, kind_of_stat};
use super::link_dest::{Basis, link_to_basis};
use crate::destination::dir_cache::MkdirPolicy;
use crate::destination::files::{remove, unlink};
use crate::destination::target::IsOnlyEntry;
use crate::error::{EntryError, TreeError};
use crate::paths::regular::{is_same, open_regular, regular_file};
use crate::paths::temp_name::{NameBuffer, split};
use crate::policies::BasisUse;
use crate::receive::compare::quick_check::SmallFile;
use crate::receive::context::Context;
use crate::receive::deletion::backups;
use crate::receive::placer::Placer;
use crate::receive::tree::Existing;
use crate::receive::write::large_files::{OpenedObject, Opening};
use crate::receive::write::special;
use crate::receive::write::write_entry::EntryOutcome;
use crate::receive::write::writer::Writer;
use crate::storage::copy::copy_data;
use crate::storage::stamp::FileStamp;

/// Links an entry to an identical basis, or leaves it out. Returns `None` if the entry must be written instead.
pub(super) fn use_identical_basis(
    cx: &mut Context,
    writer: &mut Writer,
    entry: &Entry<'_>,
    sole: IsOnlyEntry,
    basis: &Basis,
    existing: Option<&Existing>,
) -> Result<Option<Result<EntryOutcome, EntryError>>, TreeError> {
    let is_refused = entry.header.kind == EntryKind::Special && special::admit(&cx.plan, entry).is_err();
    let is_replacing_node = !is_file(entry) && existing.is_some();
    if !basis.is_identical || is_refused || is_replacing_node || cx.plan.update.basis == BasisUse::Copy {
        return Ok(None);
    }
    if cx.plan.update.basis != BasisUse::Omit {
        return Ok(
            link_to_basis(cx, writer, entry, sole, basis, existing)?.then(|| Ok(writer.keep(cx, entry)))
        );
    }
    let is_directory = existing.is_some_and(|old| kind_of_stat(&old.stat) == ItemKind::Directory);
    if is_directory || writer.is_open(entry) {
        return Ok(None);
    }
    // The destination does not have the file, so the source must stay.
    if cx.plan.update.is_only_copy {
        cx.ledger.report.push(&ReportRecord::NotStored(entry.name));
    }
    // The basis itself must stay, in case its directory is the destination.
    let outdated = existing.filter(|old| !cx.plan.is_dry_run() && !is_same(&old.stat, &basis.entry.stat));
    let removed = outdated.map_or(Ok(()), |old| remove_outdated(cx, &mut writer.placer, old, entry.name));
    Ok(Some(removed.map(|()| writer.keep(cx, entry))))
}

/// With `--compare-dest`, the destination holds only what differs from the basis, so an earlier version must go.
fn remove_outdated(
    cx: &mut Context,
    placer: &mut Placer,
    old: &Existing,
    path: &[u8],
) -> Result<(), EntryError> {
    placer
        .backups
        .before_replace(backups::Existing { directory: old.parent.as_fd(), leaf: old.leaf(), path }, None)?;
    placer.backups.commit(path)?;
    cx.tree.directories.volumes.mark(&old.parent);
    unlink(&*old.parent, old.leaf(), UnlinkatFlags::NoRemoveDir)
        .map_err(|errno| EntryError::system(errno, "remove its outdated version", path))
}

/// Writes an entry that the destination lacks and that has a basis.
pub(super) fn write_from_basis(
    cx: &mut Context,
    writer: &mut Writer,
    entry: &Entry<'_>,
    sole: IsOnlyEntry,
    basis: &Basis,
) -> Result<Result<EntryOutcome, EntryError>, TreeError> {
    let Existing { parent, .. } = &basis.entry;
    if entry.header.kind == EntryKind::Offered && basis.has_content {
        let content = SmallFile::open(&**parent, basis.entry.leaf()).and_then(|file| file.read());
        if let Some(content) = content.filter(|content| content.len() as u64 == entry.header.size) {
            let header = EntryHeader { kind: EntryKind::InlineFile, ..entry.header };
            let whole = Entry { header, name: entry.name, extra: entry.extra, content: &content };
            return Ok(writer.write_and_count(cx, &whole, sole)?.map(|_| EntryOutcome::Copied));
        }
    }
    // The workers may already write an object whose pack arrives a second time.
    let was_open = writer.is_open(entry);
    let mut outcome = writer.write_and_count(cx, entry, sole)?;
    let Ok(EntryOutcome::Opened(OpenedObject { opening: Opening::Write(partial), .. })) = &mut outcome else {
        return Ok(outcome);
    };
    let is_copied = basis.has_content && !was_open && partial.held.is_empty();
    if let Some((file, _)) = open_regular(&**parent, basis.entry.leaf())
        && is_copied
    {
        return Ok(copy_object(cx, writer, entry, basis, &file, &partial.file));
    }
    if cx.plan.reuse.baselines && partial.old_version.is_none() {
        partial.old_version = regular_file(&**parent, basis.entry.leaf()).map(Arc::new);
    }
    Ok(outcome)
}

/// Fills the partial file of an object from its basis, and gives it its name.
fn copy_object(
    cx: &mut Context,
    writer: &mut Writer,
    entry: &Entry<'_>,
    basis: &Basis,
    from: &OwnedFd,
    to: &OwnedFd,
) -> Result<EntryOutcome, EntryError> {
    let EntryHeader { object, size, .. } = entry.header;
    let copied = copy_data(from, to, size).and_then(|()| {
        let is_unchanged = FileStamp::of(&fstat(from)?) == FileStamp::of(&basis.entry.stat);
        if is_unchanged { Ok(()) } else { Err(Errno::ESTALE) }
    });
    if let Err(errno) = copied {
        writer.remove_object(cx, object);
        let action = format!("copy it from {}", cx.plan.update.basis.option());
        return Err(EntryError::system(errno, &action, entry.name));
    }
    match writer.commit(cx, object) {
        Ok(()) => Ok(writer.keep(cx, entry)),
        Err(error) => {
            // The caller counts the failure.
            cx.ledger.totals.failed -= 1;
            cx.ledger.errors -= 1;
            let stops_job = matches!(error, TreeError::Destination(_));
            Err(EntryError { cause: error.into(), stops_job })
        }
    }
}

/// Whether `--compare-dest` leaves out a hard link, because it has left out the link's target and the basis has
/// both names. If the basis lacks the link, the target is copied from it, so that the link can be made.
pub(crate) fn is_link_in_basis(cx: &mut Context, placer: &mut Placer, name: &[u8], target: &[u8]) -> bool {
    if cx.plan.update.basis != BasisUse::Omit || cx.tree.stat_of(target).is_some() {
        return false;
    }
    let Some((tree, basis)) = cx.bases.first_file(target) else { return false };
    if cx.bases.look_up(tree, name).is_some_and(|other| is_same(&other.stat, &basis.stat)) {
        if cx.plan.update.is_only_copy {
            cx.ledger.report.push(&ReportRecord::NotStored(name));
        }
        return true;
    }
    // If the target has failed, the basis is an old version of it.
    if !cx.plan.is_dry_run()
        && cx.ledger.errors == 0
        && let Err(entry_error) = copy_link_target(cx, placer, &basis, target)
    {
        tracing::debug!(error = %entry_error.cause, "a hard link will fail for lack of its target");
    }
    false
}

fn copy_link_target(
    cx: &mut Context,
    placer: &mut Placer,
    basis: &Existing,
    path: &[u8],
) -> Result<(), EntryError> {
    let root = cx
        .tree
        .destination
        .opened()
        .ok_or_else(|| EntryError::new(ErrorCode::NotFound, path, "no destination"))?;
    let (parent, leaf) = split(path);
    let parent = cx.tree.directories.open(root, parent, MkdirPolicy::Refuse)?;
    let mut space = NameBuffer::new();
    let number = cx.names.take_number();
    let temporary = cx.names.inline(number, &mut space);
    let old = backups::Existing { directory: basis.parent.as_fd(), leaf: basis.leaf(), path };
    remove(&parent, temporary);
    cx.tree.directories.volumes.mark(&parent);
    backups::copy::copy(old, &basis.stat, &parent, temporary)
        .map_err(|errno| EntryError::system(errno, "copy it", path))
        .and_then(|()| placer.replacing(cx).rename(&parent, temporary, leaf, path))
        .inspect_err(|_| remove(&parent, temporary))
}
