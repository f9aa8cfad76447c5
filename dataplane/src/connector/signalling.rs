//! One signalling connection: it converts between TLS records and [`Signal`]s without interpreting them. Used by
//! [`super::rendezvous`].
use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Instant;

use dwcp_abi::codec::Encoded as _;
use dwcp_abi::wire::signalling::{SIGNAL_BYTES_MAX, Signal};
use dwcp_engine::paths::Uplink;
use nix::poll::PollFlags;

use super::signalling_paths::SignallingPath;
use crate::identity::Fingerprint;

/// An established signalling connection. Its socket is non-blocking.
pub(super) struct SignallingConnection {
    pub(super) stream: TcpStream,
    pub(super) remote: SocketAddr,
    pub(super) fingerprint: Fingerprint,
    pub(super) received_at: Instant,
    pub(super) keepalive_at: Instant,
    /// When this node last sent a request on it.
    pub(super) used_at: Instant,
    /// `None` if the other member has dialled it.
    pub(super) path: Option<SignallingPath>,
    tls: rustls::Connection,
    /// The start of a message that is incomplete.
    plain: Vec<u8>,
}

impl SignallingConnection {
    pub(super) fn new(
        stream: TcpStream,
        remote: SocketAddr,
        fingerprint: Fingerprint,
        tls: rustls::Connection,
    ) -> Self {
        let now = Instant::now();
        Self {
            stream,
            remote,
            fingerprint,
            received_at: now,
            keepalive_at: now,
            used_at: now,
            path: None,
            tls,
            plain: Vec::new(),
        }
    }

    /// The uplink over which this node has dialled it.
    pub(super) fn uplink(&self) -> Option<&Uplink> {
        self.path.as_ref()?.uplink.as_ref()
    }

    pub(super) fn send_keepalive(&mut self, now: Instant) {
        self.keepalive_at = now;
        self.send(&Signal::Keepalive(0));
    }

    pub(super) fn interest(&self) -> PollFlags {
        if self.tls.wants_write() { PollFlags::POLLIN | PollFlags::POLLOUT } else { PollFlags::POLLIN }
    }

    /// Sends a message, or drops it if the socket is full. Callers repeat their requests, so no queue is needed.
    pub(super) fn send(&mut self, signal: &Signal<'_>) {
        if self.tls.wants_write() {
            return;
        }
        let mut bytes = [0; LENGTH_BYTES + SIGNAL_BYTES_MAX];
        let length = signal.encode(&mut bytes[LENGTH_BYTES..]).expect("the text of a refusal is truncated");
        bytes[..LENGTH_BYTES].copy_from_slice(&(length as u16).to_le_bytes());
        // A broken socket becomes readable, and `receive` then reports the error.
        drop(self.tls.writer().write_all(&bytes[..LENGTH_BYTES + length]).and_then(|()| self.flush()));
    }

    /// Writes pending output, reads once, and returns the encoded messages that are complete.
    pub(super) fn receive(&mut self) -> io::Result<Vec<Vec<u8>>> {
        self.flush()?;
        match self.tls.read_tls(&mut self.stream) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(_) => self.received_at = Instant::now(),
            Err(error) if is_transient(&error) => return Ok(Vec::new()),
            Err(error) => return Err(error),
        }
        let state = self.tls.process_new_packets().map_err(io::Error::other)?;
        let start = self.plain.len();
        self.plain.resize(start + state.plaintext_bytes_to_read(), 0);
        self.tls.reader().read_exact(&mut self.plain[start..])?;
        let mut messages = Vec::new();
        let mut rest = &self.plain[..];
        while let Some((length, body)) = rest.split_first_chunk() {
            let length = usize::from(u16::from_le_bytes(*length));
            if length > SIGNAL_BYTES_MAX {
                return Err(io::Error::other("a message is too long"));
            }
            let Some((message, after)) = body.split_at_checked(length) else { break };
            messages.push(message.to_vec());
            rest = after;
        }
        self.plain = rest.to_vec();
        Ok(messages)
    }

    fn flush(&mut self) -> io::Result<()> {
        while self.tls.wants_write() {
            match self.tls.write_tls(&mut self.stream) {
                Ok(_) => {}
                Err(error) if is_transient(&error) => break,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

/// Whether the call should be repeated when `poll` reports the socket.
pub(super) fn is_transient(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted)
}

const LENGTH_BYTES: usize = size_of::<u16>();
