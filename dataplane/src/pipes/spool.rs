//! An unnamed file that holds a stream's parts in flight, so that they can be resent if a lane fails. Finished parts
//! are freed by punching holes, so a stream of any length needs little disk space.
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use dwcp_abi::wire::{PART_BYTES, StreamPart};
use dwcp_sys::fs::unnamed_file;
use nix::fcntl::{FallocateFlags, fallocate};

use super::Streams;

/// An unnamed file for a stream's parts.
#[derive(Debug, Clone)]
pub struct Spool {
    file: Arc<OwnedFd>,
}

impl Spool {
    /// Creates a spool in the state directory.
    ///
    /// # Errors
    /// Fails if the file cannot be created, for example because the disk is full.
    pub fn new(streams: &Streams) -> io::Result<Self> {
        Ok(Self { file: Arc::new(unnamed_file(&streams.state)?.into()) })
    }

    /// The file.
    #[must_use]
    pub fn file(&self) -> &Arc<OwnedFd> {
        &self.file
    }

    /// Duplicates the descriptor for positional reads and writes.
    pub(crate) fn handle(&self) -> io::Result<File> {
        Ok(File::from(self.file.as_fd().try_clone_to_owned()?))
    }

    /// Frees a part's disk space.
    pub fn release(&self, part: StreamPart) {
        let flags = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
        if let Err(errno) = fallocate(&self.file, flags, part.start() as i64, PART_BYTES as i64) {
            tracing::debug!(%errno, "cannot punch a hole in the spool; its space is freed when the stream ends");
        }
    }
}

/// Writes `bytes` at offset `at` within a part.
pub(super) fn write_at(file: &File, part: StreamPart, at: usize, bytes: &[u8]) -> io::Result<()> {
    file.write_all_at(bytes, part.start() + at as u64)
}
