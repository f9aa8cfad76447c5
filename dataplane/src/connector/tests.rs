//! Tests the connector against misbehaving peers that speak valid TLS: impostors, and known nodes that violate the
//! handshake protocol.
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::TcpListener;
use std::net::TcpStream;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, unbounded};
use dwcp_abi::wire::hello::{
    HANDSHAKE_MESSAGE_MAX, HandshakeMessage, Hello, PROTOCOL_FEATURES, REFUSE_CLONE,
    REFUSE_STALE_INCARNATION, REFUSE_VERSION, Refuse, Welcome,
};
use nix::sys::socket::{AddressFamily, SockFlag, SockType};
use rustls::Connection;

use super::dial::{Dial, Goal};
use super::event_loop::{EventLoop, Parts};
use super::tls::Tls;
use super::tls::testing::impostor;
use super::*;

const TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug)]
enum Event {
    Lane(Box<LaneReady>),
    Failed(DialFailed),
    Unanswered(String),
    Copied(String),
}

struct Forward(crossbeam_channel::Sender<Event>);

impl LaneSink for Forward {
    fn lane_ready(&mut self, lane: LaneReady) {
        self.0.send(Event::Lane(Box::new(lane))).ok();
    }
    fn dial_failed(&mut self, failed: DialFailed) {
        self.0.send(Event::Failed(failed)).ok();
    }
    fn dial_unanswered(&mut self, _: PathId, text: &str) {
        self.0.send(Event::Unanswered(text.to_owned())).ok();
    }
    fn peer_cloned(&mut self, _: &PeerName, text: &str) {
        self.0.send(Event::Copied(text.to_owned())).ok();
    }
}

struct Node {
    connector: Connector,
    identity: Identity,
    events: Receiver<Event>,
}

impl Node {
    /// A node configured with `peer` at `address`.
    fn with_peer(peer: &Identity, address: &str) -> Self {
        Self::configured(peer, address, |_| ())
    }

    fn configured(peer: &Identity, address: &str, adjust: impl FnOnce(&mut ConnectorConfig)) -> Self {
        let identity = Identity::generate().expect("identity");
        let (sender, events) = unbounded();
        let mut config = ConnectorConfig::new(vec![SocketAddr::from(([127, 0, 0, 1], 0))], 1, 1 << 20);
        adjust(&mut config);
        let connector = Connector::open(config, &identity, Box::new(Forward(sender))).expect("open");
        let (name, address) = (PeerName::from("peer"), address.to_owned());
        let peers = vec![PeerEntry { name, fingerprint: peer.fingerprint(), address }];
        connector.handle().set_config(Arc::new(PeerConfig { peers, ..PeerConfig::default() }));
        Self { connector, identity, events }
    }

    fn until(&self, condition: impl Fn(ConnectorStats) -> bool) {
        dwcp_testkit::Wait::up_to(TIMEOUT).until("the counters match", || {
            let stats = self.connector.counters().stats();
            condition(stats).then_some(()).ok_or_else(|| format!("{stats:?}"))
        });
    }

    fn failure(&self) -> DialFailed {
        match self.events.recv_timeout(TIMEOUT).expect("an event") {
            Event::Failed(failed) => failed,
            other => panic!("{other:?}"),
        }
    }

    /// Connects to this node and completes the dialler's side of the TLS handshake.
    fn dialled_by(&self, tls: &Tls) -> Client {
        let mut stream = TcpStream::connect(self.connector.addresses()[0]).expect("connection");
        stream.set_read_timeout(Some(TIMEOUT)).expect("socket");
        let address = [127, 0, 0, 1].into();
        let (connection, _) = tls.dial(self.identity.fingerprint(), address).expect("connection");
        let mut connection = Connection::from(connection);
        while connection.is_handshaking() {
            connection.complete_io(&mut stream).expect("handshake");
        }
        Client { connection, stream }
    }
}

/// A peer whose handshake messages the test controls.
struct Client {
    connection: Connection,
    stream: TcpStream,
}

impl Client {
    /// Sends plaintext in one record.
    fn send(&mut self, plain: &[u8]) {
        self.connection.writer().write_all(plain).expect("memory");
        while self.connection.wants_write() {
            self.connection.write_tls(&mut self.stream).expect("sent");
        }
    }

    /// Reads until the connection closes or `enough` bytes have arrived.
    fn receive(&mut self, enough: usize) -> Vec<u8> {
        let mut received = Vec::new();
        while received.len() < enough {
            let mut part = [0; 2048];
            match self.connection.reader().read(&mut part) {
                Ok(0) => break,
                Ok(count) => received.extend_from_slice(&part[..count]),
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    match self.connection.read_tls(&mut self.stream) {
                        Ok(1..) if self.connection.process_new_packets().is_ok() => {}
                        _ => break,
                    }
                }
                Err(_) => break,
            }
        }
        received
    }
}

fn hello() -> Hello {
    Hello {
        versions: VERSIONS,
        features: PROTOCOL_FEATURES,
        instance: 2,
        token: 3,
        plaintext: false,
        chunk_length_max: 4096,
        path: None,
    }
}

fn welcome() -> Welcome {
    Welcome {
        version: 1,
        features: PROTOCOL_FEATURES,
        instance: 2,
        plaintext: false,
        chunk_length_max: 4096,
        path: None,
    }
}

fn framed(greeting: &HandshakeMessage<'_>) -> Vec<u8> {
    let mut bytes = [0; HANDSHAKE_MESSAGE_MAX];
    let length = greeting.encode_framed(&mut bytes).expect("fits");
    bytes[..length].to_vec()
}

#[test]
fn a_known_certificate_without_its_key_is_rejected() {
    let (known, stranger) =
        (Identity::generate().expect("identity"), Identity::generate().expect("identity"));
    let node = Node::with_peer(&known, "");
    let mut client = node.dialled_by(&impostor(&known, &stranger));
    assert_eq!(client.receive(1), b"");
    node.until(|stats| stats.failed + stats.refused == 1);
    assert!(node.events.is_empty());
    // The same certificate with the right key is accepted.
    let mut client = node.dialled_by(&Tls::new(&known));
    client.send(&framed(&HandshakeMessage::Hello(hello())));
    assert!(matches!(node.events.recv_timeout(TIMEOUT), Ok(Event::Lane(_))));
}

#[test]
fn a_cloned_peer_is_refused_with_the_reason() {
    let known = Identity::generate().expect("identity");
    let node = Node::with_peer(&known, "");
    let greet = |instance| {
        let mut client = node.dialled_by(&Tls::new(&known));
        client.send(&framed(&HandshakeMessage::Hello(Hello { instance, ..hello() })));
        client.receive(1)
    };
    let lanes = [7, 5].map(|instance| {
        greet(instance);
        node.events.recv_timeout(TIMEOUT).expect("a lane")
    });
    // Until it has retried several times, this could be a late handshake of a dead process.
    for code in [REFUSE_STALE_INCARNATION, REFUSE_STALE_INCARNATION, REFUSE_CLONE, REFUSE_CLONE] {
        let received = greet(7);
        let Ok(Some((HandshakeMessage::Refuse(refuse), _))) = HandshakeMessage::decode_framed(&received)
        else {
            panic!("{received:?}")
        };
        assert_eq!(refuse.code, code);
        let text = String::from_utf8_lossy(refuse.text);
        assert!(text.contains("another process uses this node's identity, from 127.0.0.1"), "{text}");
    }
    node.until(|stats| stats.refused == 2);
    let event = node.events.recv_timeout(TIMEOUT);
    assert!(matches!(&event, Ok(Event::Copied(text)) if text.contains("`peer`")), "{event:?}");
    assert!(node.events.is_empty(), "it is reported once");
    drop(lanes);
}

#[test]
fn an_acceptor_that_cannot_connect_a_queue_pair_uses_tcp_and_records_the_failure() {
    use dwcp_abi::wire::{hello::FEATURE_RDMA, rdma::QueuePairInfo};
    let (known, rdma) = (Identity::generate().expect("identity"), Arc::new(Rdma::default()));
    // RDMA is negotiated, but there is no device.
    let node = Node::configured(&known, "", |config| {
        config.features |= FEATURE_RDMA;
        config.rdma = Arc::clone(&rdma);
    });
    let mut client = node.dialled_by(&Tls::new(&known));
    client.send(&framed(&HandshakeMessage::Hello(Hello {
        features: PROTOCOL_FEATURES | FEATURE_RDMA,
        ..hello()
    })));
    assert!(matches!(
        HandshakeMessage::decode_framed(&client.receive(1)),
        Ok(Some((HandshakeMessage::Welcome(_), _)))
    ));
    let (peer, much_later) = (PeerName::from("peer"), Instant::now() + Duration::from_secs(3600));
    assert!(!rdma.is_retry_due(&peer, much_later));
    client.send(&framed(&HandshakeMessage::Pair(QueuePairInfo {
        queue_pair: 1,
        packet_sequence: 0,
        gid: [0; 16],
        lid: 0,
        mtu: 1024,
        memory_address: 4096,
        memory_key: 1,
        slots: 32,
        slot_bytes: 1 << 16,
        bulk: None,
    })));
    assert!(matches!(
        HandshakeMessage::decode_framed(&client.receive(1)),
        Ok(Some((HandshakeMessage::RdmaDeclined(_), _)))
    ));
    assert!(matches!(node.events.recv_timeout(TIMEOUT), Ok(Event::Lane(lane)) if lane.pair.is_none()));
    assert!(rdma.is_retry_due(&peer, much_later), "RDMA is retried after a pause");
}

#[test]
fn a_dialler_that_lacks_any_bit_of_the_protocol_is_told_to_upgrade() {
    let known = Identity::generate().expect("identity");
    let node = Node::with_peer(&known, "");
    for bit in [3, 61] {
        let mut client = node.dialled_by(&Tls::new(&known));
        let features = PROTOCOL_FEATURES & !(1 << bit);
        client.send(&framed(&HandshakeMessage::Hello(Hello { features, ..hello() })));
        let received = client.receive(1);
        let Ok(Some((HandshakeMessage::Refuse(refuse), _))) = HandshakeMessage::decode_framed(&received)
        else {
            panic!("{received:?}")
        };
        assert!(refuse.code == REFUSE_VERSION && refuse.text.ends_with(b"upgrade this node, `peer`"));
    }
    node.until(|stats| stats.refused == 2);
    assert!(node.events.is_empty());
}

#[test]
fn invalid_handshakes_are_rejected() {
    let known = Identity::generate().expect("identity");
    let node = Node::with_peer(&known, "");
    let hello = framed(&HandshakeMessage::Hello(hello()));
    let followed = [&hello[..], b"frame"].concat();
    let long = [&hello[..], &[0; 3000]].concat();
    let welcome = framed(&HandshakeMessage::Welcome(welcome()));
    let broken = [
        &b"GET / HTTP/1.1\r\n\r\n"[..],
        &followed,
        &long,
        &welcome,
        &[0; 64],
        b"DWCP\xff\xff",
        b"DWCP\x01\x00\x09",
    ];
    for (before, bytes) in broken.iter().enumerate() {
        let mut client = node.dialled_by(&Tls::new(&known));
        client.send(bytes);
        assert_eq!(client.receive(1), b"", "{bytes:?}");
        node.until(|stats| stats.failed == before as u64 + 1);
    }
    node.until(|stats| stats.half_open == 0);
    assert!(node.events.is_empty());
}

#[test]
fn a_truncated_hello_is_rejected() {
    let known = Identity::generate().expect("identity");
    let node = Node::with_peer(&known, "");
    let hello = framed(&HandshakeMessage::Hello(hello()));
    for (before, end) in (0..hello.len()).step_by(9).enumerate() {
        let mut client = node.dialled_by(&Tls::new(&known));
        client.send(&hello[..end]);
        client.connection.send_close_notify();
        client.send(b"");
        assert_eq!(client.receive(1), b"");
        node.until(|stats| stats.failed == before as u64 + 1);
    }
    assert!(node.events.is_empty());
}

#[test]
fn a_hello_split_across_records_is_accepted() {
    let known = Identity::generate().expect("identity");
    let node = Node::with_peer(&known, "");
    let mut client = node.dialled_by(&Tls::new(&known));
    for byte in framed(&HandshakeMessage::Hello(hello())) {
        client.send(&[byte]);
    }
    let Ok(Event::Lane(lane)) = node.events.recv_timeout(TIMEOUT) else { panic!("no lane") };
    assert_eq!((lane.instance, lane.token, lane.chunk_length_max), (2, 3, 4096));
    let received = client.receive(framed(&HandshakeMessage::Welcome(welcome())).len());
    assert!(matches!(
        HandshakeMessage::decode_framed(&received),
        Ok(Some((HandshakeMessage::Welcome(_), _)))
    ));
}

/// Answers one dial with this plaintext, or closes the connection if it is empty.
fn acceptor(tls: Tls, knows: &Identity, answer: Vec<u8>) -> (String, thread::JoinHandle<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("port");
    let address = listener.local_addr().expect("address").to_string();
    let (name, fingerprint) = (PeerName::from("dialler"), knows.fingerprint());
    let peers = vec![PeerEntry { name, fingerprint, address: String::new() }];
    let peer_config = Arc::new(PeerConfig { peers, ..PeerConfig::default() });
    let thread = thread::spawn(move || {
        let (connection, _) = tls.accept(peer_config).expect("connection");
        let stream = listener.accept().expect("a dial").0;
        stream.set_read_timeout(Some(TIMEOUT)).expect("socket");
        let mut client = Client { connection: connection.into(), stream };
        while client.connection.is_handshaking() {
            if client.connection.complete_io(&mut client.stream).is_err() {
                return;
            }
        }
        if !answer.is_empty() {
            client.receive(framed(&HandshakeMessage::Hello(hello())).len());
            client.send(&answer);
        }
    });
    (address, thread)
}

/// Dials a peer that sends `answer`, and returns the failure. The configuration is set twice, because the address is
/// known only after the acceptor starts, which needs the node's identity.
fn dial_answered_with(answer: Vec<u8>, tls: impl FnOnce(&Identity) -> Tls) -> DialFailed {
    let peer = Identity::generate().expect("identity");
    let node = Node::with_peer(&peer, "");
    let (address, thread) = acceptor(tls(&peer), &node.identity, answer);
    let (name, fingerprint) = (PeerName::from("peer"), peer.fingerprint());
    let peers = vec![PeerEntry { name: name.clone(), fingerprint, address: address.clone() }];
    node.connector.handle().set_config(Arc::new(PeerConfig { peers, ..PeerConfig::default() }));
    node.connector
        .handle()
        .dial(DialRequest { peer: name, lanes: 1, token: 0, purpose: Purpose::Jobs, path: None })
        .expect("queue capacity");
    let failed = node.failure();
    assert!(failed.reason.contains(&address), "{}", failed.reason);
    thread.join().expect("acceptor");
    failed
}

#[test]
fn an_acceptor_that_breaks_the_rules_gets_no_lane() {
    let answer = |change: fn(&mut Welcome)| {
        let mut changed = welcome();
        change(&mut changed);
        framed(&HandshakeMessage::Welcome(changed))
    };
    let followed = [answer(|_| {}), b"frame".to_vec()].concat();
    for bytes in [
        answer(|welcome| welcome.plaintext = true),
        framed(&HandshakeMessage::Hello(hello())),
        followed,
        vec![0; 50],
        Vec::new(),
    ] {
        let failed = dial_answered_with(bytes.clone(), Tls::new);
        assert_eq!(failed.failure, DialFailure::Broken, "{bytes:?}: {}", failed.reason);
    }
    for version in [0, 2, u16::MAX] {
        let failed = dial_answered_with(
            framed(&HandshakeMessage::Welcome(Welcome { version, ..welcome() })),
            Tls::new,
        );
        assert_eq!(failed.failure, DialFailure::Version, "{}", failed.reason);
    }
}

#[test]
fn a_refusal_is_passed_on() {
    let refuse =
        |code| HandshakeMessage::Refuse(Refuse { code, versions: VERSIONS, text: b"not at this hour" });
    for (code, expected) in [
        (REFUSE_VERSION, DialFailure::Version),
        (REFUSE_CLONE, DialFailure::Cloned),
        (77, DialFailure::Broken),
    ] {
        let failed = dial_answered_with(framed(&refuse(code)), Tls::new);
        assert_eq!(failed.failure, expected);
        assert!(failed.reason.contains("not at this hour"), "{}", failed.reason);
    }
}

/// A peer's name may resolve to a private address that belongs to another local node, which responds first.
#[test]
fn the_next_address_is_tried_if_another_node_answers_first() {
    let identity = Identity::generate().expect("identity");
    let (other, peer) = (Node::with_peer(&identity, ""), Node::with_peer(&identity, ""));
    let [wrong, right] = [&other, &peer].map(|node| node.connector.addresses()[0]);
    let idle = nix::sys::socket::socket(AddressFamily::Inet, SockType::Stream, SockFlag::empty(), None);
    let slow = (right, TcpStream::from(idle.expect("socket")));
    for (addresses, others) in [(vec![wrong, right], vec![]), (vec![wrong], vec![slow])] {
        let ((sender, events), (commands, taken)) = (unbounded(), unbounded());
        let wake = Arc::new(EventFd::from_flags(EfdFlags::EFD_NONBLOCK).expect("descriptor"));
        let (counters, sink) = (Arc::default(), Box::new(Forward(sender)));
        let parts = Parts { acceptors: Vec::new(), commands: taken, wake: Arc::clone(&wake), counters, sink };
        let mut event_loop = EventLoop::new(ConnectorConfig::new(Vec::new(), 1, 1 << 20), &identity, parts);
        let (name, fingerprint) = (PeerName::from("peer"), peer.identity.fingerprint());
        let known = PeerEntry { name, fingerprint, address: String::new() };
        event_loop.peer_config = Arc::new(PeerConfig { peers: vec![known.clone()], ..PeerConfig::default() });
        let dial = Dial {
            peer: Arc::new(known),
            token: 0,
            purpose: Purpose::Jobs,
            goal: Goal::Lane,
            path: None,
            bind: None,
            relay_uplink: None,
            addresses: addresses.into(),
            failures: Vec::new(),
        };
        let now = Instant::now();
        event_loop.connect(dial, others, now, now + TIMEOUT);
        let running = thread::spawn(move || event_loop.run());
        let Ok(Event::Lane(lane)) = events.recv_timeout(TIMEOUT) else { panic!("no lane") };
        assert_eq!(lane.remote, right);
        commands.send(Command::Stop).expect("queue capacity");
        wake.write(1).expect("awake");
        running.join().expect("the connector thread");
    }
}

/// Another process may hold the listener of a dead dataplane until it restarts.
#[test]
fn an_unresponsive_peer_is_reported_once_and_the_dial_continues() {
    let identity = Identity::generate().expect("identity");
    let (sender, _lanes) = unbounded();
    let config = ConnectorConfig::new(vec![SocketAddr::from(([127, 0, 0, 1], 0))], 2, 1 << 20);
    // Without a configuration it accepts no connections.
    let peer = Connector::open(config, &identity, Box::new(Forward(sender))).expect("open");
    let address = peer.addresses()[0].to_string();
    let node = Node::with_peer(&identity, &address);
    let path = Some(DialPath {
        id: PathId::first(dwcp_engine::PeerId(0)),
        route: Route::Direct { address: address.clone(), uplink: None },
        label: PathLabel::default(),
    });
    let request =
        DialRequest { peer: PeerName::from("peer"), lanes: 3, token: 0, purpose: Purpose::Jobs, path };
    node.connector.handle().dial(request).expect("queue capacity");
    let event = node.events.recv_timeout(TIMEOUT);
    assert!(matches!(&event, Ok(Event::Unanswered(text)) if text.starts_with(&address)), "{event:?}");
    let (name, fingerprint) = (PeerName::from("dialler"), node.identity.fingerprint());
    let peers = vec![PeerEntry { name, fingerprint, address: String::new() }];
    peer.handle().set_config(Arc::new(PeerConfig { peers, ..PeerConfig::default() }));
    for _ in 0..3 {
        let next = node.events.recv_timeout(TIMEOUT);
        assert!(matches!(next, Ok(Event::Lane(_))), "{next:?}");
    }
}

/// A peer and an idle client may be behind the same address.
#[test]
fn idle_connections_do_not_block_others_from_the_same_source() {
    let identity = Identity::generate().expect("identity");
    let ((sender, _events), (_orders, taken)) = (unbounded(), unbounded());
    let wake = Arc::new(EventFd::from_flags(EfdFlags::EFD_NONBLOCK).expect("descriptor"));
    let (counters, sink) = (Arc::<Counters>::default(), Box::new(Forward(sender)));
    let parts = Parts { acceptors: Vec::new(), commands: taken, wake, counters: Arc::clone(&counters), sink };
    let limits = ConnectorLimits { accepting_per_source_max: 2, ..ConnectorLimits::default() };
    let config = ConnectorConfig { limits, ..ConnectorConfig::new(Vec::new(), 1, 1 << 20) };
    let mut event_loop = EventLoop::new(config, &identity, parts);
    let listener = TcpListener::bind("127.0.0.1:0").expect("port");
    let address = listener.local_addr().expect("port");
    let mut connect = |at: Instant| {
        let stream = TcpStream::connect(address).expect("connection");
        event_loop.admit(stream, SocketAddr::from(([192, 0, 2, 1], 1)), at);
        let in_progress: Vec<u64> = event_loop.attempts.keys().copied().collect();
        (in_progress, counters.stats().over_limit)
    };
    let now = Instant::now();
    let later = now + Duration::from_secs(10);
    connect(now);
    assert_eq!(connect(now), (vec![0, 1], 0));
    assert_eq!(connect(now), (vec![0, 1], 1), "recent handshakes are not evicted");
    assert_eq!(connect(later), (vec![1, 2], 1));
    assert_eq!(connect(later), (vec![2, 3], 1));
    assert_eq!(connect(later), (vec![2, 3], 2), "both connections are recent");
}

#[test]
fn an_impostor_at_the_address_gets_no_lane() {
    let failed = dial_answered_with(framed(&HandshakeMessage::Welcome(welcome())), |peer| {
        impostor(peer, &Identity::generate().expect("identity"))
    });
    assert_eq!(failed.failure, DialFailure::Broken, "{}", failed.reason);
}
