//! Notices changes of the mount table without reading it (proc_pid_mounts(5)).
use std::fs::File;
use std::os::fd::AsFd as _;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

/// An observer of this process's mounts.
#[derive(Debug)]
pub(super) struct MountChanges(File);

impl MountChanges {
    /// Returns `None` if `/proc` is not available.
    pub(super) fn observe() -> Option<Self> {
        File::open("/proc/self/mountinfo").ok().map(Self)
    }

    /// Whether anything may have been mounted or unmounted since the previous call.
    pub(super) fn take(&self) -> bool {
        poll(&mut [PollFd::new(self.0.as_fd(), PollFlags::POLLPRI)], PollTimeout::ZERO) != Ok(0)
    }
}
