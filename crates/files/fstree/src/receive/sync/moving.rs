//! The receiver's part of `--remove-source-files`: it reports what the sender needs to [prove](crate::same_file) that
//! removing a source leaves the destination's file in place.
use dwcp_abi::wire::{Entry, EntryHeader, EntryKind, ErrorCode, ItemKind, ReportRecord};
use nix::dir::Type;
use nix::sys::stat::FileStat;

use super::Decider;
use super::itemize::{item_kind, kind_of_stat};
use crate::destination::target::IsOnlyEntry;
use crate::error::{EntryError, TreeError};
use crate::metadata::kind_of;
use crate::receive::context::Context;
use crate::receive::deletion::deleting::Deletion;
use crate::receive::tree::Existing;
use crate::receive::write::write_entry::EntryOutcome;
use crate::receive::write::writer::Writer;
use crate::report::identity;
use crate::same_file::{Backing, Evidence};
use crate::storage::caches::fresh_stat;

impl Decider {
    /// Handles an entry of a move.
    pub(super) fn moved_entry(
        &mut self,
        cx: &mut Context,
        writer: &mut Writer,
        deletion: &mut Deletion,
        entry: &Entry<'_>,
        sole: IsOnlyEntry,
        existing: Option<Existing>,
    ) -> Result<Result<EntryOutcome, EntryError>, TreeError> {
        let plan = cx.plan;
        let found = existing.as_ref().map(|existing| &existing.stat);
        // A restored sender may repeat a move that has ended. It then sends the files that the moved ones had hidden.
        let differs = |found: &FileStat| {
            let kind = kind_of_stat(found);
            let is_same_version = may_be_source(entry, found) && found.st_mtime == entry.header.mtime_s;
            kind != item_kind(entry) || kind != ItemKind::Directory && !is_same_version
        };
        if self.arrivals.is_concluded() && found.is_some_and(differs) {
            return Ok(Err(EntryError::new(ErrorCode::Forbidden, entry.name, CONCLUDED)));
        }
        if plan.hides_destination {
            // A write-only peer must not get the digest of a file that may be another peer's, so nothing is kept.
            cx.plan = plan.without_comparison();
        } else if found
            .is_some_and(|found| self.arrivals.contains(entry, found) || is_placed(cx, entry, found))
        {
            cx.plan = plan.for_own_entry();
        } else if plan.space.freeing.is_none() && sole == IsOnlyEntry::No {
            self.arrivals.expect(entry, found);
        }
        let result = match plan.space.freeing {
            Some(_) => self.report_if_arrived(cx, writer, deletion, entry, sole, existing),
            None => self.update_entry(cx, writer, deletion, entry, sole, existing),
        };
        cx.plan = plan;
        result
    }

    /// Handles an entry in a pass that frees the sources, which creates and replaces nothing.
    fn report_if_arrived(
        &mut self,
        cx: &mut Context,
        writer: &mut Writer,
        deletion: &mut Deletion,
        entry: &Entry<'_>,
        sole: IsOnlyEntry,
        existing: Option<Existing>,
    ) -> Result<Result<EntryOutcome, EntryError>, TreeError> {
        let Some(existing) = existing else { return Ok(Ok(writer.keep(cx, entry))) };
        let kind = kind_of(&existing.stat);
        if item_kind(entry) == ItemKind::Directory && kind == Some(Type::Directory) {
            // The directory gets its metadata now, because the sender may prune it once its files are gone.
            return self.update_entry(cx, writer, deletion, entry, sole, Some(existing));
        }
        if !has_size(entry) || kind != Some(Type::File) {
            return Ok(Ok(writer.keep(cx, entry)));
        }
        // An offer passes the usual comparison and updates the metadata, but writes no content.
        let offer = Entry {
            header: EntryHeader { kind: EntryKind::Offered, ..entry.header },
            content: &[],
            ..*entry
        };
        let parent = std::sync::Arc::clone(&existing.parent);
        let outcome = self.update_entry(cx, writer, deletion, &offer, sole, Some(existing))?;
        if let Ok(EntryOutcome::Skipped) = outcome {
            // The attempt that renamed the file has ended without a flush.
            cx.tree.directories.volumes.mark(&parent);
        }
        Ok(outcome.map(|_| writer.keep(cx, entry)))
    }

    /// Reports the file that has an entry's name. Returns whether it must be replaced even if it looks unchanged.
    pub(super) fn report_existing(
        &mut self,
        cx: &mut Context,
        entry: &Entry<'_>,
        existing: &Existing,
    ) -> bool {
        // A directory is never a source's file, but on another disk it can have the inode number and the ctime of one.
        if kind_of(&existing.stat) == Some(Type::Directory) {
            return false;
        }
        let report = &mut cx.ledger.report;
        report.push(&ReportRecord::Found(identity(&existing.stat)));
        if cx.plan.is_dry_run() {
            return false;
        }
        let stat = fresh_stat(&*existing.parent, existing.leaf()).unwrap_or(existing.stat);
        if !may_be_source(entry, &stat) && !may_be_source(entry, &existing.stat) {
            return false;
        }
        let ctime_ns = identity(&stat).ctime_ns;
        let mut add =
            |evidence: Evidence, value| report.push(&ReportRecord::Found(evidence.encode(entry.name, value)));
        let backing = self.backings.of(&*existing.parent);
        match backing {
            Backing::Native => add(Evidence::Stored, ctime_ns),
            Backing::FuseDevice(device) => {
                add(Evidence::Stored, ctime_ns);
                add(Evidence::OnDevice, device as i64);
            }
            Backing::View => add(Evidence::Viewed, ctime_ns),
            Backing::OpaqueView => add(Evidence::Replaced, 0),
        }
        backing == Backing::OpaqueView
    }
}

/// Whether a file has the size and mtime of an entry's source, as far as a view preserves them.
fn may_be_source(entry: &Entry<'_>, stat: &FileStat) -> bool {
    let has_other_size = has_size(entry) && u64::try_from(stat.st_size) != Ok(entry.header.size);
    !has_other_size && stat.st_mtime.abs_diff(entry.header.mtime_s) <= COARSEST_TIME_S
}

/// Whether the times show that this job has stored an entry. A killed attempt leaves no other record.
fn is_placed(cx: &Context, entry: &Entry<'_>, found: &FileStat) -> bool {
    let header = &entry.header;
    let is_recent =
        cx.plan.quick_check.placed_since.is_some_and(|since| (found.st_ctime, found.st_ctime_nsec) > since);
    let has_time = (found.st_mtime, found.st_mtime_nsec) == (header.mtime_s, header.mtime_ns.into());
    is_recent && has_time && kind_of_stat(found) == item_kind(entry) && may_be_source(entry, found)
}

/// Whether an entry is a file whose header has the size of its content.
pub(super) fn has_size(entry: &Entry<'_>) -> bool {
    matches!(entry.header.kind, EntryKind::InlineFile | EntryKind::Offered | EntryKind::Object)
}

const CONCLUDED: &str = "not replaced, because this move has already ended once, and the entry at the destination may be \
    the only copy; compare the two, and start a new transfer if it should be replaced";
/// The granularity of FAT.
const COARSEST_TIME_S: u64 = 2;
