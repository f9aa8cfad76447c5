//! The driver: one blocking loop that feeds inotify's events to the schedule, checks the sources, and exchanges batches
//! and their outcomes with the client.
use std::convert::Infallible;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use dwcp_abi::codec::{Encoded as _, SHORT_BYTES_MAX};
use dwcp_abi::ipc::{
    BatchKind, BatchOutcome, LongBytes, NO_DELETE_LIMIT, WATCH_ANSWER_BYTES, WATCH_MESSAGE_BYTES_MAX,
    WatchAnswer, WatchBatch, WatchEvent, WatchProgress, WatchStart,
};
use dwcp_fstree::Escaped;
use dwcp_sys::roots::memory::Memory;
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use crate::case_variants::CaseVariantFinder;
use crate::change_set::Change;
use crate::deletion_limit::DeletionLimit;
use crate::recheck::{Recheck, RecheckScope};
use crate::schedule::{Batch, Cause, Schedule};
use crate::sources::Sources;
use crate::tree::{Stale, Tree};

/// Runs one watch until its client closes the connection. `memory` holds the confirmations of changed sources.
///
/// # Errors
/// The system's error, or `InvalidData` if the client violates the protocol.
pub fn serve(mut client: UnixStream, memory: Memory) -> io::Result<()> {
    let mut length = [0; 4];
    client.read_exact(&mut length)?;
    let mut message = Vec::new();
    let length = u64::from(u32::from_le_bytes(length)).min(WATCH_MESSAGE_BYTES_MAX as u64);
    (&client).take(length).read_to_end(&mut message)?;
    let start = WatchStart::decode(&message).map_err(invalid)?;
    let limit = DeletionLimit::new(&start, memory.clone(), unix_s());
    let (sources, limit) = match Sources::new(&start, memory).and_then(|sources| Ok((sources, limit?))) {
        Ok(both) => both,
        Err(reason) => return send(&mut client, &WatchEvent::Suspended(shortened(&reason))),
    };
    // A transfer lists a path once for each source.
    let bytes_max = CHANGES_BYTES_MAX / sources.roots.len().max(1);
    let mut schedule =
        Schedule::new(start.deletes, bytes_max, Duration::from_secs(start.rescan_interval_s.into()));
    if start.runs_aside {
        schedule.run_large_files_aside();
    }
    let is_new = start.checkpoint_s == 0;
    let watcher = Watcher {
        client,
        sources,
        schedule,
        limit,
        aside: None,
        awaited_file: None,
        tree: None,
        rebuild_cause: if is_new { Cause::UnknownDestination } else { Cause::MissedEvents },
        is_drained: false,
        checkpoint_s: if is_new { unix_s() } else { start.checkpoint_s },
        compared_s: None,
        recheck: None,
        variant_finder: CaseVariantFinder::default(),
        start: Instant::now(),
    };
    drop(message);
    let Err(error) = watcher.run();
    match error.kind() {
        ErrorKind::UnexpectedEof | ErrorKind::BrokenPipe | ErrorKind::ConnectionReset => Ok(()),
        _ => Err(error),
    }
}

struct Watcher {
    client: UnixStream,
    sources: Sources,
    schedule: Schedule,
    limit: Option<DeletionLimit>,
    /// The running batch of large files.
    aside: Option<Batch>,
    /// The open file for which the batches wait.
    awaited_file: Option<Vec<u8>>,
    /// The inotify watches of all directories; `None` if changes may have been missed.
    tree: Option<Tree>,
    /// The cause of the comparison that follows the next build of the tree.
    rebuild_cause: Cause,
    /// The last poll has left no event in the kernel's queue.
    is_drained: bool,
    /// Every change before this wall-clock time has been delivered.
    checkpoint_s: i64,
    /// The wall-clock time at which the last full comparison began.
    compared_s: Option<i64>,
    recheck: Option<Recheck>,
    variant_finder: CaseVariantFinder,
    start: Instant,
}

/// Why a watcher sends nothing, and how long it waits before it checks again.
struct Suspension {
    reason: String,
    pause: Duration,
    has_new_rules: bool,
}

impl Watcher {
    fn run(mut self) -> io::Result<Infallible> {
        let mut reported_suspension = None;
        let mut check_at = Duration::ZERO;
        loop {
            let due_at = self.schedule.poll_timeout().map_or(check_at, |due_at| due_at.min(check_at));
            if self.tree.is_some() && self.now() < due_at {
                if self.continue_recheck() {
                    self.drop_tree_if_source_moved();
                    // The recheck may have more to do, so only the queued events are read.
                    self.idle(Duration::ZERO)?;
                } else {
                    self.idle(due_at.saturating_sub(self.now()))?;
                }
                continue;
            }
            // Slow work precedes the check of the sources, so that the batch follows the check immediately.
            self.start_rescan_if_due();
            if self.limit.as_mut().is_some_and(DeletionLimit::poll_confirmation) {
                self.schedule.handle_confirmation(self.now());
            }
            let now = self.now();
            if self.awaits_writer(now)? {
                self.idle(CHECK_INTERVAL)?;
                continue;
            }
            self.add_case_variants(now);
            let open_sources = self.sources.hold();
            if let Some(Suspension { reason, pause, has_new_rules }) = self.prepare()? {
                drop(open_sources);
                self.tree = None;
                // The client shows the reason, so it needs each new one, but no repetition.
                if reported_suspension.as_ref() != Some(&reason) {
                    let event = if has_new_rules { WatchEvent::RulesChanged } else { WatchEvent::Suspended };
                    send(&mut self.client, &event(shortened(&reason)))?;
                }
                reported_suspension = Some(reason);
                self.idle(pause)?;
                continue;
            }
            reported_suspension = None;
            check_at = self.now() + CHECK_INTERVAL;
            match self.schedule.poll_batch(now, &|path| self.sources.examine(path)) {
                Some(batch) if batch.is_aside => {
                    drop(open_sources);
                    self.announce(&batch, NO_DELETE_LIMIT)?;
                    self.aside = Some(batch);
                }
                Some(batch) => self.run_batch(batch, open_sources)?,
                None => drop(open_sources),
            }
            self.drop_tree_if_source_moved();
            // A backlog of due batches must not keep the events from being read.
            let drained_at = self.now();
            self.idle(Duration::ZERO)?;
            self.advance_checkpoint(drained_at);
        }
    }

    /// Whether a batch is due, but must wait for a program that has a file open.
    fn awaits_writer(&mut self, now: Duration) -> io::Result<bool> {
        let is_due = self.schedule.poll_timeout().is_some_and(|due_at| due_at <= now);
        let writers = if is_due { self.tree.as_mut().and_then(|tree| tree.writers.as_mut()) } else { None };
        let found =
            writers.and_then(|writers| writers.find(&self.sources, self.checkpoint_s)).map(<[u8]>::to_vec);
        // A file that is found only once belongs to a build that makes progress.
        if found == self.awaited_file
            && let Some(path) = found.as_ref()
        {
            let text =
                format!("the next release waits, because a program has {} open for writing", Escaped(path));
            send(&mut self.client, &WatchEvent::Warning(shortened(&text)))?;
        }
        self.awaited_file = found;
        Ok(self.awaited_file.is_some())
    }

    /// Drops the watches if a source's path no longer leads to the watched directory, which forces a full comparison.
    /// This must follow all work that finds entries by their paths, because that work may then have missed some.
    fn drop_tree_if_source_moved(&mut self) {
        self.tree.take_if(|tree| !tree.is_in_place(&self.sources));
    }

    /// The periodic comparison also watches the directories whose creation caused no event, as on NFS.
    fn start_rescan_if_due(&mut self) {
        if !self.schedule.poll_rescan(self.now()) {
            return;
        }
        // After an error, the next build reports the reason.
        self.tree.take_if(|tree| tree.add_sources(&self.sources).is_err());
        self.schedule.require_comparison(self.now(), Cause::Periodic);
    }

    /// Adds the paths to the next batch that a case-insensitive destination cannot distinguish from the batch's own.
    fn add_case_variants(&mut self, now: Duration) {
        let Some(batch) = self.schedule.peek_batch(now, &|path| self.sources.examine(path)) else { return };
        batch.case_variants = self.variant_finder.find(&self.sources, batch, unix_s());
    }

    /// Continues the search for files that may have changed without an event, for at most [`RECHECK_SLICE`]. Returns
    /// whether it has done any work.
    fn continue_recheck(&mut self) -> bool {
        let stop_at = self.now() + RECHECK_SLICE;
        let mut has_worked = false;
        while self.schedule.accepts_possible_changes() {
            let Some(recheck) = &mut self.recheck else { break };
            let now = self.start.elapsed();
            if now >= stop_at {
                break;
            }
            has_worked = true;
            if recheck.step(&self.sources, |path| self.schedule.handle_possible_change(now, path)).is_break()
            {
                self.recheck = None;
            }
        }
        has_worked
    }

    /// `drained_at` is a time before the last poll for events.
    fn advance_checkpoint(&mut self, drained_at: Duration) {
        // Unread events may include an overflow, and an unfinished recheck may find older changes.
        if self.tree.is_none() || !self.is_drained || self.recheck.is_some() {
            return;
        }
        if let Some(delivered_at) = self.schedule.delivered_until(drained_at) {
            self.checkpoint_s = unix_s() - (self.now() - delivered_at).as_secs().cast_signed();
        }
    }

    /// Starts the search for the changes that a full comparison, which began at `began_s`, could not see.
    fn start_recheck(&mut self, cause: Cause, began_s: i64) {
        let scope = match cause {
            Cause::Fresh | Cause::Retry => return,
            Cause::MissedEvents => Some(RecheckScope::ChangedOrMovedSince(self.checkpoint_s.min(began_s))),
            // An unfinished recheck may reach further back.
            Cause::Periodic | Cause::UnknownDestination if self.recheck.is_some() => return,
            // The first comparison of a new watch is exactly the requested transfer.
            Cause::Periodic | Cause::UnknownDestination => self.compared_s.map(RecheckScope::ChangedSince),
        };
        self.recheck = scope.map(|scope| Recheck::new(&self.sources, scope));
        self.compared_s = Some(began_s);
    }

    /// Checks the sources, and watches them again if necessary.
    fn prepare(&mut self) -> io::Result<Option<Suspension>> {
        if let Err(reason) = self.sources.check_rules() {
            return Ok(Some(Suspension { reason, pause: CHECK_INTERVAL, has_new_rules: true }));
        }
        match self.sources.check() {
            Err(reason) => {
                return Ok(Some(Suspension { reason, pause: CHECK_INTERVAL, has_new_rules: false }));
            }
            Ok(Some(pins)) => {
                self.tree = None;
                send(&mut self.client, &WatchEvent::Pinned(LongBytes(&pins)))?;
                while self.wait(CHECK_INTERVAL)?.is_none() {}
            }
            Ok(None) => {}
        }
        if self.tree.is_none() {
            let began = Instant::now();
            match Tree::build(&self.sources) {
                Ok(tree) => self.tree = Some(tree),
                Err(reason) => {
                    let pause =
                        (began.elapsed() * REBUILD_PAUSE_FACTOR).clamp(CHECK_INTERVAL, REBUILD_PAUSE_MAX);
                    return Ok(Some(Suspension { reason, pause, has_new_rules: false }));
                }
            }
            let cause = std::mem::replace(&mut self.rebuild_cause, Cause::MissedEvents);
            self.schedule.require_comparison(self.now(), cause);
        }
        if let Some(warning) = self.tree.as_mut().and_then(Tree::take_warning) {
            send(&mut self.client, &WatchEvent::Warning(shortened(&warning)))?;
        }
        Ok(None)
    }

    fn run_batch(&mut self, batch: Batch, mut open_sources: Vec<std::fs::File>) -> io::Result<()> {
        let began_s = unix_s();
        let removals = batch.paths.iter().filter(|(_, change)| *change == Change::Removed).count();
        let limit = if batch.deletes { self.limit.as_mut() } else { None };
        let max_delete = limit.map_or(NO_DELETE_LIMIT, |limit| limit.begin(began_s, removals));
        self.announce(&batch, max_delete)?;
        let release_at = self.now() + HOLD_MAX;
        let mut check_at = self.now() + CHECK_INTERVAL;
        let answer = loop {
            if let Some(answer) = self.wait(CHECK_INTERVAL)? {
                break answer;
            }
            if self.now() >= release_at {
                open_sources.clear();
            }
            // The transfer may wait for its peer for days, and then reads the sources with the old rules.
            if self.now() >= check_at {
                check_at = self.now() + CHECK_INTERVAL;
                if let Err(reason) = self.sources.check_rules() {
                    send(&mut self.client, &WatchEvent::RulesChanged(shortened(&reason)))?;
                    self.tree = None;
                    check_at = Duration::MAX;
                }
            }
        };
        drop(open_sources);
        if batch.deletes
            && let Some(limit) = self.limit.as_mut()
        {
            limit.end(unix_s(), answer);
            if let Some(warning) = limit.take_warning() {
                send(&mut self.client, &WatchEvent::Warning(shortened(&warning)))?;
            }
        }
        let has_completed =
            !matches!(answer.outcome, BatchOutcome::Failed | BatchOutcome::DestinationChanged);
        if batch.kind == BatchKind::Everything && has_completed {
            self.start_recheck(batch.cause, began_s);
        }
        self.schedule.handle_outcome(self.now(), batch, answer.outcome);
        self.report_progress()
    }

    fn announce(&mut self, batch: &Batch, max_delete: u64) -> io::Result<()> {
        let mut paths = Vec::new();
        for path in batch.paths.iter().map(|(path, _)| path).chain(&batch.case_variants) {
            // A watched directory's path is shorter than `PATH_MAX`.
            paths.extend_from_slice(&(path.len() as u16).to_le_bytes());
            paths.extend_from_slice(path);
        }
        let Batch { kind, deletes, is_aside, .. } = *batch;
        let batch = WatchBatch { kind, paths: LongBytes(&paths), deletes, max_delete, is_aside };
        send(&mut self.client, &WatchEvent::Batch(batch))
    }

    fn report_progress(&mut self) -> io::Result<()> {
        let progress =
            WatchProgress { has_retries: self.schedule.has_retries(), checkpoint_s: self.checkpoint_s };
        send(&mut self.client, &WatchEvent::Waiting(progress))
    }

    /// Like [`Self::wait`], at a time when the client has at most a batch of large files to answer.
    fn idle(&mut self, timeout: Duration) -> io::Result<()> {
        let had_aside = self.aside.is_some();
        if let Some(answer) = self.wait(timeout)? {
            return Err(invalid(format!("unexpected answer {answer:?}")));
        }
        // A suspended watch must not be shown as waiting.
        if had_aside && self.aside.is_none() && self.tree.is_some() {
            self.report_progress()?;
        }
        Ok(())
    }

    /// Waits for events or for the client, and handles the events and the end of a batch of large files. Returns any other
    /// answer.
    fn wait(&mut self, timeout: Duration) -> io::Result<Option<WatchAnswer>> {
        let descriptors = std::iter::once(self.client.as_fd()).chain(self.tree.as_ref().map(Tree::as_fd));
        let mut polled: Vec<_> =
            descriptors.map(|descriptor| PollFd::new(descriptor, PollFlags::POLLIN)).collect();
        let timeout_ms = u16::try_from(timeout.as_micros().div_ceil(1000)).unwrap_or(u16::MAX);
        match poll(&mut polled, PollTimeout::from(timeout_ms)) {
            Ok(_) | Err(Errno::EINTR) => {}
            Err(errno) => return Err(errno.into()),
        }
        let is_ready = |descriptor: &PollFd<'_>| descriptor.any() == Some(true);
        let has_answer = is_ready(&polled[0]);
        let has_events = polled.get(1).is_some_and(is_ready);
        self.is_drained = !has_events;
        if has_events && let Some(tree) = &mut self.tree {
            let result = tree.read(&self.sources, |path, change| {
                self.schedule.handle_change(self.start.elapsed(), path, change)
            });
            match result {
                Ok(is_drained) => {
                    self.is_drained = is_drained;
                    if is_drained && !has_answer {
                        std::thread::sleep(timeout.min(COALESCING_PAUSE));
                    }
                }
                Err(Stale) => self.tree = None,
            }
        }
        if !has_answer {
            return Ok(None);
        }
        let mut bytes = [0; WATCH_ANSWER_BYTES];
        self.client.read_exact(&mut bytes)?;
        let answer = WatchAnswer::decode(&bytes).map_err(invalid)?;
        let Some(batch) = self.aside.take_if(|_| answer.is_aside) else { return Ok(Some(answer)) };
        self.schedule.handle_outcome(self.now(), batch, answer.outcome);
        Ok(None)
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
        | WatchEvent::RulesChanged(bytes)
        | WatchEvent::Warning(bytes) => bytes.len(),
        WatchEvent::Waiting(_) => 0,
    };
    let mut bytes = vec![0; payload + 32];
    let length = event.encode(&mut bytes[4..]).map_err(invalid)?;
    bytes[..4].copy_from_slice(&(length as u32).to_le_bytes());
    client.write_all(&bytes[..4 + length])
}

fn unix_s() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |elapsed| elapsed.as_secs().cast_signed())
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
/// An attempt to watch the sources may read all their directories, so the pause after a failure is a multiple of the
/// attempt's duration.
const REBUILD_PAUSE_FACTOR: u32 = 100;
const REBUILD_PAUSE_MAX: Duration = Duration::from_secs(60);
/// A recheck reads the events after this long, so that the kernel's queue does not overflow.
const RECHECK_SLICE: Duration = Duration::from_millis(20);
/// A job has pinned its sources after this time, so they may be unmounted while it waits for its peer.
const HOLD_MAX: Duration = Duration::from_secs(10);
/// The kernel merges identical events while they are queued, so a short pause saves a wake-up for each write(2).
const COALESCING_PAUSE: Duration = Duration::from_millis(5);
