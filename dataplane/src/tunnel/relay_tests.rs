//! The routes between real connectors on loopback, with real tunnel threads as their relays.
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender, unbounded};
use dwcp_abi::ipc::{MemberRoles, PathFault};
use dwcp_abi::wire::PathLabel;
use dwcp_engine::paths::{FailedDials, PathOutput, PeerPlan, Route, Usage};
use dwcp_engine::{PathId, PeerId};
use dwcp_testkit::data::random_bytes;
use tempfile::TempDir;

use crate::connector::{
    Connector, ConnectorConfig, DialCommand, DialFailed, DialPath, DialRequest, Direction, LaneReady,
    LaneSink, Payload, PeerConfig, PeerEntry, PeerName, Purpose, RelayLegs, Routing,
};
use crate::identity::{Fingerprint, Identity};
use crate::network::paths::SharedPaths;
use crate::runtime_config::{Peer, RuntimeConfig};
use crate::shared::{SharedState, TunnelMessage, Tunnels};

const TIMEOUT: Duration = Duration::from_secs(60);
const UNLIMITED: u64 = 1 << 32;

struct Node {
    name: &'static str,
    fingerprint: Fingerprint,
    connector: Connector,
    shared: Arc<SharedState>,
    tunnels: Tunnels,
    results: Receiver<Result<LaneReady, DialFailed>>,
    relay_bytes_per_s: u64,
    _directory: TempDir,
}

/// Only the signalling connections use the path table. The tests dial their lanes themselves.
struct Sink {
    shared: Arc<SharedState>,
    results: Sender<Result<LaneReady, DialFailed>>,
    tunnels: Tunnels,
}

impl LaneSink for Sink {
    fn lane_ready(&mut self, lane: LaneReady) {
        self.results.send(Ok(lane)).ok();
    }
    fn dial_failed(&mut self, failed: DialFailed) {
        let (Purpose::Signalling, Some(path)) = (failed.purpose, failed.path) else {
            return drop(self.results.send(Err(failed)));
        };
        let (usage, fault) = (Usage::Signalling, PathFault::Unreachable);
        let failed = FailedDials { path, usage, lanes: failed.lanes, fault, text: failed.reason };
        self.shared.paths.with(|table, now| table.handle_failed(now, failed));
    }
    fn paths_to(&self, peer: &PeerName) -> Option<(Arc<SharedPaths>, PeerId)> {
        Some((Arc::clone(&self.shared.paths), self.shared.peer_id(peer)))
    }
    fn take_dial_commands(&mut self) -> Vec<DialCommand> {
        let outputs: Vec<PathOutput> = self.shared.paths.with(|table, now| {
            table.handle_time(now);
            std::iter::from_fn(|| table.poll_output()).collect()
        });
        let start = |output| {
            let PathOutput::Dial { path: id, route, label, lanes, .. } = output else { return None };
            let (peer, path) = (self.shared.peer_name(id.peer), Some(DialPath { id, route, label }));
            Some(DialCommand::Start(DialRequest {
                peer,
                lanes,
                token: 0,
                purpose: Purpose::Signalling,
                path,
            }))
        };
        outputs.into_iter().filter_map(start).collect()
    }
    fn member_lost_path(&mut self, member: &PeerName) {
        self.tunnels.post(TunnelMessage::CloseRelayed(member.clone()));
    }
    fn relay_ready(&mut self, legs: RelayLegs) {
        self.tunnels.post(TunnelMessage::Relay(legs));
    }
}

impl Node {
    fn listening(name: &'static str, relay_bytes_per_s: u64) -> Self {
        Self::open(name, vec![SocketAddr::from(([127, 0, 0, 1], 0))], relay_bytes_per_s)
    }

    fn dialling_out(name: &'static str) -> Self {
        Self::open(name, Vec::new(), 0)
    }

    fn open(name: &'static str, listen: Vec<SocketAddr>, relay_bytes_per_s: u64) -> Self {
        let (identity, directory) = (Identity::generate().unwrap(), TempDir::new().unwrap());
        let (tunnels, inbox) = Tunnels::channel().unwrap();
        let (sender, results) = unbounded();
        let shared = SharedState::for_tests(directory.path());
        let sink = Box::new(Sink { shared: Arc::clone(&shared), results: sender, tunnels: tunnels.clone() });
        let connector = Connector::open(ConnectorConfig::new(listen, 1, 1 << 20), &identity, sink).unwrap();
        shared.paths.set_driver(connector.handle().waker());
        super::start(inbox, SharedState::for_tests(directory.path())).unwrap();
        let fingerprint = identity.fingerprint();
        Self {
            name,
            fingerprint,
            connector,
            shared,
            tunnels,
            results,
            relay_bytes_per_s,
            _directory: directory,
        }
    }

    fn address(&self) -> String {
        self.connector.addresses().first().map(ToString::to_string).unwrap_or_default()
    }

    /// Makes this node a member of a cluster, in which it knows each other member at `address_of`.
    fn configure(&self, members: &[&Self], address_of: impl Fn(&Self) -> String) {
        let mut routing = Routing { members: Vec::new(), relay_bytes_per_s: self.relay_bytes_per_s };
        let (mut entries, mut peers) = (Vec::new(), Vec::new());
        for member in members {
            let (fingerprint, dials_out) = (member.fingerprint, member.address().is_empty());
            let (is_rendezvous, is_relay) = (member.name.starts_with("hub"), member.relay_bytes_per_s > 0);
            routing.members.push(MemberRoles {
                fingerprint: fingerprint.0,
                dials_out,
                is_rendezvous,
                is_relay,
            });
            if member.name != self.name {
                let (name, address) = (member.name.into(), address_of(member));
                entries.push(PeerEntry { name: member.name.into(), fingerprint, address: address.clone() });
                peers.push(Peer {
                    name,
                    fingerprint,
                    address,
                    further_addresses: Vec::new(),
                    pacing_bytes_per_s: 0,
                    stay_connected: false,
                    is_configured: false,
                });
            }
        }
        let plan = |entry: &PeerEntry| {
            let route = Route::Direct { address: entry.address.clone(), uplink: None };
            (self.shared.peer_id(&entry.name), PeerPlan { routes: vec![route], ..PeerPlan::default() })
        };
        let plans = entries.iter().filter(|entry| !entry.address.is_empty()).map(plan).collect();
        self.shared.paths.with(|table, now| table.configure(now, plans));
        let config = RuntimeConfig { peers, routing: routing.clone(), ..RuntimeConfig::default() };
        self.tunnels.post(TunnelMessage::Config(Arc::new(config)));
        let config = PeerConfig {
            peers: entries,
            routing,
            payload: Payload::PlaintextIfBoth,
            ..PeerConfig::default()
        };
        self.connector.handle().set_config(Arc::new(config));
    }

    fn request(&self, peer: &str, lanes: u16, route: &Route) {
        let label = PathLabel::default();
        let path = Some(DialPath { id: PathId::first(PeerId(0)), route: route.clone(), label });
        let request = DialRequest { peer: peer.into(), lanes, token: 7, purpose: Purpose::Jobs, path };
        self.connector.handle().dial(request).unwrap();
    }

    fn result(&self) -> Result<LaneReady, DialFailed> {
        self.results.recv_timeout(TIMEOUT).unwrap()
    }

    /// Returns both ends of a new lane. The first dials fail if the peer has no signalling connection yet.
    fn connect(&self, peer: &Self, route: &Route) -> [LaneReady; 2] {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            self.request(peer.name, 1, route);
            match self.result() {
                Ok(lane) => return [lane, peer.result().unwrap()],
                Err(failed) => assert!(
                    failed.reason.contains("has not connected") && Instant::now() < deadline,
                    "{failed:?}"
                ),
            }
            thread::sleep(Duration::from_millis(20));
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.tunnels.post(TunnelMessage::Stop);
    }
}

fn form(members: &[&Node]) {
    members.iter().for_each(|member| member.configure(members, Node::address));
}

/// Sends bytes from one end to the other, and then closes the lane.
fn transfer(from: LaneReady, to: LaneReady, length: usize) {
    let (bytes, mut received) = (random_bytes(length, 1), Vec::new());
    let (mut input, mut output) = (TcpStream::from(from.fd), TcpStream::from(to.fd));
    output.set_read_timeout(Some(TIMEOUT)).unwrap();
    thread::scope(|scope| {
        let bytes = &bytes;
        scope.spawn(move || input.write_all(bytes).unwrap());
        output.read_to_end(&mut received).unwrap();
    });
    assert!(received == bytes, "{} of {length} bytes", received.len());
}

fn through_hub() -> Route {
    Route::Relay("hub".to_owned())
}

#[test]
fn a_member_without_an_address_dials_back_although_a_rendezvous_member_is_dead() {
    let (hub, dead, caller) =
        (Node::listening("hub", 0), Node::listening("hub2", 0), Node::listening("caller", 0));
    let shop = Node::dialling_out("shop");
    // The second rendezvous member has no configuration, so it never answers.
    [&hub, &caller, &shop]
        .iter()
        .for_each(|node| node.configure(&[&hub, &dead, &caller, &shop], Node::address));
    for node in [&hub, &caller] {
        let [near, far] = node.connect(&shop, &Route::Reversed);
        assert_eq!((near.direction, far.direction, far.token), (Direction::Dialled, Direction::Accepted, 7));
        assert_eq!(far.peer.to_string(), node.name);
        transfer(near, far, 100_000);
    }
    // More lanes than a peer has slots for.
    caller.request("shop", 20, &Route::Reversed);
    for _ in 0..20 {
        drop((caller.result().unwrap(), shop.result().unwrap()));
    }
}

#[test]
fn a_relay_joins_two_members_without_an_address_within_its_rate() {
    let (mut hub, one, other) =
        (Node::listening("hub", 0), Node::dialling_out("one"), Node::dialling_out("other"));

    hub.relay_bytes_per_s = 4_000_000;
    form(&[&hub, &one, &other]);
    let [near, far] = one.connect(&other, &through_hub());

    assert!(near.secrets.is_some() && far.secrets.is_some(), "both ends allow plaintext");
    let started = Instant::now();
    transfer(far, near, 2_200_000);
    assert!(started.elapsed() > Duration::from_millis(490), "{:?}", started.elapsed());

    // Only the relay knows that it has stopped.
    let [near, _far] = one.connect(&other, &through_hub());
    hub.relay_bytes_per_s = 0;
    hub.configure(&[&hub, &one, &other], Node::address);
    let mut stream = TcpStream::from(near.fd);
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    assert_eq!(stream.read(&mut [0]).unwrap(), 0);
    one.request("other", 1, &through_hub());
    let reason = one.result().unwrap_err().reason;
    assert!(reason.contains("through the relay `hub`: `hub` reports that it is not a relay"), "{reason}");
}

#[test]
fn a_relay_closes_the_connections_of_a_member_that_has_changed_its_path() {
    let hub = Node::listening("hub", UNLIMITED);
    let (caller, shop) = (Node::dialling_out("caller"), Node::dialling_out("shop"));
    form(&[&hub, &caller, &shop]);
    let [near, _far] = caller.connect(&shop, &through_hub());
    // Two other spellings of the hub's address make two new paths.
    let port = hub.connector.addresses()[0].port();
    let route = |zeros| Route::Direct { address: format!("127.0.0.1:{zeros}{port}"), uplink: None };
    let plan = PeerPlan { routes: ["0", "00"].map(route).into(), ..PeerPlan::default() };
    let plans = [(shop.shared.peer_id(&"hub".into()), plan)].into();
    shop.shared.paths.with(|table, now| table.configure(now, plans));
    let mut stream = TcpStream::from(near.fd);
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    assert_eq!(stream.read(&mut [0]).unwrap(), 0);
}

#[test]
fn a_relay_dials_a_target_that_has_an_address_and_reports_why_it_cannot() {
    let hub = Node::listening("hub", UNLIMITED);
    let caller = Node::listening("caller", 0);
    let target = Node::listening("target", 0);
    form(&[&hub, &caller, &target]);
    let [near, far] = caller.connect(&target, &through_hub());
    transfer(near, far, 8_000_000);
    drop(target);
    caller.request("target", 1, &through_hub());
    let reason = caller.result().unwrap_err().reason;
    assert!(reason.contains("`hub` reports") && reason.contains("Connection refused"), "{reason}");
}
