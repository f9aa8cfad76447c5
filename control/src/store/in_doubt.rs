//! In-doubt inserts. If the database connection drops during COMMIT, the client gets an error but the row may exist,
//! and a later control would run a job that was reported as rejected. These jobs are deleted before the store is used
//! again. A file in the state directory lists them, in case control exits before the server is back. Used by the
//! store's thread.
use std::fs::File;
use std::io::{ErrorKind, Read};
use std::path::{Path, PathBuf};

use dwcp_sys::fs::{Durability, PRIVATE, replace};

use super::Change;
use super::database::{Database, Fault, atomically};
use crate::jobs::JobRecord;

/// The ID and creation time of each in-doubt job. Writes are blocked while the list is not empty, so it holds at most
/// one batch.
#[derive(Debug)]
pub(super) struct InDoubt {
    jobs: Vec<(u64, u64)>,
    file: PathBuf,
}

impl InDoubt {
    /// An empty list. A previous control's list was resolved when the store was opened.
    pub(super) fn new(store_path: &Path) -> Self {
        Self { jobs: Vec::new(), file: store_path.with_extension("doubts") }
    }

    /// Loads the list that the previous control left.
    pub(super) fn load(store_path: &Path) -> Self {
        let mut in_doubt = Self::new(store_path);
        match read(&in_doubt.file) {
            Ok(jobs) => in_doubt.jobs = jobs,
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => {
                let next = "check `dwcp transfers` and cancel unwanted transfers";
                tracing::warn!(
                    component = "store",
                    %error,
                    next, "cannot read the in-doubt list; rejected transfers may run"
                );
                in_doubt.forget();
            }
        }
        in_doubt
    }

    /// Records writes that failed with an unknown outcome. Only inserts matter, because updates are retried.
    pub(super) fn handle_refused(&mut self, writes: &[(JobRecord, Change)], fault: &Fault) {
        if let Fault::Unreachable(_) = fault {
            let new = writes.iter().filter(|(_, change)| matches!(change, Change::Insert));
            self.jobs = new.map(|(record, _)| (record.id, record.created_ms)).collect();
            self.save();
        }
    }

    /// Writes and flushes the list. A power failure of this host must not lose it, because the rows on a remote server
    /// would survive.
    fn save(&self) {
        if self.jobs.is_empty() {
            return;
        }
        let encoded = serde_json::to_vec(&self.jobs).map_err(Into::into);
        if let Err(error) = encoded.and_then(|bytes| replace(&self.file, &bytes, PRIVATE, Durability::Synced))
        {
            tracing::warn!(
                component = "store",
                %error,
                "cannot save the in-doubt list; rejected transfers may run if control exits now"
            );
        }
    }

    fn forget(&mut self) {
        self.jobs.clear();
        // A leftover file is harmless: it lists jobs that do not exist.
        if let Err(error) = std::fs::remove_file(&self.file) {
            tracing::debug!(component = "store", %error, "cannot remove the in-doubt list");
        }
    }

    /// Deletes the in-doubt jobs. Their transaction is over by then, because the server releases the advisory lock only
    /// when the old session has ended.
    ///
    /// # Errors
    /// The server is still unreachable. The store must not be used.
    pub(super) fn resolve(&mut self, database: &mut dyn Database) -> Result<(), Fault> {
        if self.jobs.is_empty() {
            return Ok(());
        }
        let removed = atomically(database, |database| {
            let mut removed = 0;
            for (id, created_ms) in &self.jobs {
                removed += database.execute(REMOVE, &[(*id).into(), (*created_ms).into()])?;
            }
            Ok(removed)
        })?;
        self.forget();
        if removed > 0 {
            tracing::warn!(
                component = "store",
                removed,
                "deleted rejected transfers that the server had committed"
            );
        }
        Ok(())
    }
}

fn read(file: &Path) -> std::io::Result<Vec<(u64, u64)>> {
    let mut bytes = Vec::new();
    File::open(file)?.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(serde_json::from_slice(&bytes)?)
}

/// About six times the size of a full batch.
const FILE_BYTES_MAX: u64 = 64 << 10;
/// Also matches the creation time, because another control may have reused the ID.
const REMOVE: &str = "DELETE FROM jobs WHERE id = $1 AND created_ms = $2";
