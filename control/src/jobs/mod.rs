//! The table of unfinished jobs: a sans-io state machine driven by requests, dataplane events, completed writes and
//! time. The app calls it under one lock and performs its effects.
//!
//! ```text
//! created ─► (durable) ─► Waiting ─► Storing the attempt ─► Submitted ──Finished──► Ending ─► (durable) ─► Forget
//!                            ▲                                  │ Interrupted, or the dataplane restarted
//!                            └────────── Backoff ◄──────────────┘
//! ```
//!
//! A waiting job starts when the circuit breakers of the node and the peer allow it ([`breakers`]). [`retry`] handles
//! retries, [`no_space`] a full disk at the receiver, [`slots`] the queue for slots, [`persist`] persistence, and
//! [`operations`] cancel, pause and resume.
mod active_job;
mod breakers;
mod changed_root;
mod deadline;
mod eta;
mod lease;
mod no_space;
mod operations;
mod outdated_peer;
mod peer_identity;
mod persist;
mod pinning;
mod priority;
mod progress;
mod reconcile;
mod record;
mod request_errors;
mod retry;
mod slots;
mod timestamps;
mod troubles;
mod waits;
mod wire_bytes;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use dwcp_api::TransferState;
use dwcp_outcome::{Cause, CauseKind};
use dwcp_resilience::{Admission, Refusal, RetryPolicy};
use tokio::sync::{oneshot, watch};

use active_job::{ActiveJob, Phase};
pub(crate) use breakers::{BreakerStats, CircuitBreakers};
pub(crate) use deadline::{Outgoing, Outlook};
pub(crate) use dwcp_job_adapter::encode::{join_filters, join_paths, join_safeguards};
pub(crate) use dwcp_job_adapter::progress::api_counts;
pub(crate) use dwcp_job_adapter::{Deadline, JobOptions, JobRequest, RateMeter, SyncRecord};
pub(crate) use eta::{Completion, RunningJob};
pub(crate) use lease::{Fetching, LEASE, RENEWAL, leased_rate, wire_bytes};
pub(crate) use operations::CommandResult;
use peer_identity::PeerIdentities;
pub(crate) use peer_identity::peer_change;
pub(crate) use persist::{AfterCommit, Effect};
pub(crate) use pinning::PinnedAt;
pub(crate) use priority::priority_class;
pub(crate) use reconcile::AttachedDataplane;
pub(crate) use record::{JobRecord, LiveStats, summary};
pub(crate) use retry::FinishedCounts;
pub(crate) use wire_bytes::{SampledSource, WireBytes};

use crate::util::Now;
use crate::work::Tally;

/// The jobs that were loaded when the store was opened.
#[derive(Debug, Default)]
pub(crate) struct RecoveredJobs {
    pub(crate) unfinished: Vec<JobRecord>,
    /// The first unused job ID.
    pub(crate) next_id: u64,
}

/// All unfinished jobs.
pub(crate) struct Jobs {
    active: BTreeMap<u64, ActiveJob>,
    /// Zero until the store has been read.
    next_id: u64,
    dataplane: Option<AttachedDataplane>,
    effects: VecDeque<Effect>,
    retry: RetryPolicy,
    tokens: u64,
    /// The last known wall-clock time, in seconds since the Unix epoch.
    unix_seconds: u64,
    /// The circuit breakers.
    pub(crate) breakers: CircuitBreakers,
    pub(crate) peers: PeerIdentities,
    outdated_peers: outdated_peer::OutdatedPeers,
    is_drain_requested: bool,
    /// Why no dataplane is attached.
    unavailable_reason: Option<String>,
    finished: FinishedCounts,
    /// Failed jobs whose request was at fault.
    request_errors: u64,
    failed: Tally,
    /// The successes that the predictor has not seen yet.
    completions: Vec<Completion>,
    deadlines: dwcp_api::DeadlineCounts,
}

impl Jobs {
    /// Creates an empty table, which accepts and starts nothing before [`Self::handle_recovered`].
    pub(crate) fn new(config: &dwcp_config::Config) -> Self {
        let mut breakers = CircuitBreakers::new(breakers::limits(config));
        breakers.handle_config(config);
        Self {
            active: BTreeMap::new(),
            next_id: 0,
            dataplane: None,
            effects: VecDeque::new(),
            retry: RetryPolicy::default(),
            tokens: 0,
            unix_seconds: 0,
            breakers,
            peers: PeerIdentities::of(config),
            outdated_peers: outdated_peer::OutdatedPeers::default(),
            is_drain_requested: false,
            unavailable_reason: None,
            finished: FinishedCounts::default(),
            request_errors: 0,
            failed: Tally::default(),
            completions: Vec::new(),
            deadlines: dwcp_api::DeadlineCounts::default(),
        }
    }

    /// Loads the stored jobs. Attempts that were running are reconciled when a dataplane attaches.
    pub(crate) fn handle_recovered(&mut self, recovered: RecoveredJobs) {
        for mut record in recovered.unfinished {
            let phase = operations::phase_after_restart(&mut record);
            record.lanes = 0;
            let mut job = ActiveJob::new(record, phase);
            // The count of attempts that are exempt from the retry limit is not stored, and the peer may have been down
            // for all of them. Restart the retry count.
            job.exempt_attempts = job.record.attempt;
            // The dataplane's current share is unknown. No real share has weight zero, so this forces a resend.
            job.sent_share.weight = 0;
            job.is_clearing = phase == Phase::Submitted
                && job.record.is_cancelled
                && job.record.attempt > 1
                && job.record.state == TransferState::Queued;
            self.active.insert(job.record.id, job);
        }
        self.next_id = recovered.next_id;
        self.bind_to_peers();
    }

    /// Whether the stored jobs have been loaded. No job ID may be assigned before that.
    pub(crate) fn is_recovered(&self) -> bool {
        self.next_id > 0
    }

    /// Number of unfinished jobs.
    pub(crate) fn active(&self) -> usize {
        self.active.len()
    }

    /// Number of jobs that a dataplane has or is about to get.
    pub(crate) fn in_progress(&self) -> usize {
        self.each_in_progress().count()
    }

    /// The peers of the unfinished jobs.
    pub(crate) fn active_peers(&self) -> std::collections::BTreeSet<&str> {
        self.active.values().map(|job| job.record.request.peer.as_str()).collect()
    }

    /// The IDs and peers of the jobs that a dataplane has or is about to get, oldest first.
    pub(crate) fn each_in_progress(&self) -> impl Iterator<Item = (u64, &str)> {
        let has = |job: &ActiveJob| matches!(job.phase, Phase::Storing | Phase::Submitted | Phase::Ending);
        let jobs = self.active.iter().filter(move |(_, job)| has(job));
        jobs.map(|(id, job)| (*id, job.record.request.peer.as_str()))
    }

    /// The counts of finished jobs.
    pub(crate) fn finished(&self) -> FinishedCounts {
        self.finished
    }

    /// How many jobs failed only because of an error in the request.
    pub(crate) fn request_errors(&self) -> u64 {
        self.request_errors
    }

    /// Whether the node is draining, at an operator's request or for a stop, and so accepts no jobs.
    pub(crate) fn is_draining(&self) -> bool {
        self.is_drain_requested || self.is_stopping()
    }

    /// Whether an operator has requested a drain, during which no job starts.
    pub(crate) fn is_drain_requested(&self) -> bool {
        self.is_drain_requested
    }

    /// Drains the node for as long as the current dataplane is attached, so that the next one starts in service.
    pub(crate) fn begin_stop(&mut self) {
        if let Some(dataplane) = &mut self.dataplane {
            dataplane.is_stopping = true;
        }
    }

    /// Whether the node drains for a stop.
    pub(crate) fn is_stopping(&self) -> bool {
        self.dataplane.as_ref().is_some_and(|dataplane| dataplane.is_stopping)
    }

    /// The IDs and peers of the streams that can still finish, oldest first.
    pub(crate) fn live_streams(&self) -> impl Iterator<Item = (u64, &str)> {
        let is_live = |job: &&ActiveJob| match job.phase {
            Phase::Submitted => true,
            // The store may not recover from a failed write.
            Phase::Creating | Phase::Storing | Phase::Ending => job.unstored.is_empty(),
            Phase::Waiting | Phase::Backoff(_) => !self.is_drain_requested,
            Phase::Paused => false,
        };
        let streams = self.active.values().filter(|job| job.record.request.is_stream());
        streams.filter(is_live).map(|job| (job.record.id, job.record.request.peer.as_str()))
    }

    /// Starts or ends an operator's drain. Ending it starts the waiting jobs.
    pub(crate) fn set_draining(&mut self, is_draining: bool, now: Now) {
        self.is_drain_requested = is_draining;
        self.submit_waiting(now);
    }

    /// The unfinished job with this idempotency key.
    pub(crate) fn find_key(&self, key: &str) -> Option<JobRecord> {
        let has = |job: &&ActiveJob| job.record.key.as_deref() == Some(key);
        self.active.values().find(has).map(|job| job.record.clone())
    }

    /// Number of unfinished jobs with a failed write.
    pub(crate) fn unstored(&self) -> usize {
        self.active.values().filter(|job| !job.unstored.is_empty()).count()
    }

    /// The next write for the node to perform.
    pub(crate) fn poll_effect(&mut self) -> Option<Effect> {
        self.effects.pop_front()
    }

    /// One unfinished job.
    pub(crate) fn show(&self, id: u64) -> Option<(JobRecord, LiveStats)> {
        self.active.get(&id).filter(|job| job.phase != Phase::Creating).map(|job| self.describe(job))
    }

    /// Unfinished jobs, newest first.
    pub(crate) fn list(&self) -> impl Iterator<Item = (JobRecord, LiveStats)> {
        let document = self.active.values().rev().filter(|job| job.phase != Phase::Creating);
        document.map(move |job| self.describe(job))
    }

    /// Adds the reason to a job that is waiting because there is no dataplane.
    fn describe(&self, job: &ActiveJob) -> (JobRecord, LiveStats) {
        let (mut record, live) = job.show();
        if let (Phase::Waiting, Some(unavailable_reason)) = (job.phase, &self.unavailable_reason) {
            let more = record.error().map_or_else(String::new, |error| format!("; {error}"));
            let reason = format!("waiting for the dataplane: {unavailable_reason}{more}");
            record.causes = vec![Cause::new(CauseKind::NoDataplane, reason)];
        }
        (record, live)
    }

    /// A channel that signals each change of the job, and closes once its final state is durable.
    pub(crate) fn watch(&self, id: u64) -> Option<watch::Receiver<()>> {
        self.active.get(&id).map(|job| job.changed.subscribe())
    }

    /// Whether the node accepts a new job now.
    pub(crate) fn admit(&self, is_enabled: bool) -> Result<(), Refusal> {
        Admission { active_max: JOBS_ACTIVE_MAX }.admit(is_enabled, self.is_draining(), self.active())
    }

    /// Creates a job from a validated request. The returned channel reports whether it was stored.
    pub(crate) fn create(
        &mut self,
        request: Arc<JobRequest>,
        key: Option<String>,
        pinned_at: PinnedAt,
        now: Now,
    ) -> (u64, oneshot::Receiver<bool>) {
        let id = self.next_id;
        self.next_id += 1;
        let mut record = JobRecord::new(id, request, now.unix_ms);
        record.key = key;
        record.peer_identity = self.peers.get(&record.request.peer);
        record.pinned_at = pinned_at;
        let starts = self.would_start(&record.request.peer, now) && !self.queue(now).outranks(&record);
        if starts && let Some(dataplane) = self.dataplane.as_ref() {
            // One write makes the job and its first attempt durable.
            (record.attempt, record.instance) = (1, dataplane.instance);
        }
        let (done, stored) = oneshot::channel();
        self.active.insert(id, ActiveJob::new(record, Phase::Creating));
        self.store(id, AfterCommit::Created(done));
        (id, stored)
    }

    /// Runs once a second, to start due retries and to repeat failed writes.
    pub(crate) fn handle_tick(&mut self, now: Now) {
        self.unix_seconds = now.unix_ms / 1000;
        self.send_limits();
        for id in self.due(now) {
            self.set_phase(id, Phase::Waiting);
        }
        self.time_out_blocked(now);
        self.count_overdue(now);
        self.submit_waiting(now);
        self.breakers.log_changes(now);
        self.catch_up();
        self.store_deferred();
        let unstored: Vec<(u64, Vec<AfterCommit>)> =
            self.active.iter_mut().map(|(id, job)| (*id, std::mem::take(&mut job.unstored))).collect();
        for (id, all) in unstored {
            all.into_iter().for_each(|then| self.store(id, then));
        }
    }

    fn set_phase(&mut self, id: u64, phase: Phase) {
        if let Some(job) = self.active.get_mut(&id) {
            job.phase = phase;
            job.changed.send_replace(());
        }
    }
}

/// The start of the idempotency key of each job of a stored watch. A client's key cannot contain a colon.
pub(crate) const WATCH_KEY_PREFIX: &str = "watch:";
/// The same for the runs of schedules.
pub(crate) const SCHEDULE_KEY_PREFIX: &str = "schedule:";
/// The limit of unfinished jobs.
pub(crate) const JOBS_ACTIVE_MAX: usize = 1000;

#[cfg(test)]
mod tests;
