//! The end of a receiver's job: the steps that must wait until everything else is in place.
mod directories;

use super::receiver::{Receiver, Totals, error, stop};
use crate::error::{EntryError, Failures, TreeError};
pub(crate) use directories::Pass;
use dwcp_abi::wire::ErrorCode;
use dwcp_outcome::CauseKind;

impl Receiver {
    /// Deletes if the job asks for it, gives directories their final metadata, and makes everything durable. Objects
    /// that were not committed are removed.
    ///
    /// # Errors
    /// [`TreeError::Destination`] if the flush fails, because the state on disk is then unknown. The same error is
    /// returned if there was no space for one entry but others have arrived, so that another attempt can keep the
    /// entries that arrived.
    pub fn finish(mut self) -> Result<Totals, TreeError> {
        self.check_losses()?;
        let has_received =
            self.totals.bytes > 0 || self.options.placed_since.is_some() || self.options.keeps_order;
        if let Some(lack) = self.no_space.take_if(|_| has_received) {
            self.stop_for_space();
            return Err(TreeError::Destination(lack));
        }
        self.errors +=
            (self.objects.count() + self.postponed.object_count() + self.sync.in_place.0.len()) as u64;
        self.objects.discard_all(&self.names);
        if self.objects.changed > 0 {
            let changed = self.objects.changed;
            self.note(
                CauseKind::Resent,
                &format!("changed since an earlier attempt and sent again from the start: {changed} files"),
            );
        }
        self.is_finishing = true;
        let mut failures = std::mem::take(&mut self.late_failures);
        self.publish()?.into_iter().for_each(|failure| failures.push(failure));
        self.place_reused(&mut failures)?;
        self.rename_delayed(&mut failures);
        self.make_links(&mut failures);
        let counted = failures.count;
        self.count_last_changes();
        self.report_root();
        self.queue_root_metadata();
        let is_tried = self.check_deletion(&mut failures)?;
        self.rename_deferred(&mut failures);
        self.objects.remove_orphans();
        self.count_deferred();
        let before_deletion = failures.count;
        self.delete_extraneous(&mut failures);
        self.separate_moves(&mut failures)?;
        self.finish_directories(if is_tried { Pass::AfterTrial } else { Pass::Only }, &mut failures);
        if !is_tried {
            self.attributes.report_failures(&mut failures);
        }
        self.totals.failed += failures.count - counted;
        self.attributes.note_refusals(&mut self.totals.changes.notes);
        if self.dir_metadata_list.dropped > 0 {
            let dropped = self.dir_metadata_list.dropped;
            let text = format!(
                "{dropped} directories keep a provisional mode: their metadata exceeds the free space \
                 in the receiver's state directory"
            );
            failures.push(EntryError::new(ErrorCode::Busy, b"tree", &text).of(b"", None));
            self.totals.failed += self.dir_metadata_list.dropped;
        }
        self.note_refused_metadata();
        self.flush()?;
        failures.causes.iter().for_each(|cause| self.report_failure(cause));
        self.close_report(self.errors + failures.count - before_deletion);
        let totals = std::mem::take(&mut self.totals);
        Ok(Totals { failed_at_end: failures.count, failures: failures.kept, ..totals })
    }

    /// Makes everything durable that has been written so far.
    pub(crate) fn flush(&mut self) -> Result<(), TreeError> {
        let flushed = self.directories.volumes.flush();
        flushed.map_err(|errno| {
            error(stop(EntryError::system(errno, "flush to disk", b"destination")), b"", None)
        })
    }

    /// Replaces non-empty directories with the deferred entries that need their names.
    fn rename_deferred(&mut self, failures: &mut Failures) {
        let (before, dropped) = (failures.count, self.dir_metadata_list.dropped);
        let mut replacing = self.replacing();
        let Some(root) = replacing.root else { return };
        replacing.errors += dropped;
        replacing.rename_deferred(root, failures);
        self.errors += failures.count - before;
    }
}
