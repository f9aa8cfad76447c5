//! Metadata of the destination directory when a directory's contents are sent. A destination that the job creates gets
//! the source directory's metadata. So does an existing one if owners and groups are preserved, as with `rsync -a`.
//! Otherwise an existing destination keeps its own.
use std::sync::Arc;

use dwcp_abi::wire::{Entry, EntryHeader, FLAG_MOUNTED};
use nix::sys::stat::fstat;

use super::write_entry::EntryOutcome;
use crate::destination::dir_cache::Directory;
use crate::error::TreeError;
use crate::metadata::change_mode;
use crate::receive::context::Context;
use crate::receive::placer::Placer;

/// Handles the source directory's entry before anything is written into the destination, so that the destination is
/// never more permissive than the source. Every pack starts with this entry, because packs can be reordered. Only
/// one of the copies has the optional records.
pub(crate) fn handle_root_entry(cx: &mut Context, entry: &Entry<'_>) -> Result<EntryOutcome, TreeError> {
    cx.tree.destination.inside(&mut cx.tree.directories, cx.policy.directory_mode(&entry.header))?;
    if cx.tree.destination.is_created() && cx.tree.root_entry.is_none() {
        // Another entry may have arrived first and created the directory with the default mode.
        restrict_mode(cx.tree.destination.opened(), cx.policy.directory_mode(&entry.header).bits());
    }
    let known = cx.tree.root_entry.as_ref().map(|(_, extra)| extra.len());
    if known.is_none_or(|length| length < entry.extra.len()) {
        cx.tree.root_entry = Some((entry.header, entry.extra.to_vec()));
    }
    Ok(if known.is_some() { EntryOutcome::Duplicate } else { EntryOutcome::Stored(0) })
}

/// Queues the destination's final metadata.
pub(crate) fn queue_root_metadata(cx: &mut Context, placer: &mut Placer) {
    if cx.tree.applies_root_metadata()
        && let Some((header, extra)) = &cx.tree.root_entry
    {
        cx.tree.destination.forget_mode();
        let flags = if cx.tree.is_root_implied { FLAG_MOUNTED } else { header.flags };
        placer.dir_metadata_list.push(&EntryHeader { flags, ..*header }, b"", extra);
    }
}

fn restrict_mode(directory: Option<&Arc<Directory>>, wanted: u32) {
    let Some(directory) = directory else { return };
    let Ok(now) = fstat(&**directory).map(|stat| stat.st_mode & 0o7777) else { return };
    if now & 0o077 & !wanted != 0
        && let Err(errno) = change_mode(&**directory, now & (0o7700 | wanted))
    {
        tracing::debug!(%errno, "the destination is more permissive than its source until the job ends");
    }
}
