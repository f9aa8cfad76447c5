//! `--keep-dirlinks` and `--no-implied-dirs`: opens the directories that symbolic links in the destination refer to.
use std::collections::HashSet;
use std::hash::{BuildHasher as _, RandomState};
use std::os::fd::OwnedFd;
use std::sync::Arc;

use crate::paths::beneath::{self, Links};
use crate::paths::export::{Cursor, ExportDirectory};
use crate::source::selection::Selection;

/// Follows links below a destination. In an export, they are followed only inside it.
#[derive(Debug)]
pub(crate) struct KeptLinks {
    export: Option<ExportDirectory>,
    destination: Vec<u8>,
    /// Hashes of the paths of the links that the job has received. They are never followed, because the sender could
    /// then choose where its files go.
    received: HashSet<u64>,
    hasher: RandomState,
    /// If this is set, only the links on the way to these paths are followed.
    listed: Option<Arc<Selection>>,
}

impl KeptLinks {
    pub(super) fn new(export: Option<ExportDirectory>, destination: Vec<u8>) -> Self {
        Self { export, destination, received: HashSet::new(), hasher: RandomState::new(), listed: None }
    }

    /// Follows only the links that lead to listed paths, and only inside the destination.
    pub(crate) fn on_the_way_to(listed: Arc<Selection>, destination: OwnedFd) -> Self {
        Self { listed: Some(listed), ..Self::new(Some(destination.into()), Vec::new()) }
    }

    pub(crate) fn note_received(&mut self, path: &[u8]) {
        if self.received.len() < RECEIVED_MAX {
            self.received.insert(self.hasher.hash_one(path));
        }
    }

    /// The directory that the link at `path` below the destination refers to.
    pub(super) fn open(&self, path: &[u8]) -> Option<OwnedFd> {
        if self.received.len() >= RECEIVED_MAX || self.received.contains(&self.hasher.hash_one(path)) {
            return None;
        }
        if self.listed.as_ref().is_some_and(|listed| !listed.implies(path)) {
            return None;
        }
        let path = [&self.destination[..], b"/", path].concat();
        let found =
            Cursor::new(self.export.as_ref()).ok()?.walk(&beneath::components(&path, Links::Follow)?).ok()?;
        beneath::open_directory(found, b".", Links::Refuse).ok()
    }
}

/// The capacity of a hash table with 2²² buckets, which takes 38 MB. Beyond it, no link is followed.
const RECEIVED_MAX: usize = 7 << 19;
