//! Partners that alter segments and blocks, and sources that sign invalid manifests.
use dwcp_abi::wire::manifest::{
    MANIFEST_VERSION, ManifestHead, PieceContent, PieceEncoding, PieceRecord, SEGMENT_DOMAIN, SegmentHeader,
};
use dwcp_abi::wire::{Entry, EntryHeader, EntryKind};

use super::*;
use crate::codec::{append_block, append_record, half};
use crate::manifest::sign;
use crate::{Deltas, Encoding};

/// Returns `sample` with one seeded change.
fn mutated(sample: &[u8], seed: u64) -> Vec<u8> {
    let (choice, mut bytes) = (random(4, seed), sample.to_vec());
    // Headers are at the front, so half of the changes go there.
    let range = if choice[3].is_multiple_of(2) { bytes.len().min(160) } else { bytes.len() };
    let at = usize::from(u16::from_le_bytes([choice[0], choice[1]])) % range;
    match choice[2] % 6 {
        0 => bytes.truncate(at),
        1 => bytes.insert(at, choice[3]),
        2 => bytes[at] = !bytes[at],
        _ => bytes[at] ^= 1 << (choice[3] % 8),
    }
    bytes
}

/// A manifest of one segment that the source signs without checking it.
struct Forged {
    piece_bytes: u32,
    data_bytes: u64,
    previous_name: &'static [u8],
    entries: Vec<u8>,
    records: Vec<u8>,
}

impl Forged {
    fn new() -> Self {
        Self {
            piece_bytes: PIECE as u32,
            data_bytes: 0,
            previous_name: b"",
            entries: Vec::new(),
            records: Vec::new(),
        }
    }

    /// Adds an entry. Its name is inserted after encoding, so it may be invalid.
    fn entry(mut self, kind: EntryKind, name: &str, size: u64, content: &[u8]) -> Self {
        let (name_length, object) = (name.len() as u16, u64::from(kind == EntryKind::Object));
        let header = EntryHeader { name_length, size, object, mode: 0o755, ..EntryHeader::bare(kind) };
        let entry = Entry { header, name: &vec![b'x'; name.len()], extra: &[], content };
        append_record(&mut self.entries, &entry, name.len() + content.len());
        let end = self.entries.len() - content.len();
        self.entries[end - name.len()..end].copy_from_slice(name.as_bytes());
        self
    }

    fn file(self, name: &str, size: usize) -> Self {
        self.entry(EntryKind::Object, name, size as u64, b"")
    }

    fn piece(mut self, files: u16, content: PieceContent) -> Self {
        append_record(&mut self.records, &PieceRecord { files, content }, 0);
        self
    }

    /// Gives the manifest to a new receiver with the export `a`, which examines it.
    fn offer(&self, world: &World, source_path: Option<&str>) -> Result<Sink, Error> {
        world.next_order();
        let signed = |bytes: Vec<u8>| {
            [&bytes[..], &sign(&world.identity, SEGMENT_DOMAIN, &world.key(), &bytes).unwrap()].concat()
        };
        let Self { piece_bytes, data_bytes, previous_name, .. } = *self;
        let head = ManifestHead {
            version: MANIFEST_VERSION,
            order: world.key(),
            salt: [0; 32],
            piece_bytes,
            files: 0,
            bytes: 0,
            data_bytes,
            previous_name,
            certificate: world.identity.certificate_der(),
        };
        let (mut first, mut second) = (vec![0, 0, 0, 0], vec![1, 0, 0, 0]);
        append_record(&mut first, &head, 4096);
        let (first, body) = (signed(first), [&self.entries[..], &self.records].concat());
        let (previous, entries_bytes, body_bytes) =
            (half(blake3::hash(&first)), self.entries.len() as u32, body.len() as u32);
        append_record(
            &mut second,
            &SegmentHeader { previous, changed_ns: 0, is_last: true, entries_bytes, body_bytes },
            0,
        );
        append_block(&mut second, &body, Choice::ZSTD_3);
        let sink =
            Sink::open(SinkSpec { source_path: source_path.map(Vec::from), ..world.sink_spec("a", "") })?;
        sink.add_segment(&first)?;
        sink.add_segment(&signed(second))?;
        while sink.has_work() {
            sink.step()?;
        }
        Ok(sink)
    }
}

#[test]
fn manifest_of_another_order_or_signer_is_rejected() {
    let (world, stranger) = (World::new(), World::new());
    world.write("source/file", b"file");
    stranger.write("source/file", b"file");
    let earlier = world.origin("file");
    world.next_order();
    stranger.next_order();
    let (origin, foreign, sink) = (world.origin("file"), stranger.origin("file"), world.sink("a", ""));
    for number in 0..2 {
        for other in [&earlier, &foreign] {
            assert!(matches!(sink.add_segment(&other.segment(number).unwrap()), Err(Error::Corrupt(_))));
        }
        sink.add_segment(&origin.segment(number).unwrap()).unwrap();
    }
    assert_eq!(sink.add_segment(&origin.segment(0).unwrap()).unwrap().segments, 2);
    fs::remove_file(world.path("source/file")).unwrap();
    assert!(matches!(sink.accept(0, &earlier.block(0, Encoding::Plain).unwrap()), Err(Error::Corrupt(_))));
}

#[test]
fn altered_segments_and_blocks_are_rejected() {
    let world = World::new();
    let order = || {
        world.next_order();
        let deltas = Deltas {
            history: world.path("history"),
            destination: Vec::new(),
            version: None,
            base: None,
            baselines: Arc::default(),
        };
        (hashed(OriginSpec { deltas: Some(deltas), ..world.origin_spec("") }), world.sink("a", ""))
    };
    let mut content = random(5 * PIECE, 1);
    world.write("source/delta", &content);
    let (origin, sink) = order();
    deliver_all(&origin, &sink);
    content.insert(PIECE + 9000, 1);
    world.write("source/delta", &content);
    world.write("source/plain", &[random(8 * PIECE, 2), text(PIECE / 8, 3)].concat());
    world.write("source/withdrawn", b"withdrawn");
    let (origin, sink) = order();
    fs::remove_file(world.path("source/withdrawn")).unwrap();
    for number in 0..2 {
        let segment = origin.segment(number).unwrap();
        for seed in 0..200 {
            assert!(matches!(sink.add_segment(&mutated(&segment, seed)), Err(Error::Corrupt(_))), "{seed}");
        }
        sink.add_segment(&segment).unwrap();
    }
    let (mut traffic, mut encodings) = (Traffic::default(), Vec::new());
    let pieces = missing(&origin, &sink, &mut traffic);
    for (index, &piece) in pieces.iter().enumerate() {
        let block = origin.block(piece, Encoding::Delta).unwrap();
        encodings.push(block[0]);
        for seed in 0..150 {
            // A change to unused bits of a compressed block leaves its content intact.
            match sink.accept(piece, &mutated(&block, seed)) {
                Err(Error::Corrupt(_)) => {}
                other => assert!(other.is_ok() && block[0] != PieceEncoding::Delta as u8, "{seed} {other:?}"),
            }
        }
        assert!(matches!(sink.accept(pieces[(index + 1) % pieces.len()], &block), Err(Error::Corrupt(_))));
    }
    assert!(PieceEncoding::ALL.iter().all(|encoding| encodings.contains(&(*encoding as u8))));
    assert_eq!(deliver(&origin, &sink).0.failed, 1);
    world.assert_same("source", "a");
}

#[test]
fn signed_but_invalid_manifests_are_refused() {
    let (world, zeros) = (World::new(), PieceContent::Zeros);
    let manifests = [
        Forged::new().file("../escape", 0),
        Forged::new().file("/absolute", 0),
        Forged::new().file("uncovered", 5),
        Forged::new().piece(1, zeros),
        Forged::new().file("a", 5).piece(0, zeros),
        Forged::new().file("a", 5).piece(2, zeros),
        Forged::new().file("a", PIECE).file("b", 1).piece(2, zeros),
        Forged::new().file("unfinished", 3 * PIECE).piece(1, zeros),
        Forged::new().file("a", 1).file("b", 1).piece(2, PieceContent::Moved { digest: [0; 16], shift: 1 }),
        Forged::new().entry(EntryKind::InlineFile, "inline", 1, b"x"),
        Forged { entries: vec![0; 500_000], ..Forged::new() },
        Forged { piece_bytes: 0, ..Forged::new() },
        Forged { piece_bytes: 1 << 31, ..Forged::new() },
        Forged { previous_name: b"../1", ..Forged::new() },
    ];
    for manifest in manifests {
        assert_fails(manifest.offer(&world, None), ErrorCode::Protocol, "invalid manifest");
    }
    let huge = Forged::new().file("huge", 1 << 62).piece(1, zeros);
    assert_fails(huge.offer(&world, None), ErrorCode::Busy, "limit of 16777216 pieces");
    assert_fails(
        Forged::new().file("other", 0).offer(&world, Some("builds/v42")),
        ErrorCode::Forbidden,
        "not ordered",
    );
    assert_eq!(world.names("a"), [""; 0]);
}

#[test]
fn symbolic_links_do_not_lead_out_of_the_export() {
    let world = World::new();
    world.write("outside/secret", b"secret");
    std::os::unix::fs::symlink(world.path("outside"), world.path("link")).unwrap();
    world.export("a");
    fs::rename(world.path("link"), world.path("a/existing")).unwrap();
    let (target, before) = (world.path("outside").into_os_string(), snapshot(&world.path("outside")));
    let guess = PieceContent::Plain(half(blake3::keyed_hash(&[0; 32], b"secret")));
    let manifest = (Forged::new().file("existing/secret", 6).piece(1, guess))
        .entry(EntryKind::Symlink, "sent", target.len() as u64, target.as_bytes())
        .file("sent/small", 5)
        .piece(1, PieceContent::Zeros)
        .file("sent/large", PIECE + 1)
        .piece(1, PieceContent::Zeros)
        .piece(1, PieceContent::Zeros);
    let sink = manifest.offer(&world, None).unwrap();
    assert_eq!(sink.block(0, Encoding::Plain), Err(Error::Unavailable), "the guess is not confirmed");
    sink.accept(0, &crate::block::plain(b"secret", Choice::RAW)).unwrap();
    sink.finish().unwrap();
    assert_eq!(snapshot(&world.path("outside")), before);
}

#[test]
fn previous_name_may_differ_only_in_digits() {
    let world = World::new();
    let guess = PieceContent::Plain(half(blake3::keyed_hash(&[0; 32], b"secret")));
    for (previous_name, held) in [("private", 0), ("v1", 1)] {
        world.write(&format!("a/{previous_name}"), b"secret");
        let manifest =
            Forged { previous_name: previous_name.as_bytes(), ..Forged::new() }.file("v2", 6).piece(1, guess);
        assert_eq!(manifest.offer(&world, None).unwrap().status().pieces_held, held);
    }
}

#[test]
fn mutated_signed_manifests_never_panic_or_escape() {
    let world = World::in_directory(Path::new("/dev/shm"));
    let delta = PieceContent::Delta { digest: [1; 16], block_digest: [2; 16], block_bytes: 50 };
    let valid =
        (Forged::new().entry(EntryKind::Directory, "d", 0, b"").entry(EntryKind::Symlink, "d/l", 2, b".."))
            .file("d/a", 5)
            .file("d/b", 7)
            .piece(2, PieceContent::Zeros)
            .file("d/c", 2 * PIECE + 1)
            .piece(1, PieceContent::Moved { digest: [0; 16], shift: -5 })
            .piece(1, delta)
            .piece(1, PieceContent::Withdrawn);
    let mut accepted = 0;
    for seed in 0..400 {
        let (mut entries, mut records) = (valid.entries.clone(), valid.records.clone());
        let part = if seed % 2 == 0 { &mut entries } else { &mut records };
        *part = mutated(part, seed);
        if let Ok(sink) = (Forged { entries, records, ..Forged::new() }).offer(&world, None) {
            (0..5).for_each(|piece| drop(sink.block(piece, Encoding::Delta)));
            sink.remove();
            accepted += 1;
        }
    }
    assert!((50..350).contains(&accepted), "{accepted}");
    assert_eq!(fs::read_dir(world.path("")).unwrap().count(), 2, "only the export and the state exist");
}

/// Free space is checked only on file systems that report it reliably, such as tmpfs.
#[test]
fn tree_that_cannot_fit_is_refused_before_anything_is_written() {
    let world = World::in_directory(Path::new("/dev/shm"));
    let manifest =
        Forged { data_bytes: 1 << 60, ..Forged::new() }.entry(EntryKind::Directory, "tree", 0, b"");
    assert_fails(manifest.offer(&world, None), ErrorCode::NoSpace, "free some space");
    assert_eq!(world.names("a"), [""; 0]);
}
