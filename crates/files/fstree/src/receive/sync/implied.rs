//! `--no-implied-dirs`: a directory that only leads to a listed path keeps what the destination has, or is created with
//! the default mode. If the destination has a symbolic link there, it is followed, but only inside the destination.
use std::fmt::Debug;
use std::sync::Arc;

use dwcp_abi::wire::{Entry, EntryHeader, EntryKind};

use super::Decider;
use crate::destination::target::IsOnlyEntry;
use crate::error::{EntryError, TreeError};
use crate::metadata::change_mode;
use crate::paths::selection::Selection;
use crate::receive::context::Context;
use crate::receive::tree::Existing;
use crate::receive::write::write_entry::EntryOutcome;
use crate::receive::write::writer::Writer;

/// The directories that the option applies to. By default there are none.
#[derive(Debug, Default)]
pub(crate) struct ImpliedDirectories(Option<Arc<Selection>>);

impl ImpliedDirectories {
    pub(crate) const fn new(listed: Option<Arc<Selection>>) -> Self {
        Self(listed)
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    pub(crate) fn contains(&self, path: &[u8]) -> bool {
        // If the list cannot be read, the destination keeps what it has. The job fails at its end.
        self.0.as_ref().is_some_and(|listed| listed.implies(path) || listed.is_unreadable())
    }
}

impl Decider {
    /// Handles the opening or closing entry of such a directory.
    pub(super) fn implied_directory(
        &mut self,
        cx: &mut Context,
        writer: &mut Writer,
        entry: &Entry<'_>,
        existing: Option<&Existing>,
    ) -> Result<Result<EntryOutcome, EntryError>, TreeError> {
        let header = EntryHeader { mode: 0o777, ..entry.header };
        if header.kind == EntryKind::Directory {
            return writer.write_and_count(cx, &Entry { header, ..*entry }, IsOnlyEntry::No);
        }
        // An entry inside the directory may have arrived first, and created it with a provisional mode.
        let Some(created) = existing.filter(|existing| existing.is_new && !cx.plan.is_dry_run()) else {
            return Ok(Ok(EntryOutcome::Duplicate));
        };
        let mode = self.permissions_of_new(cx, entry.name) | created.stat.st_mode & 0o2000;
        let changed = change_mode(&*created.parent, mode);
        Ok(changed
            .map(|()| EntryOutcome::Duplicate)
            .map_err(|errno| EntryError::system(errno, "set its mode", entry.name)))
    }
}
