//! Lets the receiver of a local copy share the blocks of a large source file instead of writing them (a reflink). Both
//! nodes of a local copy are in one process, so the sender can lend its open files to the receiver.
//!
//! The receiver treats the shared blocks like those that an earlier attempt has written. The sender therefore still
//! reads and hashes them, and the receiver reads its file back and compares the digests before the rename.
use std::collections::HashMap;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use dwcp_abi::wire::CHUNK_BYTES;
use dwcp_fstree::Content;

/// The large files that the sender has announced, by object number. A temporary node runs one job at a time.
#[derive(Debug, Default)]
pub struct LocalSources(Mutex<HashMap<u64, Weak<Content>>>);

impl LocalSources {
    /// Lends a file for as long as the sender has it open.
    pub(crate) fn lend(&self, object: u64, file: &Arc<Content>) {
        let mut files = self.lock();
        files.retain(|_, file| file.strong_count() > 0);
        files.insert(object, Arc::downgrade(file));
    }

    /// Makes `target` share the whole chunks of an object of `size` bytes, and returns their range. Returns `None` if
    /// the file was not lent, or if the two files cannot share blocks.
    pub(crate) fn share_blocks(&self, object: u64, size: u64, target: &OwnedFd) -> Option<(u64, u64)> {
        let source = self.lock().remove(&object)?.upgrade()?;
        let end = size - size % u64::from(CHUNK_BYTES);
        (end > 0 && source.reflink_to(target, end).is_ok()).then_some((0, end))
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<u64, Weak<Content>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
