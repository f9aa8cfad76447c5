//! The end of a receiver's job: the steps that must wait until everything else is in place.
pub(super) mod directories;

use dwcp_abi::wire::ErrorCode;
use dwcp_outcome::CauseKind;

use super::receiver::{Receiver, Totals};
use super::sync::itemize::report_root;
use super::write::name_order::NameOrder;
use super::write::root_metadata::queue_root_metadata;
use crate::error::{EntryError, TreeError};
use directories::finish_directories;

pub(crate) use directories::Pass;

impl Receiver {
    /// Deletes if the job asks for it, gives directories their final metadata, and makes everything durable. Objects
    /// that were not committed are removed.
    ///
    /// # Errors
    /// [`TreeError::Destination`] if the flush fails, because the state on disk is then unknown. The same error is
    /// returned if there was no space for one entry but others have arrived, so that another attempt can keep the
    /// entries that arrived.
    pub fn finish(mut self) -> Result<Totals, TreeError> {
        self.writer.check_losses()?;
        let has_received = self.cx.ledger.totals.bytes > 0
            || self.cx.plan.quick_check.placed_since.is_some()
            || self.cx.plan.naming.in_order;
        if let Some(lack) = self.cx.ledger.no_space.take_if(|_| has_received) {
            self.stop_for_space();
            return Err(TreeError::Destination(lack));
        }
        self.cx.ledger.errors += (self.writer.objects.count()
            + self.writer.postponed.object_count()
            + self.writer.in_place.0.len()) as u64;
        self.writer.objects.discard_all(&self.cx.names);
        if self.writer.objects.changed > 0 {
            let changed = self.writer.objects.changed;
            self.cx.ledger.note(
                CauseKind::Resent,
                &format!("changed since an earlier attempt and sent again from the start: {changed} files"),
            );
        }
        // The remaining turns are taken below, when their failures can be reported.
        self.writer.placer.waiting.order.iter_mut().for_each(NameOrder::halt);
        let mut failures = std::mem::take(&mut self.cx.ledger.late_failures);
        self.writer.publish(&mut self.cx)?.into_iter().for_each(|failure| failures.push(failure));
        self.writer.place_reused(&mut self.cx, &mut self.deletion, &mut failures)?;
        self.writer.rename_delayed(&mut self.cx, &mut failures);
        self.writer.links.make_links(&mut self.cx, &mut self.writer.placer, &mut failures);
        let counted = failures.count;
        self.writer.placer.count_last_changes(&mut self.cx);
        report_root(&mut self.cx);
        queue_root_metadata(&mut self.cx, &mut self.writer.placer);
        let is_tried = self.deletion.check_deletion(&mut self.cx, &mut self.writer.placer, &mut failures)?;
        self.writer.placer.rename_deferred(&mut self.cx, &mut failures);
        self.writer.objects.remove_orphans();
        self.writer.placer.count_deferred(&mut self.cx);
        let before_deletion = failures.count;
        self.deletion.delete_extraneous(&mut self.cx, &mut self.writer.placer, &mut failures);
        self.writer.separate_moves(&mut self.cx, &mut failures)?;
        finish_directories(
            &mut self.cx,
            &mut self.writer.placer,
            &mut self.deletion,
            if is_tried { Pass::AfterTrial } else { Pass::Only },
            &mut failures,
        );
        if !is_tried {
            self.cx.attributes.report_failures(&mut failures);
        }
        self.cx.ledger.totals.failed += failures.count - counted;
        self.cx.attributes.note_refusals(&mut self.cx.ledger.totals.changes.notes);
        if self.writer.placer.dir_metadata_list.dropped > 0 {
            let dropped = self.writer.placer.dir_metadata_list.dropped;
            let text = format!(
                "{dropped} directories keep a provisional mode: their metadata exceeds the free space \
                 in the receiver's state directory"
            );
            failures.push(EntryError::new(ErrorCode::Busy, b"tree", &text).of(b"", None));
            self.cx.ledger.totals.failed += self.writer.placer.dir_metadata_list.dropped;
        }
        self.cx.note_refused_metadata();
        self.cx.tree.flush()?;
        failures.causes.iter().for_each(|cause| self.cx.ledger.report_failure(cause));
        self.cx.ledger.close_report(self.cx.ledger.errors + failures.count - before_deletion);
        let totals = std::mem::take(&mut self.cx.ledger.totals);
        Ok(Totals { failed_at_end: failures.count, failures: failures.kept, ..totals })
    }
}
