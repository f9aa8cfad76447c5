//! The calls with which a driver makes staged entries durable and visible.
use super::Receiver;
use crate::error::{Failure, TreeError};

impl Receiver {
    /// Makes every staged file durable, then renames it. Returns the entries for which that failed.
    ///
    /// # Errors
    /// [`TreeError::Destination`] if the flush fails; all staged files are then removed. The same error is
    /// returned if the destination is full or read-only; the complete files are then in place.
    pub fn publish(&mut self) -> Result<Vec<Failure>, TreeError> {
        self.writer.publish(&mut self.cx)
    }

    /// Whether the staged entries should be published before another pack is staged.
    #[must_use]
    pub fn should_publish(&self) -> bool {
        self.writer.should_publish()
    }

    /// Starts the work of [`Receiver::publish`] on another thread, so that further packs can be staged meanwhile. That
    /// thread calls `notify` when [`Receiver::end_publish`] no longer has to wait. Returns false, and never calls
    /// `notify`, if nothing is staged.
    ///
    /// # Panics
    /// If an earlier call has not been followed by [`Receiver::end_publish`].
    pub fn begin_publish(&mut self, notify: impl Fn() + Send + Sync + 'static) -> bool {
        self.writer.begin_publish(&mut self.cx, notify)
    }

    /// Completes the publication that [`Receiver::begin_publish`] has started. Returns the entries that failed.
    ///
    /// # Errors
    /// As for [`Receiver::publish`]. The entries that were staged meanwhile are then removed too.
    pub fn end_publish(&mut self) -> Result<Vec<Failure>, TreeError> {
        self.writer.end_publish(&mut self.cx)
    }
}
