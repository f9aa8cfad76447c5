//! The in-memory state of an unfinished job.
use std::time::Duration;

use dwcp_abi::ipc;
use dwcp_abi::wire::JobShare;
use dwcp_api::{Counts, PathText, TransferState};
use dwcp_outcome::{Cause, CauseKind};
use tokio::sync::watch;

use super::eta::DatedEta;
use super::persist::AfterCommit;
use super::slots::FullSide;
use super::wire_bytes::Sampling;
use super::{JobRecord, LiveStats, RateMeter};

pub(super) struct ActiveJob {
    pub(super) record: JobRecord,
    pub(super) phase: Phase,
    pub(super) passes: dwcp_job_adapter::Passes,
    pub(super) rate: RateMeter,
    pub(super) eta: Option<DatedEta>,
    pub(super) yields: Option<dwcp_api::Yield>,
    /// The predictor's ticks for which the job has been running without interruption.
    pub(super) ticks_running: u32,
    pub(super) sampling: Sampling,
    /// The file that the dataplane last worked on, and the attempt in which it did.
    pub(super) current_file: Option<(u32, PathText)>,
    pub(super) changed: watch::Sender<()>,
    /// The counters of the current attempt.
    pub(super) counted: ipc::Counts,
    /// The record's counts at the start of the current attempt.
    pub(super) before: Counts,
    /// Failed writes to retry, at most one of each kind.
    pub(super) unstored: Vec<AfterCommit>,
    /// The record has a change that the next tick stores.
    pub(super) is_write_deferred: bool,
    /// The error of the last write, if it failed.
    pub(super) write_error: Option<String>,
    /// When the current attempt was submitted; zero if a previous control submitted it.
    pub(super) started_at: Duration,
    /// The current attempt has transferred data or completed.
    pub(super) is_proven: bool,
    /// Attempts that do not count against the retry limit, because the peer's breaker was not closed or a later attempt
    /// made progress.
    pub(super) exempt_attempts: u32,
    /// The largest number of bytes that the receiver had after any interrupted attempt.
    reached: u64,
    /// Which side refused the last attempt before it started, if either did.
    pub(super) refused_by: Option<FullSide>,
    /// The current backoff if the last attempt found the receiver's disk full, otherwise zero.
    pub(super) no_space_backoff: Duration,
    /// The last attempt was postponed because the root of an export has changed.
    pub(super) is_root_changed: bool,
    /// The uptime at which the job first started. It is negative if a previous control process started the job, and
    /// `None` if unknown.
    pub(super) started_uptime_ms: Option<i64>,
    /// Since when the job has been blocked on its peer or a breaker, excluding the hours already counted in
    /// `record.held_hours`. Only progress resets this time.
    pub(super) held_since: Option<Duration>,
    /// Why the job may not start, for display; empty if it may.
    pub(super) held_by: Option<Cause>,
    /// The bandwidth share that was last sent to the dataplane.
    pub(super) sent_share: JobShare,
    /// The share from the scheduler that overrides `sent_share`.
    pub(super) lease: Option<super::lease::Lease>,
    /// Control stopped this attempt, so its interruption counts against neither the job nor the peer.
    pub(super) is_halted: bool,
    /// This attempt only makes the receiver delete the partial files of earlier attempts.
    pub(super) is_clearing: bool,
    /// Its deadline has passed, and was counted as missed.
    pub(super) is_overdue: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    /// Not durable yet.
    Creating,
    /// Waiting for a dataplane or for the circuit breakers.
    Waiting,
    /// The next attempt is being stored.
    Storing,
    /// Submitted to the dataplane `record.instance`.
    Submitted,
    /// Backing off until this uptime.
    Backoff(Duration),
    /// Paused until an operator resumes it.
    Paused,
    /// The final state is being stored.
    Ending,
}

impl ActiveJob {
    pub(super) fn new(record: JobRecord, phase: Phase) -> Self {
        // A new record may already have the number of its first attempt.
        let earlier_attempts = if phase == Phase::Creating { 0 } else { record.attempt };
        Self {
            before: record.counts,
            passes: dwcp_job_adapter::Passes::new(&record.request, earlier_attempts),
            record,
            phase,
            rate: RateMeter::new(RATE_WINDOW),
            eta: None,
            yields: None,
            ticks_running: 0,
            sampling: Sampling::default(),
            current_file: None,
            changed: watch::Sender::new(()),
            counted: ipc::Counts::NOTHING,
            unstored: Vec::new(),
            is_write_deferred: false,
            write_error: None,
            started_at: Duration::ZERO,
            is_proven: false,
            exempt_attempts: 0,
            reached: 0,
            refused_by: None,
            no_space_backoff: Duration::ZERO,
            is_root_changed: false,
            started_uptime_ms: None,
            held_since: None,
            held_by: None,
            sent_share: JobShare::default(),
            lease: None,
            is_halted: false,
            is_clearing: false,
            is_overdue: false,
        }
    }

    pub(super) fn show(&self) -> (JobRecord, LiveStats) {
        let rate = self.rate.per_second().unwrap_or(0.0);
        let mut record = self.record.clone();
        if self.phase == Phase::Ending {
            // Do not report a final state before it is durable, because a crash could still undo it.
            record.state = TransferState::Finishing;
            record.causes.clear();
            record.finished_ms = None;
        }
        if self.is_only_refused() {
            // Refusals for lack of a slot are not shown as attempts.
            (record.state, record.attempt) = (TransferState::Queued, 0);
        }
        if self.is_pause_pending() {
            record.state = TransferState::Paused;
            record.causes = vec![Cause::new(CauseKind::NoDataplane, PAUSE_PENDING)];
        }
        if let Some(reason) = self.waits_for() {
            record.causes = vec![reason];
        }
        let current_file = self.current_file.as_ref().filter(|(attempt, _)| *attempt == record.attempt);
        let current_file = current_file.map(|(_, name)| name.clone());
        (
            record,
            LiveStats {
                rate_bytes_per_s: rate as u64,
                eta: self.eta,
                current_file,
                yields: self.yields.clone(),
            },
        )
    }

    /// Whether every attempt so far was refused for lack of a slot.
    fn is_only_refused(&self) -> bool {
        let is_retrying = match self.phase {
            Phase::Waiting | Phase::Backoff(_) => true,
            Phase::Storing | Phase::Submitted => self.record.state == TransferState::Queued,
            Phase::Creating | Phase::Paused | Phase::Ending => false,
        };
        is_retrying && self.refused_by.is_some() && self.reached == 0
    }

    /// Whether a pause was requested but the job's dataplane is unreachable.
    fn is_pause_pending(&self) -> bool {
        let is_out_of_reach =
            self.phase == Phase::Submitted && self.record.state == TransferState::Interrupted;
        is_out_of_reach && self.record.is_paused && !self.record.is_cancelled
    }

    /// What blocks the job: the store, a breaker or a lack of slots. This reason is not stored, so that the record
    /// keeps the last attempt's error.
    pub(super) fn waits_for(&self) -> Option<Cause> {
        let last = self.record.causes.first();
        match self.phase {
            Phase::Storing | Phase::Ending if self.write_error.is_some() => {
                self.write_error.as_ref().map(|reason| Cause::new(CauseKind::Io, reason))
            }
            Phase::Waiting => self.held_by.clone().map(|wait| match last {
                Some(last) => wait.suffixed(&format!("; last error: {last}")),
                None => wait,
            }),
            Phase::Storing | Phase::Submitted | Phase::Backoff(_) if self.is_only_refused() => {
                last.map(|last| last.clone().prefixed("waiting for a free slot: "))
            }
            Phase::Creating
            | Phase::Storing
            | Phase::Submitted
            | Phase::Backoff(_)
            | Phase::Paused
            | Phase::Ending => None,
        }
    }

    /// Whether the attempt has no lane to the peer.
    pub(super) fn has_no_lane(&self) -> bool {
        let waits = matches!(self.record.state, TransferState::Connecting | TransferState::Running);
        waits && self.record.lanes == 0
    }

    /// Resets the retry count if the attempt got further than earlier ones, so that a job survives any number of
    /// failures on a bad link. The number of attempts is still bounded, because each reset needs more data to have
    /// arrived.
    pub(super) fn exempt_if_progressed(&mut self) {
        let bytes = self.counted.bytes_done;
        if self.made_progress() {
            self.reset_blocked();
            self.no_space_backoff = Duration::ZERO;
        }
        if bytes > self.reached {
            self.reached = bytes;
            self.exempt_attempts = self.record.attempt;
        }
    }

    /// Whether the attempt made progress. After a full disk, data that had already arrived does not count.
    pub(super) fn made_progress(&self) -> bool {
        let already_received = if self.no_space_backoff.is_zero() { 0 } else { self.reached };
        self.counted.bytes_done > already_received
    }

    /// Marks the job as interrupted, and backs off until `until`.
    pub(super) fn pause_until(&mut self, until: Duration, reason: &Cause) {
        self.record.state = TransferState::Interrupted;
        self.record.causes = vec![reason.clone()];
        self.record.lanes = 0;
        self.phase = Phase::Backoff(until);
    }

    pub(super) fn begin_attempt(&mut self, instance: u64) {
        let record = &mut self.record;
        record.attempt = record.attempt.saturating_add(1);
        record.instance = instance;
        record.state = TransferState::Queued;
        (self.before, self.counted) = (record.counts, ipc::Counts::NOTHING);
        self.is_proven = false;
        self.is_halted = false;
        self.held_by = None;
        self.rate = RateMeter::new(RATE_WINDOW);
        self.phase = Phase::Storing;
    }

    /// Starts a cleanup attempt, which is cancelled before it sends any data.
    pub(super) fn begin_cleanup(&mut self, instance: u64) {
        self.begin_attempt(instance);
        self.record.is_paused = false;
        self.record.causes.clear();
        self.is_clearing = true;
        self.passes = dwcp_job_adapter::Passes::default();
    }
}

/// The message for a job that was paused while its dataplane is unreachable.
const PAUSE_PENDING: &str = "no connection to the dataplane: the pause takes effect when it is back";
const RATE_WINDOW: Duration = Duration::from_secs(4);
