//! Tests RDMA streams against in-memory queue pairs, in which a write is a copy and the test controls its completion.
#![expect(unsafe_code, reason = "a device reads lent memory by its address")]

use std::collections::VecDeque;
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex};

use dwcp_abi::wire::rdma::{BULK_BYTES_MAX, BULK_WINDOW_MAX, Immediate};
use nix::errno::Errno;
use nix::sys::eventfd::{EfdFlags, EventFd};

use crate::proactor::{BackendChoice, BufferId, Completion, Delivery, Handle, Options, Proactor, Span, Wait};
use crate::rdma::{LocalBytes, QueuePair, Regions, Shape, Verbs, WorkCompletion, Write};

const SPARES: u32 = 6;
const SLOTS: u16 = 4;
const SLOT_BYTES: u32 = 4096;

/// The state of one side's device.
#[derive(Default)]
struct End {
    slots: Vec<u8>,
    done: Vec<WorkCompletion>,
    unconfirmed: usize,
    /// Writes wait for the test to confirm them.
    holds: bool,
    armed: bool,
    event: Option<EventFd>,
    is_gone: bool,
    /// The buffers for bulk messages.
    posted: VecDeque<LocalBytes>,
    background: Background,
    on_destroyed: Option<Box<dyn FnOnce() + Send>>,
}

/// The thread that registers memory and destroys queue pairs.
#[derive(Default, PartialEq)]
enum Background {
    #[default]
    Prompt,
    Stalled,
}

impl End {
    fn complete(&mut self, done: WorkCompletion) {
        self.done.push(done);
        if std::mem::take(&mut self.armed) {
            self.event.as_ref().unwrap().write(1).unwrap();
        }
    }
}

type Wire = Arc<Mutex<[End; 2]>>;

struct Memory {
    wire: Wire,
    own: usize,
    writes_max: u32,
}

impl Verbs for Memory {
    fn shape(&self) -> Shape {
        Shape {
            own_slots: SLOTS,
            own_slot_bytes: SLOT_BYTES,
            their_slots: SLOTS,
            their_slot_bytes: SLOT_BYTES,
            writes_max: self.writes_max,
            has_bulk_pair: true,
        }
    }

    fn local_key(&mut self, _: Range<usize>, _: &mut Regions) -> Result<Option<u32>, Errno> {
        Ok((self.wire.lock().unwrap()[self.own].background == Background::Prompt).then_some(1))
    }

    fn send_bulk(&mut self, bytes: LocalBytes) -> Result<(), Errno> {
        let mut ends = self.wire.lock().unwrap();
        let other = &mut ends[1 - self.own];
        let to = other.posted.pop_front().expect("a granted buffer");
        // SAFETY: the other proactor holds the posted buffer for its device.
        let to = unsafe { std::slice::from_raw_parts_mut(to.address as *mut u8, to.length as usize) };
        to[..bytes.length as usize].copy_from_slice(contents(&bytes));
        other.complete(WorkCompletion::BulkReceived { bytes: bytes.length });
        ends[self.own].complete(WorkCompletion::BulkSent);
        Ok(())
    }

    fn receive_bulk(&mut self, bytes: LocalBytes) -> Result<(), Errno> {
        self.wire.lock().unwrap()[self.own].posted.push_back(bytes);
        Ok(())
    }

    fn destroy(self: Box<Self>, on_destroyed: Box<dyn FnOnce() + Send>) {
        let own = &mut self.wire.lock().unwrap()[self.own];
        match own.background {
            Background::Prompt => on_destroyed(),
            Background::Stalled => own.on_destroyed = Some(on_destroyed),
        }
    }

    fn write(&mut self, write: Write) -> Result<(), Errno> {
        let Write { bytes, slot, immediate, signalled } = write;
        let mut ends = self.wire.lock().unwrap();
        let length = bytes.length;
        let bytes = contents(&bytes);
        let at = usize::from(slot) * SLOT_BYTES as usize;
        let other = &mut ends[1 - self.own];
        other.slots[at..at + bytes.len()].copy_from_slice(bytes);
        other.complete(WorkCompletion::Received { immediate, bytes: length });
        let own = &mut ends[self.own];
        if own.holds {
            own.unconfirmed += 1;
        } else if signalled {
            own.complete(WorkCompletion::Written);
        }
        Ok(())
    }

    fn copy_out(&self, slot: u16, start: u32, to: &mut [u8]) {
        let at = usize::from(slot) * SLOT_BYTES as usize + start as usize;
        to.copy_from_slice(&self.wire.lock().unwrap()[self.own].slots[at..at + to.len()]);
    }

    fn poll(&mut self, out: &mut Vec<WorkCompletion>) {
        out.append(&mut self.wire.lock().unwrap()[self.own].done);
    }

    fn arm(&mut self) -> Result<(), Errno> {
        self.wire.lock().unwrap()[self.own].armed = true;
        Ok(())
    }

    fn take_events(&mut self) {
        // An empty eventfd is not an error.
        self.wire.lock().unwrap()[self.own].event.as_ref().unwrap().read().ok();
    }

    fn events(&self) -> Result<OwnedFd, Errno> {
        let ends = self.wire.lock().unwrap();
        use std::os::fd::AsFd;
        Ok(ends[self.own].event.as_ref().unwrap().as_fd().try_clone_to_owned().unwrap())
    }

    fn device_events(&self) -> Result<OwnedFd, Errno> {
        Ok(EventFd::from_flags(EfdFlags::EFD_NONBLOCK)?.into())
    }

    fn handle_device_events(&mut self) -> Option<String> {
        None
    }
}

fn contents(bytes: &LocalBytes) -> &[u8] {
    if bytes.length == 0 {
        return &[];
    }
    // SAFETY: the proactor holds the buffer while it posts the request.
    unsafe { std::slice::from_raw_parts(bytes.address as *const u8, bytes.length as usize) }
}

impl Drop for Memory {
    fn drop(&mut self) {
        self.wire.lock().unwrap()[self.own].is_gone = true;
    }
}

fn wire() -> Wire {
    let end = || End {
        slots: vec![0; usize::from(SLOTS) * SLOT_BYTES as usize],
        event: Some(EventFd::from_flags(EfdFlags::EFD_NONBLOCK).unwrap()),
        ..End::default()
    };
    Arc::new(Mutex::new([end(), end()]))
}

/// One end: a proactor with a stream.
struct Side {
    proactor: Proactor,
    handle: Handle,
    wire: Wire,
    own: usize,
}

impl Side {
    fn new(wire: &Wire, own: usize, line: UnixStream, backend: BackendChoice) -> Self {
        Self::with_writes_max(wire, own, line, backend, 6)
    }

    /// With a small `writes_max` every write is signalled; with a larger one only some are.
    fn with_writes_max(
        wire: &Wire,
        own: usize,
        line: UnixStream,
        backend: BackendChoice,
        writes_max: u32,
    ) -> Self {
        let options = Options {
            backend,
            large_count: 2 + SPARES,
            large_bytes: BULK_BYTES_MAX + 7,
            bulk_start: 7,
            small_count: 0,
            small_bytes: 0,
            ..Options::default()
        };
        let mut proactor = Proactor::open(&options).unwrap();
        let memory = Memory { wire: Arc::clone(wire), own, writes_max };
        let pair = QueuePair(Box::new(memory));
        let handle = proactor.add_pair(line.into(), pair).unwrap();
        Self { proactor, handle, wire: Arc::clone(wire), own }
    }

    fn add_spares(&mut self) {
        (2..2 + SPARES).for_each(|buffer| self.proactor.add_spare(BufferId(buffer)));
    }

    fn turn(&mut self) -> Vec<Completion> {
        let mut out = Vec::new();
        self.proactor.turn(Wait::Now, &mut out).unwrap();
        out
    }

    /// Polls until something completes, for events that pass through the kernel.
    fn wait(&mut self) -> Vec<Completion> {
        let mut out = Vec::new();
        while out.is_empty() {
            self.proactor.turn(Wait::Forever, &mut out).unwrap();
        }
        out
    }

    fn device<T>(&self, act: impl FnOnce(&mut End) -> T) -> T {
        act(&mut self.wire.lock().unwrap()[self.own])
    }
}

/// Both sides of a stream, including their connection.
fn sides(backend: BackendChoice) -> (Side, Side) {
    let wire = wire();
    let (one, other) = UnixStream::pair().unwrap();
    (Side::new(&wire, 0, one, backend), Side::new(&wire, 1, other, backend))
}

const BACKENDS: [BackendChoice; 2] = [BackendChoice::Auto, BackendChoice::Epoll];

fn span(buffer: u32, length: u32) -> Span {
    Span { buffer: BufferId(buffer), start: 7, length }
}

fn ok(token: u64, count: u32) -> Completion {
    Completion { token, result: Ok(count) }
}

fn failed(token: u64, errno: Errno) -> Completion {
    Completion { token, result: Err(errno) }
}

#[test]
fn bytes_of_all_sizes_travel_both_ways() {
    for (backend, writes_max) in BACKENDS.into_iter().flat_map(|backend| [(backend, 6), (backend, 64)]) {
        let wire = wire();
        let (line, other_line) = UnixStream::pair().unwrap();
        let mut one = Side::with_writes_max(&wire, 0, line, backend, writes_max);
        let mut other = Side::with_writes_max(&wire, 1, other_line, backend, writes_max);
        for (round, length) in [1, 4095, 4096, 4097, 20_000, 60_000, 3, 65_529].into_iter().enumerate() {
            let fill = |at: usize| (at * 7 + round) as u8;
            for (at, byte) in one.proactor.bytes_mut(span(0, length)).iter_mut().enumerate() {
                *byte = fill(at);
            }
            one.proactor.send_all(one.handle, span(0, length), 1);
            other.proactor.recv_all(other.handle, span(1, length), 2);
            let (mut sent, mut received) = (Vec::new(), Vec::new());
            while sent.is_empty() || received.is_empty() {
                sent.extend(one.turn());
                received.extend(other.turn());
            }
            assert_eq!((sent, received), (vec![ok(1, length)], vec![ok(2, length)]));
            let arrived = other.proactor.bytes(span(1, length));
            assert!(arrived.iter().enumerate().all(|(at, &byte)| byte == fill(at)), "{length} bytes");
            std::mem::swap(&mut one, &mut other);
        }
    }
}

#[test]
fn recv_returns_the_available_bytes() {
    let (mut one, mut other) = sides(BackendChoice::Auto);
    other.proactor.recv(other.handle, span(0, 100), 2);
    assert_eq!(other.turn(), []);
    one.proactor.send_all(one.handle, span(0, 30), 1);
    assert_eq!(one.wait(), [ok(1, 30)]);
    assert_eq!(other.turn(), [ok(2, 30)]);
    one.proactor.send_all(one.handle, span(0, 200), 1);
    assert_eq!(one.wait(), [ok(1, 200)]);
    for (token, count) in [(3, 100), (4, 100)] {
        other.proactor.recv(other.handle, span(0, 100), token);
        assert_eq!(other.turn(), [ok(token, count)]);
    }
}

#[test]
fn a_sender_waits_for_slots_and_holds_its_buffer() {
    let (mut one, mut other) = sides(BackendChoice::Auto);
    one.device(|device| device.holds = true);
    one.proactor.send_all(one.handle, span(0, 6 * SLOT_BYTES), 1);
    assert_eq!(one.turn(), []);
    assert_eq!(one.device(|device| device.unconfirmed), 4, "as many as there are slots");
    other.proactor.recv_all(other.handle, span(0, 6 * SLOT_BYTES), 2);
    assert_eq!(other.turn(), []);
    assert_eq!(one.turn(), []);
    // Six writes may be in flight, and one entry is reserved for credit messages.
    assert_eq!(one.device(|device| device.unconfirmed), 5);
    one.device(|device| (0..5).for_each(|_| device.done.push(WorkCompletion::Written)));
    one.device(|device| device.unconfirmed = 0);
    assert_eq!(one.turn(), []);
    assert_eq!(other.turn(), [ok(2, 6 * SLOT_BYTES)]);
    one.device(|device| device.done.push(WorkCompletion::Written));
    assert_eq!(one.turn(), [ok(1, 6 * SLOT_BYTES)]);
    one.proactor.bytes_mut(span(0, 10)).fill(1);
}

#[test]
fn sends_follow_each_other_without_waiting_to_be_confirmed() {
    let (mut one, mut other) = sides(BackendChoice::Auto);
    one.device(|device| device.holds = true);
    one.proactor.bytes_mut(span(0, 100)).fill(1);
    one.proactor.bytes_mut(span(1, 100)).fill(2);
    one.proactor.send_all(one.handle, span(0, 100), 1);
    one.proactor.send_all(one.handle, span(1, 100), 2);
    other.proactor.recv_all(other.handle, span(0, 200), 3);
    assert_eq!(one.turn(), []);
    assert_eq!(other.turn(), [ok(3, 200)], "both are there, none is confirmed");
    let arrived = other.proactor.bytes(span(0, 200));
    assert!(arrived[..100].iter().all(|&byte| byte == 1) && arrived[100..].iter().all(|&byte| byte == 2));
    one.device(|device| device.done.push(WorkCompletion::Written));
    assert_eq!(one.turn(), [ok(1, 100)]);
    // Cancelling the second send aborts the stream.
    one.proactor.cancel(2);
    assert_eq!(one.turn(), [failed(2, Errno::ECANCELED)]);
    assert!(one.device(|device| device.is_gone));
}

#[test]
fn data_wakes_a_sleeping_receiver() {
    for backend in BACKENDS {
        let wire = wire();
        let (line, other_line) = UnixStream::pair().unwrap();
        let mut one = Side::new(&wire, 0, line, backend);
        let sleeper = std::thread::spawn(move || {
            let mut other = Side::new(&wire, 1, other_line, backend);
            (0..50).for_each(|round| {
                other.proactor.recv_all(other.handle, span(0, 5000), round);
                assert_eq!(other.wait(), [ok(round, 5000)]);
            });
        });
        for round in 0..50 {
            one.proactor.send_all(one.handle, span(0, 5000), round);
            assert_eq!(one.wait(), [ok(round, 5000)]);
        }
        sleeper.join().unwrap();
    }
}

#[test]
fn a_stream_keeps_its_rate_and_wakes_itself() {
    const BYTES: u32 = 60_000;
    for backend in BACKENDS {
        let wire = wire();
        let (line, other_line) = UnixStream::pair().unwrap();
        let mut one = Side::new(&wire, 0, line, backend);
        let receiver = std::thread::spawn(move || {
            let mut other = Side::new(&wire, 1, other_line, backend);
            other.proactor.recv_all(other.handle, span(0, BYTES), 2);
            assert_eq!(other.wait(), [ok(2, BYTES)]);
        });
        one.proactor.pace_pair(one.handle, Some(u64::from(BYTES) * 5));
        let start = std::time::Instant::now();
        one.proactor.send_all(one.handle, span(0, BYTES), 1);
        assert_eq!(one.wait(), [ok(1, BYTES)]);
        let took = start.elapsed().as_secs_f64();
        // The last fragment is due after the earlier ones have used their time. Without a timer wakeup it would never
        // be sent.
        assert!(took > 0.17, "{took} s for a fifth of a second's bytes");
        receiver.join().unwrap();
    }
}

#[test]
fn protocol_violations_abort_the_stream() {
    let data = |slot: u32, length: u32| slot << 24 | length;
    for (immediate, bytes, message) in [
        (data(1, 5), 5, "slot 1 was filled, but slot 0 was expected"),
        (data(0, 0), 0, "0 bytes were announced"),
        (data(0, 4097), 4097, "4097 bytes were announced"),
        (data(0, 5), 6, "5 bytes were announced and 6 written"),
        (1 << 31 | 1, 0, "1 slots were returned"),
        (u32::MAX, 0, "slots were returned"),
        (Immediate::BulkGranted.to_bits(), 0, "without a request"),
        (Immediate::BulkFollows.to_bits(), 0, "no granted buffer"),
    ] {
        let (mut one, _other) = sides(BackendChoice::Auto);
        one.proactor.recv(one.handle, span(0, 100), 1);
        assert_eq!(one.turn(), []);
        one.device(|device| device.done.push(WorkCompletion::Received { immediate, bytes }));
        assert_eq!(one.turn(), [failed(1, Errno::ECONNABORTED)]);
        let error = one.proactor.pair_error(one.handle).unwrap_or_default();
        assert!(error.contains(message), "{error}");
        assert!(one.device(|device| device.is_gone));
    }
}

#[test]
fn a_broken_pair_fails_pending_and_later_operations() {
    let (mut one, _other) = sides(BackendChoice::Auto);
    one.device(|device| device.holds = true);
    one.proactor.recv_all(one.handle, span(0, 100), 1);
    one.proactor.send_all(one.handle, span(1, 100), 2);
    assert_eq!(one.turn(), []);
    one.device(|device| device.done.push(WorkCompletion::Broken("no answer".into())));
    assert_eq!(one.turn(), [failed(1, Errno::ECONNABORTED), failed(2, Errno::ECONNABORTED)]);
    assert_eq!(one.proactor.pair_error(one.handle), Some("no answer"));
    one.proactor.send_all(one.handle, span(1, 100), 3);
    assert_eq!(one.turn(), [failed(3, Errno::ECONNABORTED)]);
    one.proactor.remove(one.handle);
    assert_eq!(one.turn(), []);
}

#[test]
fn the_end_of_the_connection_ends_the_stream_after_its_last_bytes() {
    for backend in BACKENDS {
        let wire = wire();
        let (line, far) = UnixStream::pair().unwrap();
        let (other_line, _other_far) = UnixStream::pair().unwrap();
        let mut one = Side::new(&wire, 0, line, backend);
        let mut other = Side::new(&wire, 1, other_line, backend);
        other.proactor.send_all(other.handle, span(0, 100), 1);
        assert_eq!(other.wait(), [ok(1, 100)]);
        drop(far);
        // A queue pair error caused by the peer's close is not reported.
        one.device(|device| device.done.push(WorkCompletion::Broken("in the error state".into())));
        one.proactor.recv(one.handle, span(0, 64), 2);
        assert_eq!(one.wait(), [ok(2, 64)]);
        one.proactor.recv_all(one.handle, span(0, 64), 3);
        assert_eq!(one.wait(), [ok(3, 36)]);
        one.proactor.recv(one.handle, span(0, 64), 4);
        assert_eq!(one.wait(), [ok(4, 0)]);
        one.proactor.send_all(one.handle, span(0, 64), 5);
        assert_eq!(one.wait(), [failed(5, Errno::EPIPE)]);
        assert_eq!(one.proactor.pair_error(one.handle), None);
    }
}

#[test]
fn data_on_the_tcp_connection_aborts_the_stream() {
    let wire = wire();
    let (line, mut far) = UnixStream::pair().unwrap();
    let mut one = Side::new(&wire, 0, line, BackendChoice::Auto);
    one.proactor.recv(one.handle, span(0, 64), 1);
    std::io::Write::write_all(&mut far, b"x").unwrap();
    assert_eq!(one.wait(), [failed(1, Errno::ECONNABORTED)]);
    assert!(one.proactor.pair_error(one.handle).is_some_and(|error| error.contains("TCP")));
}

#[test]
fn removing_a_stream_ends_its_writes_before_its_buffers_are_free() {
    let (mut one, _other) = sides(BackendChoice::Auto);
    one.device(|device| device.holds = true);
    one.proactor.recv_all(one.handle, span(1, 100), 1);
    one.proactor.send_all(one.handle, span(0, 100), 2);
    assert_eq!(one.turn(), []);
    one.proactor.remove(one.handle);
    let mut ended = one.turn();
    ended.sort_by_key(|completion| completion.token);
    assert_eq!(ended, [failed(1, Errno::ECANCELED), failed(2, Errno::ECANCELED)]);
    assert!(one.device(|device| device.is_gone));
    one.proactor.bytes_mut(span(0, 100)).fill(1);
    assert_eq!(one.turn(), []);
    // The slot is free for another descriptor.
    let (line, _far) = UnixStream::pair().unwrap();
    one.proactor.add(line.into()).unwrap();
}

/// Polls both sides until an operation of the first completes.
fn complete(side: &mut Side, peer: &mut Side) -> Completion {
    for _ in 0..1000 {
        if let Some(completion) = side.turn().pop() {
            return completion;
        }
        peer.turn();
    }
    panic!("the stream is stuck");
}

#[test]
fn bulk_messages_need_no_copy_and_keep_their_order() {
    let (mut one, mut other) = sides(BackendChoice::Auto);
    other.add_spares();
    let lengths = [100, 500_000, 30, 60_000, 5];
    for length in lengths {
        one.proactor.bytes_mut(span(0, length)).fill(length as u8);
        one.proactor.send_discarding(one.handle, span(0, length), 1);
        assert_eq!(complete(&mut one, &mut other), ok(1, length));
    }
    for length in lengths {
        if length == 500_000 {
            other.proactor.recv_all_discarding(other.handle, span(0, length), 2);
        } else {
            other.proactor.recv_or_borrow(other.handle, span(0, 1000), 2);
        }
        assert_eq!(complete(&mut other, &mut one), ok(2, length));
        let arrived = match (length, other.proactor.delivery(other.handle)) {
            (500_000, Delivery::Direct) | (..=100, Delivery::Copied) => span(0, length),
            (60_000, Delivery::Borrowed(message)) => message,
            unexpected => panic!("{unexpected:?}"),
        };
        assert!(other.proactor.bytes(arrived) == vec![length as u8; length as usize]);
    }
    dwcp_testkit::until("the idle sender has returned its grants", || {
        one.turn();
        other.turn();
        other.proactor.free_spares() == SPARES as usize
    });
}

#[test]
fn a_receiver_without_spares_gets_the_data_through_its_slots() {
    let (mut one, mut other) = sides(BackendChoice::Auto);
    one.proactor.send_discarding(one.handle, span(0, 60_000), 1);
    other.proactor.recv_all_discarding(other.handle, span(0, 60_000), 2);
    assert_eq!(complete(&mut other, &mut one), ok(2, 60_000));
    assert_eq!(other.proactor.delivery(other.handle), Delivery::Copied);
}

#[test]
fn the_window_grows_while_messages_are_unacknowledged() {
    let (mut one, mut other) = sides(BackendChoice::Auto);
    one.add_spares();
    other.add_spares();
    for sent in 1..=3 {
        one.proactor.send_discarding(one.handle, span(0, 60_000), 1);
        assert_eq!(complete(&mut one, &mut other), ok(1, 60_000));
        one.device(|device| device.done.retain(|done| *done != WorkCompletion::BulkSent));
        other.turn();
        assert_eq!(one.proactor.free_spares(), SPARES as usize - sent);
    }
    assert_eq!(other.device(|device| device.posted.len()), 3, "the next RTT's buffers are granted");
}

#[test]
fn a_flood_of_requests_aborts_the_stream() {
    let (mut one, _other) = sides(BackendChoice::Auto);
    let request = WorkCompletion::Received { immediate: Immediate::BulkRequest.to_bits(), bytes: 0 };
    one.device(|device| device.done = vec![request; BULK_WINDOW_MAX + 1]);
    one.turn();
    assert_eq!(one.proactor.pair_error(one.handle), Some("too many buffers were requested"));
}

#[test]
fn slow_registration_and_destruction_hold_buffers_but_not_the_thread() {
    let (mut one, mut other) = sides(BackendChoice::Auto);
    one.add_spares();
    other.proactor.send_discarding(other.handle, span(0, 60_000), 1);
    other.turn();
    one.turn();
    one.device(|device| device.background = Background::Stalled);
    one.proactor.send_all(one.handle, span(0, 100), 2);
    assert_eq!(one.turn(), []);
    one.proactor.remove(one.handle);
    assert_eq!(one.turn(), []);
    assert_eq!(one.proactor.free_spares(), SPARES as usize - 1, "the device may still write to one");
    one.device(|device| device.on_destroyed.take()).unwrap()();
    assert_eq!(one.turn(), [failed(2, Errno::ECANCELED)]);
    assert_eq!(one.proactor.free_spares(), SPARES as usize);
}
