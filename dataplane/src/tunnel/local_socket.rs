//! A local application's socket, which exchanges data with the core. [`super::peer`] uses it on both sides of a tunnel:
//! for clients of a listener, and for connections to targets.
use std::io;
use std::net::Shutdown;
use std::time::Duration;

use dwcp_abi::wire::ErrorCode;
use dwcp_engine::{ConnectionKey, Mux};
use dwcp_sys::socket::{Keepalive, set_keepalive, set_no_delay};
use nix::sys::socket::{setsockopt, sockopt};

use super::lane::Progress;
use super::poller::Ready;
use super::stream::Stream;

/// The socket of a local client or target.
pub(super) struct LocalSocket {
    stream: Stream,
    pub(super) number: u64,
    pub(super) role: Role,
    /// Bytes read before the target was connected; `None` once it is.
    pub(super) early_bytes: Option<u64>,
    readable: bool,
    writable: bool,
    has_finished: bool,
    is_broken: bool,
}

/// Which side of a tunnel the socket is on.
pub(super) enum Role {
    /// A client of this listener.
    Opener(u64),
    /// A connection to this target, as the peer specified it.
    Target(String),
}

/// Bytes moved by one call.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Moved {
    /// From the socket to the peer.
    pub(super) sent_bytes: u64,
    /// From the peer to the socket.
    pub(super) received_bytes: u64,
}

impl LocalSocket {
    pub(super) fn new(stream: Stream, role: Role) -> Self {
        tune(&stream);
        Self {
            stream,
            number: 0,
            early_bytes: matches!(role, Role::Opener(_)).then_some(0),
            role,
            readable: true,
            writable: true,
            has_finished: false,
            is_broken: false,
        }
    }

    pub(super) fn stream(&self) -> &Stream {
        &self.stream
    }

    pub(super) fn handle_ready(&mut self, ready: Ready) {
        self.readable |= ready.readable;
        self.writable |= ready.writable;
        self.is_broken |= ready.broken;
    }

    /// Moves a bounded amount of data. An error comes from the local socket, and the connection must be reset.
    pub(super) fn pump(
        &mut self,
        mux: &mut Mux,
        key: ConnectionKey,
        scratch: &mut [u8],
        moved: &mut Moved,
    ) -> Result<Progress, io::Error> {
        if self.is_broken
            && let Some(error) = self.stream.take_error()?
        {
            return Err(error);
        }
        // Always do both directions, so that a client that sends continuously still receives.
        let read = self.read_into(mux, key, scratch, moved)?;
        let written = self.write_from(mux, key, moved)?;
        Ok(if read == Progress::More { read } else { written })
    }

    fn read_into(
        &mut self,
        mux: &mut Mux,
        key: ConnectionKey,
        scratch: &mut [u8],
        moved: &mut Moved,
    ) -> io::Result<Progress> {
        for _ in 0..READS_PER_ITERATION {
            let capacity = mux.send_capacity(key).min(scratch.len());
            if self.has_finished || !self.readable || capacity == 0 {
                return Ok(Progress::Done);
            }
            match self.stream.read(&mut scratch[..capacity]) {
                Ok(0) => {
                    self.has_finished = true;
                    mux.finish(key);
                }
                Ok(count) => moved.sent_bytes += mux.write(key, &scratch[..count]) as u64,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.readable = false,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(Progress::More)
    }

    fn write_from(&mut self, mux: &mut Mux, key: ConnectionKey, moved: &mut Moved) -> io::Result<Progress> {
        for _ in 0..WRITES_PER_ITERATION {
            let bytes = mux.readable(key);
            if bytes.is_empty() && mux.take_end(key) {
                // This fails if the application has already closed its socket.
                drop(self.stream.shutdown(Shutdown::Write));
                return Ok(Progress::Done);
            }
            let bytes = mux.readable(key);
            if !self.writable || bytes.is_empty() {
                return Ok(Progress::Done);
            }
            match self.stream.write(bytes) {
                Ok(count) => {
                    mux.consume(key, count);
                    moved.received_bytes += count as u64;
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.writable = false,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(Progress::More)
    }

    /// Closes cleanly after both sides have finished. Dropping the socket in any other way sends RST, so that the
    /// application cannot mistake truncated data for complete data.
    pub(super) fn close(self) {
        linger(&self.stream, false);
    }
}

/// Makes closing the socket send RST, even if the kernel closes it because this process was killed.
pub(super) fn reset_on_close(stream: &Stream) {
    linger(stream, true);
}

fn linger(stream: &Stream, resets: bool) {
    let wanted = nix::libc::linger { l_onoff: resets.into(), l_linger: 0 };
    if let Err(error) = setsockopt(stream, sockopt::Linger, &wanted) {
        tracing::debug!(%error, resets, "cannot set SO_LINGER");
    }
}

/// The reset code and text for an error on a local socket.
pub(super) fn reset_reason(error: &io::Error) -> (ErrorCode, String) {
    match error.kind() {
        io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe => {
            (ErrorCode::Cancelled, "the application at the other end reset the connection".to_owned())
        }
        _ => (ErrorCode::Io, format!("the application's connection at the other end failed: {error}")),
    }
}

fn tune(stream: &Stream) {
    reset_on_close(stream);
    let Stream::Tcp(stream) = stream else { return };
    let keepalive = Keepalive { idle: Duration::from_secs(60), interval: Duration::from_secs(10), probes: 6 };
    for result in [set_no_delay(stream), set_keepalive(stream, keepalive)] {
        if let Err(error) = result {
            tracing::debug!(%error, "cannot set an option on a local socket");
        }
    }
}

const READS_PER_ITERATION: usize = 4;
const WRITES_PER_ITERATION: usize = 16;
