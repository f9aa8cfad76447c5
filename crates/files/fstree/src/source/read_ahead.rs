//! A queue of entries that are examined concurrently and leave in their original order. It works in batches: the window
//! examines one batch while the scanner's thread packs the previous one and collects the next.
use std::collections::VecDeque;
use std::fmt::Debug;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use dwcp_sys::arena::Arena;

use super::arenas::Arenas;
use super::directory::spare_descriptors;
use super::entry::{Body, Entry, Payload, Subject};
use super::examine::Examiner;
use crate::window::{Operation, Task, Window};

#[derive(Debug, Default)]
pub(super) struct ReadAhead {
    /// Examined entries.
    pub(super) ready: VecDeque<Entry>,
    /// The batch that follows them.
    running: Option<Task<Vec<Entry>>>,
    /// The entries that follow that batch.
    waiting: VecDeque<Entry>,
    /// The number of entries that the next batch is expected to complete.
    expected: usize,
    pub(super) arenas: Arenas,
}

impl ReadAhead {
    /// The next examined entry. `supply` yields further entries.
    pub(super) fn next(
        &mut self,
        examiner: &Examiner,
        mut supply: impl FnMut() -> Option<Entry>,
    ) -> Option<Entry> {
        if self.ready.is_empty() {
            self.advance(examiner, &mut supply);
        }
        self.ready.pop_front()
    }

    fn advance(&mut self, examiner: &Examiner, supply: &mut impl FnMut() -> Option<Entry>) {
        self.collect(supply);
        let mut batch = self.running.take().map_or_else(
            || {
                let mut batch = self.take_batch();
                examine_batch(examiner, &self.arenas, batch.iter_mut().collect());
                batch
            },
            Task::wait,
        );
        let completed = batch.iter().take_while(|entry| entry.is_examined()).count();
        // If the budget has ended a batch, more entries would only be handed back again.
        self.expected = if completed < batch.len() { completed } else { self.expected.max(2 * completed) };
        batch.drain(completed..).rev().for_each(|entry| self.waiting.push_front(entry));
        self.ready = batch.into();
        // A further batch would keep its files and directories open meanwhile.
        if spare_descriptors() == 0 {
            return;
        }
        if self.waiting.is_empty() {
            self.collect(supply);
        }
        let Some(device) = self.waiting.iter().find_map(Entry::device) else { return };
        let mut batch = self.take_batch();
        let examiner = examiner.clone();
        let arenas = self.arenas.clone();
        self.running = Some(Window::of(device).spawn(Operation::Batch, move || {
            examine_batch(&examiner, &arenas, batch.iter_mut().collect());
            batch
        }));
    }

    /// Collects the entries of one batch. The first batches are small, so that the first pack leaves early.
    fn collect(&mut self, supply: &mut impl FnMut() -> Option<Entry>) {
        let entries_max = self.expected.clamp(ENTRIES_MIN, ENTRIES_MAX);
        let mut directories_left = (spare_descriptors() / 4).min(DIRECTORIES_MAX);
        let mut previous = None;
        let mut index = 0;
        while index == 0 || index < entries_max && directories_left > 0 {
            // The entries that are left from the previous batch count too.
            if index == self.waiting.len() {
                let Some(entry) = supply() else { return };
                self.waiting.push_back(entry);
            }
            let directory = self.waiting[index].directory_address();
            directories_left = directories_left.saturating_sub(usize::from(directory != previous));
            previous = directory;
            index += 1;
        }
    }

    /// A batch ends at a mount point, because each file system has its own window.
    fn take_batch(&mut self) -> Vec<Entry> {
        let device = self.waiting.iter().find_map(Entry::device);
        let belongs = |entry: &&Entry| entry.device().is_none_or(|own| Some(own) == device);
        let count = self.waiting.iter().take_while(belongs).count();
        self.waiting.drain(..count).collect()
    }
}

impl Drop for ReadAhead {
    /// A job that has ended must not keep its source busy.
    fn drop(&mut self) {
        drop(self.running.take().and_then(Task::cancel));
    }
}

/// Examines the first of these entries, and as many further ones as the budget allows. They are on one file system.
pub(super) fn examine_batch(examiner: &Examiner, arenas: &Arenas, mut entries: Vec<&mut Entry>) {
    let Some(device) = entries.iter().find_map(|entry| entry.device()) else { return };
    if let [only] = &mut entries[..] {
        return examiner.examine(only, &mut Arena::default());
    }
    let window = Window::of(device);
    let budget = Budget::new(examiner);
    entries.iter().for_each(|entry| budget.charge(entry));
    let mut names = entries.iter().filter_map(|entry| entry.name());
    let has_cheap_names = names.any(|name| examiner.needs_only_status(name));
    let operation = if has_cheap_names { Operation::Examine } else { Operation::Read };
    // The storage may still prove slow during the first batch. On fast storage, handing out a single entry would cost a
    // large share of its examination.
    let run_length = if window.is_slow() || entries.len() <= ENTRIES_MIN {
        1
    } else {
        entries.len().div_ceil(2 * window.width(operation)).min(RUN_LENGTH_MAX)
    };
    let runs = entries.chunks_mut(run_length).enumerate().collect();
    window.map(operation, runs, |(number, run): (usize, &mut [&mut Entry])| {
        if number > 0 && (budget.is_spent(1) || Instant::now() > budget.deadline) {
            return;
        }
        if run_length == 1 {
            // Each of the many waiting threads would hold a pooled block, and no neighbours would be adjacent.
            examine_run(examiner, &budget, run, &mut Arena::default());
        } else {
            arenas.lend(|arena| examine_run(examiner, &budget, run, arena));
        }
    });
}

fn examine_run(examiner: &Examiner, budget: &Budget, run: &mut [&mut Entry], arena: &mut Arena) {
    for entry in run.iter_mut().filter(|entry| !entry.is_examined()) {
        examiner.examine(entry, arena);
        budget.charge(entry);
        // An unfinished run holds back the later ones, so a run may exceed the budget.
        if budget.is_spent(OVERDRAFT_FACTOR) {
            return;
        }
    }
}

/// The limits of one batch. Relaxed is enough, because the counters guard no data.
struct Budget {
    bytes: AtomicU64,
    bytes_max: u64,
    files: AtomicU64,
    files_max: u64,
    deadline: Instant,
    is_hashing: bool,
}

impl Budget {
    fn new(examiner: &Examiner) -> Self {
        Self {
            bytes: AtomicU64::new(0),
            bytes_max: BYTES_MAX.min(dwcp_sys::limits::mapped_bytes() / 512),
            files: AtomicU64::new(0),
            files_max: (spare_descriptors() as u64 / (2 * OVERDRAFT_FACTOR)).clamp(1, FILES_MAX),
            deadline: Instant::now() + TIME_MAX,
            is_hashing: examiner.plan.content.attaches_digests,
        }
    }

    fn charge(&self, entry: &Entry) {
        let Subject::Name(name) = &entry.subject else { return };
        let Some(found) = name.found() else { return };
        let mut bytes = found.records.list.len() as u64;
        if let Body::File(Payload::Inline(file)) = &found.body {
            bytes += file.encoded.len() as u64;
        } else if let Body::File(Payload::Object(_)) = &found.body {
            self.files.fetch_add(1, Ordering::Relaxed);
            // The pages of a hashed file stay in the page cache until it is sent.
            bytes += u64::from(self.is_hashing) * found.stat.st_size.unsigned_abs() / 16;
        }
        if bytes > 0 {
            self.bytes.fetch_add(bytes, Ordering::Relaxed);
        }
    }

    fn is_spent(&self, factor: u64) -> bool {
        self.bytes.load(Ordering::Relaxed) >= factor * self.bytes_max
            || self.files.load(Ordering::Relaxed) >= factor * self.files_max
    }
}

/// The default cap of a window.
const ENTRIES_MIN: usize = 64;
const ENTRIES_MAX: usize = 1024;
const RUN_LENGTH_MAX: usize = 32;
const DIRECTORIES_MAX: usize = 128;
/// The large files that a batch opens.
const FILES_MAX: u64 = 32;
/// The content and the records that a batch reads.
const BYTES_MAX: u64 = 4 << 20;
const OVERDRAFT_FACTOR: u64 = 3;
/// The scanner's thread handles no command while it waits for a batch.
const TIME_MAX: Duration = Duration::from_millis(250);
