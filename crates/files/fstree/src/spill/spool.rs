//! Collects a stream of bytes in a file without a name.
use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use dwcp_sys::fs::FREE_BYTES_MIN;

use super::space::{FALLBACK_FACTOR, SpillFile};

/// A buffered writer. Content that fits its buffer never touches a disk.
#[derive(Debug)]
pub struct Spool {
    /// The state directory; `None` in a command.
    state: Option<PathBuf>,
    /// A file system is chosen only if it has this much space.
    expected_bytes: u64,
    buffer: Vec<u8>,
    file: Option<SpillFile>,
}

impl Spool {
    /// A spool in `$TMPDIR` or `/var/tmp`.
    #[must_use]
    pub const fn temporary() -> Self {
        // The size is unknown. A disk with less space than this would take less than the fallback in memory.
        let expected_bytes = MEMORY_BYTES as u64 * FALLBACK_FACTOR;
        Self { state: None, expected_bytes, buffer: Vec::new(), file: None }
    }

    /// A spool for this many bytes, at the node with this state directory.
    #[must_use]
    pub fn of_node(state: &Path, expected_bytes: u64) -> Self {
        Self { state: Some(state.to_owned()), expected_bytes, buffer: Vec::new(), file: None }
    }

    /// Returns the file with all that was written. Its offset is 0.
    ///
    /// # Errors
    /// The system's error, or too little free space.
    pub fn finish(mut self) -> io::Result<File> {
        let file = self.file.take().map_or_else(|| SpillFile::create_in_memory(MEMORY_BYTES), Ok);
        self.append_to(file).map(SpillFile::into_file)
    }

    /// The number of bytes that were written.
    pub(super) fn length(&self) -> u64 {
        self.file.as_ref().map_or(0, SpillFile::length) + self.buffer.len() as u64
    }

    /// Moves the buffer into `file`, and words any error for the user.
    fn append_to(&mut self, file: io::Result<SpillFile>) -> io::Result<SpillFile> {
        let appended = file.and_then(|mut file| file.append(&self.buffer).map(|()| file));
        self.buffer.clear();
        appended.map_err(|error| {
            let place =
                if self.state.is_some() { "the node's state directory" } else { "$TMPDIR or /var/tmp" };
            let text = format!(
                "cannot write to {place}, where {} GiB must stay free: {error}",
                FREE_BYTES_MIN >> 30
            );
            io::Error::new(error.kind(), text)
        })
    }
}

/// After an error, the spool has lost its content and must be dropped.
impl Write for Spool {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.buffer.extend_from_slice(bytes);
        if self.buffer.len() >= BUFFER_BYTES {
            let file = match (self.file.take(), &self.state) {
                (Some(file), _) => Ok(file),
                (None, Some(state)) => SpillFile::create(Some(state), self.expected_bytes, MEMORY_BYTES),
                (None, None) => SpillFile::create_temporary(self.expected_bytes, MEMORY_BYTES),
            };
            self.file = Some(self.append_to(file)?);
        }
        Ok(bytes.len())
    }

    /// Nothing can read the file before [`Spool::finish`].
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

const BUFFER_BYTES: usize = 1 << 20;
/// Without disk space, a spool takes up to [`FALLBACK_FACTOR`] times this much memory.
const MEMORY_BYTES: usize = 16 << 20;
