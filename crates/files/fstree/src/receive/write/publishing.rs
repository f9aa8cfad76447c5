//! Flushes the staged entries of a [`Writer`] and gives them their names, at once or in the background.
use std::convert::Infallible;
use std::mem::take;

use crossbeam_channel::Sender;

use super::rename_into_place::RenameContext;
use super::writer::Writer;
use crate::error::{EntryError, Failure, Failures, TreeError};
use crate::receive::context::Context;
use crate::receive::receiver::{error, stop};

impl Writer {
    pub(crate) fn publish(&mut self, cx: &mut Context) -> Result<Vec<Failure>, TreeError> {
        let mut failures = Vec::new();
        let published = self.publish_staged(cx, 0, &mut failures);
        cx.ledger.totals.failed += failures.len() as u64;
        cx.ledger.errors += failures.len() as u64;
        cx.ledger.note_no_space(&failures);
        self.subtract_losses(cx);
        published.map(|()| failures)
    }

    pub(crate) fn publish_into(
        &mut self,
        cx: &mut Context,
        failures: &mut Failures,
    ) -> Result<(), TreeError> {
        self.publish(cx)?.into_iter().for_each(|failure| failures.push(failure));
        Ok(())
    }

    /// `signal` is dropped when the batch is done. Returns false if nothing is staged.
    pub(crate) fn begin_publish(&mut self, cx: &mut Context, signal: Sender<Infallible>) -> bool {
        if self.staged.is_empty() {
            self.placer.count_published(cx, &[]);
            return false;
        }
        self.staged.start(&self.placer.replacing(cx), signal);
        self.placer.tally.publishing = self.placer.tally.staged.len();
        true
    }

    pub(crate) fn end_publish(&mut self, cx: &mut Context) -> Result<Vec<Failure>, TreeError> {
        let mut failures = Vec::new();
        let concluded = self.staged.conclude_started(&mut self.placer.replacing(cx), &mut failures);
        cx.ledger.totals.failed += failures.len() as u64;
        cx.ledger.errors += failures.len() as u64;
        cx.ledger.note_no_space(&failures);
        if let Err(errno) = concluded {
            // The kernel reports an error only once, and it may concern a file of the later batch.
            cx.ledger.receipts.stop();
            self.placer.tally.discard_staged();
            self.staged.discard(&cx.names);
            return Err(error(stop(EntryError::system(errno, "flush to disk", b"destination")), b"", None));
        }
        let later = self.placer.tally.staged.split_off(self.placer.tally.publishing);
        self.placer.count_published(cx, &failures);
        self.placer.tally.staged = later;
        self.take_turns(cx);
        self.subtract_losses(cx);
        self.check_losses().map(|()| failures)
    }

    /// `before` is the number of failures that are not yet in `errors`.
    pub(crate) fn publish_staged(
        &mut self,
        cx: &mut Context,
        before: u64,
        failures: &mut Vec<Failure>,
    ) -> Result<(), TreeError> {
        let errors = cx.ledger.errors_against_deletion(before);
        let mut replacing = RenameContext { errors, ..self.placer.replacing(cx) };
        let flushed = self.staged.publish(&mut replacing, failures);
        if flushed.is_ok() {
            self.placer.count_published(cx, failures);
            self.take_turns(cx);
        }
        flushed.map_err(|errno| {
            self.placer.tally.discard_staged();
            // The kernel reports the error only once. A later flush would succeed and publish files that are not on
            // disk, or confirm them to the sender of a move.
            cx.ledger.receipts.stop();
            self.staged.discard(&cx.names);
            error(stop(EntryError::system(errno, "flush to disk", b"destination")), b"", None)
        })?;
        self.check_losses()
    }

    /// Removes the entries from the totals that were staged but could not be written.
    pub(super) fn subtract_losses(&mut self, cx: &mut Context) {
        let lost = take(&mut self.staged.losses.files);
        cx.ledger.totals.entries = cx.ledger.totals.entries.saturating_sub(lost.files);
        cx.ledger.totals.bytes = cx.ledger.totals.bytes.saturating_sub(lost.bytes);
    }

    /// Fails if a write has shown that no further entry can be stored.
    pub(crate) fn check_losses(&mut self) -> Result<(), TreeError> {
        self.staged.losses.fatal.take().map_or(Ok(()), |failure| Err(TreeError::Destination(failure)))
    }
}
