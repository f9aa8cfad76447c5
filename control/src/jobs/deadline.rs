//! A job's deadline, and the job table's interface to the scheduler: the sends that it plans for, and the outlooks
//! that it returns. Part of the jobs' state machine.
use std::sync::Arc;

use dwcp_api::{DeadlineCounts, DeadlineState, Direction, Timestamp, TransferDeadline, TransferState};

use super::active_job::{ActiveJob, Phase};
use super::persist::AfterCommit;
use super::{JobRecord, JobRequest, Jobs, WireBytes};
use crate::util::Now;

/// The scheduler's verdict on an unfinished job's deadline. It is not stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Outlook {
    pub(crate) state: DeadlineState,
    /// Whether the verdict is on the whole job, and not only on the part that has been scanned.
    pub(crate) is_size_known: bool,
    pub(crate) earliest_ms: Option<u64>,
    pub(crate) reason: Option<String>,
}

/// A send that is running or has a deadline, or a fetch that has one. Sizes are estimates of bytes on the wire.
#[derive(Debug, Clone)]
pub(crate) struct Outgoing {
    pub(crate) id: u64,
    pub(crate) request: Arc<JobRequest>,
    pub(crate) state: TransferState,
    /// A dataplane has the job and it has data left to send.
    pub(crate) is_running: bool,
    pub(crate) is_promised: bool,
    /// If false, the sizes count only what has been scanned.
    pub(crate) is_size_known: bool,
    pub(crate) bytes_total: f64,
    pub(crate) bytes_left: f64,
    /// The bytes that have been sent on the wire.
    pub(crate) bytes_sent: u64,
    /// The estimates behind the sizes, with their pessimistic end.
    pub(crate) size: WireBytes,
    /// The early end of the ETA, once the job has run for long enough to show its own rate.
    pub(crate) ends_after_s: Option<f64>,
}

impl Jobs {
    /// The jobs that the scheduler plans for, oldest first.
    pub(crate) fn outgoing(&self) -> Vec<Outgoing> {
        let sends = self.active.values().filter(|job| job.record.request.direction == Direction::Send);
        sends.filter_map(ActiveJob::outgoing).collect()
    }

    /// The fetches that have a deadline, oldest first.
    pub(crate) fn due_fetches(&self) -> Vec<Outgoing> {
        let is_due =
            |request: &JobRequest| request.direction == Direction::Fetch && request.deadline.is_some();
        self.active
            .values()
            .filter(|job| is_due(&job.record.request))
            .filter_map(ActiveJob::outgoing)
            .collect()
    }

    /// The outcomes of deadlines since control started.
    pub(crate) fn deadline_counts(&self) -> DeadlineCounts {
        self.deadlines
    }

    /// The number of unfinished jobs that may miss their deadline.
    pub(crate) fn deadlines_at_risk(&self, now: Now) -> u64 {
        let states = self.active.values().filter_map(|job| job.record.deadline_status(now.unix_ms));
        states.filter(|it| matches!(it.state, DeadlineState::AtRisk | DeadlineState::Infeasible)).count()
            as u64
    }

    /// Shows `outlook` on a job. The first feasible outlook is a promise, which is stored and never withdrawn.
    pub(crate) fn set_outlook(&mut self, id: u64, outlook: Outlook) {
        let Some(job) = self.active.get_mut(&id).filter(|job| job.phase != Phase::Ending) else { return };
        let is_new_promise = outlook.state == DeadlineState::Feasible && !job.record.is_promised;
        if job
            .record
            .outlook
            .as_ref()
            .is_none_or(|old| old.state != outlook.state || old.is_size_known != outlook.is_size_known)
        {
            job.changed.send_replace(());
        }
        job.record.outlook = Some(outlook);
        if is_new_promise {
            job.record.is_promised = true;
            tracing::info!(component = "itp", job = id, "deadline promised");
            self.store(id, AfterCommit::Change(None));
        }
    }

    /// Counts and logs the outcome of the deadline of a job that has ended.
    pub(super) fn count_deadline(&mut self, record: &JobRecord, now: Now) {
        let Some(TransferDeadline { state, promised, .. }) = record.deadline_status(now.unix_ms) else {
            return;
        };
        let (counts, job) = (&mut self.deadlines, record.id);
        if state == DeadlineState::Met {
            counts.met += 1;
            counts.promises_kept += u64::from(promised);
        } else if state == DeadlineState::Missed {
            counts.missed += 1;
            counts.promises_broken += u64::from(promised);
            tracing::warn!(component = "itp", job, promised, "deadline missed");
        }
    }
}

impl Outgoing {
    /// A job that does not exist yet. No real job has the ID 0.
    pub(crate) fn planned(request: Arc<JobRequest>, size: WireBytes) -> Self {
        Self {
            id: 0,
            request,
            state: TransferState::Running,
            is_running: true,
            is_promised: false,
            is_size_known: size.is_size_known,
            bytes_total: size.total,
            bytes_left: size.left,
            bytes_sent: 0,
            size,
            ends_after_s: None,
        }
    }
}

impl ActiveJob {
    fn outgoing(&self) -> Option<Outgoing> {
        let JobRecord { id, request, state, counts, .. } = &self.record;
        let is_running = self.phase == Phase::Submitted
            && matches!(state, TransferState::Queued | TransferState::Connecting | TransferState::Running);
        let is_open = !matches!(self.phase, Phase::Creating | Phase::Ending) && !self.record.is_cancelled;
        if !is_open || !is_running && request.deadline.is_none() {
            return None;
        }
        let size = self.wire_bytes();
        let eta = if self.ticks_running >= TELLING_TICKS { self.eta } else { None };
        Some(Outgoing {
            id: *id,
            request: Arc::clone(request),
            state: *state,
            is_running,
            is_promised: self.record.is_promised,
            is_size_known: size.is_size_known,
            bytes_total: size.total,
            bytes_left: size.left,
            bytes_sent: counts.bytes_wire,
            size,
            ends_after_s: eta.map(|eta| eta.original().low_seconds),
        })
    }
}

impl JobRecord {
    /// The deadline as the API shows it.
    pub(super) fn deadline_status(&self, now_ms: u64) -> Option<TransferDeadline> {
        let at_ms = self.request.deadline?.at_ms;
        let decided = |state| Outlook { state, is_size_known: true, earliest_ms: None, reason: None };
        let outlook = match self.state {
            _ if self.finished_ms.unwrap_or(now_ms) > at_ms => decided(DeadlineState::Missed),
            TransferState::Done => decided(DeadlineState::Met),
            TransferState::Partial | TransferState::Failed => decided(DeadlineState::Missed),
            TransferState::Cancelled => decided(DeadlineState::Cancelled),
            TransferState::Queued
            | TransferState::Connecting
            | TransferState::Running
            | TransferState::Finishing
            | TransferState::Interrupted
            | TransferState::Paused => self.outlook.clone().unwrap_or_else(|| Outlook {
                reason: Some("it has not been checked yet".to_owned()),
                ..decided(DeadlineState::Unknown)
            }),
        };
        Some(TransferDeadline {
            at: Timestamp::from_unix_ms(at_ms),
            state: outlook.state,
            promised: self.is_promised,
            earliest_at: outlook.earliest_ms.map(Timestamp::from_unix_ms),
            reason: outlook.reason,
        })
    }
}

/// A job that has run for fewer seconds may still be waiting for its share of the link.
const TELLING_TICKS: u32 = 10;
