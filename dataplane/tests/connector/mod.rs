//! The connector over loopback: two nodes, unauthenticated clients, and connection failures.
mod support;

use std::io::{Read as _, Write as _};
use std::net::{Ipv6Addr, Shutdown, SocketAddr, TcpStream};
use std::time::Duration;

use dwcp_abi::wire::hello::VersionRange;
use dwcp_dataplane::connector::{
    ConnectorConfig, ConnectorLimits, DialFailure, Direction, LaneReady, Payload, PeerConfig,
};
use dwcp_dataplane::identity::Identity;
use dwcp_dataplane::tls_record::{Opened, Opener, Sealer, sealed_length};
use support::{Event, Node, Seen, TIMEOUT, deaf_address, peer_config};

/// Sends frames in both directions, through the record layer or in plaintext.
fn exchange(dialled: LaneReady, accepted: LaneReady) {
    assert_eq!(dialled.secrets.is_some(), accepted.secrets.is_some());
    let mut near = Carrier::new(dialled);
    let mut far = Carrier::new(accepted);
    for length in [1, 70_000] {
        let frame: Vec<u8> = (0..length).map(|at| at as u8).collect();
        near.send(&frame);
        assert_eq!(far.receive(frame.len()), frame);
        far.send(&frame);
        assert_eq!(near.receive(frame.len()), frame);
    }
}

struct Carrier {
    stream: TcpStream,
    keys: Option<(Sealer, Opener)>,
}

impl Carrier {
    fn new(lane: LaneReady) -> Self {
        let keys = lane.secrets.map(|secrets| {
            (Sealer::new(&secrets.send).expect("key"), Opener::new(&secrets.receive).expect("key"))
        });
        let stream = TcpStream::from(lane.fd);
        stream.set_read_timeout(Some(TIMEOUT)).expect("socket");
        Self { stream, keys }
    }

    fn send(&mut self, plain: &[u8]) {
        let Some((sealer, _)) = &mut self.keys else {
            return self.stream.write_all(plain).expect("sent");
        };
        let mut sealed = vec![0; sealed_length(plain.len())];
        sealer.seal(plain, &mut sealed).expect("sealed");
        self.stream.write_all(&sealed).expect("sent");
    }

    fn receive(&mut self, length: usize) -> Vec<u8> {
        let Some((_, opener)) = &mut self.keys else {
            let mut plain = vec![0; length];
            self.stream.read_exact(&mut plain).expect("received");
            return plain;
        };
        let mut plain = Vec::new();
        while plain.len() < length {
            let mut record = vec![0; 5];
            self.stream.read_exact(&mut record).expect("header");
            let header = record.first_chunk().expect("five bytes");
            record.resize(Opener::record_length(header).expect("record"), 0);
            self.stream.read_exact(&mut record[5..]).expect("body");
            let mut out = vec![0; Opener::output_length(record.len())];
            match opener.open(&mut record, &mut out).expect("authentic") {
                Opened::Data(count) => plain.extend_from_slice(&out[..count]),
                Opened::CloseNotify => panic!("closed"),
            }
        }
        plain
    }
}

#[test]
fn two_nodes_get_lanes_that_carry_bytes() {
    for (near_payload, far_payload, encrypted) in [
        (Payload::Encrypted, Payload::Encrypted, true),
        (Payload::PlaintextIfBoth, Payload::Encrypted, true),
        (Payload::Encrypted, Payload::PlaintextIfBoth, true),
        (Payload::PlaintextIfBoth, Payload::PlaintextIfBoth, false),
    ] {
        let (near, far) = (Node::open(), Node::open());
        near.knows("far", &far, near_payload);
        far.knows("near", &near, far_payload);
        near.dial("far", 3, 77);
        for _ in 0..3 {
            let (dialled, accepted) = (near.lane(), far.lane());
            assert_eq!(dialled.secrets.is_some(), encrypted, "{near_payload:?} {far_payload:?}");
            assert_eq!((dialled.direction, accepted.direction), (Direction::Dialled, Direction::Accepted));
            assert_eq!((dialled.peer.to_string(), accepted.peer.to_string()), ("far".into(), "near".into()));
            assert_eq!((dialled.instance, accepted.instance), (far.instance, near.instance));
            assert_eq!((dialled.token, accepted.token, dialled.version), (77, 77, 1));
            assert_eq!(dialled.chunk_length_max, 1 << 20);
            assert_eq!(dialled.remote, far.address());
        }
        assert_eq!(
            (near.connector.counters().stats().succeeded, far.connector.counters().stats().succeeded),
            (3, 3)
        );
    }
}

#[test]
fn bytes_cross_a_fresh_lane_both_ways() {
    for payload in [Payload::Encrypted, Payload::PlaintextIfBoth] {
        let (near, far) = (Node::open(), Node::open());
        near.knows("far", &far, payload);
        far.knows("near", &near, payload);
        near.dial("far", 1, 0);
        exchange(near.lane(), far.lane());
    }
}

/// The worker gets the first byte after the handshake, however early it was sent.
#[test]
fn an_early_frame_is_not_swallowed() {
    let (near, far) = (Node::open(), Node::open());
    near.knows("far", &far, Payload::PlaintextIfBoth);
    far.knows("near", &near, Payload::PlaintextIfBoth);
    near.dial("far", 1, 0);
    let mut dialled = Carrier::new(near.lane());
    dialled.send(b"frame sent at once");
    dialled.stream.shutdown(Shutdown::Write).expect("shutdown");
    let mut accepted = Carrier::new(far.lane());
    let mut all = Vec::new();
    accepted.stream.read_to_end(&mut all).expect("received");
    assert_eq!(all, b"frame sent at once");
}

#[test]
fn a_name_is_resolved_and_each_address_tried() {
    let (near, far) = (Node::open(), Node::open());
    far.knows("near", &near, Payload::Encrypted);
    let address = format!("localhost:{}", far.address().port());
    near.set_config(peer_config(&[("far", far.fingerprint(), &address)]));
    near.dial("far", 2, 0);
    assert_eq!((near.lane().remote, near.lane().remote), (far.address(), far.address()));
}

/// The host name's first address silently drops connections.
#[test]
fn unresponsive_address_does_not_block_the_next_one() {
    let (near, far) = (Node::open(), Node::open());
    far.knows("near", &near, Payload::Encrypted);
    let port = far.address().port();
    let _full = support::full_listener(SocketAddr::from((Ipv6Addr::LOCALHOST, port)));
    let peer_config = peer_config(&[("far", far.fingerprint(), &format!("localhost:{port}"))]);
    near.set_config(PeerConfig { connect_timeout: 10 * TIMEOUT, ..peer_config });
    near.dial("far", 2, 0);
    assert_eq!((near.lane().remote, near.lane().remote), (far.address(), far.address()));
}

#[test]
fn unknown_dialler_is_refused_with_a_reason() {
    let (near, far) = (Node::open(), Node::open());
    near.knows("far", &far, Payload::Encrypted);
    far.set_config(peer_config(&[]));
    near.dial("far", 1, 5);
    let failed = near.failure();
    assert_eq!((failed.failure, failed.token, failed.lanes), (DialFailure::NotAccepted, 5, 1));
    assert!(failed.reason.contains(&near.fingerprint().to_string()), "{}", failed.reason);
    assert!(failed.reason.contains(&far.address().to_string()), "{}", failed.reason);
    far.until(|seen: Seen| seen.stats.refused == 1);
    assert_eq!(far.lanes_so_far(), 0);
}

#[test]
fn another_identity_at_the_address_is_refused() {
    let (near, far) = (Node::open(), Node::open());
    let expected = Identity::generate().expect("identity").fingerprint();
    far.knows("near", &near, Payload::Encrypted);
    near.set_config(peer_config(&[("far", expected, &far.address().to_string())]));
    near.dial("far", 1, 0);
    let failed = near.failure();
    assert_eq!(failed.failure, DialFailure::WrongIdentity);
    for part in [expected.to_string(), far.fingerprint().to_string(), "`far`".to_owned()] {
        assert!(failed.reason.contains(&part), "{}", failed.reason);
    }
    far.until(|seen: Seen| seen.stats.failed + seen.stats.refused == 1);
    assert_eq!(far.lanes_so_far(), 0);
}

#[test]
fn without_a_common_version_both_ranges_are_named() {
    let near = Node::open_with(|config| config.versions = VersionRange { min: 3, max: 4 });
    let far = Node::open();
    near.knows("far", &far, Payload::Encrypted);
    far.knows("near", &near, Payload::Encrypted);
    near.dial("far", 1, 0);
    let failed = near.failure();
    assert_eq!(failed.failure, DialFailure::Version);
    assert!(failed.reason.contains("1..1") && failed.reason.contains("3..4"), "{}", failed.reason);
    far.until(|seen: Seen| seen.stats.refused == 1);
}

#[test]
fn queued_dials_fail_with_an_unreachable_peer() {
    let near = Node::open_with(|config| config.limits.dialling_per_path_max = 1);
    let peer = Identity::generate().expect("identity").fingerprint();
    let (vacant, _bound) = deaf_address();
    near.set_config(peer_config(&[("far", peer, &vacant.to_string()), ("silent", peer, "")]));
    near.dial("far", 9, 1);
    let (one, other) = (near.failure(), near.failure());
    assert_eq!((one.failure, other.failure), (DialFailure::Unreachable, DialFailure::Unreachable));
    assert_eq!(one.lanes + other.lanes, 9);
    assert!(one.reason.contains(&vacant.to_string()), "{}", one.reason);
    near.dial("silent", 1, 1);
    near.dial("nobody", 1, 1);
    assert_eq!((near.failure().failure, near.failure().failure), (DialFailure::NoPeer, DialFailure::NoPeer));
}

#[test]
fn a_name_without_address_is_reported() {
    let near = Node::open();
    let peer = Identity::generate().expect("identity").fingerprint();
    near.set_config(peer_config(&[("far", peer, "no-port-here")]));
    near.dial("far", 4, 1);
    let failed = near.failure();
    assert_eq!((failed.failure, failed.lanes), (DialFailure::Unresolved, 4));
    assert!(failed.reason.contains("no-port-here"), "{}", failed.reason);
}

#[test]
fn running_and_queued_dials_move_to_a_new_address_without_a_failure() {
    let near = Node::open_with(|config| config.limits.dialling_per_path_max = 1);
    let far = Node::open();
    far.knows("near", &near, Payload::Encrypted);
    let _old_dial = dial_silent_address(&near, &far);
    near.knows("far", &far, Payload::Encrypted);
    for _ in 0..3 {
        let lane = near.lane();
        assert_eq!((lane.token, lane.remote), (7, far.address()));
        assert_eq!(far.lane().token, 7);
    }
    let stats = near.connector.counters().stats();
    assert_eq!((stats.failed, stats.timed_out), (0, 0));
}

#[test]
fn removing_a_peer_ends_its_running_and_queued_dials() {
    let near = Node::open_with(|config| config.limits.dialling_per_path_max = 1);
    let mut old_dial = dial_silent_address(&near, &Node::open());
    near.set_config(peer_config(&[]));
    for lanes in [1, 2] {
        let failed = near.failure();
        assert_eq!((failed.failure, failed.lanes), (DialFailure::NoPeer, lanes));
    }
    old_dial.read_to_end(&mut Vec::new()).expect("the dial is closed");
}

/// Requests three lanes to `far` at an address that never answers, and returns the first connection that arrives there.
fn dial_silent_address(near: &Node, far: &Node) -> TcpStream {
    let (address, listener) = support::silent_listener();
    let peer_config = peer_config(&[("far", far.fingerprint(), &address.to_string())]);
    near.set_config(PeerConfig { connect_timeout: 10 * TIMEOUT, ..peer_config });
    near.dial("far", 3, 7);
    let (stream, _) = listener.accept().expect("a dial");
    stream.set_read_timeout(Some(TIMEOUT)).expect("timeout");
    stream
}

#[test]
fn a_peer_that_never_answers_costs_no_more_than_the_timeout() {
    let near = Node::open();
    let peer = Identity::generate().expect("identity").fingerprint();
    let (address, _listener) = support::silent_listener();
    let peer_config = peer_config(&[("far", peer, &address.to_string())]);
    near.set_config(PeerConfig { connect_timeout: Duration::from_millis(150), ..peer_config });
    near.dial("far", 1, 1);
    let failed = near.failure();
    assert_eq!(failed.failure, DialFailure::TimedOut);
    assert!(failed.reason.contains("connect_timeout"), "{}", failed.reason);
    assert_eq!(near.connector.counters().stats().timed_out, 1);
}

#[test]
fn non_tls_clients_are_disconnected() {
    let far = Node::open();
    far.set_config(peer_config(&[]));
    let mut oversized = vec![22, 3, 1, 0xff, 0xff];
    oversized.resize(2000, 0);
    let mut hello_of_garbage = vec![22, 3, 1, 1, 0];
    hello_of_garbage.resize(5 + 256, 0x5a);
    let garbage: [&[u8]; 5] =
        [b"GET / HTTP/1.1\r\n\r\n", &[0; 100], &oversized, &hello_of_garbage, &[23, 3, 3, 0, 1, 0]];
    for (count, bytes) in garbage.iter().enumerate() {
        let mut stream = far.connect();
        stream.write_all(bytes).expect("sent");
        let mut answer = Vec::new();
        // Expect at most an alert, and then EOF or a reset.
        let _ = stream.read_to_end(&mut answer);
        assert!(answer.len() <= 7, "{answer:02x?}");
        far.until(|seen: Seen| seen.stats.failed == count as u64 + 1);
    }
    far.until(|seen: Seen| seen.stats.half_open == 0);
    assert_eq!(far.lanes_so_far(), 0);
}

#[test]
fn silent_and_slow_clients_time_out() {
    let far = Node::open();
    far.set_config(PeerConfig { connect_timeout: Duration::from_millis(200), ..peer_config(&[]) });
    let mut silent = far.connect();
    let mut slow = far.connect();
    // Send one byte per read timeout, so that data keeps arriving but no record completes.
    slow.set_read_timeout(Some(Duration::from_millis(20))).expect("socket");
    for byte in [22, 3, 1, 2, 0].into_iter().chain(std::iter::repeat(1)) {
        if slow.write_all(&[byte]).is_err() || slow.read(&mut [0; 16]).is_ok() {
            break;
        }
    }
    assert_eq!(silent.read(&mut [0; 16]).unwrap_or(0), 0, "closed without a word");
    far.until(|seen: Seen| seen.stats.timed_out == 2 && seen.stats.half_open == 0);
}

#[test]
fn handshakes_cut_short_at_any_byte_leave_nothing_behind() {
    let far = Node::open();
    let near = Node::open();
    far.knows("near", &near, Payload::Encrypted);
    let hello = support::client_hello(b"dwcp/1");
    for (before, end) in (0..hello.len()).step_by(23).enumerate() {
        let mut stream = far.connect();
        stream.write_all(&hello[..end]).expect("sent");
        stream.shutdown(Shutdown::Write).expect("shutdown");
        let mut answer = Vec::new();
        let _ = stream.read_to_end(&mut answer);
        far.until(|seen: Seen| seen.stats.failed == before as u64 + 1);
    }
    far.until(|seen: Seen| seen.stats.half_open == 0);
    assert_eq!(far.lanes_so_far(), 0);
}

#[test]
fn another_application_is_refused() {
    for alpn in [&b"h2"[..], b"dwcp/2", b""] {
        let far = Node::open();
        far.set_config(peer_config(&[]));
        let mut stream = far.connect();
        stream.write_all(&support::client_hello(alpn)).expect("sent");
        if alpn.is_empty() {
            // TLS allows a missing ALPN. The DWCP handshake would be refused, but this client never authenticates.
            stream.shutdown(Shutdown::Write).expect("shutdown");
        }
        let mut answer = Vec::new();
        let _ = stream.read_to_end(&mut answer);
        far.until(|seen: Seen| seen.stats.failed == 1);
    }
}

#[test]
fn half_open_connections_are_bounded() {
    let limits =
        ConnectorLimits { accepting_max: 4, accepting_per_source_max: 3, ..ConnectorLimits::default() };
    let far = Node::open_with(|config: &mut ConnectorConfig| config.limits = limits);
    far.set_config(peer_config(&[]));
    let mut streams: Vec<_> = (0..8).map(|_| far.connect()).collect();
    far.until(|seen: Seen| seen.stats.over_limit == 5 && seen.stats.half_open == 3);
    // Connect from other addresses in 127.0.0.0/8. One more is accepted, and the rest wait in the backlog.
    let mut others: Vec<_> = (2..=4_u8).map(|last| far.connect_from([127, 0, 0, last].into())).collect();
    far.until(|seen: Seen| seen.stats.half_open == 4);
    drop((streams.drain(..), others.drain(..1)));
    far.until(|seen: Seen| seen.stats.half_open == 2 && seen.stats.over_limit == 5);
}

#[test]
fn dialling_more_lanes_than_slots_succeeds() {
    let (near, far) = (Node::open(), Node::open());
    near.knows("far", &far, Payload::Encrypted);
    far.knows("near", &near, Payload::Encrypted);
    near.dial("far", 100, 1);
    for _ in 0..100 {
        assert_eq!(near.lane().direction, Direction::Dialled);
        assert_eq!(far.lane().direction, Direction::Accepted);
    }
    assert_eq!(far.connector.counters().stats().over_limit, 0);
}

#[test]
fn removed_peer_gets_no_lane() {
    let (near, far) = (Node::open(), Node::open());
    near.knows("far", &far, Payload::Encrypted);
    far.knows("near", &near, Payload::Encrypted);
    near.dial("far", 1, 1);
    drop((near.lane(), far.lane()));
    far.set_config(peer_config(&[]));
    near.dial("far", 1, 2);
    assert_eq!(near.failure().failure, DialFailure::NotAccepted);
}

#[test]
fn closing_fails_all_pending_dials() {
    let near = Node::open();
    let peer = Identity::generate().expect("identity").fingerprint();
    let (address, listener) = support::silent_listener();
    near.set_config(peer_config(&[("far", peer, &address.to_string())]));
    near.dial("far", 20, 1);
    let _connection = listener.accept().expect("a dial");
    let events = near.close();
    let mut lanes = 0;
    while let Ok(event) = events.try_recv() {
        match event {
            Event::Failed(failed) => {
                assert_eq!(failed.failure, DialFailure::Busy);
                lanes += failed.lanes;
            }
            Event::Lane(lane) => panic!("{lane:?}"),
        }
    }
    assert_eq!(lanes, 20);
}

#[test]
fn an_address_in_use_is_named() {
    let far = Node::open();
    let config = ConnectorConfig::new(vec![far.address()], 1, 1);
    let identity = Identity::generate().expect("identity");
    let sink = Box::new(support::Forward(crossbeam_channel::unbounded().0));
    let failed = dwcp_dataplane::connector::Connector::open(config, &identity, sink).expect_err("in use");
    assert!(failed.to_string().contains(&format!("{} is taken", far.address())), "{failed}");
    let elsewhere = ConnectorConfig::new(vec![SocketAddr::from(([192, 0, 2, 1], 9000))], 1, 1);
    let sink = Box::new(support::Forward(crossbeam_channel::unbounded().0));
    let failed =
        dwcp_dataplane::connector::Connector::open(elsewhere, &identity, sink).expect_err("no address here");
    assert!(failed.to_string().contains("192.0.2.1:9000 is not an address of this host"), "{failed}");
}
