//! This build interoperates with a node of the release, as the receiver and as the sender of a transfer.
//!
//! `release/session.txt` is a transfer between two released nodes, recorded by a relay: one message per line in hex,
//! `>` from the sender and `<` from the receiver. Each test plays one side of it against a node of this build.
use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::sync::Once;
use std::time::Instant;

use dwcp_sys::identity::Identity;

use crate::node::{Node, TIMEOUT, read, sandboxed, write};
use crate::tls_peer::Lane;
use crate::{current_binaries, fixture, release_binaries};

#[test]
fn a_released_sender_can_send_to_this_build() {
    let session = session();
    sandboxed(|| {
        let identity = Identity::generate().unwrap();
        let _receiver = start_receiver(&current_binaries(), &identity);
        let replies = replay(&mut Lane::connect(&identity, "127.0.0.2:9000"), &session, FROM_SENDER);
        // Kind and negotiated version of the Welcome.
        assert_eq!(replies[0][6..9], first_from(&session, FROM_RECEIVER, HANDSHAKE)[6..9]);
        for (name, content) in files() {
            assert!(read(&format!("b/data/{name}")) == content, "{name}");
        }
    });
}

#[test]
fn this_build_can_send_to_a_released_receiver() {
    let session = session();
    sandboxed(|| {
        let identity = Identity::generate().unwrap();
        let listener = TcpListener::bind(RELAY).unwrap();
        let sender = start_sender(&current_binaries(), &identity);
        let mut lane = Lane::accept(&identity, &listener);
        let sent = replay(&mut lane, &session, FROM_RECEIVER);
        // Kind and oldest supported version of the Hello.
        assert_eq!(sent[0][6..9], first_from(&session, FROM_SENDER, HANDSHAKE)[6..9]);
        let open = sent.iter().find(|message| message[0] == JOB_OPEN).unwrap();
        assert_eq!(
            open,
            first_from(&session, FROM_SENDER, JOB_OPEN),
            "the release must be able to decode JobOpen"
        );
        assert_eq!(sender.json("transfers follow 1")["state"], "done");
    });
}

struct Message {
    direction: char,
    bytes: Vec<u8>,
}

/// Sends the messages of one direction, each after the node has sent what preceded it in the recording. Returns the node's
/// messages.
fn replay(lane: &mut Lane, session: &[Message], direction: char) -> Vec<Vec<u8>> {
    let (start, mut received, mut awaited) = (Instant::now(), Vec::<Vec<u8>>::new(), Vec::new());
    for message in session {
        let kind = message.bytes[0];
        if message.direction == direction {
            lane.send(&message.bytes);
            continue;
        }
        // How many acknowledgements are sent depends on timing.
        if kind == ACK {
            continue;
        }
        awaited.push(kind);
        let wanted = awaited.iter().filter(|&&awaited| awaited == kind).count();
        while received.iter().filter(|message| message[0] == kind).count() < wanted {
            assert!(start.elapsed() < TIMEOUT, "no message of kind {kind}; received {received:02x?}");
            received.extend(lane.poll());
        }
    }
    let unknown = received.iter().skip(1).find(|frame| frame[0] > LAST_RELEASED_KIND);
    assert_eq!(unknown, None, "the release does not know this frame");
    received
}

fn first_from(session: &[Message], direction: char, kind: u8) -> &Vec<u8> {
    &session.iter().find(|message| message.direction == direction && message.bytes[0] == kind).unwrap().bytes
}

fn session() -> Vec<Message> {
    static RECORDED: Once = Once::new();
    if let Some(binaries) = release_binaries() {
        RECORDED.call_once(|| sandboxed(|| record(&binaries)));
    }
    let parse = |line: &str| {
        let bytes = (2..line.len()).step_by(2).map(|at| u8::from_str_radix(&line[at..at + 2], 16).unwrap());
        Message { direction: line.chars().next().unwrap(), bytes: bytes.collect() }
    };
    fs::read_to_string(fixture("session.txt")).unwrap().lines().map(parse).collect()
}

fn record(binaries: &Path) {
    let identity = Identity::generate().unwrap();
    let listener = TcpListener::bind(RELAY).unwrap();
    let _nodes = (start_receiver(binaries, &identity), start_sender(binaries, &identity));
    let mut lanes = [Lane::accept(&identity, &listener), Lane::connect(&identity, "127.0.0.2:9000")];
    let mut text = String::new();
    for from in (0..2).cycle() {
        let Some(message) = lanes[from].poll() else { continue };
        lanes[1 - from].send(&message);
        if !KEEPALIVES.contains(&message[0]) {
            let hex: String = message.iter().map(|byte| format!("{byte:02x}")).collect();
            text += &format!("{} {hex}\n", [FROM_SENDER, FROM_RECEIVER][from]);
        }
        if message[0] == JOB_DONE {
            break;
        }
    }
    fs::write(fixture("session.txt"), text).unwrap();
}

fn start_receiver(binaries: &Path, peer: &Identity) -> Node {
    let node = Node::start('b', binaries);
    node.run(&format!("peers add a {}", peer.fingerprint()));
    node
}

/// Starts a node that sends [`files`] over a single lane to [`RELAY`].
fn start_sender(binaries: &Path, peer: &Identity) -> Node {
    let node = Node::start('a', binaries);
    node.run("config set transport.min_streams=1 transport.initial_streams=1 transport.max_streams=1");
    // Fixed compression keeps the recording small.
    node.run("config set compression.enable_adaptive=false");
    node.run(&format!("peers add b {RELAY} {}", peer.fingerprint()));
    files().iter().for_each(|(name, content)| write(name, content));
    node.run("send --detach tree b:data/");
    node
}

/// One file that travels in a pack, and one that travels as an object.
fn files() -> [(&'static str, Vec<u8>); 2] {
    [("tree/small", b"small".to_vec()), ("tree/large", b"0123456789".repeat(20_000))]
}

const RELAY: &str = "127.0.0.3:9000";
const FROM_SENDER: char = '>';
const FROM_RECEIVER: char = '<';
// The first byte of a message, as the release numbers them.
const HANDSHAKE: u8 = b'D';
const ACK: u8 = 3;
const JOB_OPEN: u8 = 4;
const JOB_DONE: u8 = 10;
const KEEPALIVES: [u8; 2] = [13, 14];
const LAST_RELEASED_KIND: u8 = 22;
