//! Restarts of the source and of receivers, and cleanup.
use std::os::unix::fs::FileExt as _;

use super::*;
use crate::Encoding;

fn partial_file(world: &World, node: &str) -> PathBuf {
    world.path(node).join(world.names(node).iter().find(|name| name.ends_with(".part")).unwrap())
}

#[test]
fn source_that_restarts_after_every_step_publishes_the_same_manifest() {
    let world = World::new();
    write_tree(&world, "source");
    world.write("source/d2/long", &random(100 * PIECE, 1));
    let segments = |origin: &Origin| -> Vec<_> {
        (0..origin.status().segments).map(|number| origin.segment(number)).collect()
    };
    let uninterrupted = world.origin("");
    let expected = segments(&uninterrupted);
    uninterrupted.remove();
    let origin = loop {
        let origin = Origin::open(world.origin_spec("")).unwrap();
        let before = origin.status();
        if before.is_final {
            break origin;
        }
        while origin.step().unwrap().segments == before.segments {}
        // A crash can leave the start of another segment.
        let manifest = File::options().write(true).open(world.path("state/source-1/manifest")).unwrap();
        manifest.write_all_at(b"\x70\0\0\0torn", manifest.metadata().unwrap().len()).unwrap();
    };
    assert!(expected.len() > 4 && segments(&origin) == expected);
    deliver_all(&origin, &world.sink("a", ""));
    world.assert_same("source", "a");
}

#[test]
fn receiver_resumes_without_trusting_its_files() {
    for may_read in [true, false] {
        let world = World::new();
        write_tree(&world, "source");
        let (origin, mut traffic) = (world.origin(""), Traffic::default());
        let open = || Sink::open(SinkSpec { may_read, ..world.sink_spec("a", "") }).unwrap();
        let sink = open();
        let mut pieces = missing(&origin, &sink, &mut traffic);
        let is_large = |piece: &u32| origin.block(*piece, Encoding::Plain).unwrap().len() > PIECE;
        pieces.sort_by_key(|piece| (is_large(piece), *piece));
        carry(&origin, &sink, &pieces[..pieces.len() - 3], &mut traffic);
        sink.flush().unwrap();
        drop(sink);
        // A power failure loses a write whose mark has reached the disk.
        File::options()
            .write(true)
            .open(partial_file(&world, "a"))
            .unwrap()
            .write_all_at(&[0; 4096], 0)
            .unwrap();
        let sink = open();
        let traffic = deliver_all(&origin, &sink);
        assert_eq!((traffic.manifest_bytes, traffic.blocks), (0, 4), "{may_read}");
        world.assert_same("source", "a");
    }
}

#[test]
fn finished_receiver_serves_after_a_restart_and_changes_nothing() {
    let world = World::new();
    write_tree(&world, "source");
    world.write("a/extra", b"extra");
    let origin = world.origin("");
    let open = || Sink::open(SinkSpec { options: TreeOptions::DELETE, ..world.sink_spec("a", "") }).unwrap();
    let (summary, _) = deliver(&origin, &open());
    world.write("a/later", b"later");
    let sink = open();
    let (again, traffic) = deliver(&origin, &sink);
    assert_eq!((again, summary.deleted, traffic.blocks), (summary, 1, 0));
    deliver_all(&sink, &world.sink("b", ""));
    world.assert_same("source", "b");
    sink.remove();
    assert!(world.path("a/later").exists() && !world.path("state/a-1").exists());
}

#[test]
fn removal_leaves_no_temporary_file_or_state() {
    for restarts in [false, true] {
        let world = World::new();
        write_tree(&world, "source");
        let (origin, mut sink, mut traffic) = (world.origin(""), world.sink("a", ""), Traffic::default());
        let pieces = missing(&origin, &sink, &mut traffic);
        carry(&origin, &sink, &pieces[..20], &mut traffic);
        assert!(partial_file(&world, "a").exists());
        if restarts {
            drop(sink);
            sink = world.sink("a", "");
        }
        sink.remove();
        let block = origin.block(pieces[20], Encoding::Plain).unwrap();
        assert_fails(sink.accept(pieces[20], &block), ErrorCode::Cancelled, "has ended");
        origin.remove();
        assert!(!world.names("a").iter().any(|name| name.contains(".dwcp")));
        assert_eq!(world.names("state"), [""; 0]);
    }
}

#[test]
fn partial_file_that_was_removed_while_closed_is_received_again() {
    let world = World::new();
    (0..70).for_each(|number| world.write(&format!("source/{number}"), &random(PIECE + 1, number)));
    let (origin, sink, mut traffic) = (world.origin(""), world.sink("a", ""), Traffic::default());
    missing(&origin, &sink, &mut traffic);
    carry(&origin, &sink, &[0], &mut traffic);
    let first = partial_file(&world, "a");
    carry(&origin, &sink, &(2..140).step_by(2).collect::<Vec<_>>(), &mut traffic);
    fs::remove_file(first).unwrap();
    assert_fails(sink.accept(1, &origin.block(1, Encoding::Plain).unwrap()), ErrorCode::Again, "was removed");
    drop(sink);
    assert_eq!(deliver_all(&origin, &world.sink("a", "")).blocks, 71);
    world.assert_same("source", "a");
}

#[test]
fn source_that_lost_its_manifest_is_detected() {
    let world = World::new();
    world.write("source/large", &random(70 * PIECE, 1));
    let (origin, sink) = (world.origin("large"), world.sink("a", ""));
    (0..2).for_each(|number| assert!(sink.add_segment(&origin.segment(number).unwrap()).is_ok()));
    origin.remove();
    world.write("source/large", &random(70 * PIECE, 2));
    assert_fails(
        sink.add_segment(&world.origin("large").segment(2).unwrap()),
        ErrorCode::Changed,
        "lost its manifest",
    );
}
