//! Reads the listed files concurrently, ahead of the hasher, and returns them in the order of the listing.
use std::collections::VecDeque;
use std::sync::Arc;

use dwcp_fstree::{Operation, Task, TreeReader};

use super::builder::BATCH_BYTES;
use super::file_reader::{FileReader, Opened};
use super::scan::{Listed, Listing};
use crate::error::Error;
use crate::runs::run_length;

/// The entries between the listing and the hasher. They hold no open files.
pub(super) struct ReadAhead {
    /// `None` after its last entry.
    listing: Option<Listing>,
    reader: Arc<FileReader>,
    runs: VecDeque<Run>,
    /// The sum of [`Run::bytes`].
    bytes: u64,
    /// The rest of the run that was taken last.
    current: std::vec::IntoIter<Fetched>,
}

/// Consecutive entries, which one task reads.
struct Run {
    task: Task<Vec<Fetched>>,
    /// The memory that is reserved for them.
    bytes: u64,
}

enum Fetched {
    Read(Opened),
    /// The file needs too much memory, so it is opened in its turn.
    Postponed(Listed),
}

impl ReadAhead {
    pub(super) fn new(listing: Listing, reader: Arc<FileReader>) -> Self {
        Self {
            listing: Some(listing),
            reader,
            runs: VecDeque::new(),
            bytes: 0,
            current: Vec::new().into_iter(),
        }
    }

    /// Returns the next entry, or `None` at the end.
    pub(super) fn next_entry(&mut self) -> Result<Option<Opened>, Error> {
        loop {
            match self.current.next() {
                Some(Fetched::Read(opened)) => return Ok(Some(opened)),
                Some(Fetched::Postponed(listed)) => {
                    return Ok(Some(self.reader.open(&mut self.reader.tree.clone(), listed)));
                }
                None => self.start_runs()?,
            }
            let Some(run) = self.runs.pop_front() else { return Ok(None) };
            self.bytes -= run.bytes;
            self.current = run.task.wait().into_iter();
        }
    }

    fn start_runs(&mut self) -> Result<(), Error> {
        let window = &self.reader.window;
        let runs_max = RUNS_MIN.max(2 * window.width(Operation::Read));
        let length = run_length(window);
        while self.listing.is_some() && self.runs.len() < runs_max && self.bytes < BYTES_MAX {
            let mut entries = Vec::new();
            let mut bytes = 0;
            while entries.len() < length
                && bytes < RUN_BYTES
                && let Some(listing) = &mut self.listing
            {
                if let Some(listed) = listing.next_entry()? {
                    bytes += listed.header.size.min(BATCH_BYTES as u64) + listed.entry().extra.len() as u64;
                    entries.push(listed);
                } else {
                    self.listing = None;
                }
            }
            let reader = Arc::clone(&self.reader);
            let task = window.spawn(Operation::Read, move || {
                let mut tree = reader.tree.clone();
                entries.into_iter().map(|listed| fetch(&reader, &mut tree, listed)).collect()
            });
            self.bytes += bytes;
            self.runs.push_back(Run { task, bytes });
        }
        Ok(())
    }
}

/// Reads a file, and reads it again if it changes meanwhile. Nothing of it has been published at this point.
fn fetch(reader: &FileReader, tree: &mut TreeReader, mut listed: Listed) -> Fetched {
    for _ in 1..dwcp_fstree::READS_MAX {
        match fetch_once(reader, tree, listed) {
            Fetched::Read(Opened::Large(file)) if file.has_failed => listed = file.listed,
            fetched => return fetched,
        }
        std::thread::sleep(REREAD_PAUSE);
    }
    fetch_once(reader, tree, listed)
}

fn fetch_once(reader: &FileReader, tree: &mut TreeReader, listed: Listed) -> Fetched {
    let reserved = listed.header.size;
    if reserved > BATCH_BYTES as u64 {
        return Fetched::Postponed(listed);
    }
    match reader.open(tree, listed) {
        // A file that has grown since the scan exceeds its reservation.
        Opened::Large(file) if file.listed.header.size > reserved => Fetched::Postponed(file.listed),
        Opened::Small(file) if file.listed.header.size > reserved => Fetched::Postponed(file.listed),
        Opened::Large(mut file) => {
            file.read_ahead(reader);
            Fetched::Read(Opened::Large(file))
        }
        opened @ (Opened::Bare(_) | Opened::Small(_)) => Fetched::Read(opened),
    }
}

/// The time that a writer gets to finish.
const REREAD_PAUSE: std::time::Duration = std::time::Duration::from_millis(25);
const BYTES_MAX: u64 = 16 << 20;
/// A run ends after this size, so that larger files are spread over the threads.
const RUN_BYTES: u64 = 256 << 10;
/// These keep the threads busy while a segment is signed and flushed.
const RUNS_MIN: usize = 32;
