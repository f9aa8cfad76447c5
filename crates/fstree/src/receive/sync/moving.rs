//! The receiver's part of `--remove-source-files`: it reports what the sender needs to [prove](crate::same_file) that
//! removing a source leaves the destination's file in place.
use dwcp_abi::wire::{Entry, EntryKind, ReportRecord};
use nix::dir::Type;
use nix::sys::stat::FileStat;

use super::Decider;
use crate::metadata::kind_of;
use crate::receive::context::Context;
use crate::receive::tree::Existing;
use crate::report::identity;
use crate::same_file::{Backing, Evidence};
use crate::storage::caches::fresh_stat;

impl Decider {
    /// Reports the file that has an entry's name. Returns whether it must be replaced even if it looks unchanged.
    pub(super) fn report_existing(
        &mut self,
        cx: &mut Context,
        entry: &Entry<'_>,
        existing: &Existing,
    ) -> bool {
        let report = &mut cx.ledger.report;
        report.push(&ReportRecord::Found(identity(&existing.stat)));
        if cx.plan.is_dry_run() || kind_of(&existing.stat) == Some(Type::Directory) {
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
    let has_size =
        matches!(entry.header.kind, EntryKind::InlineFile | EntryKind::Offered | EntryKind::Object);
    let has_other_size = has_size && u64::try_from(stat.st_size) != Ok(entry.header.size);
    !has_other_size && stat.st_mtime.abs_diff(entry.header.mtime_s) <= COARSEST_TIME_S
}

/// The granularity of FAT.
const COARSEST_TIME_S: u64 = 2;
