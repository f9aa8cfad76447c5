//! The end of an attempt that only frees space. It has received the job's complete listing, and passes the same checks as
//! the end of a job. Its report gets no summary, because a summary lets the sender of a move remove all sources.
use dwcp_outcome::{Cause, CauseKind};

use super::receiver::Receiver;
use crate::error::TreeError;
use crate::policies::Freeing;

impl Receiver {
    /// How this attempt frees space. If it does, [`Receiver::finish_freeing`] takes the place of [`Receiver::finish`].
    #[must_use]
    pub fn freeing(&self) -> Option<Freeing> {
        self.cx.plan.space.freeing
    }

    /// Deletes the extraneous entries, or makes the arrived files of a move durable. Returns the cause with which the
    /// attempt ends: [`CauseKind::SpaceFreed`] or [`CauseKind::NothingFreed`]. After the latter, the sender of a move must
    /// not get the report.
    ///
    /// # Errors
    /// As for [`Receiver::finish`].
    pub fn finish_freeing(mut self) -> Result<Cause, TreeError> {
        let plan = self.cx.plan;
        let nothing =
            |why: &str| Ok(Cause::new(CauseKind::NothingFreed, format!("no room is made, because {why}")));
        if plan.hides_destination {
            return nothing("the export is write-only");
        }
        // A move decides for each file, unless it also deletes.
        let ignores_errors = plan.space.freeing == Some(Freeing::RemoveSources) && !plan.deletion.only_before;
        // This pass opens few files, so it may not meet the failures of the copying pass again.
        if self.cx.ledger.history.record.has_failed && !plan.deletion.ignores_errors && !ignores_errors {
            return nothing(FAILED);
        }
        self.cx.ledger.check_early_deletion();
        let deleted_before = self.cx.ledger.totals.changes.deleted;
        let errors = self.complete()?.errors;
        let ledger = &mut self.cx.ledger;
        ledger.report_deletions();
        let summary = ledger.report.summary;
        let record = &mut ledger.history.record;
        if plan.space.freeing == Some(Freeing::RemoveSources) {
            record.files = record.files.max(summary.files);
            record.total_bytes = record.total_bytes.max(summary.total_bytes);
            return if errors > 0 && !ignores_errors {
                nothing(FAILED)
            } else if summary.is_truncated {
                nothing("the transfer's report is incomplete")
            } else {
                Ok(Cause::new(CauseKind::SpaceFreed, "the moved sources are removed; the job continues"))
            };
        }
        record.has_deleted_all = errors == 0;
        record.is_over_max_delete = summary.is_over_max_delete;
        if let Some(shortfall) = &ledger.shortfall {
            return nothing(&format!("deleting would not be enough: {shortfall}"));
        }
        match ledger.totals.changes.deleted - deleted_before {
            0 if summary.is_over_max_delete => nothing("the deletions would exceed --max-delete"),
            0 if errors > 0 => nothing(FAILED),
            0 => nothing("there is nothing to delete"),
            count => Ok(Cause::new(
                CauseKind::SpaceFreed,
                format!("entries deleted early: {count}; the job continues"),
            )),
        }
    }
}

const FAILED: &str = "other entries have failed";
