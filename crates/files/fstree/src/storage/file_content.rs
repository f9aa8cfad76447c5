//! The part of [`Content`](super::content::Content) that is specific to a regular file or a block device.
use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _};
use std::ops::Range;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::UNIX_EPOCH;

use dwcp_engine::FinalCheck;
use nix::errno::Errno;
use nix::unistd::{Whence, lseek};

use super::bulk::reader::BulkReader;
use super::caches::{drop_pages, has_server};
use super::consistency::{OpenedVersion, may_have_writer};
use super::extents::may_report_false_holes;
use super::file_system::FileSystem;
use super::stamp::FileStamp;

#[derive(Debug)]
pub(super) struct FileContent {
    /// It is created on demand, because a small file that is read once needs none.
    reader: OnceLock<BulkReader>,
    had_writer: OnceLock<bool>,
    pub(super) fd: Arc<OwnedFd>,
}

impl FileContent {
    pub(super) const fn new(fd: Arc<OwnedFd>) -> Self {
        Self { reader: OnceLock::new(), had_writer: OnceLock::new(), fd }
    }

    /// The first call can block.
    pub(super) fn reader(&self) -> &BulkReader {
        self.reader.get_or_init(|| BulkReader::new(Arc::clone(&self.fd)))
    }

    pub(super) fn existing_reader(&self) -> Option<&BulkReader> {
        self.reader.get()
    }

    pub(super) fn is_on_object_store(&self) -> bool {
        match self.existing_reader() {
            Some(reader) => reader.is_on_object_store(),
            None => FileSystem::of(&self.fd).is_object_store(),
        }
    }

    pub(super) fn is_hole(&self, range: Range<u64>) -> bool {
        let is_reported = match lseek(&self.fd, range.start.cast_signed(), Whence::SeekData) {
            Ok(data) => data.unsigned_abs() >= range.end,
            // No data follows the offset.
            Err(errno) => errno == Errno::ENXIO,
        };
        is_reported && !may_report_false_holes(&self.fd)
    }

    /// Lets the kernel copy the data, so that it can make a reflink.
    pub(super) fn copy_to(&self, copy: &mut File, size: u64) -> io::Result<u64> {
        const STEP_BYTES: u64 = 32 << 20;
        let mut file = File::from(self.fd.try_clone()?);
        file.rewind()?;
        let copy_step = |offset: u64| {
            let length = STEP_BYTES.min(size - offset);
            self.reader().pages().prepare(offset, length as usize);
            io::copy(&mut (&file).take(length), copy)
        };
        (0..size).step_by(STEP_BYTES as usize).map(copy_step).sum()
    }

    pub(super) fn note_writers(&self, stamp: FileStamp) {
        self.had_writer.get_or_init(|| may_have_writer(&self.fd, &stamp));
    }

    pub(super) fn check_with(&self, stamp: FileStamp, is_unchanged: impl FnOnce() -> bool) -> FinalCheck {
        let had_writer = self.had_writer.get().copied().unwrap_or(true);
        OpenedVersion { stamp, had_writer }.check_with(&self.fd, is_unchanged)
    }

    /// The page cache of a network mount would only repeat the first read.
    pub(super) fn prepare_second_read(&self) {
        if has_server(&self.fd) {
            drop_pages(&self.fd);
            if let Some(reader) = self.existing_reader() {
                reader.restart();
            }
        }
    }

    pub(super) fn path(&self) -> Option<Arc<[u8]>> {
        let identify = |path: &Path| fs::metadata(path).ok().map(|found| (found.dev(), found.ino()));
        let link = PathBuf::from(format!("/proc/self/fd/{}", self.fd.as_raw_fd()));
        let path = fs::read_link(&link).ok()?;
        (identify(&path)? == identify(&link)?).then(|| path.as_os_str().as_bytes().into())
    }

    pub(super) fn inode_and_birth(&self) -> Option<[u64; 2]> {
        let found = File::from(self.fd.try_clone().ok()?).metadata().ok()?;
        let birth = found.created().ok().and_then(|birth| birth.duration_since(UNIX_EPOCH).ok());
        Some([found.ino(), birth.map_or(0, |birth| birth.as_nanos() as u64)])
    }
}
