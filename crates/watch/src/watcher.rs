//! The driver: one blocking loop that feeds inotify's events to the schedule, checks the sources, and exchanges batches
//! and their outcomes with the client.
use std::convert::Infallible;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use dwcp_abi::codec::{Encoded as _, SHORT_BYTES_MAX};
use dwcp_abi::ipc::{BatchOutcome, LongBytes, WATCH_MESSAGE_BYTES_MAX, WatchBatch, WatchEvent, WatchStart};
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use crate::schedule::{Batch, Schedule};
use crate::sources::Sources;
use crate::tree::{Stale, Tree};

/// Runs one watch until its client closes the connection.
///
/// # Errors
/// The system's error, or `InvalidData` if the client violates the protocol.
pub fn serve(mut client: UnixStream) -> io::Result<()> {
    let mut length = [0; 4];
    client.read_exact(&mut length)?;
    let mut message = Vec::new();
    let length = u64::from(u32::from_le_bytes(length)).min(WATCH_MESSAGE_BYTES_MAX as u64);
    (&client).take(length).read_to_end(&mut message)?;
    let start = WatchStart::decode(&message).map_err(invalid)?;
    let sources = match Sources::new(&start) {
        Ok(sources) => sources,
        Err(reason) => return send(&mut client, &WatchEvent::Suspended(shortened(&reason))),
    };
    // A transfer lists a path once for each source.
    let schedule = Schedule::new(start.deletes, CHANGES_BYTES_MAX / sources.roots.len().max(1));
    drop(message);
    let Err(error) = Watcher { client, sources, schedule, tree: None, start: Instant::now() }.run();
    match error.kind() {
        ErrorKind::UnexpectedEof | ErrorKind::BrokenPipe | ErrorKind::ConnectionReset => Ok(()),
        _ => Err(error),
    }
}

struct Watcher {
    client: UnixStream,
    sources: Sources,
    schedule: Schedule,
    /// `None` if changes may have been missed.
    tree: Option<Tree>,
    start: Instant,
}

/// Why a watcher sends nothing, and how long it waits before it checks again.
struct Suspension {
    reason: String,
    pause: Duration,
}

impl Watcher {
    fn run(mut self) -> io::Result<Infallible> {
        let (mut reported, mut check_at) = (None, Duration::ZERO);
        loop {
            let due_at = self.schedule.poll_timeout().map_or(check_at, |due_at| due_at.min(check_at));
            if self.tree.is_some() && self.now() < due_at {
                self.idle(due_at.saturating_sub(self.now()))?;
                continue;
            }
            let held = self.sources.hold();
            if let Some(Suspension { reason, pause }) = self.prepare()? {
                drop(held);
                self.tree = None;
                if reported.as_ref() != Some(&reason) {
                    send(&mut self.client, &WatchEvent::Suspended(shortened(&reason)))?;
                }
                reported = Some(reason);
                self.idle(pause)?;
                continue;
            }
            (reported, check_at) = (None, self.now() + CHECK_INTERVAL);
            if let Some(batch) = self.schedule.poll_batch(self.now()) {
                self.run_batch(batch, held)?;
            }
            // A backlog of due batches must not keep the events from being read.
            self.idle(Duration::ZERO)?;
        }
    }

    /// Checks the sources, and watches them again if necessary.
    fn prepare(&mut self) -> io::Result<Option<Suspension>> {
        match self.sources.check() {
            Err(reason) => return Ok(Some(Suspension { reason, pause: CHECK_INTERVAL })),
            Ok(Some(pins)) => {
                self.tree = None;
                send(&mut self.client, &WatchEvent::Pinned(LongBytes(&pins)))?;
                while !self.wait(CHECK_INTERVAL)? {}
                self.receive()?;
            }
            Ok(None) => {}
        }
        if self.tree.is_none() {
            match Tree::build(&self.sources) {
                Ok(tree) => self.tree = Some(tree),
                Err(reason) => return Ok(Some(Suspension { reason, pause: REBUILD_PAUSE })),
            }
            self.schedule.handle_rescan(self.now());
        }
        if let Some(warning) = self.tree.as_mut().and_then(Tree::take_warning) {
            send(&mut self.client, &WatchEvent::Warning(shortened(&warning)))?;
        }
        Ok(None)
    }

    fn run_batch(&mut self, batch: Batch, mut held: Vec<std::fs::File>) -> io::Result<()> {
        let mut paths = Vec::new();
        for (path, _) in &batch.paths {
            // A watched directory's path is shorter than `PATH_MAX`.
            paths.extend_from_slice(&(path.len() as u16).to_le_bytes());
            paths.extend_from_slice(path);
        }
        send(
            &mut self.client,
            &WatchEvent::Batch(WatchBatch { kind: batch.kind, paths: LongBytes(&paths) }),
        )?;
        let release_at = self.now() + HOLD_MAX;
        while !self.wait(CHECK_INTERVAL)? {
            if self.now() >= release_at {
                held.clear();
            }
        }
        drop(held);
        let outcome = self.receive()?;
        self.schedule.handle_outcome(self.now(), batch, outcome);
        send(&mut self.client, &WatchEvent::Waiting(self.schedule.has_retries()))
    }

    /// Like [`Self::wait`], at a time when the client has nothing to answer.
    fn idle(&mut self, timeout: Duration) -> io::Result<()> {
        if self.wait(timeout)? {
            return Err(invalid(format!("unexpected answer {:?}", self.receive()?)));
        }
        Ok(())
    }

    /// Waits for events or for the client, and handles the events. Returns whether the client's socket is readable.
    fn wait(&mut self, timeout: Duration) -> io::Result<bool> {
        let descriptors = std::iter::once(self.client.as_fd()).chain(self.tree.as_ref().map(Tree::as_fd));
        let mut polled: Vec<_> =
            descriptors.map(|descriptor| PollFd::new(descriptor, PollFlags::POLLIN)).collect();
        let timeout_ms = u16::try_from(timeout.as_micros().div_ceil(1000)).unwrap_or(u16::MAX);
        match poll(&mut polled, PollTimeout::from(timeout_ms)) {
            Ok(_) | Err(Errno::EINTR) => {}
            Err(errno) => return Err(errno.into()),
        }
        let [has_answer, has_events] =
            [0, 1].map(|index| polled.get(index).is_some_and(|polled| polled.any() == Some(true)));
        if let Some(tree) = self.tree.as_mut().filter(|_| has_events) {
            let (schedule, start) = (&mut self.schedule, self.start);
            match tree
                .read(&self.sources, |path, change| schedule.handle_change(start.elapsed(), path, change))
            {
                Ok(true) if !has_answer => std::thread::sleep(timeout.min(COALESCING_PAUSE)),
                Ok(_) => {}
                Err(Stale) => self.tree = None,
            }
        }
        Ok(has_answer)
    }

    fn receive(&mut self) -> io::Result<BatchOutcome> {
        let mut answer = [0];
        self.client.read_exact(&mut answer)?;
        BatchOutcome::decode(&answer).map_err(invalid)
    }

    fn now(&self) -> Duration {
        self.start.elapsed()
    }
}

fn send(client: &mut UnixStream, event: &WatchEvent<'_>) -> io::Result<()> {
    let payload = match *event {
        WatchEvent::Pinned(LongBytes(bytes))
        | WatchEvent::Batch(WatchBatch { paths: LongBytes(bytes), .. })
        | WatchEvent::Suspended(bytes)
        | WatchEvent::Warning(bytes) => bytes.len(),
        WatchEvent::Waiting(_) => 0,
    };
    let mut bytes = vec![0; payload + 16];
    let length = event.encode(&mut bytes[4..]).map_err(invalid)?;
    bytes[..4].copy_from_slice(&(length as u32).to_le_bytes());
    client.write_all(&bytes[..4 + length])
}

fn shortened(text: &str) -> &[u8] {
    &text.as_bytes()[..text.floor_char_boundary(SHORT_BYTES_MAX)]
}

fn invalid(error: impl ToString) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, error.to_string())
}

/// About 100,000 paths of typical length.
const CHANGES_BYTES_MAX: usize = 12 << 20;
/// No event reports a new mount, a lazy unmount or a renamed ancestor.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// An attempt to watch the sources reads all their directories.
const REBUILD_PAUSE: Duration = Duration::from_secs(60);
/// A job has pinned its sources after this time, so they may be unmounted while it waits for its peer.
const HOLD_MAX: Duration = Duration::from_secs(10);
/// The kernel merges identical events while they are queued, so a short pause saves a wake-up for each write(2).
const COALESCING_PAUSE: Duration = Duration::from_millis(5);
