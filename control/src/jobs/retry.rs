//! Job attempts: starting them, retrying after an interruption, and ending the job.
use std::time::Duration;

use dwcp_api::{Priority, TransferState};
use dwcp_outcome::{Cause, CauseKind};

use dwcp_resilience::RetryDecision;

use super::Jobs;
use super::active_job::Phase;
use super::breakers::PeerSignal;
use super::persist::AfterCommit;
use super::slots::FullSide;
use crate::util::Now;

/// How an interrupted job backs off before its next attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Backoff {
    /// No backoff, because the cause is already gone.
    None,
    /// Back off according to the retry policy.
    Policy,
    /// The local dataplane refused the attempt, which is not held against the peer.
    LocalRefusal,
    /// The peer is draining or has no free slot. This does not count as a failure.
    Peer,
}

impl Backoff {
    /// Which side refused the attempt before it started.
    fn refused_by(self) -> Option<FullSide> {
        match self {
            Self::None | Self::Policy => None,
            Self::LocalRefusal => Some(FullSide::Worker),
            Self::Peer => Some(FullSide::Peer),
        }
    }
}

impl Jobs {
    /// Starts the next attempt of every waiting job that may run, if a dataplane is attached.
    pub(super) fn submit_waiting(&mut self, now: Now) {
        self.end_for_replaced_peers(now);
        let Some(home) = &self.dataplane else { return };
        let instance = home.instance;
        for id in self.take_permitted(now) {
            let Some(job) = self.active.get_mut(&id) else { continue };
            let was_tried = job.record.attempt > 0;
            job.begin_attempt(instance);
            if was_tried {
                // A previous control may have stored the last attempt's result and died before it sent `Forget`.
                self.command_forget(id);
            }
            self.store(id, AfterCommit::Submit);
        }
    }

    /// Submits a durable attempt to the dataplane. If the dataplane instance for which it was stored is gone, the job
    /// is retried on the next instance, as soon as one is attached.
    pub(super) fn submit_attempt(&mut self, id: u64, now: Now) {
        // The configuration may have changed during the write.
        if let Some(change) = self.peer_change(id) {
            return self.end_for_replaced_peer(id, change, now);
        }
        let Some(job) = self.active.get_mut(&id) else { return };
        job.started_at = now.uptime;
        let instance = job.record.instance;
        self.set_phase(id, Phase::Submitted);
        if self.dataplane.as_ref().is_some_and(|home| home.instance != instance) {
            return self.interrupt(id, &dataplane_restarted(), Backoff::None, now);
        }
        self.command_start(id);
        if self.active.get(&id).is_some_and(|job| job.record.is_cancelled) {
            self.command_cancel(id);
        }
        self.halt(id);
    }

    /// Handles an interrupted attempt: schedules a retry, or fails the job.
    pub(super) fn interrupt(&mut self, id: u64, reason: &Cause, backoff: Backoff, now: Now) {
        if self.stop_unless_retryable(id, reason, backoff, now) {
            return;
        }
        let Some(job) = self.active.get_mut(&id) else { return };
        let attempt = job.record.attempt;
        job.no_space_backoff = Duration::ZERO;
        job.is_root_changed = false;
        job.exempt_if_progressed();
        if backoff == Backoff::Peer {
            job.exempt_attempts = attempt;
            job.held_since.get_or_insert(now.uptime);
        } else if backoff == Backoff::LocalRefusal {
            // The local worker had no free slot. That may last, and does not count against the job.
            job.exempt_attempts = attempt;
            job.reset_blocked();
        }
        if backoff == Backoff::Policy {
            self.handle_peer_signal(id, PeerSignal::Interrupted, now);
            if self.is_blocked_by_breaker(id, now)
                && let Some(job) = self.active.get_mut(&id)
            {
                // The peer is failing, not the job, so the job waits for it.
                job.exempt_attempts = job.exempt_attempts.saturating_add(1).min(attempt);
                job.held_since.get_or_insert(now.uptime);
            }
        }
        let Some(job) = self.active.get(&id) else { return };
        let slot_pause = match job.record.request.options.priority {
            Priority::High => slot_backoff(attempt).min(URGENT_PAUSE),
            Priority::Normal | Priority::Low => slot_backoff(attempt),
        };
        let counted = attempt.saturating_sub(job.exempt_attempts).max(1);
        match self.retry.decide(counted, now.uptime) {
            RetryDecision::GiveUp => {
                let cause =
                    reason.clone().prefixed(&format!("gave up after {attempt} attempts; last error: "));
                self.end(id, TransferState::Failed, vec![cause], now);
            }
            RetryDecision::At(until) => {
                let until = match backoff {
                    Backoff::None => now.uptime,
                    Backoff::Policy => until,
                    Backoff::LocalRefusal => now.uptime.saturating_add(slot_pause),
                    // The peer may only be short of slots for a moment.
                    Backoff::Peer => now.uptime.saturating_add(slot_pause.min(POSTPONED_PAUSE)),
                };
                self.pause_until(id, until, backoff, reason, now);
            }
        }
    }

    /// Handles the cases without an automatic retry: the job is cancelled or paused, or is a stream that cannot be read
    /// again. Returns whether one applied.
    pub(super) fn stop_unless_retryable(
        &mut self,
        id: u64,
        reason: &Cause,
        backoff: Backoff,
        now: Now,
    ) -> bool {
        let Some(job) = self.active.get_mut(&id) else { return true };
        // Only the dataplane instance that read an outgoing stream has its data.
        let is_data_buffered = job.record.request.is_outgoing_stream() && backoff != Backoff::None;
        if job.record.is_cancelled {
            // No dataplane has the attempt, so the breakers must not count it as in flight.
            job.phase = Phase::Waiting;
            if !job.is_clearing && self.begin_cleanup(id, now) {
                self.store(id, AfterCommit::Submit);
            } else {
                self.end(id, TransferState::Cancelled, Vec::new(), now);
            }
        } else if job.record.is_paused || job.is_halted {
            self.handle_halted(id);
        } else if job.record.request.is_stream() && !is_data_buffered && backoff != Backoff::LocalRefusal {
            let cause = reason
                .clone()
                .suffixed("; a stream can be read only once: start it again from its beginning");
            self.end(id, TransferState::Failed, vec![cause], now);
        } else {
            return false;
        }
        true
    }

    fn pause_until(&mut self, id: u64, until: Duration, backoff: Backoff, reason: &Cause, now: Now) {
        let Some(job) = self.active.get_mut(&id) else { return };
        job.pause_until(until, reason);
        let attempt = job.record.attempt;
        let pause_ms = until.saturating_sub(now.uptime).as_millis() as u64;
        let refused_before = std::mem::replace(&mut job.refused_by, backoff.refused_by());
        if job.refused_by.is_none() {
            tracing::warn!(
                component = "jobs",
                job = id,
                attempt,
                pause_ms,
                %reason,
                "transfer interrupted, retrying"
            );
        } else if refused_before.is_none() {
            tracing::info!(component = "jobs", job = id, %reason, "transfer is waiting for a free slot");
        } else {
            // Hundreds of jobs may be waiting, and each retries repeatedly.
            tracing::debug!(
                component = "jobs",
                job = id,
                attempt,
                %reason,
                "transfer is still waiting for a free slot"
            );
        }
        self.store(id, AfterCommit::Forget);
    }

    pub(super) fn end(&mut self, id: u64, state: TransferState, causes: Vec<Cause>, now: Now) {
        let Some(job) = self.active.get_mut(&id) else { return };
        job.record_end(now);
        job.phase = Phase::Ending;
        let record = &mut job.record;
        record.state = state;
        record.causes = causes;
        if !record.request.options.is_dry_run() {
            self.finished.count(state);
            let blames_request = record.blames_request();
            self.request_errors += u64::from(has_failed(state) && blames_request);
            if has_failed(state)
                && let Some(cause) = record.failure()
                && !record.is_retried_by_watch(&cause)
            {
                self.failed.add(record.trouble(&cause).at(now.unix_ms));
            }
        }
        let (peer, bytes) = (record.request.peer.as_str(), record.counts.bytes_done);
        let error = record.error();
        let state = state.name();
        if has_failed(record.state) {
            tracing::warn!(component = "jobs", job = id, state, peer, bytes, error, "transfer ended");
        } else {
            tracing::info!(component = "jobs", job = id, state, peer, bytes, error, "transfer ended");
        }
        self.store(id, AfterCommit::End);
    }
}

/// Transfers that ended since control started. Control counts them because only it knows which attempt was the last.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct FinishedCounts {
    /// Successful or not. Cancelled transfers and dry runs are not counted.
    pub(crate) all: u64,
    /// Failed completely or partially.
    pub(crate) failed: u64,
}

impl FinishedCounts {
    fn count(&mut self, state: TransferState) {
        let has_failed = has_failed(state);
        self.all += u64::from(has_failed || state == TransferState::Done);
        self.failed += u64::from(has_failed);
    }
}

/// Whether the job failed completely or partially.
fn has_failed(state: TransferState) -> bool {
    matches!(state, TransferState::Partial | TransferState::Failed)
}

/// The error of an attempt that belonged to a previous dataplane instance.
pub(super) fn dataplane_restarted() -> Cause {
    Cause::new(CauseKind::Interrupted, "the dataplane restarted")
}

/// The backoff after a refusal for lack of slots. It grows so that many waiting jobs do not all retry every second.
fn slot_backoff(attempt: u32) -> Duration {
    Duration::from_secs(1 << attempt.saturating_sub(1).min(4))
}

/// The longest backoff of a high-priority job that was refused a slot.
const URGENT_PAUSE: Duration = Duration::from_secs(4);
/// The longest backoff after a refusal by the peer.
const POSTPONED_PAUSE: Duration = Duration::from_secs(15);
