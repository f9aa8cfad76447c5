//! Descriptors that the service manager stored for the previous run of this process. Called once, at startup.
#![expect(unsafe_code, reason = "ownership of descriptors that are known by number alone")]
use std::os::fd::{BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::sync::atomic::{AtomicBool, Ordering};

use nix::fcntl::{FcntlArg, FdFlag, fcntl};

/// Takes the descriptors listed in `$LISTEN_FDS` with their names, and sets close-on-exec. Returns nothing if the
/// variables are meant for another process, or on a second call. Call it before opening any file; otherwise a number
/// that the manager left unused could refer to that file.
#[must_use]
pub fn inherited() -> Vec<(String, OwnedFd)> {
    static TAKEN: AtomicBool = AtomicBool::new(false);
    let variable = |name| std::env::var(name).unwrap_or_default();
    let count = promised(&variable("LISTEN_PID"), &variable("LISTEN_FDS"), std::process::id());
    // Relaxed is enough, because a second caller only returns an empty list.
    if count == 0 || TAKEN.swap(true, Ordering::Relaxed) {
        return Vec::new();
    }
    let names = variable("LISTEN_FDNAMES");
    let mut names = names.split(':');
    let numbers = FIRST..FIRST + count;
    numbers.filter_map(|number| Some((names.next().unwrap_or_default().to_owned(), take(number)?))).collect()
}

fn promised(pid: &str, count: &str, own: u32) -> RawFd {
    if pid.parse() != Ok(own) {
        return 0;
    }
    count.parse().unwrap_or(0).clamp(0, super::KEPT_MAX as RawFd)
}

fn take(number: RawFd) -> Option<OwnedFd> {
    // SAFETY: the descriptor is only passed to `fcntl`, which returns EBADF if it is not open.
    let borrowed = unsafe { BorrowedFd::borrow_raw(number) };
    fcntl(borrowed, FcntlArg::F_SETFD(FdFlag::FD_CLOEXEC)).ok()?;
    // SAFETY: the descriptor is open, and sd_listen_fds(3) gives this process ownership of it. `inherited` takes each
    // number only once.
    Some(unsafe { OwnedFd::from_raw_fd(number) })
}

/// SD_LISTEN_FDS_START.
pub(super) const FIRST: RawFd = 3;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_for_another_process_are_ignored() {
        assert_eq!(promised("7", "2", 7), 2);
        assert_eq!(promised("8", "2", 7), 0);
        assert_eq!(promised("", "2", 7), 0);
        for invalid in ["", "-1", "two", "99999999999999"] {
            assert_eq!(promised("7", invalid, 7), 0, "{invalid}");
        }
        assert_eq!(promised("7", "100000", 7), super::super::KEPT_MAX as RawFd);
    }
}
