//! The large files of a watch. They travel in batches of their own beside the others, so that they delay nothing. After
//! each transfer, a file rests in proportion to its cost, which bounds the work for one that keeps growing.
use std::collections::BTreeMap;
use std::time::Duration;

use dwcp_abi::ipc::BatchOutcome;

use crate::backoff::retry_pause;
use crate::change_set::below;

/// The files that wait, travel or rest.
#[derive(Debug, Default)]
pub(crate) struct LargeFiles {
    files: BTreeMap<Vec<u8>, LargeFile>,
    /// The paths of the running batch.
    in_flight: Vec<Vec<u8>>,
}

#[derive(Debug, Default)]
struct LargeFile {
    size: u64,
    rests_until: Duration,
    /// When to send it; `None` if it has not changed since its last transfer began.
    due_at: Option<Duration>,
    /// Its changes before this time have arrived, if that is known.
    delivered_until: Option<Duration>,
    /// It is new or has failed, so the only copy of its content may have a name that waits for its deletion.
    is_missing: bool,
    /// Entries were removed after its last change, so it may have their content, as an archive does.
    precedes_removal: bool,
    /// When a further change has last cleared `precedes_removal`.
    continued_at: Option<Duration>,
    failures: u32,
}

/// A change of a large file.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LargeChange {
    pub(crate) size: u64,
    /// The destination may lack any version of the file under this name.
    pub(crate) is_missing: bool,
    /// The change has happened after this time, if that is known.
    pub(crate) after: Option<Duration>,
}

impl LargeFiles {
    /// Takes a change over. Returns false if the file must be sent like any other.
    pub(crate) fn add(&mut self, now: Duration, path: &[u8], change: LargeChange) -> bool {
        let is_busy = self.has(path);
        if !is_busy && (change.size < LARGE_BYTES || self.files.len() >= FILES_MAX) {
            return false;
        }
        let file = self.files.entry(path.to_vec()).or_default();
        file.size = change.size;
        file.delivered_until = if is_busy { file.delivered_until.min(change.after) } else { change.after };
        file.is_missing |= change.is_missing;
        // A file that keeps growing must not hold the deletions back.
        if std::mem::take(&mut file.precedes_removal) {
            file.continued_at = Some(now);
        }
        file.due_at =
            Some(if change.is_missing || change.size < LARGE_BYTES { now } else { file.rests_until });
        true
    }

    /// Whether a file waits or travels.
    pub(crate) fn has(&self, path: &[u8]) -> bool {
        self.files.get(path).is_some_and(|file| file.due_at.is_some()) || self.is_in_flight(path)
    }

    /// Drops the files at and below a path that another batch sends. None of them may be in flight.
    pub(crate) fn forget(&mut self, path: &[u8]) {
        self.files.remove(path);
        self.files.extract_if(below(path), |_, _| true).for_each(drop);
    }

    pub(crate) fn in_flight(&self) -> &[Vec<u8>] {
        &self.in_flight
    }

    /// Whether the running batch has this path, or one below it.
    pub(crate) fn is_in_flight(&self, path: &[u8]) -> bool {
        self.in_flight.iter().any(|file| matches!(file.strip_prefix(path), Some([] | [b'/', ..])))
    }

    /// Makes deletions wait for the files that wait or travel. Returns whether one of them did not hold them back yet.
    pub(crate) fn note_removals(&mut self, now: Duration) -> bool {
        let mut is_new = false;
        for (path, file) in &mut self.files {
            let is_busy = file.due_at.is_some() || self.in_flight.contains(path);
            if is_busy && file.continued_at != Some(now) {
                is_new |= !file.precedes_removal && !file.is_missing;
                file.precedes_removal = true;
            }
        }
        is_new
    }

    pub(crate) fn holds_deletions(&self) -> bool {
        self.files.values().any(|file| file.is_missing || file.precedes_removal)
    }

    pub(crate) fn has_failures(&self) -> bool {
        self.files.values().any(|file| file.failures > 0)
    }

    /// A time up to `limit` before which all their changes have arrived.
    pub(crate) fn delivered_until(&self, limit: Duration) -> Option<Duration> {
        let mut busy = self.files.iter().filter(|(path, _)| self.has(path));
        busy.try_fold(limit, |until, (_, file)| Some(until.min(file.delivered_until?)))
    }

    pub(crate) fn due_at(&self) -> Option<Duration> {
        self.files.values().filter_map(|file| file.due_at).min().filter(|_| self.in_flight.is_empty())
    }

    /// Starts a batch with the files that are due, and returns their paths.
    pub(crate) fn start(&mut self, now: Duration) -> Vec<Vec<u8>> {
        self.files.retain(|_, file| file.due_at.is_some() || file.rests_until > now);
        for (path, file) in &mut self.files {
            if self.in_flight.len() < BATCH_FILES_MAX
                && file.due_at.take_if(|due_at| *due_at <= now).is_some()
            {
                self.in_flight.push(path.clone());
            }
        }
        self.in_flight.clone()
    }

    /// Drops the files of the running batch that have not changed since it began, and returns their paths.
    pub(crate) fn take_unchanged(&mut self) -> Vec<Vec<u8>> {
        let is_unchanged =
            |path: &mut Vec<u8>| self.files.get(path).is_some_and(|file| file.due_at.is_none());
        let paths: Vec<_> = self.in_flight.extract_if(.., is_unchanged).collect();
        paths.iter().for_each(|path| _ = self.files.remove(path));
        paths
    }

    /// Ends the batch that began at `began_at`.
    pub(crate) fn handle_outcome(&mut self, now: Duration, began_at: Duration, outcome: BatchOutcome) {
        for path in std::mem::take(&mut self.in_flight) {
            let Some(file) = self.files.get_mut(&path) else { continue };
            let for_size = Duration::from_secs(file.size / BYTES_PER_S).min(SIZE_PAUSE_MAX);
            let for_time = ((now - began_at) * PAUSE_FACTOR).min(TIME_PAUSE_MAX);
            let has_run = matches!(outcome, BatchOutcome::Done | BatchOutcome::Partial);
            // A transfer that has not run has cost nothing.
            file.rests_until = if has_run { now + for_size.max(for_time) } else { now };
            let has_changed = file.due_at.is_some();
            file.is_missing = outcome != BatchOutcome::Done;
            file.precedes_removal &= has_changed;
            if file.is_missing {
                let retry_at = now + retry_pause(outcome, file.failures);
                file.due_at = Some(if has_changed && has_run {
                    file.rests_until
                } else {
                    file.rests_until.max(retry_at)
                });
                file.failures = file.failures.saturating_add(1);
            } else {
                file.due_at = has_changed.then_some(file.rests_until);
                file.failures = 0;
            }
            if has_run {
                file.delivered_until = Some(began_at);
            }
        }
    }
}

/// A file rests for as long as its copy takes at this rate, so a smaller file would rest less than any batch does.
const BYTES_PER_S: u64 = 10 << 20;
const LARGE_BYTES: u64 = BYTES_PER_S;
const SIZE_PAUSE_MAX: Duration = Duration::from_secs(15 * 60);
/// On a slow link or disk, a file takes at most a fifth of the time.
const PAUSE_FACTOR: u32 = 4;
const TIME_PAUSE_MAX: Duration = Duration::from_secs(3600);
const FILES_MAX: usize = 1024;
const BATCH_FILES_MAX: usize = 64;
