//! The job record, as held in memory and in the store. Shared by the job table, the store and the HTTP API.
use std::sync::Arc;

use dwcp_abi::wire::FailedEntry;
use dwcp_api::{
    Counts, Direction, PathText, SafeguardedRequest, Safeguards, Transfer, TransferFailure, TransferId,
    TransferOptions, TransferState,
};

use super::deadline::{Deadline, Outlook};
use super::eta::DatedEta;
use super::sync_options::SyncRecord;

/// One job.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct JobRecord {
    pub(crate) id: u64,
    /// The idempotency key.
    pub(crate) key: Option<String>,
    pub(crate) request: Arc<JobRequest>,
    pub(crate) state: TransferState,
    /// Zero if the job was never submitted to a dataplane.
    pub(crate) attempt: u32,
    /// The dataplane that has the current attempt.
    pub(crate) instance: u64,
    /// A cancellation was requested.
    pub(crate) is_cancelled: bool,
    /// A pause was requested.
    pub(crate) is_paused: bool,
    /// Whole hours that the job has been blocked since its last progress. Stored so that the count survives a restart.
    pub(crate) held_hours: u64,
    pub(crate) is_scanned: bool,
    pub(crate) lanes: u16,
    pub(crate) counts: Counts,
    pub(crate) created_ms: u64,
    pub(crate) started_ms: Option<u64>,
    pub(crate) finished_ms: Option<u64>,
    /// The error message. For a finished job it may contain [`FailedEntry`] lines.
    pub(crate) error: Option<String>,
    /// The change report from the dataplane's final event, or empty.
    pub(crate) changes: Box<[u8]>,
    /// The allocator reserves bandwidth for the job's deadline.
    pub(crate) is_promised: bool,
    pub(crate) outlook: Option<Outlook>,
}

/// The parameters of a job.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct JobRequest {
    pub(crate) direction: Direction,
    pub(crate) peer: String,
    pub(crate) sources: Vec<PathText>,
    pub(crate) destination: PathText,
    pub(crate) options: TransferOptions,
    pub(crate) safeguards: Safeguards,
    pub(crate) sync: SyncRecord,
    pub(crate) deadline: Option<Deadline>,
}

/// Statistics of a running job, which are not stored.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct LiveStats {
    pub(crate) current_file: Option<dwcp_api::PathText>,
    pub(crate) rate_bytes_per_s: u64,
    pub(crate) eta: Option<DatedEta>,
}

impl From<SafeguardedRequest> for JobRequest {
    fn from(request: SafeguardedRequest) -> Self {
        let SafeguardedRequest { direction, peer, sources, destination, options, safeguards, .. } = request;
        Self {
            direction,
            peer,
            sources,
            destination,
            options,
            safeguards,
            sync: SyncRecord::default(),
            deadline: None,
        }
    }
}

impl JobRequest {
    /// Whether one end is a stream, whose data can be read only once.
    pub(crate) fn is_stream(&self) -> bool {
        dwcp_api::is_stream(self.direction, &self.sources, &self.destination)
    }

    /// Whether the source is a local stream. The dataplane buffers its data until the receiver has it durably.
    pub(crate) fn is_outgoing_stream(&self) -> bool {
        self.direction == Direction::Send && self.is_stream()
    }
}

impl JobRecord {
    /// Creates the record of a newly accepted job.
    pub(crate) fn new(id: u64, request: Arc<JobRequest>, created_ms: u64) -> Self {
        Self {
            id,
            key: None,
            request,
            state: TransferState::Queued,
            attempt: 0,
            instance: 0,
            is_cancelled: false,
            is_paused: false,
            held_hours: 0,
            is_scanned: false,
            lanes: 0,
            counts: Counts::default(),
            created_ms,
            started_ms: None,
            finished_ms: None,
            error: None,
            changes: Box::default(),
            is_promised: false,
            outlook: None,
        }
    }

    /// Whether the response includes the change report.
    fn reports_changes(&self) -> bool {
        self.request.options.delete || self.request.options.dry_run
    }

    /// The counts for display. A stream is one entry, although it is sent in parts.
    fn reported_counts(&self) -> Counts {
        if !self.request.is_stream() {
            return self.counts;
        }
        let entries_done = u64::from(self.state == TransferState::Done);
        Counts { entries_total: 1, entries_done, ..self.counts }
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

    /// Converts the record for the API. `live` supplies the statistics of a running job.
    pub(crate) fn document(&self, live: LiveStats, now_ms: u64) -> Transfer {
        let timestamp = dwcp_api::Timestamp::from_unix_ms;
        let end_ms = self.finished_ms.unwrap_or(now_ms);
        let elapsed_seconds =
            self.started_ms.map_or(0.0, |start| end_ms.saturating_sub(start) as f64 / 1000.0);
        let moved = self.counts.bytes_moved;
        let rate = if self.state.is_final() && elapsed_seconds > 0.0 {
            (moved as f64 / elapsed_seconds) as u64
        } else if matches!(self.state, TransferState::Running | TransferState::Finishing) {
            live.rate_bytes_per_s
        } else {
            // A paused or waiting job has no rate.
            0
        };
        let left = self.counts.bytes_total.saturating_sub(self.counts.bytes_done);
        let has_end = self.is_scanned && rate > 0 && !self.state.is_final();
        let (error, failures) = self.explained();
        Transfer {
            schema: Transfer::SCHEMA,
            id: TransferId(self.id),
            direction: self.request.direction,
            peer: self.request.peer.clone(),
            sources: self.request.sources.clone(),
            destination: self.request.destination.clone(),
            options: self.request.options.clone(),
            safeguards: self.request.safeguards.clone(),
            deadline: self.deadline_status(now_ms),
            state: self.state,
            attempt: self.attempt.max(1),
            // A short job can end before it reports any progress.
            scanned: self.is_scanned || matches!(self.state, TransferState::Done | TransferState::Partial),
            current_file: live.current_file.filter(|_| self.state == TransferState::Running),
            lanes: self.lanes,
            counts: self.reported_counts(),
            rate_bytes_per_s: rate,
            ratio: ratio(moved, self.counts.bytes_wire),
            eta_seconds: has_end.then(|| left.div_ceil(rate.max(1))),
            eta: live.eta.filter(|_| self.state == TransferState::Running).map(|eta| eta.at(now_ms)),
            created_at: timestamp(self.created_ms),
            started_at: self.started_ms.map(timestamp),
            finished_at: self.finished_ms.map(timestamp),
            elapsed_seconds,
            error,
            failures,
            changes: self.reports_changes().then(|| super::encode::changes(&self.changes)).flatten(),
            notes: super::encode::notes(&self.changes),
        }
    }
}

/// Parses the line of a failed entry.
fn failure(line: &str) -> TransferFailure {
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
pub(super) fn strip_separators(text: &str) -> String {
    text.replace(FailedEntry::MARKS, " ")
}

/// The ratio of original bytes to wire bytes, once both are non-zero.
fn ratio(plain: u64, wire: u64) -> Option<f64> {
    (plain > 0 && wire > 0).then(|| plain as f64 / wire as f64)
}
