//! Flushes that overlap with other work: a batch of small files in the background, and many objects at the same time.
use super::{Receiver, error, stop};
use crate::error::{EntryError, Failure, TreeError};
use std::mem::take;
use std::sync::Arc;

impl Receiver {
    /// Whether the staged entries should be published before another pack is staged.
    #[must_use]
    pub fn should_publish(&self) -> bool {
        self.staged.is_half_full()
    }

    /// Starts the work of [`Receiver::publish`] on another thread, so that further packs can be staged meanwhile. That
    /// thread calls `notify` when [`Receiver::end_publish`] no longer has to wait. Returns false, and never calls
    /// `notify`, if nothing is staged.
    ///
    /// # Panics
    /// If an earlier call has not been followed by [`Receiver::end_publish`].
    pub fn begin_publish(&mut self, notify: impl Fn() + Send + Sync + 'static) -> bool {
        if self.staged.is_empty() {
            self.count_published(&[]);
            return false;
        }
        let mut staged = take(&mut self.staged);
        staged.start(&self.replacing(), Arc::new(notify));
        self.staged = staged;
        self.tally.publishing = self.tally.staged.len();
        true
    }

    /// Completes the publication that [`Receiver::begin_publish`] has started. Returns the entries that failed.
    ///
    /// # Errors
    /// As for [`Receiver::publish`]. The entries that were staged meanwhile are then removed too.
    pub fn end_publish(&mut self) -> Result<Vec<Failure>, TreeError> {
        let (mut staged, mut failures) = (take(&mut self.staged), Vec::new());
        let concluded = staged.conclude_started(&mut self.replacing(), &mut failures);
        self.staged = staged;
        self.totals.failed += failures.len() as u64;
        self.errors += failures.len() as u64;
        self.note_no_space(&failures);
        if let Err(errno) = concluded {
            // The kernel reports an error only once, and it may concern a file of the later batch.
            self.tally.discard_staged();
            self.staged.discard(&self.names);
            return Err(error(stop(EntryError::system(errno, "flush to disk", b"destination")), b"", None));
        }
        let later = self.tally.staged.split_off(self.tally.publishing);
        self.count_published(&failures);
        self.tally.staged = later;
        self.advance_order();
        self.subtract_losses();
        self.check_losses().map(|()| failures)
    }

    /// Removes the entries from the totals that were staged but could not be written.
    pub(super) fn subtract_losses(&mut self) {
        let lost = take(&mut self.staged.losses.files);
        self.totals.entries = self.totals.entries.saturating_sub(lost.files);
        self.totals.bytes = self.totals.bytes.saturating_sub(lost.bytes);
    }

    /// Fails if a write has shown that no further entry can be stored.
    pub(crate) fn check_losses(&mut self) -> Result<(), TreeError> {
        self.staged.losses.fatal.take().map_or(Ok(()), |failure| Err(TreeError::Destination(failure)))
    }

    /// Whether an open object is sent with holes.
    #[must_use]
    pub fn has_holes(&self, object: u64) -> bool {
        self.objects.incoming(object).is_none_or(|incoming| incoming.has_holes())
    }

    /// Makes complete objects durable at the same time, so that their [`Receiver::commit`] only has to rename them.
    /// The commit reports any error.
    pub fn flush_objects(&mut self, objects: &[u64]) {
        self.objects.flush(objects, self.policy, &self.attributes, &self.names, &self.directories.volumes);
    }

    /// Renames flushed objects at the same time. Each must then be passed to [`Receiver::commit`], which handles any
    /// that could not be renamed.
    pub fn place_objects(&mut self, objects: &[u64]) {
        if self.options.renames_plainly() && !self.options.keeps_order {
            self.objects.place(objects, &self.names);
        }
    }
}
