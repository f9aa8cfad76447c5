//! The proactor's operation table, shared by both backends. It tracks each operation's stage, buffer and progress, and
//! the completions that are ready for the caller.
//!
//! A backend takes requests from the table, performs them and reports each step. The table makes no system calls.

use std::collections::VecDeque;
use std::os::fd::OwnedFd;

use nix::errno::Errno;

use crate::buffers::{Pool, Span};

use super::handles::{Handle, Handles};
use super::operations::{Access, Contents, Direction, Key, Kind, Operation, Operations, Stage};
use super::spares::Spares;
use super::{Completion, Counters, Options};

/// Work for the backend, in order.
#[derive(Debug, Clone, Copy)]
pub(super) enum Request {
    /// Start or continue an operation.
    Start(Key),
    /// Stop a running operation.
    Cancel(Key),
    /// Start polling the doorbell at this index.
    Listen(u32),
    /// Stop polling the doorbell at this index.
    Silence(u32),
}

/// A descriptor that is polled for readability.
#[derive(Debug)]
pub(super) struct Doorbell {
    pub(super) fd: OwnedFd,
    pub(super) ring: Ring,
    pub(super) silenced: bool,
}

/// The action to take when a doorbell rings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ring {
    /// End the sleep without a completion. This is the proactor's own waker.
    Wakes,
    /// Produce a completion with this token.
    Completes(u64),
    /// Notify the RDMA stream in this slot.
    Pair(u16, PairEvent),
}

/// Which of an RDMA stream's descriptors became readable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PairEvent {
    /// Its completion channel.
    Events,
    /// Its device's asynchronous events.
    DeviceEvent,
    /// Its TCP connection.
    Tcp,
}

pub(super) struct OpTable {
    pub(super) pool: Pool,
    pub(super) spares: Spares,
    pub(super) operations: Operations,
    pub(super) handles: Handles,
    pub(super) counters: Counters,
    /// Whether the waker rang since the last poll.
    pub(super) woken: bool,
    doorbells: Vec<Option<Doorbell>>,
    pending: VecDeque<Request>,
    /// Requests for RDMA streams.
    paired: VecDeque<Request>,
    pair_events: Vec<(u16, PairEvent)>,
    ready: VecDeque<Completion>,
    closing: Vec<u16>,
}

impl OpTable {
    pub(super) fn new(pool: Pool, options: &Options) -> OpTable {
        let operation_count = options.operation_count_max;
        let handle_count = u16::try_from(options.handle_count_max).unwrap_or(u16::MAX);
        let request_count = 2 * (operation_count as usize + DOORBELL_COUNT_MAX);
        OpTable {
            pool,
            spares: Spares::with_capacity(options.large_count as usize),
            operations: Operations::new(operation_count),
            handles: Handles::new(handle_count),
            counters: Counters::default(),
            woken: false,
            doorbells: Vec::with_capacity(DOORBELL_COUNT_MAX),
            pending: VecDeque::with_capacity(request_count),
            paired: VecDeque::new(),
            pair_events: Vec::new(),
            ready: VecDeque::with_capacity(request_count),
            closing: Vec::with_capacity(usize::from(handle_count)),
        }
    }

    // ---- called by the proactor ----

    /// Adds an operation. If it cannot start, it completes with the error at the next poll.
    pub(super) fn begin(&mut self, kind: Kind, handle: Handle, offset: u64, span: Span, token: u64) {
        let Some(slot) = self.handles.slot_of(handle) else { return self.complete(token, Err(Errno::EBADF)) };
        self.pool.start_of(span);
        if span.length == 0 && kind != Kind::Sync {
            return self.complete(token, Ok(0));
        }
        if self.operations.is_full() {
            self.counters.refused += 1;
            return self.complete(token, Err(Errno::ENOBUFS));
        }
        match kind.access() {
            Access::Reads => self.pool.begin_read(span),
            Access::Writes => self.pool.begin_write(span),
            Access::Nothing => {}
        }
        let key = self.operations.insert(Operation {
            kind,
            stage: Stage::Queued,
            cancelled: false,
            retries: 0,
            slot,
            span,
            done: 0,
            offset,
            token,
            lent: None,
            contents: Contents::Preserved,
            spare: None,
            must_copy: false,
            previous: None,
            next: None,
        });
        self.handles.entry(slot).in_flight += 1;
        let first = kind.direction().is_none_or(|direction| self.enqueue(slot, direction, key.index));
        // An RDMA stream pipelines its sends instead of waiting for earlier ones to be acknowledged.
        if first || kind == Kind::SendAll && self.handles.entry(slot).paired {
            self.start(key);
        }
    }

    /// Adds a stream operation with [`Contents::Discarded`].
    pub(super) fn begin_discarding(&mut self, kind: Kind, handle: Handle, span: Span, token: u64) {
        let before = self.operations.in_flight();
        self.begin(kind, handle, 0, span, token);
        // If the operation was accepted, it is the last one in its queue.
        if self.operations.in_flight() > before
            && let Some(slot) = self.handles.slot_of(handle)
            && let Some(direction) = kind.direction()
            && let Some(index) = self.handles.entry(slot).queue(direction).tail
        {
            self.operations.neighbour(index).contents = Contents::Discarded;
        }
    }

    /// Cancels every operation and doorbell with this token.
    pub(super) fn cancel_token(&mut self, token: u64) {
        self.cancel_where(|operation| operation.token == token);
        for index in 0..self.doorbells.len() as u32 {
            let Some(doorbell) = self.doorbell(index) else { continue };
            if doorbell.ring != Ring::Completes(token) || doorbell.silenced {
                continue;
            }
            doorbell.silenced = true;
            self.pending.push_back(Request::Silence(index));
        }
    }

    /// Stops polling the descriptors of an RDMA stream.
    pub(super) fn silence_pair(&mut self, slot: u16) {
        self.pair_events.retain(|(pair_events, _)| *pair_events != slot);
        for index in 0..self.doorbells.len() as u32 {
            let Some(doorbell) = self.doorbell(index) else { continue };
            if !matches!(doorbell.ring, Ring::Pair(own, _) if own == slot) || doorbell.silenced {
                continue;
            }
            doorbell.silenced = true;
            self.pending.push_back(Request::Silence(index));
        }
    }

    /// Invalidates a handle. Its slot is released after its last operation.
    pub(super) fn remove_handle(&mut self, handle: Handle) {
        let Some(slot) = self.handles.slot_of(handle) else { return };
        let entry = self.handles.entry(slot);
        entry.removed = true;
        if entry.in_flight == 0 {
            self.closing.push(slot);
            return;
        }
        self.cancel_where(|operation| operation.slot == slot);
    }

    /// Cancels all operations, including those already cancelled. Used while the proactor is dropped.
    pub(super) fn cancel_all(&mut self) {
        let mut from = 0;
        while let Some(key) = self.operations.find(from, |operation| operation.cancelled) {
            from = key.index + 1;
            self.request(key, Request::Cancel(key));
        }
        self.cancel_where(|_| true);
    }

    /// Starts polling a descriptor, or returns it if there are too many doorbells.
    pub(super) fn listen(&mut self, fd: OwnedFd, ring: Ring) -> Result<(), Doorbell> {
        let doorbell = Doorbell { fd, ring, silenced: false };
        let free = self.doorbells.iter().position(Option::is_none);
        let index = free.unwrap_or(self.doorbells.len());
        if index >= DOORBELL_COUNT_MAX {
            return Err(doorbell);
        }
        if index == self.doorbells.len() {
            self.doorbells.push(None);
        }
        self.doorbells[index] = Some(doorbell);
        self.pending.push_back(Request::Listen(index as u32));
        Ok(())
    }

    // ---- called by the backends ----

    pub(super) fn next_request(&mut self) -> Option<Request> {
        self.pending.pop_front()
    }

    /// Requeues a request that did not fit in the submission queue.
    pub(super) fn put_back(&mut self, request: Request) {
        self.pending.push_front(request);
    }

    pub(super) fn request_later(&mut self, request: Request) {
        self.pending.push_back(request);
    }

    pub(super) fn has_requests(&self) -> bool {
        !self.pending.is_empty()
    }

    /// The next request for an RDMA stream.
    pub(super) fn next_paired(&mut self) -> Option<Request> {
        self.paired.pop_front()
    }

    pub(super) fn has_paired(&self) -> bool {
        !self.paired.is_empty()
    }

    /// Takes the pending notifications for RDMA streams.
    pub(super) fn take_pair_events(&mut self) -> Vec<(u16, PairEvent)> {
        std::mem::take(&mut self.pair_events)
    }

    /// Records one step of an operation: a byte count or an error. Completes the operation or requests its next step.
    pub(super) fn step(&mut self, key: Key, result: Result<u32, Errno>) {
        let Some(operation) = self.operations.at(key) else { return };
        let count = match result {
            Ok(count) => count,
            Err(Errno::EINTR | Errno::EAGAIN)
                if operation.retries < RETRY_COUNT_MAX && !operation.cancelled =>
            {
                operation.retries += 1;
                return self.start(key);
            }
            Err(Errno::EINTR | Errno::EAGAIN) if operation.cancelled => {
                return self.finish(key, Err(Errno::ECANCELED));
            }
            Err(errno) => return self.finish(key, Err(errno)),
        };
        operation.retries = 0;
        operation.done = operation.done.saturating_add(count).min(operation.span.length);
        let (done, whole) = (operation.done, operation.done == operation.span.length);
        match operation.kind {
            Kind::Sync => self.finish(key, Ok(0)),
            Kind::Recv => self.finish(key, Ok(done)),
            _ if whole => self.finish(key, Ok(done)),
            Kind::RecvAll | Kind::ReadAt if count == 0 => self.finish(key, Ok(done)),
            Kind::SendAll | Kind::WriteAt if count == 0 => self.finish(key, Err(Errno::EIO)),
            Kind::RecvAll | Kind::ReadAt | Kind::SendAll | Kind::WriteAt if operation.cancelled => {
                self.finish(key, Err(Errno::ECANCELED));
            }
            Kind::RecvAll | Kind::ReadAt | Kind::SendAll | Kind::WriteAt => self.start(key),
        }
    }

    /// Restarts the first operation of a queue if it was waiting for readiness.
    pub(super) fn resume(&mut self, slot: u16, direction: Direction) {
        if self.handles.fd(slot).is_none() || self.handles.entry(slot).paired {
            return;
        }
        let Some(head) = self.handles.entry(slot).queue(direction).head else { return };
        let key = self.operations.key_of(head);
        if self.operations.neighbour(head).stage == Stage::Running {
            self.start(key);
        }
    }

    /// Reserves a spare for [`Self::detach`], and returns whether the send has one.
    pub(super) fn reserve_spare(&mut self, key: Key) -> bool {
        let Some(operation) = self.operations.at(key) else { return false };
        if operation.spare.is_none() && operation.contents == Contents::Discarded {
            operation.spare = self.spares.take();
        }
        operation.spare.is_some()
    }

    /// Completes a send whose memory the network still reads, by swapping that memory with its spare's. Returns the
    /// span for [`Self::release_detached`], or `None` if the send must wait for the network.
    pub(super) fn detach(&mut self, key: Key) -> Option<Span> {
        let operation = self.operations.at(key)?;
        let span = operation.span;
        let spare = operation.spare.take_if(|_| self.pool.has_sole_reader(span))?;
        self.finish(key, Ok(span.length));
        self.pool.swap(span.buffer, spare);
        let detached = Span { buffer: spare, ..span };
        self.pool.begin_read(detached);
        Some(detached)
    }

    pub(super) fn release_detached(&mut self, span: Span) {
        self.pool.end_read(span);
        self.spares.release(span.buffer);
    }

    /// Completes an operation and releases its buffer.
    pub(super) fn finish(&mut self, key: Key, result: Result<u32, Errno>) {
        let Some(operation) = self.operations.remove(key) else { return };
        match operation.kind.access() {
            Access::Reads => self.pool.end_read(operation.span),
            Access::Writes => self.pool.end_write(operation.span),
            Access::Nothing => {}
        }
        if let Some(spare) = operation.spare {
            self.spares.release(spare);
        }
        self.complete(operation.token, result);
        if let Some(direction) = operation.kind.direction() {
            self.unlink(&operation, direction);
        }
        let entry = self.handles.entry(operation.slot);
        entry.in_flight -= 1;
        if entry.removed && entry.in_flight == 0 {
            self.closing.push(operation.slot);
        }
    }

    pub(super) fn doorbell(&mut self, index: u32) -> Option<&mut Doorbell> {
        self.doorbells.get_mut(index as usize)?.as_mut()
    }

    pub(super) fn doorbell_fd(&self, index: u32) -> Option<&OwnedFd> {
        self.doorbells.get(index as usize)?.as_ref().map(|doorbell| &doorbell.fd)
    }

    /// Handles a doorbell that rang.
    pub(super) fn ring(&mut self, index: u32) {
        let Some(doorbell) = self.doorbell(index) else { return };
        match doorbell.ring {
            Ring::Wakes => self.woken = true,
            Ring::Completes(token) => self.complete(token, Ok(1)),
            Ring::Pair(slot, pair_events) => {
                if !self.pair_events.contains(&(slot, pair_events)) {
                    self.pair_events.push((slot, pair_events));
                }
            }
        }
    }

    /// Removes a doorbell that was cancelled or failed.
    pub(super) fn end_doorbell(&mut self, index: u32, errno: Errno) {
        let Some(doorbell) = self.doorbells.get_mut(index as usize).and_then(Option::take) else { return };
        if let Ring::Completes(token) = doorbell.ring {
            self.complete(token, Err(errno));
        }
    }

    /// A slot whose handle was removed and whose last operation has completed.
    pub(super) fn next_closing(&mut self) -> Option<u16> {
        self.closing.pop()
    }

    pub(super) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    pub(super) fn ready_count(&self) -> usize {
        self.ready.len()
    }

    /// Hands at most `limit` completions to the caller.
    pub(super) fn drain_ready(&mut self, limit: usize, out: &mut Vec<Completion>) {
        let count = self.ready.len().min(limit);
        self.counters.completions += count as u64;
        out.extend(self.ready.drain(..count));
    }

    // ---- helpers ----

    fn complete(&mut self, token: u64, result: Result<u32, Errno>) {
        self.ready.push_back(Completion { token, result });
    }

    fn start(&mut self, key: Key) {
        let Some(operation) = self.operations.at(key) else { return };
        operation.stage = Stage::Pending;
        self.request(key, Request::Start(key));
    }

    /// Routes a request to the backend or to the RDMA streams.
    fn request(&mut self, key: Key, request: Request) {
        let Some(operation) = self.operations.at(key) else { return };
        if self.handles.entry(operation.slot).paired {
            return self.paired.push_back(request);
        }
        self.pending.push_back(request);
    }

    fn cancel_where(&mut self, matches: impl Fn(&Operation) -> bool) {
        let mut from = 0;
        while let Some(key) =
            self.operations.find(from, |operation| !operation.cancelled && matches(operation))
        {
            from = key.index;
            self.cancel(key);
        }
    }

    fn cancel(&mut self, key: Key) {
        let Some(operation) = self.operations.at(key) else { return };
        operation.cancelled = true;
        match operation.stage {
            Stage::Queued | Stage::Pending => self.finish(key, Err(Errno::ECANCELED)),
            Stage::Running => self.request(key, Request::Cancel(key)),
        }
    }

    /// Appends to a queue and returns whether the operation is first.
    fn enqueue(&mut self, slot: u16, direction: Direction, index: u32) -> bool {
        let queue = self.handles.entry(slot).queue(direction);
        let Some(tail) = queue.tail.replace(index) else {
            queue.head = Some(index);
            return true;
        };
        self.operations.neighbour(tail).next = Some(index);
        self.operations.neighbour(index).previous = Some(tail);
        false
    }

    /// Removes a finished operation from its queue. If it was first, starts the next one.
    fn unlink(&mut self, operation: &Operation, direction: Direction) {
        let queue = self.handles.entry(operation.slot).queue(direction);
        if operation.previous.is_none() {
            queue.head = operation.next;
        }
        if operation.next.is_none() {
            queue.tail = operation.previous;
        }
        if let Some(previous) = operation.previous {
            self.operations.neighbour(previous).next = operation.next;
        }
        let Some(next) = operation.next else { return };
        self.operations.neighbour(next).previous = operation.previous;
        if operation.previous.is_none() && self.operations.neighbour(next).stage == Stage::Queued {
            self.start(self.operations.key_of(next));
        }
    }
}

/// Maximum number of polled descriptors: the waker, the command ring, three for each RDMA lane that a worker may have,
/// and some spare.
pub(super) const DOORBELL_COUNT_MAX: usize = 3 * 512 + 64;
/// An operation fails with the kernel's error after this many interruptions without progress.
const RETRY_COUNT_MAX: u8 = 16;
