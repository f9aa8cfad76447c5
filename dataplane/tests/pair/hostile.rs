//! A peer that violates the protocol. Its lane is closed and counted, the node survives, and other peers are
//! unaffected.
use std::fs;
use std::os::unix::fs::symlink;

use dwcp_abi::codec::Encoded;
use dwcp_abi::ipc::Outcome;
use dwcp_abi::shm::WorkerCounter as Counter;
use dwcp_abi::wire::{
    BLOCK_HEADER_BYTES, BlockHeader, CHUNK_BYTES, ChunkHead, Codec, ContentId, DictionaryMessage,
    EARLY_PACKS_MAX, EntryHeader, EntryKind, FrameKind, JobEnd, JobOpen, ObjectDone, ObjectOpened,
    PACK_HEAD_BYTES, PackHead, PackWriter, TreeOptions, checksum,
};
use dwcp_compression::{Choice, Encoder, Limits, PreparedDictionary};
use dwcp_dataplane::connector::Payload;
use dwcp_testkit::address;
use dwcp_testkit::data::random_bytes;
use tempfile::TempDir;

use crate::pair::data::{assert_same, files, tree};
use crate::pair::dictionaries::{document, learned};
use crate::pair::events::ObservedEvent;
use crate::pair::hostile_peer::{HostilePeer, Line, answer, frame, header};
use crate::pair::node::{CLEAR, Named, Node, Shape};

/// A malicious peer, its victim and an honest node.
struct Fixture {
    directory: TempDir,
    victim: Node,
    honest: Node,
    hostile_peer: HostilePeer,
}

impl Fixture {
    fn new(shape: Shape) -> Self {
        Self::with_timeout(shape, 10_000)
    }

    /// Sets how long the victim waits for the rest of a frame.
    fn with_timeout(shape: Shape, read_timeout_ms: u32) -> Self {
        let directory = TempDir::new().unwrap();
        let listen = address();
        let mut honest = Node::start(&directory.path().join("a"), shape, "");
        let mut victim = Node::start(&directory.path().join("b"), shape, &listen);
        let hostile_peer = HostilePeer::new();
        victim.transport.read_timeout_ms = read_timeout_ms;
        honest.know(&[victim.named("peer", &listen)]);
        victim.know(&[honest.named("peer", ""), hostile_peer.named("")]);
        let payload = if shape.encrypt { Payload::Encrypted } else { Payload::PlaintextIfBoth };
        hostile_peer.know(&victim, payload);
        Self { directory, victim, honest, hostile_peer }
    }

    /// Sends data on a new lane, and asserts that the lane is closed and the counter rises.
    #[track_caller]
    fn offend(&mut self, counter: Counter, what: &str, send_bytes: impl FnOnce(&mut Line)) {
        let before = self.victim.counter(counter);
        let mut line = self.hostile_peer.dial();
        send_bytes(&mut line);
        line.assert_closed(what);
        self.victim.until(what, |victim| victim.counter(counter) > before);
    }

    #[track_caller]
    fn assert_unharmed(mut self) {
        let source = self.directory.path().join("source");
        tree(&source, &[10, 200_000, 2_000_000, 2_000_001]);
        self.honest.send(1, &[&source], "data/honest/");
        self.honest.end_of(1).assert_done();
        assert_same(&source, &self.victim.export().join("honest/source"));
        self.victim.assert_alive();
    }
}

#[test]
fn frames_that_break_the_rules_cost_their_lane() {
    let mut fixture = Fixture::new(CLEAR);
    let rules = Counter::ProtocolErrors;
    fixture.offend(rules, "garbage", |line| line.send_bytes(&random_bytes(64, 7)));
    fixture.offend(rules, "an unknown kind", |line| {
        let mut bytes = header(FrameKind::Ping, 0, 0, b"");
        bytes[0] = 99;
        let crc = checksum(&bytes[..28]).to_le_bytes();
        bytes[28..].copy_from_slice(&crc);
        line.send_bytes(&bytes);
    });
    for (kind, length) in [
        (FrameKind::JobOpen, 16 * 1024 + 1),
        (FrameKind::Chunk, u32::MAX),
        (FrameKind::Chunk, CHUNK_BYTES + 33),
        (FrameKind::Pack, CHUNK_BYTES + 17),
    ] {
        fixture.offend(rules, "an oversized frame", |line| {
            let mut bytes = header(kind, 1, 0, b"");
            bytes[4..8].copy_from_slice(&length.to_le_bytes());
            let crc = checksum(&bytes[..28]).to_le_bytes();
            bytes[28..].copy_from_slice(&crc);
            line.send_bytes(&bytes);
        });
    }
    fixture.offend(rules, "a chunk shorter than its head", |line| {
        line.send_bytes(&frame(FrameKind::Chunk, 1, 0, &[0; 31]));
    });
    fixture.offend(rules, "a task out of order", |line| {
        line.send_bytes(&frame(FrameKind::Chunk, 1, 5, &chunk(1, 0)))
    });
    fixture.offend(rules, "a replayed task", |line| {
        line.send_bytes(&frame(FrameKind::Chunk, 1, 0, &chunk(1, 0)));
        line.send_bytes(&frame(FrameKind::Chunk, 1, 0, &chunk(1, 0)));
    });
    fixture.offend(rules, "an acknowledgement of nothing", |line| {
        let mut ack = dwcp_abi::wire::Ack::new(u64::MAX);
        assert!(ack.add(7));
        let mut payload = [0; 64];
        let length = ack.encode(&mut payload).unwrap();
        line.send_bytes(&frame(FrameKind::Ack, 0, 0, &payload[..length]));
    });
    fixture.offend(Counter::CrcFailures, "a small frame with a wrong checksum", |line| {
        let mut bytes = frame(FrameKind::Ping, 0, 0, &[0; 8]);
        bytes[33] ^= 1;
        line.send_bytes(&bytes);
    });
    fixture.offend(Counter::CrcFailures, "a chunk with a wrong checksum", |line| {
        let mut bytes = frame(FrameKind::Chunk, 1, 0, &chunk(1, 0));
        *bytes.last_mut().unwrap() ^= 1;
        line.send_bytes(&bytes);
    });
    fixture.assert_unharmed();
}

#[test]
fn a_peer_that_stops_in_the_middle_of_a_frame_loses_its_lane() {
    let mut fixture = Fixture::with_timeout(CLEAR, 300);
    for stop in [40, 32 + 32 + 50] {
        fixture.offend(Counter::LanesLost, "half a chunk", |line| {
            line.send_bytes(&frame(FrameKind::Chunk, 1, 0, &chunk(1, 0))[..stop]);
        });
    }
    fixture.offend(Counter::LanesLost, "half a small frame", |line| {
        line.send_bytes(&frame(FrameKind::Ping, 0, 0, &[0; 8])[..36]);
    });
    fixture.assert_unharmed();
}

#[test]
fn records_that_cannot_be_opened_cost_their_lane() {
    let mut fixture = Fixture::new(Shape { encrypt: true, ..CLEAR });
    fixture.offend(Counter::LanesLost, "no record at all", |line| line.send_bytes(&random_bytes(100, 3)));
    fixture.offend(Counter::CrcFailures, "a forged record", |line| {
        line.send_bytes(&[&[23, 3, 3, 0, 64][..], &random_bytes(64, 5)].concat());
    });
    fixture.assert_unharmed();
}

#[test]
fn destinations_outside_of_the_exports_are_refused() {
    let mut fixture = Fixture::new(CLEAR);
    let outside = fixture.directory.path().join("outside");
    fs::create_dir(&outside).unwrap();
    symlink(&outside, fixture.victim.export().join("out")).unwrap();
    let mut line = fixture.hostile_peer.dial();
    let absolute = outside.to_str().unwrap();
    let escapes =
        ["data/../../outside", "data/out/", "data/out/x", absolute, "/", "", "other/x", "data/x/../../.."];
    for (job, destination) in (1..).zip(escapes) {
        line.open(job, destination);
        // The job is refused immediately or at its first entry.
        line.send_bytes(&frame(
            FrameKind::Pack,
            job,
            job - 1,
            &pack(&[(EntryKind::InlineFile, b"file", 3, b"abc")]),
        ));
        line.receive(FrameKind::JobAbort);
    }
    assert!(files(&outside).is_empty());
    assert!(!fixture.directory.path().join("file").exists());
    fixture.victim.assert_alive();
    fixture.assert_unharmed();
}

#[test]
fn absurd_objects_and_chunks_outside_of_them_are_refused() {
    let mut fixture = Fixture::new(CLEAR);
    // A file of the maximum size is either fully sparse or refused by the file system. Both are acceptable.
    let mut line = fixture.hostile_peer.dial();
    line.open(1, "data/absurd/");
    line.receive(FrameKind::JobAccept);
    line.send_bytes(&frame(
        FrameKind::Pack,
        1,
        0,
        &pack(&[(EntryKind::Object, b"huge", i64::MAX as u64, b"")]),
    ));
    drop(line);
    let rules = Counter::ProtocolErrors;
    for (job, (offset, length)) in
        (2..).zip([(CHUNK_BYTES as u64, 10), (7, 100), (0, 99), (u64::MAX - 9, 10)])
    {
        fixture.offend(rules, "a chunk outside of its object", |line| {
            line.open(job, "data/absurd/");
            line.receive(FrameKind::JobAccept);
            line.send_bytes(&frame(
                FrameKind::Pack,
                job,
                0,
                &pack(&[(EntryKind::Object, b"object", 100, b"")]),
            ));
            let opened = ObjectOpened::decode(&line.receive(FrameKind::ObjectOpened)).unwrap();
            assert_eq!((opened.object, opened.held), (1, false));
            let mut chunk = chunk(1, offset);
            chunk.resize(32 + length, 1);
            chunk[16..24].copy_from_slice(&(length as u64).to_le_bytes());
            line.send_bytes(&frame(FrameKind::Chunk, job, 1, &chunk));
        });
    }
    fixture.assert_unharmed();
}

/// Blocks that decompress to more than their chunk, with an honest and with a false length.
#[test]
fn chunks_that_are_bombs_cost_their_lane_and_no_memory() {
    let mut fixture = Fixture::new(CLEAR);
    let zeros = vec![0; CHUNK_BYTES as usize];
    let mut honest = vec![0; CHUNK_BYTES as usize + 1024];
    let mut encoder = Encoder::new(Limits::new(CHUNK_BYTES, 1100).unwrap());
    let length = encoder.encode(&zeros, Choice::ZSTD_3, &mut honest).unwrap().length;
    honest.truncate(length);
    let (head, body) = honest.split_first_chunk::<BLOCK_HEADER_BYTES>().unwrap();
    let honest_header = BlockHeader::from_bytes(head).unwrap();
    let lying = BlockHeader { plain_length: 100, coded_length: body.len() as u32, ..honest_header };
    let lying = [&lying.to_bytes()[..], body].concat();
    for (job, block) in (1..).zip([&honest, &lying]) {
        fixture.offend(Counter::ProtocolErrors, "a bomb", |line| {
            line.open(job, "data/bomb/");
            line.receive(FrameKind::JobAccept);
            line.send_bytes(&frame(
                FrameKind::Pack,
                job,
                0,
                &pack(&[(EntryKind::Object, b"object", 100, b"")]),
            ));
            line.receive(FrameKind::ObjectOpened);
            let head = ChunkHead {
                object: 1,
                offset: 0,
                length: 100,
                codec: Codec::Block,
                reserved: [0; 3],
                attempt: 1,
            };
            line.send_bytes(&frame(FrameKind::Chunk, job, 1, &[&encoded(&head)[..], block].concat()));
        });
        fixture.victim.receive(
            "which chunk of what it was",
            |observed| matches!(observed, ObservedEvent::Lane(why) if why.contains("object: the chunk at 0: ")),
        );
    }
    fixture.assert_unharmed();
}

#[test]
fn packs_that_are_bombs_cost_their_lane_and_no_memory() {
    let mut fixture = Fixture::new(CLEAR);
    let mut block = vec![0; 8192];
    let mut encoder = Encoder::new(Limits::new(CHUNK_BYTES, 1100).unwrap());
    let length = encoder.encode(&[0; 8000], Choice::ZSTD_3, &mut block).unwrap().length;
    for (job, plain_length) in (1..).zip([100, 8001, CHUNK_BYTES + 1, u32::MAX]) {
        fixture.offend(Counter::ProtocolErrors, "a pack of another length than it says", |line| {
            line.open(job, "data/bomb/");
            line.receive(FrameKind::JobAccept);
            let head = encoded(&PackHead { number: 0, attempt: 1, plain_length });
            line.send_bytes(&frame(FrameKind::Pack, job, 0, &[&head[..], &block[..length]].concat()));
        });
    }
    fixture.assert_unharmed();
}

#[test]
fn invalid_or_unknown_dictionary_closes_the_lane() {
    let mut fixture = Fixture::new(CLEAR);
    let (dictionary, document) = (learned(), document(7));
    let given = |id, bytes| frame(FrameKind::Dictionary, 0, 0, &encoded(&DictionaryMessage { id, bytes }));
    let rules = Counter::ProtocolErrors;
    fixture.offend(rules, "no dictionary", |line| line.send_bytes(&given(dictionary.id(), b"no dictionary")));
    let other = ContentId([7; 16]);
    fixture.offend(rules, "another one's name", |line| line.send_bytes(&given(other, dictionary.bytes())));

    let size = document.len() as u64;
    let plain =
        pack(&[(EntryKind::InlineFile, b"a.json", size, document.as_bytes())]).split_off(PACK_HEAD_BYTES);
    let prepared = PreparedDictionary::new(&dictionary, 3).unwrap();
    let mut block = vec![0; plain.len() + 1024];
    let mut encoder = Encoder::new(Limits::new(CHUNK_BYTES, 1100).unwrap());
    let length = encoder.encode_with_dictionary(&plain, &prepared, &mut block).unwrap().length;
    let head = encoded(&PackHead { number: 0, attempt: 1, plain_length: plain.len() as u32 });
    let coded = [&head[..], &block[..length]].concat();
    fixture.offend(rules, "a dictionary that was not given", |line| {
        line.open(1, "data/");
        line.receive(FrameKind::JobAccept);
        line.send_bytes(&frame(FrameKind::Pack, 1, 0, &coded));
    });

    let mut line = fixture.hostile_peer.dial();
    line.send_bytes(&given(dictionary.id(), dictionary.bytes()));
    let answer = line.receive(FrameKind::Dictionary);
    assert_eq!(answer, encoded(&DictionaryMessage { id: dictionary.id(), bytes: b"" }));
    line.open(2, "data/");
    line.receive(FrameKind::JobAccept);
    line.send_bytes(&frame(FrameKind::Pack, 2, 0, &coded));
    line.receive(FrameKind::Ack);
    // A pack is acknowledged before its flush.
    let arrived = fixture.victim.export().join("a.json");
    fixture.victim.until("the file has its name", |_| arrived.exists());
    assert_eq!(fs::read_to_string(arrived).unwrap(), document);
    fixture.assert_unharmed();
}

#[test]
fn an_object_with_a_wrong_digest_is_never_renamed_into_place() {
    let mut fixture = Fixture::new(CLEAR);
    let mut line = fixture.hostile_peer.dial();
    line.open(1, "data/lie/");
    line.receive(FrameKind::JobAccept);
    line.send_bytes(&frame(FrameKind::Pack, 1, 0, &pack(&[(EntryKind::Object, b"object", 100, b"")])));
    line.receive(FrameKind::ObjectOpened);
    line.send_bytes(&frame(FrameKind::Chunk, 1, 1, &chunk(1, 0)));
    let end = dwcp_abi::wire::ObjectEnd { object: 1, size: 100, digest: [7; 32] };
    line.send_bytes(&frame(FrameKind::ObjectEnd, 1, 1, &encoded(&end)));
    let done = line.receive(FrameKind::ObjectDone);
    let done = ObjectDone::decode(&done).unwrap();
    assert_eq!(done.code, dwcp_abi::wire::ErrorCode::Integrity);
    fixture.victim.until("it is counted", |victim| victim.counter(Counter::IntegrityFailures) == 1);
    let end = JobEnd { packs: 1, entries: 1, objects: 1 };
    line.send_bytes(&frame(FrameKind::JobEnd, 1, 1, &encoded(&end)));
    line.receive(FrameKind::JobDone);
    assert!(files(&fixture.victim.export()).is_empty(), "{:?}", files(&fixture.victim.export()));
    fixture.victim.assert_alive();
    fixture.assert_unharmed();
}

/// Any other name would create an unrequested file in the destination directory.
#[test]
fn fetch_rejects_unrequested_files() {
    let mut fixture = Fixture::new(CLEAR);
    let listen = fixture.hostile_peer.address();
    // Use one lane, and BLAKE3 pack digests as the packs below do.
    fixture.victim.transport.initial_streams = 1;
    fixture.victim.enable_deltas();
    fixture.victim.know(&[Named { name: "peer", ..fixture.hostile_peer.named(&listen) }]);
    let into = fixture.directory.path().join("into");
    fs::create_dir(&into).unwrap();
    fixture.victim.fetch(1, &["data/report"], &into);
    let mut line = fixture.hostile_peer.line();
    line.receive(FrameKind::Fetch);
    let options = TreeOptions::NONE;
    let open = JobOpen { attempt: 1, options, baselines: false, packs: 0, destination: b"", filters: b"" };
    line.send_bytes(&answer(FrameKind::JobOpen, 1, 1, &encoded(&open)));
    line.receive(FrameKind::JobAccept);
    let file = |name: &'static [u8]| (EntryKind::InlineFile, name, 1, &b"x"[..]);
    line.send_bytes(&answer(FrameKind::Pack, 1, 0, &pack(&[file(b"report"), file(b"config")])));
    let end = JobEnd { packs: 1, entries: 2, objects: 0 };
    line.send_bytes(&answer(FrameKind::JobEnd, 1, 1, &encoded(&end)));
    fixture.victim.end_of(1).assert_outcome(Outcome::Partial, &["config", "not requested"]);
    assert_eq!(files(&into), [std::path::PathBuf::from("report")]);
}

#[test]
fn packs_of_jobs_that_are_over_or_never_were_leave_nothing_behind() {
    let mut fixture = Fixture::new(CLEAR);
    let mut line = fixture.hostile_peer.dial();
    line.open(1, "data/over/");
    line.receive(FrameKind::JobAccept);
    let end = JobEnd { packs: 0, entries: 0, objects: 0 };
    line.send_bytes(&frame(FrameKind::JobEnd, 1, 1, &encoded(&end)));
    line.receive(FrameKind::JobDone);
    let one = [(EntryKind::InlineFile, &b"f"[..], 1, &b"x"[..])];
    let late = |mut pack: Vec<u8>| {
        pack[..8].copy_from_slice(&EARLY_PACKS_MAX.to_le_bytes());
        pack
    };
    // Send more packs than there are buffers, so that a leak would block.
    for sequence in 0..200 {
        let (job, pack) = if sequence % 2 == 0 { (1, pack(&one)) } else { (2, late(pack(&one))) };
        line.send_bytes(&frame(FrameKind::Pack, job, sequence, &pack));
        line.receive(FrameKind::Ack);
    }
    // A pack that may be early waits for its job, but only until a timeout.
    line.send_bytes(&frame(FrameKind::Pack, 3, 200, &pack(&one)));
    line.assert_closed("a pack whose job does not come");
    assert!(files(&fixture.victim.export()).is_empty());
    fixture.victim.assert_alive();
    fixture.assert_unharmed();
}

#[test]
fn a_peer_that_takes_lanes_and_reads_nothing_interrupts_its_job_only() {
    let mut fixture = Fixture::new(CLEAR);
    let listen = fixture.victim.address().to_owned();
    let deaf = fixture.hostile_peer.address();
    let deaf_peer = Named { name: "peer", ..fixture.hostile_peer.named(&deaf) };
    let peers = [deaf_peer, fixture.victim.named("other", &listen)];
    fixture.honest.know(&peers);
    fixture.hostile_peer.know(&fixture.honest, Payload::PlaintextIfBoth);
    let source = fixture.directory.path().join("source");
    tree(&source, &[300_000]);
    fixture.honest.send(1, &[&source], "data/");
    fixture.honest.send_to("other", 2, &[&source], "data/honest/");
    fixture.honest.end_of(2).assert_done();
    let held = fixture.hostile_peer.line();
    // Shorten the timeout only now, because the other job may be slow.
    fixture.honest.transport.connect_timeout_ms = 500;
    fixture.honest.know(&peers);
    fixture.honest.end_of(1).assert_outcome(Outcome::Interrupted, &["does not respond about this job"]);
    assert_same(&source, &fixture.victim.export().join("honest/source"));
    drop(held);
}

fn chunk(object: u64, offset: u64) -> Vec<u8> {
    let head = ChunkHead { object, offset, length: 100, codec: Codec::Raw, reserved: [0; 3], attempt: 1 };
    [encoded(&head), random_bytes(100, 1)].concat()
}

/// A pack with its head and digest.
fn pack(entries: &[(EntryKind, &[u8], u64, &[u8])]) -> Vec<u8> {
    let mut body = vec![0; 8192];
    let mut writer = PackWriter::new(&mut body);
    for (number, &(kind, name, size, content)) in (1..).zip(entries) {
        let object = if kind == EntryKind::Object { number } else { 0 };
        let header = EntryHeader { mode: 0o644, size, object, ..EntryHeader::bare(kind) };
        writer.append(header, name, content).unwrap();
    }
    let length = writer.finish(|entries| *blake3::hash(entries).as_bytes());
    [encoded(&PackHead { number: 0, attempt: 1, plain_length: 0 }), body[..length].to_vec()].concat()
}

fn encoded<'a>(message: &impl Encoded<'a>) -> Vec<u8> {
    let mut bytes = vec![0; 16 << 10];
    let length = message.encode(&mut bytes).unwrap();
    bytes.truncate(length);
    bytes
}
