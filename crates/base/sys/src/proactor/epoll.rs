//! The epoll backend, for hosts that forbid io_uring. It provides the same behaviour with plain system calls.
//!
//! A stream operation is attempted immediately and parked until its socket is ready again (edge-triggered, one
//! registration per descriptor). Files have no readiness, so file operations run synchronously and may block on the
//! disk. Workers therefore submit none to this backend. Only the proactor calls it.

use std::os::fd::{AsRawFd, OwnedFd};
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::epoll::{Epoll as Descriptor, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};
use nix::sys::socket::{MsgFlags, recv, send};
use nix::sys::uio::{pread, pwrite};
use nix::unistd::fsync;

use super::op_table::{OpTable, Request};
use super::operations::{Direction, Key, Kind, Stage};
use super::{BATCH_MAX, Features, TurnError};

pub(super) struct Epoll {
    epoll: Descriptor,
    events: Vec<EpollEvent>,
}

impl Epoll {
    pub(super) fn open(features: &mut Features) -> Result<Epoll, Errno> {
        let epoll = Descriptor::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
        features.used("edge-triggered readiness");
        Ok(Epoll { epoll, events: vec![EpollEvent::empty(); BATCH_MAX] })
    }

    /// Registers the descriptor of a new slot. Regular files cannot be polled and are not registered.
    pub(super) fn admit(&mut self, slot: u16, fd: &OwnedFd) -> Result<(), Errno> {
        match self.epoll.add(fd, EpollEvent::new(STREAM_EVENTS, slot.into())) {
            Ok(()) | Err(Errno::EPERM) => Ok(()),
            Err(errno) => Err(errno),
        }
    }

    /// Deregisters the descriptor of a slot that is about to be released.
    pub(super) fn forget(&mut self, fd: &OwnedFd) {
        match self.epoll.delete(fd) {
            // Regular files were never registered and give EPERM.
            Ok(()) | Err(Errno::EPERM | Errno::ENOENT) => {}
            Err(errno) => tracing::warn!(%errno, "cannot remove a descriptor from epoll"),
        }
    }

    /// Performs pending requests. If none completes, waits for readiness for at most `sleep` (`None`: no wait). Then
    /// resumes the operations that became ready.
    pub(super) fn turn(&mut self, table: &mut OpTable, sleep: Option<Duration>) -> Result<(), TurnError> {
        self.perform(table);
        let sleep = if table.has_ready() || table.has_requests() { None } else { sleep };
        table.counters.submissions += 1;
        let count = match self.epoll.wait(&mut self.events, timeout(sleep)) {
            Ok(count) => count,
            Err(Errno::EINTR) => 0,
            Err(errno) => return Err(TurnError { call: "epoll_wait", errno }),
        };
        for event in &self.events[..count] {
            wake_waiting(table, event.data(), event.events());
        }
        self.perform(table);
        Ok(())
    }

    /// Performs requests until the batch is full. An operation that makes progress queues its next step at the back, so
    /// that no socket starves the others.
    fn perform(&mut self, table: &mut OpTable) {
        for _ in 0..STEP_COUNT_MAX {
            if table.ready_count() >= BATCH_MAX {
                return;
            }
            let Some(request) = table.next_request() else { return };
            match request {
                Request::Start(key) => start(table, key),
                Request::Cancel(key) => table.finish(key, Err(Errno::ECANCELED)),
                Request::Listen(index) => self.listen(table, index),
                Request::Silence(index) => self.silence(table, index),
            }
        }
    }

    fn listen(&mut self, table: &mut OpTable, index: u32) {
        let Some(fd) = table.doorbell_fd(index) else { return };
        let event = EpollEvent::new(DOORBELL_EVENTS, DOORBELL | u64::from(index));
        if let Err(errno) = self.epoll.add(fd, event) {
            table.end_doorbell(index, errno);
        }
    }

    fn silence(&mut self, table: &mut OpTable, index: u32) {
        let Some(fd) = table.doorbell_fd(index) else { return };
        self.forget(fd);
        table.end_doorbell(index, Errno::ECANCELED);
    }
}

/// Tries an operation once.
fn start(table: &mut OpTable, key: Key) {
    let Some(operation) = table.operations.at(key).filter(|operation| operation.stage == Stage::Pending)
    else {
        return;
    };
    operation.stage = Stage::Running;
    let operation = *operation;
    table.counters.submissions += 1;
    let result = attempt(table, &operation);
    if result == Err(Errno::EAGAIN) && operation.kind.direction().is_some() {
        return;
    }
    // The count fits in 32 bits because buffers are limited to 1 GiB.
    table.step(key, result.map(|count| count as u32));
}

fn attempt(table: &mut OpTable, operation: &super::operations::Operation) -> Result<usize, Errno> {
    let Some(fd) = table.handles.fd(operation.slot) else { return Err(Errno::EBADF) };
    let (rest, pool) = (operation.rest(), &mut table.pool);
    let offset = || i64::try_from(operation.rest_offset()).map_err(|_| Errno::EINVAL);
    match operation.kind {
        Kind::Recv | Kind::RecvAll => recv(fd.as_raw_fd(), pool.held_bytes_mut(rest), MsgFlags::MSG_DONTWAIT),
        Kind::SendAll => {
            send(fd.as_raw_fd(), pool.held_bytes(rest), MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL)
        }
        Kind::ReadAt => pread(fd, pool.held_bytes_mut(rest), offset()?),
        Kind::WriteAt => pwrite(fd, pool.held_bytes(rest), offset()?),
        Kind::Sync => fsync(fd).map(|()| 0),
    }
}

/// Resumes the operations parked on a descriptor that became ready.
fn wake_waiting(table: &mut OpTable, data: u64, events: EpollFlags) {
    if data & DOORBELL != 0 {
        return table.ring(data as u32);
    }
    let slot = data as u16;
    let broken = events.intersects(EpollFlags::EPOLLERR | EpollFlags::EPOLLHUP);
    if broken || events.intersects(EpollFlags::EPOLLIN | EpollFlags::EPOLLRDHUP) {
        table.resume(slot, Direction::Incoming);
    }
    if broken || events.contains(EpollFlags::EPOLLOUT) {
        table.resume(slot, Direction::Outgoing);
    }
}

/// Rounds up, so that the caller does not spin through the last fraction of a millisecond.
fn timeout(sleep: Option<Duration>) -> EpollTimeout {
    match sleep {
        None => EpollTimeout::ZERO,
        Some(Duration::MAX) => EpollTimeout::NONE,
        Some(sleep) => {
            let milliseconds = sleep.as_nanos().div_ceil(1_000_000);
            EpollTimeout::try_from(milliseconds).unwrap_or(EpollTimeout::MAX)
        }
    }
}

const STREAM_EVENTS: EpollFlags =
    EpollFlags::EPOLLIN.union(EpollFlags::EPOLLOUT).union(EpollFlags::EPOLLRDHUP).union(EpollFlags::EPOLLET);
const DOORBELL_EVENTS: EpollFlags = EpollFlags::EPOLLIN.union(EpollFlags::EPOLLET);
/// Marks the event of a doorbell; other events carry a slot.
const DOORBELL: u64 = 1 << 63;
/// Maximum number of I/O system calls in one call of `perform`.
const STEP_COUNT_MAX: usize = 4 * BATCH_MAX;
