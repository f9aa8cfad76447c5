//! `--keep-dirlinks`: opens the directories that symbolic links in the destination refer to.
use std::collections::HashSet;
use std::hash::{BuildHasher as _, RandomState};
use std::os::fd::OwnedFd;

use crate::paths::beneath::{self, Links};
use crate::paths::export::{Cursor, ExportDirectory};

/// Follows links below a destination. In an export, they are followed only inside it.
#[derive(Debug)]
pub(crate) struct KeptLinks {
    export: Option<ExportDirectory>,
    destination: Vec<u8>,
    /// Hashes of the paths of the links that the job has received. They are never followed, because the sender could
    /// then choose where its files go.
    received: HashSet<u64>,
    hasher: RandomState,
}

impl KeptLinks {
    pub(super) fn new(export: Option<ExportDirectory>, destination: Vec<u8>) -> Self {
        Self { export, destination, received: HashSet::new(), hasher: RandomState::new() }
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
        let path = [&self.destination[..], b"/", path].concat();
        let found =
            Cursor::new(self.export.as_ref()).ok()?.walk(&beneath::components(&path, Links::Follow)?).ok()?;
        beneath::open_directory(found, b".", Links::Refuse).ok()
    }
}

/// The capacity of a hash table with 2²² buckets, which takes 38 MB. Beyond it, no link is followed.
const RECEIVED_MAX: usize = 7 << 19;
