//! Shows that a daemon has not exited yet. A daemon closes its socket first, and then still saves its state. It therefore
//! holds a lock on a file beside the socket, which only its exit releases (flock(2)).
use std::fs::{File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

/// Takes the lock that belongs to `socket`, for the rest of this process's life.
///
/// # Errors
/// The system's error.
pub fn hold(socket: &Path) -> io::Result<()> {
    let file = File::options().append(true).create(true).open(path_of(socket))?;
    // The lock is shared, so that a successor need not wait for it.
    file.lock_shared()?;
    std::mem::forget(file);
    Ok(())
}

/// Whether a process that has listened at `socket` still exists.
#[must_use]
pub fn is_held(socket: &Path) -> bool {
    File::open(path_of(socket)).is_ok_and(|file| matches!(file.try_lock(), Err(TryLockError::WouldBlock)))
}

fn path_of(socket: &Path) -> PathBuf {
    socket.with_added_extension("lock")
}
