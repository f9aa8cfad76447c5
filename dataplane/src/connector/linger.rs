//! Lingering close of a failed connection. Closing a socket with unread data sends a reset, and the remote side would
//! then miss the alert or refusal (RFC 9293 §3.6.1, RFC 1122 §4.2.2.13). Incoming data is therefore read and discarded
//! for a short time. Used by [`super::event_loop`].
use std::io::{ErrorKind, Read as _};
use std::net::{Shutdown, TcpStream};
use std::time::Duration;

/// A connection that is being closed.
#[derive(Debug)]
pub(super) struct Linger {
    bytes_left: usize,
}

impl Linger {
    /// Shuts down the sending direction. Returns `None` if the connection is already closed.
    pub(super) fn begin(stream: &TcpStream) -> Option<Self> {
        stream.shutdown(Shutdown::Write).ok()?;
        Some(Self { bytes_left: BYTES_MAX })
    }

    /// Discards received data. Returns true once the connection can be closed.
    pub(super) fn drain(&mut self, stream: &mut TcpStream) -> bool {
        let mut dropped = [0; 4096];
        while self.bytes_left > 0 {
            match stream.read(&mut dropped) {
                Ok(0) => return true,
                Ok(count) => self.bytes_left = self.bytes_left.saturating_sub(count),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return false,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(_) => return true,
            }
        }
        true
    }
}

/// How long the other end may take to close.
pub(super) const LINGER_TIMEOUT: Duration = Duration::from_secs(1);

const BYTES_MAX: usize = 64 * 1024;
