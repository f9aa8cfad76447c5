//! The proactor: a dataplane worker's completion-based I/O interface. Methods queue operations on sockets, files and
//! doorbells without a system call; [`Proactor::turn`] submits them and collects completions.
//!
//! One thread owns a proactor with its buffers and descriptors. Operations refer to spans of buffers. Touching a buffer
//! that the kernel is using panics, so safe code cannot race with the kernel. The backend is io_uring if the kernel
//! permits it and epoll otherwise, with the same behaviour.
//!
//! The proactor does not open sockets or files, and does not track which buffers are free.

mod epoll;
mod features;
mod handles;
mod io_mode;
mod op_table;
mod operations;
mod options;
mod page_cache;
mod poll;
mod rdma_pacer;
mod rdma_stream;
mod spares;
mod uring;
mod wake_state;
mod waker;

use std::fmt;
use std::marker::PhantomData;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::{Duration, Instant};

pub use nix::errno::Errno;

pub use self::features::{Feature, Features};
pub use self::handles::Handle;
pub use self::io_mode::{IoModes, ReceiveMode, SendMode};
pub use self::options::{BackendChoice, OpenError, Options};
pub use self::page_cache::read_cached;
pub use self::poll::{AddError, Completion, Counters, TurnError, Wait};
pub use self::rdma_stream::Delivery;
pub use self::spares::SpareDemand;
pub use self::waker::Waker;
pub use crate::buffers::{BufferId, LentBytes, Preference, SharedBytes, Span};

use self::epoll::Epoll;
use self::op_table::{OpTable, Ring};
use self::operations::Kind;
use self::poll::Deadline;
use self::rdma_stream::Pairs;
use self::uring::Uring;
use crate::buffers::{BufferMemory, Pool, Region, bytes_total};
use crate::rdma::QueuePair;

/// The kernel interface that a proactor uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Backend {
    /// io_uring.
    IoUring,
    /// epoll and plain system calls.
    Epoll,
}

/// A completion-based I/O driver. It is not `Send`, because io_uring's SINGLE_ISSUER binds it to the opening thread.
///
/// ```compile_fail
/// fn send<T: Send>(_: T) {}
/// send(dwcp_sys::proactor::Proactor::open(&Default::default()).unwrap());
/// ```
pub struct Proactor {
    driver: Driver,
    pairs: Pairs,
    table: OpTable,
    features: Features,
    waker: Waker,
    _not_send: PhantomData<*const ()>,
}

#[expect(clippy::large_enum_variant, reason = "there is one per thread, and it never moves")]
enum Driver {
    Uring(Uring),
    Epoll(Epoll),
}

impl Proactor {
    /// Maps the buffers and opens the backend. Call it on the thread that will use the proactor.
    ///
    /// # Errors
    /// The options exceed a limit, memory or descriptors cannot be allocated, or the required backend is unavailable.
    pub fn open(options: &Options) -> Result<Proactor, OpenError> {
        options.check()?;
        let (large, small) = (options.large(), options.small());
        let pool = Pool::map(large, small, options.hugepages, options.prefault)
            .map_err(|errno| OpenError::Memory { bytes: bytes_total(large, small) as u64, errno })?;
        let (driver, mut features) = open_driver(options, &pool)?;
        features.record_memory(pool.mapping());
        let descriptor = |errno| OpenError::Descriptor { what: "an eventfd", errno };
        let waker = Waker::new().map_err(descriptor)?;
        let fd = waker.duplicate_fd().map_err(descriptor)?;
        let mut table = OpTable::new(pool, options);
        let first = table.listen(fd, Ring::Wakes);
        assert!(first.is_ok(), "an empty table has room for the waker");
        let pairs = Pairs::new(&waker, options.bulk_start);
        Ok(Proactor { driver, pairs, table, features, waker, _not_send: PhantomData })
    }

    /// The kernel features that are in use or unavailable.
    pub fn features(&self) -> &Features {
        &self.features
    }

    /// Counters since the proactor was opened.
    pub fn counters(&self) -> Counters {
        self.table.counters
    }

    /// Operations that have not completed.
    pub fn in_flight(&self) -> usize {
        self.table.operations.in_flight()
    }

    /// Takes ownership of a descriptor and sets `O_NONBLOCK` as the backend requires.
    ///
    /// # Errors
    /// All slots are in use or the kernel refuses the descriptor, which is then closed.
    pub fn add(&mut self, fd: OwnedFd) -> Result<Handle, AddError> {
        let (handle, slot) = self.table.handles.insert(fd).map_err(|_closed| AddError::Full)?;
        let fd = self.table.handles.fd(slot).ok_or(AddError::Full)?;
        let admitted = match &mut self.driver {
            Driver::Uring(uring) => uring.admit(fd),
            Driver::Epoll(epoll) => epoll.admit(slot, fd),
        };
        if let Err(errno) = admitted {
            drop(self.table.handles.release(slot));
            return Err(AddError::Kernel(errno));
        }
        Ok(handle)
    }

    /// Takes ownership of a queue pair and of `fd`, the TCP connection on which it was negotiated. Stream operations on
    /// the handle use the queue pair. The TCP connection must carry no more data, and closing it ends the stream.
    ///
    /// # Errors
    /// As for `add`.
    pub fn add_pair(&mut self, fd: OwnedFd, pair: QueuePair) -> Result<Handle, AddError> {
        let (handle, slot) = self.table.handles.insert(fd).map_err(|_closed| AddError::Full)?;
        if let Err(errno) = self.pairs.add(slot, pair, &mut self.table) {
            drop(self.table.handles.release(slot));
            return Err(AddError::Kernel(errno));
        }
        Ok(handle)
    }

    /// Sets or removes the rate limit of a queue pair, in bytes per second.
    pub fn pace_pair(&mut self, handle: Handle, bytes_per_s: Option<u64>) {
        if let Some(slot) = self.table.handles.slot_of(handle) {
            self.pairs.pace(slot, bytes_per_s);
        }
    }

    /// Why an RDMA stream failed, if it did. Available until its handle is removed.
    pub fn pair_error(&self, handle: Handle) -> Option<&str> {
        self.pairs.error(self.table.handles.slot_of(handle)?)
    }

    /// Invalidates a handle and cancels its operations. They still complete, with `ECANCELED` or with their result if
    /// they finished first. The descriptor is closed after the last one.
    pub fn remove(&mut self, handle: Handle) {
        self.table.remove_handle(handle);
    }

    /// The descriptor of a handle, for socket options and the like; `None` after `remove`.
    pub fn fd(&self, handle: Handle) -> Option<BorrowedFd<'_>> {
        let slot = self.table.handles.slot_of(handle)?;
        self.table.handles.fd(slot).map(AsFd::as_fd)
    }

    /// The large buffers. The caller tracks which are free.
    pub fn large(&self) -> impl Iterator<Item = BufferId> + use<> {
        self.table.pool.large()
    }

    /// The small buffers.
    pub fn small(&self) -> impl Iterator<Item = BufferId> + use<> {
        self.table.pool.small()
    }

    /// Size of a buffer in bytes. Panics for a buffer of another proactor.
    pub fn capacity_bytes(&self, buffer: BufferId) -> u32 {
        self.table.pool.capacity_bytes(buffer)
    }

    /// The bytes of a span. Panics while an operation writes its buffer.
    pub fn bytes(&self, span: Span) -> &[u8] {
        self.table.pool.bytes(span)
    }

    /// The bytes of a span of a large buffer, for another thread to read. Until that thread drops them, any write to
    /// that buffer panics.
    pub fn share(&self, span: Span) -> SharedBytes {
        self.table.pool.share(span)
    }

    /// The bytes of a span of a large buffer, for another thread to fill. Until that thread drops them, every other use
    /// of that buffer panics.
    pub fn lend(&mut self, span: Span) -> LentBytes {
        self.table.pool.lend(span)
    }

    /// Gives a large buffer other memory of the same size, and returns its previous memory. Panics while the buffer is in
    /// use. A queue pair cannot use memory that another proactor has mapped.
    pub fn exchange(&mut self, buffer: BufferId, memory: BufferMemory) -> BufferMemory {
        self.table.pool.exchange(buffer, memory)
    }

    /// The memory of the large buffers, if it is registered with io_uring.
    pub fn registered_region(&self) -> Option<Region> {
        matches!(&self.driver, Driver::Uring(uring) if uring.buffers_registered)
            .then(|| self.table.pool.region().clone())
    }

    /// The bytes of a span, to be changed. Panics while an operation uses its buffer.
    pub fn bytes_mut(&mut self, span: Span) -> &mut [u8] {
        self.table.pool.bytes_mut(span)
    }

    /// Two spans of different buffers, to compute one from the other. Panics as `bytes` and `bytes_mut` do.
    pub fn pair(&mut self, read: Span, write: Span) -> (&[u8], &mut [u8]) {
        self.table.pool.pair(read, write)
    }

    /// Two spans of different buffers, both to be changed. Panics as `bytes_mut` does.
    pub fn pair_mut(&mut self, first: Span, second: Span) -> (&mut [u8], &mut [u8]) {
        self.table.pool.pair_mut(first, second)
    }

    /// Receives at least one byte, or 0 at the end of the stream. Receives on one handle run in order.
    ///
    /// Like every operation, it panics if another operation uses the buffer, and an empty span completes immediately
    /// with 0.
    pub fn recv(&mut self, handle: Handle, span: Span, token: u64) {
        self.table.begin(Kind::Recv, handle, 0, span, token);
    }

    /// Receives the whole span; less only at the end of the stream.
    pub fn recv_all(&mut self, handle: Handle, span: Span, token: u64) {
        self.table.begin(Kind::RecvAll, handle, 0, span, token);
    }

    /// Sends the whole span and completes when the kernel has taken all of it. Sends of one handle are done in order.
    /// Panics while an operation writes the buffer; several sends may share one buffer.
    pub fn send_all(&mut self, handle: Handle, span: Span, token: u64) {
        self.table.begin(Kind::SendAll, handle, 0, span, token);
    }

    /// Like [`Self::send_all`], but the whole large buffer has unspecified contents afterwards. With a spare buffer,
    /// such a send needs no copy.
    pub fn send_discarding(&mut self, handle: Handle, span: Span, token: u64) {
        self.table.begin_discarding(Kind::SendAll, handle, span, token);
    }

    /// Like [`Self::recv_all`], but the rest of a large buffer has unspecified contents afterwards. The remainder of an
    /// RDMA bulk message then needs no copy if it has the span's offset and length.
    pub fn recv_all_discarding(&mut self, handle: Handle, span: Span, token: u64) {
        self.table.begin_discarding(Kind::RecvAll, handle, span, token);
    }

    /// Like [`Self::recv`], but an RDMA bulk message is not copied into the span; see [`Delivery::Borrowed`].
    pub fn recv_or_borrow(&mut self, handle: Handle, span: Span, token: u64) {
        self.table.begin_discarding(Kind::Recv, handle, span, token);
    }

    /// How the last completed receive got its bytes.
    pub fn delivery(&self, handle: Handle) -> Delivery {
        self.table
            .handles
            .slot_of(handle)
            .and_then(|slot| self.pairs.delivery(slot))
            .unwrap_or(Delivery::Direct)
    }

    /// What spare buffers would be used for.
    pub fn spare_demand(&self) -> SpareDemand {
        match &self.driver {
            _ if !self.pairs.is_empty() => SpareDemand::Rdma,
            Driver::Uring(uring) => uring.spare_demand(),
            Driver::Epoll(_) => SpareDemand::None,
        }
    }

    /// Takes a large buffer as a spare. The caller must not use it until [`Self::reclaim_spare`] returns it.
    pub fn add_spare(&mut self, buffer: BufferId) {
        assert!(self.table.pool.is_large(buffer), "{buffer:?} is too small for a spare");
        self.table.spares.add(buffer);
    }

    /// Limits the number of spares, and returns a free one if there are more.
    pub fn reclaim_spare(&mut self, limit: usize) -> Option<BufferId> {
        self.table.spares.remove_above(limit)
    }

    /// The number of spares that are not in use.
    pub fn free_spares(&self) -> usize {
        self.table.spares.free()
    }

    /// Reads the whole span from a file at `offset`; less only at its end. Not ordered with other operations.
    pub fn read_at(&mut self, handle: Handle, offset: u64, span: Span, token: u64) {
        self.table.begin(Kind::ReadAt, handle, offset, span, token);
    }

    /// Writes the whole span to a file at `offset`. Not ordered with other operations.
    pub fn write_at(&mut self, handle: Handle, offset: u64, span: Span, token: u64) {
        self.table.begin(Kind::WriteAt, handle, offset, span, token);
    }

    /// Makes the completed writes to a file durable (`fsync`). Completes with 0.
    pub fn sync(&mut self, handle: Handle, token: u64) {
        let nothing = Span { buffer: BufferId(0), start: 0, length: 0 };
        self.table.begin(Kind::Sync, handle, 0, nothing, token);
    }

    /// Cancels every operation and doorbell with this token. They complete with `ECANCELED`, or with their result if
    /// they finished first. Cancelling a partly completed send breaks its connection.
    pub fn cancel(&mut self, token: u64) {
        self.table.cancel_token(token);
    }

    /// Returns a waker with which other threads can interrupt this proactor's sleep.
    pub fn waker(&self) -> Waker {
        self.waker.clone()
    }

    /// Produces a completion with this token whenever the eventfd is written, until `cancel(token)`. Several writes may
    /// be coalesced. It is edge-triggered and never reads the counter, so the other side cannot block this thread.
    ///
    /// # Errors
    /// There are too many doorbells. The descriptor is then closed.
    pub fn doorbell(&mut self, fd: OwnedFd, token: u64) -> Result<(), AddError> {
        self.table.listen(fd, Ring::Completes(token)).map_err(|_closed| AddError::Full)
    }

    /// Submits the queued operations and appends at most [`BATCH_MAX`] completions to `out`. If there are none, sleeps
    /// according to `wait`. A waker ends the sleep without a completion.
    ///
    /// # Errors
    /// The kernel failed in a way that a retry will not fix. Operations in flight stay in flight.
    pub fn turn(&mut self, wait: Wait, out: &mut Vec<Completion>) -> Result<(), TurnError> {
        let deadline = Deadline::new(wait);
        loop {
            let sleep = if self.table.has_ready() { None } else { deadline.remaining() };
            let result = self.drive(sleep);
            self.close_removed();
            result?;
            let woken = std::mem::take(&mut self.table.woken);
            if self.table.has_ready() || woken || deadline.remaining().is_none() {
                break;
            }
        }
        self.table.drain_ready(BATCH_MAX, out);
        Ok(())
    }

    /// Runs the backend once, and records in the waker's state whether it sleeps.
    fn drive(&mut self, sleep: Option<Duration>) -> Result<(), TurnError> {
        let due = self.pairs.turn(&mut self.table, sleep.is_some());
        let sleep = if self.table.has_ready() { None } else { sleep };
        let sleep = sleep.map(|sleep| due.map_or(sleep, |due| due.min(sleep)));
        let attention = self.waker.wake_state();
        let asleep = sleep.is_some() && attention.fall_asleep();
        if sleep.is_some() && !asleep {
            self.table.woken = true;
        }
        let sleep = if asleep { sleep } else { None };
        let result = match &mut self.driver {
            Driver::Uring(uring) => uring.turn(&mut self.table, sleep),
            Driver::Epoll(epoll) => epoll.turn(&mut self.table, sleep),
        };
        if asleep && attention.wake_up() {
            self.table.woken = true;
        }
        result
    }

    /// Closes removed descriptors whose last operation has completed.
    fn close_removed(&mut self) {
        while let Some(slot) = self.table.next_closing() {
            let paired = self.pairs.remove(slot, &mut self.table);
            let Some(entry) = self.table.handles.release(slot) else { continue };
            match &mut self.driver {
                _ if paired => {}
                Driver::Uring(uring) => uring.forget(slot, &entry),
                Driver::Epoll(epoll) => epoll.forget(&entry.fd),
            }
        }
    }
}

impl Drop for Proactor {
    /// Cancels everything and waits a bounded time for the kernel to release the buffers. Memory that is still in use
    /// after that wait is leaked. Descriptors are removed first: the kernel tears a ring down tens of milliseconds
    /// later, and peers of registered sockets would not see the close until then.
    fn drop(&mut self) {
        for handle in self.table.handles.all() {
            self.table.remove_handle(handle);
        }
        self.close_removed();
        let deadline = Instant::now() + DROP_WAIT_MAX;
        let mut out = Vec::new();
        while self.in_flight() > 0 && Instant::now() < deadline {
            self.table.cancel_all();
            if let Err(error) = self.turn(Wait::Until(DROP_TURN), &mut out) {
                tracing::error!(%error, "closing a proactor");
                break;
            }
            out.clear();
        }
        if self.in_flight() > 0 {
            tracing::error!(
                in_flight = self.in_flight(),
                "the kernel still uses the buffers: they are leaked"
            );
            self.table.pool.leak();
        }
    }
}

impl fmt::Debug for Proactor {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut debug = formatter.debug_struct("Proactor");
        debug.field("features", &self.features.to_string()).field("counters", &self.counters());
        debug.field("in_flight", &self.in_flight()).finish()
    }
}

impl fmt::Display for Backend {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Backend::IoUring => "io_uring",
            Backend::Epoll => "epoll",
        })
    }
}

fn open_driver(options: &Options, pool: &Pool) -> Result<(Driver, Features), OpenError> {
    let refusal = match options.backend {
        BackendChoice::Epoll => "disabled in the configuration".to_owned(),
        BackendChoice::IoUring | BackendChoice::Auto => {
            let mut features = Features::new(Backend::IoUring);
            match Uring::open(options, pool, &mut features) {
                Ok(uring) => return Ok((Driver::Uring(uring), features)),
                Err(reason) if options.backend == BackendChoice::IoUring => {
                    return Err(OpenError::IoUring { reason });
                }
                Err(reason) => reason,
            }
        }
    };
    let mut features = Features::new(Backend::Epoll);
    features.refused("io_uring", refusal);
    let epoll = Epoll::open(&mut features)
        .map_err(|errno| OpenError::Descriptor { what: "an epoll descriptor", errno })?;
    Ok((Driver::Epoll(epoll), features))
}

/// Extracts the errno from an `io::Error`.
pub(crate) fn errno_of(error: std::io::Error) -> Errno {
    Errno::from_raw(error.raw_os_error().unwrap_or(libc::EIO))
}

/// Maximum number of completions returned by one poll.
pub const BATCH_MAX: usize = 256;

const DROP_WAIT_MAX: Duration = Duration::from_secs(5);
const DROP_TURN: Duration = Duration::from_millis(50);
