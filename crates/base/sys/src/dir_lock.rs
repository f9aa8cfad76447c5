//! An exclusive lock on a directory. Without it, a second process would replace the first one's sockets and make it
//! unreachable.
use std::fs::{File, TryLockError};
use std::io;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// A directory lock, held until it is dropped or the process exits (flock(2)).
#[derive(Debug)]
pub struct DirLock {
    _directory: File,
}

impl DirLock {
    /// Locks `directory`, waiting up to `timeout` because a killed holder needs a moment to exit. Returns `None` if the
    /// directory stays locked.
    ///
    /// # Errors
    /// The system's error. Some network file systems cannot lock directories.
    pub fn acquire(directory: &Path, timeout: Duration) -> io::Result<Option<Self>> {
        let opened = File::open(directory)?;
        let until = Instant::now() + timeout;
        loop {
            match opened.try_lock() {
                Ok(()) => return Ok(Some(Self { _directory: opened })),
                Err(TryLockError::WouldBlock) if Instant::now() < until => sleep(POLL_INTERVAL),
                Err(TryLockError::WouldBlock) => return Ok(None),
                Err(TryLockError::Error(error)) => return Err(error),
            }
        }
    }
}

const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_is_exclusive_until_dropped() {
        let directory = tempfile::TempDir::new().unwrap();
        let acquire = || DirLock::acquire(directory.path(), Duration::ZERO).unwrap();
        let first = acquire();
        assert!(first.is_some() && acquire().is_none());
        drop(first);
        assert!(acquire().is_some());
        assert!(DirLock::acquire(&directory.path().join("missing"), Duration::ZERO).is_err());
    }
}
