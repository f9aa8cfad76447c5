//! The layout of manifests, which must stay that of release 0.5.0 for the same files.
use std::os::unix::fs::FileExt as _;

use dwcp_abi::wire::manifest::PieceContent;

use super::*;
use crate::manifest::Manifest;

#[test]
fn files_have_the_pieces_of_the_released_version() {
    let world = World::new();
    // The files are equal in size, because the file system decides their order.
    (0..7).for_each(|number| world.write(&format!("source/small/{number}"), &random(10_000, number)));
    assert_eq!(pieces(&world, "small"), ["3 at 0: 30000", "3 at 0: 30000", "1 at 0: 10000"]);
    world.write("source/empty", b"");
    assert!(pieces(&world, "empty").is_empty());
    world.write("source/large", &random(2 * PIECE + 5, 8));
    assert_eq!(pieces(&world, "large"), ["1 at 0: 32768", "1 at 32768: 32768", "1 at 65536: 5"]);
    File::create(world.path("source/sparse")).unwrap().write_all_at(b"end", PIECE as u64).unwrap();
    assert_eq!(pieces(&world, "sparse"), ["1 at 0: 32768 zeros", "1 at 32768: 3"]);
}

/// Delivers an order, and describes each piece by its number of files, its offset and its length.
fn pieces(world: &World, path: &str) -> Vec<String> {
    world.next_order();
    let origin = world.origin(path);
    deliver_all(&origin, &world.sink("receiver", ""));
    world.assert_same("source", "receiver");
    let id = world.sink_spec("receiver", "").manifest;
    let manifest = Manifest::open_in(&world.origin_spec(path).directory, id).unwrap();
    let describe = |number| {
        let segment = manifest.segment_of(number).unwrap();
        let piece = segment.piece(number);
        let kind = if matches!(piece.content, PieceContent::Zeros) { " zeros" } else { "" };
        format!("{} at {}: {}{kind}", piece.extents.len(), piece.extents[0].offset, piece.length)
    };
    (0..origin.status().pieces).map(describe).collect()
}
