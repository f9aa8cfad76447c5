//! Sends notifications and descriptors to the service manager. Used by both daemons.
//!
//! The sd-notify crate formats the messages and reads the watchdog's variables. Its send functions are not used: they
//! block if the manager stops reading, and they do not support sockets in the abstract namespace.
use std::os::fd::{AsFd, BorrowedFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::Path;
use std::time::Duration;

use sd_notify::NotifyState;

use super::is_name;

/// The service manager's socket. Without one, notifications are discarded.
#[derive(Debug, Default)]
pub struct Notifier {
    socket: Option<UnixDatagram>,
    watchdog_timeout: Option<Duration>,
}

impl Notifier {
    /// Reads `$NOTIFY_SOCKET`, `$WATCHDOG_USEC` and `$WATCHDOG_PID`.
    #[must_use]
    pub fn from_environment() -> Self {
        let address = std::env::var_os("NOTIFY_SOCKET").and_then(|name| match name.as_bytes() {
            [b'@', name @ ..] => SocketAddr::from_abstract_name(name).ok(),
            _ => SocketAddr::from_pathname(Path::new(&name)).ok(),
        });
        Self {
            socket: address.and_then(|address| connect(&address).ok()),
            watchdog_timeout: sd_notify::watchdog_enabled().filter(|timeout| !timeout.is_zero()),
        }
    }

    /// The time without a `WATCHDOG=1` after which the manager kills this process (`WatchdogSec` in the unit), or
    /// `None` if the manager has no watchdog. sd_watchdog_enabled(3) recommends feeding it at half this interval.
    #[must_use]
    pub fn watchdog_timeout(&self) -> Option<Duration> {
        self.watchdog_timeout
    }

    /// How often to feed the watchdog: every `usual`, or at a quarter of the manager's timeout if that is shorter.
    #[must_use]
    pub fn feed_interval(&self, usual: Duration) -> Duration {
        self.watchdog_timeout.map_or(usual, |timeout| usual.min(timeout / 4).max(FEED_INTERVAL_MIN))
    }

    /// Sends `READY=1`, `WATCHDOG=1`, `STOPPING=1` or `STATUS=…`.
    pub fn send(&self, state: &str) {
        self.notify(&[NotifyState::Custom(state)], &[]);
    }

    /// Stores a descriptor with the manager, which passes it to the next run of this process under `name`. Does nothing
    /// if the name is invalid.
    pub fn keep(&self, name: &str, descriptor: BorrowedFd<'_>) {
        if is_name(name) {
            // FDPOLL=0 stops the manager from dropping a descriptor on hangup; the service makes that decision itself.
            let states = [NotifyState::FdStore, NotifyState::Custom("FDPOLL=0"), NotifyState::FdName(name)];
            self.notify(&states, &[descriptor]);
        }
    }

    /// Removes the descriptor with this name from the manager's store.
    pub fn forget(&self, name: &str) {
        if is_name(name) {
            self.notify(&[NotifyState::FdStoreRemove, NotifyState::FdName(name)], &[]);
        }
    }

    fn notify(&self, states: &[NotifyState<'_>], descriptors: &[BorrowedFd<'_>]) {
        let Some(socket) = &self.socket else { return };
        let message = states.iter().map(NotifyState::to_string).collect::<Vec<_>>().join("\n");
        if let Err(error) = crate::fd_passing::send(socket.as_fd(), message.as_bytes(), descriptors) {
            tracing::debug!(%error, "service manager not notified");
        }
    }
}

fn connect(address: &SocketAddr) -> std::io::Result<UnixDatagram> {
    let socket = UnixDatagram::unbound()?;
    // A manager that does not read must not block its services.
    socket.set_nonblocking(true)?;
    socket.connect_addr(address)?;
    Ok(socket)
}

const FEED_INTERVAL_MIN: Duration = Duration::from_millis(10);

#[cfg(test)]
impl Notifier {
    /// Connects to a test's socket.
    pub(super) fn at(path: &Path) -> Self {
        Self {
            socket: Some(connect(&SocketAddr::from_pathname(path).unwrap()).unwrap()),
            watchdog_timeout: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_watchdog_timeout_shortens_the_feed_interval() {
        let interval = |timeout_ms: Option<u64>| {
            let notifier = Notifier { socket: None, watchdog_timeout: timeout_ms.map(Duration::from_millis) };
            notifier.feed_interval(Duration::from_secs(1)).as_millis()
        };
        assert_eq!([None, Some(30_000), Some(1000), Some(1)].map(interval), [1000, 1000, 250, 10]);
    }
}
