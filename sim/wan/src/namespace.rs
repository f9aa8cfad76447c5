//! One end of a link: an anonymous network namespace, which disappears with its last user. Work runs in it on dedicated
//! threads, and processes started from those threads inherit it.
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::process::{Command, Stdio};
use std::thread;

use nix::sched::{CloneFlags, setns, unshare};

/// A network namespace.
#[derive(Debug)]
pub struct Namespace {
    file: File,
}

impl Namespace {
    /// Creates a namespace that contains only a loopback device, which is up.
    ///
    /// # Errors
    /// Any system error; `PermissionDenied` without CAP_SYS_ADMIN.
    pub fn new() -> io::Result<Self> {
        let file = on_a_thread(|| {
            unshare(CloneFlags::CLONE_NEWNET)?;
            File::open("/proc/thread-self/ns/net")
        })?;
        let namespace = Self { file };
        namespace.ip("link set dev lo up")?;
        Ok(namespace)
    }

    /// Another handle of the same namespace.
    ///
    /// # Errors
    /// The system's error.
    pub fn try_clone(&self) -> io::Result<Self> {
        Ok(Self { file: self.file.try_clone()? })
    }

    /// Runs `work` in the namespace, on a dedicated thread.
    ///
    /// # Errors
    /// Fails if the namespace cannot be entered or `work` fails.
    ///
    /// # Panics
    /// Panics if `work` panics.
    pub fn run<T: Send, E: Send + From<io::Error>>(
        &self,
        work: impl FnOnce() -> Result<T, E> + Send,
    ) -> Result<T, E> {
        on_a_thread(|| {
            setns(&self.file, CloneFlags::CLONE_NEWNET).map_err(io::Error::from)?;
            work()
        })
    }

    /// Runs iproute2's `ip` in the namespace, with space-separated arguments.
    ///
    /// # Errors
    /// Fails if `ip` is not installed or fails; the error includes its output.
    pub fn ip(&self, arguments: &str) -> io::Result<()> {
        self.run(|| {
            let output = Command::new("ip").args(arguments.split(' ')).stdin(Stdio::null()).output()?;
            if output.status.success() {
                return Ok(());
            }
            let stderr = String::from_utf8_lossy(&output.stderr);
            Err(io::Error::other(format!("ip {arguments}: {}", stderr.trim())))
        })
    }

    /// Sets a sysctl in the namespace, for example `net/ipv4/tcp_rmem`.
    ///
    /// # Errors
    /// Any system error.
    pub fn set(&self, variable: &str, value: &str) -> io::Result<()> {
        self.run(|| fs::write(format!("/proc/sys/{variable}"), value))
    }

    /// Reads the namespace's TCP counters.
    ///
    /// # Errors
    /// Any system error; `InvalidData` if the file has an unexpected format.
    pub fn tcp_totals(&self) -> io::Result<TcpTotals> {
        let text: String = self.run(|| fs::read_to_string("/proc/thread-self/net/snmp"))?;
        TcpTotals::parse(&text).ok_or_else(|| io::ErrorKind::InvalidData.into())
    }

    /// Returns one of Linux's own TCP counters, such as `TCPOFOQueue` (Documentation/networking/snmp_counter.rst).
    ///
    /// # Errors
    /// Any system error; `InvalidData` if the kernel lacks the counter.
    pub fn tcp_counter(&self, name: &str) -> io::Result<u64> {
        let text: String = self.run(|| fs::read_to_string("/proc/thread-self/net/netstat"))?;
        counter(&text, "TcpExt: ", name).ok_or_else(|| io::ErrorKind::InvalidData.into())
    }

    /// Returns the number of packets that a device dropped before they were read.
    ///
    /// # Errors
    /// Any system error; `InvalidData` if the file has an unexpected format.
    pub(crate) fn device_drops(&self, device: &str) -> io::Result<u64> {
        let text: String = self.run(|| fs::read_to_string("/proc/thread-self/net/dev"))?;
        transmit_drops(&text, device).ok_or_else(|| io::ErrorKind::InvalidData.into())
    }
}

impl AsFd for Namespace {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}

/// TCP segment counters, as defined in RFC 4022.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TcpTotals {
    /// Segments sent, excluding retransmissions.
    pub sent: u64,
    /// Segments retransmitted.
    pub resent: u64,
}

impl TcpTotals {
    fn parse(text: &str) -> Option<Self> {
        Some(Self {
            sent: counter(text, "Tcp: ", "OutSegs")?,
            resent: counter(text, "Tcp: ", "RetransSegs")?,
        })
    }
}

/// A protocol has two lines with its prefix: the names, and then the values.
fn counter(text: &str, prefix: &str, wanted: &str) -> Option<u64> {
    let mut lines = text.lines().filter_map(|line| line.strip_prefix(prefix));
    let (names, values) = (lines.next()?, lines.next()?);
    let place = names.split(' ').position(|name| name == wanted)?;
    values.split(' ').nth(place)?.parse().ok()
}

/// Each line is `name:`, eight receive counters, and then the transmit counters `bytes packets errors drops …`.
fn transmit_drops(text: &str, device: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.trim().strip_prefix(device)?.strip_prefix(':'))?;
    line.split_whitespace().nth(8 + 3)?.parse().ok()
}

fn on_a_thread<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    thread::scope(|scope| match scope.spawn(work).join() {
        Ok(done) => done,
        Err(panic) => std::panic::resume_unwind(panic),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernels_tables_are_read() {
        let snmp = "Ip: A B\nIp: 1 2\nTcp: RtoMin OutSegs RetransSegs\nTcp: 200 12 3\n";
        assert_eq!(TcpTotals::parse(snmp), Some(TcpTotals { sent: 12, resent: 3 }));
        assert_eq!(TcpTotals::parse("Tcp: A\n"), None);
        let devices = "Inter-| Receive\n  lo: 1 2 3 4 5 6 7 8 9 10 11 12 13\nwan0:1 2 3 4 5 6 7 8 9 10 11 99 13 14 15 16\n";
        assert_eq!(transmit_drops(devices, "wan0"), Some(99));
        assert_eq!(transmit_drops(devices, "wan1"), None);
    }
}
