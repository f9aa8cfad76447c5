//! Compares an entry with the destination before the receiver touches it. Dry runs and real runs share this code, so
//! they classify every entry in the same way. It changes nothing on disk.
use std::fmt::Debug;
use std::os::unix::ffi::OsStrExt;

use dwcp_abi::wire::{Change, Entry, EntryHeader, EntryKind};
use nix::fcntl::readlinkat;

use super::directories_before::DirectoryBefore;
use crate::destination::target::IsOnlyEntry;
use crate::error::{EntryError, TreeError};
use crate::paths::regular::{is_regular, is_same};
use crate::paths::temp_name::split;
use crate::receive::compare::quick_check::needs_metadata;
use crate::receive::context::Context;
use crate::receive::deletion::seen_names::SeenAs;
use crate::receive::tree::{Existing, Lookup};
use crate::receive::write::special;

/// The change that an entry causes.
#[derive(Debug, Default)]
pub(crate) struct Forecast {
    /// The change if the entry is written.
    pub(crate) if_written: Option<Change>,
    /// The change if the existing file is kept.
    pub(crate) if_kept: Option<Change>,
    pub(crate) existing: Option<Existing>,
}

impl Forecast {
    /// A change that does not depend on a comparison of content.
    pub(crate) fn certain(change: Option<Change>) -> Self {
        Self { if_written: change, if_kept: change, existing: None }
    }
}

/// Classifies any entry but a hard link, which [`link_change`] classifies when the job ends.
pub(crate) fn forecast(
    cx: &mut Context,
    entry: &Entry<'_>,
    sole: IsOnlyEntry,
) -> Result<Result<Forecast, EntryError>, TreeError> {
    let kind = entry.header.kind;
    if cx.plan.hides_destination {
        // The result must not reveal anything about the destination.
        let is_counted = !matches!(kind, EntryKind::DirectoryFinal | EntryKind::HardLink);
        return Ok(Ok(Forecast::certain(is_counted.then_some(Change::Created))));
    }
    if kind == EntryKind::Directory {
        return Ok(Ok(Forecast::certain(cx.tree.take_directory_change(entry.name))));
    }
    if kind == EntryKind::DirectoryFinal {
        let differs = directory_differs(cx, entry.name, &entry.header, entry.extra);
        return Ok(Ok(Forecast::certain(differs.then_some(Change::Metadata))));
    }
    let is_parent_new = sole == IsOnlyEntry::No
        && matches!(cx.tree.directory_before(split(entry.name).0), DirectoryBefore::Absent(_));
    let lookup =
        if is_parent_new { Ok(Lookup::Missing) } else { cx.tree.look_up_current(entry.name, sole)? };
    Ok(lookup.map(|lookup| match lookup {
        Lookup::Missing if kind != EntryKind::HardLink => Forecast::certain(Some(Change::Created)),
        Lookup::Denied if kind != EntryKind::HardLink => Forecast::certain(Some(Change::Replaced)),
        Lookup::Missing | Lookup::Denied => Forecast::default(),
        Lookup::Found(existing) => compare(cx, entry, *existing),
    }))
}

fn compare(cx: &mut Context, entry: &Entry<'_>, existing: Existing) -> Forecast {
    let (parent, leaf, stat) = (&*existing.parent, existing.leaf(), &existing.stat);
    let node = |is_same: bool| match is_same {
        true => {
            cx.policy.would_change(&parent.as_stored(&entry.header, stat), stat).then_some(Change::Metadata)
        }
        false => Some(Change::Replaced),
    };
    let forecast = match entry.header.kind {
        EntryKind::Symlink => Forecast::certain(node(
            existing
                .known
                .content
                .unwrap_or_else(|| readlinkat(parent, leaf).is_ok_and(|to| to.as_bytes() == entry.content)),
        )),
        EntryKind::Special => Forecast::certain(node(
            special::node(entry.extra).is_some_and(|new| special::matches_node(stat, new)),
        )),
        EntryKind::InlineFile | EntryKind::Patched | EntryKind::Object | EntryKind::Offered => {
            let differs = is_regular(stat)
                && u64::try_from(stat.st_size) == Ok(entry.header.size)
                && !cx.shared_inodes.is_claimed_by_other(stat, entry)
                && needs_metadata(&cx.plan, cx.policy, &cx.attributes, &existing, entry);
            let if_kept = differs.then_some(Change::Metadata);
            Forecast { if_written: Some(Change::Replaced), if_kept, existing: None }
        }
        EntryKind::HardLink
        | EntryKind::Directory
        | EntryKind::DirectoryFinal
        | EntryKind::Failed
        | EntryKind::StreamEnd => Forecast::default(),
    };
    Forecast { existing: Some(existing), ..forecast }
}

/// Classifies a hard link after all files are in place. A name counts as replaced if its first name was written.
pub(crate) fn link_change(cx: &mut Context, name: &[u8], target: &[u8]) -> Forecast {
    if cx.plan.hides_destination {
        return Forecast::certain(Some(Change::Created));
    }
    let existing = match cx.tree.look_up(name, IsOnlyEntry::No) {
        Ok(Ok(Lookup::Found(existing))) => *existing,
        Ok(Ok(Lookup::Missing)) => return Forecast::certain(Some(Change::Created)),
        Ok(Ok(Lookup::Denied) | Err(_)) | Err(_) => return Forecast::certain(Some(Change::Replaced)),
    };
    let is_linked = !cx.sent.may_have(target, SeenAs::Replacement)
        && cx.tree.stat_of(target).is_some_and(|first| is_same(&first, &existing.stat));
    Forecast { existing: Some(existing), ..Forecast::certain((!is_linked).then_some(Change::Replaced)) }
}

/// Whether a directory that existed before the job gets other metadata.
pub(crate) fn directory_differs(cx: &mut Context, path: &[u8], header: &EntryHeader, extra: &[u8]) -> bool {
    if !matches!(cx.tree.directory_before(path), DirectoryBefore::Present { .. }) {
        return false;
    }
    let Some(Existing { parent: directory, stat: before, known, .. }) = cx.tree.existing_directory(path)
    else {
        return false;
    };
    let header = EntryHeader { kind: EntryKind::DirectoryFinal, ..*header };
    cx.policy.would_change(&directory.as_stored(&header, &before), &before)
        || !known.attributes && cx.attributes.differ(&*directory, extra)
}
