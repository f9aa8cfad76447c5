//! Replaces a release's small state files on a full disk.
//!
//! A *spare* is an allocated file in the same directory. It is overwritten in place and then renamed, so no block is
//! needed. Deleting a reserve would not do, because the application that has filled the disk could take the freed blocks.
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use dwcp_sys::fs::{Durability, PRIVATE, parent};
use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, RenameFlags, posix_fallocate, renameat2};

/// The sizes of the spares with which a switch ends after its exchange: for its record, and its carried paths.
pub(super) const FOR_SWITCH: &[u32] = &[SMALL_BYTES, LARGE_BYTES];
/// A return creates a record, its rules and two lists of paths. The other spares serve to replace those.
pub(super) const FOR_RETURN: &[u32] =
    &[SMALL_BYTES, SMALL_BYTES, SMALL_BYTES, LARGE_BYTES, LARGE_BYTES, LARGE_BYTES];

/// Creates the spares that `directory` lacks.
pub(super) fn allocate(directory: &Path, sizes: &[u32]) -> io::Result<()> {
    for (path, bytes) in paths(directory).zip(sizes) {
        let file = File::options().write(true).create(true).truncate(false).mode(PRIVATE).open(path)?;
        match posix_fallocate(&file, 0, (*bytes).into()) {
            // Such a file system cannot reserve blocks, which must not prevent releases.
            Err(Errno::EOPNOTSUPP | Errno::EINVAL) => {}
            result => result?,
        }
    }
    Ok(())
}

/// Gives the spares in `from`, which has no other entries, to the directory `to`, which need not exist.
pub(super) fn hand_over(from: &Path, to: &Path) -> io::Result<()> {
    if to.exists() {
        let mut pairs = paths(from).zip(paths(to)).filter(|(spare, _)| spare.exists());
        return pairs.try_for_each(|(spare, target)| fs::rename(spare, target));
    }
    // A new directory would need a block too.
    fs::rename(from, to)?;
    flush(parent(to))
}

/// Replaces or creates a file atomically and durably, from a spare if the disk is full.
pub(super) fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let full = match dwcp_sys::fs::replace(path, bytes, PRIVATE, Durability::Synced) {
        Err(error) if is_full(&error) => error,
        result => return result,
    };
    let directory = parent(path);
    // A killed process may have left an exchange unflushed, so that a spare still has the file's name on the disk.
    flush(directory)?;
    // The repetition of an interrupted switch must not use up the spares.
    if fs::read(path).is_ok_and(|present| present == bytes) {
        return Ok(());
    }
    let spare = smallest(directory, bytes.len() as u64).ok_or(full)?;
    let file = File::options().write(true).open(&spare)?;
    file.write_all_at(bytes, 0)?;
    file.set_len(bytes.len() as u64)?;
    file.sync_all()?;
    // The replaced file becomes a spare, so a record can be replaced any number of times.
    let flags = if path.exists() { RenameFlags::RENAME_EXCHANGE } else { RenameFlags::empty() };
    renameat2(AT_FDCWD, &spare, AT_FDCWD, path, flags)?;
    flush(directory)
}

pub(super) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

/// The smallest spare whose blocks can hold this many bytes.
fn smallest(directory: &Path, bytes: u64) -> Option<PathBuf> {
    let with_capacity = |path| Some((fs::metadata(&path).ok()?.blocks() * STAT_BLOCK_BYTES, path));
    let fitting = paths(directory).filter_map(with_capacity).filter(|(capacity, _)| *capacity >= bytes);
    fitting.min().map(|(_, path)| path)
}

fn paths(directory: &Path) -> impl Iterator<Item = PathBuf> {
    (0..FOR_RETURN.len()).map(|number| directory.join(format!("spare-{number}")))
}

fn flush(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

const SMALL_BYTES: u32 = 4 << 10;
const LARGE_BYTES: u32 = 64 << 10;
/// The unit of `st_blocks` (stat(2)).
const STAT_BLOCK_BYTES: u64 = 512;
