//! An unnamed file that holds a stream's parts in flight, so that they can be resent if a lane fails. Finished parts
//! are freed by punching holes, so a stream of any length needs little disk space.
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use dwcp_abi::wire::{PART_BYTES, StreamPart};
use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, OFlag, fallocate, open};
use nix::sys::stat::Mode;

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
        let (flags, mode) = (OFlag::O_RDWR | OFlag::O_CLOEXEC, Mode::S_IRUSR | Mode::S_IWUSR);
        let file = match open(&streams.state, flags | OFlag::O_TMPFILE, mode) {
            // Some file systems do not support `O_TMPFILE`; see open(2).
            Err(Errno::EOPNOTSUPP | Errno::EISDIR | Errno::ENOENT) => {
                let path = streams.state.join(format!("stream.{}.tmp", streams.next_number()));
                let file = open(&path, flags | OFlag::O_CREAT | OFlag::O_TRUNC, mode)?;
                std::fs::remove_file(&path)?;
                file
            }
            other => other?,
        };
        Ok(Self { file: Arc::new(file) })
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
