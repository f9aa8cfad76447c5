//! Pieces that the receiver has under other names, or that occur twice in an order.
use super::*;

/// The number of blocks that the next order of `source/tree` needs.
fn blocks(world: &World, may_read: bool) -> usize {
    world.next_order();
    let sink = Sink::open(SinkSpec { may_read, ..world.sink_spec("a", "") }).unwrap();
    deliver_all(&world.origin("tree"), &sink).blocks
}

#[test]
fn moved_directory_is_reused_only_by_an_author_who_may_read_it() {
    for may_read in [true, false] {
        let world = World::new();
        write_tree(&world, "source/tree/old");
        let first = blocks(&world, true);
        fs::rename(world.path("source/tree/old"), world.path("source/tree/new")).unwrap();
        assert_eq!(blocks(&world, may_read), if may_read { 0 } else { first });
        world.assert_same("source/tree/new", "a/tree/new");
    }
}

#[test]
fn swapped_files_and_an_edited_copy_need_one_piece() {
    let world = World::new();
    let mut dump = random(200 * PIECE, 1);
    world.write("source/tree/dump-1", &dump);
    world.write("source/tree/x", &random(150 * PIECE, 2));
    world.write("source/tree/y", &random(151 * PIECE, 3));
    blocks(&world, true);
    dump[9 * PIECE] ^= 1;
    world.write("source/tree/dump-2", &dump);
    let top = world.path("source/tree");
    for (from, to) in [("x", "z"), ("y", "x"), ("z", "y")] {
        fs::rename(top.join(from), top.join(to)).unwrap();
    }
    assert_eq!(blocks(&world, true), 1);
    world.assert_same("source/tree", "a/tree");
}

#[test]
fn piece_of_one_clone_fills_the_others() {
    let world = World::new();
    for name in ["x", "y", "z"] {
        world.write(&format!("source/tree/{name}"), &random(20 * PIECE, 1));
    }
    let origin = world.origin("tree");
    let sink = world.sink("a", "");
    let mut traffic = Traffic::default();
    let mut pieces = missing(&origin, &sink, &mut traffic);
    pieces.retain(|piece| *piece < 20);
    carry(&origin, &sink, &pieces, &mut traffic);
    sink.finish().unwrap();
    world.assert_same("source/tree", "a/tree");
}
