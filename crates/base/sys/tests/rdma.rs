//! Tests RDMA streams on real ports. `cargo xtask test --full` runs this in the virtual machine, which has two
//! connected soft-RoCE ports, `rxe0` on `wire0` and `rxe1` on `wire1`. There, `DWCP_TEST_DEMANDS=rdma` turns their
//! absence into a failure. Run with one thread, because tests take the link down.
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dwcp_sys::proactor::{BufferId, Completion, Errno, Handle, Options, Proactor, Span, Wait};
use dwcp_sys::rdma::{Device, QueuePair, SharedReceives};

/// Opens the two ports, or prints why the test is skipped.
fn ports() -> Option<[Arc<Device>; 2]> {
    let demanded = std::env::var("DWCP_TEST_DEMANDS").is_ok_and(|demands| demands.contains("rdma"));
    let devices = ["rxe0", "rxe1"].map(|name| Device::open(name, 1, &[]));
    match devices {
        [Ok(one), Ok(other)] => Some([one, other]),
        [Err(why), _] | [_, Err(why)] => {
            assert!(!demanded, "{why}");
            println!("skipped: this machine has no RDMA ports rxe0 and rxe1: {why}");
            None
        }
    }
}

/// Two connected pairs, each with its end of a TCP connection.
fn connected(devices: &[Arc<Device>; 2]) -> [(TcpStream, QueuePair); 2] {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let one = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let (other, _) = listener.accept().unwrap();
    let near = Ipv4Addr::LOCALHOST.into();
    // One end shares its receive requests with others, the other has its own.
    let first = devices[0].prepare(near, None, SharedReceives::new(&devices[0])).unwrap();
    let second = devices[1].prepare(near, Some(first.end()), None).unwrap();
    let (first_end, second_end) = (*first.end(), *second.end());
    [(one, first.connect(&second_end).unwrap()), (other, second.connect(&first_end).unwrap())]
}

struct Side {
    proactor: Proactor,
    handle: Handle,
}

impl Side {
    fn new(line: TcpStream, pair: QueuePair) -> Self {
        let options = Options { large_count: 4, large_bytes: LARGE, small_count: 0, ..Options::default() };
        let mut proactor = Proactor::open(&options).unwrap();
        let handle = proactor.add_pair(line.into(), pair).unwrap();
        Self { proactor, handle }
    }

    fn wait(&mut self) -> Completion {
        let mut out = Vec::new();
        let deadline = Instant::now() + TIMEOUT;
        while out.is_empty() {
            assert!(Instant::now() < deadline, "nothing happened: {:?}", self.proactor);
            self.proactor.turn(Wait::Until(Duration::from_secs(1)), &mut out).unwrap();
        }
        assert_eq!(out.len(), 1, "{out:?}");
        out.remove(0)
    }

    fn send(&mut self, length: u32) -> Result<u32, Errno> {
        self.proactor.send_all(self.handle, span(length), 1);
        self.wait().result
    }

    fn receive(&mut self, length: u32) -> Result<u32, Errno> {
        self.proactor.recv_all(self.handle, span(length), 2);
        self.wait().result
    }

    fn last_error(&self) -> &str {
        self.proactor.pair_error(self.handle).unwrap_or("none")
    }
}

fn span(length: u32) -> Span {
    Span { buffer: BufferId(0), start: 3, length }
}

/// Sends and verifies messages of many sizes. Each byte depends on its offset and round.
fn talk(side: &mut Side, turn: bool) {
    for (round, length) in LENGTHS.into_iter().enumerate() {
        let byte = |at: usize| (at.wrapping_mul(2_654_435_761) >> 13) as u8 ^ round as u8;
        if turn == (round % 2 == 0) {
            for (at, place) in side.proactor.bytes_mut(span(length)).iter_mut().enumerate() {
                *place = byte(at);
            }
            assert_eq!(side.send(length), Ok(length), "{}", side.last_error());
        } else {
            assert_eq!(side.receive(length), Ok(length), "{}", side.last_error());
            let wrong =
                side.proactor.bytes(span(length)).iter().enumerate().find(|&(at, &got)| got != byte(at));
            assert_eq!(wrong, None, "round {round} of {length} bytes");
        }
    }
}

#[test]
fn bytes_of_all_sizes_travel_both_ways() {
    let Some(devices) = ports() else { return };
    let [one, other] = connected(&devices);
    let far = std::thread::spawn(move || talk(&mut Side::new(other.0, other.1), false));
    talk(&mut Side::new(one.0, one.1), true);
    far.join().unwrap();
}

#[test]
fn a_wire_that_is_cut_breaks_the_stream_soon_and_a_new_one_stands_when_it_is_back() {
    let Some(devices) = ports() else { return };
    let [one, other] = connected(&devices).map(|(line, pair)| Side::new(line, pair));
    let (mut one, mut other) = (one, other);
    assert_eq!(one.send(1000), Ok(1000));
    assert_eq!(other.receive(1000), Ok(1000));
    ip(&["link", "set", "wire0", "down"]);
    let started = Instant::now();
    assert_eq!(one.receive(1), Err(Errno::ECONNABORTED));
    assert!(one.last_error().contains("rxe0 port 1 is"), "{}", one.last_error());
    assert!(devices[0].prepare(Ipv4Addr::LOCALHOST.into(), None, None).is_err());
    ip(&["link", "set", "wire0", "up"]);
    assert!(started.elapsed() < TIMEOUT);
    let deadline = Instant::now() + TIMEOUT;
    while devices[0].prepare(Ipv4Addr::LOCALHOST.into(), None, None).is_err() {
        assert!(Instant::now() < deadline, "the port does not come back");
        std::thread::yield_now();
    }
    let [mut one, mut other] = connected(&devices).map(|(line, pair)| Side::new(line, pair));
    assert_eq!(one.send(1000), Ok(1000));
    assert_eq!(other.receive(1000), Ok(1000));
}

#[test]
fn an_end_that_does_not_answer_breaks_the_stream_with_the_reason() {
    let Some(devices) = ports() else { return };
    let [(line, pair), (_far_line, far_pair)] = connected(&devices);
    let mut one = Side::new(line, pair);
    drop(far_pair);
    assert_eq!(one.send(5000), Err(Errno::ECONNABORTED));
    assert!(one.last_error().contains("does not answer"), "{}", one.last_error());
}

#[test]
fn a_peer_that_closes_ends_the_stream_without_an_error() {
    let Some(devices) = ports() else { return };
    let [one, other] = connected(&devices);
    let mut one = Side::new(one.0, one.1);
    drop(Side::new(other.0, other.1));
    assert_eq!(one.receive(1), Ok(0));
    assert_eq!(one.last_error(), "none");
}

/// Creates and destroys more queue pairs than one SRQ serves. The last ones must still receive, so no requests leak.
#[test]
fn pairs_of_a_peer_share_their_receives() {
    let Some(devices) = ports() else { return };
    let shared = SharedReceives::new(&devices[0]).expect("soft-RoCE has shared receive queues");
    let near = Ipv4Addr::LOCALHOST.into();
    for round in 0..70 {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let line = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (far_line, _) = listener.accept().unwrap();
        assert!(shared.has_capacity(&devices[0]));
        let first = devices[0].prepare(near, None, Some(Arc::clone(&shared))).unwrap();
        let second = devices[1].prepare(near, Some(first.end()), None).unwrap();
        let (first_end, second_end) = (*first.end(), *second.end());
        let pair = first.connect(&second_end).unwrap();
        let far_pair = second.connect(&first_end).unwrap();
        // Most queue pairs are destroyed without polling their completions.
        let mut other = Side::new(far_line, far_pair);
        assert_eq!(other.send(200), Ok(200));
        if round % 10 == 9 {
            let mut one = Side::new(line, pair);
            assert_eq!(one.receive(200), Ok(200), "{}", one.last_error());
        }
    }
}

#[test]
fn a_device_that_is_not_there_is_named() {
    let why = Device::open("no-such-device", 1, &[]).unwrap_err().to_string();
    let names_it = ["no-such-device", "no RDMA device", "libibverbs"].iter().any(|word| why.contains(word));
    assert!(names_it, "{why}");
}

fn ip(arguments: &[&str]) {
    assert!(Command::new("ip").args(arguments).status().unwrap().success(), "ip {arguments:?}");
}

const LARGE: u32 = 1 << 20;
const LENGTHS: [u32; 12] =
    [1, 63, 65, 1024, 4096, 65_535, 65_536, 65_537, 131_073, 524_288, 1_000_000, 1_048_573];
const TIMEOUT: Duration = Duration::from_secs(30);
