//! Reaps the processes that the supervisor adopts if it is PID 1, such as the background processes of hooks.
use nix::errno::Errno;
use nix::sys::wait::{Id, WaitPidFlag, waitid, waitpid};

/// Reaps the children that have exited, up to the first one among `daemons`. That one's exit status belongs to its
/// handle, so the caller must call this again after it has waited for a daemon.
pub(super) fn reap(daemons: &[Option<u32>]) {
    loop {
        let exited = waitid(Id::All, WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT);
        let orphan = match exited.map(|status| status.pid()) {
            Ok(Some(pid)) if !daemons.contains(&Some(pid.as_raw().cast_unsigned())) => Some(pid),
            // nix cannot decode a death by a real-time signal, and omits the PID. Waiting for any child finds the same one.
            Err(Errno::EINVAL) => None,
            Ok(_) | Err(_) => return,
        };
        // The exit status of an orphan is of no use.
        let _status = waitpid(orphan, Some(WaitPidFlag::WNOHANG));
    }
}
