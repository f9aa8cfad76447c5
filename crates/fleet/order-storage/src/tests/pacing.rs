//! A source sends pieces from the buffers in which it has hashed them, and waits for requests only while that does no harm.
use std::os::unix::fs::FileExt as _;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use super::*;
use crate::{Demand, Encoding, lock, uncompressed_content};

/// All caches of a process share one limit, so these tests take turns.
static CACHE: Mutex<()> = Mutex::new(());
/// More than the cache holds.
const BYTES: usize = 64 << 20;

/// A source that has hashed as much as it can without a request.
fn waiting_origin(world: &World) -> Origin {
    let origin = Origin::open(world.origin_spec("")).unwrap().with_cache().for_receivers(1);
    hash_until_blocked(&origin);
    origin
}

fn hash_until_blocked(origin: &Origin) {
    while origin.has_work() {
        origin.step().unwrap();
    }
}

#[test]
fn every_piece_of_a_paced_order_comes_from_memory() {
    let _turn = lock(&CACHE);
    let world = World::new();
    write_tree(&world, "source/tree");
    world.write("source/image", &random(BYTES + 5, 1));
    let origin = waiting_origin(&world);
    assert!(!origin.status().is_final);
    let sink = world.sink("a", "");
    while !sink.is_complete() {
        let first = sink.status().pieces;
        missing(&origin, &sink, &mut Traffic::default());
        for piece in first..sink.status().pieces {
            let block = origin.take_cached(piece).unwrap();
            let content = uncompressed_content(&block).unwrap();
            assert!(content.len() < PIECE || content.as_ptr().addr().is_multiple_of(4096));
            // A receiver may decode any block, which checks its CRC.
            assert!(crate::codec::decode(&block[1..], content.len() as u32).is_some());
            sink.accept(piece, &block).unwrap();
        }
        hash_until_blocked(&origin);
    }
    sink.finish().unwrap();
    world.assert_same("source", "a");
}

#[test]
fn pacing_ends_if_the_uplink_is_idle_or_nothing_is_requested() {
    let _turn = lock(&CACHE);
    let world = World::new();
    world.write("source/image", &random(BYTES, 1));
    for (demand, expected) in [(Demand::Unmet, Some(2)), (Demand::Met, Some(10)), (Demand::Absent, None)] {
        world.next_order();
        let before_hashing = Instant::now();
        let origin = waiting_origin(&world);
        let ticks = (1..100).find(|_| {
            origin.handle_tick(before_hashing, demand);
            origin.has_work()
        });
        assert_eq!(ticks, expected);
        origin.handle_tick(Instant::now() + Duration::from_secs(60), demand);
        hash_until_blocked(&origin);
        assert!(origin.status().is_final);
    }
}

#[test]
fn a_restarted_source_continues_short_segments_and_checks_its_second_read() {
    let _turn = lock(&CACHE);
    let world = World::new();
    world.write("source/image", &random(BYTES, 1));
    let sink = world.sink("a", "");
    missing(&waiting_origin(&world), &sink, &mut Traffic::default());
    let origin = world.origin("");
    deliver_all(&origin, &sink);
    world.assert_same("source", "a");
    File::options().write(true).open(world.path("source/image")).unwrap().write_all_at(b"other", 0).unwrap();
    assert!(
        uncompressed_content(&origin.block(0, Encoding::Plain).unwrap()).is_none(),
        "the piece is withdrawn"
    );
    assert_eq!(
        origin.handle_tick(Instant::now() + Duration::from_secs(60), Demand::Met).len(),
        1,
        "it was opened once"
    );
}

#[test]
fn small_files_are_served_from_memory_until_they_expire() {
    let _turn = lock(&CACHE);
    for (waited_s, failed) in [(0, 0), (60, 1)] {
        let world = World::new();
        write_tree(&world, "source");
        let origin = Origin::open(world.origin_spec("")).unwrap().with_cache();
        let before_hashing = Instant::now();
        while !origin.step().unwrap().is_final {}
        let hashed = world.read("source/d1/small5");
        world.write("source/d1/small5", &random(hashed.len(), 7));
        let now = if waited_s == 0 { before_hashing } else { Instant::now() };
        origin.handle_tick(now + Duration::from_secs(waited_s), Demand::Absent);
        assert_eq!(deliver(&origin, &world.sink("a", "")).0.failed, failed);
        assert_eq!(fs::read(world.path("a/d1/small5")).ok(), (failed == 0).then_some(hashed));
    }
}
