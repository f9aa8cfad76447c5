//! The client side of streams. A client process connects to `streams.sock`, identifies its transfer, and then writes
//! data ([`PipeReader`]) or reads it ([`PipeWriter`]). This module pairs the connection with the job's thread. Data in
//! flight is held in a [`Spool`]. [`dwcp_abi::ipc::StreamHello`] describes the protocol.
mod reader;
mod spool;
mod writer;

use std::collections::HashMap;
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use dwcp_abi::codec::Encoded;
use dwcp_abi::ipc::{STREAM_HELLO_BYTES, STREAM_SOCKET, StreamDirection, StreamHello};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

pub use reader::{PipeReader, ReadEvent};
pub use spool::Spool;
pub use writer::{PipeWriter, WriteEvent};

/// Pairs client connections with their jobs.
#[derive(Debug)]
pub struct Streams {
    waiting: Mutex<HashMap<(u64, StreamDirection), UnixStream>>,
    connected: Condvar,
    /// The state directory, which holds the spools.
    state: PathBuf,
}

impl Streams {
    /// Creates a registry whose spools are in the state directory.
    #[must_use]
    pub fn new(state: &Path) -> Self {
        Self { waiting: Mutex::default(), connected: Condvar::new(), state: state.to_owned() }
    }

    /// The node's state directory.
    #[must_use]
    pub fn state(&self) -> &Path {
        &self.state
    }

    /// Accepts client connections on a thread that lives as long as the process.
    ///
    /// # Errors
    /// Fails if the socket or the thread cannot be created.
    pub fn listen(self: &Arc<Self>, runtime: &Path) -> io::Result<()> {
        // The first client to specify a transfer gets its data, so only the owner may connect. Control's socket gives a
        // group read-only access, which must not extend to payload.
        let listener = dwcp_sys::fs::listen_private(&runtime.join(STREAM_SOCKET))?;
        let streams = Arc::clone(self);
        thread::Builder::new().name("streams".to_owned()).spawn(move || {
            for connection in listener.incoming() {
                match connection.and_then(|connection| streams.register_client(connection)) {
                    Ok(()) => {}
                    Err(error) => {
                        tracing::warn!(%error, "cannot accept a stream connection");
                        // A process out of descriptors must not spin.
                        thread::sleep(PAUSE_AFTER_ERROR);
                    }
                }
            }
        })?;
        Ok(())
    }

    fn register_client(&self, mut connection: UnixStream) -> io::Result<()> {
        connection.set_read_timeout(Some(HELLO_TIMEOUT))?;
        let mut bytes = [0; STREAM_HELLO_BYTES];
        connection.read_exact(&mut bytes)?;
        let invalid = |text: String| io::Error::new(io::ErrorKind::InvalidData, text);
        let hello = StreamHello::decode(&bytes).map_err(|error| invalid(error.to_string()))?;
        if hello.magic != StreamHello::MAGIC {
            return Err(invalid("the client does not use the stream protocol".to_owned()));
        }
        connection.set_read_timeout(Some(POLL_INTERVAL))?;
        connection.set_write_timeout(Some(POLL_INTERVAL))?;
        let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        waiting.retain(|_, connection| !has_hung_up(connection));
        if waiting.len() >= WAITING_MAX {
            return Err(io::Error::other(format!(
                "the limit of {WAITING_MAX} streams waiting to start is reached"
            )));
        }
        waiting.entry((hello.job, hello.direction)).or_insert(connection);
        self.connected.notify_all();
        Ok(())
    }

    /// Waits for the job's client to connect in one of these directions. Returns `None` on timeout or if the job ends.
    fn wait_for_client(
        &self,
        job: u64,
        directions: &[StreamDirection],
        is_over: &AtomicBool,
    ) -> Option<(UnixStream, StreamDirection)> {
        let deadline = Instant::now() + PROGRAM_TIMEOUT;
        let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        while !is_over.load(Ordering::Relaxed) && Instant::now() < deadline {
            for &direction in directions {
                if let Some(connection) = waiting.remove(&(job, direction)) {
                    return Some((connection, direction));
                }
            }
            let waited = self.connected.wait_timeout(waiting, POLL_INTERVAL);
            waiting = waited.unwrap_or_else(PoisonError::into_inner).0;
        }
        None
    }
}

/// Retries a call that times out after [`POLL_INTERVAL`] until the job ends, since a client may be arbitrarily slow.
fn retry_until_over<T>(is_over: &AtomicBool, mut call: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    loop {
        match call() {
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {
                if is_over.load(Ordering::Relaxed) {
                    return Err(io::Error::new(io::ErrorKind::ConnectionAborted, "the transfer has ended"));
                }
            }
            other => return other,
        }
    }
}

fn has_hung_up(connection: &UnixStream) -> bool {
    let mut polled = [PollFd::new(connection.as_fd(), PollFlags::empty())];
    let answered = poll(&mut polled, PollTimeout::ZERO);
    answered.is_ok() && polled[0].revents().is_some_and(|events| events.contains(PollFlags::POLLHUP))
}

/// How often a thread that waits for a client checks whether its job has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A client sends its hello immediately.
const HELLO_TIMEOUT: Duration = Duration::from_secs(1);
/// A client connects as soon as its transfer is accepted.
const PROGRAM_TIMEOUT: Duration = Duration::from_secs(30);
const PAUSE_AFTER_ERROR: Duration = Duration::from_millis(10);
const WAITING_MAX: usize = 256;
const NO_CLIENT: &str = "no client connected for the stream; it was killed or could not reach the dataplane";
