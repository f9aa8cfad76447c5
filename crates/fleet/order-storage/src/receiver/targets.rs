//! Writes pieces to the open partial files. Any number of threads do this without the receiver's lock, which is needed
//! only to open a file, to record its pieces and to commit it.
use std::collections::HashMap;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex, PoisonError, RwLock, Weak};

use dwcp_fstree::{BulkWriter, Filling, OpenPartial, Zeros, next_data};
use dwcp_sys::fs::write_full;
use nix::errno::Errno;

use crate::lock;

/// The open partial files of a receiver, by object number.
#[derive(Debug, Default)]
pub(super) struct Targets {
    open: Mutex<HashMap<u64, Weak<Target>>>,
    /// Partners request pieces soon after they are written, so those must stay in the page cache.
    forwards: bool,
}

/// One opening of a partial file.
#[derive(Debug)]
pub(super) struct Target {
    /// Writers share this lock. `None` once the file is closed, so a late duplicate cannot change a committed file.
    writer: RwLock<Option<Writer>>,
    pub(super) zeros: Zeros,
}

#[derive(Debug)]
struct Writer {
    file: Arc<OwnedFd>,
    bulk: Option<BulkWriter>,
    /// Buffered writes exclude each other in the kernel, which would spin while they wait.
    buffered: Mutex<()>,
}

impl Targets {
    pub(super) fn new(forwards: bool) -> Self {
        Self { forwards, ..Self::default() }
    }

    /// Makes a file of this size available to all threads, until [`Target::close`].
    pub(super) fn add(&self, object: u64, size: u64, partial: &OpenPartial) -> Arc<Target> {
        let filling = match partial.zeros {
            _ if self.forwards => Filling::InPlace,
            Zeros::Written => Filling::Whole,
            Zeros::Skipped | Zeros::Overwritten => Filling::Partly,
        };
        let file = Arc::clone(&partial.file);
        let writer = Writer { bulk: BulkWriter::new(&file, size, filling), file, buffered: Mutex::default() };
        let target = Arc::new(Target { writer: RwLock::new(Some(writer)), zeros: partial.zeros });
        let mut open = lock(&self.open);
        open.retain(|_, target| target.strong_count() > 0);
        open.insert(object, Arc::downgrade(&target));
        target
    }

    pub(super) fn find(&self, object: u64) -> Option<Arc<Target>> {
        lock(&self.open).get(&object)?.upgrade()
    }
}

impl Target {
    /// Writes each slice at its offset. Does nothing if the file has been closed.
    pub(super) fn write(&self, writes: &[(u64, &[u8])]) -> Result<(), Errno> {
        let writer = self.writer.read().unwrap_or_else(PoisonError::into_inner);
        let Some(writer) = &*writer else { return Ok(()) };
        if self.zeros == Zeros::Written {
            return writer.write(writes);
        }
        // The pages of zeros stay holes.
        let mut data = Vec::new();
        for &(offset, content) in writes {
            let (mut from, mut to) = next_data(content, 0);
            while from < to {
                data.push((offset + u64::from(from), &content[from as usize..to as usize]));
                (from, to) = next_data(content, to);
            }
        }
        writer.write(&data)
    }

    /// Waits for the writes in progress, and prevents later ones.
    pub(super) fn close(&self) {
        *self.writer.write().unwrap_or_else(PoisonError::into_inner) = None;
    }
}

impl Writer {
    fn write(&self, writes: &[(u64, &[u8])]) -> Result<(), Errno> {
        let is_direct = self.bulk.as_ref().is_some_and(BulkWriter::is_direct);
        let _exclusive = (!is_direct).then(|| lock(&self.buffered));
        match &self.bulk {
            Some(bulk) => bulk.write_all(writes),
            None => writes.iter().try_for_each(|(offset, bytes)| write_full(&self.file, bytes, *offset)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_that_is_overtaken_by_the_close_changes_nothing() {
        let file = tempfile::tempfile().unwrap();
        let writer = Writer {
            file: Arc::new(file.try_clone().unwrap().into()),
            bulk: None,
            buffered: Mutex::default(),
        };
        let target = Target { writer: RwLock::new(Some(writer)), zeros: Zeros::Written };
        target.write(&[(0, b"early")]).unwrap();
        target.close();
        target.write(&[(5, b"late")]).unwrap();
        assert_eq!(file.metadata().unwrap().len(), 5);
    }
}
