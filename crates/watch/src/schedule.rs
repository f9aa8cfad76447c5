//! The sans-io core: debounces changes, groups them into batches, and retries the batches that fail. One batch is in
//! flight at a time. Failed changes wait apart from new ones, so that one unreadable file delays no other.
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
    failed: ChangeSet,
    retry_at: Duration,
    /// The retries that have failed since `failed` was last empty.
    failed_retries: u32,
    /// The last transfers that all failed as a whole.
    consecutive_failures: u32,
    paused_until: Duration,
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
    pub(crate) paths: Vec<(Vec<u8>, Change)>,
    is_retry: bool,
}

impl Schedule {
    /// `bytes_max` bounds the memory of the fresh changes, and that of the failed ones.
    pub(crate) fn new(deletes: bool, bytes_max: usize) -> Self {
        Self {
            deletes,
            fresh: ChangeSet::new(bytes_max),
            first_change_at: Duration::ZERO,
            last_change_at: Duration::ZERO,
            next_fresh_at: Duration::ZERO,
            failed: ChangeSet::new(bytes_max),
            retry_at: Duration::ZERO,
            failed_retries: 0,
            consecutive_failures: 0,
            paused_until: Duration::ZERO,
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
        if self.fresh.is_empty() {
            self.first_change_at = now;
        }
        self.last_change_at = now;
        self.fresh.insert(path, change);
    }

    /// Changes may have been missed, so everything must be compared.
    pub(crate) fn handle_rescan(&mut self, now: Duration) {
        (self.first_change_at, self.last_change_at) = (now, now);
        self.fresh.insert_everything();
        self.ready.clear();
    }

    /// When to call [`Self::poll_batch`] next; `None` if there is nothing to send.
    pub(crate) fn poll_timeout(&self) -> Option<Duration> {
        let ready_at = self.ready.front().map(|_| Duration::ZERO);
        let due = [ready_at, self.retry_due_at(), self.fresh_due_at()].into_iter().flatten().min()?;
        Some(due.max(self.paused_until))
    }

    /// The next batch. The caller passes it to [`Self::handle_outcome`] before it polls again.
    pub(crate) fn poll_batch(&mut self, now: Duration) -> Option<Batch> {
        if now < self.paused_until {
            return None;
        }
        let is_due = |at: Option<Duration>| at.is_some_and(|at| at <= now);
        if self.ready.is_empty() && is_due(self.retry_due_at()) {
            self.prepare(now, true);
        } else if self.ready.is_empty() && is_due(self.fresh_due_at()) {
            self.next_fresh_at = now + INTERVAL_MIN;
            self.prepare(now, false);
        }
        self.ready.pop_front()
    }

    pub(crate) fn handle_outcome(&mut self, now: Duration, mut batch: Batch, outcome: BatchOutcome) {
        if outcome == BatchOutcome::Failed {
            self.consecutive_failures = self.consecutive_failures.saturating_add(1);
            if let Some(excess) = self.consecutive_failures.checked_sub(FAILURES_BEFORE_PAUSE) {
                self.paused_until = now + backoff(INTERVAL_MIN, 2, excess).min(PAUSE_MAX);
            }
        } else if std::mem::take(&mut self.consecutive_failures) > 0 {
            // The peer works again.
            self.retry_at = now;
        }
        if outcome == BatchOutcome::Done {
            if !self.has_retries() {
                self.failed_retries = 0;
            }
            return;
        }
        // A transfer with a failure deletes nothing, so the removals get a transfer of their own.
        if self.deletes && batch.paths.iter().any(|(_, change)| *change == Change::Contents) {
            let removed = batch.paths.extract_if(.., |(_, change)| *change == Change::Removed).collect();
            self.push(Batch { kind: BatchKind::Paths, paths: removed, is_retry: false });
        }
        self.failed_retries = self.failed_retries.saturating_add(batch.is_retry.into());
        let pause = match outcome {
            BatchOutcome::Partial => {
                backoff(PARTIAL_RETRY_MIN, 4, self.failed_retries).min(PARTIAL_RETRY_MAX)
            }
            BatchOutcome::Failed | BatchOutcome::Done => {
                backoff(INTERVAL_MIN, 2, self.failed_retries).min(PAUSE_MAX)
            }
        };
        self.retry_at = if self.failed.is_empty() { now + pause } else { self.retry_at.min(now + pause) };
        if batch.kind == BatchKind::Everything {
            self.failed.insert_everything();
        }
        batch.paths.iter().for_each(|(path, change)| self.failed.insert(path, *change));
    }

    /// Whether failed changes wait for a retry.
    pub(crate) fn has_retries(&self) -> bool {
        !self.failed.is_empty()
    }

    fn retry_due_at(&self) -> Option<Duration> {
        self.has_retries().then(|| self.retry_at.max(self.deletions_held_until()))
    }

    fn fresh_due_at(&self) -> Option<Duration> {
        let settled_at = (self.last_change_at + QUIET).min(self.first_change_at + DELAY_MAX);
        let held_until =
            if self.fresh.is_everything() { self.deletions_held_until() } else { Duration::ZERO };
        (!self.fresh.is_empty()).then(|| settled_at.max(self.next_fresh_at).max(held_until))
    }

    /// Moves the failed or the fresh changes into batches.
    fn prepare(&mut self, now: Duration, is_retry: bool) {
        let holds_deletions = now < self.deletions_held_until();
        if !holds_deletions {
            self.burst_began_at = now;
        }
        let set = if is_retry { &mut self.failed } else { &mut self.fresh };
        if set.is_everything() {
            self.fresh.clear();
            self.failed.clear();
            self.ready.push_back(Batch { kind: BatchKind::Everything, paths: Vec::new(), is_retry });
            return;
        }
        let sent: &[Change] =
            if holds_deletions { &[Change::Contents] } else { &[Change::Contents, Change::Removed] };
        let (paths, directories) = (set.take(sent), set.take(&[Change::Attributes]));
        self.push(Batch { kind: BatchKind::Paths, paths, is_retry });
        self.push(Batch { kind: BatchKind::Attributes, paths: directories, is_retry });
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
/// This many removals within [`BURST_WINDOW`] are a burst.
const BURST_REMOVALS: usize = 20;
const BURST_WINDOW: Duration = Duration::from_secs(1);
const BURST_HOLD_MAX: Duration = Duration::from_secs(5 * 60);

#[cfg(test)]
mod tests;
