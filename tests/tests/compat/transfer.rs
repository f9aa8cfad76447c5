//! This build interoperates with a node of the release, as the receiver and as the sender of a transfer.
//!
//! The fixture is a transfer between two released nodes, recorded by a relay. Each test plays one side of it against a
//! node of this build.
use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::time::Instant;

use dwcp_abi::wire::FrameKind;
use dwcp_abi::wire::hello::OLDEST_PEER;
use dwcp_sys::identity::Identity;
use dwcp_testkit::TIMEOUT;

use crate::compat::current_binaries;
use crate::compat::node::{Node, RELAY, read, write};
use crate::compat::recording::{Recording, Side};
use crate::compat::releases::{Release, check_each_since};
use crate::compat::tls_peer::Lane;

pub(crate) const FIXTURE: &str = "session.txt";
/// The numbers of the frames that the release can decode.
const FRAME_KINDS: &str = "frame-kinds.txt";

#[test]
fn a_released_sender_can_send_to_this_build() {
    check_each_since(OLDEST_PEER, |release| {
        let identity = Identity::generate().unwrap();
        let _receiver = start_receiver(&current_binaries(), &identity);
        let mut lane = Lane::connect(&identity, RECEIVER).unwrap();
        let replies = replay(&mut lane, release, Side::Dialler);
        let recorded = Recording::load(release, FIXTURE).sent_by(Side::Acceptor);
        // Kind and negotiated version of the Welcome.
        assert_eq!(replies[0][6..9], recorded[0][6..9]);
        for (name, content) in files() {
            assert!(read(&format!("b/data/{name}")) == content, "{name}");
        }
    });
}

#[test]
fn this_build_can_send_to_a_released_receiver() {
    check_each_since(OLDEST_PEER, |release| {
        let identity = Identity::generate().unwrap();
        let listener = TcpListener::bind(RELAY).unwrap();
        let sender = start_sender(&current_binaries(), &identity);
        let mut lane = Lane::accept(&identity, &listener).unwrap();
        let sent = replay(&mut lane, release, Side::Acceptor);
        let recorded = Recording::load(release, FIXTURE).sent_by(Side::Dialler);
        // Kind and oldest supported version of the Hello.
        assert_eq!(sent[0][6..9], recorded[0][6..9]);
        let job_open =
            |messages: Vec<Vec<u8>>| messages.into_iter().find(|message| message[0] == JOB_OPEN).unwrap();
        assert_eq!(job_open(sent), job_open(recorded), "the release must be able to decode JobOpen");
        assert_eq!(sender.json("transfers follow 1")["state"], "done");
    });
}

/// Sends the messages of one side, each after the node has sent what preceded it in the recording. Returns the node's
/// messages.
fn replay(lane: &mut Lane, release: &Release, side: Side) -> Vec<Vec<u8>> {
    let start = Instant::now();
    let mut received = Vec::<Vec<u8>>::new();
    let mut awaited = Vec::new();
    let mut chunks = 0;
    for message in Recording::load(release, FIXTURE).messages {
        let kind = message.bytes[0];
        chunks += usize::from(kind == CHUNK);
        // A sender splits the file only if it has measured the RTT by then. The node may thus send fewer chunks than
        // the release did, so the later ones are neither awaited nor acknowledged.
        if side == Side::Acceptor && chunks > 1 && [CHUNK, ACK].contains(&kind) {
            continue;
        }
        if message.from == side {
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
    let known: Vec<u8> =
        release.read(FRAME_KINDS).split_whitespace().map(|kind| kind.parse().unwrap()).collect();
    let unknown = received.iter().skip(1).find(|frame| !known.contains(&frame[0]));
    assert_eq!(unknown, None, "the release does not know this frame");
    received
}

pub(crate) fn record(release: &Release, binaries: &Path) {
    let kinds: Vec<String> = FrameKind::ALL.iter().map(|kind| (*kind as u8).to_string()).collect();
    fs::write(release.fixture(FRAME_KINDS), kinds.join(" ") + "\n").unwrap();
    let identity = Identity::generate().unwrap();
    let listener = TcpListener::bind(RELAY).unwrap();
    let _nodes = (start_receiver(binaries, &identity), start_sender(binaries, &identity));
    let mut lanes =
        [Lane::accept(&identity, &listener).unwrap(), Lane::connect(&identity, RECEIVER).unwrap()];
    let mut recording = Recording::default();
    for from in (0..2).cycle() {
        let Some(message) = lanes[from].poll() else { continue };
        lanes[1 - from].send(&message);
        let kind = message[0];
        if !KEEPALIVES.contains(&kind) {
            recording.push([Side::Dialler, Side::Acceptor][from], message);
        }
        if kind == JOB_DONE {
            break;
        }
    }
    recording.save(release, FIXTURE);
}

fn start_receiver(binaries: &Path, peer: &Identity) -> Node {
    let node = Node::start('b', binaries);
    node.configure(&format!("peers add a {}", peer.fingerprint()));
    node
}

/// Starts a node that sends [`files`] over a single lane to [`RELAY`].
fn start_sender(binaries: &Path, peer: &Identity) -> Node {
    let node = Node::start('a', binaries);
    node.run("config set transport.min_streams=1 transport.initial_streams=1 transport.max_streams=1");
    // Fixed compression keeps the recording small.
    node.run("config set compression.enable_adaptive=false");
    // The recorded receiver was not asked for its baselines, so it sends no answer about them.
    node.run("config set compression.enable_delta_encoding=false");
    node.run(&format!("peers add b {RELAY} {}", peer.fingerprint()));
    files().iter().for_each(|(name, content)| write(name, content));
    node.run("send --detach tree b:data/");
    node
}

/// One file that travels in a pack, and one that travels as an object.
fn files() -> [(&'static str, Vec<u8>); 2] {
    [("tree/small", b"small".to_vec()), ("tree/large", b"0123456789".repeat(20_000))]
}

const RECEIVER: &str = "127.0.0.2:9000";
// The first byte of a message, as the releases number them.
const CHUNK: u8 = 1;
const ACK: u8 = 3;
const JOB_OPEN: u8 = 4;
const JOB_DONE: u8 = 10;
const KEEPALIVES: [u8; 2] = [13, 14];
