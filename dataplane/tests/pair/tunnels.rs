//! Tunnels between two real dataplanes. Client connections deliver all data, close correctly and survive lane failures.
mod changing;
mod reconnect;
mod stripes;

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use dwcp_abi::ipc::{Command, Ping, TunnelState};
use dwcp_abi::shm::NodeCounter;
use dwcp_testkit::data::random_bytes;
use dwcp_testkit::{FaultProxy, address};
use nix::sys::socket::{setsockopt, sockopt};

use crate::pair::events::ObservedEvent;
use crate::pair::node::{CLEAR, Node, Shape, TIMEOUT, whole};

/// A pair with a tunnel from the first node to `target` at the second, and the proxy that their lanes go through.
pub(crate) struct Fixture {
    _directory: tempfile::TempDir,
    pub(crate) near: Node,
    pub(crate) far: Node,
    pub(crate) proxy: FaultProxy,
    entrance: String,
}

impl Fixture {
    pub(crate) fn new(shape: Shape, target: &str, allowed: bool) -> Self {
        let listen = address();
        let proxy = FaultProxy::new(&listen);
        let directory = tempfile::TempDir::new().unwrap();
        let mut near = Node::start(&directory.path().join("a"), shape, "");
        let mut far = Node::start(&directory.path().join("b"), shape, &listen);
        let entrance = address();
        near.tunnels = vec![(entrance.clone(), target.to_owned())];
        if allowed {
            let (host, port) = target.rsplit_once(':').unwrap();
            far.allow = vec![(host.to_owned(), port.parse().unwrap())];
        }
        far.know(&[near.named("peer", "")]);
        let dial = proxy.address.clone();
        near.know(&[far.named("peer", &dial)]);
        let mut fixture = Self { _directory: directory, near, far, proxy, entrance };
        fixture.until_state(TunnelState::Listening);
        fixture
    }

    pub(crate) fn connect(&self) -> TcpStream {
        let stream = TcpStream::connect(&self.entrance).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream.set_write_timeout(Some(TIMEOUT)).unwrap();
        stream
    }

    /// Waits until the listener is reported in this state.
    fn until_state(&mut self, wanted: TunnelState) -> String {
        let entrance = self.entrance.clone();
        let condition = |observed: &ObservedEvent| matches!(observed, ObservedEvent::Tunnel { listen, state, .. } if *listen == entrance && *state == wanted);
        match self.near.receive("the listener's state", condition) {
            ObservedEvent::Tunnel { text, .. } => text,
            other => unreachable!("{other:?}"),
        }
    }

    /// Waits for the reason of a refusal.
    fn refusal(&mut self) -> String {
        let condition = |observed: &ObservedEvent| matches!(observed, ObservedEvent::Tunnel { text, .. } if !text.is_empty());
        match self.near.receive("a refusal", condition) {
            ObservedEvent::Tunnel { text, .. } => text,
            other => unreachable!("{other:?}"),
        }
    }
}

/// Starts an echo server that closes when its client does.
pub(crate) fn echo() -> String {
    serve(|mut stream| {
        let mut buffer = [0; 16 * 1024];
        while let Ok(count @ 1..) = stream.read(&mut buffer) {
            if stream.write_all(&buffer[..count]).is_err() {
                return;
            }
        }
    })
}

pub(crate) fn serve(program: impl Fn(TcpStream) + Send + Sync + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let program = Arc::new(program);
    thread::spawn(move || {
        for stream in listener.incoming().map_while(Result::ok) {
            let program = Arc::clone(&program);
            thread::spawn(move || program(stream));
        }
    });
    address
}

/// Sends data and half-closes, then expects the same data back followed by EOF.
pub(crate) fn exchange(stream: TcpStream, length: usize, seed: u64) {
    let sent = random_bytes(length, seed);
    let mut reader = stream.try_clone().unwrap();
    let reading = thread::spawn(move || {
        let mut received = Vec::new();
        reader.read_to_end(&mut received).map(|_| received)
    });
    let mut stream = stream;
    for block in sent.chunks(1 + (seed as usize * 7919) % 50_000) {
        stream.write_all(block).unwrap();
    }
    stream.shutdown(Shutdown::Write).unwrap();
    let received = reading.join().unwrap().unwrap_or_else(|error| panic!("connection {seed}: {error}"));
    assert_eq!(received.len(), sent.len(), "connection {seed}");
    assert!(received == sent, "connection {seed}: other bytes came back");
}

#[test]
fn a_hundred_connections_arrive_whole_while_their_lanes_are_cut() {
    for shape in [CLEAR, Shape { encrypt: true, ..CLEAR }] {
        let target = echo();
        let mut fixture = Fixture::new(shape, &target, true);
        let programs: Vec<_> = (0..100)
            .map(|seed| {
                let stream = fixture.connect();
                thread::spawn(move || exchange(stream, 1 + (seed as usize * 37_111) % 600_000, seed))
            })
            .collect();
        let is_over = Arc::new(AtomicBool::new(false));
        thread::scope(|scope| {
            scope.spawn(|| {
                for round in 0.. {
                    thread::park_timeout(Duration::from_millis(150));
                    if is_over.load(Ordering::Relaxed) || round == 8 {
                        return;
                    }
                    fixture.proxy.cut(if round % 3 == 2 { 1 } else { 2 });
                }
            });
            let results: Vec<_> = programs.into_iter().map(thread::JoinHandle::join).collect();
            is_over.store(true, Ordering::Relaxed);
            assert!(results.iter().all(Result::is_ok));
        });
        let condition = |observed: &ObservedEvent| matches!(observed, ObservedEvent::TunnelPeer { lanes_lost, .. } if *lanes_lost > 0);
        fixture.near.receive("lanes were lost", condition);
    }
}

#[test]
fn a_lane_cut_in_mid_stream_costs_a_moment_and_not_a_byte() {
    let target = echo();
    let mut fixture = Fixture::new(CLEAR, &target, true);
    fixture.near.receive("both lanes stand", |observed| {
        matches!(observed, ObservedEvent::TunnelPeer { lanes: 2, .. })
    });
    let mut stream = fixture.connect();
    stream.set_nodelay(true).unwrap();
    let mut longest = Duration::ZERO;
    for round in 0..300_u32 {
        if round % 60 == 30 {
            fixture.proxy.cut(2);
        }
        let begin = Instant::now();
        stream.write_all(&round.to_le_bytes()).unwrap();
        let mut answer = [0; 4];
        stream.read_exact(&mut answer).unwrap();
        assert_eq!(u32::from_le_bytes(answer), round);
        longest = longest.max(begin.elapsed());
    }
    // A silent lane times out after ten seconds.
    assert!(longest < Duration::from_secs(9), "{longest:?}");
}

#[test]
fn tunnel_data_is_compressed_on_a_slow_network() {
    // An immediate echo would arrive no faster than the link can return it, and would then need no compression.
    let target = late_echo();
    let mut fixture = Fixture::new(CLEAR, &target, true);
    fixture.proxy.slow_down();
    let dial = fixture.proxy.address.clone();
    for (codec, share) in [(0, 1.0..1.2), (1, 0.0..0.5), (3, 0.0..0.5)] {
        for node in [&mut fixture.near, &mut fixture.far] {
            node.transport.codec = codec;
        }
        fixture.far.know(&[fixture.near.named("peer", "")]);
        let named = fixture.far.named("peer", &dial);
        fixture.near.know(&[named]);
        let before = fixture.proxy.bytes();
        let stream = fixture.connect();
        let mut reader = stream.try_clone().unwrap();
        let text: Vec<u8> =
            (0..500_000_u32).flat_map(|row| format!("row {row} of a table\n").into_bytes()).collect();
        let expected = text.clone();
        let reading = thread::spawn(move || {
            let mut received = Vec::new();
            reader.read_to_end(&mut received).unwrap();
            assert!(received == expected, "other bytes came back");
        });
        let mut stream = stream;
        stream.write_all(&text).unwrap();
        stream.shutdown(Shutdown::Write).unwrap();
        reading.join().unwrap();
        let passed = fixture.proxy.bytes() - before;
        let found = passed as f64 / (2.0 * text.len() as f64);
        assert!(share.contains(&found), "codec {codec}: {found}");
    }
    fixture.near.until("the memory for that is shown, and not as dictionaries", |near| {
        let stats = whole(|| near.control().link.node.stats());
        stats.value(NodeCounter::TunnelMemoryBytes) > 0 && stats.value(NodeCounter::DictionaryBytes) == 0
    });
}

/// Starts an echo server that replies only after the client's half-close.
pub(crate) fn late_echo() -> String {
    serve(|mut stream| {
        let mut asked = Vec::new();
        if stream.read_to_end(&mut asked).is_ok() {
            drop(stream.write_all(&asked));
        }
    })
}

#[test]
fn half_close_and_reset_are_forwarded() {
    // If the half-close became a full close, the reply would be lost.
    let target = late_echo();
    let fixture = Fixture::new(CLEAR, &target, true);
    exchange(fixture.connect(), 100_000, 3);

    // The target resets the connection.
    let breaking = serve(|mut stream| {
        let mut byte = [0];
        drop(stream.read_exact(&mut byte));
        reset(stream);
    });
    let fixture = Fixture::new(CLEAR, &breaking, true);
    let mut stream = fixture.connect();
    stream.write_all(b"x").unwrap();
    let error = stream.read(&mut [0]).unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset);

    // The client resets the connection.
    let broken = Arc::new(AtomicU64::new(0));
    let seen = Arc::clone(&broken);
    let target = serve(move |mut stream| {
        stream.write_all(b"hello").unwrap();
        let error = stream.read(&mut [0; 10]).map_err(|error| error.kind());
        seen.store(1 + u64::from(error == Err(std::io::ErrorKind::ConnectionReset)), Ordering::Release);
    });
    let mut fixture = Fixture::new(CLEAR, &target, true);
    let mut stream = fixture.connect();
    stream.read_exact(&mut [0; 5]).unwrap();
    reset(stream);
    fixture.near.until("the target hears of it", |_| broken.load(Ordering::Acquire) > 0);
    assert_eq!(broken.load(Ordering::Acquire), 2, "it was told of an end, not of a break");
}

/// After a clean close, a client that reads to EOF would mistake truncated data for complete data.
#[test]
fn killed_dataplane_resets_its_connections() {
    let target = serve(|mut stream| {
        stream.write_all(b"half").unwrap();
        stream.read_exact(&mut [0; 1]).unwrap_err();
    });
    for near_dies in [true, false] {
        let mut fixture = Fixture::new(CLEAR, &target, true);
        let mut stream = fixture.connect();
        stream.read_exact(&mut [0; 4]).unwrap();
        if near_dies {
            fixture.near.kill()
        } else {
            fixture.far.kill()
        }
        let end = stream.read(&mut [0]).map_err(|error| error.kind());
        assert_eq!(end, Err(std::io::ErrorKind::ConnectionReset), "near: {near_dies}");
    }
}

fn reset(stream: TcpStream) {
    setsockopt(&stream, sockopt::Linger, &nix::libc::linger { l_onoff: 1, l_linger: 0 }).unwrap();
}

#[test]
fn forbidden_and_unreachable_targets_are_refused_with_a_reason() {
    let target = echo();
    let mut fixture = Fixture::new(CLEAR, &target, false);
    assert!(is_refused(fixture.connect()));
    let text = fixture.refusal();
    assert!(text.contains("tunnels.allow") && text.contains(&target), "{text}");

    let nobody = address();
    let mut fixture = Fixture::new(CLEAR, &nobody, true);
    assert!(is_refused(fixture.connect()));
    let text = fixture.refusal();
    assert!(text.contains(&nobody) && text.contains("refused"), "{text}");
}

/// Whether the connection is reset before any data arrives.
fn is_refused(mut stream: TcpStream) -> bool {
    stream.read(&mut [0]).is_err_and(|error| error.kind() == std::io::ErrorKind::ConnectionReset)
}

#[test]
fn ping_dials_a_lane_or_reports_why_it_cannot() {
    let target = echo();
    let mut fixture = Fixture::new(CLEAR, &target, true);
    let dial = fixture.proxy.address.clone();
    fixture.near.tunnels.clear();
    let named = fixture.far.named("peer", &dial);
    fixture.near.know(&[named]);
    for token in 1..4 {
        fixture.near.submit(0, &Command::Ping(Ping { token, peer: b"peer" }));
        fixture.near.receive("an answer", |observed| {
            matches!(observed, ObservedEvent::Pong(found, rtt_ns, text) if *found == token && *rtt_ns > 0 && text.is_empty())
        });
    }
    let is_reported = std::cell::Cell::new(false);
    for (peer, part) in [(&b"stranger"[..], "`peers:`"), (b"peer", "")] {
        if part.is_empty() {
            // With the peer gone, its lanes close and no new one can be established.
            fixture.far.kill();
        }
        fixture.near.until("the answer", |near| {
            near.submit(0, &Command::Ping(Ping { token: 9, peer }));
            let observed = near.receive("an answer", |observed| {
                is_reported.set(
                    is_reported.get() || matches!(observed, ObservedEvent::Lane(text) if !text.is_empty()),
                );
                matches!(observed, ObservedEvent::Pong(9, ..))
            });
            matches!(observed, ObservedEvent::Pong(_, 0, text) if text.contains(part) && !text.is_empty())
        });
    }
    assert!(is_reported.get(), "control does not hear that nobody is there");
}

/// Control must be notified even though the lanes are no longer needed.
#[test]
fn peer_loss_after_a_ping_is_reported() {
    let mut fixture = Fixture::new(CLEAR, &echo(), true);
    fixture.near.receive("both lanes stand", |observed| {
        matches!(observed, ObservedEvent::TunnelPeer { lanes: 2, .. })
    });
    let dial = fixture.proxy.address.clone();
    fixture.near.tunnels.clear();
    let named = fixture.far.named("peer", &dial);
    fixture.near.know(&[named]);
    fixture.near.submit(0, &Command::Ping(Ping { token: 1, peer: b"peer" }));
    fixture.near.receive(
        "an answer",
        |observed| matches!(observed, ObservedEvent::Pong(1, rtt_ns, _) if *rtt_ns > 0),
    );
    fixture.far.kill();
    let left = std::cell::Cell::new(2);
    fixture.near.receive("nobody is there", |observed| {
        if let ObservedEvent::TunnelPeer { lanes, .. } = observed {
            left.set(*lanes);
        }
        matches!(observed, ObservedEvent::Lane(text) if !text.is_empty())
    });
    assert_eq!(left.get(), 0, "control takes lanes for standing that it was not told of");
}

#[test]
fn a_ping_is_answered_though_no_further_lane_can_be_had() {
    let mut fixture = Fixture::new(CLEAR, &echo(), true);
    fixture.near.receive("both lanes stand", |observed| {
        matches!(observed, ObservedEvent::TunnelPeer { lanes: 2, .. })
    });
    fixture.near.tunnels.clear();
    fixture.near.know(&[fixture.far.named("peer", &fixture.proxy.address)]);
    fixture.proxy.refuse_new_connections();
    fixture.proxy.cut(2);
    fixture
        .near
        .receive("one is left", |observed| matches!(observed, ObservedEvent::TunnelPeer { lanes: 1, .. }));
    // The ping triggers a dial of the second lane, which fails before the reply arrives.
    fixture.proxy.slow_down();
    fixture.near.submit(0, &Command::Ping(Ping { token: 1, peer: b"peer" }));
    fixture.near.receive(
        "an answer",
        |observed| matches!(observed, ObservedEvent::Pong(1, rtt_ns, _) if *rtt_ns > 0),
    );
}

#[test]
fn busy_listen_address_is_reported_and_retried() {
    let target = echo();
    let mut fixture = Fixture::new(CLEAR, &target, true);
    let taken = TcpListener::bind(address()).unwrap();
    fixture.entrance = taken.local_addr().unwrap().to_string();
    fixture.near.tunnels = vec![(fixture.entrance.clone(), target)];
    let dial = fixture.proxy.address.clone();
    let named = fixture.far.named("peer", &dial);
    fixture.near.know(&[named]);
    let text = fixture.until_state(TunnelState::Failed);
    assert!(
        text.contains(&fixture.entrance) && text.contains("taken") && text.contains("ss -ltnp"),
        "{text}"
    );
    drop(taken);
    fixture.until_state(TunnelState::Listening);
    exchange(fixture.connect(), 1000, 1);
}

#[test]
fn idle_readers_block_no_others_and_use_little_memory() {
    let target = serve(|mut stream| {
        let mut asked = [0];
        if stream.read_exact(&mut asked).is_ok() {
            let block = [asked[0]; 64 * 1024];
            for _ in 0..1024 {
                if stream.write_all(&block).is_err() {
                    return;
                }
            }
        }
    });
    let fixture = Fixture::new(CLEAR, &target, true);
    let mut lazy: Vec<TcpStream> = (0..20).map(|_| fixture.connect()).collect();
    for stream in &mut lazy {
        stream.write_all(b"x").unwrap();
    }
    let mut stream = fixture.connect();
    stream.write_all(b"y").unwrap();
    let mut count = 0;
    let mut buffer = vec![0; 64 * 1024];
    while let Ok(read @ 1..) = stream.read(&mut buffer) {
        assert!(buffer[..read].iter().all(|&byte| byte == b'y'));
        count += read;
    }
    assert_eq!(count, 64 << 20);
    // The bound allows for 20 windows of 64 KiB, which should not have grown much, and for the dataplane's buffers.
    let most = fixture.near.resident_most().max(fixture.far.resident_most());
    assert!(most < 220 << 20, "{} MiB", most >> 20);
}
