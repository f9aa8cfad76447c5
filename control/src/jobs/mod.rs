//! The table of unfinished jobs: a sans-io state machine driven by requests, dataplane events, completed writes and
//! time. The app calls it under one lock and performs its effects.
//!
//! ```text
//! created ─► (durable) ─► Waiting ─► Storing the attempt ─► Submitted ──Finished──► Ending ─► (durable) ─► Forget
//!                            ▲                                  │ Interrupted, or the dataplane restarted
//!                            └────────── Backoff ◄──────────────┘
//! ```
//!
//! A waiting job starts when the circuit breakers of the node and the peer allow it ([`gate`]). [`attempts`] handles
//! retries, [`room`] a full disk at the receiver, [`places`] the queue for slots, [`durable`] persistence, and
//! [`orders`] cancel, pause and resume.
mod active_job;
mod breakers;
mod changed_root;
mod encode;
mod no_space;
mod operations;
mod persist;
mod priority;
mod progress;
mod rate;
mod reconcile;
mod record;
mod request_errors;
mod retry;
mod slots;
mod timestamps;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use dwcp_api::TransferState;
use dwcp_policy::RetryPolicy;
use tokio::sync::{oneshot, watch};

use active_job::{ActiveJob, Phase};
pub(crate) use breakers::{BreakerStats, Gate};
pub(crate) use encode::{
    fits_the_ring, join_filters, join_paths, join_safeguards, transfer_options, tree_options,
};
pub(crate) use operations::CommandResult;
pub(crate) use persist::{AfterCommit, Effect};
pub(crate) use progress::api_counts;
pub(crate) use rate::RateMeter;
pub(crate) use reconcile::{AttachedDataplane, clean};
pub(crate) use record::{JobRecord, JobRequest, Pace};
pub(crate) use retry::Ends;

/// The current time on the monotonic clock and the wall clock.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Now {
    /// Since control started.
    pub(crate) uptime: Duration,
    /// Since the Unix epoch.
    pub(crate) unix_ms: u64,
}

/// All unfinished jobs.
pub(crate) struct Jobs {
    live: BTreeMap<u64, ActiveJob>,
    /// Zero until the store has been read.
    next_id: u64,
    dataplane: Option<AttachedDataplane>,
    effects: VecDeque<Effect>,
    retry: RetryPolicy,
    tokens: u64,
    /// The last known wall-clock time, in seconds since the Unix epoch.
    unix_seconds: u64,
    /// The circuit breakers.
    pub(crate) gate: Gate,
    is_draining: bool,
    /// Why no dataplane is attached.
    absence: Option<String>,
    ends: Ends,
    /// Failed jobs whose request was at fault.
    request_errors: u64,
}

impl Jobs {
    /// Creates an empty table, which accepts and starts nothing before [`Self::handle_recovered`].
    pub(crate) fn new(config: &dwcp_config::Config) -> Self {
        let mut gate = Gate::new(breakers::limits(config));
        gate.handle_config(config);
        Self {
            live: BTreeMap::new(),
            next_id: 0,
            dataplane: None,
            effects: VecDeque::new(),
            retry: RetryPolicy::default(),
            tokens: 0,
            unix_seconds: 0,
            gate,
            is_draining: false,
            absence: None,
            ends: Ends::default(),
            request_errors: 0,
        }
    }

    /// Loads the stored jobs. Attempts that were running are reconciled when a dataplane attaches.
    pub(crate) fn handle_recovered(&mut self, recovered: crate::store::Recovered) {
        for mut record in recovered.unfinished {
            let phase = operations::phase_after_restart(&mut record);
            record.lanes = 0;
            let mut job = ActiveJob::new(record, phase);
            // Excused attempts are not stored, and the peer may have been down throughout, so restart the retry count.
            job.excused = job.record.attempt;
            // The dataplane's current share is unknown. No real share has weight zero, so this forces a resend.
            job.sent_share.weight = 0;
            job.is_clearing = phase == Phase::Submitted
                && job.record.is_cancelled
                && job.record.attempt > 1
                && job.record.state == TransferState::Queued;
            self.live.insert(job.record.id, job);
        }
        self.next_id = recovered.next_id;
    }

    /// Whether the stored jobs have been loaded. No job ID may be assigned before that.
    pub(crate) fn is_recovered(&self) -> bool {
        self.next_id > 0
    }

    /// Number of unfinished jobs.
    pub(crate) fn active(&self) -> usize {
        self.live.len()
    }

    /// Number of jobs that a dataplane has or is about to get.
    pub(crate) fn under_way(&self) -> usize {
        self.each_under_way().count()
    }

    /// The IDs and peers of those jobs, oldest first.
    pub(crate) fn each_under_way(&self) -> impl Iterator<Item = (u64, &str)> {
        let has = |live: &ActiveJob| matches!(live.phase, Phase::Storing | Phase::Submitted | Phase::Ending);
        let jobs = self.live.iter().filter(move |(_, live)| has(live));
        jobs.map(|(id, live)| (*id, live.record.request.peer.as_str()))
    }

    /// The counts of finished jobs.
    pub(crate) fn ends(&self) -> Ends {
        self.ends
    }

    /// How many jobs failed only because of an error in the request.
    pub(crate) fn request_errors(&self) -> u64 {
        self.request_errors
    }

    /// Whether the node is draining, and so starts no jobs.
    pub(crate) fn is_draining(&self) -> bool {
        self.is_draining
    }

    /// Starts or ends a drain. Ending it starts the waiting jobs.
    pub(crate) fn set_draining(&mut self, is_draining: bool, now: Now) {
        self.is_draining = is_draining;
        self.submit_waiting(now);
    }

    /// The unfinished job with this idempotency key.
    pub(crate) fn find_key(&self, key: &str) -> Option<JobRecord> {
        let has = |live: &&ActiveJob| live.record.key.as_deref() == Some(key);
        self.live.values().find(has).map(|live| live.record.clone())
    }

    /// Number of unfinished jobs with a failed write.
    pub(crate) fn unstored(&self) -> usize {
        self.live.values().filter(|live| !live.unstored.is_empty()).count()
    }

    /// The next write for the app to perform.
    pub(crate) fn poll_effect(&mut self) -> Option<Effect> {
        self.effects.pop_front()
    }

    /// One unfinished job.
    pub(crate) fn show(&self, id: u64) -> Option<(JobRecord, Pace)> {
        self.live.get(&id).filter(|live| live.phase != Phase::Creating).map(|live| self.show_live(live))
    }

    /// Unfinished jobs, newest first.
    pub(crate) fn list(&self) -> impl Iterator<Item = (JobRecord, Pace)> {
        let shown = self.live.values().rev().filter(|live| live.phase != Phase::Creating);
        shown.map(move |live| self.show_live(live))
    }

    /// Adds the reason to a job that is waiting because there is no dataplane.
    fn show_live(&self, live: &ActiveJob) -> (JobRecord, Pace) {
        let (mut record, pace) = live.show();
        if let (Phase::Waiting, Some(absence)) = (live.phase, &self.absence) {
            let more = record.error.map_or_else(String::new, |error| format!("; {error}"));
            record.error = Some(format!("waiting for the dataplane: {absence}{more}"));
        }
        (record, pace)
    }

    /// A channel that signals each change of the job, and closes once its final state is durable.
    pub(crate) fn watch(&self, id: u64) -> Option<watch::Receiver<()>> {
        self.live.get(&id).map(|live| live.changed.subscribe())
    }

    /// Creates a job from a validated request. The returned channel reports whether it was stored.
    pub(crate) fn create(
        &mut self,
        request: Arc<JobRequest>,
        key: Option<String>,
        now: Now,
    ) -> (u64, oneshot::Receiver<bool>) {
        let id = self.next_id;
        self.next_id += 1;
        let mut record = JobRecord::new(id, request, now.unix_ms);
        record.key = key;
        let starts = self.would_start(&record.request.peer, now) && !self.queue(now).outranks(&record);
        if let Some(dataplane) = self.dataplane.as_ref().filter(|_| starts) {
            // One write makes the job and its first attempt durable.
            (record.attempt, record.instance) = (1, dataplane.instance);
        }
        let (done, stored) = oneshot::channel();
        self.live.insert(id, ActiveJob::new(record, Phase::Creating));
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
        self.submit_waiting(now);
        self.gate.log_changes(now);
        self.catch_up();
        let unstored: Vec<(u64, Vec<AfterCommit>)> =
            self.live.iter_mut().map(|(id, live)| (*id, std::mem::take(&mut live.unstored))).collect();
        for (id, all) in unstored {
            all.into_iter().for_each(|then| self.store(id, then));
        }
    }

    fn set_phase(&mut self, id: u64, phase: Phase) {
        if let Some(live) = self.live.get_mut(&id) {
            live.phase = phase;
            live.changed.send_replace(());
        }
    }
}

#[cfg(test)]
mod tests;
