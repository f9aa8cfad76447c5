//! Reads the pieces that are no longer in memory when they are requested. Nothing here is verified.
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
pub(super) struct OpenFiles(Mutex<Vec<OpenFile>>);

struct OpenFile {
    /// The index of its entry.
    index: u64,
    content: Arc<Content>,
    is_on_object_store: bool,
    expires_at: Instant,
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
        lock(&self.0).extract_if(.., |file| now >= file.expires_at).map(|file| file.content).collect()
    }

    /// Returns `None` if the file is too short.
    fn try_read(
        &self,
        reader: &mut TreeReader,
        extent: &Extent<'_>,
        out: &mut [u8],
    ) -> io::Result<Option<bool>> {
        let header = &extent.entry.header;
        let has_other_pieces = (out.len() as u64) < header.size;
        let kept = if has_other_pieces { find(&mut lock(&self.0), extent.index) } else { None };
        let content = match kept {
            Some(content) => content,
            None => {
                let content = reader.open_content(extent.entry.name)?;
                // On an object store, each open would start another download.
                if header.size >= KEPT_BYTES_MIN || has_other_pieces && content.is_on_object_store() {
                    self.keep(content, extent.index)?
                } else {
                    let is_complete = content.read_once(out, extent.offset)? == out.len();
                    return Ok(is_complete.then(|| content.has_size_and_mtime(header)));
                }
            }
        };
        let is_complete = content.read_bulk(&mut [(extent.offset, &mut *out)])? == out.len();
        Ok(is_complete.then(|| content.has_size_and_mtime(header)))
    }

    fn keep(&self, content: Content, index: u64) -> io::Result<Arc<Content>> {
        // This refreshes the attribute cache of a network mount, and drops the pages of an older version.
        content.current_stamp()?;
        let is_on_object_store = content.is_on_object_store();
        let content = Arc::new(content);
        let mut files = lock(&self.0);
        // Another thread may have opened the file meanwhile.
        if let Some(earlier) = find(&mut files, index) {
            drop(files);
            return Ok(earlier);
        }
        let oldest = (files.len() >= OPEN_MAX).then(|| files.remove(0));
        let expires_at = Instant::now() + if is_on_object_store { DOWNLOAD_IDLE_MAX } else { OPEN_FOR };
        files.push(OpenFile { index, content: Arc::clone(&content), is_on_object_store, expires_at });
        drop(files);
        drop(oldest);
        Ok(content)
    }
}

/// A file on an object store stays open for as long as it is used, so that its download continues.
fn find(files: &mut [OpenFile], index: u64) -> Option<Arc<Content>> {
    let file = files.iter_mut().find(|file| file.index == index)?;
    if file.is_on_object_store {
        file.expires_at = Instant::now() + DOWNLOAD_IDLE_MAX;
    }
    Some(Arc::clone(&file.content))
}

/// A smaller file has few pieces, and is never read with direct I/O.
const KEPT_BYTES_MIN: u64 = 16 << 20;
const OPEN_MAX: usize = 8;
/// An open file keeps its space after it is deleted, and on SMB it cannot be replaced.
const OPEN_FOR: Duration = Duration::from_secs(1);
/// On a slow path, seconds may pass between two requests.
const DOWNLOAD_IDLE_MAX: Duration = Duration::from_secs(10);
