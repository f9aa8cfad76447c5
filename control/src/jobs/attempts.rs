//! Attempts of a job: when the next one begins, what follows when one comes to nothing, and the job's end.
use std::time::Duration;

use dwcp_api::{Priority, TransferState};
use dwcp_policy::RetryDecision;

use super::durable::Then;
use super::gate::Sign;
use super::live::Phase;
use super::places::Full;
use super::record::unmarked;
use super::request_errors::is_request_error;
use super::{Jobs, Now};

/// Whether an interrupted job waits before its next attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Pause {
    /// The cause is gone already.
    None,
    /// As the policy says.
    Policy,
    /// The same, and it says nothing about the peer: this node's dataplane did not take it.
    PolicyAlone,
    /// As long as the peer begins no jobs, or has no place for one more, which is nobody's failure.
    Peer,
}

impl Pause {
    /// Who refused the attempt before it began.
    fn refused_by(self) -> Option<Full> {
        match self {
            Self::None | Self::Policy => None,
            Self::PolicyAlone => Some(Full::Worker),
            Self::Peer => Some(Full::Peer),
        }
    }
}

impl Jobs {
    /// Decides the next attempt of every job that waits and may start, where there is a dataplane.
    pub(super) fn submit_waiting(&mut self, now: Now) {
        let Some(home) = &self.home else { return };
        let instance = home.instance;
        for id in self.take_permitted(now) {
            let Some(live) = self.live.get_mut(&id) else { continue };
            let was_tried = live.record.attempt > 0;
            live.begin_attempt(instance);
            if was_tried {
                // The attempt before may have been stored by a control that died before it said so.
                self.command_forget(id);
            }
            self.store(id, Then::Submit);
        }
    }

    /// The attempt is durable: the dataplane may have it. Where that dataplane is gone by now, another one has it anew,
    /// at once or when it attaches.
    pub(super) fn hand_over(&mut self, id: u64, now: Now) {
        let Some(live) = self.live.get_mut(&id) else { return };
        live.begun = now.uptime;
        let instance = live.record.instance;
        self.set_phase(id, Phase::Submitted);
        if self.home.as_ref().is_some_and(|home| home.instance != instance) {
            return self.interrupt(id, STARTED_ANEW, Pause::None, now);
        }
        self.command_start(id);
        if self.live.get(&id).is_some_and(|live| live.record.is_cancelled) {
            self.command_cancel(id);
        }
        self.halt(id);
    }

    /// The attempt came to nothing: another one follows after a pause, or the job has failed.
    pub(super) fn interrupt(&mut self, id: u64, reason: &str, first: Pause, now: Now) {
        if self.is_the_last(id, reason, first, now) {
            return;
        }
        let Some(live) = self.live.get_mut(&id) else { return };
        let attempt = live.record.attempt;
        live.room_pause = Duration::ZERO;
        live.excuse_progress();
        if first == Pause::Peer {
            live.excused = attempt;
            live.held_since.get_or_insert(now.uptime);
        } else if first == Pause::PolicyAlone {
            // Our own worker had no room: that is no failure of the job, and it may last.
            live.excused = attempt;
            live.forget_held();
        }
        if first == Pause::Policy {
            self.handle_sign(id, Sign::Fails, now);
            let is_held_back = self.is_held_back(id, now);
            if let Some(live) = self.live.get_mut(&id).filter(|_| is_held_back) {
                // It is the peer that fails, not the job: the job waits for it.
                live.excused = live.excused.saturating_add(1).min(attempt);
                live.held_since.get_or_insert(now.uptime);
            }
        }
        let Some(live) = self.live.get(&id) else { return };
        let slot_pause = match live.record.request.options.priority {
            Priority::High => place_pause(attempt).min(URGENT_PAUSE),
            Priority::Normal | Priority::Low => place_pause(attempt),
        };
        let counted = attempt.saturating_sub(live.excused).max(1);
        match self.retry.decide(counted, now.uptime) {
            RetryDecision::GiveUp => {
                let text = format!("given up after {attempt} attempts; the last one: {reason}");
                self.end(id, TransferState::Failed, Some(text), now);
            }
            RetryDecision::At(until) => {
                let until = match first {
                    Pause::None => now.uptime,
                    Pause::Policy => until,
                    Pause::PolicyAlone => now.uptime.saturating_add(slot_pause),
                    // It may only have no place for the moment.
                    Pause::Peer => now.uptime.saturating_add(slot_pause.min(POSTPONED_PAUSE)),
                };
                self.pause_until(id, until, (first, reason), now);
            }
        }
    }

    /// Whether no attempt follows this one by itself: the job is cancelled or is to rest, or it is a stream that nobody
    /// can read again. Then that is decided.
    pub(super) fn is_the_last(&mut self, id: u64, reason: &str, first: Pause, now: Now) -> bool {
        let Some(live) = self.live.get_mut(&id) else { return true };
        // No other instance has what a program brought this one.
        let is_kept = live.record.request.is_brought() && first != Pause::None;
        if live.record.is_cancelled {
            // Nobody has it any more: it is no attempt that the breakers wait for.
            live.phase = Phase::Waiting;
            if !live.is_clearing && self.begin_clearing(id, now) {
                self.store(id, Then::Submit);
            } else {
                self.end(id, TransferState::Cancelled, None, now);
            }
        } else if live.record.is_paused || live.is_halted {
            self.rest(id);
        } else if live.record.request.is_stream() && !is_kept && first != Pause::PolicyAlone {
            let text = format!("{reason}; a stream can be read only once: start it again from its beginning");
            self.end(id, TransferState::Failed, Some(text), now);
        } else {
            return false;
        }
        true
    }

    fn pause_until(&mut self, id: u64, until: Duration, (first, reason): (Pause, &str), now: Now) {
        let Some(live) = self.live.get_mut(&id) else { return };
        live.pause_until(until, reason);
        let attempt = live.record.attempt;
        let pause_ms = until.saturating_sub(now.uptime).as_millis() as u64;
        let refused_before = std::mem::replace(&mut live.lacks_place, first.refused_by());
        if live.lacks_place.is_none() {
            tracing::warn!(
                component = "jobs",
                job = id,
                attempt,
                pause_ms,
                reason,
                "transfer interrupted, retrying"
            );
        } else if refused_before.is_none() {
            tracing::info!(component = "jobs", job = id, reason, "transfer waits for a place");
        } else {
            // Hundreds may wait, and each asks again and again.
            tracing::debug!(component = "jobs", job = id, attempt, reason, "transfer is refused a place");
        }
        self.store(id, Then::Forget);
    }

    pub(super) fn end(&mut self, id: u64, state: TransferState, error: Option<String>, now: Now) {
        let Some(live) = self.live.get_mut(&id) else { return };
        live.note_end(now);
        live.phase = Phase::Ending;
        let record = &mut live.record;
        record.state = state;
        record.error = error;
        if !record.request.options.dry_run {
            self.ends.count(state);
            let blames_request = record.error.as_deref().is_some_and(is_request_error);
            self.request_errors += u64::from(has_failed(state) && blames_request);
        }
        let (peer, bytes) = (record.request.peer.as_str(), record.counts.bytes_done);
        let error = record.error.as_deref().map(unmarked);
        let state = state.name();
        if has_failed(record.state) {
            tracing::warn!(component = "jobs", job = id, state, peer, bytes, error, "transfer ended");
        } else {
            tracing::info!(component = "jobs", job = id, state, peer, bytes, error, "transfer ended");
        }
        self.store(id, Then::End);
    }
}

/// Transfers that ended since control started. An interruption is no end, and only control knows which was the last.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Ends {
    /// Successful or not. Cancelled transfers and dry runs are not counted.
    pub(crate) all: u64,
    /// Wholly or in part.
    pub(crate) failed: u64,
}

impl Ends {
    fn count(&mut self, state: TransferState) {
        let has_failed = has_failed(state);
        self.all += u64::from(has_failed || state == TransferState::Done);
        self.failed += u64::from(has_failed);
    }
}

/// Whether a job has ended so that somebody should look, wholly or in part.
fn has_failed(state: TransferState) -> bool {
    matches!(state, TransferState::Partial | TransferState::Failed)
}

/// Why an attempt came to nothing that another instance of the dataplane had, or would have had.
pub(super) const STARTED_ANEW: &str = "the dataplane was started anew";

/// Until a worker that had no place for an attempt is asked again. Many may wait for one: not all of them each second.
fn place_pause(attempt: u32) -> Duration {
    Duration::from_secs(1 << attempt.saturating_sub(1).min(4))
}

/// The longest pause of a high-priority job that was refused a slot.
const URGENT_PAUSE: Duration = Duration::from_secs(4);
/// Most until a peer that begins no jobs is asked again.
const POSTPONED_PAUSE: Duration = Duration::from_secs(15);
