//! The dry run of one entry: decides whether a real run would write it, keep the existing file or fail, without
//! changing anything. [`super::forecast`] classifies the change and [`super::tally`] counts it, as in a real run.
use super::forecast::{Existing, Forecast};
use crate::destination::target::IsOnlyEntry;
use crate::error::EntryError;
use crate::metadata::kind_of;
use crate::paths::regular::is_regular;
use crate::receive::compare::quick_check::find_examined;
use crate::receive::deletion::seen_names::SeenAs;
use crate::receive::receiver::Receiver;
use crate::receive::write::hard_links::link_error;
use crate::receive::write::special;
use crate::receive::write::write_entry::EntryOutcome;
use dwcp_abi::wire::{Change, Entry, EntryKind};
use nix::dir::Type;
use nix::errno::Errno;

impl Receiver {
    /// Returns `Stored` for an entry that would be created or replaced and `Skipped` for one that would stay.
    pub(crate) fn dry_run_entry(
        &mut self,
        entry: &Entry<'_>,
        sole: IsOnlyEntry,
        forecast: &Forecast,
    ) -> Result<EntryOutcome, EntryError> {
        let mut is_kept = !matches!(forecast.if_written, Some(Change::Created | Change::Replaced));
        match entry.header.kind {
            EntryKind::DirectoryFinal => {
                self.dir_metadata_list.push(&entry.header, entry.name, &[]);
                return Ok(EntryOutcome::Stored(0));
            }
            EntryKind::HardLink => return self.defer_link(entry, sole),
            EntryKind::Directory if entry.name.is_empty() => {
                self.root_entry = Some((entry.header, entry.extra.to_vec()));
            }
            EntryKind::Special => drop(special::admit(&self.options, entry)?),
            EntryKind::InlineFile | EntryKind::Patched | EntryKind::Object | EntryKind::Offered => {
                is_kept = forecast.existing.as_ref().is_some_and(|existing| self.would_keep(existing, entry));
            }
            EntryKind::Directory | EntryKind::Symlink | EntryKind::Failed | EntryKind::StreamEnd => {}
        }
        self.dry_run_replacement(forecast)?;
        Ok(if is_kept { EntryOutcome::Skipped } else { EntryOutcome::Stored(0) })
    }

    /// Fails as a real run would if a directory keeps the name of the link's target.
    pub(crate) fn dry_run_link(
        &mut self,
        name: &[u8],
        target: &[u8],
        forecast: &Forecast,
    ) -> Result<(), EntryError> {
        let is_blocked = !self.options.write_only
            && !self.sent.may_have(target, SeenAs::Replacement)
            && self.stat_of(target).is_some_and(|stat| !is_regular(&stat));
        if is_blocked {
            return Err(link_error(Errno::EINVAL, name));
        }
        self.dry_run_replacement(forecast)
    }

    /// If a directory has the entry's name, counts what would be deleted with it, or fails as a real run would.
    fn dry_run_replacement(&mut self, forecast: &Forecast) -> Result<(), EntryError> {
        match &forecast.existing {
            Some(existing) if kind_of(&existing.stat) == Some(Type::Directory) => {
                self.replacing().dry_run(&existing.parent, existing.leaf(), &existing.path)
            }
            Some(_) | None => Ok(()),
        }
    }

    fn would_keep(&mut self, existing: &Existing, entry: &Entry<'_>) -> bool {
        let inodes = &mut self.shared_inodes;
        find_examined(
            &self.options,
            inodes,
            Some(&existing.as_examined()),
            &existing.parent,
            existing.leaf(),
            entry,
        )
        .is_some_and(|same| inodes.claim(&same.stat, entry, self.policy, &self.attributes))
    }
}
