//! Hands the entries of a batch to their file system's window in small groups, and collects the results in order.
use std::collections::VecDeque;
use std::fmt::Debug;
use std::mem::take;

use super::unwritten::{EntryWriter, State, Unwritten, Written};
use crate::metadata::refused::UnappliedMetadata;
use crate::window::{Operation, Task};

#[derive(Debug, Default)]
pub(super) struct WriteQueue {
    group: Option<Group>,
    started: VecDeque<Started>,
    /// The memory that the started groups hold.
    started_bytes: usize,
    written: Vec<Written>,
}

/// Entries on one file system that one thread will write.
#[derive(Debug)]
struct Group {
    writer: EntryWriter,
    entries: Vec<Unwritten>,
    entries_max: usize,
    bytes: usize,
}

#[derive(Debug)]
struct Started {
    task: Task<Vec<Written>>,
    entries: usize,
    bytes: usize,
}

impl WriteQueue {
    /// Adds an entry of a job that has staged `count` entries before it. Waits if the storage has fallen behind.
    pub(super) fn push(&mut self, new: Unwritten, count: u64, writer: impl FnOnce() -> EntryWriter) {
        if self.group.as_ref().is_some_and(|group| group.entries[0].directory.volume != new.directory.volume)
        {
            self.start_group();
        }
        let group = self.group.get_or_insert_with(|| {
            let usual = if new.directory.window.is_slow() { SLOW_GROUP_MAX } else { GROUP_MAX };
            // Groups start small, so that even a job with few files has many in flight.
            let entries_max = (count / 32).clamp(1, usual) as usize;
            Group { writer: writer(), entries: Vec::with_capacity(entries_max), entries_max, bytes: 0 }
        });
        group.bytes += new.memory_bytes();
        group.entries.push(new);
        if group.entries.len() >= group.entries_max || group.bytes >= GROUP_BYTES_MAX {
            self.start_group();
        }
    }

    /// Adds an entry that the caller has written.
    pub(super) fn push_written(&mut self, written: Written) {
        self.written = self.finish();
        self.written.push(written);
    }

    /// Starts the current group, even if it is not full.
    pub(super) fn start_group(&mut self) {
        let Some(Group { mut writer, entries, bytes, .. }) = self.group.take() else { return };
        let window = entries[0].directory.window.clone();
        let count = entries.len();
        let task = window
            .spawn(Operation::Write, move || entries.into_iter().map(|new| writer.write(&new)).collect());
        // Without threads, a queue would only cost memory.
        let groups_max = if task.is_queued() { 8 + window.width(Operation::Write) } else { 0 };
        self.started.push_back(Started { task, entries: count, bytes });
        self.started_bytes += bytes;
        while self.started_bytes > groups_max * GROUP_BYTES_MAX {
            self.collect_oldest();
        }
    }

    fn collect_oldest(&mut self) {
        if let Some(oldest) = self.started.pop_front() {
            self.started_bytes -= oldest.bytes;
            self.written.extend(oldest.task.wait());
        }
    }

    /// Waits for all entries.
    pub(super) fn finish(&mut self) -> Vec<Written> {
        self.start_group();
        while !self.started.is_empty() {
            self.collect_oldest();
        }
        take(&mut self.written)
    }

    /// Waits only for the groups that a thread has begun. The last entries may have no result.
    pub(super) fn cancel(mut self) -> Vec<Written> {
        let pending = |_| (State::Pending, UnappliedMetadata::default());
        let cancel = |started: Started| {
            started.task.cancel().unwrap_or_else(|| (0..started.entries).map(pending).collect())
        };
        // The newest go first, so that no thread begins them meanwhile.
        let newest_first: Vec<_> = self.started.into_iter().rev().map(cancel).collect();
        self.written.extend(newest_first.into_iter().rev().flatten());
        self.written
    }
}

/// The kernel locks a directory for each creation. Groups of consecutive entries keep the threads in different ones.
const GROUP_MAX: u64 = 64;
/// On slow storage the lock is held for a third of a file's time, so a few threads can share a directory.
const SLOW_GROUP_MAX: u64 = 8;
const GROUP_BYTES_MAX: usize = 256 << 10;
