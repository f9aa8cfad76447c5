//! The sans-io core: debounces changes, groups them into batches, retries the batches that fail, and decides when to
//! compare everything. One batch is in flight at a time, beside one of [large files](crate::large_files). Failed changes wait
//! apart from new ones, so that one unreadable file delays no other.
//!
//! A failed entry may be the new name of a removed one. A batch therefore deletes only if it has everything that has not
//! arrived, so that any failure prevents its deletions, as in a single run. Until then, they wait among the failed changes.
//!
//! A full comparison trusts sizes and times, so it never replaces a listed change.
use std::collections::VecDeque;
use std::time::Duration;

use dwcp_abi::ipc::{BatchKind, BatchOutcome};

use crate::backoff::{INTERVAL_MIN, failure_pause, retry_pause};
use crate::change_set::{Change, ChangeSet, ancestors};
use crate::large_files::{LargeChange, LargeFiles};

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
    /// The failed changes. [`Change::Removed`] also marks a directory in which entries may have to be deleted.
    failed: ChangeSet,
    /// `None` if the client runs only one batch at a time.
    large: Option<LargeFiles>,
    /// The last deletions have exceeded `--max-delete`.
    is_over_limit: bool,
    /// Some paths of `failed` are from a transfer that failed as a whole.
    has_unsent_paths: bool,
    /// Some entries of a full comparison have failed, so the next retry compares everything.
    retries_comparison: bool,
    retry_at: Duration,
    /// The earliest time to which waiting deletions may bring the retry forward.
    soonest_retry_at: Duration,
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
    pub(crate) deletes: bool,
    /// It has large files, and runs beside the other batches.
    pub(crate) is_aside: bool,
    created_at: Duration,
}

/// What a source has under a changed path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Entry {
    File { size: u64 },
    Other,
}

/// Looks a path up in the sources.
pub(crate) type Examine<'a> = &'a dyn Fn(&[u8]) -> Entry;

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
            large: None,
            is_over_limit: false,
            has_unsent_paths: false,
            retries_comparison: false,
            retry_at: Duration::ZERO,
            soonest_retry_at: Duration::ZERO,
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

    /// Gives large files batches of their own.
    pub(crate) fn run_large_files_aside(&mut self) {
        self.large = Some(LargeFiles::default());
    }

    pub(crate) fn handle_change(&mut self, now: Duration, path: &[u8], change: Change) {
        // A temporary file that comes and goes between two batches is no sign that the source is being removed.
        if self.deletes && change == Change::Removed && self.fresh.change_of(path) != Some(Change::Contents) {
            self.count_removal(now);
        }
        // A change near a failed path, such as chmod(2), may have removed the cause of the failure.
        if matches!(change, Change::Attributes | Change::Removed) {
            if self.failed.overlaps(path) && !self.is_over_limit {
                self.retry_at = self.retry_at.min(now + INTERVAL_MIN);
            } else if self.retries_comparison && self.deletes {
                // The comparison has not told which entries have failed.
                self.hasten_retry(now);
            }
        }
        self.add_fresh(now, path, change);
    }

    fn add_fresh(&mut self, now: Duration, path: &[u8], change: Change) {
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
        self.handle_change(now, path, Change::Written);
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
        // All other batches would wait with it for the large files.
        let is_free = self.in_flight().is_empty();
        self.rescan_at.take_if(|rescan_at| is_free && *rescan_at <= now).is_some()
    }

    /// Repeats the waiting deletions at once, because an operator has accepted them.
    pub(crate) fn handle_confirmation(&mut self, now: Duration) {
        self.retry_at = now;
    }

    /// When to call [`Self::poll_batch`] next; `None` if there is nothing to send.
    pub(crate) fn poll_timeout(&self) -> Option<Duration> {
        if self.required.is_some() {
            return self.required_due_at();
        }
        let ready_at = self.ready.front().map(|_| Duration::ZERO);
        let due = [ready_at, self.retry_due_at(), self.fresh_due_at(), self.large_due_at()];
        Some(due.into_iter().flatten().min()?.max(self.paused_until))
    }

    /// The batch that [`Self::poll_batch`] returns at this time, unless a comparison is required.
    pub(crate) fn peek_batch(&mut self, now: Duration, examine: Examine<'_>) -> Option<&mut Batch> {
        if self.required.is_some() || now < self.paused_until {
            return None;
        }
        let is_due = |at: Option<Duration>| at.is_some_and(|at| at <= now);
        if self.ready.is_empty() && is_due(self.retry_due_at()) {
            self.prepare_retry(now, examine);
        } else if self.ready.is_empty() && is_due(self.fresh_due_at()) {
            self.prepare(now, Cause::Fresh, examine);
        }
        self.ready.front_mut()
    }

    /// The next batch. Unless it runs aside, the caller passes it to [`Self::handle_outcome`] before it polls again.
    pub(crate) fn poll_batch(&mut self, now: Duration, examine: Examine<'_>) -> Option<Batch> {
        let is_required_due = self.required_due_at().is_some_and(|due_at| due_at <= now);
        if let Some(cause) = self.required.take_if(|_| is_required_due) {
            self.next_fresh_at = now + INTERVAL_MIN;
            self.retries_comparison = false;
            return Some(Batch::new(BatchKind::Everything, cause, Vec::new(), now));
        }
        let may_start = self.required.is_none() && now >= self.paused_until && self.ready.is_empty();
        if may_start && self.large_due_at().is_some_and(|due_at| due_at <= now) {
            let paths =
                self.large.as_mut()?.start(now).into_iter().map(|path| (path, Change::Written)).collect();
            return Some(Batch { is_aside: true, ..Batch::new(BatchKind::Paths, Cause::Fresh, paths, now) });
        }
        self.peek_batch(now, examine)?;
        self.ready.pop_front()
    }

    pub(crate) fn handle_outcome(&mut self, now: Duration, batch: Batch, outcome: BatchOutcome) {
        let has_run =
            matches!(outcome, BatchOutcome::Done | BatchOutcome::Partial | BatchOutcome::OverMaxDelete);
        if !has_run {
            self.consecutive_failures = self.consecutive_failures.saturating_add(1);
            if let Some(excess) = self.consecutive_failures.checked_sub(FAILURES_BEFORE_PAUSE) {
                self.paused_until = now + failure_pause(excess);
            }
        } else if std::mem::take(&mut self.consecutive_failures) > 0 {
            // The peer works again.
            self.retry_at = now;
        }
        if outcome == BatchOutcome::DestinationChanged {
            self.require_comparison(now, Cause::UnknownDestination);
        }
        if batch.is_aside {
            return self.end_aside(now, &batch, outcome);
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
        if batch.deletes && has_run {
            self.is_over_limit = outcome == BatchOutcome::OverMaxDelete;
        }
        if outcome != BatchOutcome::Done {
            self.schedule_retry(now, batch, outcome);
        } else if !self.has_retries() {
            self.failed_retries = 0;
        } else if batch.kind == BatchKind::Everything && self.deletes {
            self.retry_at = now;
        } else if self.has_waiting_deletions() || self.retries_comparison && self.deletes {
            // This batch may have delivered the entry for which they wait.
            self.hasten_retry(now);
        }
    }

    fn end_aside(&mut self, now: Duration, batch: &Batch, outcome: BatchOutcome) {
        // A directory may be in the way, which only an ordinary batch can delete.
        if self.deletes
            && outcome == BatchOutcome::Partial
            && let Some(large) = self.large.as_mut()
        {
            let paths =
                Vec::from_iter(large.take_unchanged().into_iter().map(|path| (path, Change::Contents)));
            if !paths.is_empty() {
                self.schedule_retry(now, Batch::new(BatchKind::Paths, Cause::Fresh, paths, now), outcome);
            }
        }
        self.large.iter_mut().for_each(|large| large.handle_outcome(now, batch.created_at, outcome));
        // The transfer has given the directories above its files the attributes that they had when it began.
        if self.last_change_at > batch.created_at {
            for directory in batch.paths.iter().flat_map(|(path, _)| ancestors(path)) {
                self.add_fresh(now, directory, Change::Attributes);
            }
        }
        if outcome == BatchOutcome::Done && self.has_waiting_deletions() {
            self.hasten_retry(now);
        }
    }

    /// Whether failed changes wait for a retry.
    pub(crate) fn has_retries(&self) -> bool {
        self.retries_comparison
            || !self.failed.is_empty()
            || self.consecutive_failures > 0
            || self.large.as_ref().is_some_and(LargeFiles::has_failures)
    }

    /// A time before which every change has reached the receiver or was reported as a failed entry. It is valid only
    /// while no batch is in flight.
    pub(crate) fn delivered_until(&self, now: Duration) -> Option<Duration> {
        if self.required.is_some() || self.has_unsent_paths || !self.ready.is_empty() {
            return None;
        }
        let until = if self.fresh.is_empty() { now } else { self.fresh_taken_at? };
        self.large.as_ref().map_or(Some(until), |large| large.delivered_until(until))
    }

    fn schedule_rescan(&mut self, now: Duration, batch: &Batch) {
        // The other comparisons may include a long copy, so their duration does not predict the next one.
        let cost = if batch.cause == Cause::Periodic { now - batch.created_at } else { Duration::ZERO };
        let pause = self.rescan_interval.max((cost * RESCAN_PAUSE_FACTOR).min(RESCAN_PAUSE_MAX));
        self.rescan_at = (!self.rescan_interval.is_zero()).then_some(now + pause);
    }

    fn schedule_retry(&mut self, now: Duration, mut batch: Batch, outcome: BatchOutcome) {
        if outcome == BatchOutcome::OverMaxDelete {
            // The paths have arrived, so they wait only for their deletions.
            batch.paths.iter_mut().for_each(|(_, change)| *change = Change::Removed);
        }
        self.failed_retries = self.failed_retries.saturating_add((batch.cause == Cause::Retry).into());
        let pause = retry_pause(outcome, self.failed_retries);
        let is_waiting = self.retries_comparison || self.has_failed_entries();
        self.retry_at = if is_waiting && batch.cause != Cause::Retry {
            self.retry_at.min(now + pause)
        } else {
            now + pause
        };
        let cost = (now - batch.created_at) * RESCAN_PAUSE_FACTOR;
        self.soonest_retry_at = now + cost.max(pause / HASTE_FACTOR).max(INTERVAL_MIN);
        self.retries_comparison |= batch.kind == BatchKind::Everything;
        let has_run = matches!(outcome, BatchOutcome::Partial | BatchOutcome::OverMaxDelete);
        self.has_unsent_paths |= !has_run && !batch.paths.is_empty();
        // A batch that was prepared earlier would delete in spite of this failure.
        let (later, harmless) = std::mem::take(&mut self.ready).into_iter().partition(|ready| ready.deletes);
        self.ready = harmless;
        self.has_unsent_paths |= !VecDeque::is_empty(&later);
        for (path, change) in batch.paths.into_iter().chain(later.into_iter().flat_map(|later| later.paths)) {
            self.add_failed(now, &path, change);
        }
    }

    fn add_failed(&mut self, now: Duration, path: &[u8], change: Change) {
        // The mark of a directory's deletions covers this path, but does not count as a failure.
        let is_marked = |name: &&[u8]| self.failed.change_of(name) == Some(Change::Removed);
        let marked = if change != Change::Removed { ancestors(path).find(is_marked) } else { None };
        let (path, change) = marked.map_or((path, change), |directory| (directory, Change::Contents));
        if self.failed.insert(path, change).is_ok() {
            return;
        }
        if std::mem::take(&mut self.has_unsent_paths) {
            self.require_comparison(now, Cause::MissedEvents);
        } else {
            // Entries that keep failing must not cause comparisons without a backoff.
            self.retries_comparison = true;
        }
    }

    /// Shortens the backoff, because deletions wait for the retry.
    fn hasten_retry(&mut self, now: Duration) {
        if !self.is_over_limit {
            self.retry_at = self.retry_at.min(self.soonest_retry_at.max(now));
        }
    }

    fn has_failed_entries(&self) -> bool {
        self.failed.has(|change| change != Change::Removed || !self.deletes)
    }

    fn has_waiting_deletions(&self) -> bool {
        self.deletes && self.failed.has(|change| change == Change::Removed)
    }

    fn in_flight(&self) -> &[Vec<u8>] {
        self.large.as_ref().map_or(&[], LargeFiles::in_flight)
    }

    /// Whether a large file has not arrived, or a name that waits for one may hold a removed entry's content.
    fn awaits_large_files(&self) -> bool {
        let is_renamed = |path: &Vec<u8>| {
            let mut names = ancestors(path).chain([&path[..]]);
            names.any(|name| matches!(self.fresh.change_of(name), Some(Change::Contents | Change::Removed)))
        };
        self.large.as_ref().is_some_and(LargeFiles::holds_deletions)
            || self.in_flight().iter().any(is_renamed)
    }

    /// Two transfers must not write the same file, so a comparison waits for the large files.
    fn required_due_at(&self) -> Option<Duration> {
        let due_at = self.required_at.max(self.paused_until).max(self.deletions_held_until());
        self.in_flight().is_empty().then_some(due_at)
    }

    fn retry_due_at(&self) -> Option<Duration> {
        let is_waiting = self.retries_comparison
            || self.has_failed_entries()
            || !self.failed.is_empty() && !self.awaits_large_files();
        let overlaps =
            self.in_flight().iter().any(|path| self.retries_comparison || self.failed.overlaps(path));
        (is_waiting && !overlaps).then(|| self.retry_at.max(self.deletions_held_until()))
    }

    fn large_due_at(&self) -> Option<Duration> {
        self.large.as_ref()?.due_at()
    }

    fn fresh_due_at(&self) -> Option<Duration> {
        let settled_at = (self.last_change_at + QUIET).min(self.first_change_at + DELAY_MAX);
        (!self.fresh.is_empty()).then(|| settled_at.max(self.next_fresh_at))
    }

    fn prepare_retry(&mut self, now: Duration, examine: Examine<'_>) {
        if self.retries_comparison {
            self.ready.push_back(Batch::new(BatchKind::Everything, Cause::Retry, Vec::new(), now));
        }
        self.has_unsent_paths = false;
        self.prepare(now, Cause::Retry, examine);
        self.retries_comparison = false;
    }

    /// Moves the failed or the fresh changes into batches.
    fn prepare(&mut self, now: Duration, cause: Cause, examine: Examine<'_>) {
        let is_retry = cause == Cause::Retry;
        let mut changes = if is_retry { self.failed.take(|_, _| true) } else { Vec::new() };
        let deletes = self.deletes;
        self.set_large_files_aside(now, &mut changes, examine, |size, change| {
            let may_need_deletion = deletes && change == Change::Contents;
            (!may_need_deletion).then_some(LargeChange { size, is_missing: true, after: None })
        });
        // A failed entry may have been renamed since, so a retry that deletes needs the fresh changes too.
        if !is_retry || self.deletes {
            changes.extend(self.take_fresh(now, examine));
        }
        let needs_deletion =
            |change: Change| self.deletes && matches!(change, Change::Contents | Change::Removed);
        let is_held = self.retries_comparison
            || self.awaits_large_files()
            || !is_retry && (self.is_over_limit || self.has_failed_entries())
            || self.in_flight().iter().any(|path| self.failed.overlaps(path));
        let deletes = !is_held && changes.iter().any(|(_, change)| needs_deletion(*change));
        if deletes {
            changes.extend(self.failed.take(|_, _| true));
        } else if self.deletes {
            self.defer_deletions(now, &mut changes, examine);
        }
        let mut merged = ChangeSet::new(usize::MAX);
        changes.iter().for_each(|(path, change)| drop(merged.insert(path, *change)));
        let paths = merged.take(|_, change| change != Change::Attributes);
        self.push(Batch { deletes, ..Batch::new(BatchKind::Paths, cause, paths, now) });
        self.push(Batch::new(BatchKind::Attributes, cause, merged.take(|_, _| true), now));
    }

    /// Takes the fresh changes that need not wait, except for those of large files.
    fn take_fresh(&mut self, now: Duration, examine: Examine<'_>) -> Vec<(Vec<u8>, Change)> {
        let holds_removals = now < self.deletions_held_until();
        if !holds_removals {
            self.burst_began_at = now;
        }
        self.next_fresh_at = now + INTERVAL_MIN;
        let after = self.fresh_taken_at.replace(now);
        let mut changes = self.fresh.take(|_, change| matches!(change, Change::Attributes | Change::Written));
        self.set_large_files_aside(now, &mut changes, examine, |size, _| {
            Some(LargeChange { size, is_missing: false, after })
        });
        // The next batch shows whether such a file still grows. The new names wait for it too, because the receiver
        // recognises a renamed file only if one transfer has both names.
        let has_removals = self.deletes && self.fresh.has(|change| change == Change::Removed);
        let waits = has_removals && self.large.as_mut().is_some_and(|large| large.note_removals(now));
        let large = self.large.as_ref();
        let mut named = self.fresh.take(|path, change| {
            // The running transfer could restore the old entry under this name.
            let is_in_flight = large.is_some_and(|large| large.is_in_flight(path));
            !(waits || is_in_flight || holds_removals && change == Change::Removed)
        });
        if self.fresh.has(|change| change == Change::Contents) {
            self.fresh_taken_at = after;
        }
        let may_be_renamed = self.deletes && named.iter().any(|(_, change)| *change == Change::Removed);
        self.set_large_files_aside(now, &mut named, examine, |size, _| {
            (!may_be_renamed).then_some(LargeChange { size, is_missing: true, after })
        });
        changes.extend(named);
        changes
    }

    /// `describe` gets the size and the change of a file, and returns `None` if the file must stay among the others.
    fn set_large_files_aside(
        &mut self,
        now: Duration,
        changes: &mut Vec<(Vec<u8>, Change)>,
        examine: Examine<'_>,
        describe: impl Fn(u64, Change) -> Option<LargeChange>,
    ) {
        let Some(large) = &mut self.large else { return };
        changes.retain(|(path, change)| {
            // A batch of attributes would also send a file that has another size.
            let is_candidate =
                *change != Change::Removed && (*change != Change::Attributes || large.has(path));
            let is_aside = match is_candidate.then(|| examine(path)) {
                Some(Entry::File { size }) => {
                    describe(size, *change).is_some_and(|it| large.add(now, path, it))
                }
                // The event that has replaced the file is still to come.
                Some(Entry::Other) => *change == Change::Written && large.is_in_flight(path),
                None => false,
            };
            if !is_aside && matches!(change, Change::Contents | Change::Removed) {
                large.forget(path);
            }
            !is_aside
        });
    }

    /// Prepares changes for a batch that must not delete. Each path that may need a deletion waits for a retry.
    fn defer_deletions(&mut self, now: Duration, changes: &mut Vec<(Vec<u8>, Change)>, examine: Examine<'_>) {
        for (path, change) in changes.iter() {
            if *change == Change::Removed || *change == Change::Contents && examine(path) == Entry::Other {
                self.add_failed(now, path, Change::Removed);
            }
        }
        let count = changes.len();
        changes.retain(|(_, change)| *change != Change::Removed);
        if changes.len() < count {
            self.hasten_retry(now);
        }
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
        let oldest = if self.removals.len() == BURST_REMOVALS { self.removals.front() } else { None };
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
        let deletes = kind == BatchKind::Everything;
        Self { kind, cause, paths, case_variants: Vec::new(), deletes, is_aside: false, created_at: now }
    }
}

/// A batch starts after this long without a change.
const QUIET: Duration = Duration::from_millis(200);
/// A batch starts this long after its first change at the latest, even if a file is written continuously.
const DELAY_MAX: Duration = Duration::from_secs(1);
const FAILURES_BEFORE_PAUSE: u32 = 3;
/// Waiting deletions shorten the pause before a retry by at most this factor.
const HASTE_FACTOR: u32 = 32;
/// The pause after a periodic comparison is at least this multiple of its duration, up to [`RESCAN_PAUSE_MAX`].
const RESCAN_PAUSE_FACTOR: u32 = 10;
const RESCAN_PAUSE_MAX: Duration = Duration::from_secs(24 * 3600);
/// This many removals within [`BURST_WINDOW`] are a burst.
const BURST_REMOVALS: usize = 20;
const BURST_WINDOW: Duration = Duration::from_secs(1);
const BURST_HOLD_MAX: Duration = Duration::from_secs(5 * 60);

#[cfg(test)]
mod tests;
