//! Cleanup when a receiver stops before its job is complete: which files stay for the next attempt, and which are
//! removed.
use super::receiver::Receiver;
use crate::destination::stale_cleanup;
use crate::destination::target::IsOnlyEntry;

impl Receiver {
    /// Ends an attempt that has run out of space.
    pub fn stop_for_space(self) {
        let space = self.cx.plan.space;
        if space.gives_up_partial_files && !space.frees_when_full {
            self.abandon_all();
        }
    }

    /// Removes all incomplete files of this attempt.
    pub fn abandon(mut self) {
        self.decider.arrivals.forget();
        self.writer.discard_all(&mut self.cx);
    }

    /// As [`Receiver::abandon`], and also removes files of earlier attempts in directories that this attempt did not
    /// reach.
    pub fn abandon_all(mut self) {
        self.decider.arrivals.forget();
        self.writer.discard_all(&mut self.cx);
        if let Ok(spool) = self.writer.objects.spool.open(&mut self.cx.tree.directories.volumes) {
            stale_cleanup::remove(&spool, &self.cx.names, false);
        }
        let is_destination = self.cx.tree.destination.opened().is_some();
        if let Ok(Some(target)) =
            self.cx.tree.destination.existing_target(&mut self.cx.tree.directories, b"", IsOnlyEntry::Yes)
        {
            stale_cleanup::remove(&target.root, &self.cx.names, is_destination);
        }
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        let cx = &mut self.cx;
        self.writer.leave(cx);
        self.writer.placer.protection.first_versions.sync();
        self.decider.arrivals.save(cx);
        cx.ledger.save_history();
        cx.ledger.report.release_items(|item| {
            let found = cx.tree.stat_of(item.name);
            found.is_some_and(|found| {
                found.st_size.unsigned_abs() == item.size && found.st_mtime == item.mtime_s
            })
        });
    }
}
