//! Large files and streams for a destination that accepts only sequential writes, such as an object-store mount. Chunks
//! arrive in any order, so the file is assembled in the spool directory below the state directory and then copied to
//! the destination in one pass. A spooled file is an ordinary partial file, so a later attempt resumes it.
//! With `--temp-dir`, all large files are assembled in that directory instead.
use super::dir_cache::Directory;
use super::files::{Access, create_exclusive, remove, write_all};
use super::filesystems::Volumes;
use crate::metadata::mode;
use crate::paths::beneath::{Links, open_directory};
use crate::storage::copy::copy_data;
use crate::storage::durable::{Times, sync_and_close};
use dwcp_sys::fs::has_room;
use nix::errno::Errno;
use nix::fcntl::AT_FDCWD;
use nix::sys::stat::{Mode, mkdirat};
use nix::sys::statvfs::fstatvfs;
use nix::sys::uio::pread;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The directory in which files are assembled. It is created on first use.
#[derive(Debug, Default)]
pub(crate) struct SpoolDirectory {
    path: Option<PathBuf>,
    opened: Option<Arc<Directory>>,
    temp_dir: Option<Arc<Directory>>,
}

impl SpoolDirectory {
    /// The spool directory of the node with this state directory.
    pub(crate) fn below(state: &Path) -> Self {
        Self { path: Some(state.join("spool")), ..Self::default() }
    }

    /// Makes this the spool directory of the node with this state directory, unless the job has its own.
    pub(crate) fn set_state_directory(&mut self, state: &Path) {
        *self = Self { temp_dir: self.temp_dir.take(), ..Self::below(state) };
    }

    /// Assembles all files in this directory.
    pub(crate) fn set_temp_dir(&mut self, directory: Arc<Directory>) {
        self.temp_dir = Some(directory);
    }

    pub(crate) fn is_temp_dir(&self) -> bool {
        self.temp_dir.is_some()
    }

    /// The spool directory, if files for `destination` must be assembled there.
    pub(crate) fn for_destination(
        &mut self,
        destination: &Directory,
        volumes: &mut Volumes,
    ) -> Result<Option<Arc<Directory>>, Errno> {
        if self.temp_dir.is_some() {
            return Ok(self.temp_dir.clone());
        }
        if destination.writes().random {
            return Ok(None);
        }
        let Some(path) = self.path.as_ref() else { return Ok(None) };
        if self.opened.is_none() {
            match mkdirat(AT_FDCWD, path, mode(0o700)) {
                Ok(()) | Err(Errno::EEXIST) => self.opened = Some(self.open(volumes)?),
                Err(errno) => return Err(errno),
            }
        }
        Ok(self.opened.clone())
    }

    /// Opens the spool directory if it exists.
    pub(crate) fn open(&self, volumes: &mut Volumes) -> Result<Arc<Directory>, Errno> {
        if let Some(directory) = &self.temp_dir {
            return Ok(Arc::clone(directory));
        }
        let path = self.path.as_ref().ok_or(Errno::ENOENT)?;
        volumes.adopt_spool(open_directory(AT_FDCWD, path.as_os_str().as_bytes(), Links::Follow)?)
    }
}

/// Whether the spool can take `bytes` more and still leave the state directory its reserve.
pub(crate) fn spool_has_space(spooled: &OwnedFd, bytes: u64) -> bool {
    // A tmpfs without a size limit reports no blocks.
    fstatvfs(spooled).map_or(true, |disk| disk.blocks() == 0 || has_room(&disk, bytes))
}

/// The temporary file at the destination that a spooled file is copied to.
pub(crate) struct Upload<'a> {
    pub(crate) directory: &'a Directory,
    pub(crate) name: &'a [u8],
    pub(crate) mode: Mode,
    pub(crate) size: u64,
    pub(crate) times: Option<Times>,
}

impl Upload<'_> {
    /// Copies `spooled`, lets `finish` set the metadata, and makes the copy durable. A failed copy is removed.
    pub(crate) fn run<T>(
        &self,
        spooled: &OwnedFd,
        finish: impl FnOnce(&OwnedFd) -> Result<T, Errno>,
    ) -> Result<T, Errno> {
        let file = create_exclusive(self.directory, self.name, self.mode, Access::Write)?;
        let finished = self.copy(spooled, &file).and_then(|()| finish(&file));
        // Object-store mounts refuse to remove a file that is open for writing.
        let closed = match finished {
            Ok(finished) => {
                sync_and_close(file, self.times, self.directory.capabilities.kind).map(|()| finished)
            }
            Err(errno) => {
                drop(file);
                Err(errno)
            }
        };
        closed.inspect_err(|_| remove(self.directory, self.name))
    }

    fn copy(&self, from: &OwnedFd, to: &OwnedFd) -> Result<(), Errno> {
        if self.directory.writes().random {
            return copy_data(from, to, self.size);
        }
        let mut buffer = vec![0; self.size.min(COPY_BYTES) as usize];
        let mut at = 0;
        while at < self.size {
            let wanted = (self.size - at).min(COPY_BYTES) as usize;
            match pread(from, &mut buffer[..wanted], at as i64) {
                Ok(0) => return Err(Errno::EIO),
                Ok(count) => {
                    write_all(to, &buffer[..count])?;
                    at += count as u64;
                }
                Err(Errno::EINTR) => {}
                Err(errno) => return Err(errno),
            }
        }
        Ok(())
    }
}

/// The reason for a refusal by [`spool_has_space`].
pub(crate) const SPOOL_FULL: &str = "the destination accepts only sequential writes, so the file is assembled in the \
    receiver's state directory, which needs the file's size plus 1 GiB of free space: free some there";
const COPY_BYTES: u64 = 1 << 20;
