//! Shares the targets of the open partial files. Any number of threads write pieces without the receiver's lock, which is
//! needed only to open a file, to record its pieces and to commit it.
use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError, RwLock, Weak};

use dwcp_fstree::{Filling, OpenPartial, Target, Zeros};
use nix::errno::Errno;

use crate::lock;

/// The open partial files of a receiver, by object number.
#[derive(Debug, Default)]
pub(super) struct Targets {
    open: Mutex<HashMap<u64, Weak<SharedTarget>>>,
    /// Partners request pieces soon after they are written, so those must stay in the page cache.
    forwards: bool,
}

/// One opening of a partial file.
#[derive(Debug)]
pub(super) struct SharedTarget {
    /// Writers share this lock. `None` once the file is closed, so a late duplicate cannot change a committed file.
    writer: RwLock<Option<Target>>,
    pub(super) zeros: Zeros,
}

impl Targets {
    pub(super) fn new(forwards: bool) -> Self {
        Self { forwards, ..Self::default() }
    }

    /// Makes a file of this size available to all threads, until [`SharedTarget::close`].
    pub(super) fn add(&self, object: u64, size: u64, partial: &OpenPartial) -> Arc<SharedTarget> {
        let filling = match partial.zeros {
            _ if self.forwards => Filling::InPlace,
            Zeros::Written => Filling::Whole,
            Zeros::Skipped | Zeros::Overwritten => Filling::Partly,
        };
        let writer = partial.target(size, filling);
        let target = Arc::new(SharedTarget { writer: RwLock::new(Some(writer)), zeros: partial.zeros });
        let mut open = lock(&self.open);
        open.retain(|_, target| target.strong_count() > 0);
        open.insert(object, Arc::downgrade(&target));
        target
    }

    pub(super) fn find(&self, object: u64) -> Option<Arc<SharedTarget>> {
        lock(&self.open).get(&object)?.upgrade()
    }
}

impl SharedTarget {
    /// Writes each slice at its offset. Does nothing if the file has been closed.
    pub(super) fn write(&self, writes: &[(u64, &[u8])]) -> Result<(), Errno> {
        let writer = self.writer.read().unwrap_or_else(PoisonError::into_inner);
        writer.as_ref().map_or(Ok(()), |writer| writer.write_all(writes))
    }

    /// Waits for the writes in progress, and prevents later ones.
    pub(super) fn close(&self) {
        *self.writer.write().unwrap_or_else(PoisonError::into_inner) = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_that_is_overtaken_by_the_close_changes_nothing() {
        let file = tempfile::tempfile().unwrap();
        let writer = Target::new(Arc::new(file.try_clone().unwrap().into()));
        let target = SharedTarget { writer: RwLock::new(Some(writer)), zeros: Zeros::Written };
        target.write(&[(0, b"early")]).unwrap();
        target.close();
        target.write(&[(5, b"late")]).unwrap();
        assert_eq!(file.metadata().unwrap().len(), 5);
    }
}
