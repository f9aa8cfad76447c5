//! Metadata of the destination directory when a directory's contents are sent. A destination that the job creates gets
//! the source directory's metadata. So does an existing one if owners and groups are preserved, as with `rsync -a`.
//! Otherwise an existing destination keeps its own.
use super::directories::Directory;
use super::failure::TreeError;
use super::metadata::change_mode;
use super::receiver::Receiver;
use super::store::Done;
use dwcp_abi::wire::Entry;
use nix::sys::stat::fstat;
use std::sync::Arc;

impl Receiver {
    /// Handles the source directory's entry before anything is written into the destination, so that the destination is
    /// never more permissive than the source. Every pack starts with this entry, because packs can be reordered. Only
    /// one of the copies has the optional records.
    pub(super) fn take_folder(&mut self, entry: &Entry<'_>) -> Result<Done, TreeError> {
        self.place.inside(&mut self.directories, self.policy.directory_mode(&entry.header))?;
        if self.place.is_made() && self.folder.is_none() {
            // Another entry may have arrived first and created the directory with the default mode.
            close_to_others(self.place.opened(), self.policy.directory_mode(&entry.header).bits());
        }
        let known = self.folder.as_ref().map(|(_, extra)| extra.len());
        if known.is_none_or(|length| length < entry.extra.len()) {
            self.folder = Some((entry.header, entry.extra.to_vec()));
        }
        Ok(if known.is_some() { Done::Again } else { Done::Stored(0) })
    }

    /// Whether the destination gets its final metadata like the directories inside it.
    pub(super) fn follows_folder(&self) -> bool {
        let may_follow = self.place.is_made() || self.options.follows_folder && self.place.has_name();
        may_follow && self.folder.is_some()
    }

    /// Queues the destination's final metadata.
    pub(super) fn close_destination(&mut self) {
        if self.follows_folder()
            && let Some((header, extra)) = &self.folder
        {
            self.place.forget_mode();
            self.finals.push(header, b"", extra);
        }
    }
}

fn close_to_others(directory: Option<&Arc<Directory>>, wanted: u32) {
    let Some(directory) = directory else { return };
    let Ok(now) = fstat(&**directory).map(|stat| stat.st_mode & 0o7777) else { return };
    if now & 0o077 & !wanted != 0
        && let Err(errno) = change_mode(&**directory, now & (0o7700 | wanted))
    {
        tracing::debug!(%errno, "the destination is more permissive than its source until the job ends");
    }
}
