//! The io_uring backend. It turns requests into submission entries, calls `io_uring_enter` once per poll, and reports
//! completions as steps.
//!
//! Only the proactor calls it, on the thread that opened it. All per-operation state is in the operation table.
#![expect(unsafe_code, reason = "submission entries carry addresses of the pool")]

mod enter;
mod probe;
mod streams;
mod user_data;

use std::os::fd::{AsRawFd, OwnedFd};
use std::time::Duration;

use io_uring::types::Fd;
use io_uring::{IoUring, opcode, squeue};
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, fcntl};

use self::enter::{RegisteredRing, enter};
use self::streams::Streams;
use self::user_data::UserData;
use super::handles::Entry;
use super::op_table::{DOORBELL_COUNT_MAX, OpTable, Request};
use super::operations::{Key, Kind, Stage};
use super::{BATCH_MAX, Features, Options, SpareDemand, TurnError, errno_of};
use crate::buffers::{Pool, Preference};

pub(super) struct Uring {
    registered: Option<RegisteredRing>,
    ring: IoUring,
    /// The size of the ring's file table. Only slots below this number can be registered.
    file_count: u32,
    pub(super) buffers_registered: bool,
    streams: Streams,
}

impl Uring {
    /// Opens a ring with every feature that the kernel grants, and records them in `features`. The error explains why
    /// io_uring is unavailable.
    pub(super) fn open(options: &Options, pool: &Pool, features: &mut Features) -> Result<Uring, String> {
        let completion_count = options.operation_count_max + 2 * DOORBELL_COUNT_MAX as u32;
        let mut ring = probe::open_ring(options.entries.max(8), completion_count, features)?;
        let lends = probe::zero_copy(&mut ring);
        let streams = Streams::new(options, lends.is_ok());
        features.record("SEND_ZC", lends);
        let mut uring = Uring { registered: None, ring, file_count: 0, buffers_registered: false, streams };
        match options.registrations {
            Preference::Wanted => uring.register(options, pool, features),
            Preference::Never => {
                for name in ["registered buffers", "registered files", "registered ring fd"] {
                    features.refused(name, "disabled in the configuration");
                }
            }
        }
        Ok(uring)
    }

    fn register(&mut self, options: &Options, pool: &Pool, features: &mut Features) {
        if let Err(errno) = probe::unpin_kernel_threads(&self.ring) {
            tracing::debug!(%errno, "io_uring's kernel threads keep their default CPUs");
        }
        let buffers = probe::register_buffers(&self.ring, pool);
        self.buffers_registered = buffers.is_ok();
        features.record("registered buffers", buffers);
        let files = probe::register_files(&self.ring, options.handle_count_max);
        self.file_count = *files.as_ref().unwrap_or(&0);
        features.record("registered files", files.map(|_| ()));
        match RegisteredRing::register(self.ring.as_raw_fd()) {
            Ok(registered) => {
                self.registered = Some(registered);
                features.used("registered ring fd");
            }
            Err(errno) => features.refused("registered ring fd", errno.desc()),
        }
    }

    /// Prepares the descriptor of a new slot. io_uring does the waiting, so the descriptor must be blocking.
    pub(super) fn admit(&mut self, fd: &OwnedFd) -> Result<(), Errno> {
        let flags = OFlag::from_bits_retain(fcntl(fd, FcntlArg::F_GETFL)?);
        if flags.contains(OFlag::O_NONBLOCK) {
            fcntl(fd, FcntlArg::F_SETFL(flags - OFlag::O_NONBLOCK))?;
        }
        Ok(())
    }

    pub(super) fn spare_demand(&self) -> SpareDemand {
        self.streams.spare_demand()
    }

    /// Unregisters the descriptor of a released slot.
    pub(super) fn forget(&mut self, slot: u16, entry: &Entry) {
        self.streams.forget(entry);
        if !entry.registered {
            return;
        }
        if let Err(errno) = self.update_file(slot, -1) {
            tracing::warn!(slot, %errno, "cannot unregister a file");
        }
    }

    fn update_file(&self, slot: u16, fd: i32) -> Result<(), Errno> {
        let updated = self.ring.submitter().register_files_update(slot.into(), &[fd]);
        updated.map(|_| ()).map_err(errno_of)
    }

    /// Submits pending requests and reports completions to the operation table. If there are none, sleeps for at most
    /// `sleep` (`None`: no wait).
    pub(super) fn turn(&mut self, table: &mut OpTable, sleep: Option<Duration>) -> Result<(), TurnError> {
        self.prepare(table)?;
        let may_sleep = sleep.is_some()
            && self.ring.completion().is_empty()
            && !table.has_ready()
            && !table.has_requests();
        let sleep = if may_sleep { sleep } else { None };
        let entered = self.enter(table, sleep);
        self.reap(table);
        match entered {
            // A signal, a timeout, or completions that must be reaped first. The caller polls again.
            Ok(()) | Err(Errno::EINTR | Errno::ETIME | Errno::EAGAIN | Errno::EBUSY) => Ok(()),
            Err(errno) => Err(TurnError { call: "io_uring_enter", errno }),
        }
    }

    /// Moves requests into the submission queue. A full queue is submitted to make room.
    fn prepare(&mut self, table: &mut OpTable) -> Result<(), TurnError> {
        while let Some(request) = table.next_request() {
            let Some(entry) = self.entry(table, request) else { continue };
            if self.push(&entry) {
                continue;
            }
            table.counters.queue_full += 1;
            match self.enter(table, None) {
                Ok(()) | Err(Errno::EINTR | Errno::EAGAIN | Errno::EBUSY) => {}
                Err(errno) => return Err(TurnError { call: "io_uring_enter", errno }),
            }
            if !self.push(&entry) {
                // The kernel accepts no more until completions are reaped, so the request is requeued.
                if let Request::Start(key) = request
                    && let Some(operation) = table.operations.at(key)
                {
                    operation.stage = Stage::Pending;
                }
                table.put_back(request);
                return Ok(());
            }
        }
        Ok(())
    }

    fn push(&mut self, entry: &squeue::Entry) -> bool {
        let mut queue = self.ring.submission();
        // SAFETY: every address in an entry is within the pool. The operation table holds that buffer until the
        // completion is reaped, and the proactor unmaps the pool only if nothing is in flight.
        unsafe { queue.push(entry) }.is_ok()
    }

    /// One system call, or none when there is nothing to submit, to wait for or to collect.
    fn enter(&mut self, table: &mut OpTable, sleep: Option<Duration>) -> Result<(), Errno> {
        let mut queue = self.ring.submission();
        queue.sync();
        let submit_count = queue.len() as u32;
        let collect = queue.taskrun() || queue.cq_overflow();
        drop(queue);
        if submit_count == 0 && sleep.is_none() && !collect {
            return Ok(());
        }
        table.counters.submissions += 1;
        enter(self.ring.as_raw_fd(), self.registered.as_ref(), submit_count, sleep)
    }

    fn entry(&self, table: &mut OpTable, request: Request) -> Option<squeue::Entry> {
        match request {
            Request::Start(key) => self.start_entry(table, key),
            Request::Cancel(key) => {
                let operation = table.operations.at(key)?;
                if operation.lent.is_some() {
                    let slot = operation.slot;
                    // The bytes are already queued in the socket, and the buffer is released only when they leave it.
                    streams::abandon(table, slot);
                    return None;
                }
                let target = UserData::Operation(key).encode();
                Some(opcode::AsyncCancel::new(target).build().user_data(UserData::Ignored.encode()))
            }
            Request::Listen(index) => {
                let fd = Fd(table.doorbell_fd(index)?.as_raw_fd());
                let poll = opcode::PollAdd::new(fd, libc::POLLIN as u32).multi(true).build();
                Some(poll.user_data(UserData::Doorbell(index).encode()))
            }
            Request::Silence(index) => {
                table.doorbell(index)?;
                let target = UserData::Doorbell(index).encode();
                Some(opcode::AsyncCancel::new(target).build().user_data(UserData::Ignored.encode()))
            }
        }
    }

    fn start_entry(&self, table: &mut OpTable, key: Key) -> Option<squeue::Entry> {
        let operation = table.operations.at(key).filter(|operation| operation.stage == Stage::Pending)?;
        operation.stage = Stage::Running;
        let operation = *operation;
        let (fd, flags) = self.target(table, operation.slot);
        let rest = operation.rest();
        let (start, length, offset) = (table.pool.start_of(rest), rest.length, operation.rest_offset());
        let is_registered = self.buffers_registered && table.pool.region().contains(start);
        let entry = match operation.kind {
            Kind::Recv | Kind::RecvAll if self.streams.set_low_water(table, &operation) => {
                opcode::Recv::new(fd, start, length).ioprio(streams::POLL_FIRST).build()
            }
            Kind::Recv => opcode::Recv::new(fd, start, length).build(),
            Kind::RecvAll => {
                let length = length.min(RECEIVED_AT_ONCE_MAX);
                opcode::Recv::new(fd, start, length).flags(libc::MSG_WAITALL).build()
            }
            Kind::SendAll if self.streams.uses_zero_copy(table, key, &operation) => {
                // Do not use the registered buffer. If the kernel has coalesced its hugepages and the route needs a
                // copy (loopback, veth), segments are lost and connections stall for seconds (seen with Linux 6.18).
                let entry = opcode::SendZc::new(fd, start, length).flags(SEND_FLAGS);
                entry.zc_flags(streams::REPORT_USAGE).build()
            }
            Kind::SendAll => opcode::Send::new(fd, start, length).flags(SEND_FLAGS).build(),
            Kind::ReadAt if is_registered => {
                opcode::ReadFixed::new(fd, start, length, POOL_INDEX).offset(offset).build()
            }
            Kind::ReadAt => opcode::Read::new(fd, start, length).offset(offset).build(),
            Kind::WriteAt if is_registered => {
                opcode::WriteFixed::new(fd, start, length, POOL_INDEX).offset(offset).build()
            }
            Kind::WriteAt => opcode::Write::new(fd, start, length).offset(offset).build(),
            Kind::Sync => opcode::Fsync::new(fd).build(),
        };
        Some(entry.flags(flags).user_data(UserData::Operation(key).encode()))
    }

    /// The descriptor or fixed-file index for a slot. Registering costs two system calls per descriptor and saves a
    /// lookup per operation, so only busy descriptors are registered.
    fn target(&self, table: &mut OpTable, slot: u16) -> (Fd, squeue::Flags) {
        let entry = table.handles.entry(slot);
        entry.use_count = entry.use_count.saturating_add(1);
        let fd = entry.fd.as_raw_fd();
        if entry.use_count == BUSY_USE_COUNT && u32::from(slot) < self.file_count {
            match self.update_file(slot, fd) {
                Ok(()) => entry.registered = true,
                Err(errno) => tracing::debug!(slot, %errno, "cannot register a file"),
            }
        }
        if entry.registered {
            return (Fd(slot.into()), squeue::Flags::FIXED_FILE);
        }
        (Fd(fd), squeue::Flags::empty())
    }

    fn reap(&mut self, table: &mut OpTable) {
        let room = BATCH_MAX.saturating_sub(table.ready_count());
        for completion in self.ring.completion().take(room) {
            let result = match completion.result() {
                // A notification's result holds flags, which `handle_completion` reads. They can equal `i32::MIN`,
                // hence the wrapping negation.
                negative @ ..0 => Err(Errno::from_raw(negative.wrapping_neg())),
                count => Ok(count as u32),
            };
            match UserData::decode(completion.user_data()) {
                UserData::Operation(key) => {
                    let (raw_result, flags) = (completion.result(), completion.flags());
                    if let Some(result) =
                        self.streams.handle_completion(table, key, result, raw_result, flags)
                    {
                        table.step(key, result);
                    }
                }
                UserData::Doorbell(index) => {
                    let listening = io_uring::cqueue::more(completion.flags());
                    handle_doorbell(table, index, result, listening);
                }
                UserData::Ignored => {}
            }
        }
    }
}

/// Handles a completion of a doorbell's multishot poll. If `listening` is false, the poll has terminated.
fn handle_doorbell(table: &mut OpTable, index: u32, result: Result<u32, Errno>, listening: bool) {
    if result.is_ok() {
        table.ring(index);
    }
    if listening {
        return;
    }
    let Some(doorbell) = table.doorbell(index) else { return };
    match result {
        _ if doorbell.silenced => table.end_doorbell(index, Errno::ECANCELED),
        Ok(_) => table.request_later(Request::Listen(index)),
        Err(errno) => table.end_doorbell(index, errno),
    }
}

/// The kernel retries short sends itself and never raises SIGPIPE.
const SEND_FLAGS: i32 = libc::MSG_WAITALL | libc::MSG_NOSIGNAL;
/// Maximum size of one MSG_WAITALL receive. The kernel hands a receive to an io-wq thread after 128 wakeups
/// (APOLL_MAX_RETRY, io_uring/poll.c), and this size needs fewer than 128 Ethernet segments.
const RECEIVED_AT_ONCE_MAX: u32 = 128 << 10;
/// Operations after which a descriptor counts as busy.
const BUSY_USE_COUNT: u32 = 8;
/// The pool's large buffers are one registered buffer.
const POOL_INDEX: u16 = 0;
