//! The copy that a source keeps of a standing release, and the eviction of such copies.
use std::time::{Duration, Instant};

use super::*;
use crate::{CopyHolder, ReleaseCopies};

fn copies(world: &World) -> Arc<ReleaseCopies> {
    Arc::new(ReleaseCopies::new(world.path("copies")))
}

fn open(world: &World) -> Origin {
    let origin = Origin::open(world.origin_spec("out/")).unwrap();
    origin.with_archive(Some(world.path("archive"))).with_copy(&copies(world)).unwrap()
}

fn hash(origin: Origin) -> Origin {
    while !origin.step().unwrap().is_final {}
    origin
}

fn with_build() -> World {
    let world = World::new();
    write_tree(&world, "source/out");
    world.write("source/out/zeros", &[0; 3 * PIECE]);
    world
}

/// Moves the build to `expected`, and puts another one in its directory.
fn reuse_build(world: &World) {
    fs::create_dir(world.path("expected")).unwrap();
    for entry in fs::read_dir(world.path("source/out")).unwrap().map(Result::unwrap) {
        fs::rename(entry.path(), world.path("expected").join(entry.file_name())).unwrap();
    }
    world.write("source/out/large", &random(40 * PIECE + 5, 7));
}

#[track_caller]
fn assert_serves(world: &World, holder: &dyn Holder, node: &str) {
    deliver_all(holder, &world.sink(node, ""));
    world.assert_same("expected", node);
}

#[test]
fn a_release_is_served_whatever_happens_to_its_directory() {
    let world = with_build();
    let origin = hash(open(&world));
    reuse_build(&world);
    assert_serves(&world, &origin, "late");
    assert_serves(&world, &open(&world), "restarted");

    origin.cancel();
    let declared_again = open(&world);
    assert_eq!(declared_again.status(), origin.status());
    assert_serves(&world, &declared_again, "again");
    declared_again.remove();

    let restored = Origin::restore(world.origin_spec("out/"), &world.path("archive")).unwrap();
    assert_serves(&world, &restored.with_copy(&copies(&world)).unwrap(), "rollback");
    fs::remove_dir_all(world.path("source")).unwrap();
    let holder =
        CopyHolder::open(&copies(&world), world.key(), world.identity.fingerprint(), &world.path("none"));
    assert_serves(&world, &holder.unwrap(), "removed");
}

#[test]
fn a_restarted_source_copies_the_pieces_that_were_hashed_without_a_copy() {
    for segments in [1, 2, u32::MAX] {
        let world = with_build();
        let earlier = Origin::open(world.origin_spec("out/")).unwrap();
        while earlier.status().segments < segments && !earlier.step().unwrap().is_final {}
        drop(earlier);
        hash(open(&world)).remove();
        reuse_build(&world);
        assert_serves(&world, &open(&world), "a");
    }
}

#[test]
fn a_release_arrives_although_its_copy_is_damaged_or_impossible() {
    let world = with_build();
    let origin = hash(open(&world));
    world.write(&format!("copies/{}/content", "01".repeat(16)), &random(20 * PIECE, 9));
    deliver_all(&origin, &world.sink("a", ""));

    world.next_order();
    fs::remove_dir_all(world.path("copies")).unwrap();
    world.write("copies", b"not a directory");
    deliver_all(&hash(open(&world)), &world.sink("b", ""));
}

#[test]
fn a_cancelled_order_leaves_no_incomplete_copy() {
    let world = with_build();
    let origin = open(&world);
    while origin.step().unwrap().pieces == 0 {}
    origin.cancel();
    assert!(world.names("copies").is_empty());
}

#[test]
fn only_the_least_recently_used_copies_without_a_part_are_evicted() {
    let world = World::new();
    let directory = |number: u8| world.path("copies").join(format!("{number:02x}").repeat(16));
    let create = |number: u8| {
        fs::create_dir_all(directory(number)).unwrap();
        let used_at = std::time::UNIX_EPOCH + Duration::from_secs(number.into());
        File::open(directory(number)).unwrap().set_modified(used_at).unwrap();
    };
    (1..=12).for_each(create);
    let start = Instant::now();
    let at = |minutes: u64| start + Duration::from_secs(60 * minutes);
    let copies = copies(&world);
    let evicted_after = |minutes| {
        copies.evict(at(minutes));
        Vec::from_iter((1..=12).filter(|number| !directory(*number).exists()))
    };
    assert!(evicted_after(20).is_empty(), "control has declared nothing yet");
    copies.set_declared([[1; 16], [2; 16]].into(), at(20));
    assert!(evicted_after(21).is_empty(), "control may not have declared everything yet");
    copies.set_declared([[1; 16]].into(), at(40));
    assert_eq!(evicted_after(41), [3, 4]);
    assert!(!copies.make_room(1 << 62, at(41)));
    assert_eq!(evicted_after(60), [3, 4, 5]);
}
