//! Restores the order of deletions that ran concurrently. Each directory collects its deleted names in a log, and the log
//! of a subdirectory joins that of its parent. The result is the order of a depth-first walk.
use std::path::Path;

use crate::changes::Changes;
use crate::report::Report;
use crate::spill::Spill;

/// Deleted entries. Each has a byte that is 1 for a directory and 2 for anything else, its path, and a NUL.
#[derive(Debug, Default)]
pub(super) struct Log {
    /// The older entries, which are in a [`LogStore`].
    parts: Vec<Part>,
    newest: Vec<u8>,
}

#[derive(Debug)]
struct Part {
    start: u64,
    entries: u64,
}

impl Log {
    pub(super) fn push(&mut self, path: &[u8], is_directory: bool) {
        self.newest.push(if is_directory { 1 } else { 2 });
        self.newest.extend_from_slice(path);
        self.newest.push(0);
    }
}

/// Holds the bulk of all logs, so that deleting a tree of any size takes little memory.
pub(super) struct LogStore<'a> {
    parts: Spill,
    /// Takes the report's records as soon as there are many.
    report: Option<&'a mut Report>,
}

impl<'a> LogStore<'a> {
    pub(super) fn new(state: Option<&Path>, report: Option<&'a mut Report>) -> Self {
        let mut parts = Spill::new(MEMORY_MAX);
        state.into_iter().for_each(|state| parts.spill_to(state));
        Self { parts, report }
    }

    /// Appends `later` to `log`.
    pub(super) fn append(&mut self, log: &mut Log, mut later: Log, changes: &mut Changes) {
        if log.newest.len() >= PART_BYTES || !later.parts.is_empty() {
            match self.parts.push(&[&log.newest]) {
                Some(start) => log.parts.push(Part { start, entries: entries(&log.newest).count() as u64 }),
                // Without space, the names are reported early. Each still precedes its directory.
                None => self.replay(&std::mem::take(log), changes),
            }
            log.newest.clear();
        }
        log.parts.append(&mut later.parts);
        log.newest.append(&mut later.newest);
    }

    /// Counts and lists the entries of a log.
    pub(super) fn replay(&mut self, log: &Log, changes: &mut Changes) {
        let mut bytes = Vec::new();
        for part in &log.parts {
            if self.parts.read(part.start, &mut bytes).is_ok() {
                self.note(&bytes, changes);
            } else {
                changes.deleted += part.entries;
                changes.lacks_deletion_records = true;
            }
        }
        self.note(&log.newest, changes);
    }

    fn note(&mut self, bytes: &[u8], changes: &mut Changes) {
        entries(bytes).for_each(|(kind, path)| changes.note_deleted(path, *kind == 1));
        if changes.deletion_records.len() >= RECORDS_BYTES_MAX
            && let Some(report) = self.report.as_mut()
        {
            report.extend(&std::mem::take(&mut changes.deletion_records));
            report.flush();
        }
    }
}

fn entries(bytes: &[u8]) -> impl Iterator<Item = (&u8, &[u8])> {
    bytes.split(|byte| *byte == 0).filter_map(<[u8]>::split_first)
}

const PART_BYTES: usize = 2048;
const MEMORY_MAX: usize = 8 << 20;
/// The command sorts the deletions that it reads together, so the records are held back as long as memory allows.
const RECORDS_BYTES_MAX: usize = 16 << 20;
