//! How a receiver ends whose job is not complete: what it leaves for the next attempt, and what it removes.
use super::former;
use super::place::Sole;
use super::receiver::Receiver;

impl Receiver {
    /// Removes whatever is not complete.
    pub fn abandon(mut self) {
        self.discard_all();
    }

    /// The same, and with it what former attempts have left where this one did not come to.
    pub fn abandon_all(mut self) {
        self.discard_all();
        if let Ok(spool) = self.objects.spool.open(&mut self.directories.volumes) {
            former::remove(&spool, &self.names, false);
        }
        let is_destination = self.place.opened().is_some();
        if let Ok(Some(target)) = self.place.look(&mut self.directories, b"", Sole::Yes) {
            former::remove(&target.root, &self.names, is_destination);
        }
    }

    fn discard_all(&mut self) {
        self.staged.discard(&self.names);
        self.objects.discard_all(&self.names);
        self.objects.remove_leftovers();
        self.waiting.discard(self.place.opened(), &mut self.directories, |_| true);
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        self.save_changes();
        self.staged.discard(&self.names);
        self.objects.leave_all(&self.names);
        // The next attempt goes on with objects that are complete, and gets all others again.
        let names = &self.names;
        let is_useless = |temporary: &[u8]| names.is_waiting(temporary);
        self.waiting.discard(self.place.opened(), &mut self.directories, is_useless);
    }
}
