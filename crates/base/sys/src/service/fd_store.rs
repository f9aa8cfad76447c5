//! The service manager's side, for `dwcp server`: receives notifications and stores descriptors across restarts.
#![expect(unsafe_code, reason = "descriptors are put to their numbers between fork and exec")]
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixDatagram;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::inherited::FIRST;
use super::is_name;

/// Maximum number of stored descriptors. Further ones are closed.
pub const KEPT_MAX: usize = 256;

/// A notification socket and the descriptors received on it. Dropping it removes the socket's path.
#[derive(Debug)]
pub struct Store {
    socket: UnixDatagram,
    path: PathBuf,
    kept: Vec<(String, OwnedFd)>,
}

/// The result of receiving one datagram.
#[derive(Debug, PartialEq, Eq)]
pub enum Notification {
    /// A descriptor was stored under this name.
    Kept(String),
    /// The descriptor with this name was removed.
    Forgotten(String),
    /// A status message, which the caller interprets.
    State(String),
    /// A descriptor was closed because it had no valid name or exceeded [`KEPT_MAX`].
    Refused,
}

impl Store {
    /// Binds a non-blocking socket at `path` that only this user can access.
    ///
    /// # Errors
    /// `AddrInUse` if another process listens there; otherwise the system's error.
    pub fn bind(path: &Path) -> io::Result<Self> {
        if UnixDatagram::unbound()?.connect(path).is_ok() {
            return Err(io::ErrorKind::AddrInUse.into());
        }
        crate::fs::remove_if_present(path)?;
        let socket = UnixDatagram::bind(path)?;
        let store = Self { socket, path: path.to_owned(), kept: Vec::new() };
        std::fs::set_permissions(path, PermissionsExt::from_mode(0o600))?;
        store.socket.set_nonblocking(true)?;
        Ok(store)
    }

    /// The value for `$NOTIFY_SOCKET`.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// A duplicate of the socket, for polling.
    ///
    /// # Errors
    /// The system's error.
    pub fn socket(&self) -> io::Result<UnixDatagram> {
        self.socket.try_clone()
    }

    /// Receives one datagram.
    ///
    /// # Errors
    /// `WouldBlock` if none is pending; otherwise the system's error.
    pub fn receive(&mut self) -> io::Result<Notification> {
        let mut bytes = [0; DATAGRAM_BYTES_MAX];
        let received = crate::fd_passing::receive(self.socket.as_fd(), &mut bytes, DESCRIPTORS_PER_DATAGRAM);
        let (length, descriptors) = match received {
            Ok(received) => received,
            Err(crate::fd_passing::FdsError::System(error)) => return Err(error),
            Err(_) => return Ok(Notification::Refused),
        };
        let state = String::from_utf8_lossy(&bytes[..length]).into_owned();
        let value = |key: &str| state.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('='));
        let name = value("FDNAME").unwrap_or_default();
        match (value("FDSTORE"), value("FDSTOREREMOVE"), descriptors.into_iter().next()) {
            (Some("1"), _, Some(descriptor)) => Ok(self.keep(name, descriptor)),
            (Some("1"), ..) => Ok(Notification::Refused),
            (_, Some("1"), _) => {
                self.kept.retain(|(kept, _)| kept != name);
                Ok(Notification::Forgotten(name.to_owned()))
            }
            _ => Ok(Notification::State(state)),
        }
    }

    fn keep(&mut self, name: &str, descriptor: OwnedFd) -> Notification {
        if !is_name(name) {
            return Notification::Refused;
        }
        self.kept.retain(|(kept, _)| kept != name);
        if self.kept.len() >= KEPT_MAX {
            return Notification::Refused;
        }
        self.kept.push((name.to_owned(), descriptor));
        Notification::Kept(name.to_owned())
    }

    /// Passes the stored descriptors to `command` as sd_listen_fds(3) specifies. The child must set `$LISTEN_PID`
    /// itself before it executes the service, because its PID is not known yet.
    pub fn hand_over(&self, command: &mut Command) {
        command.env("NOTIFY_SOCKET", &self.path);
        if self.kept.is_empty() {
            return;
        }
        let names: Vec<&str> = self.kept.iter().map(|(name, _)| name.as_str()).collect();
        command.env("LISTEN_FDS", self.kept.len().to_string()).env("LISTEN_FDNAMES", names.join(":"));
        let sources: Vec<RawFd> = self.kept.iter().map(|(_, descriptor)| descriptor.as_raw_fd()).collect();
        let mut copies = vec![0; sources.len()];
        // SAFETY: the closure calls nothing but `fcntl` and `dup2`, which are async-signal-safe (signal-safety(7)), and
        // writes to memory that it owns; it neither allocates nor takes a lock.
        unsafe { command.pre_exec(move || renumber(&sources, &mut copies)) };
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        // The path may already have been removed.
        drop(std::fs::remove_file(&self.path));
    }
}

/// Duplicates descriptors to consecutive numbers starting at [`FIRST`]. All are first moved above that range, because
/// one source may occupy the target number of another. Only the copies made by `dup2` survive `execve`.
fn renumber(sources: &[RawFd], copies: &mut [RawFd]) -> io::Result<()> {
    let above = FIRST + sources.len() as RawFd;
    for (source, copy) in sources.iter().zip(copies.iter_mut()) {
        // SAFETY: the call takes only integers, which the kernel validates.
        *copy = unsafe { libc::fcntl(*source, libc::F_DUPFD_CLOEXEC, above) };
        if *copy < 0 {
            return Err(io::Error::last_os_error());
        }
    }
    for (copy, number) in copies.iter().zip(FIRST..) {
        // SAFETY: as above. The child does not use these numbers before `execve`.
        if unsafe { libc::dup2(*copy, number) } < 0 {
            return Err(io::Error::last_os_error());
        }
    }
    Ok(())
}

const DATAGRAM_BYTES_MAX: usize = 4096;
const DESCRIPTORS_PER_DATAGRAM: usize = 1;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::Notifier;
    use std::net::TcpListener;
    use std::os::fd::BorrowedFd;

    #[test]
    fn stored_descriptors_are_passed_to_the_next_process() {
        let directory = tempfile::tempdir().unwrap();
        let mut store = Store::bind(&directory.path().join("notify")).unwrap();
        assert_eq!(store.receive().unwrap_err().kind(), io::ErrorKind::WouldBlock);
        let notifier = Notifier::at(store.path());
        let listeners: Vec<_> = (0..3).map(|_| TcpListener::bind("127.0.0.1:0").unwrap()).collect();
        for (index, listener) in listeners.iter().enumerate() {
            notifier.keep(&format!("listen {index}"), listener.as_fd());
            assert_eq!(store.receive().unwrap(), Notification::Kept(format!("listen {index}")));
        }
        notifier.forget("listen 1");
        assert_eq!(store.receive().unwrap(), Notification::Forgotten("listen 1".into()));
        notifier.send("READY=1");
        assert_eq!(store.receive().unwrap(), Notification::State("READY=1".into()));
        let mut command = Command::new("sh");
        command.args(["-c", "echo $LISTEN_FDS $LISTEN_FDNAMES; readlink /proc/self/fd/3 /proc/self/fd/4"]);
        store.hand_over(&mut command);
        let output = String::from_utf8(command.output().unwrap().stdout).unwrap();
        let link = |listener: &TcpListener| {
            std::fs::read_link(format!("/proc/self/fd/{}", listener.as_raw_fd())).unwrap()
        };
        let (first, last) = (link(&listeners[0]), link(&listeners[2]));
        assert_eq!(output, format!("2 listen 0:listen 2\n{}\n{}\n", first.display(), last.display()));
    }

    #[test]
    fn the_same_name_replaces_and_invalid_messages_are_refused() {
        let directory = tempfile::tempdir().unwrap();
        let mut store = Store::bind(&directory.path().join("notify")).unwrap();
        let sender = UnixDatagram::unbound().unwrap();
        sender.connect(store.path()).unwrap();
        let file = tempfile::tempfile().unwrap();
        let send = |text: &str, files: &[BorrowedFd<'_>]| {
            crate::fd_passing::send(sender.as_fd(), text.as_bytes(), files).unwrap();
        };
        for _ in 0..2 {
            send("FDSTORE=1\nFDNAME=a", &[file.as_fd()]);
            assert_eq!(store.receive().unwrap(), Notification::Kept("a".into()));
        }
        assert_eq!(store.kept.len(), 1);
        send("FDSTORE=1\nFDNAME=b", &[]);
        send("FDSTORE=1\nFDNAME=", &[file.as_fd()]);
        send("FDSTORE=1\nFDNAME=c", &[file.as_fd(), file.as_fd()]);
        for _ in 0..3 {
            assert_eq!(store.receive().unwrap(), Notification::Refused);
        }
        assert_eq!(store.kept.len(), 1);
    }
}
