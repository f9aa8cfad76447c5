//! Metadata of the destination directory when a directory's contents are sent. A destination that the job creates gets
//! the source directory's metadata. So does an existing one if owners and groups are preserved, as with `rsync -a`.
//! Otherwise an existing destination keeps its own.
use super::write_entry::EntryOutcome;
use crate::destination::dir_cache::Directory;
use crate::error::TreeError;
use crate::metadata::change_mode;
use crate::receive::receiver::Receiver;
use dwcp_abi::wire::{Entry, EntryHeader, FLAG_MOUNTED};
use nix::sys::stat::fstat;
use std::sync::Arc;

impl Receiver {
    /// Lets entries fail if the destination is removed during the job. A job that sends only some paths of a tree has
    /// neither the other entries nor the metadata for a new destination.
    pub fn keep_destination(&mut self) {
        self.destination.is_irreplaceable = true;
    }

    /// Handles the source directory's entry before anything is written into the destination, so that the destination is
    /// never more permissive than the source. Every pack starts with this entry, because packs can be reordered. Only
    /// one of the copies has the optional records.
    pub(crate) fn handle_root_entry(&mut self, entry: &Entry<'_>) -> Result<EntryOutcome, TreeError> {
        self.destination.inside(&mut self.directories, self.policy.directory_mode(&entry.header))?;
        if self.destination.is_created() && self.root_entry.is_none() {
            // Another entry may have arrived first and created the directory with the default mode.
            restrict_mode(self.destination.opened(), self.policy.directory_mode(&entry.header).bits());
        }
        let known = self.root_entry.as_ref().map(|(_, extra)| extra.len());
        if known.is_none_or(|length| length < entry.extra.len()) {
            self.root_entry = Some((entry.header, entry.extra.to_vec()));
        }
        Ok(if known.is_some() { EntryOutcome::Duplicate } else { EntryOutcome::Stored(0) })
    }

    /// Whether the destination gets its final metadata like the directories inside it.
    pub(crate) fn applies_root_metadata(&self) -> bool {
        let may_follow = self.destination.is_created()
            || self.options.preserves_root_metadata && self.destination.has_name();
        may_follow && self.root_entry.is_some()
    }

    /// Queues the destination's final metadata.
    pub(crate) fn queue_root_metadata(&mut self) {
        if self.applies_root_metadata()
            && let Some((header, extra)) = &self.root_entry
        {
            self.destination.forget_mode();
            let flags = if self.sync.is_root_implied { FLAG_MOUNTED } else { header.flags };
            self.dir_metadata_list.push(&EntryHeader { flags, ..*header }, b"", extra);
        }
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
