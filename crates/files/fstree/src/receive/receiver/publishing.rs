//! Group commit: the calls with which a transfer or an order makes staged entries durable and visible. One batch is
//! flushed and renamed on another thread while the next one is staged, so a slower disk gets larger batches.
//!
//! After each pack, a driver calls [`Receiver::poll_publish`], and then [`Receiver::begin_publish`] if
//! [`Receiver::should_publish`]. It also begins a publication whenever it expects no further pack soon.
use std::convert::Infallible;
use std::mem::take;

use crossbeam_channel::{TryRecvError, bounded};

use super::Receiver;
use crate::error::{Failure, TreeError};

/// A channel that carries nothing, and is disconnected when a batch has been flushed and renamed.
pub type Published = crossbeam_channel::Receiver<Infallible>;

/// The progress of a receiver's batches, which are numbered from 0.
#[derive(Debug, Default)]
pub(super) struct GroupCommit {
    /// The number of the batch that is being staged.
    staging: u64,
    /// The packs that this batch has got.
    pub(super) packs: usize,
    /// Set while the previous batch is being published.
    running: Option<Published>,
}

impl Receiver {
    /// Makes every staged file durable, then renames it. Returns the entries for which that failed.
    ///
    /// # Errors
    /// [`TreeError::Destination`] if the flush fails; all staged files are then removed. The same error is
    /// returned if the destination is full or read-only; the complete files are then in place.
    pub fn publish(&mut self) -> Result<Vec<Failure>, TreeError> {
        self.commit = GroupCommit { staging: self.commit.staging + 1, ..GroupCommit::default() };
        self.writer.publish(&mut self.cx)
    }

    /// Whether the staged entries are worth a flush even if further packs are waiting.
    #[must_use]
    pub fn should_publish(&self) -> bool {
        let staged = &self.writer.staged;
        self.commit.running.is_none()
            && (self.commit.packs >= PACKS_MIN || staged.bytes() >= BYTES_MIN || staged.is_half_full())
    }

    /// Whether [`Receiver::begin_publish`] has a pack to publish, and could do so now.
    #[must_use]
    pub const fn can_publish(&self) -> bool {
        self.commit.running.is_none() && self.commit.packs > 0
    }

    /// Starts the work of [`Receiver::publish`] on another thread, unless an earlier publication has not been ended.
    pub fn begin_publish(&mut self) {
        if self.commit.running.is_some() {
            return;
        }
        self.commit.staging += 1;
        if take(&mut self.commit.packs) == 0 && self.writer.staged.is_empty() {
            return;
        }
        let (sender, published) = bounded(0);
        if self.writer.begin_publish(&mut self.cx, sender) {
            self.commit.running = Some(published);
        }
    }

    /// The signal of the publication that has begun and has not been ended.
    #[must_use]
    pub const fn publication(&self) -> Option<&Published> {
        self.commit.running.as_ref()
    }

    /// Calls [`Receiver::end_publish`] if that needs no waiting, or if another pack might overfill the next batch.
    ///
    /// # Errors
    /// Those of that call.
    pub fn poll_publish(&mut self) -> Result<Vec<Failure>, TreeError> {
        let is_done =
            self.publication().is_some_and(|signal| signal.try_recv() == Err(TryRecvError::Disconnected));
        if is_done || self.writer.staged.is_half_full() { self.end_publish() } else { Ok(Vec::new()) }
    }

    /// Waits for the running publication, if there is one. Returns the entries that failed.
    ///
    /// # Errors
    /// As for [`Receiver::publish`]. The entries that were staged meanwhile are then removed too.
    pub fn end_publish(&mut self) -> Result<Vec<Failure>, TreeError> {
        match self.commit.running.take() {
            Some(_) => self.writer.end_publish(&mut self.cx),
            None => Ok(Vec::new()),
        }
    }

    /// The numbers of the batches whose entries may lack their names. The last one is being staged. Each entry of an
    /// earlier batch is in place, unless a call has returned its failure or an error.
    #[must_use]
    pub fn unpublished_batches(&self) -> std::ops::RangeInclusive<u64> {
        self.commit.staging - u64::from(self.commit.running.is_some())..=self.commit.staging
    }
}

/// On fast storage, a publication costs more than staging one pack.
const PACKS_MIN: usize = 8;
/// The content of that many full packs.
const BYTES_MIN: u64 = PACKS_MIN as u64 * dwcp_abi::wire::CHUNK_BYTES as u64;
