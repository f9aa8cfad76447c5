//! `--allow-changing-files`: the receiver's part for a file whose source changed while it was read. The copy gets an
//! earlier mtime than its source, so that the next run sends it again. The source's own mtime does not ensure that: the
//! change may fall into the same second, or come through a mapping, which updates no timestamp.
use dwcp_abi::wire::{Entry, EntryHeader, FLAG_CHANGED, RemarkKind, ReportRecord};
use dwcp_outcome::{Cause, CauseKind, Side, released};

use crate::receive::context::Context;
use crate::receive::ledger::Ledger;
use crate::receive::write::writer::Writer;

impl Writer {
    pub(crate) fn accept_changed(&mut self, cx: &mut Context, object: u64) -> bool {
        let is_allowed = cx.plan.update.accepts_changed;
        let Some(path) = self.path(object).filter(|_| is_allowed).map(<[u8]>::to_vec) else { return false };
        cx.ledger.report_changed_source(&path);
        let backdating_s = cx.ledger.backdating_s();
        let in_place = self.in_place.0.get_mut(&object).map(|open| &mut open.header);
        if let Some(header) = in_place.or_else(|| self.objects.header_mut(object)) {
            header.mtime_s = header.mtime_s.saturating_sub(backdating_s);
        }
        true
    }
}

impl Ledger {
    /// Reports a small file if its source has changed, and returns the header for its copy.
    pub(super) fn backdate_if_changed(&mut self, entry: &Entry<'_>) -> EntryHeader {
        if entry.header.flags & FLAG_CHANGED == 0 {
            return entry.header;
        }
        self.report_changed_source(entry.name);
        EntryHeader { mtime_s: entry.header.mtime_s.saturating_sub(self.backdating_s()), ..entry.header }
    }

    /// How much earlier the mtime of such a copy is. It is 0 while the job has none.
    pub(crate) fn backdating_s(&self) -> i64 {
        let window_s = self.plan.quick_check.window_s.unwrap_or(0);
        if self.changed_sources == 0 { 0 } else { BACKDATING_S.saturating_add_unsigned(window_s) }
    }

    fn report_changed_source(&mut self, path: &[u8]) {
        self.changed_sources += 1;
        if self.plan.update.is_only_copy {
            self.report.push(&ReportRecord::NotStored(path));
        }
        self.report.push_remark(RemarkKind::Changed, path);
        let note = Cause::new(CauseKind::MixedVersions, released::MIXED_VERSIONS);
        self.totals.changes.notes.push(note.with_entry(path).at(Side::Sender));
    }
}

/// One tick of FAT, which has the coarsest timestamps.
const BACKDATING_S: i64 = 2;
