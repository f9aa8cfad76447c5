//! The end of a receiver's job: the steps that must wait until everything else is in place.
pub(super) mod directories;

use dwcp_abi::wire::ErrorCode;

use super::context::Context;
use super::receiver::{Receiver, Totals};
use super::sync::itemize::report_root;
use super::write::root_metadata::queue_root_metadata;
use super::{proving, receipts};
use crate::error::{EntryError, Failures, TreeError};
use directories::finish_directories;

pub(crate) use directories::Pass;

/// The result of the steps that follow the last pack.
pub(super) struct Completion {
    /// The failures of those steps.
    failures: Failures,
    /// The number of failures in the whole attempt.
    pub(super) errors: u64,
}

impl Receiver {
    /// Deletes if the job asks for it, gives directories their final metadata, and makes everything durable. Objects
    /// that were not committed are removed.
    ///
    /// # Errors
    /// [`TreeError::Destination`] if the flush fails, because the state on disk is then unknown. The same error is
    /// returned if there was no space for one entry but others have arrived, so that another attempt can keep the
    /// entries that arrived.
    ///
    /// # Panics
    /// If the attempt only [frees space](Receiver::freeing).
    pub fn finish(mut self) -> Result<Totals, TreeError> {
        self.writer.check_losses()?;
        if let Some(lack) = self.cx.ledger.take_lack_of_space() {
            self.stop_for_space();
            return Err(TreeError::Destination(lack));
        }
        assert!(self.freeing().is_none(), "a pass that frees space must not end its job");
        self.file_list.finish(self.writer.postponed.has_offers())?;
        self.cx.ledger.check_early_deletion();
        self.check_list()?;
        let Completion { mut failures, mut errors } = self.complete()?;
        // The deletion searches the list too.
        self.check_list()?;
        proving::conclude(&mut self.cx, &mut errors, &mut failures);
        self.decider.arrivals.forget();
        if errors == 0 {
            self.decider.arrivals.conclude();
        }
        let ledger = &mut self.cx.ledger;
        failures.causes.iter().for_each(|cause| ledger.report_failure(cause));
        ledger.close_report(errors);
        Ok(Totals {
            errors,
            failed_at_end: failures.count,
            failures: failures.kept,
            ..std::mem::take(&mut ledger.totals)
        })
    }

    fn check_list(&self) -> Result<(), TreeError> {
        let checked = self.long_list.as_ref().map_or(Ok(()), |list| list.check());
        checked.map_err(|cause| TreeError::Destination(crate::error::Failure::new(cause, b"", None)))
    }

    /// Runs the steps that follow the last pack.
    pub(super) fn complete(&mut self) -> Result<Completion, TreeError> {
        let Self { cx, decider, writer, deletion, .. } = self;
        let mut failures = writer.place_remaining(cx, deletion)?;
        cx.ledger.report.release_items(|_| true);
        // Backups, links and delayed files are made only now, and may lack space too.
        cx.ledger.note_no_space(&failures.kept);
        if cx.plan.space.frees_when_full
            && let Some(lack) = cx.ledger.take_lack_of_space()
        {
            failures.causes.iter().for_each(|cause| cx.ledger.report_failure(cause));
            return Err(TreeError::Destination(lack));
        }
        let counted = failures.count;
        writer.placer.count_last_changes(cx);
        report_root(cx);
        queue_root_metadata(cx, &mut writer.placer);
        let is_tried = deletion.check_deletion(cx, &mut writer.placer, &mut failures)?;
        writer.placer.rename_deferred(cx, &mut failures);
        writer.objects.remove_orphans();
        writer.placer.count_deferred(cx);
        receipts::fail_incomplete(cx, &mut failures)?;
        // The files must be read before their directories get their final modes.
        let may_fail = cx.ledger.errors > 0 || cx.attributes.are_incomplete();
        decider.unsent.report_all(cx, may_fail || cx.plan.space.freeing.is_some());
        proving::read_back(cx, &mut failures);
        let before_deletion = failures.count;
        deletion.delete_extraneous(cx, &mut writer.placer, &mut failures);
        writer.separate_moves(cx, &mut failures)?;
        let pass = if is_tried { Pass::AfterTrial } else { Pass::Only };
        finish_directories(cx, &mut writer.placer, deletion, pass, &mut failures);
        if !is_tried {
            cx.attributes.report_failures(&mut failures);
        }
        cx.ledger.totals.failed += failures.count - counted;
        report_missing_metadata(cx, writer.placer.dir_metadata_list.dropped, &mut failures);
        cx.tree.flush()?;
        if cx.plan.update.is_only_copy && !cx.tree.flush_unreadable()? {
            failures.push(EntryError::new(ErrorCode::Io, b"destination", UNFLUSHED).of(b"", None));
            cx.ledger.totals.failed += 1;
            cx.ledger.receipts.stop();
        }
        let errors = cx.ledger.errors + failures.count - before_deletion;
        if errors > 0 || cx.plan.space.freeing.is_some() {
            receipts::report_arrivals(cx);
        }
        Ok(Completion { errors, failures })
    }
}

/// `dropped` is the number of directories whose metadata could not be recorded.
fn report_missing_metadata(cx: &mut Context, dropped: u64, failures: &mut Failures) {
    cx.attributes.note_refusals(&mut cx.ledger.totals.changes.notes);
    if dropped > 0 {
        let text = format!(
            "{dropped} directories keep a provisional mode: their metadata exceeds the free space in the receiver's \
             state directory"
        );
        failures.push(EntryError::new(ErrorCode::Busy, b"tree", &text).of(b"", None));
        cx.ledger.totals.failed += dropped;
    }
    cx.note_refused_metadata();
}

const UNFLUSHED: &str = "the source files stay, because a directory that the receiver may not read cannot be flushed on this \
    file system; give the receiver read permission for it";
