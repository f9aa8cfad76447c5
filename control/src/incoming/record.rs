//! The record of one incoming attempt: built from the dataplane's events, rendered for the log and the audit log.
use dwcp_abi::ipc::{IncomingEnded, IncomingJob, JobState, Outcome, strings};
use dwcp_abi::wire::TreeOptions;
use dwcp_api::{
    Counts, IncomingDirection, IncomingId, IncomingTransfer, PathText, Timestamp, TransferState, paths,
};
use dwcp_outcome::{Cause, CauseKind};

use crate::auth::api_keys::AuditRecord;
use crate::util::clean;
use crate::work::{Trouble, Work};

/// Identifies an attempt in the dataplane's reports, across restarts of control.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct AttemptKey {
    /// The dataplane process.
    pub(crate) instance: u64,
    pub(crate) serial: u64,
}

/// One attempt, as it is stored.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct IncomingRecord {
    pub(crate) key: AttemptKey,
    pub(crate) transfer: IncomingTransfer,
    /// The attempt has ended, and the job can free space itself if the disk was full. The store does not keep this.
    pub(crate) may_free_space: bool,
}

/// The `role` of audit entries about incoming transfers.
pub(crate) const AUDIT_ROLE: &str = "peer";

impl IncomingRecord {
    pub(super) fn new(key: AttemptKey, id: IncomingId, job: &IncomingJob<'_>) -> Self {
        let direction = if job.is_fetch { IncomingDirection::Serve } else { IncomingDirection::Receive };
        let started_at = Timestamp::from_unix_ms(job.at_ms.saturating_sub(job.elapsed_ms));
        let mut transfer = IncomingTransfer::new(id, clean(job.peer), direction, started_at);
        (transfer.peer_transfer, transfer.attempt) = (job.job, job.attempt);
        transfer.export = Some(clean(job.export)).filter(|name| !name.is_empty());
        (transfer.paths, transfer.path_count) = (path_list(job.paths), job.path_count);
        transfer.elapsed_seconds = job.elapsed_ms as f64 / 1000.0;
        transfer.stream = job.options.has(TreeOptions::STREAM);
        transfer.dry_run = job.options.has(TreeOptions::DRY_RUN);
        Self { key, transfer, may_free_space: false }
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.transfer.finished_at.is_some()
    }

    pub(super) fn apply_progress(&mut self, job: &IncomingJob<'_>) {
        let (transfer, counts) = (&mut self.transfer, &job.counts);
        transfer.state = match job.state {
            JobState::Connecting => TransferState::Connecting,
            JobState::Running => TransferState::Running,
            JobState::Finishing => TransferState::Finishing,
        };
        let moved = if transfer.dry_run { 0 } else { counts.bytes_done.saturating_sub(counts.bytes_resumed) };
        transfer.counts = Counts { bytes_moved: moved, ..crate::jobs::api_counts(counts) };
        if transfer.stream {
            // The dataplane counts the parts of a stream as entries.
            (transfer.counts.entries_done, transfer.counts.entries_total) = (0, 1);
        }
        transfer.elapsed_seconds = job.elapsed_ms as f64 / 1000.0;
    }

    pub(super) fn apply_end(&mut self, end: &IncomingEnded<'_>) {
        self.apply_progress(&end.job);
        let transfer = &mut self.transfer;
        (transfer.deleted, transfer.deleted_paths) = (end.deleted, path_list(end.deleted_names));
        if transfer.stream && end.outcome == Outcome::Done {
            transfer.counts.entries_done = 1;
        }
        let state = match end.outcome {
            Outcome::Done => TransferState::Done,
            Outcome::Partial if transfer.counts.entries_done > 0 => TransferState::Partial,
            Outcome::Partial | Outcome::Failed => TransferState::Failed,
            Outcome::Cancelled => TransferState::Cancelled,
            Outcome::Interrupted | Outcome::Postponed | Outcome::NoSpace => TransferState::Interrupted,
        };
        self.may_free_space = end.job.options.has(TreeOptions::FREES_WHEN_FULL);
        self.finish(state, dwcp_job_adapter::outcome::causes(end.outcome, end.text).first());
    }

    /// Ends the attempt at the time of its latest report.
    pub(super) fn finish(&mut self, state: TransferState, cause: Option<&Cause>) {
        let transfer = &mut self.transfer;
        let elapsed_ms = (transfer.elapsed_seconds * 1000.0).round() as u64;
        let finished_ms = transfer.started_at.unix_ms().saturating_add(elapsed_ms);
        transfer.finished_at = Some(Timestamp::from_unix_ms(finished_ms));
        transfer.rate_bytes_per_s =
            transfer.counts.bytes_moved.saturating_mul(1000).checked_div(elapsed_ms).unwrap_or(0);
        transfer.state = state;
        transfer.error = cause.map(Cause::to_string);
        transfer.cause = cause.map(Into::into);
    }

    /// The failure of an attempt that has ended. The peer retries after an interruption, so that counts only if a full
    /// disk has caused it.
    pub(super) fn failure(&self) -> Option<Trouble> {
        let transfer = &self.transfer;
        let cause = transfer.cause.as_ref()?.kind;
        let has_failed = matches!(transfer.state, TransferState::Failed | TransferState::Partial)
            || cause == CauseKind::NoSpace && !self.may_free_space;
        // A watch rebuilds a destination that has changed, or else reports itself as blocked.
        if !has_failed
            || matches!(cause, CauseKind::DestinationChanged | CauseKind::SourceChanged)
            || transfer.dry_run
            || cause.is_omission()
        {
            return None;
        }
        let message =
            format!("transfer {}, started by {}: {}", transfer.id, transfer.peer, transfer.error.as_deref()?);
        Some(Work::Incoming.trouble(cause, message).at(transfer.finished_at?.unix_ms()))
    }

    /// The audit entry for the end of the attempt. Text that the peer chose is quoted, and appears only at the end of
    /// the detail.
    pub(crate) fn audit_record(&self) -> AuditRecord {
        let transfer = &self.transfer;
        let IncomingTransfer { peer_transfer, attempt, deleted, dry_run, path_count, counts, .. } = transfer;
        let detail = format!(
            "outcome={} direction={} bytes={} entries={} deleted={deleted} dry_run={dry_run} \
             peer_transfer={peer_transfer} attempt={attempt} paths={path_count} export={:?} path={:?}",
            transfer.state.name(),
            transfer.direction.name(),
            counts.bytes_done,
            counts.entries_done,
            transfer.export.as_deref().unwrap_or_default(),
            self.first_path(),
        );
        AuditRecord {
            number: 0,
            at_ms: transfer.finished_at.unwrap_or(transfer.started_at).unix_ms(),
            who: format!("peer {}", transfer.peer),
            role: AUDIT_ROLE.to_owned(),
            method: transfer.direction.name().to_ascii_uppercase(),
            path: paths::incoming(transfer.id),
            // Audit entries carry an HTTP status.
            status: match transfer.state {
                TransferState::Done => 200,
                TransferState::Partial => 207,
                TransferState::Cancelled => 409,
                TransferState::Interrupted => 503,
                _ => 500,
            },
            request_id: transfer.id.to_string(),
            detail,
        }
    }

    pub(super) fn log_end(&self) {
        let transfer = &self.transfer;
        macro_rules! log {
            ($level:ident) => {
                tracing::$level!(
                    component = "incoming",
                    id = transfer.id.to_string(),
                    peer = transfer.peer,
                    peer_transfer = transfer.peer_transfer,
                    attempt = transfer.attempt,
                    direction = transfer.direction.name(),
                    export = transfer.export,
                    path = self.first_path(),
                    state = transfer.state.name(),
                    bytes = transfer.counts.bytes_done,
                    entries = transfer.counts.entries_done,
                    deleted = transfer.deleted,
                    dry_run = transfer.dry_run,
                    error = transfer.error,
                    "incoming transfer ended"
                )
            };
        }
        if matches!(transfer.state, TransferState::Partial | TransferState::Failed) {
            log!(warn);
        } else {
            log!(info);
        }
    }

    fn first_path(&self) -> String {
        self.transfer.paths.first().map(ToString::to_string).unwrap_or_default()
    }
}

/// Decodes paths that a peer chose. Empty ones are skipped, and NUL, which no path may contain, becomes `?`.
fn path_list(list: &[u8]) -> Vec<PathText> {
    let without_nul = |path: &[u8]| path.iter().map(|&byte| if byte == 0 { b'?' } else { byte }).collect();
    let paths = strings(list).map_while(Result::ok).map(without_nul);
    paths.filter_map(|path: Vec<u8>| PathText::new(path).ok()).collect()
}
