//! Describes a job as a [`Transfer`] of the API.
use dwcp_abi::codec::Encoded as _;
use dwcp_abi::wire::{FailedEntry, JobChanges, TreeOptions};
use dwcp_api::{Counts, PathText, Savings, Transfer, TransferFailure, TransferId, TransferState};

use crate::JobRequest;
use crate::encode::{changes, notes};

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
    /// The error message. For a finished job it may contain [`FailedEntry`] lines.
    pub error: Option<&'a str>,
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

    /// Splits the error text into the overall error and the failed entries. If the transfer is partial, or if it failed
    /// because no entry arrived, every line describes a failed entry.
    fn explained(&self) -> (Option<String>, Vec<TransferFailure>) {
        let lines: Vec<&str> = self.error.iter().flat_map(|error| error.lines()).collect();
        let (arrived, failed) = (self.counts.entries_done, self.counts.failures);
        let none_arrived =
            self.state == TransferState::Failed && arrived == 0 && failed >= lines.len() as u64;
        let are_entries = self.state == TransferState::Partial || none_arrived;
        let entries = if are_entries { &lines[..] } else { lines.get(1..).unwrap_or(&[]) };
        (lines.first().map(|line| strip_separators(line)), entries.iter().map(|line| failure(line)).collect())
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
        let (error, failures) = self.explained();
        let reports_changes = request.options.tree.has(TreeOptions::DELETE) || request.options.is_dry_run();
        Transfer {
            schema: Transfer::SCHEMA,
            id: TransferId(self.id),
            direction: request.direction,
            peer: request.peer.to_owned(),
            sources: request.sources.to_vec(),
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
            savings: self.savings(request),
            created_at: timestamp(self.created_ms),
            started_at: self.started_ms.map(timestamp),
            finished_at: self.finished_ms.map(timestamp),
            elapsed_seconds,
            error,
            failures,
            changes: reports_changes.then(|| changes(self.changes)).flatten(),
            notes: notes(self.changes),
        }
    }
}

/// Parses the line of a failed entry.
pub(crate) fn failure(line: &str) -> TransferFailure {
    let entry = FailedEntry::parse(line);
    let left_out = entry.is_some_and(|entry| entry.is_omitted);
    // A backslash may be an escape, so such a path is not exact and is reported only as text.
    let named = entry.filter(|entry| !entry.path.contains('\\'));
    match named.and_then(|entry| Some((PathText::new(entry.path).ok()?, entry.reason))) {
        Some((path, why)) => TransferFailure { path: Some(path), error: strip_separators(why), left_out },
        None => TransferFailure { path: None, error: strip_separators(line), left_out },
    }
}

/// Replaces the field separators with spaces, for display.
#[must_use]
pub fn strip_separators(text: &str) -> String {
    text.replace(FailedEntry::MARKS, " ")
}

/// The ratio of original bytes to wire bytes, once both are non-zero.
fn ratio(plain: u64, wire: u64) -> Option<f64> {
    (plain > 0 && wire > 0).then(|| plain as f64 / wire as f64)
}
