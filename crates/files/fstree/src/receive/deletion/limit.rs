//! `--max-delete` across the attempts of a job. A killed attempt cannot report what it has deleted, so each attempt
//! stores the paths that it is about to delete. The limit applies to the union of these paths.
use crate::journal::Journal;
use std::io;
use std::path::PathBuf;

/// The extension of the journal's file, which is stored next to the job's change counts.
pub const DELETIONS_EXTENSION: &str = "deletions";

/// The planned deletions of one job. Without a file, every method does nothing.
#[derive(Debug, Default)]
pub(crate) struct PlannedDeletions {
    pub(crate) file: Option<PathBuf>,
    /// Present from [`PlannedDeletions::begin`] until [`PlannedDeletions::end`].
    journal: Option<Journal>,
}

impl PlannedDeletions {
    /// Reads the plans of earlier attempts and starts to add to them.
    pub(crate) fn begin(&mut self) -> io::Result<()> {
        self.journal = self.file.as_deref().map(Journal::open).transpose()?;
        Ok(())
    }

    /// Adds a path that this attempt will delete.
    pub(crate) fn insert(&mut self, path: &[u8]) {
        if let Some(journal) = &mut self.journal
            && !journal.contains(path)
        {
            journal.insert(path);
        }
    }

    /// The number of different paths in the plans of all attempts.
    pub(crate) fn count(&self) -> u64 {
        self.journal.as_ref().map_or(0, |journal| journal.count() as u64)
    }

    /// Makes the plan durable. This must succeed before the first deletion.
    pub(crate) fn commit(&mut self) -> io::Result<()> {
        let Some(journal) = self.journal.as_mut().filter(|journal| journal.count() > 0) else {
            return Ok(());
        };
        journal.write()?;
        journal.sync()
    }

    /// Stops adding paths, and drops a plan that was not committed.
    pub(crate) fn end(&mut self) {
        self.journal = None;
    }
}
