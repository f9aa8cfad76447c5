//! Cleanup when a receiver stops before its job is complete: which files stay for the next attempt, and which are
//! removed.
use super::receiver::Receiver;
use crate::destination::stale_cleanup;
use crate::destination::target::IsOnlyEntry;

impl Receiver {
    /// Lets partial files give way if the disk is full. This is for a job that does not wait for space, and whose tag
    /// earlier jobs have used.
    pub fn free_space_if_full(&mut self) {
        self.frees_space = true;
        self.objects.headroom = Some(0);
    }

    /// Ends an attempt that has run out of space.
    pub fn stop_for_space(self) {
        if self.frees_space {
            self.abandon_all();
        }
    }

    /// Removes all incomplete files of this attempt.
    pub fn abandon(mut self) {
        self.discard_all();
    }

    /// As [`Receiver::abandon`], and also removes files of earlier attempts in directories that this attempt did not
    /// reach.
    pub fn abandon_all(mut self) {
        self.discard_all();
        if let Ok(spool) = self.objects.spool.open(&mut self.directories.volumes) {
            stale_cleanup::remove(&spool, &self.names, false);
        }
        let is_destination = self.destination.opened().is_some();
        if let Ok(Some(target)) =
            self.destination.existing_target(&mut self.directories, b"", IsOnlyEntry::Yes)
        {
            stale_cleanup::remove(&target.root, &self.names, is_destination);
        }
    }

    fn discard_all(&mut self) {
        self.staged.discard(&self.names);
        self.objects.discard_all(&self.names);
        self.objects.remove_orphans();
        self.waiting.discard(self.destination.opened(), &mut self.directories, |_| true);
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        self.save_changes();
        self.undo_moves();
        self.staged.discard(&self.names);
        self.objects.leave_all(&self.names);
        // The next attempt reuses complete objects. All other waiting entries are sent again.
        let names = &self.names;
        let is_useless = |temporary: &[u8]| !names.is_object(temporary);
        self.waiting.discard(self.destination.opened(), &mut self.directories, is_useless);
    }
}
