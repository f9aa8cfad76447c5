//! Shows other jobs on this host that an attempt is running, so that they do not remove its temporary files by age.
//!
//! The attempt holds a read lock on one byte of its destination directory, at an offset that is derived from the tag in
//! its temporary names (fcntl(2), "Open file description locks"). The kernel releases the lock if the process dies.
use std::os::fd::{AsFd, OwnedFd};

use dwcp_abi::wire::COMPONENTS_MAX;
use nix::fcntl::{FcntlArg, OFlag, fcntl, openat};
use nix::libc;
use nix::sys::stat::{Mode, fstat};

use crate::paths::regular::is_same;

/// Announces the attempt with this tag below `directory`, until the returned descriptor is closed.
pub(crate) fn announce(directory: impl AsFd, tag: u64) -> Option<OwnedFd> {
    // A duplicate would share its lock with descriptors that outlive the attempt.
    let own = open(directory, ".")?;
    fcntl(&own, FcntlArg::F_OFD_SETLK(&byte(tag, libc::F_RDLCK))).ok().map(|_| own)
}

/// Whether an attempt with this tag is announced in `directory` or above it.
pub(crate) fn is_running(directory: impl AsFd, tag: u64) -> bool {
    let parent = |child: &OwnedFd| {
        let parent = open(child, "..")?;
        (!is_same(&fstat(&parent).ok()?, &fstat(child).ok()?)).then_some(parent)
    };
    std::iter::successors(open(directory, "."), parent).take(COMPONENTS_MAX + 1).any(|ancestor| {
        let mut lock = byte(tag, libc::F_WRLCK);
        fcntl(&ancestor, FcntlArg::F_OFD_GETLK(&mut lock)).is_ok()
            && libc::c_int::from(lock.l_type) != libc::F_UNLCK
    })
}

fn open(directory: impl AsFd, name: &str) -> Option<OwnedFd> {
    openat(directory, name, OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC, Mode::empty()).ok()
}

fn byte(tag: u64, kind: libc::c_int) -> libc::flock {
    libc::flock {
        l_type: kind as libc::c_short,
        l_whence: libc::SEEK_SET as libc::c_short,
        // Temporary nodes claim their tags with locks below bit 62.
        l_start: (1 << 62 | tag >> 3).cast_signed(),
        l_len: 1,
        l_pid: 0,
    }
}
