//! Tunnels between two real dataplanes. Client connections deliver all data, close correctly and survive lane failures.
mod changing;
mod reconnect;

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use dwcp_abi::ipc::{Command, Ping, TunnelState};
use dwcp_abi::shm::NodeCounter;
use nix::sys::socket::{setsockopt, sockopt};

use crate::data::bytes;
use crate::events::Heard;
use crate::node::{CLEAR, Node, PATIENCE, Shape, address, whole};

/// A pair with a tunnel from the first node to `target` at the second, and the relay that their lanes go through.
pub(crate) struct Scene {
    _directory: tempfile::TempDir,
    pub(crate) near: Node,
    pub(crate) far: Node,
    pub(crate) relay: Relay,
    entrance: String,
}

impl Scene {
    pub(crate) fn new(shape: Shape, target: &str, allowed: bool) -> Self {
        let listen = address();
        let relay = Relay::new(&listen);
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
        let dial = relay.address.clone();
        near.know(&[far.named("peer", &dial)]);
        let mut scene = Self { _directory: directory, near, far, relay, entrance };
        scene.until_state(TunnelState::Listening);
        scene
    }

    pub(crate) fn connect(&self) -> TcpStream {
        let stream = TcpStream::connect(&self.entrance).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        stream.set_write_timeout(Some(PATIENCE)).unwrap();
        stream
    }

    /// Waits until the listener is reported in this state.
    fn until_state(&mut self, wanted: TunnelState) -> String {
        let entrance = self.entrance.clone();
        let condition = |heard: &Heard| matches!(heard, Heard::Tunnel { listen, state, .. } if *listen == entrance && *state == wanted);
        match self.near.hear("the listener's state", condition) {
            Heard::Tunnel { text, .. } => text,
            other => unreachable!("{other:?}"),
        }
    }

    /// Waits for the reason of a refusal.
    fn refusal(&mut self) -> String {
        let condition = |heard: &Heard| matches!(heard, Heard::Tunnel { text, .. } if !text.is_empty());
        match self.near.hear("a refusal", condition) {
            Heard::Tunnel { text, .. } => text,
            other => unreachable!("{other:?}"),
        }
    }
}

/// A TCP relay between two nodes that can cut its connections.
pub(crate) struct Relay {
    pub(crate) address: String,
    passed: Arc<Mutex<Vec<TcpStream>>>,
    /// Bytes relayed in both directions.
    pub(crate) bytes: Arc<AtomicU64>,
    /// Simulates a slow network.
    pub(crate) is_slow: Arc<AtomicBool>,
}

impl Relay {
    fn new(target: &str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let passed = Arc::new(Mutex::new(Vec::new()));
        let (bytes, is_slow) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
        let (counted, slowed) = (Arc::clone(&bytes), Arc::clone(&is_slow));
        let (kept, target) = (Arc::clone(&passed), target.to_owned());
        thread::spawn(move || {
            for near in listener.incoming().map_while(Result::ok) {
                let Ok(far) = TcpStream::connect(&target) else { continue };
                kept.lock().unwrap().extend([near.try_clone().unwrap(), far.try_clone().unwrap()]);
                for (mut from, mut to) in [(near.try_clone().unwrap(), far.try_clone().unwrap()), (far, near)]
                {
                    from.set_nodelay(true).unwrap();
                    let (counted, slowed) = (Arc::clone(&counted), Arc::clone(&slowed));
                    thread::spawn(move || {
                        let mut buffer = [0; 16 * 1024];
                        while let Ok(count @ 1..) = from.read(&mut buffer) {
                            counted.fetch_add(count as u64, Ordering::Relaxed);
                            if slowed.load(Ordering::Relaxed) {
                                thread::park_timeout(Duration::from_millis(2));
                            }
                            if to.write_all(&buffer[..count]).is_err() {
                                break;
                            }
                        }
                        // Either may be gone already.
                        drop(to.shutdown(Shutdown::Both));
                        drop(from.shutdown(Shutdown::Both));
                    });
                }
            }
        });
        Self { address, passed, bytes, is_slow }
    }

    /// Cuts every `step`th established connection.
    fn cut(&self, step: usize) {
        let mut passed = self.passed.lock().unwrap();
        for pair in passed.chunks(2).step_by(step) {
            // The connection may have been cut already.
            drop(pair[0].shutdown(Shutdown::Both));
        }
        if step == 1 {
            passed.clear();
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
    let sent = bytes(length, seed);
    let mut reader = stream.try_clone().unwrap();
    let reading = thread::spawn(move || {
        let mut received = Vec::new();
        reader.read_to_end(&mut received).map(|_| received)
    });
    let mut stream = stream;
    for piece in sent.chunks(1 + (seed as usize * 7919) % 50_000) {
        stream.write_all(piece).unwrap();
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
        let mut scene = Scene::new(shape, &target, true);
        let programs: Vec<_> = (0..100)
            .map(|seed| {
                let stream = scene.connect();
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
                    scene.relay.cut(if round % 3 == 2 { 1 } else { 2 });
                }
            });
            let results: Vec<_> = programs.into_iter().map(thread::JoinHandle::join).collect();
            is_over.store(true, Ordering::Relaxed);
            assert!(results.iter().all(Result::is_ok));
        });
        let condition =
            |heard: &Heard| matches!(heard, Heard::TunnelPeer { lanes_lost, .. } if *lanes_lost > 0);
        scene.near.hear("lanes were lost", condition);
    }
}

#[test]
fn a_lane_cut_in_mid_stream_costs_a_moment_and_not_a_byte() {
    let target = echo();
    let mut scene = Scene::new(CLEAR, &target, true);
    scene.near.hear("both lanes stand", |heard| matches!(heard, Heard::TunnelPeer { lanes: 2, .. }));
    let mut stream = scene.connect();
    stream.set_nodelay(true).unwrap();
    let mut longest = Duration::ZERO;
    for round in 0..300_u32 {
        if round % 60 == 30 {
            scene.relay.cut(2);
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
    let target = echo();
    let mut scene = Scene::new(CLEAR, &target, true);
    scene.relay.is_slow.store(true, Ordering::Relaxed);
    let dial = scene.relay.address.clone();
    for (codec, share) in [(0, 1.0..1.2), (1, 0.0..0.5), (3, 0.0..0.5)] {
        for node in [&mut scene.near, &mut scene.far] {
            node.transport.codec = codec;
        }
        scene.far.know(&[scene.near.named("peer", "")]);
        let named = scene.far.named("peer", &dial);
        scene.near.know(&[named]);
        let before = scene.relay.bytes.load(Ordering::Relaxed);
        let stream = scene.connect();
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
        let passed = scene.relay.bytes.load(Ordering::Relaxed) - before;
        let found = passed as f64 / (2.0 * text.len() as f64);
        assert!(share.contains(&found), "codec {codec}: {found}");
    }
    scene.near.until("the memory for that is shown, and not as dictionaries", |near| {
        let figures = whole(|| near.control().link.node.stats());
        figures.value(NodeCounter::TunnelMemoryBytes) > 0 && figures.value(NodeCounter::DictionaryBytes) == 0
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
    // A half close that became a close would lose the answer.
    let target = late_echo();
    let scene = Scene::new(CLEAR, &target, true);
    exchange(scene.connect(), 100_000, 3);

    // The target resets the connection.
    let breaking = serve(|mut stream| {
        let mut byte = [0];
        drop(stream.read_exact(&mut byte));
        reset(stream);
    });
    let scene = Scene::new(CLEAR, &breaking, true);
    let mut stream = scene.connect();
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
    let mut scene = Scene::new(CLEAR, &target, true);
    let mut stream = scene.connect();
    stream.read_exact(&mut [0; 5]).unwrap();
    reset(stream);
    scene.near.until("the target hears of it", |_| broken.load(Ordering::Acquire) > 0);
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
        let mut scene = Scene::new(CLEAR, &target, true);
        let mut stream = scene.connect();
        stream.read_exact(&mut [0; 4]).unwrap();
        if near_dies {
            scene.near.kill()
        } else {
            scene.far.kill()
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
    let mut scene = Scene::new(CLEAR, &target, false);
    assert!(is_refused(scene.connect()));
    let text = scene.refusal();
    assert!(text.contains("tunnels.allow") && text.contains(&target), "{text}");

    let nobody = address();
    let mut scene = Scene::new(CLEAR, &nobody, true);
    assert!(is_refused(scene.connect()));
    let text = scene.refusal();
    assert!(text.contains(&nobody) && text.contains("refused"), "{text}");
}

/// Whether the connection is reset before any data arrives.
fn is_refused(mut stream: TcpStream) -> bool {
    stream.read(&mut [0]).is_err_and(|error| error.kind() == std::io::ErrorKind::ConnectionReset)
}

#[test]
fn ping_dials_a_lane_or_reports_why_it_cannot() {
    let target = echo();
    let mut scene = Scene::new(CLEAR, &target, true);
    let dial = scene.relay.address.clone();
    scene.near.tunnels.clear();
    let named = scene.far.named("peer", &dial);
    scene.near.know(&[named]);
    for token in 1..4 {
        scene.near.order(0, &Command::Ping(Ping { token, peer: b"peer" }));
        scene.near.hear("an answer", |heard| {
            matches!(heard, Heard::Pong(found, rtt_ns, text) if *found == token && *rtt_ns > 0 && text.is_empty())
        });
    }
    let is_reported = std::cell::Cell::new(false);
    for (peer, part) in [(&b"stranger"[..], "`peers:`"), (b"peer", "")] {
        if part.is_empty() {
            // With the peer gone, its lanes close and no new one can be established.
            scene.far.kill();
        }
        scene.near.until("the answer", |near| {
            near.order(0, &Command::Ping(Ping { token: 9, peer }));
            let heard = near.hear("an answer", |heard| {
                is_reported.set(is_reported.get() || matches!(heard, Heard::Lane(text) if !text.is_empty()));
                matches!(heard, Heard::Pong(9, ..))
            });
            matches!(heard, Heard::Pong(_, 0, text) if text.contains(part) && !text.is_empty())
        });
    }
    assert!(is_reported.get(), "control does not hear that nobody is there");
}

/// Control must be notified even though the lanes are no longer needed.
#[test]
fn peer_loss_after_a_ping_is_reported() {
    let mut scene = Scene::new(CLEAR, &echo(), true);
    scene.near.hear("both lanes stand", |heard| matches!(heard, Heard::TunnelPeer { lanes: 2, .. }));
    let dial = scene.relay.address.clone();
    scene.near.tunnels.clear();
    let named = scene.far.named("peer", &dial);
    scene.near.know(&[named]);
    scene.near.order(0, &Command::Ping(Ping { token: 1, peer: b"peer" }));
    scene.near.hear("an answer", |heard| matches!(heard, Heard::Pong(1, rtt_ns, _) if *rtt_ns > 0));
    scene.far.kill();
    let left = std::cell::Cell::new(2);
    scene.near.hear("nobody is there", |heard| {
        if let Heard::TunnelPeer { lanes, .. } = heard {
            left.set(*lanes);
        }
        matches!(heard, Heard::Lane(text) if !text.is_empty())
    });
    assert_eq!(left.get(), 0, "control takes lanes for standing that it was not told of");
}

#[test]
fn a_ping_is_answered_though_no_further_lane_can_be_had() {
    let mut scene = Scene::new(CLEAR, &echo(), true);
    scene.near.hear("both lanes stand", |heard| matches!(heard, Heard::TunnelPeer { lanes: 2, .. }));
    scene.near.tunnels.clear();
    let nobody = address();
    let named = scene.far.named("peer", &nobody);
    scene.near.know(&[named]);
    scene.relay.cut(2);
    scene.near.hear("one is left", |heard| matches!(heard, Heard::TunnelPeer { lanes: 1, .. }));
    // The ping triggers a dial of the second lane, which fails before the reply arrives.
    scene.relay.is_slow.store(true, Ordering::Relaxed);
    scene.near.order(0, &Command::Ping(Ping { token: 1, peer: b"peer" }));
    scene.near.hear("an answer", |heard| matches!(heard, Heard::Pong(1, rtt_ns, _) if *rtt_ns > 0));
}

#[test]
fn busy_listen_address_is_reported_and_retried() {
    let target = echo();
    let mut scene = Scene::new(CLEAR, &target, true);
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    scene.entrance = taken.local_addr().unwrap().to_string();
    scene.near.tunnels = vec![(scene.entrance.clone(), target)];
    let dial = scene.relay.address.clone();
    let named = scene.far.named("peer", &dial);
    scene.near.know(&[named]);
    let text = scene.until_state(TunnelState::Failed);
    assert!(text.contains(&scene.entrance) && text.contains("taken") && text.contains("ss -ltnp"), "{text}");
    drop(taken);
    scene.until_state(TunnelState::Listening);
    exchange(scene.connect(), 1000, 1);
}

#[test]
fn idle_readers_block_no_others_and_use_little_memory() {
    let target = serve(|mut stream| {
        let mut asked = [0];
        if stream.read_exact(&mut asked).is_ok() {
            let piece = [asked[0]; 64 * 1024];
            for _ in 0..1024 {
                if stream.write_all(&piece).is_err() {
                    return;
                }
            }
        }
    });
    let scene = Scene::new(CLEAR, &target, true);
    let mut lazy: Vec<TcpStream> = (0..20).map(|_| scene.connect()).collect();
    for stream in &mut lazy {
        stream.write_all(b"x").unwrap();
    }
    let mut stream = scene.connect();
    stream.write_all(b"y").unwrap();
    let mut count = 0;
    let mut buffer = vec![0; 64 * 1024];
    while let Ok(read @ 1..) = stream.read(&mut buffer) {
        assert!(buffer[..read].iter().all(|&byte| byte == b'y'));
        count += read;
    }
    assert_eq!(count, 64 << 20);
    // 20 windows of 64 KiB, which had no reason to grow far, and the buffers of two dataplanes.
    let most = scene.near.resident_most().max(scene.far.resident_most());
    assert!(most < 220 << 20, "{} MiB", most >> 20);
}
