//! `dwcp send - PEER:DEST -- pg_dump shop`: runs a program and sends its standard output. With a shell pipe, a failed
//! writer is indistinguishable from end of file.
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::process::{Child, Command};
use std::thread::sleep;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid};
use nix::unistd::Pid;

/// A child process. Dropping it terminates and reaps the process.
pub(super) struct Producer(Child);

impl Producer {
    /// Starts the program and returns the read end of its standard output.
    pub(super) fn start(program: &OsStr, arguments: &[OsString]) -> io::Result<(Self, File)> {
        let (output, input) = io::pipe()?;
        let child = Command::new(program).args(arguments).stdout(input).spawn()?;
        Ok((Self(child), File::from(OwnedFd::from(output))))
    }

    /// The process ID, which cannot be reused until this value is dropped.
    pub(super) fn pid(&self) -> Pid {
        Pid::from_raw(self.0.id().cast_signed())
    }

    fn has_ended(&mut self) -> bool {
        !matches!(self.0.try_wait(), Ok(None))
    }
}

impl Drop for Producer {
    /// Sends SIGTERM so that the process can clean up, then SIGKILL if it does not exit in time.
    fn drop(&mut self) {
        if self.has_ended() {
            return;
        }
        // If this fails, the process is already gone.
        let _ = kill(self.pid(), Signal::SIGTERM);
        let signalled = Instant::now();
        while signalled.elapsed() < TERM_TIMEOUT {
            if self.has_ended() {
                return;
            }
            sleep(PAUSE);
        }
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// Waits for a program to exit, without reaping it. Returns an error unless it succeeded.
pub(super) fn wait_for_success(pid: Pid) -> io::Result<()> {
    let how = match waitid(Id::Pid(pid), WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT)? {
        WaitStatus::Exited(_, 0) => return Ok(()),
        WaitStatus::Exited(_, code) => format!("exited with code {code}"),
        WaitStatus::Signaled(_, signal, _) => format!("was killed by {signal}"),
        other => format!("ended with status {other:?}"),
    };
    Err(io::Error::other(format!("it {how}: nothing is stored")))
}

/// Time allowed between SIGTERM and SIGKILL.
const TERM_TIMEOUT: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(10);
