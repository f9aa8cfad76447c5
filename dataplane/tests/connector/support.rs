//! Nodes for the connector tests, each with an identity, a connector and its events.
use std::cell::RefCell;
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, unbounded};
use dwcp_dataplane::connector::{
    Connector, ConnectorConfig, ConnectorStats, DialFailed, DialRequest, LaneReady, LaneSink, Payload,
    PeerConfig, PeerEntry, Purpose,
};
use dwcp_dataplane::identity::{Fingerprint, Identity};
use dwcp_dataplane::network::peer::PeerName;
use dwcp_testkit::Wait;
use nix::sys::socket::{AddressFamily, Backlog, SockFlag, SockType, SockaddrStorage, bind, listen, socket};

/// Timeout for anything that a test expects to happen.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);

/// An event from a connector.
#[derive(Debug)]
pub(crate) enum Event {
    Lane(Box<LaneReady>),
    Failed(DialFailed),
}

/// Forwards a connector's events to a channel.
pub(crate) struct Forward(pub(crate) Sender<Event>);

impl LaneSink for Forward {
    fn lane_ready(&mut self, lane: LaneReady) {
        self.0.send(Event::Lane(Box::new(lane))).ok();
    }
    fn dial_failed(&mut self, failed: DialFailed) {
        self.0.send(Event::Failed(failed)).ok();
    }
}

/// A snapshot of the counters.
pub(crate) struct Seen {
    pub(crate) stats: ConnectorStats,
}

pub(crate) struct Node {
    pub(crate) connector: Connector,
    pub(crate) instance: u64,
    identity: Identity,
    events: Receiver<Event>,
    lanes: RefCell<usize>,
}

impl Node {
    pub(crate) fn open() -> Self {
        Self::open_with(|_| {})
    }

    pub(crate) fn open_with(change: impl FnOnce(&mut ConnectorConfig)) -> Self {
        let identity = Identity::generate().expect("identity");
        let instance = u64::from_le_bytes(*identity.fingerprint().0.first_chunk().expect("32 bytes"));
        let any_port = SocketAddr::from(([127, 0, 0, 1], 0));
        let mut config = ConnectorConfig::new(vec![any_port], instance, 1 << 20);
        change(&mut config);
        let (sender, events) = unbounded();
        let connector = Connector::open(config, &identity, Box::new(Forward(sender))).expect("open");
        Self { connector, instance, identity, events, lanes: RefCell::new(0) }
    }

    pub(crate) fn fingerprint(&self) -> Fingerprint {
        self.identity.fingerprint()
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.connector.addresses()[0]
    }

    pub(crate) fn set_config(&self, peer_config: PeerConfig) {
        self.connector.handle().set_config(Arc::new(peer_config));
    }

    /// Configures `other` as this node's peer `name`.
    pub(crate) fn knows(&self, name: &str, other: &Self, payload: Payload) {
        let peer_config = peer_config(&[(name, other.fingerprint(), &other.address().to_string())]);
        self.set_config(PeerConfig { payload, ..peer_config });
    }

    pub(crate) fn dial(&self, peer: &str, lanes: u16, token: u64) {
        let purpose = Purpose::Jobs;
        let request = DialRequest { peer: PeerName::from(peer), lanes, token, purpose, path: None };
        self.connector.handle().dial(request).expect("the dial queue has capacity");
    }

    pub(crate) fn lane(&self) -> LaneReady {
        match self.events.recv_timeout(TIMEOUT).expect("an event") {
            Event::Lane(lane) => {
                *self.lanes.borrow_mut() += 1;
                *lane
            }
            Event::Failed(failed) => panic!("{failed:?}"),
        }
    }

    pub(crate) fn failure(&self) -> DialFailed {
        match self.events.recv_timeout(TIMEOUT).expect("an event") {
            Event::Failed(failed) => failed,
            Event::Lane(lane) => panic!("{lane:?}"),
        }
    }

    /// The number of lanes established so far, including those still queued.
    pub(crate) fn lanes_so_far(&self) -> usize {
        *self.lanes.borrow() + self.events.len()
    }

    /// Waits until the counters satisfy the condition.
    pub(crate) fn until(&self, condition: impl Fn(Seen) -> bool) {
        Wait::up_to(TIMEOUT).until("the counters match", || {
            let stats = self.connector.counters().stats();
            condition(Seen { stats }).then_some(()).ok_or_else(|| format!("{stats:?}"))
        });
    }

    pub(crate) fn connect(&self) -> TcpStream {
        let stream = TcpStream::connect(self.address()).expect("connection");
        stream.set_read_timeout(Some(TIMEOUT)).expect("socket");
        stream
    }

    /// Connects from the given local address.
    pub(crate) fn connect_from(&self, source: IpAddr) -> TcpStream {
        let socket = unconnected();
        let local = SockaddrStorage::from(SocketAddr::new(source, 0));
        bind(socket.as_raw_fd(), &local).expect("local address");
        connect(socket, self.address())
    }

    /// Closes the connector and returns its remaining events.
    pub(crate) fn close(self) -> Receiver<Event> {
        let Self { connector, events, .. } = self;
        drop(connector);
        events
    }
}

/// An unconnected TCP socket.
pub(crate) fn unconnected() -> OwnedFd {
    socket(AddressFamily::Inet, SockType::Stream, SockFlag::SOCK_CLOEXEC, None).expect("socket")
}

/// Connects an existing socket.
pub(crate) fn connect(socket: OwnedFd, address: SocketAddr) -> TcpStream {
    nix::sys::socket::connect(socket.as_raw_fd(), &SockaddrStorage::from(address)).expect("connection");
    socket.into()
}

/// A configuration with these peers, each given as name, fingerprint and address.
pub(crate) fn peer_config(peers: &[(&str, Fingerprint, &str)]) -> PeerConfig {
    let peer = |(name, fingerprint, address): &(&str, Fingerprint, &str)| PeerEntry {
        name: PeerName::from(*name),
        fingerprint: *fingerprint,
        address: (*address).to_owned(),
    };
    PeerConfig { peers: peers.iter().map(peer).collect(), ..PeerConfig::default() }
}

/// An address that refuses connections while the returned socket is open, because it is bound but not listening.
pub(crate) fn deaf_address() -> (SocketAddr, OwnedFd) {
    let deaf = unconnected();
    bind(deaf.as_raw_fd(), &SockaddrStorage::from(SocketAddr::from(([127, 0, 0, 1], 0)))).expect("port");
    let stream = TcpStream::from(deaf);
    (stream.local_addr().expect("address"), stream.into())
}

/// A TLS ClientHello with this ALPN protocol, or without ALPN if it is empty.
pub(crate) fn client_hello(alpn: &[u8]) -> Vec<u8> {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let mut config = rustls::ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect("versions")
        .with_root_certificates(rustls::RootCertStore::empty())
        .with_no_client_auth();
    config.alpn_protocols = Some(alpn.to_vec()).filter(|alpn| !alpn.is_empty()).into_iter().collect();
    let name = "peer".try_into().expect("name");
    let mut connection = rustls::ClientConnection::new(Arc::new(config), name).expect("connection");
    let mut flight = Vec::new();
    connection.write_tls(&mut flight).expect("memory");
    flight
}

/// A listener with a full backlog, so that the kernel drops further SYNs. `None` if the host lacks the address.
pub(crate) fn full_listener(address: SocketAddr) -> Option<(OwnedFd, TcpStream)> {
    let socket = socket(AddressFamily::Inet6, SockType::Stream, SockFlag::SOCK_CLOEXEC, None).ok()?;
    bind(socket.as_raw_fd(), &SockaddrStorage::from(address)).ok()?;
    listen(&socket, Backlog::new(0).expect("a length")).expect("listener");
    let first = TcpStream::connect(address).expect("connection");
    Some((socket, first))
}

/// A listener that completes connections but never responds.
pub(crate) fn silent_listener() -> (SocketAddr, TcpListener) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("port");
    (listener.local_addr().expect("address"), listener)
}
