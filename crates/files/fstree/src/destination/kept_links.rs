//! `--keep-dirlinks` and `--no-implied-dirs`: opens the directories that symbolic links in the destination refer to.
use std::fmt::Debug;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;

use crate::paths::beneath;
use crate::paths::beneath::Links;
use crate::paths::export::{Cursor, ExportDirectory};
use crate::paths::selection::Selection;
use crate::spill::{SpillMap, path_key};

/// Follows links below a destination. In an export, they are followed only inside it.
#[derive(Debug)]
pub(crate) struct KeptLinks {
    export: Option<ExportDirectory>,
    destination: Vec<u8>,
    /// Hashes of the paths of the links that the job has received. They are never followed, because the sender could
    /// then choose where its files go.
    received: SpillMap<0>,
    /// A path could not be stored, so no link is followed.
    is_incomplete: bool,
    /// If this is set, only the links on the way to these paths are followed.
    listed: Option<Arc<Selection>>,
}

impl KeptLinks {
    pub(super) fn new(export: Option<ExportDirectory>, destination: Vec<u8>) -> Self {
        Self { export, destination, received: SpillMap::default(), is_incomplete: false, listed: None }
    }

    /// Follows only the links that lead to listed paths, and only inside the destination.
    pub(crate) fn on_the_way_to(listed: Arc<Selection>, destination: OwnedFd) -> Self {
        Self { listed: Some(listed), ..Self::new(Some(destination.into()), Vec::new()) }
    }

    pub(crate) fn note_received(&mut self, path: &[u8]) {
        self.is_incomplete |= !self.received.insert(path_key(path), []);
    }

    pub(crate) fn spill_to(&mut self, state: &Path) {
        self.received.spill_to(state);
    }

    /// The directory that the link at `path` below the destination refers to.
    pub(crate) fn open(&self, path: &[u8]) -> Option<OwnedFd> {
        if self.is_incomplete || !matches!(self.received.get(path_key(path)), Ok(None)) {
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
