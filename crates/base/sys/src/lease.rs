//! Asks the kernel whether any process has a file open for writing, by taking a read lease and releasing it immediately
//! (`F_SETLEASE` in fcntl(2)). A writable shared mapping counts even after its descriptor was closed. Used by the
//! dataplane to find sources that can change without a new timestamp.
#![expect(unsafe_code, reason = "fcntl commands that nix does not wrap")]
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};

use nix::errno::Errno;

/// Whether any process has the file open for writing. `file` must be open read-only.
///
/// A process that opens the file for writing between the two system calls blocks until the lease is released, or gets
/// `EWOULDBLOCK` if it uses `O_NONBLOCK`. NFS and SMB clients report a writer whenever they hold no delegation.
///
/// # Errors
/// `EACCES` if the caller neither owns the file nor has `CAP_LEASE`; `EINVAL` if the file is not a regular file, or if
/// leases are disabled or unsupported.
pub fn has_writer(file: impl AsFd) -> Result<bool, Errno> {
    let file = file.as_fd();
    // A lease break sends SIGIO by default, which kills the process; SIGURG is ignored by default. Releasing a lease
    // resets the signal, so it is set every time.
    fcntl(file, F_SETSIG, libc::SIGURG)?;
    match fcntl(file, libc::F_SETLEASE, libc::F_RDLCK) {
        Ok(()) => fcntl(file, libc::F_SETLEASE, libc::F_UNLCK).map(|()| false),
        Err(Errno::EAGAIN) => Ok(true),
        Err(errno) => Err(errno),
    }
}

fn fcntl(file: BorrowedFd<'_>, command: libc::c_int, argument: libc::c_int) -> Result<(), Errno> {
    // SAFETY: both commands of this module take an integer and access no memory; the descriptor is borrowed, so it is
    // open.
    let result = unsafe { libc::fcntl(file.as_raw_fd(), command, argument) };
    Errno::result(result).map(drop)
}

/// include/uapi/asm-generic/fcntl.h.
const F_SETSIG: libc::c_int = 10;

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::File;

    #[test]
    fn writers_are_reported_and_readers_are_not() {
        let path = tempfile::NamedTempFile::new().unwrap().into_temp_path();
        let (file, _reader) = (File::open(&path).unwrap(), File::open(&path).unwrap());
        // A child process that another test has forked holds the creating descriptor until it calls exec.
        assert!((0..1_000_000).any(|_| has_writer(&file) == Ok(false)));
        let _writer = File::options().append(true).open(&path).unwrap();
        assert_eq!(has_writer(&file), Ok(true));
        assert!(has_writer(File::open("/dev/null").unwrap()).is_err());
    }

    #[test]
    fn lease_breaks_do_not_kill_the_process() {
        let path = tempfile::NamedTempFile::new().unwrap().into_temp_path();
        let file = File::open(&path).unwrap();
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| {
                (0..20_000).for_each(|_| drop(File::options().write(true).open(&path).unwrap()));
            });
            while !writer.is_finished() {
                has_writer(&file).unwrap();
            }
        });
    }
}
