//! Describes a job as a [`Transfer`] of the API.
use dwcp_abi::codec::Encoded as _;
use dwcp_abi::wire::{JobChanges, TreeOptions};
use dwcp_api::{Counts, PathText, Savings, Transfer, TransferFailure, TransferId, TransferState};
use dwcp_outcome::{Cause, Notes};

use crate::JobRequest;
use crate::encode::changes;

/// The state of a job. Times are in milliseconds since the Unix epoch.
#[derive(Debug, Clone, Copy)]
pub struct Status<'a> {
    /// The job's ID.
    pub id: u64,
    /// Its state.
    pub state: TransferState,
    /// Its latest attempt, or zero before the first.
    pub attempt: u32,
    /// Whether the totals in `counts` are final.
    pub is_scanned: bool,
    /// The lanes that carry it.
    pub lanes: u16,
    /// Its progress over all attempts.
    pub counts: Counts,
    /// When it was created.
    pub created_ms: u64,
    /// When its first attempt started.
    pub started_ms: Option<u64>,
    /// When it ended.
    pub finished_ms: Option<u64>,
    /// Why it waits or has failed, and then its failed entries.
    pub causes: &'a [Cause],
    /// The change report from the dataplane's final event, or empty.
    pub changes: &'a [u8],
    /// The file that the dataplane last worked on.
    pub current_file: Option<&'a PathText>,
    /// Its recent rate.
    pub rate_bytes_per_s: u64,
}

impl Status<'_> {
    /// The counts for display. A stream is one entry, although it is sent in parts.
    fn reported_counts(&self, request: &JobRequest) -> Counts {
        if !request.is_stream() {
            return self.counts;
        }
        let entries_done = u64::from(self.state == TransferState::Done);
        Counts { entries_total: 1, entries_done, ..self.counts }
    }

    fn savings(&self, request: &JobRequest) -> Option<Savings> {
        let counted = JobChanges::decode(self.changes).map(|changes| changes.savings).unwrap_or_default();
        let literal_bytes =
            self.counts.bytes_moved.saturating_sub(counted.reused).saturating_sub(counted.matched);
        let mut savings = Savings::default();
        savings.reused_bytes = counted.copied.saturating_add(counted.reused);
        savings.delta_bytes = counted.matched;
        savings.compression_bytes = literal_bytes.saturating_sub(self.counts.bytes_wire);
        // The receiver of a stream does not count what its deltas save.
        let is_known = matches!(self.state, TransferState::Done | TransferState::Partial)
            && !request.options.is_dry_run()
            && !request.is_stream();
        (is_known && savings != Savings::default()).then_some(savings)
    }

    /// The causes of the failed entries. If the transfer is partial, or if it failed because no entry arrived, these are all
    /// causes. Otherwise the first one belongs to the whole job.
    fn failed_entries(&self) -> &[Cause] {
        let none_arrived = self.state == TransferState::Failed
            && self.counts.entries_done == 0
            && self.counts.failures >= self.causes.len() as u64;
        if self.state == TransferState::Partial || none_arrived {
            self.causes
        } else {
            self.causes.get(1..).unwrap_or(&[])
        }
    }

    /// Describes the job for the API. The result has neither a deadline nor a predicted ETA.
    #[must_use]
    pub fn document(&self, request: &JobRequest, now_ms: u64) -> Transfer {
        let timestamp = dwcp_api::Timestamp::from_unix_ms;
        let end_ms = self.finished_ms.unwrap_or(now_ms);
        let elapsed_seconds =
            self.started_ms.map_or(0.0, |start| end_ms.saturating_sub(start) as f64 / 1000.0);
        let moved = self.counts.bytes_moved;
        let rate = if self.state.is_final() && elapsed_seconds > 0.0 {
            (moved as f64 / elapsed_seconds) as u64
        } else if matches!(self.state, TransferState::Running | TransferState::Finishing) {
            self.rate_bytes_per_s
        } else {
            // A paused or waiting job has no rate.
            0
        };
        let left = self.counts.bytes_total.saturating_sub(self.counts.bytes_done);
        let has_end = self.is_scanned && rate > 0 && !self.state.is_final();
        let notes = Notes::of_changes(self.changes);
        let reports_changes = request.options.tree.has(TreeOptions::DELETE) || request.options.is_dry_run();
        Transfer {
            schema: Transfer::SCHEMA,
            id: TransferId(self.id),
            direction: request.direction,
            peer: request.peer.to_owned(),
            // Every progress event and every row of a list repeats this document.
            sources: request.sources.iter().take(dwcp_api::SOURCES_MAX).cloned().collect(),
            destination: request.destination.clone(),
            options: request.options.to_json(),
            safeguards: request.options.safeguards.clone(),
            deadline: None,
            state: self.state,
            attempt: self.attempt.max(1),
            // A short job can end before it reports any progress.
            scanned: self.is_scanned || matches!(self.state, TransferState::Done | TransferState::Partial),
            current_file: self.current_file.filter(|_| self.state == TransferState::Running).cloned(),
            lanes: self.lanes,
            counts: self.reported_counts(request),
            rate_bytes_per_s: rate,
            ratio: ratio(moved, self.counts.bytes_wire),
            eta_seconds: has_end.then(|| left.div_ceil(rate.max(1))),
            eta: None,
            yields: None,
            savings: self.savings(request),
            created_at: timestamp(self.created_ms),
            started_at: self.started_ms.map(timestamp),
            finished_at: self.finished_ms.map(timestamp),
            elapsed_seconds,
            error: self.causes.first().map(Cause::to_string),
            cause: self.causes.first().map(Into::into),
            failures: self.failed_entries().iter().map(failure).collect(),
            failure_causes: self.failed_entries().iter().map(Into::into).collect(),
            changes: reports_changes.then(|| changes(self.changes)).flatten(),
            notes: notes.iter().map(Cause::to_string).collect(),
            note_causes: notes.iter().map(Into::into).collect(),
        }
    }
}

/// Describes a failed entry.
pub(crate) fn failure(cause: &Cause) -> TransferFailure {
    let path = cause.leading_entry().and_then(|path| PathText::new(path).ok());
    let error = if path.is_some() { cause.detail() } else { cause.to_string() };
    TransferFailure { path, error, left_out: cause.kind.is_omission() }
}

/// The ratio of original bytes to wire bytes, once both are non-zero.
fn ratio(plain: u64, wire: u64) -> Option<f64> {
    (plain > 0 && wire > 0).then(|| plain as f64 / wire as f64)
}
