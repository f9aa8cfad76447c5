//! Documents sent one at a time get smaller once the receiver has their dictionary.
use std::fs;

use dwcp_abi::codec::Encoded;
use dwcp_abi::shm::{Algorithm, NodeCounter};
use dwcp_abi::wire::{
    BLOCK_HEADER_BYTES, BlockHeader, BlockReference, ContentId, DictionaryMessage, FrameKind,
    PACK_HEAD_BYTES, PackHead,
};
use dwcp_compression::Dictionary;
use dwcp_dataplane::connector::Payload;
use dwcp_dataplane::identity::Fingerprint;
use dwcp_testkit::address;
use tempfile::TempDir;

use crate::pair::data::assert_same;
use crate::pair::hostile_peer::{HostilePeer, frame};
use crate::pair::node::{CLEAR, Named, Node, Shape, whole};

/// One of many documents that differ in their numbers.
pub(crate) fn document(number: u32) -> String {
    let line = |at: u32| {
        let name = blake3::hash(&at.to_le_bytes()).to_hex();
        format!("\"{name}\": {},\n", number * 31 + at)
    };
    (0..20).map(line).collect()
}

/// A dictionary trained on those documents.
pub(crate) fn learned() -> Dictionary {
    let documents: Vec<String> = (0..400).map(document).collect();
    let samples: Vec<&[u8]> = documents.iter().map(String::as_bytes).collect();
    dwcp_compression::train(&samples, None).unwrap()
}

/// Restarts a node with a dictionary for a peer, as if it had sent such documents before.
fn begin_with(node: &mut Node, peer: &Named<'_>, dictionary: &Dictionary) {
    let (peer, id) = (Fingerprint(peer.fingerprint), u128::from_be_bytes(dictionary.id().0));
    let directory = node.root.join("state/dictionaries");
    node.kill();
    fs::create_dir_all(&directory).unwrap();
    fs::write(directory.join(format!("{peer}.json.{id:032x}")), dictionary.bytes()).unwrap();
    node.restart();
    (node.transport.codec, node.transport.codec_level) = (3, 3);
    node.transport.codec_adaptive = false;
    node.transport.dictionary_interval_s = 86_400;
}

#[test]
fn documents_get_short_once_the_receiver_has_their_dictionary() {
    let directory = TempDir::new().unwrap();
    let (address, shape) = (address(), Shape { encrypt: true, ..CLEAR });
    let mut sender = Node::start(&directory.path().join("a"), shape, "");
    let mut receiver = Node::start(&directory.path().join("b"), shape, &address);
    begin_with(&mut sender, &receiver.named("peer", ""), &learned());
    sender.know(&[receiver.named("peer", &address)]);
    receiver.know(&[sender.named("peer", "")]);
    let source = directory.path().join("source");
    fs::create_dir(&source).unwrap();
    let mut send = |job: u32| {
        let path = source.join(format!("{job}.json"));
        fs::write(&path, document(job)).unwrap();
        sender.send(job.into(), &[&path], "data/");
        let end = sender.end_of(job.into());
        end.assert_done();
        end.counts.bytes_wire
    };
    let first = send(1);
    let short = (2..200).find(|job| send(*job) < first / 2);
    assert!(short.is_some_and(|job| job > 2), "{short:?}: it is not given for one document");
    assert_same(&source, &receiver.export());
    sender.until("it is counted", |sender| {
        let stats = whole(|| sender.control().link.workers[0].region.stats());
        stats.algorithm(Algorithm::Zstd).blocks > 0 && stats.algorithm(Algorithm::Dictionary).blocks > 0
    });
    receiver.until("it is there", |receiver| {
        let stats = whole(|| receiver.control().link.node.stats());
        stats.value(NodeCounter::DictionaryBytes) > 0
    });
}

#[test]
fn a_pack_that_has_to_be_sent_again_goes_without_a_dictionary() {
    let directory = TempDir::new().unwrap();
    let (hostile_peer, dictionary) = (HostilePeer::new(), learned());
    let mut sender = Node::start(&directory.path().join("a"), CLEAR, "");
    begin_with(&mut sender, &hostile_peer.named(""), &dictionary);
    (sender.transport.initial_streams, sender.transport.max_streams) = (1, 1);
    let address = hostile_peer.address();
    hostile_peer.know(&sender, Payload::PlaintextIfBoth);
    sender.know(&[Named { name: "peer", ..hostile_peer.named(&address) }]);
    let source = directory.path().join("a.json");
    fs::write(&source, document(1)).unwrap();

    sender.send(1, &[&source], "data/");
    let mut line = hostile_peer.line();
    assert_eq!(named_by(&line.receive(FrameKind::Pack)), BlockReference::Nothing, "the peer has nothing yet");
    line.send_bytes(&frame(FrameKind::Dictionary, 0, 0, &dictionary_ack(dictionary.id())));
    line.send_bytes(&frame(FrameKind::Ping, 0, 0, &[0; 8]));
    line.receive(FrameKind::Pong);
    sender.send(2, &[&source], "data/");
    assert_eq!(named_by(&line.receive(FrameKind::Pack)), BlockReference::Dictionary);

    drop(line);
    let mut line = hostile_peer.line();
    for _ in 0..2 {
        assert_eq!(
            named_by(&line.receive(FrameKind::Pack)),
            BlockReference::Nothing,
            "it may have been the reason"
        );
    }
    sender.send(3, &[&source], "data/");
    assert_eq!(
        named_by(&line.receive(FrameKind::Pack)),
        BlockReference::Nothing,
        "the peer may have lost it"
    );
}

#[test]
fn reassigned_peer_name_does_not_inherit_dictionaries() {
    let directory = TempDir::new().unwrap();
    let (previous, next, dictionary) = (HostilePeer::new(), HostilePeer::new(), learned());
    let mut sender = Node::start(&directory.path().join("a"), CLEAR, &address());
    begin_with(&mut sender, &previous.named(""), &dictionary);
    (sender.transport.initial_streams, sender.transport.max_streams) = (1, 1);
    let source = directory.path().join("a.json");
    fs::write(&source, document(1)).unwrap();
    let first_pack = |sender: &mut Node, job, party: &HostilePeer| {
        party.know(sender, Payload::PlaintextIfBoth);
        let mut line = party.dial();
        line.send_bytes(&frame(FrameKind::Dictionary, 0, 0, &dictionary_ack(dictionary.id())));
        line.send_bytes(&frame(FrameKind::Ping, 0, 0, &[0; 8]));
        line.receive(FrameKind::Pong);
        sender.send(job, &[&source], "data/");
        (named_by(&line.receive(FrameKind::Pack)), line)
    };

    sender.know(&[Named { name: "peer", ..previous.named("") }]);
    let (named, mut line) = first_pack(&mut sender, 1, &previous);
    assert_eq!(named, BlockReference::Dictionary);
    sender.know(&[Named { name: "peer", ..next.named("") }]);
    line.assert_closed("the name is another party's now");
    let (named, _) = first_pack(&mut sender, 2, &next);
    assert_eq!(named, BlockReference::Nothing);
}

fn dictionary_ack(id: ContentId) -> Vec<u8> {
    let mut bytes = vec![0; 32];
    let length = DictionaryMessage { id, bytes: b"" }.encode(&mut bytes).unwrap();
    bytes.truncate(length);
    bytes
}

/// What the block in a pack frame references.
fn named_by(payload: &[u8]) -> BlockReference {
    let (head, block) = payload.split_at(PACK_HEAD_BYTES);
    if PackHead::decode(head).unwrap().plain_length == 0 {
        return BlockReference::Nothing;
    }
    BlockHeader::from_bytes(block.first_chunk::<BLOCK_HEADER_BYTES>().unwrap()).unwrap().names
}
