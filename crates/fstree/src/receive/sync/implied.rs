//! `--no-implied-dirs`: a directory that only leads to a listed path keeps what the destination has, or is created with
//! the default mode. If the destination has a symbolic link there, it is followed, but only inside the destination.
use std::sync::Arc;

use dwcp_abi::wire::{Entry, EntryHeader, EntryKind};

use crate::destination::kept_links::KeptLinks;
use crate::destination::target::IsOnlyEntry;
use crate::error::{EntryError, TreeError};
use crate::metadata::change_mode;
use crate::receive::preview::forecast::Existing;
use crate::receive::receiver::Receiver;
use crate::receive::write::write_entry::EntryOutcome;
use crate::source::selection::Selection;

/// The directories that the option applies to. By default there are none.
#[derive(Debug, Default)]
pub(crate) struct ImpliedDirectories(Option<Arc<Selection>>);

impl ImpliedDirectories {
    pub(crate) fn contains(&self, path: &[u8]) -> bool {
        self.0.as_ref().is_some_and(|listed| listed.implies(path))
    }
}

impl Receiver {
    /// Applies the option to the directories on the way to the paths in a job's lists.
    pub(super) fn keep_implied_directories(&mut self, lists: &[u8]) -> Result<(), String> {
        let listed = Arc::new(Selection::of_job(lists)?);
        // `--keep-dirlinks` already follows these links, and a new destination has none.
        if let Some(root) = self.destination.opened().filter(|_| self.directories.kept_links.is_none()) {
            let root = root.descriptor.try_clone().map_err(|error| error.to_string())?;
            self.directories.kept_links = Some(KeptLinks::on_the_way_to(Arc::clone(&listed), root));
        }
        self.sync.implied = ImpliedDirectories(Some(listed));
        Ok(())
    }

    /// Handles the opening or closing entry of such a directory.
    pub(super) fn implied_directory(
        &mut self,
        entry: &Entry<'_>,
        existing: Option<&Existing>,
    ) -> Result<Result<EntryOutcome, EntryError>, TreeError> {
        let header = EntryHeader { mode: 0o777, ..entry.header };
        if header.kind == EntryKind::Directory {
            return self.process(&Entry { header, ..*entry }, IsOnlyEntry::No);
        }
        // An entry inside the directory may have arrived first, and created it with a provisional mode.
        let Some(created) = existing.filter(|existing| existing.is_new && !self.options.dry_run) else {
            return Ok(Ok(EntryOutcome::Duplicate));
        };
        let mode = self.permissions_of_new(entry.name) | created.stat.st_mode & 0o2000;
        let changed = change_mode(&*created.parent, mode);
        Ok(changed
            .map(|()| EntryOutcome::Duplicate)
            .map_err(|errno| EntryError::system(errno, "set its mode", entry.name)))
    }
}
