//! Announces a large file again after it has changed while it was read. The new object continues the old one in the same
//! file at the receiver, so only the parts that differ are sent. The later reads are therefore short enough to fit
//! between two commits of a database.
use std::os::fd::OwnedFd;
use std::sync::Arc;

use dwcp_abi::wire::EntryHeader;

use super::scanner::{PACK_BYTES_MIN, Scanner};
use super::scattered_pack::ScatteredPack;
use super::source_file::FoundObject;
use crate::storage::clock_tick::await_next_tick;
use crate::storage::content::Content;
use crate::storage::stamp::FileStamp;

/// How often a file is read before it counts as one that keeps changing.
pub const READS_MAX: usize = 5;

/// An announced regular file that may be read again.
#[derive(Debug)]
pub struct Reread {
    /// The same inode is read again, because the first announcement has carried its other metadata.
    pub(super) file: Arc<OwnedFd>,
    pub(super) stamp: FileStamp,
    pub(super) header: EntryHeader,
    pub(super) path: Vec<u8>,
    pub(super) is_sparse: bool,
    /// The number of reads that have been announced.
    pub(super) reads: usize,
}

impl Reread {
    /// The path under which the file arrives.
    #[must_use]
    pub fn path(&self) -> &[u8] {
        &self.path
    }
}

impl Scanner {
    /// Returns a pack that announces the file's current size and mtime, and the new object.
    ///
    /// # Panics
    /// If the entry does not fit into an empty pack. It has fitted before, with its records.
    pub fn reannounce(&mut self, mut reread: Box<Reread>) -> (ScatteredPack, FoundObject) {
        // Without a new status, the final check fails and reports the file.
        let stamp = FileStamp::of_file(&reread.file).unwrap_or(reread.stamp);
        // A write in the same clock tick as the previous one would leave the timestamps unchanged.
        await_next_tick(&stamp);
        let content = Arc::new(Content::with_stamp(Arc::clone(&reread.file), stamp));
        self.objects += 1;
        let header = EntryHeader {
            object: self.objects,
            size: content.size(),
            mtime_s: stamp.mtime.0,
            mtime_ns: stamp.mtime.1.clamp(0, 999_999_999) as u32,
            ..reread.header
        };
        let mut pack = ScatteredPack::new(self.examiner.plan.content.digest_kind, PACK_BYTES_MIN);
        assert!(pack.append(header, &reread.path, &[]).is_ok(), "one entry fits into a pack");
        reread.reads += 1;
        let found = FoundObject {
            object: header.object,
            content,
            size: header.size,
            old_version: None,
            is_sparse: reread.is_sparse,
            parts: Vec::new(),
            reread: (reread.reads < READS_MAX).then_some(reread),
        };
        (pack, found)
    }
}
