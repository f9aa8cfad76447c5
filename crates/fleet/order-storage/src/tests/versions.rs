//! Next versions: unchanged content, deltas, and what a write-only author may learn.
//!
//! The reference for the size of a delta is what `dwcp send` puts into chunks and packs for the same change.
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant, SystemTime};

use dwcp_abi::wire::{BaselineRef, CHUNK_BYTES, CHUNK_HEAD_BYTES, FRAME_HEADER_BYTES};
use dwcp_baselines::{BaselineIndex, Chunk, FileBaseline, PreparedBaseline, SearchCursor, SenderCache};
use dwcp_compression::{VersionRules, WINDOW_BYTES, content_id};
use dwcp_fstree::{
    Capabilities, Job, Limits, Plan, Receiver, Resources, Rights, ScanPlan, Scanner, Transfer,
};

use super::*;
use crate::{Deltas, Encoding, block, codec};

/// A source that has hashed everything, and has recorded it for the next order.
fn versioned(world: &World, path: &str, baselines: &Arc<SenderCache>) -> Origin {
    hashed(versioned_spec(world, path, baselines))
}

pub(super) fn versioned_spec(world: &World, path: &str, baselines: &Arc<SenderCache>) -> OriginSpec {
    world.next_order();
    let deltas = Deltas {
        history: world.path("history"),
        destination: b"data/".into(),
        version: None,
        base: None,
        baselines: Arc::clone(baselines),
    };
    OriginSpec { deltas: Some(deltas), ..world.origin_spec(path) }
}

/// Writes a new version. Its mtime differs even if the clock has not advanced.
fn update(world: &World, path: &str, bytes: &[u8]) {
    world.write(path, bytes);
    let modified = SystemTime::UNIX_EPOCH + Duration::from_secs(world.key()[0].into());
    File::open(world.path(path)).unwrap().set_modified(modified).unwrap();
}

/// Replaces 100 bytes at each of `edits` evenly spaced offsets with `inserted` new ones.
pub(super) fn edited(old: &[u8], edits: usize, inserted: usize) -> Vec<u8> {
    let edit = |(seed, part): (usize, &[u8])| {
        let (before, after) = part.split_at(part.len() / 3);
        [before, &text(inserted, 1000 + seed as u64), &after[100..]].concat()
    };
    old.chunks(old.len().div_ceil(edits)).enumerate().map(edit).collect::<Vec<_>>().concat()
}

/// The bytes of the chunks in which `dwcp send` encodes a file against a stored baseline.
fn sent_as_chunks(world: &World, old: &[u8], new: &[u8]) -> usize {
    world.write("baseline", old);
    let file = OwnedFd::from(File::open(world.path("baseline")).unwrap());
    let baseline = FileBaseline::new(file, content_id(old), old.len() as u64);
    let index = BaselineIndex::build(&baseline).unwrap().unwrap();
    let (against, mut cursor) =
        (PreparedBaseline::new(baseline, index.clone()), SearchCursor::new(WINDOW_BYTES));
    let mut out = vec![0; 2 * CHUNK_BYTES as usize];
    let encode = |(offset, plain): (u64, &[u8])| {
        let encoded = codec::with_encoder(|encoder| {
            against.encode(encoder, &mut cursor, Chunk { offset, plain }, 3, &mut out)
        });
        FRAME_HEADER_BYTES + CHUNK_HEAD_BYTES + encoded.map_or(plain.len(), |found| found.encoded.length)
    };
    (0..).step_by(CHUNK_BYTES as usize).zip(new.chunks(CHUNK_BYTES as usize)).map(encode).sum()
}

/// Updates a tree of small files as `dwcp send --skip-unchanged` does, and returns the bytes of its compressed packs.
fn sent_as_packs(world: &World, source: &str, node: &str) -> usize {
    let (tree, mut pack, mut bytes) = (TreeOptions::SKIP_UNCHANGED, vec![0; CHUNK_BYTES as usize], 0);
    let request = dwcp_fstree::Request { tree, ..Default::default() };
    let mut scanner = Scanner::new(
        vec![world.tree(source).source],
        ScanPlan::resolve(&request, 1, 1).unwrap(),
        Limits::default(),
    )
    .for_transfer();
    let root = Root::Export { directory: world.export(node), destination: Vec::new() };
    let job = Job::Transfer(Transfer { uses_deltas: true, takes_patches: true, ..Transfer::default() });
    let plan = Plan::resolve(&request, &job, Rights::Operator, Capabilities::of_process()).unwrap();
    let mut receiver = Receiver::open(root, plan, Resources::default()).unwrap();
    loop {
        let filled = scanner.fill(&mut pack);
        bytes += block::plain(&pack[..filled.length], Choice::ZSTD_3).len();
        let offered = receiver.unpack(&pack[..filled.length]).unwrap().offered;
        scanner.on_offer_reply(offered.offer_id, &offered.missing);
        if filled.end {
            return bytes;
        }
    }
}

/// Asserts that an order took at most `percent` of the reference.
#[track_caller]
fn assert_within(traffic: &Traffic, reference: usize, percent: usize) {
    let bytes = traffic.manifest_bytes + traffic.block_bytes;
    println!("{bytes} bytes against {reference}: {:.2} {traffic:?}", bytes as f64 / reference as f64);
    assert!(
        bytes * 100 <= reference * percent && traffic.unusable_deltas == 0,
        "{traffic:?} against {reference}"
    );
}

#[test]
fn unchanged_files_are_neither_sent_nor_rewritten() {
    let world = World::new();
    write_tree(&world, "source");
    world.write("source/empty", b"");
    deliver_all(&world.origin(""), &world.sink("a", ""));
    let inodes = || {
        ["large", "d1/small5", "empty"].map(|name| fs::metadata(world.path("a").join(name)).unwrap().ino())
    };
    let before = inodes();
    world.next_order();
    update(&world, "source/d0/medium", &world.read("source/d0/medium"));
    let sink = world.sink("a", "");
    assert_eq!((deliver_all(&world.origin(""), &sink).blocks, inodes()), (0, before));
    assert_eq!(sink.status().bytes_reused, sink.status().bytes_total);
    world.assert_same("source", "a");
}

#[test]
fn existing_file_with_the_same_size_and_time_is_still_compared() {
    let world = World::new();
    let mut content = random(50 * PIECE, 1);
    for node in ["a", "source"] {
        update(&world, &format!("{node}/large"), &content);
        update(&world, &format!("{node}/small"), &content[45 * PIECE..][..100]);
        content[45 * PIECE] ^= 1;
    }
    assert_eq!(deliver_all(&world.origin(""), &world.sink("a", "")).blocks, 2);
    world.assert_same("source", "a");
}

#[test]
fn large_file_travels_as_deltas_also_through_a_forwarder() {
    let world = World::new();
    let baselines = Arc::new(SenderCache::open(&world.path("state")).unwrap());
    baselines.limit(VersionRules { chain_max: 4, interval: Duration::ZERO, bytes_max: 1 << 30 });
    let mut old = random(8 << 20, 1);
    world.write("source/image", &old);
    let origin = versioned(&world, "image", &baselines);
    for node in ["a", "b"] {
        deliver_all(&origin, &world.sink(node, ""));
    }
    origin.keep_baselines();
    // Changes in place, then insertions that shift all later data.
    for (edits, inserted) in [(200, 100), (20, 3000)] {
        let (stored, start) =
            (BaselineRef { content: content_id(&old), length: old.len() as u64 }, Instant::now());
        while baselines.find(stored).is_none() {
            assert!(start.elapsed() < Duration::from_secs(60), "the baseline is not stored");
            std::thread::sleep(Duration::from_millis(10));
        }
        let new = edited(&old, edits, inserted);
        update(&world, "source/image", &new);
        let (origin, forwarder) = (versioned(&world, "image", &baselines), world.sink("a", ""));
        let reference = sent_as_chunks(&world, &old, &new);
        assert_within(&deliver_all(&origin, &forwarder), reference, 200);
        assert_within(&deliver_all(&forwarder, &world.sink("b", "")), reference, 200);
        world.assert_same("source", "b");
        origin.keep_baselines();
        old = new;
    }
}

#[test]
fn on_a_fast_path_only_a_changed_file_is_stored() {
    let world = World::new();
    let baselines = Arc::new(SenderCache::open(&world.path("state")).unwrap());
    let send = || {
        let origin = Origin::open(versioned_spec(&world, "", &baselines)).unwrap();
        origin.set_path_fast(true);
        while !origin.step().unwrap().is_final {}
        origin.keep_baselines();
    };
    world.write("source/changes", &random(9 << 20, 1));
    world.write("source/a/stays", &random(1 << 20, 2));
    send();
    let new = random((9 << 20) + 5, 3);
    update(&world, "source/changes", &new);
    send();
    assert_only_stored(&baselines, &new);
}

#[test]
fn on_a_fast_path_a_file_of_another_name_is_stored_only_if_it_resembles_the_previous_one() {
    let world = World::new();
    let baselines = Arc::new(SenderCache::open(&world.path("state")).unwrap());
    let unrelated = random(2 << 20, 2);
    let similar = [&unrelated[..], b"more"].concat();
    for (name, content) in [("first", &random(1 << 20, 1)), ("unrelated", &unrelated), ("similar", &similar)]
    {
        world.write(&format!("source/{name}"), content);
        let origin = Origin::open(versioned_spec(&world, name, &baselines)).unwrap();
        origin.set_path_fast(true);
        while !origin.step().unwrap().is_final {}
        origin.keep_baselines();
    }
    assert_only_stored(&baselines, &similar);
}

fn assert_only_stored(baselines: &SenderCache, new: &[u8]) {
    let stored = BaselineRef { content: content_id(new), length: new.len() as u64 };
    let start = Instant::now();
    while baselines.stats().kept == 0 || baselines.find(stored).is_none() {
        assert!(start.elapsed() < Duration::from_secs(60), "the baseline is not stored");
        std::thread::sleep(Duration::from_millis(10));
    }
    baselines.stop();
    assert_eq!(baselines.stats().kept, 1);
}

#[test]
fn large_file_without_a_stored_baseline_uses_its_signature() {
    let (world, baselines) = (World::new(), Arc::default());
    let old = random(2 << 20, 1);
    world.write("source/image", &old);
    deliver_all(&versioned(&world, "image", &baselines), &world.sink("a", ""));
    update(&world, "source/image", &edited(&old, 5, 3000));
    let traffic = deliver_all(&versioned(&world, "image", &baselines), &world.sink("a", ""));
    assert!(traffic.blocks <= 10 && traffic.block_bytes < 30_000, "{traffic:?}");
    world.assert_same("source", "a");
}

/// The sources have unrelated names, so the pieces stay small and the file spans several of them.
#[test]
fn small_file_from_another_source_uses_the_history_of_its_destination() {
    let (world, baselines) = (World::new(), Arc::default());
    let old = random(3 * PIECE, 1);
    world.write("source/first", &old);
    deliver_all(&versioned(&world, "first", &baselines), &world.sink("a", "current"));
    update(&world, "source/second", &edited(&old, 1, 150));
    let traffic = deliver_all(&versioned(&world, "second", &baselines), &world.sink("a", "current"));
    assert!(
        traffic.block_bytes < 2000 && world.read("a/current") == world.read("source/second"),
        "{traffic:?}"
    );
}

#[test]
fn tree_with_few_changes_travels_as_deltas() {
    let (world, baselines) = (World::new(), Arc::default());
    let path = |number: usize| format!("source/tree/d{}/file{number}", number % 10);
    (0..600).for_each(|number| world.write(&path(number), &text(500 + number * 37 % 15_000, number as u64)));
    deliver_all(&versioned(&world, "tree", &baselines), &world.sink("a", ""));
    sent_as_packs(&world, "tree", "reference");
    for number in (0..600).step_by(41) {
        update(&world, &path(number), &edited(&world.read(&path(number)), 1, 150));
    }
    update(&world, &path(600), &text(3000, 600));
    fs::remove_file(world.path(&path(7))).unwrap();
    let origin = versioned(&world, "tree", &baselines);
    let sink = Sink::open(SinkSpec { options: TreeOptions::DELETE, ..world.sink_spec("a", "") }).unwrap();
    assert_within(&deliver_all(&origin, &sink), sent_as_packs(&world, "tree", "reference"), 200);
    world.assert_same("source", "a");
}

#[test]
fn version_under_a_new_number_is_built_from_the_previous_one() {
    let (world, baselines) = (World::new(), Arc::default());
    write_tree(&world, "source/v41");
    deliver_all(&versioned(&world, "v41", &baselines), &world.sink("a", ""));
    let before = snapshot(&world.path("a/v41"));
    fs::rename(world.path("source/v41"), world.path("source/v42")).unwrap();
    update(&world, "source/v42/large", &edited(&world.read("source/v42/large"), 1, 500));
    let traffic = deliver_all(&versioned(&world, "v42", &baselines), &world.sink("a", ""));
    assert!(traffic.block_bytes < 10_000, "{traffic:?}");
    world.assert_same("source/v42", "a/v42");
    assert_eq!(snapshot(&world.path("a/v41")), before);
}

#[test]
fn receivers_without_the_baseline_get_plain_pieces() {
    let (world, baselines) = (World::new(), Arc::default());
    let old = random(16 * PIECE, 1);
    world.write("source/image", &old);
    versioned(&world, "image", &baselines);
    update(&world, "source/image", &edited(&old, 2, 100));
    let origin = versioned(&world, "image", &baselines);
    world.write("differs/image", &random(10 * PIECE, 2));
    for (node, unusable_deltas) in [("new", 0), ("differs", 2)] {
        let traffic = deliver_all(&origin, &world.sink(node, ""));
        assert_eq!((traffic.blocks, traffic.unusable_deltas), (2 + unusable_deltas, unusable_deltas));
        world.assert_same("source", node);
    }
}

#[test]
fn cancelled_order_is_not_the_baseline_of_the_next() {
    let (world, baselines) = (World::new(), Arc::default());
    let old = random(10 * PIECE, 1);
    world.write("source/image", &old);
    let origin = versioned(&world, "image", &baselines);
    deliver_all(&origin, &world.sink("a", ""));
    origin.remove();
    update(&world, "source/image", &edited(&old, 1, 500));
    versioned(&world, "image", &baselines).cancel();
    assert!(deliver_all(&versioned(&world, "image", &baselines), &world.sink("a", "")).block_bytes < 10_000);
}

#[test]
fn existing_files_of_a_write_only_export_have_no_effect() {
    let (world, baselines) = (World::new(), Arc::default());
    write_tree(&world, "source");
    deliver_all(&versioned(&world, "", &baselines), &world.sink("a", ""));
    update(&world, "source/large", &edited(&world.read("source/large"), 1, 100));
    let origin = versioned(&world, "", &baselines);
    let (sink, mut traffic) =
        (Sink::open(SinkSpec { may_read: false, ..world.sink_spec("a", "") }).unwrap(), Traffic::default());
    let (pieces, mut deltas) = (missing(&origin, &sink, &mut traffic), 0);
    assert_eq!(pieces.len(), origin.status().pieces as usize);
    for &piece in &pieces {
        assert_eq!(
            (sink.encoding(piece), sink.block(piece, Encoding::Delta)),
            (Encoding::Plain, Err(Error::Unavailable))
        );
        let offered = origin.block(piece, Encoding::Delta);
        if offered != origin.block(piece, Encoding::Plain) {
            assert_eq!(sink.accept(piece, &offered.unwrap()), Err(Error::NeedsPlain));
            deltas += 1;
        }
    }
    carry(&origin, &sink, &pieces, &mut traffic);
    assert!(deltas > 0 && sink.finish().unwrap().failed == 0 && sink.status().bytes_reused == 0);
    world.assert_same("source", "a");
}

#[test]
fn baselines_are_stored_only_after_delivery() {
    let world = World::new();
    let baselines = Arc::new(SenderCache::open(&world.path("state")).unwrap());
    baselines.limit(VersionRules { chain_max: 4, interval: Duration::ZERO, bytes_max: 1 << 30 });
    let [cancelled, delivered] = [1, 2].map(|seed| {
        let content = random(300_000, seed);
        world.write(&format!("source/{seed}"), &content);
        let origin = versioned(&world, &seed.to_string(), &baselines);
        if seed == 1 {
            origin.cancel()
        } else {
            origin.remove()
        }
        BaselineRef { content: content_id(&content), length: content.len() as u64 }
    });
    let start = Instant::now();
    while baselines.find(delivered).is_none() {
        assert!(start.elapsed() < Duration::from_secs(60), "the baseline is not stored");
        std::thread::sleep(Duration::from_millis(10));
    }
    assert!(baselines.find(cancelled).is_none());
}
