//! Programs' ends of streams. A program connects to `streams.sock`, says which transfer it belongs to and brings its bytes
//! ([`Intake`]) or takes them ([`Outlet`]); the thread of the job meets it here. What is under way lies in a [`Spool`].
//! [`dwcp_abi::link::StreamHello`] draws what is said.
mod intake;
mod outlet;
mod spool;

use std::collections::HashMap;
use std::fs;
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use dwcp_abi::codec::Encoded;
use dwcp_abi::link::{STREAM_HELLO_BYTES, STREAM_SOCKET, StreamHello, StreamWay};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

pub use intake::{Came, Intake};
pub use outlet::{Gone, Outlet};
pub use spool::Spool;

/// Where programs and jobs meet.
#[derive(Debug)]
pub struct Streams {
    waiting: Mutex<HashMap<(u64, StreamWay), UnixStream>>,
    came: Condvar,
    /// For spools.
    state: PathBuf,
    spools: AtomicU64,
}

impl Streams {
    /// Keeps what is under way below the state directory.
    #[must_use]
    pub fn new(state: &Path) -> Self {
        Self {
            waiting: Mutex::default(),
            came: Condvar::new(),
            state: state.to_owned(),
            spools: AtomicU64::new(0),
        }
    }

    /// The node's state directory.
    #[must_use]
    pub fn state(&self) -> &Path {
        &self.state
    }

    /// Takes programs' connections from now on, on a thread that lives as long as the process.
    ///
    /// # Errors
    /// When the socket cannot be had.
    pub fn listen(self: &Arc<Self>, runtime: &Path) -> io::Result<()> {
        let path = runtime.join(STREAM_SOCKET);
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            Ok(()) | Err(_) => {}
        }
        let listener = UnixListener::bind(&path)?;
        // Whoever is the first to name a transfer has its bytes. Control's socket lets a group look, and look only.
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600))?;
        let streams = Arc::clone(self);
        thread::Builder::new().name("streams".to_owned()).spawn(move || {
            for connection in listener.incoming() {
                match connection.and_then(|connection| streams.welcome(connection)) {
                    Ok(()) => {}
                    Err(error) => {
                        tracing::warn!(%error, "a program's stream was not taken");
                        // A process out of descriptors must not spin.
                        thread::sleep(PAUSE_AFTER_ERROR);
                    }
                }
            }
        })?;
        Ok(())
    }

    fn welcome(&self, mut connection: UnixStream) -> io::Result<()> {
        connection.set_read_timeout(Some(HELLO_TIMEOUT))?;
        let mut bytes = [0; STREAM_HELLO_BYTES];
        connection.read_exact(&mut bytes)?;
        let invalid = |text: String| io::Error::new(io::ErrorKind::InvalidData, text);
        let hello = StreamHello::decode(&bytes).map_err(|error| invalid(error.to_string()))?;
        if hello.magic != StreamHello::MAGIC {
            return Err(invalid("it speaks something else".to_owned()));
        }
        connection.set_read_timeout(Some(LOOK_INTERVAL))?;
        connection.set_write_timeout(Some(LOOK_INTERVAL))?;
        let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        waiting.retain(|_, connection| !has_hung_up(connection));
        if waiting.len() >= WAITING_MAX {
            return Err(io::Error::other(format!(
                "the limit of {WAITING_MAX} streams waiting to start is reached"
            )));
        }
        waiting.entry((hello.job, hello.way)).or_insert(connection);
        self.came.notify_all();
        Ok(())
    }

    /// No two spools have the same name, while they have one.
    fn next_number(&self) -> u64 {
        self.spools.fetch_add(1, Ordering::Relaxed)
    }

    /// The connection of a job's program, once it comes; none when it does not, or when the job is over.
    fn meet(&self, job: u64, way: StreamWay, is_over: &AtomicBool) -> Option<UnixStream> {
        let deadline = Instant::now() + PROGRAM_TIMEOUT;
        let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        while !is_over.load(Ordering::Relaxed) && Instant::now() < deadline {
            if let Some(connection) = waiting.remove(&(job, way)) {
                return Some(connection);
            }
            let waited = self.came.wait_timeout(waiting, LOOK_INTERVAL);
            waiting = waited.unwrap_or_else(PoisonError::into_inner).0;
        }
        None
    }
}

/// Calls that end after [`LOOK_INTERVAL`] are made again until the job is over: a program may take as long as it likes.
fn patiently<T>(is_over: &AtomicBool, mut call: impl FnMut() -> io::Result<T>) -> io::Result<T> {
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

/// How soon a thread that waits for a program notices that its job is over.
const LOOK_INTERVAL: Duration = Duration::from_millis(250);
/// A program says at once what it wants.
const HELLO_TIMEOUT: Duration = Duration::from_secs(1);
/// A program connects as soon as its transfer is accepted.
const PROGRAM_TIMEOUT: Duration = Duration::from_secs(30);
const PAUSE_AFTER_ERROR: Duration = Duration::from_millis(10);
const WAITING_MAX: usize = 256;
const NOBODY_CAME: &str = "no program came for the stream: it was ended, or could not reach the dataplane";
