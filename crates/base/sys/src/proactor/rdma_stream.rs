//! RDMA streams: socket-style send and receive operations, implemented over a queue pair.
//!
//! Completion queues are checked on every poll and armed only before sleeping, so a busy thread takes no interrupts.
//! The TCP connection on which the queue pair was negotiated carries no more data; closing it ends the stream. Another
//! thread destroys the queue pair, and the stream holds the device's buffers until then.
//!
//! Only the proactor calls this module.

mod incoming;
mod outgoing;
mod send_queue;

use std::collections::HashMap;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use dwcp_abi::wire::rdma::{BULK_WINDOW_MAX, Immediate};
use nix::errno::Errno;
use nix::sys::socket::{MsgFlags, recv};

pub use self::incoming::Delivery;
use self::incoming::{GrantPolicy, Incoming};
use self::outgoing::Outgoing;
use self::send_queue::SendQueue;
use super::op_table::{OpTable, PairEvent, Request, Ring};
use super::operations::{Key, Kind, Operation, Stage};
use super::waker::Waker;
use crate::rdma::slots::Violation;
use crate::rdma::{QueuePair, RdmaError, Regions, Verbs, WorkCompletion};

/// The streams of one proactor.
pub(super) struct Pairs {
    /// By slot of the handle.
    streams: HashMap<u16, Stream>,
    /// Streams without a handle whose queue pairs are being destroyed.
    removed: Vec<Stream>,
    shared: Shared,
    waker: Waker,
}

/// What all streams use to advance.
struct Shared {
    regions: Regions,
    completions: Vec<WorkCompletion>,
    policy: GrantPolicy,
}

impl Pairs {
    pub(super) fn new(waker: &Waker, bulk_start: u32) -> Self {
        let for_regions = waker.clone();
        let shared = Shared {
            regions: Regions::new(move || for_regions.wake()),
            completions: Vec::new(),
            policy: GrantPolicy { buffers_max: 1, start: bulk_start },
        };
        Self { streams: HashMap::new(), removed: Vec::new(), shared, waker: waker.clone() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.streams.is_empty()
    }

    pub(super) fn delivery(&self, slot: u16) -> Option<Delivery> {
        Some(self.streams.get(&slot)?.incoming.delivery)
    }

    /// Adds a queue pair whose TCP connection is in `slot`, and starts polling its descriptors.
    pub(super) fn add(&mut self, slot: u16, pair: QueuePair, table: &mut OpTable) -> Result<(), Errno> {
        let QueuePair(verbs) = pair;
        let tcp = table.handles.fd(slot).ok_or(Errno::EBADF)?.try_clone();
        let tcp = tcp.map_err(|error| Errno::from_raw(error.raw_os_error().unwrap_or(libc::EIO)))?;
        let bells = [
            (verbs.events()?, PairEvent::Events),
            (verbs.device_events()?, PairEvent::DeviceEvent),
            (tcp, PairEvent::Tcp),
        ];
        for (fd, event) in bells {
            let ring = Ring::Pair(slot, event);
            if table.listen(fd, ring).is_err() {
                table.silence_pair(slot);
                return Err(Errno::ENOBUFS);
            }
        }
        table.handles.entry(slot).paired = true;
        self.streams.insert(slot, Stream::new(verbs, self.waker.clone()));
        Ok(())
    }

    /// Removes the stream in `slot` and returns whether there was one.
    pub(super) fn remove(&mut self, slot: u16, table: &mut OpTable) -> bool {
        let Some(mut stream) = self.streams.remove(&slot) else { return false };
        table.silence_pair(slot);
        stream.incoming.end_delivery(table);
        stream.close(table, Errno::ECANCELED);
        self.removed.push(stream);
        true
    }

    /// Why a stream failed.
    pub(super) fn error(&self, slot: u16) -> Option<&str> {
        self.streams.get(&slot)?.error.as_deref()
    }

    /// Sets or removes a stream's rate limit, in bytes per second.
    pub(super) fn pace(&mut self, slot: u16, bytes_per_s: Option<u64>) {
        if let Some(stream) = self.streams.get_mut(&slot) {
            stream.outgoing.pacer.set(bytes_per_s);
        }
    }

    /// Performs pending requests and advances all streams. With `before_sleep`, also arms every completion queue.
    /// Returns the time until a stream's next timer.
    pub(super) fn turn(&mut self, table: &mut OpTable, before_sleep: bool) -> Option<Duration> {
        self.removed.retain_mut(|stream| {
            stream.finish_closing(table);
            stream.closing.is_some()
        });
        if self.streams.is_empty() {
            return None;
        }
        // Equal shares keep one peer from holding all spares.
        self.shared.policy.buffers_max =
            (table.spares.total() / self.streams.len()).clamp(1, BULK_WINDOW_MAX);
        let now = Instant::now();
        for (slot, event) in table.take_pair_events() {
            let Some(stream) = self.streams.get_mut(&slot) else { continue };
            match event {
                PairEvent::Events => stream.take_events(),
                PairEvent::DeviceEvent => stream.handle_device_event(table),
                PairEvent::Tcp => stream.check_tcp(table, slot),
            }
        }
        loop {
            while let Some(request) = table.next_paired() {
                self.perform(table, request);
            }
            for (&slot, stream) in &mut self.streams {
                stream.advance(table, slot, &mut self.shared, now);
                if before_sleep && !table.has_ready() && stream.arm(table) {
                    stream.advance(table, slot, &mut self.shared, now);
                }
            }
            if !table.has_paired() {
                let due = self.streams.values().filter_map(|stream| stream.outgoing.due).min();
                return due.map(|due| due.saturating_duration_since(now));
            }
        }
    }

    fn perform(&mut self, table: &mut OpTable, request: Request) {
        let (Request::Start(key) | Request::Cancel(key)) = request else { return };
        let Some(operation) = table.operations.at(key) else { return };
        let slot = operation.slot;
        let Some(stream) = self.streams.get_mut(&slot) else {
            return table.finish(key, Err(Errno::EBADF));
        };
        match request {
            Request::Start(_) if operation.stage == Stage::Pending => {
                operation.stage = Stage::Running;
                let operation = *operation;
                stream.start(table, key, &operation);
            }
            Request::Cancel(_) => stream.cancel(table, key),
            Request::Start(_) | Request::Listen(_) | Request::Silence(_) => {}
        }
    }
}

struct Stream {
    /// `None` after the stream has failed or closed.
    queue: Option<SendQueue>,
    closing: Option<Closing>,
    incoming: Incoming,
    outgoing: Outgoing,
    waker: Waker,
    armed: bool,
    /// The peer has closed the connection.
    ended: bool,
    error: Option<String>,
}

/// A queue pair that is being destroyed.
struct Closing {
    is_destroyed: Arc<AtomicBool>,
    /// The result of the unfinished sends.
    errno: Errno,
}

impl Stream {
    fn new(verbs: Box<dyn Verbs>, waker: Waker) -> Self {
        let shape = verbs.shape();
        Self {
            queue: Some(SendQueue::new(verbs)),
            closing: None,
            incoming: Incoming::new(&shape),
            outgoing: Outgoing::new(&shape),
            waker,
            armed: false,
            ended: false,
            error: None,
        }
    }

    fn start(&mut self, table: &mut OpTable, key: Key, operation: &Operation) {
        if self.queue.is_none() {
            return table.finish(key, Err(Errno::ECONNABORTED));
        }
        match operation.kind {
            Kind::Recv | Kind::RecvAll => {
                self.incoming.end_delivery(table);
                self.incoming.operation = Some(key);
            }
            Kind::SendAll => self.outgoing.push(key, operation),
            Kind::ReadAt | Kind::WriteAt | Kind::Sync => table.finish(key, Err(Errno::ESPIPE)),
        }
    }

    /// A send that may be partly transmitted can be cancelled only by aborting the whole stream.
    fn cancel(&mut self, table: &mut OpTable, key: Key) {
        if self.incoming.operation == Some(key) {
            self.incoming.operation = None;
            return table.finish(key, Err(Errno::ECANCELED));
        }
        if self.outgoing.operations().any(|sending| sending == key) {
            self.close(table, Errno::ECANCELED);
        }
    }

    fn take_events(&mut self) {
        self.armed = false;
        if let Some(queue) = &mut self.queue {
            queue.verbs.take_events();
        }
    }

    fn handle_device_event(&mut self, table: &mut OpTable) {
        if let Some(why) = self.queue.as_mut().and_then(|queue| queue.verbs.handle_device_events()) {
            self.fail(table, why);
        }
    }

    /// Handles a readable TCP connection: the peer either closed it or violated the protocol by sending data.
    fn check_tcp(&mut self, table: &mut OpTable, slot: u16) {
        match table.handles.fd(slot).map(tcp_state) {
            Some(TcpState::Open) | None => {}
            Some(TcpState::Ended) => self.ended = true,
            Some(TcpState::UnexpectedData) => {
                self.fail(table, "unexpected data on the queue pair's TCP connection".to_owned())
            }
        }
    }

    /// Arms the completion queue. Returns true if it was not armed before.
    fn arm(&mut self, table: &mut OpTable) -> bool {
        if self.armed {
            return false;
        }
        let Some(queue) = &mut self.queue else { return false };
        match queue.verbs.arm() {
            Ok(()) => self.armed = true,
            Err(errno) => self.fail(table, format!("cannot arm the completion queue: {}", errno.desc())),
        }
        true
    }

    fn advance(&mut self, table: &mut OpTable, slot: u16, shared: &mut Shared, now: Instant) {
        self.outgoing.due = None;
        let Some(queue) = &mut self.queue else { return self.finish_closing(table) };
        queue.verbs.poll(&mut shared.completions);
        for completion in shared.completions.drain(..) {
            if let Err(why) = self.handle_completion(table, completion) {
                // A peer that closes the connection also destroys its queue pair. That is a normal close, not a
                // failure.
                self.check_tcp(table, slot);
                if self.ended {
                    break;
                }
                return self.fail(table, why);
            }
        }
        let Some(queue) = &mut self.queue else { return };
        self.incoming.deliver(table, &*queue.verbs);
        if self.ended {
            return self.end(table);
        }
        let replied = self.incoming.reply(table, queue, &mut shared.regions, shared.policy);
        if let Err(errno) =
            replied.and_then(|()| self.outgoing.advance(table, queue, &mut shared.regions, now))
        {
            self.fail(table, RdmaError::Call { call: "cannot register or post a buffer", errno }.to_string());
        }
    }

    fn handle_completion(&mut self, table: &mut OpTable, completion: WorkCompletion) -> Result<(), String> {
        match completion {
            WorkCompletion::Written => {
                let bytes = self.queue.as_mut().map_or(0, SendQueue::confirm);
                self.outgoing.on_writes_confirmed(table, bytes);
            }
            WorkCompletion::Received { immediate, bytes } => {
                self.on_write(immediate, bytes).map_err(|violation| violation.to_string())?;
            }
            WorkCompletion::BulkSent => self.outgoing.on_message_confirmed(table),
            WorkCompletion::BulkReceived { bytes } => {
                let message = self.incoming.grants.on_message(bytes);
                table.pool.end_write(message.map_err(|violation| violation.to_string())?);
            }
            WorkCompletion::Broken(why) => return Err(why),
        }
        Ok(())
    }

    fn on_write(&mut self, immediate: u32, bytes: u32) -> Result<(), Violation> {
        let Self { incoming, outgoing, .. } = self;
        match Immediate::from_bits(immediate) {
            Immediate::Data { slot, length } => incoming.inbox.arrived(slot, length, bytes),
            Immediate::Returned { total } => outgoing.window.give_back(total),
            Immediate::BulkRequest => incoming.grants.on_request(),
            Immediate::BulkGranted => outgoing.requests.on_grant(),
            Immediate::BulkDenied => outgoing.requests.on_denial(),
            Immediate::BulkFollows => incoming.grants.on_announcement(incoming.inbox.arrived_total()),
        }
    }

    /// Handles the peer's close. A receive is still pending only if all data has been delivered.
    fn end(&mut self, table: &mut OpTable) {
        if let Some(key) = self.incoming.operation.take() {
            table.step(key, Ok(0));
        }
        if self.outgoing.operations().next().is_some() {
            self.close(table, Errno::EPIPE);
        }
    }

    fn fail(&mut self, table: &mut OpTable, why: String) {
        tracing::warn!(why, "queue pair failed");
        self.error.get_or_insert(why);
        self.close(table, Errno::ECONNABORTED);
    }

    /// Starts to destroy the queue pair. A receive can fail immediately, because the device never has its buffer.
    fn close(&mut self, table: &mut OpTable, errno: Errno) {
        let Some(queue) = self.queue.take() else { return };
        if let Some(key) = self.incoming.operation.take() {
            table.finish(key, Err(errno));
        }
        let is_destroyed = Arc::new(AtomicBool::new(false));
        self.closing = Some(Closing { is_destroyed: Arc::clone(&is_destroyed), errno });
        let waker = self.waker.clone();
        queue.verbs.destroy(Box::new(move || {
            // Pairs with the load in `finish_closing`.
            is_destroyed.store(true, Ordering::Release);
            waker.wake();
        }));
        self.finish_closing(table);
    }

    /// Releases the device's buffers if the queue pair has been destroyed.
    fn finish_closing(&mut self, table: &mut OpTable) {
        let Some(closing) = self.closing.take_if(|closing| closing.is_destroyed.load(Ordering::Acquire))
        else {
            return;
        };
        self.outgoing.abort(table, closing.errno);
        self.incoming.release_grants(table);
    }
}

/// The state of the TCP connection, on which no data is expected.
enum TcpState {
    Open,
    Ended,
    UnexpectedData,
}

fn tcp_state(fd: &OwnedFd) -> TcpState {
    let mut byte = [0];
    match recv(fd.as_raw_fd(), &mut byte, MsgFlags::MSG_PEEK | MsgFlags::MSG_DONTWAIT) {
        Ok(0) => TcpState::Ended,
        Ok(_) => TcpState::UnexpectedData,
        Err(Errno::EAGAIN | Errno::EINTR) => TcpState::Open,
        Err(_) => TcpState::Ended,
    }
}

#[cfg(all(test, not(loom)))]
#[path = "rdma_stream_tests.rs"]
mod tests;
