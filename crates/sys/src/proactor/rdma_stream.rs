//! RDMA streams: socket-style send and receive operations, implemented with RDMA writes over a queue pair.
//!
//! A send is written from its buffer, fragment by fragment, into the peer's free slots. It completes, and releases its
//! buffer, when the peer's device has acknowledged all of it. A receive copies out of the local slots. Completion
//! queues are checked on every poll and armed only before sleeping, so a busy thread takes no interrupts. A
//! rate-limited stream paces its writes. The TCP connection on which the queue pair was negotiated carries no more
//! data; closing it ends the stream.
//!
//! Only the proactor calls this module.

use std::collections::{HashMap, VecDeque};
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::{Duration, Instant};

use dwcp_abi::wire::rdma::Immediate;
use nix::errno::Errno;
use nix::sys::socket::{MsgFlags, recv};

use super::op_table::{OpTable, PairEvent, Request, Ring};
use super::operations::{Key, Kind, Stage};
use super::rdma_pacer::Pacer;
use crate::rdma::slots::{Fragment, Inbox, Window};
use crate::rdma::{MemoryRegion, QueuePair, Shape, Verbs, WorkCompletion, Write};

/// The streams of one proactor, by slot of the handle.
#[derive(Default)]
pub(super) struct Pairs {
    streams: HashMap<u16, Stream>,
    lent: Vec<MemoryRegion>,
    done: Vec<WorkCompletion>,
}

impl Pairs {
    /// Adds a queue pair whose TCP connection is in `slot`, and starts polling its descriptors.
    pub(super) fn add(&mut self, slot: u16, pair: QueuePair, table: &mut OpTable) -> Result<(), Errno> {
        let QueuePair(mut verbs) = pair;
        verbs.lend(table.pool.mapping(), &mut self.lent)?;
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
        self.streams.insert(slot, Stream::new(verbs));
        Ok(())
    }

    /// Removes the stream in `slot` and returns whether there was one.
    pub(super) fn remove(&mut self, slot: u16, table: &mut OpTable) -> bool {
        let known = self.streams.remove(&slot).is_some();
        if known {
            table.silence_pair(slot);
        }
        known
    }

    /// Why a stream failed.
    pub(super) fn error(&self, slot: u16) -> Option<&str> {
        self.streams.get(&slot)?.error.as_deref()
    }

    /// Sets or removes a stream's rate limit, in bytes per second.
    pub(super) fn pace(&mut self, slot: u16, bytes_per_s: Option<u64>) {
        if let Some(stream) = self.streams.get_mut(&slot) {
            stream.pace.set(bytes_per_s);
        }
    }

    /// Performs pending requests and advances all streams. With `before_sleep`, also arms every completion queue.
    /// Returns the time until the next paced write is due.
    pub(super) fn turn(&mut self, table: &mut OpTable, before_sleep: bool) -> Option<Duration> {
        if self.streams.is_empty() {
            return None;
        }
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
                stream.advance(table, slot, &mut self.done, now);
                if before_sleep && !table.has_ready() && stream.arm(table) {
                    stream.advance(table, slot, &mut self.done, now);
                }
            }
            if !table.has_paired() {
                let due = self.streams.values().filter_map(|stream| stream.due).min();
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
                let (kind, length) = (operation.kind, operation.span.length);
                stream.start(table, key, kind, length);
            }
            Request::Cancel(_) => stream.cancel(table, key),
            Request::Start(_) | Request::Listen(_) | Request::Silence(_) => {}
        }
    }
}

struct Stream {
    /// `None` after the stream has failed or closed. From then on, no device accesses the buffers.
    verbs: Option<Box<dyn Verbs>>,
    writes_max: usize,
    window: Window,
    inbox: Inbox,
    receiving: Option<Key>,
    /// Oldest first. Later sends are written while the first awaits acknowledgement, so the link does not go idle.
    sending: VecDeque<Sending>,
    /// Writes in flight, oldest first.
    in_flight: VecDeque<InFlight>,
    /// Writes since the last signalled one.
    unsignalled: usize,
    pace: Pacer,
    /// When the pacer allows the next write, if one is waiting.
    due: Option<Instant>,
    armed: bool,
    /// The peer has closed the connection.
    ended: bool,
    error: Option<String>,
}

#[derive(Clone, Copy)]
struct Sending {
    key: Key,
    length: u32,
    written: u32,
    confirmed: u32,
}

/// A write in flight.
struct InFlight {
    /// Payload bytes; 0 for a credit message.
    bytes: u32,
    signalled: bool,
}

impl Stream {
    fn new(verbs: Box<dyn Verbs>) -> Self {
        let Shape { own_slots, own_slot_bytes, their_slots, their_slot_bytes, writes_max } = verbs.shape();
        Self {
            verbs: Some(verbs),
            writes_max: writes_max as usize,
            window: Window::new(their_slots, their_slot_bytes),
            inbox: Inbox::new(own_slots, own_slot_bytes),
            receiving: None,
            sending: VecDeque::new(),
            in_flight: VecDeque::with_capacity(writes_max as usize),
            unsignalled: 0,
            pace: Pacer::default(),
            due: None,
            armed: false,
            ended: false,
            error: None,
        }
    }

    fn start(&mut self, table: &mut OpTable, key: Key, kind: Kind, length: u32) {
        if self.verbs.is_none() {
            return table.finish(key, Err(Errno::ECONNABORTED));
        }
        match kind {
            Kind::Recv | Kind::RecvAll => self.receiving = Some(key),
            Kind::SendAll => self.sending.push_back(Sending { key, length, written: 0, confirmed: 0 }),
            Kind::ReadAt | Kind::WriteAt | Kind::Sync => table.finish(key, Err(Errno::ESPIPE)),
        }
    }

    /// A send that may be partly transmitted can be cancelled only by aborting the whole stream.
    fn cancel(&mut self, table: &mut OpTable, key: Key) {
        if self.receiving == Some(key) {
            self.receiving = None;
            return table.finish(key, Err(Errno::ECANCELED));
        }
        if self.sending.iter().any(|sending| sending.key == key) {
            self.verbs = None;
            self.finish_all(table, Errno::ECANCELED);
        }
    }

    fn take_events(&mut self) {
        self.armed = false;
        if let Some(verbs) = &mut self.verbs {
            verbs.take_events();
        }
    }

    fn handle_device_event(&mut self, table: &mut OpTable) {
        if let Some(why) = self.verbs.as_mut().and_then(|verbs| verbs.handle_device_events()) {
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
        let Some(verbs) = self.verbs.as_mut().filter(|_| !self.armed) else { return false };
        match verbs.arm() {
            Ok(()) => self.armed = true,
            Err(errno) => self.fail(table, format!("cannot arm the completion queue: {}", errno.desc())),
        }
        true
    }

    fn advance(&mut self, table: &mut OpTable, slot: u16, done: &mut Vec<WorkCompletion>, now: Instant) {
        self.due = None;
        let Some(verbs) = &mut self.verbs else { return };
        verbs.poll(done);
        for done in done.drain(..) {
            if let Err(why) = self.handle_completion(table, done) {
                // A peer that closes the connection also destroys its queue pair. That is a normal close, not a
                // failure.
                self.check_tcp(table, slot);
                if self.ended {
                    break;
                }
                return self.fail(table, why);
            }
        }
        self.deliver(table);
        if self.ended {
            return self.end(table);
        }
        if let Err(errno) = self.write(table, now) {
            self.fail(table, format!("a write was refused: {}", errno.desc()));
        }
    }

    fn handle_completion(&mut self, table: &mut OpTable, done: WorkCompletion) -> Result<(), String> {
        match done {
            WorkCompletion::Written => self.confirmed(table),
            WorkCompletion::Received { immediate, bytes } => match Immediate::from_bits(immediate) {
                Immediate::Data { slot, length } => {
                    self.inbox.arrived(slot, length, bytes).map_err(|violation| violation.to_string())?;
                }
                Immediate::Returned { total } => {
                    self.window.give_back(total).map_err(|violation| violation.to_string())?;
                }
            },
            WorkCompletion::Broken(why) => return Err(why),
        }
        Ok(())
    }

    /// Completes the oldest signalled write and all writes before it.
    fn confirmed(&mut self, table: &mut OpTable) {
        while let Some(InFlight { bytes, signalled }) = self.in_flight.pop_front() {
            if let Some(sending) = self.sending.front_mut().filter(|_| bytes > 0) {
                sending.confirmed += bytes;
                if sending.confirmed == sending.length {
                    let (key, length) = (sending.key, sending.length);
                    self.sending.pop_front();
                    table.step(key, Ok(length));
                }
            }
            if signalled {
                return;
            }
        }
    }

    /// Copies received bytes into the pending receive.
    fn deliver(&mut self, table: &mut OpTable) {
        let (Some(verbs), Some(key)) = (&self.verbs, self.receiving) else { return };
        let Some(operation) = table.operations.at(key) else { return };
        let rest = operation.rest();
        let room = table.pool.held_bytes_mut(rest);
        let mut filled = 0;
        while let Some(part) = self.inbox.front() {
            let length = part.length.min(rest.length - filled);
            if length == 0 {
                break;
            }
            let to = &mut room[filled as usize..(filled + length) as usize];
            verbs.copy_out(part.slot, part.start, to);
            self.inbox.take(length);
            filled += length;
        }
        if filled > 0 {
            self.receiving = None;
            // The operation table restarts the receive if it needs more bytes.
            table.step(key, Ok(filled));
        }
    }

    /// Returns credit for local slots and fills the peer's slots, within the limits of the send queue, the window and
    /// the rate.
    fn write(&mut self, table: &mut OpTable, now: Instant) -> Result<(), Errno> {
        if self.in_flight.len() < self.writes_max
            && let Some(total) = self.inbox.pending_credit()
        {
            self.begin(0, Fragment { slot: 0, length: 0 }, Immediate::Returned { total }, false)?;
            self.inbox.announce();
        }
        for index in 0..self.sending.len() {
            let Sending { key, length, mut written, .. } = self.sending[index];
            let Some(operation) = table.operations.at(key) else { continue };
            let start = table.pool.offset_bytes(operation.span);
            // One send queue entry is reserved for credit messages; otherwise both sides could deadlock.
            while written < length && self.in_flight.len() + 1 < self.writes_max && self.window.free() > 0 {
                let room = match self.pace.allowance(now) {
                    Ok(room) => room,
                    Err(due) => {
                        self.due = Some(due);
                        break;
                    }
                };
                let Some(fragment) = self.window.take(room.min(length - written)) else { break };
                self.pace.on_write(fragment.length, now);
                let immediate = Immediate::Data { slot: fragment.slot, length: fragment.length };
                let is_last = written + fragment.length == length;
                self.begin(start + written as usize, fragment, immediate, is_last)?;
                written += fragment.length;
            }
            self.sending[index].written = written;
            if written < length {
                break;
            }
        }
        Ok(())
    }

    /// Posts a write. Signalling costs both the device and the CPU, so only the last write of a send is signalled, plus
    /// enough others to keep the send queue from filling.
    fn begin(
        &mut self,
        offset: usize,
        fragment: Fragment,
        immediate: Immediate,
        is_last: bool,
    ) -> Result<(), Errno> {
        let Some(verbs) = &mut self.verbs else { return Ok(()) };
        self.unsignalled += 1;
        let signalled = is_last || self.unsignalled >= (self.writes_max / 4).clamp(1, UNSIGNALLED_MAX);
        if signalled {
            self.unsignalled = 0;
        }
        let Fragment { slot, length } = fragment;
        verbs.write(Write { offset, length, slot, immediate: immediate.to_bits(), signalled })?;
        self.in_flight.push_back(InFlight { bytes: length, signalled });
        Ok(())
    }

    /// Handles the peer's close. Data received before it is delivered first.
    fn end(&mut self, table: &mut OpTable) {
        if !self.sending.is_empty() {
            self.verbs = None;
        }
        for sending in self.sending.drain(..) {
            table.finish(sending.key, Err(Errno::EPIPE));
        }
        if self.verbs.is_some() && self.inbox.front().is_some() {
            return;
        }
        if let Some(key) = self.receiving.take() {
            table.step(key, Ok(0));
        }
    }

    fn fail(&mut self, table: &mut OpTable, why: String) {
        tracing::warn!(why, "queue pair failed");
        self.error.get_or_insert(why);
        self.verbs = None;
        self.finish_all(table, Errno::ECONNABORTED);
    }

    fn finish_all(&mut self, table: &mut OpTable, errno: Errno) {
        let sending = self.sending.drain(..).map(|sending| sending.key);
        for key in self.receiving.take().into_iter().chain(sending) {
            table.finish(key, Err(errno));
        }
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

/// At least one in this many writes is signalled.
const UNSIGNALLED_MAX: usize = 8;

#[cfg(all(test, not(loom)))]
#[path = "rdma_stream_tests.rs"]
mod tests;
