//! Tells the sender of a move which entries have arrived, so that it can remove their sources one by one.
//!
//! The stages note each entry that gets its final name. A *checkpoint* flushes the destination, and then reports those
//! entries. A job that succeeds needs no checkpoint at its end, because its summary confirms everything.
use std::path::Path;
use std::time::{Duration, Instant};

use dwcp_abi::wire::{ErrorCode, REPORT_BYTES_MAX, ReportArrival, ReportRecord};

use super::context::Context;
use super::proving::Delivered;
use super::receiver::Receiver;
use super::write::writer::Writer;
use crate::error::{EntryError, Failures, TreeError};
use crate::report::Report;
use crate::spill::{Spill, SpillMap, path_key};

/// The entries that wait for a checkpoint. By default, nothing is recorded.
#[derive(Debug, Default)]
pub(crate) struct Receipts {
    /// The number of this attempt, while it confirms entries.
    attempt: Option<u32>,
    placed: Spill,
    /// The files whose content was not sent. Their names prove nothing before their digests are in the report.
    unproven: SpillMap<1>,
    not_before: Option<Instant>,
    /// An entry was placed since the receiver last waited for the removal of sources.
    has_news: bool,
    /// A job with a proof is no move, but needs to know the placed entries too.
    pub(super) delivered: Delivered,
}

impl Receipts {
    /// Starts to confirm the entries of an attempt.
    pub(super) fn start(attempt: u32, report: &mut Report, state: Option<&Path>) -> Self {
        report.push(&ReportRecord::Arrived(ReportArrival { attempt, name: b"" }));
        let not_before = Some(Instant::now() + INTERVAL);
        let mut receipts = Self { attempt: Some(attempt), not_before, ..Self::default() };
        if let Some(state) = state {
            receipts.placed.spill_to(state);
            receipts.unproven.spill_to(state);
        }
        receipts
    }

    pub(crate) const fn are_issued(&self) -> bool {
        self.attempt.is_some()
    }

    /// Whether the sender may have more to remove than at the latest [`Receipts::note_awaited`].
    pub(super) const fn has_news(&self) -> bool {
        self.has_news
    }

    /// Notes that the receiver waits for the removal of all sources that it has confirmed.
    pub(super) const fn note_awaited(&mut self) {
        self.has_news = false;
    }

    /// Confirms nothing more in this attempt.
    pub(super) fn stop(&mut self) {
        *self = Self { delivered: std::mem::take(&mut self.delivered), ..Self::default() };
    }

    /// Notes that an entry has its final name and its metadata. Without space, its source waits for the end of the job.
    pub(crate) fn note_placed(&mut self, path: &[u8]) {
        self.delivered.note_placed(path);
        if self.are_issued() {
            self.placed.push(&[path]);
            self.has_news = true;
        }
    }

    /// Notes that a file needs [`Receipts::note_digested`] before it can be confirmed.
    pub(super) fn note_unproven(&mut self, path: &[u8]) {
        if self.are_issued() && !self.unproven.insert(path_key(path), [UNPROVEN]) {
            self.stop();
        }
    }

    /// Notes that the report has the digest of a file.
    pub(super) fn note_digested(&mut self, path: &[u8]) {
        if self.are_issued() && self.unproven.insert(path_key(path), [DIGESTED]) {
            self.note_placed(path);
        }
    }
}

impl Receiver {
    /// The time until [`Receiver::confirm_arrivals`] is due, if it has anything to do.
    #[must_use]
    pub fn next_checkpoint(&self) -> Option<Duration> {
        let receipts = &self.cx.ledger.receipts;
        let has_work = receipts.placed.length() > 0 || self.decider.unsent.has_settled();
        // The sender acts on a pass that frees space only when that is complete.
        let due = receipts.not_before.filter(|_| has_work && self.freeing().is_none())?;
        Some(due.saturating_duration_since(Instant::now()))
    }

    /// Makes the entries of a move durable that have their names, and reports them. No publication may be running, because
    /// the kernel reports an error of the disk only to the first flush.
    ///
    /// # Errors
    /// [`TreeError::Destination`] if the flush fails. All staged files are then removed.
    pub fn confirm_arrivals(&mut self) -> Result<(), TreeError> {
        let Self { cx, decider, writer, .. } = self;
        let started = Instant::now();
        decider.unsent.report_settled(cx);
        checkpoint(cx, writer)?;
        let pause = INTERVAL.max(started.elapsed() * PAUSE_FACTOR);
        cx.ledger.receipts.not_before.iter_mut().for_each(|due| *due = Instant::now() + pause);
        Ok(())
    }
}

/// Flushes the destination, and reports the entries that have been noted. See [`Receiver::confirm_arrivals`].
pub(super) fn checkpoint(cx: &mut Context, writer: &mut Writer) -> Result<(), TreeError> {
    withhold_incomplete(cx);
    match cx.tree.flush().and_then(|()| cx.tree.flush_unreadable()) {
        Ok(true) => report_arrivals(cx),
        // The end of the job reports this.
        Ok(false) => cx.ledger.receipts.stop(),
        Err(error) => {
            cx.ledger.receipts.stop();
            writer.placer.tally.discard_staged();
            writer.staged.discard(&cx.names);
            return Err(error);
        }
    }
    Ok(())
}

/// Keeps the sources of the files that lack requested metadata, which would be lost with them.
fn withhold_incomplete(cx: &mut Context) {
    for path in cx.tree.directories.volumes.take_incomplete() {
        cx.ledger.report.push(&ReportRecord::NotStored(&path));
    }
}

/// Fails a move if it has such files. Call this when all files have their metadata, and no directory has.
pub(super) fn fail_incomplete(cx: &mut Context, failures: &mut Failures) -> Result<(), TreeError> {
    withhold_incomplete(cx);
    match cx.tree.directories.volumes.refused.end_move() {
        Some(text) => {
            cx.ledger.fail_late(EntryError::new(ErrorCode::Io, b"destination", &text), b"", failures)
        }
        None => Ok(()),
    }
}

/// Reports the entries that have been noted. The destination must have been flushed since.
pub(super) fn report_arrivals(cx: &mut Context) {
    let (receipts, report) = (&mut cx.ledger.receipts, &mut cx.ledger.report);
    let Some(attempt) = receipts.attempt else { return };
    let listed = receipts.placed.for_each(|name| {
        let is_proven = matches!(receipts.unproven.get(path_key(name)), Ok(None | Some([DIGESTED])));
        if is_proven && report.length() < OPTIONAL_BYTES_MAX && !cx.attributes.may_lack_some(name) {
            report.push(&ReportRecord::Arrived(ReportArrival { attempt, name }));
        }
    });
    if let Err(error) = listed {
        tracing::warn!(%error, "some sources of a move are removed only if it succeeds");
    }
    receipts.placed.clear();
    report.flush();
}

const UNPROVEN: u64 = 0;
const DIGESTED: u64 = 1;
/// A move that is shorter than this has no additional flush.
const INTERVAL: Duration = Duration::from_secs(1);
/// Checkpoints take at most a tenth of the job's time.
const PAUSE_FACTOR: u32 = 9;
/// A full report would fail the job, so arrivals leave half of it to the records that cannot be omitted.
const OPTIONAL_BYTES_MAX: u64 = REPORT_BYTES_MAX / 2;
