//! The swarm socket and the connection to control on it. A new connection replaces the previous one.
use std::io;
use std::os::fd::AsFd;
use std::os::unix::net::UnixListener;
use std::path::Path;

use dwcp_abi::codec::{Encoded, SHORT_BYTES_MAX};
use dwcp_abi::ipc::pool::Damaged;
use dwcp_abi::ipc::swarm::{Bytes, Command, Done, Report, SOCKET, StoredCopy};
use dwcp_abi::ipc::{IPC_VERSION, LongBytes};
use dwcp_abi::wire::ErrorCode;
use dwcp_order_storage::Damage;
use dwcp_outcome::list;
use dwcp_sys::fd_passing::peer_credentials;
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, poll};

use super::queries::Answer;
use super::stream::Stream;
use crate::runtime_config::Refusal;

pub(super) struct Control {
    listener: UnixListener,
    has_connection_waiting: bool,
    stream: Option<Stream>,
    has_version: bool,
}

impl Control {
    pub(super) fn listen(runtime: &Path) -> io::Result<Self> {
        let listener = dwcp_sys::fs::listen_private(&runtime.join(SOCKET))?;
        listener.set_nonblocking(true)?;
        Ok(Self { listener, has_connection_waiting: false, stream: None, has_version: false })
    }

    /// Sleeps until control or `wake` is ready, or `timeout_ms` have passed. Returns whether `wake` is readable.
    pub(super) fn wait(&mut self, wake: impl AsFd, timeout_ms: u16) -> io::Result<bool> {
        // A connection that could not be accepted is tried again in the next iteration, without ending this sleep.
        let of_listener = if self.has_connection_waiting { PollFlags::empty() } else { PollFlags::POLLIN };
        let mut fds = vec![
            PollFd::new(wake.as_fd(), PollFlags::POLLIN),
            PollFd::new(self.listener.as_fd(), of_listener),
        ];
        if let Some(stream) = &self.stream {
            let writable = if stream.backlog() > 0 { PollFlags::POLLOUT } else { PollFlags::empty() };
            fds.push(PollFd::new(stream.socket.as_fd(), PollFlags::POLLIN | writable));
        }
        match poll(&mut fds, timeout_ms) {
            Ok(_) | Err(Errno::EINTR) => {}
            Err(errno) => return Err(errno.into()),
        }
        let [is_woken, has_connection, has_message] =
            [0, 1, 2].map(|index| fds.get(index).and_then(|fd| fd.any()) == Some(true));
        self.has_connection_waiting |= has_connection;
        self.stream.iter_mut().for_each(|stream| stream.is_readable |= has_message);
        Ok(is_woken)
    }

    /// Returns whether there is a new connection.
    pub(super) fn accept(&mut self) -> bool {
        let mut is_new = false;
        while self.has_connection_waiting {
            let socket = match self.listener.accept() {
                Ok((socket, _)) => socket,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.has_connection_waiting = false;
                    break;
                }
                // The process is out of descriptors. The next iteration tries again.
                Err(_) => break,
            };
            let uid = peer_credentials(socket.as_fd()).map(|credentials| credentials.uid());
            if !uid.is_ok_and(|uid| uid == 0 || uid == nix::unistd::geteuid().as_raw()) {
                tracing::warn!("refused a connection to the swarm socket from another user");
                continue;
            }
            self.stream = Stream::new(socket).ok();
            (self.has_version, is_new) = (false, true);
        }
        is_new
    }

    /// Returns the next message, which decodes as a [`Command`].
    pub(super) fn receive(&mut self) -> Option<Vec<u8>> {
        let received = self.stream.as_mut()?.receive().and_then(|message| {
            let Some(message) = message else { return Ok(None) };
            if let Command::Version(version) = Command::decode(&message).map_err(io::Error::other)? {
                self.has_version = version == IPC_VERSION;
            }
            if !self.has_version {
                return Err(io::Error::other("control uses another IPC version"));
            }
            Ok(Some(message))
        });
        received.unwrap_or_else(|error| {
            self.close(&error);
            None
        })
    }

    /// Whether control has read the earlier reports. If not, periodic reports are skipped.
    pub(super) fn is_ready(&self) -> bool {
        self.has_version && self.stream.as_ref().is_some_and(|stream| stream.backlog() == 0)
    }

    pub(super) fn report(&mut self, report: &Report<'_>) {
        let variable_bytes = match report {
            Report::Partner(partner) => partner.name.len(),
            Report::Part(part) => part.text.len() + part.lines.len(),
            Report::Done(done) => done.text.len(),
            Report::Bytes(found) => found.bytes.0.len(),
            Report::Copy(copy) => copy.name.len() + copy.rule.len(),
            Report::Damaged(damaged) => damaged.name.len() + damaged.text.len(),
            Report::Verified(_) => 0,
            Report::Totals(_) | Report::Scanned(_) | Report::Space(_) | Report::Probed(_) => 0,
        };
        if let Some(stream) = &mut self.stream {
            stream.send(report, FIELDS_BYTES_MAX + variable_bytes);
        }
    }

    /// `token` is 0 if a part has found the damage.
    pub(super) fn report_damage(&mut self, token: u64, name: &str, damage: &Damage) {
        let text = &damage.text.as_bytes()[..damage.text.floor_char_boundary(TEXT_BYTES_MAX)];
        self.report(&Report::Damaged(Damaged {
            token,
            name: name.as_bytes(),
            verified_ms: damage.verified_ms,
            found_ns: damage.found_ns,
            text,
        }));
    }

    pub(super) fn answer(&mut self, token: u64, result: &Result<Answer, Refusal>) {
        match result {
            Ok(Answer::Done) | Err(_) => {}
            Ok(Answer::Scanned(scanned)) => self.report(&Report::Scanned(*scanned)),
            Ok(Answer::Bytes(bytes)) => self.report(&Report::Bytes(Bytes { token, bytes: LongBytes(bytes) })),
            Ok(Answer::Space(space)) => self.report(&Report::Space(*space)),
            Ok(Answer::Probed(probed)) => self.report(&Report::Probed(*probed)),
            Ok(Answer::Verified(verified)) => self.report(&Report::Verified(*verified)),
            Ok(Answer::Damaged { name, damage }) => self.report_damage(token, name, damage),
            Ok(Answer::Copies(copies)) => {
                for copy in copies.iter().filter(|copy| copy.rule.len() <= SHORT_BYTES_MAX) {
                    let (name, rule, root) =
                        (copy.name.as_bytes(), &copy.rule[..], copy.root.unwrap_or_default());
                    self.report(&Report::Copy(StoredCopy {
                        token,
                        name,
                        rule,
                        root,
                        verified_ms: copy.verified_ms,
                        bytes: copy.bytes,
                        files: copy.files,
                    }));
                }
            }
        }
        let (error, text) = error_fields(result.as_ref().err());
        self.report(&Report::Done(Done { token, error, text: &text }));
    }

    pub(super) fn flush(&mut self) {
        if let Some(Err(error)) = self.stream.as_mut().map(Stream::flush) {
            self.close(&error);
        }
    }

    fn close(&mut self, error: &io::Error) {
        tracing::debug!(%error, "control left the swarm socket; orders continue");
        self.stream = None;
    }
}

/// The code and the bounded text of a report.
pub(super) fn error_fields(failure: Option<&Refusal>) -> (ErrorCode, Vec<u8>) {
    failure.map_or((ErrorCode::Ok, Vec::new()), |failure| {
        (failure.code(), list::encode(std::slice::from_ref(failure), TEXT_BYTES_MAX))
    })
}

/// The largest report, apart from its byte strings.
const FIELDS_BYTES_MAX: usize = 256;
const TEXT_BYTES_MAX: usize = 2048;
