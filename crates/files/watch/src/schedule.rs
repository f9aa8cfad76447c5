//! The sans-io core: debounces changes, groups them into batches, retries the batches that fail, and decides when to
//! compare everything. One batch is in flight at a time. Failed changes wait apart from new ones, so that one unreadable
//! file delays no other.
//!
//! A full comparison trusts sizes and times, so it never replaces a listed change.
use std::collections::VecDeque;
use std::time::Duration;

use dwcp_abi::ipc::{BatchKind, BatchOutcome};

use crate::change_set::{Change, ChangeSet};

/// The changes that have not arrived yet. All times are measured from one arbitrary start.
#[derive(Debug)]
pub(crate) struct Schedule {
    deletes: bool,
    fresh: ChangeSet,
    /// When the oldest and the newest fresh change happened.
    first_change_at: Duration,
    last_change_at: Duration,
    /// The earliest start of the next batch of fresh changes.
    next_fresh_at: Duration,
    /// When the fresh changes were last moved into batches; `None` if `fresh` has older changes.
    fresh_taken_at: Option<Duration>,
    failed: ChangeSet,
    /// Some paths of `failed` are from a transfer that failed as a whole.
    has_unsent_paths: bool,
    /// Some entries of a full comparison have failed, so the next retry compares everything.
    retries_comparison: bool,
    retry_at: Duration,
    /// The retries that have failed since nothing waited for a retry.
    failed_retries: u32,
    /// The last transfers that all failed as a whole.
    consecutive_failures: u32,
    paused_until: Duration,
    /// The cause of a full comparison that must precede all other batches.
    required: Option<Cause>,
    required_at: Duration,
    /// Zero disables periodic comparisons.
    rescan_interval: Duration,
    rescan_at: Option<Duration>,
    ready: VecDeque<Batch>,
    /// The times of the last [`BURST_REMOVALS`] removals.
    removals: VecDeque<Duration>,
    /// When the current burst of removals began.
    burst_began_at: Duration,
}

/// The changes of one transfer.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Batch {
    pub(crate) kind: BatchKind,
    pub(crate) cause: Cause,
    pub(crate) paths: Vec<(Vec<u8>, Change)>,
    /// Unchanged paths that must be in the same transfer; see [`crate::case_variants`].
    pub(crate) case_variants: Vec<Vec<u8>>,
    created_at: Duration,
}

/// Why a batch is sent. If a full comparison has several causes, the greatest applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Cause {
    Fresh,
    Retry,
    Periodic,
    /// The watch is new, or the receiver has reported that the destination has changed.
    UnknownDestination,
    /// Events were lost or dropped.
    MissedEvents,
}

impl Schedule {
    /// `bytes_max` bounds the memory of the fresh changes, and that of the failed ones.
    pub(crate) fn new(deletes: bool, bytes_max: usize, rescan_interval: Duration) -> Self {
        Self {
            deletes,
            fresh: ChangeSet::new(bytes_max),
            first_change_at: Duration::ZERO,
            last_change_at: Duration::ZERO,
            next_fresh_at: Duration::ZERO,
            fresh_taken_at: None,
            failed: ChangeSet::new(bytes_max),
            has_unsent_paths: false,
            retries_comparison: false,
            retry_at: Duration::ZERO,
            failed_retries: 0,
            consecutive_failures: 0,
            paused_until: Duration::ZERO,
            required: None,
            required_at: Duration::ZERO,
            rescan_interval,
            rescan_at: None,
            ready: VecDeque::new(),
            removals: VecDeque::new(),
            burst_began_at: Duration::ZERO,
        }
    }

    pub(crate) fn handle_change(&mut self, now: Duration, path: &[u8], change: Change) {
        // A temporary file that comes and goes between two batches is no sign that the source is being removed.
        if self.deletes && change == Change::Removed && self.fresh.change_of(path) != Some(Change::Contents) {
            self.count_removal(now);
        }
        // A change near a failed path, such as chmod(2), may have removed the cause of the failure.
        if change != Change::Contents && self.failed.overlaps(path) {
            self.retry_at = self.retry_at.min(now + INTERVAL_MIN);
        }
        if self.fresh.is_empty() {
            self.first_change_at = now;
        }
        self.last_change_at = now;
        if self.fresh.insert(path, change).is_err() {
            self.require_comparison(now, Cause::MissedEvents);
        }
    }

    /// Adds a file that may have been written at some earlier time.
    pub(crate) fn handle_possible_change(&mut self, now: Duration, path: &[u8]) {
        self.fresh_taken_at = None;
        self.handle_change(now, path, Change::Contents);
    }

    /// Whether the files that a recheck finds can be added without the risk of an overflow.
    pub(crate) fn accepts_possible_changes(&self) -> bool {
        !self.fresh.is_half_full()
    }

    /// Holds all other batches back until everything has been compared.
    pub(crate) fn require_comparison(&mut self, now: Duration, cause: Cause) {
        if self.required.is_none() {
            self.required_at = (now + QUIET).max(self.next_fresh_at);
        }
        self.required = self.required.max(Some(cause));
    }

    /// Returns true once when the periodic comparison is due. The caller then requires it.
    pub(crate) fn poll_rescan(&mut self, now: Duration) -> bool {
        self.rescan_at.take_if(|rescan_at| *rescan_at <= now).is_some()
    }

    /// When to call [`Self::poll_batch`] next; `None` if there is nothing to send.
    pub(crate) fn poll_timeout(&self) -> Option<Duration> {
        if self.required.is_some() {
            return Some(self.required_due_at());
        }
        let ready_at = self.ready.front().map(|_| Duration::ZERO);
        let due = [ready_at, self.retry_due_at(), self.fresh_due_at()].into_iter().flatten().min()?;
        Some(due.max(self.paused_until))
    }

    /// The batch that [`Self::poll_batch`] returns at this time, unless a comparison is required.
    pub(crate) fn peek_batch(&mut self, now: Duration) -> Option<&mut Batch> {
        if self.required.is_some() || now < self.paused_until {
            return None;
        }
        let is_due = |at: Option<Duration>| at.is_some_and(|at| at <= now);
        if self.ready.is_empty() && is_due(self.retry_due_at()) {
            self.prepare_retry(now);
        } else if self.ready.is_empty() && is_due(self.fresh_due_at()) {
            self.next_fresh_at = now + INTERVAL_MIN;
            self.fresh_taken_at = Some(now);
            self.prepare(now, Cause::Fresh);
        }
        self.ready.front_mut()
    }

    /// The next batch. The caller passes it to [`Self::handle_outcome`] before it polls again.
    pub(crate) fn poll_batch(&mut self, now: Duration) -> Option<Batch> {
        let is_required_due = self.required_due_at() <= now;
        if let Some(cause) = self.required.take_if(|_| is_required_due) {
            self.next_fresh_at = now + INTERVAL_MIN;
            self.retries_comparison = false;
            return Some(Batch::new(BatchKind::Everything, cause, Vec::new(), now));
        }
        self.peek_batch(now)?;
        self.ready.pop_front()
    }

    pub(crate) fn handle_outcome(&mut self, now: Duration, batch: Batch, outcome: BatchOutcome) {
        let has_run = matches!(outcome, BatchOutcome::Done | BatchOutcome::Partial);
        if !has_run {
            self.consecutive_failures = self.consecutive_failures.saturating_add(1);
            if let Some(excess) = self.consecutive_failures.checked_sub(FAILURES_BEFORE_PAUSE) {
                self.paused_until = now + backoff(INTERVAL_MIN, 2, excess).min(PAUSE_MAX);
            }
        } else if std::mem::take(&mut self.consecutive_failures) > 0 {
            // The peer works again.
            self.retry_at = now;
        }
        if outcome == BatchOutcome::DestinationChanged {
            self.require_comparison(now, Cause::UnknownDestination);
        }
        if batch.kind == BatchKind::Everything && batch.cause != Cause::Retry {
            if !has_run {
                // A batch of paths must not come first, because it would create a destination with only those paths.
                self.require_comparison(now, batch.cause);
                self.required_at = now + INTERVAL_MIN;
                return;
            }
            self.schedule_rescan(now, &batch);
        }
        if outcome != BatchOutcome::Done {
            self.schedule_retry(now, batch, outcome);
        } else if !self.has_retries() {
            self.failed_retries = 0;
        }
    }

    /// Whether failed changes wait for a retry.
    pub(crate) fn has_retries(&self) -> bool {
        self.retries_comparison || !self.failed.is_empty() || self.consecutive_failures > 0
    }

    /// A time before which every change has reached the receiver or was reported as a failed entry. It is valid only
    /// while no batch is in flight.
    pub(crate) fn delivered_until(&self, now: Duration) -> Option<Duration> {
        if self.required.is_some() || self.has_unsent_paths || !self.ready.is_empty() {
            return None;
        }
        if self.fresh.is_empty() { Some(now) } else { self.fresh_taken_at }
    }

    fn schedule_rescan(&mut self, now: Duration, batch: &Batch) {
        // The other comparisons may include a long copy, so their duration does not predict the next one.
        let cost = if batch.cause == Cause::Periodic { now - batch.created_at } else { Duration::ZERO };
        let pause = self.rescan_interval.max((cost * RESCAN_PAUSE_FACTOR).min(RESCAN_PAUSE_MAX));
        self.rescan_at = (!self.rescan_interval.is_zero()).then_some(now + pause);
    }

    fn schedule_retry(&mut self, now: Duration, mut batch: Batch, outcome: BatchOutcome) {
        // A transfer with a failure deletes nothing, so the removals get a transfer of their own.
        if self.deletes && batch.paths.iter().any(|(_, change)| *change == Change::Contents) {
            let removed = batch.paths.extract_if(.., |(_, change)| *change == Change::Removed).collect();
            self.push(Batch::new(BatchKind::Paths, Cause::Fresh, removed, now));
        }
        self.failed_retries = self.failed_retries.saturating_add((batch.cause == Cause::Retry).into());
        let pause = if outcome == BatchOutcome::Partial {
            backoff(PARTIAL_RETRY_MIN, 4, self.failed_retries).min(PARTIAL_RETRY_MAX)
        } else {
            backoff(INTERVAL_MIN, 2, self.failed_retries).min(PAUSE_MAX)
        };
        let is_waiting = self.retry_due_at().is_some();
        self.retry_at = if is_waiting { self.retry_at.min(now + pause) } else { now + pause };
        self.retries_comparison |= batch.kind == BatchKind::Everything;
        self.has_unsent_paths |= outcome != BatchOutcome::Partial && !batch.paths.is_empty();
        if batch.paths.iter().try_for_each(|(path, change)| self.failed.insert(path, *change)).is_ok() {
            return;
        }
        if std::mem::take(&mut self.has_unsent_paths) {
            self.require_comparison(now, Cause::MissedEvents);
        } else {
            // Entries that keep failing must not cause comparisons without a backoff.
            self.retries_comparison = true;
        }
    }

    fn required_due_at(&self) -> Duration {
        self.required_at.max(self.paused_until).max(self.deletions_held_until())
    }

    fn retry_due_at(&self) -> Option<Duration> {
        let is_waiting = self.retries_comparison || !self.failed.is_empty();
        is_waiting.then(|| self.retry_at.max(self.deletions_held_until()))
    }

    fn fresh_due_at(&self) -> Option<Duration> {
        let settled_at = (self.last_change_at + QUIET).min(self.first_change_at + DELAY_MAX);
        (!self.fresh.is_empty()).then(|| settled_at.max(self.next_fresh_at))
    }

    fn prepare_retry(&mut self, now: Duration) {
        if std::mem::take(&mut self.retries_comparison) {
            self.ready.push_back(Batch::new(BatchKind::Everything, Cause::Retry, Vec::new(), now));
        }
        self.has_unsent_paths = false;
        self.prepare(now, Cause::Retry);
    }

    /// Moves the failed or the fresh changes into batches.
    fn prepare(&mut self, now: Duration, cause: Cause) {
        let holds_deletions = now < self.deletions_held_until();
        if !holds_deletions {
            self.burst_began_at = now;
        }
        let set = if cause == Cause::Retry { &mut self.failed } else { &mut self.fresh };
        let sent: &[Change] =
            if holds_deletions { &[Change::Contents] } else { &[Change::Contents, Change::Removed] };
        let paths = set.take(sent);
        let attributes = set.take(&[Change::Attributes]);
        self.push(Batch::new(BatchKind::Paths, cause, paths, now));
        self.push(Batch::new(BatchKind::Attributes, cause, attributes, now));
    }

    fn push(&mut self, batch: Batch) {
        if !batch.paths.is_empty() {
            self.ready.push_back(batch);
        }
    }

    fn count_removal(&mut self, now: Duration) {
        if self.burst_ends_at() <= now {
            self.burst_began_at = now;
        }
        if self.removals.len() == BURST_REMOVALS {
            self.removals.pop_front();
        }
        self.removals.push_back(now);
    }

    fn burst_ends_at(&self) -> Duration {
        let oldest = self.removals.front().filter(|_| self.removals.len() == BURST_REMOVALS);
        oldest.map_or(Duration::ZERO, |oldest| *oldest + BURST_WINDOW)
    }

    /// `rm -r` removes the source itself last. Deletions therefore wait for the end of a burst of removals, when the
    /// watcher can tell whether the source still exists.
    fn deletions_held_until(&self) -> Duration {
        self.burst_ends_at().min(self.burst_began_at + BURST_HOLD_MAX)
    }
}

impl Batch {
    fn new(kind: BatchKind, cause: Cause, paths: Vec<(Vec<u8>, Change)>, now: Duration) -> Self {
        Self { kind, cause, paths, case_variants: Vec::new(), created_at: now }
    }
}

fn backoff(first: Duration, factor: u32, count: u32) -> Duration {
    first.saturating_mul(factor.saturating_pow(count))
}

/// A batch starts after this long without a change.
const QUIET: Duration = Duration::from_millis(200);
/// A batch starts this long after its first change at the latest, even if a file is written continuously.
const DELAY_MAX: Duration = Duration::from_secs(1);
/// Each batch is a record in both nodes' history, so their rate is limited.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
const FAILURES_BEFORE_PAUSE: u32 = 3;
const PAUSE_MAX: Duration = Duration::from_secs(30);
const PARTIAL_RETRY_MIN: Duration = Duration::from_secs(5);
const PARTIAL_RETRY_MAX: Duration = Duration::from_secs(15 * 60);
/// The pause after a periodic comparison is at least this multiple of its duration, up to [`RESCAN_PAUSE_MAX`].
const RESCAN_PAUSE_FACTOR: u32 = 10;
const RESCAN_PAUSE_MAX: Duration = Duration::from_secs(24 * 3600);
/// This many removals within [`BURST_WINDOW`] are a burst.
const BURST_REMOVALS: usize = 20;
const BURST_WINDOW: Duration = Duration::from_secs(1);
const BURST_HOLD_MAX: Duration = Duration::from_secs(5 * 60);

#[cfg(test)]
mod tests;
