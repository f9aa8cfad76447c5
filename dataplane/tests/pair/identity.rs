//! Peers that have the wrong identity or are unreachable. The job's error names the peer and the fix.
use std::net::TcpListener;

use dwcp_abi::ipc::Outcome;
use dwcp_abi::shm::NodeCounter;
use dwcp_testkit::address;

use crate::pair::events::{End, ObservedEvent};
use crate::pair::node::{CLEAR, Named, Node, Shape, pair, whole};

/// Runs a job to `peer` at the address `dial`. `plans` configures the receiver and returns the fingerprint that the
/// sender expects.
fn end_of_job(listen: &str, dial: &str, plans: impl FnOnce(&mut Node, &Node) -> [u8; 32]) -> End {
    let directory = tempfile::TempDir::new().unwrap();
    let mut sender = Node::start(&directory.path().join("a"), CLEAR, "");
    let mut receiver = Node::start(&directory.path().join("b"), CLEAR, listen);
    let fingerprint = plans(&mut receiver, &sender);
    let peer = Named { name: "peer", fingerprint, address: dial };
    sender.know(&[peer]);
    let source = directory.path().join("file");
    std::fs::write(&source, b"never to arrive").unwrap();
    sender.send(1, &[&source], "data/");
    sender.until("a connection has come to nothing", |sender| {
        let stats = whole(|| sender.control().link.node.stats());
        stats.value(NodeCounter::HandshakesFailed) + stats.value(NodeCounter::HandshakesRefused) > 0
    });
    // Shorten the timeout only after the cause of the failure is known.
    sender.transport.connect_timeout_ms = 1000;
    sender.know(&[peer]);
    let end = sender.end_of(1);
    assert!(crate::pair::data::files(&receiver.export()).is_empty());
    end
}

#[test]
fn another_node_at_the_address_is_not_taken_for_the_peer() {
    let listen = address();
    let end = end_of_job(&listen, &listen, |receiver, sender| {
        receiver.know(&[sender.named("peer", "")]);
        [7; 32]
    });
    end.assert_outcome(Outcome::Interrupted, &["`peer`", "identity"]);
}

#[test]
fn unknown_node_gets_the_command_that_adds_it() {
    let listen = address();
    let end = end_of_job(&listen, &listen, |receiver, _| {
        receiver.know(&[]);
        receiver.attached().fingerprint
    });
    end.assert_outcome(Outcome::Interrupted, &["does not know this node", "peers add NAME ADDRESS sha256:"]);
}

#[test]
fn a_peer_that_does_not_answer_is_named_with_its_address() {
    let nobody = address();
    let end = end_of_job(&address(), &nobody, |receiver, _| receiver.attached().fingerprint);
    end.assert_outcome(Outcome::Interrupted, &["`peer`", &nobody]);
}

#[test]
fn unresponsive_listener_is_reported_before_the_dial_times_out() {
    let directory = tempfile::TempDir::new().unwrap();
    let mut sender = Node::start(directory.path(), CLEAR, "");
    // The kernel completes connections that are never accepted, as when the supervisor holds a dead dataplane's
    // listener.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    sender.know(&[Named { name: "peer", fingerprint: [7; 32], address: &address }]);
    sender.send(1, &[directory.path()], "data/");
    let is_why = |text: &str| text.starts_with(&address) && text.contains("does not respond");
    sender.receive(
        "why there is no lane",
        |observed| matches!(observed, ObservedEvent::Lane(text) if is_why(text)),
    );
}

#[test]
fn nothing_goes_to_the_old_identity_after_a_reload() {
    let shape = Shape { workers: 2, ..CLEAR };
    let (directory, mut sender, previous) = pair(shape);
    let listen = address();
    let mut peer = Node::start(&directory.path().join("c"), shape, &listen);
    peer.know(&[sender.named("peer", "")]);
    let source = directory.path().join("file");
    std::fs::write(&source, vec![7; 3_000_000]).unwrap();
    sender.send(1, &[&source], "data/first");
    sender.end_of(1).assert_done();
    sender.know(&[peer.named("peer", &listen)]);
    sender.send(2, &[&source], "data/second");
    sender.receive(
        "why the lanes went",
        |observed| matches!(observed, ObservedEvent::Lane(text) if text.contains("identity has changed")),
    );
    sender.end_of(2).assert_done();
    let exists = |node: &Node| ["first", "second"].map(|name| node.export().join(name).exists());
    assert_eq!((exists(&previous), exists(&peer)), ([true, false], [false, true]));
}

#[test]
fn unconfigured_peer_is_reported_with_the_fix() {
    let directory = tempfile::TempDir::new().unwrap();
    let mut sender = Node::start(directory.path(), CLEAR, "");
    sender.know(&[]);
    sender.send(1, &[directory.path()], "data/");
    sender.end_of(1).assert_outcome(Outcome::Interrupted, &["not configured", "peers"]);
}
