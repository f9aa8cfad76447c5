//! The job record, as held in memory and in the store. Shared by the job table, the store and the HTTP API.
use std::sync::Arc;

use dwcp_api::{Counts, Direction, PathText, Transfer, TransferState};
use dwcp_job_adapter::JobRequest;
use dwcp_job_adapter::document::Status;
use dwcp_outcome::Cause;

use super::deadline::Outlook;
use super::eta::DatedEta;
use super::pinning::PinnedAt;

/// One job.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct JobRecord {
    pub(crate) id: u64,
    /// The idempotency key.
    pub(crate) key: Option<String>,
    pub(crate) request: Arc<JobRequest>,
    /// The identity that the peer had when the job was accepted. The store has it only for unfinished jobs.
    pub(crate) peer_identity: Option<dwcp_config::Identity>,
    pub(crate) state: TransferState,
    /// Zero if the job was never submitted to a dataplane.
    pub(crate) attempt: u32,
    /// The dataplane that has the current attempt.
    pub(crate) instance: u64,
    /// A cancellation was requested.
    pub(crate) is_cancelled: bool,
    /// A pause was requested.
    pub(crate) is_paused: bool,
    pub(crate) pinned_at: PinnedAt,
    /// Whole hours that the job has been blocked since its last progress. Stored so that the count survives a restart.
    pub(crate) held_hours: u64,
    pub(crate) is_scanned: bool,
    pub(crate) lanes: u16,
    pub(crate) counts: Counts,
    pub(crate) created_ms: u64,
    pub(crate) started_ms: Option<u64>,
    pub(crate) finished_ms: Option<u64>,
    /// Why the job waits or has failed, and then its failed entries.
    pub(crate) causes: Vec<Cause>,
    /// The change report from the dataplane's final event, or empty.
    pub(crate) changes: Box<[u8]>,
    /// The scheduler reserves bandwidth for the job's deadline.
    pub(crate) is_promised: bool,
    pub(crate) outlook: Option<Outlook>,
}

/// Statistics of a running job, which are not stored.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct LiveStats {
    pub(crate) current_file: Option<PathText>,
    pub(crate) rate_bytes_per_s: u64,
    pub(crate) eta: Option<DatedEta>,
    pub(crate) yields: Option<dwcp_api::Yield>,
}

impl JobRecord {
    /// The messages of all causes, one in each line.
    pub(crate) fn error(&self) -> Option<String> {
        let lines = Vec::from_iter(self.causes.iter().map(Cause::to_string));
        (!lines.is_empty()).then(|| lines.join("\n"))
    }

    /// Creates the record of a newly accepted job.
    pub(crate) fn new(id: u64, request: Arc<JobRequest>, created_ms: u64) -> Self {
        Self {
            id,
            key: None,
            request,
            peer_identity: None,
            state: TransferState::Queued,
            attempt: 0,
            instance: 0,
            is_cancelled: false,
            is_paused: false,
            pinned_at: PinnedAt::Neither,
            held_hours: 0,
            is_scanned: false,
            lanes: 0,
            counts: Counts::default(),
            created_ms,
            started_ms: None,
            finished_ms: None,
            causes: Vec::new(),
            changes: Box::default(),
            is_promised: false,
            outlook: None,
        }
    }

    /// Converts the record for the API. `live` supplies the statistics of a running job.
    pub(crate) fn document(&self, live: LiveStats, now_ms: u64) -> Transfer {
        let status = Status {
            id: self.id,
            state: self.state,
            attempt: self.attempt,
            is_scanned: self.is_scanned,
            lanes: self.lanes,
            counts: self.counts,
            created_ms: self.created_ms,
            started_ms: self.started_ms,
            finished_ms: self.finished_ms,
            causes: &self.causes,
            changes: &self.changes,
            current_file: live.current_file.as_ref(),
            rate_bytes_per_s: live.rate_bytes_per_s,
        };
        Transfer {
            deadline: self.deadline_status(now_ms),
            eta: live.eta.filter(|_| self.state == TransferState::Running).map(|eta| eta.at(now_ms)),
            yields: live.yields.filter(|_| self.state == TransferState::Running),
            ..status.document(&self.request, now_ms)
        }
    }
}

/// Describes the direction and the paths of a transfer in one line.
pub(crate) fn summary(
    direction: Direction,
    peer: &str,
    sources: &[PathText],
    destination: &PathText,
) -> String {
    let first = sources.first().map(ToString::to_string).unwrap_or_default();
    let more = match sources.len() {
        dwcp_api::SOURCES_MAX => " and many more".to_owned(),
        0 | 1 => String::new(),
        count => format!(" and {} more", count - 1),
    };
    match direction {
        Direction::Send => format!("send {first}{more} to {peer}:{destination}"),
        Direction::Fetch => format!("fetch {peer}:{first}{more} into {destination}"),
    }
}
