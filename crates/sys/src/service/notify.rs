//! Sends notifications and descriptors to the service manager. Used by both daemons.
use std::os::fd::{AsFd, BorrowedFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::Path;

use super::is_name;

/// The service manager's socket. Without one, notifications are discarded.
#[derive(Debug, Default)]
pub struct Notifier {
    socket: Option<UnixDatagram>,
}

impl Notifier {
    /// Reads `$NOTIFY_SOCKET`.
    #[must_use]
    pub fn from_environment() -> Self {
        let address = std::env::var_os("NOTIFY_SOCKET").and_then(|name| match name.as_bytes() {
            [b'@', name @ ..] => SocketAddr::from_abstract_name(name).ok(),
            _ => SocketAddr::from_pathname(Path::new(&name)).ok(),
        });
        Self { socket: address.and_then(|address| connect(&address).ok()) }
    }

    /// Sends `READY=1`, `WATCHDOG=1`, `STOPPING=1` or `STATUS=…`.
    pub fn send(&self, state: &str) {
        self.notify(state, &[]);
    }

    /// Stores a descriptor with the manager, which passes it to the next run of this process under `name`. Does nothing
    /// if the name is invalid.
    pub fn keep(&self, name: &str, descriptor: BorrowedFd<'_>) {
        if is_name(name) {
            // FDPOLL=0 stops the manager from dropping a descriptor on hangup; the service makes that decision itself.
            self.notify(&format!("FDSTORE=1\nFDPOLL=0\nFDNAME={name}"), &[descriptor]);
        }
    }

    /// Removes the descriptor with this name from the manager's store.
    pub fn forget(&self, name: &str) {
        if is_name(name) {
            self.notify(&format!("FDSTOREREMOVE=1\nFDNAME={name}"), &[]);
        }
    }

    fn notify(&self, state: &str, descriptors: &[BorrowedFd<'_>]) {
        let Some(socket) = &self.socket else { return };
        if let Err(error) = crate::fd_passing::send(socket.as_fd(), state.as_bytes(), descriptors) {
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

#[cfg(test)]
impl Notifier {
    /// Connects to a test's socket.
    pub(super) fn at(path: &Path) -> Self {
        Self { socket: Some(connect(&SocketAddr::from_pathname(path).unwrap()).unwrap()) }
    }
}
