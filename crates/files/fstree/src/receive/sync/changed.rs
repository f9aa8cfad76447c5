//! The receiver's part for a file that is delivered although its source changed while it was read. The copy gets an
//! earlier mtime than its source, so that the next run sends it again. The source's own mtime does not ensure that: the
//! change may fall into the same second, or come through a mapping, which updates no timestamp.
use dwcp_abi::wire::{Entry, EntryHeader, FLAG_CHANGED, RemarkKind, ReportRecord};
use dwcp_outcome::{Cause, CauseKind, Side, released};

use crate::error::{EntryError, TreeError};
use crate::policies::OnChange;
use crate::receive::context::Context;
use crate::receive::ledger::Ledger;
use crate::receive::write::writer::Writer;
use crate::source::changed_error;

impl Writer {
    pub(crate) fn accept_changed(&mut self, cx: &mut Context, object: u64) -> Result<bool, TreeError> {
        let Some(path) = self.path(object).map(<[u8]>::to_vec) else { return Ok(false) };
        match cx.plan.update.on_change {
            OnChange::Fail => return Ok(false),
            OnChange::DeliverIfNew if cx.plan.hides_destination || !self.objects.replaces_nothing(object) => {
                return Err(TreeError::Entry(changed_error(&path).of(&path, Some(object))));
            }
            OnChange::DeliverIfNew | OnChange::Deliver => {}
        }
        cx.ledger.report_changed_source(&path);
        let backdating_s = cx.ledger.backdating_s();
        let in_place = self.in_place.0.get_mut(&object).map(|open| &mut open.header);
        if let Some(header) = in_place.or_else(|| self.objects.header_mut(object)) {
            header.mtime_s = header.mtime_s.saturating_sub(backdating_s);
        }
        Ok(true)
    }
}

impl Ledger {
    /// Reports a small file if its source has changed, and returns the header for its copy. Fails if such a file must
    /// not replace the existing one.
    pub(super) fn backdate_if_changed(
        &mut self,
        entry: &Entry<'_>,
        is_name_taken: bool,
    ) -> Result<EntryHeader, EntryError> {
        if entry.header.flags & FLAG_CHANGED == 0 {
            return Ok(entry.header);
        }
        // A write-only peer must not learn whether the name is taken, so it counts as taken.
        let may_replace = is_name_taken || self.plan.hides_destination;
        if self.plan.update.on_change == OnChange::DeliverIfNew && may_replace {
            return Err(changed_error(entry.name));
        }
        self.report_changed_source(entry.name);
        Ok(EntryHeader { mtime_s: entry.header.mtime_s.saturating_sub(self.backdating_s()), ..entry.header })
    }

    /// How much earlier the mtime of such a copy is. It is 0 while the job has none.
    pub(crate) fn backdating_s(&self) -> i64 {
        let window_s = self.plan.quick_check.window_s.unwrap_or(0);
        if self.changed_sources == 0 { 0 } else { BACKDATING_S.saturating_add_unsigned(window_s) }
    }

    fn report_changed_source(&mut self, path: &[u8]) {
        self.changed_sources += 1;
        // The user has not asked for such a copy, so the job must not succeed.
        if self.plan.update.on_change == OnChange::DeliverIfNew {
            self.fail_at_end(changed_error(path).of(path, None));
        }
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
