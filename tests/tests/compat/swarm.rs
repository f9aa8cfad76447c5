//! This build exchanges the manifest and the pieces of an order with a release, as the receiver and as the source.
//!
//! The fixture is the swarm lane of the running order in [`fleet_state`], recorded by a relay. Each test starts one of
//! the two members with this build, and plays the other one with its identity and its recorded frames.
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::TcpListener;
use std::path::Path;
use std::time::{Duration, Instant};

use dwcp_abi::wire::hello::OLDEST_PEER;
use dwcp_sys::identity::Identity;
use dwcp_testkit::{TIMEOUT, until};

use crate::compat::current_binaries;
use crate::compat::fleet_state::{self, running_files};
use crate::compat::node::{Node, RELAY, path, read};
use crate::compat::recording::{Recording, Side};
use crate::compat::releases::{Release, check_each_image_since};
use crate::compat::tls_peer::Lane;

pub(crate) const FIXTURE: &str = "swarm.txt";

#[test]
fn this_build_receives_an_order_from_a_released_source() {
    check_each_image_since(OLDEST_PEER, |release| {
        let recording = Recording::load(release, FIXTURE);
        let requests = recording.sent_by(Side::Dialler);
        let replies = recording.sent_by(Side::Acceptor);
        fleet_state::restore(release);
        let listener = TcpListener::bind(RELAY).unwrap();
        let _receiver = Node::start('b', &current_binaries());
        let accepted = until("the receiver joins", || accept(&listener, |_| Ok(replies[0].clone())).ok());
        assert_eq!(accepted.join[..JOIN_ORDER_END], requests[1][..JOIN_ORDER_END], "the key of the order");

        let mut link = Link::new(accepted.lane);
        link.lane.send(KEEPALIVE);
        let mut fresh_sent = 0;
        for frame in &replies[1..] {
            match frame[TAG..] {
                // The source sends an item only on request.
                [BEGIN, ITEM_SEGMENT, ..] => {
                    let request = [&[REQUEST, REQUEST_SEGMENT], &frame[TAG + 2..TAG + 6]].concat();
                    link.wait_for(&request, 1);
                }
                [BEGIN, ITEM_FRESH, ..] => {
                    fresh_sent += 1;
                    link.wait_for(&[REQUEST, REQUEST_FRESH], fresh_sent);
                }
                // The other notices answer requests whose number depends on timing, and the receiver needs none of them.
                [NOTICE, notice, ..] if notice != NOTICE_SEGMENTS => continue,
                _ => {}
            }
            link.lane.send(frame);
        }
        for (name, content) in running_files() {
            let name = format!("b/shared/{name}");
            until("the file arrives", || Path::new(&path(&name)).exists());
            assert!(read(&name) == content, "{name}");
        }
        link.assert_tags_are_in(&requests);
    });
}

#[test]
fn a_released_receiver_can_take_an_order_from_this_build() {
    check_each_image_since(OLDEST_PEER, |release| {
        let recording = Recording::load(release, FIXTURE);
        let requests = recording.sent_by(Side::Dialler);
        let replies = recording.sent_by(Side::Acceptor);
        fleet_state::restore(release);
        let _source = Node::start('a', &current_binaries());
        // The source closes the lane until it has resumed its part.
        let lane = until("the source accepts the link", || {
            let (mut lane, _) = connect(&requests[0]).ok()?;
            lane.send(&requests[1]);
            lane.receive().ok()?;
            Some(lane)
        });

        let mut link = Link::new(lane);
        let mut awaited = BTreeSet::new();
        // The handshake and the `Join` are done.
        for message in &recording.messages[3..] {
            match (message.from, &message.bytes[TAG..]) {
                (Side::Dialler, _) => link.lane.send(&message.bytes),
                // A request for a segment is valid only after the source has announced that segment.
                (Side::Acceptor, notice @ [NOTICE, NOTICE_SEGMENTS, ..]) => link.wait_for(notice, 1),
                // The next request may state that this item has arrived. Each item counts once, because the recording of
                // 0.6.0 has each segment twice for one request.
                (Side::Acceptor, [BEGIN, ..]) => {
                    awaited.insert(&message.bytes);
                    link.wait_until(&format!("{} items have begun", awaited.len()), |received| {
                        let begun = BTreeSet::from_iter(received.iter().filter(|frame| frame[TAG] == BEGIN));
                        begun.len() >= awaited.len()
                    });
                }
                (Side::Acceptor, _) => {}
            }
        }
        let recorded = items(&replies[1..]);
        link.wait_until("all items arrive", |received| items(received).keys().eq(recorded.keys()));
        let sent = items(&link.received);
        let [(_, incompressible), _] = running_files();
        for (item, bytes) in &recorded {
            // This build may choose another codec for a compressible piece. All other items have one encoding.
            let is_plain = bytes.windows(incompressible.len()).any(|window| window == incompressible);
            if item[0] == ITEM_SEGMENT || is_plain {
                assert!(sent[item] == *bytes, "item {item:?} differs");
            }
        }
        link.assert_tags_are_in(&replies);
    });
}

pub(crate) fn record(release: &Release, binaries: &Path) {
    fleet_state::restore(release);
    let listener = TcpListener::bind(RELAY).unwrap();
    let source = Node::start('a', binaries);
    // On loopback, the source would otherwise compress no piece.
    source.run("config set compression.enable_adaptive=false");
    let _receiver = Node::start('b', binaries);
    let (mut recording, mut lanes) = until("the receiver joins", || {
        let mut recording = Recording::default();
        let mut to_source = None;
        let accepted = accept(&listener, |hello| {
            let (lane, welcome) = connect(hello)?;
            to_source = Some(lane);
            recording.push(Side::Dialler, hello.to_vec());
            recording.push(Side::Acceptor, welcome.clone());
            Ok(welcome)
        });
        let Accepted { lane, join } = accepted.ok()?;
        let mut to_source = to_source?;
        to_source.send(&join);
        recording.push(Side::Dialler, join);
        Some((recording, [lane, to_source]))
    });
    for from in (0..2).cycle() {
        // The receiver closes the link when it has every piece.
        let Ok(polled) = lanes[from].try_poll() else { break };
        let Some(frame) = polled else { continue };
        if lanes[1 - from].try_send(&frame).is_ok() && frame != KEEPALIVE {
            recording.push([Side::Dialler, Side::Acceptor][from], frame);
        }
    }
    until("the order arrives over the recorded lane", || {
        running_files().iter().all(|(name, _)| Path::new(&path(&format!("b/shared/{name}"))).exists())
    });
    recording.save(release, FIXTURE);
}

struct Accepted {
    lane: Lane,
    join: Vec<u8>,
}

/// Accepts the receiver's next lane as the source. Fails if the lane is not for an order, such as that of a probe.
fn accept(
    listener: &TcpListener,
    welcome: impl FnOnce(&[u8]) -> io::Result<Vec<u8>>,
) -> io::Result<Accepted> {
    let mut lane = Lane::accept(&identity_of('a'), listener)?.with_swarm_frames();
    let hello = lane.receive()?;
    if hello[HELLO_SWARM_BYTE] & HELLO_SWARM_BIT == 0 {
        return Err(io::Error::other("the lane is for transfers"));
    }
    lane.try_send(&welcome(&hello)?)?;
    let join = lane.receive()?;
    if join[TAG + 1..JOIN_ORDER_END] == [0; 16] {
        return Err(io::Error::other("the lane is for a probe"));
    }
    Ok(Accepted { lane, join })
}

/// Dials the source as the receiver, and returns the lane and the source's answer to `hello`.
fn connect(hello: &[u8]) -> io::Result<(Lane, Vec<u8>)> {
    let mut lane = Lane::connect(&identity_of('b'), "127.0.0.1:9000")?.with_swarm_frames();
    lane.try_send(hello)?;
    let welcome = lane.receive()?;
    Ok((lane, welcome))
}

pub(crate) fn identity_of(name: char) -> Identity {
    Identity::load_or_create(Path::new(&path(&format!("{name}/state")))).unwrap()
}

/// An established lane, and the frames that the node has sent on it.
struct Link {
    lane: Lane,
    received: Vec<Vec<u8>>,
}

impl Link {
    fn new(lane: Lane) -> Self {
        Self { lane, received: Vec::new() }
    }

    /// Waits until the node has sent `count` frames whose tag and fields start with `prefix`.
    fn wait_for(&mut self, prefix: &[u8], count: usize) {
        self.wait_until(&format!("{count} frames start with {prefix:?}"), |received| {
            received.iter().filter(|frame| frame[TAG..].starts_with(prefix)).count() >= count
        });
    }

    fn wait_until(&mut self, what: &str, holds: impl Fn(&[Vec<u8>]) -> bool) {
        let start = Instant::now();
        let mut keepalive_at = start;
        while !holds(&self.received) {
            assert!(start.elapsed() < TIMEOUT, "timed out: {what}; received {:02x?}", self.received);
            if keepalive_at.elapsed() >= KEEPALIVE_INTERVAL {
                keepalive_at = Instant::now();
                self.lane.send(KEEPALIVE);
            }
            self.received.extend(self.lane.poll().filter(|frame| frame != KEEPALIVE));
        }
    }

    /// The release closes a link on which it receives an unknown frame.
    fn assert_tags_are_in(&self, recorded: &[Vec<u8>]) {
        let is_known = |frame: &Vec<u8>| recorded[1..].iter().any(|known| known[TAG] == frame[TAG]);
        let unknown = self.received.iter().find(|frame| !is_known(frame));
        assert_eq!(unknown, None, "the release did not use this frame");
    }
}

/// The complete items in a source's frames, by their kind and number.
fn items(frames: &[Vec<u8>]) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let mut items = BTreeMap::new();
    let mut begin: &[u8] = &[];
    let mut bytes = Vec::new();
    for frame in frames {
        match &frame[TAG..] {
            [BEGIN, fields @ ..] => begin = fields,
            // The data follows its 16-bit length.
            [DATA, _, _, data @ ..] => bytes.extend(data),
            _ => continue,
        }
        let (item, length) = begin.split_at(5);
        if length == (bytes.len() as u32).to_le_bytes() {
            items.insert(item.to_vec(), std::mem::take(&mut bytes));
        }
    }
    items
}

// The positions and values below are those of the release. They must not follow `dwcp-abi`.
const HELLO_SWARM_BYTE: usize = 12;
const HELLO_SWARM_BIT: u8 = 1 << 4;
/// The position of a frame's tag, which follows the 32-bit length.
const TAG: usize = 4;
const JOIN_ORDER_END: usize = TAG + 1 + 16;
const KEEPALIVE: &[u8] = &[1, 0, 0, 0, 2];
const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(500);
const REQUEST: u8 = 3;
const REQUEST_SEGMENT: u8 = 2;
const REQUEST_FRESH: u8 = 4;
const NOTICE: u8 = 4;
const NOTICE_SEGMENTS: u8 = 1;
const BEGIN: u8 = 5;
const DATA: u8 = 6;
const ITEM_SEGMENT: u8 = 1;
const ITEM_FRESH: u8 = 3;
