//! Reads the pieces that are no longer in memory when they are requested. Nothing here is verified.
use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use dwcp_fstree::{Content, TreeReader};
use nix::errno::Errno;

use crate::error::Error;
use crate::lock;
use crate::manifest::Extent;

/// The large files that were read last. The lock is never held during I/O.
#[derive(Default)]
pub(super) struct OpenFiles(Mutex<VecDeque<OpenFile>>);

struct OpenFile {
    /// The index of its entry.
    index: u64,
    content: Arc<Content>,
    opened_at: Instant,
}

impl OpenFiles {
    /// Reads an extent, and returns whether its file still has the entry's size and mtime. If the file is gone or too
    /// short, `out` is cleared, because a reused buffer may still hold this very piece.
    pub(super) fn read(
        &self,
        reader: &mut TreeReader,
        extent: &Extent<'_>,
        out: &mut [u8],
    ) -> Result<bool, Error> {
        let has_same_status = self.try_read(reader, extent, out).or_else(|error| {
            match error.raw_os_error().map(Errno::from_raw) {
                Some(
                    Errno::ENOENT
                    | Errno::ENOTDIR
                    | Errno::ELOOP
                    | Errno::ENXIO
                    | Errno::EACCES
                    | Errno::EXDEV
                    | Errno::ESTALE,
                ) => Ok(None),
                // The piece may be readable later.
                Some(Errno::EMFILE | Errno::ENFILE | Errno::ENOMEM) => Err(Error::Unavailable),
                Some(_) | None => Err(Error::system(error, "read it", extent.entry.name)),
            }
        })?;
        if has_same_status.is_none() {
            out.fill(0);
        }
        Ok(has_same_status == Some(true))
    }

    /// Removes the files that have been open for long enough. Dropping them can block.
    pub(super) fn take_expired(&self, now: Instant) -> Vec<Arc<Content>> {
        let mut files = lock(&self.0);
        let expired = files.partition_point(|file| now >= file.opened_at + OPEN_FOR);
        files.drain(..expired).map(|file| file.content).collect()
    }

    /// Returns `None` if the file is too short.
    fn try_read(
        &self,
        reader: &mut TreeReader,
        extent: &Extent<'_>,
        out: &mut [u8],
    ) -> io::Result<Option<bool>> {
        let header = &extent.entry.header;
        if header.size >= KEPT_BYTES_MIN {
            let content = self.open(reader, extent)?;
            let is_complete = content.read_bulk(&mut [(extent.offset, &mut *out)])? == out.len();
            return Ok(is_complete.then(|| content.has_size_and_mtime(header)));
        }
        let content = reader.open_content(extent.entry.name)?;
        let is_complete = content.read_once(out, extent.offset)? == out.len();
        Ok(is_complete.then(|| content.has_size_and_mtime(header)))
    }

    fn open(&self, reader: &mut TreeReader, extent: &Extent<'_>) -> io::Result<Arc<Content>> {
        if let Some(file) = lock(&self.0).iter().find(|file| file.index == extent.index) {
            return Ok(Arc::clone(&file.content));
        }
        let content = Arc::new(reader.open_content(extent.entry.name)?);
        // This refreshes the attribute cache of a network mount, and drops the pages of an older version.
        content.current_stamp()?;
        let mut files = lock(&self.0);
        let oldest = if files.len() >= OPEN_MAX { files.pop_front() } else { None };
        files.push_back(OpenFile {
            index: extent.index,
            content: Arc::clone(&content),
            opened_at: Instant::now(),
        });
        drop(files);
        drop(oldest);
        Ok(content)
    }
}

/// A smaller file has few pieces, and is never read with direct I/O.
const KEPT_BYTES_MIN: u64 = 16 << 20;
const OPEN_MAX: usize = 8;
/// An open file keeps its space after it is deleted, and on SMB it cannot be replaced.
const OPEN_FOR: Duration = Duration::from_secs(1);
