//! Remembers the merge files of a destination as they were when a job first looked at them, because the job may replace
//! them before it deletes.
use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::{Arc, Mutex, PoisonError};

/// The files of one job. Clones share them.
#[derive(Debug, Clone, Default)]
pub(super) struct FirstVersions(Arc<Mutex<Files>>);

#[derive(Debug, Default)]
struct Files {
    /// By a hash of the path; `None` if the file did not exist.
    texts: HashMap<u64, Option<Vec<u8>>>,
    hasher: RandomState,
    bytes: usize,
}

impl FirstVersions {
    /// The text of the file `name` in a directory below the destination. `read` is called only the first time.
    pub(super) fn get(
        &self,
        directory: &[u8],
        name: &[u8],
        read: impl FnOnce() -> Result<Option<Vec<u8>>, String>,
    ) -> Result<Option<Vec<u8>>, String> {
        let mut files = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let key = files.hasher.hash_one((directory, name));
        if let Some(known) = files.texts.get(&key) {
            return Ok(known.clone());
        }
        if files.bytes > BYTES_MAX {
            return Err(format!(
                "the destination's rule files exceed {} MiB; send its subdirectories separately",
                BYTES_MAX >> 20
            ));
        }
        let text = read()?;
        files.bytes += ENTRY_BYTES + text.as_ref().map_or(0, Vec::len);
        files.texts.insert(key, text.clone());
        Ok(text)
    }
}

const BYTES_MAX: usize = 256 << 20;
const ENTRY_BYTES: usize = size_of::<(u64, Vec<u8>)>();
