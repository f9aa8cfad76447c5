//! File operations that the daemons and the CLI share, such as atomic replacement, unnamed temporary files, and the
//! free space that is reserved on the state directory's file system. All of them block.
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::fd::AsFd;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use nix::errno::Errno;
use nix::sys::statvfs::Statvfs;
use nix::sys::uio::pread;

/// Whether a replacement must survive a power failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Durability {
    /// Calls fsync(2) on the file before the rename, and on its directory afterwards.
    Synced,
    /// Leaves the data in the page cache. After a power failure the file may be old, empty or truncated.
    Unsynced,
}

/// Replaces or creates `path` atomically, by renaming the temporary file `path.with_extension("new")`. The umask
/// applies to `mode`. The caller must not replace the same path from two threads concurrently.
///
/// # Errors
/// The system's error. The temporary file is removed.
pub fn replace(path: &Path, bytes: &[u8], mode: u32, durability: Durability) -> io::Result<()> {
    let replacement = Replacement::create(path, path.with_extension("new"), mode)?;
    replacement.file().write_all(bytes)?;
    replacement.commit(durability)
}

/// Opens a file for writing from its start, and makes it [`PRIVATE`] first. Unlike [`replace`], it follows a symbolic link.
///
/// # Errors
/// The system's error.
pub fn create_private(path: &Path) -> io::Result<File> {
    let file = File::options().write(true).create(true).truncate(true).mode(PRIVATE).open(path)?;
    let found = file.metadata()?;
    if found.is_file() && found.permissions().mode() & 0o077 != 0 {
        match file.set_permissions(std::fs::Permissions::from_mode(PRIVATE)) {
            // FAT and some network file systems have no modes.
            Err(error)
                if matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::Unsupported) => {}
            result => result?,
        }
    }
    Ok(file)
}

/// A temporary file that takes its target's name on [`commit`](Self::commit), and is removed if it is dropped without a
/// commit. Use it instead of [`replace`] to stream the content, choose the temporary name or change the owner.
#[derive(Debug)]
pub struct Replacement {
    file: File,
    target: PathBuf,
    temporary: PathBuf,
    is_renamed: bool,
}

impl Replacement {
    /// Creates `temporary`, which must be in the same directory as `target`. The umask applies to `mode`.
    ///
    /// # Errors
    /// The system's error.
    pub fn create(target: &Path, temporary: PathBuf, mode: u32) -> io::Result<Self> {
        // An existing entry is never opened: it may have looser permissions, or be a symlink that redirects the write.
        remove_if_present(&temporary)?;
        let file = File::options().write(true).create_new(true).mode(mode).open(&temporary)?;
        Ok(Self { file, target: target.to_owned(), temporary, is_renamed: false })
    }

    /// The temporary file, open for writing.
    #[must_use]
    pub fn file(&self) -> &File {
        &self.file
    }

    /// Renames the file to its target.
    ///
    /// # Errors
    /// The system's error. If only the fsync of the directory failed, the target already has the new content.
    pub fn commit(mut self, durability: Durability) -> io::Result<()> {
        if durability == Durability::Synced {
            self.file.sync_all()?;
        }
        fs::rename(&self.temporary, &self.target)?;
        self.is_renamed = true;
        match durability {
            Durability::Synced => File::open(parent(&self.target))?.sync_all(),
            Durability::Unsynced => Ok(()),
        }
    }
}

impl Drop for Replacement {
    fn drop(&mut self) {
        if !self.is_renamed {
            // If this fails, the next replacement removes the file.
            drop(fs::remove_file(&self.temporary));
        }
    }
}

/// The directory that contains `path`, which is `.` for a bare file name.
#[must_use]
pub fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Removes a file. A missing file is not an error.
pub fn remove_if_present(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// Listens on a Unix socket to which only its owner may connect. It replaces the socket of an earlier process.
pub fn listen_private(path: &Path) -> io::Result<UnixListener> {
    remove_if_present(path)?;
    let listener = UnixListener::bind(path)?;
    fs::set_permissions(path, fs::Permissions::from_mode(PRIVATE))?;
    Ok(listener)
}

/// Reads from `offset` until the buffer is full or the file ends. Returns the number of bytes read.
pub fn read_full(file: impl AsFd, buffer: &mut [u8], offset: u64) -> Result<usize, Errno> {
    let mut done = 0;
    while done < buffer.len() {
        match pread(&file, &mut buffer[done..], (offset + done as u64) as i64) {
            Ok(0) => break,
            Ok(count) => done += count,
            Err(Errno::EINTR) => {}
            Err(errno) => return Err(errno),
        }
    }
    Ok(done)
}

/// Creates a readable and writable file without a name in `directory`. The kernel frees it when it is closed.
///
/// # Errors
/// The system's error, for example because the disk is full.
pub fn unnamed_file(directory: &Path) -> io::Result<File> {
    let mut options = File::options();
    options.read(true).write(true).mode(PRIVATE).custom_flags(libc::O_TMPFILE);
    match options.open(directory) {
        // Some file systems do not support `O_TMPFILE`; see open(2).
        Err(error)
            if matches!(error.raw_os_error(), Some(libc::EOPNOTSUPP | libc::EISDIR | libc::ENOENT)) =>
        {
            create_and_unlink(directory)
        }
        other => other,
    }
}

fn create_and_unlink(directory: &Path) -> io::Result<File> {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    // The directory's lock admits one process, so a file with this name can only be left over from a crash.
    let path = directory.join(format!("stream.{}.tmp", NEXT.fetch_add(1, Ordering::Relaxed)));
    let file =
        File::options().read(true).write(true).create(true).truncate(true).mode(PRIVATE).open(&path)?;
    fs::remove_file(&path)?;
    Ok(file)
}

/// Whether a file system has space for `bytes` in addition to [`FREE_BYTES_MIN`].
#[must_use]
pub fn has_room(disk: &Statvfs, bytes: u64) -> bool {
    disk.blocks_available().saturating_mul(disk.fragment_size()) >= bytes.saturating_add(FREE_BYTES_MIN)
}

/// Free space that baselines and spools leave on the state directory's file system.
pub const FREE_BYTES_MIN: u64 = 1 << 30;

/// The mode of a file that only its owner may read and write.
pub const PRIVATE: u32 = 0o600;

/// Writes all bytes at an offset.
///
/// # Errors
/// The system's error.
pub fn write_full(file: impl AsFd, mut bytes: &[u8], mut at: u64) -> Result<(), Errno> {
    while !bytes.is_empty() {
        match nix::sys::uio::pwrite(&file, bytes, at as i64) {
            Ok(0) => return Err(Errno::EIO),
            Ok(count) => (bytes, at) = (&bytes[count..], at + count as u64),
            Err(Errno::EINTR) => {}
            Err(errno) => return Err(errno),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{FileExt as _, MetadataExt as _, symlink};

    use super::*;

    fn names(directory: &Path) -> Vec<String> {
        let entries = fs::read_dir(directory).unwrap();
        let mut names: Vec<_> =
            entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    #[test]
    fn replace_sets_content_and_mode_and_ignores_a_stale_temporary() {
        for durability in [Durability::Synced, Durability::Unsynced] {
            let directory = tempfile::tempdir().unwrap();
            let at = |name| directory.path().join(name);
            fs::write(at("keys.json"), "old").unwrap();
            fs::write(at("other"), "untouched").unwrap();
            symlink(at("other"), at("keys.new")).unwrap();
            replace(&at("keys.json"), b"new", PRIVATE, durability).unwrap();
            assert_eq!(fs::read(at("keys.json")).unwrap(), b"new");
            assert_eq!(fs::metadata(at("keys.json")).unwrap().mode() & 0o777, PRIVATE);
            assert_eq!(fs::read(at("other")).unwrap(), b"untouched");
            assert_eq!(names(directory.path()), ["keys.json", "other"]);
        }
    }

    #[test]
    fn an_abandoned_or_failed_replacement_leaves_only_the_target() {
        let directory = tempfile::tempdir().unwrap();
        let target = directory.path().join("target");
        fs::create_dir(&target).unwrap();
        drop(Replacement::create(&target, directory.path().join("part"), PRIVATE).unwrap());
        let error = replace(&target, b"new", PRIVATE, Durability::Synced).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::IsADirectory);
        assert_eq!(names(directory.path()), ["target"]);
    }

    #[test]
    fn an_unnamed_file_holds_data_and_has_no_directory_entry() {
        let directory = tempfile::tempdir().unwrap();
        for create in [unnamed_file, create_and_unlink] {
            let (file, mut read) = (create(directory.path()).unwrap(), [0; 4]);
            file.write_all_at(b"data", 0).unwrap();
            file.read_exact_at(&mut read, 0).unwrap();
            assert_eq!(&read, b"data");
            assert!(names(directory.path()).is_empty());
        }
    }

    #[test]
    fn has_room_leaves_the_reserve_free() {
        let disk = nix::sys::statvfs::statvfs(&std::env::temp_dir()).unwrap();
        let free = disk.blocks_available() * disk.fragment_size();
        assert_eq!(has_room(&disk, free.saturating_sub(FREE_BYTES_MIN)), free >= FREE_BYTES_MIN);
        assert!(!has_room(&disk, free.saturating_sub(FREE_BYTES_MIN) + 1));
    }
}
