//! Collects the names of the merge files that a scan has read. A merge file can name further ones, so the job's own rules
//! do not tell them all.
use std::collections::HashSet;
use std::sync::{Arc, Mutex, PoisonError};

use crate::paths::temp_name::split;

/// The names, without their directories. Clones share them.
#[derive(Debug, Clone, Default)]
pub(crate) struct RuleFileNames(Arc<Mutex<HashSet<Vec<u8>>>>);

impl RuleFileNames {
    pub(super) fn insert(&self, path: &[u8]) {
        let mut names = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if names.len() < NAMES_MAX {
            names.insert(key(path));
        }
    }

    /// Whether the file at `path` may be one of them.
    pub(crate) fn may_contain(&self, path: &[u8]) -> bool {
        let names = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        names.len() == NAMES_MAX || !names.is_empty() && names.contains(&key(path))
    }
}

/// The source's file system may ignore case.
fn key(path: &[u8]) -> Vec<u8> {
    split(path).1.to_ascii_lowercase()
}

const NAMES_MAX: usize = 1 << 16;
