//! Access to the files that jobs keep in a state directory: pins, journals, lists and reports.
//!
//! A daemon keeps them on disk. The state of a temporary node ends with its process, so that node holds them
//! [in memory](InMemory), and does not depend on free space in any file system. Each file is then a memfd, and its path
//! is only a key. All descriptors of such a file share one offset, so callers must read and write at explicit offsets,
//! or only append.
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::sys::memfd::{MFdFlags, memfd_create};
use nix::sys::statvfs::fstatvfs;

use crate::fs::{has_room, unnamed_file};

/// Keeps the files below one state directory in memory until it is dropped.
#[derive(Debug)]
pub struct InMemory(PathBuf);

impl InMemory {
    /// The directory need not exist. Its node must run one job at a time.
    #[must_use]
    pub fn new(state: &Path) -> Self {
        stores().push(Store { state: state.to_owned(), files: Vec::new() });
        Self(state.to_owned())
    }
}

impl Drop for InMemory {
    fn drop(&mut self) {
        stores().retain(|store| store.state != self.0);
    }
}

/// How a file is opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// The file must exist.
    Read,
    /// A missing file is created. An existing one keeps its content.
    Write,
    /// As `Write`, and every write goes to the end.
    Append,
}

/// Opens a file. It is readable with any access.
///
/// # Errors
/// The system's error.
pub fn open(path: &Path, access: Access) -> io::Result<File> {
    with_store(path, |store| store.open(path, access)).unwrap_or_else(|| {
        let writes = access != Access::Read;
        File::options().read(true).write(writes).create(writes).append(access == Access::Append).open(path)
    })
}

/// Reads a whole file.
///
/// # Errors
/// The system's error.
pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    read_from(&open(path, Access::Read)?, 0, u64::MAX)
}

/// Reads at most `bytes_max` from the offset `start`.
///
/// # Errors
/// The system's error.
pub fn read_from(file: &File, start: u64, bytes_max: u64) -> io::Result<Vec<u8>> {
    let length = file.metadata()?.len().saturating_sub(start).min(bytes_max);
    let mut bytes = vec![0; length as usize];
    file.read_exact_at(&mut bytes, start)?;
    Ok(bytes)
}

/// Sets the content of a file. This is neither atomic nor durable.
///
/// # Errors
/// The system's error.
pub fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let file = open(path, Access::Write)?;
    file.write_all_at(bytes, 0)?;
    file.set_len(bytes.len() as u64)
}

/// Gives an open file a path in a state directory whose files are in memory. The file itself may be on a disk.
pub(crate) fn adopt(path: &Path, file: File) -> io::Result<()> {
    with_store(path, |store| store.insert(path, file)).ok_or(ErrorKind::Unsupported.into())
}

/// Removes a file.
///
/// # Errors
/// The system's error.
pub fn remove(path: &Path) -> io::Result<()> {
    let removed = with_store(path, |store| store.take(path).map(drop).ok_or(ErrorKind::NotFound.into()));
    removed.unwrap_or_else(|| fs::remove_file(path))
}

/// Creates a directory and its parents, unless its files are in memory.
///
/// # Errors
/// The system's error.
pub fn create_directory(path: &Path) -> io::Result<()> {
    if is_in_memory(path) { Ok(()) } else { fs::create_dir_all(path) }
}

/// Creates a file without a name, which may grow large. It is in memory only if the other files are, and the state
/// directory has no space for it.
///
/// # Errors
/// The system's error.
pub fn unnamed(state: &Path) -> io::Result<File> {
    let file = unnamed_file(state);
    let has_space = file.as_ref().is_ok_and(|file| fstatvfs(file).is_ok_and(|disk| has_room(&disk, 0)));
    if has_space || !is_in_memory(state) { file } else { memory_file() }
}

/// Whether a path belongs to a state directory whose files are in memory.
#[must_use]
pub fn is_in_memory(path: &Path) -> bool {
    with_store(path, |_| ()).is_some()
}

/// Releases the files below a directory, if they are in memory.
pub(crate) fn release_below(directory: &Path) {
    with_store(directory, |store| store.files.retain(|(path, _)| !path.starts_with(directory)));
}

/// The files of one state directory, with the most recently opened one last.
struct Store {
    state: PathBuf,
    files: Vec<(PathBuf, File)>,
}

impl Store {
    fn open(&mut self, path: &Path, access: Access) -> io::Result<File> {
        let file = match self.take(path) {
            Some(file) => file,
            None if access == Access::Read => return Err(ErrorKind::NotFound.into()),
            None => memory_file()?,
        };
        let duplicate = file.try_clone();
        self.insert(path, file);
        let duplicate = duplicate?;
        if access == Access::Append {
            fcntl(&duplicate, FcntlArg::F_SETFL(OFlag::O_APPEND))?;
        }
        Ok(duplicate)
    }

    fn insert(&mut self, path: &Path, file: File) {
        self.take(path);
        // A peer's jobs leave files behind, and a watch may run for months.
        if self.files.len() == FILES_MAX {
            self.files.remove(0);
        }
        self.files.push((path.to_owned(), file));
    }

    fn take(&mut self, path: &Path) -> Option<File> {
        let index = self.files.iter().position(|(known, _)| known == path)?;
        Some(self.files.remove(index).1)
    }
}

fn memory_file() -> io::Result<File> {
    Ok(memfd_create(c"dwcp-state", MFdFlags::MFD_CLOEXEC)?.into())
}

fn with_store<T>(path: &Path, action: impl FnOnce(&mut Store) -> T) -> Option<T> {
    stores().iter_mut().find(|store| path.starts_with(&store.state)).map(action)
}

fn stores() -> MutexGuard<'static, Vec<Store>> {
    static STORES: Mutex<Vec<Store>> = Mutex::new(Vec::new());
    STORES.lock().unwrap_or_else(PoisonError::into_inner)
}

/// One job uses fewer than half of these, so only the files of earlier jobs are evicted.
const FILES_MAX: usize = 24;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_in_memory_need_no_directory_and_only_unused_ones_are_evicted() {
        let space = tempfile::tempdir().unwrap();
        let state = space.path().join("missing");
        let memory = InMemory::new(&state);
        let used = state.join("jobs/used");
        write(&used, b"pin").unwrap();
        for number in 0..FILES_MAX {
            write(&state.join(number.to_string()), b"").unwrap();
            assert_eq!(read(&used).unwrap(), b"pin");
        }
        assert!(read(&state.join("0")).is_err() && read(&state.join("1")).is_ok());
        assert!(unnamed(&state).is_ok());
        drop(memory);
        assert!(read(&used).is_err() && unnamed(&state).is_err());
    }
}
