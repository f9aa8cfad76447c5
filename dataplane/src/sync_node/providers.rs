//! The sources of a temporary node that are not files, such as the disks of a running guest.
use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use dwcp_fstree::Provider;

/// Providers by the path with which the node's own jobs name them. The peer cannot fetch them. Clones share their entries.
#[derive(Debug, Clone, Default)]
pub struct Providers(Arc<Mutex<ByPath>>);

type ByPath = HashMap<Vec<u8>, Arc<dyn Provider>>;

impl Providers {
    /// Makes later jobs read this provider instead of the path's file.
    pub fn insert(&self, path: &[u8], provider: Arc<dyn Provider>) {
        self.lock().insert(path.to_vec(), provider);
    }

    /// Makes later jobs read the path's file.
    pub fn remove(&self, path: &[u8]) {
        self.lock().remove(path);
    }

    pub(crate) fn get(&self, path: &[u8]) -> Option<Arc<dyn Provider>> {
        self.lock().get(path).cloned()
    }

    fn lock(&self) -> MutexGuard<'_, ByPath> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
