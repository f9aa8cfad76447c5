//! Trees arrive as they do with `dwcp send`, from the source or through a forwarder.
use std::ffi::OsStr;
use std::fs::Permissions;
use std::os::unix::fs::{FileExt as _, PermissionsExt as _, symlink};
use std::sync::atomic::AtomicBool;

use super::*;
use crate::{Encoding, Estimate, Unreadable};

fn estimate(tree: &Tree, stop: &AtomicBool) -> Result<Estimate, Error> {
    crate::estimate(tree, Unreadable::Count, None, stop).map(|(found, _)| found)
}

#[test]
fn tree_arrives_through_a_forwarder_that_has_not_finished() {
    let world = World::new();
    write_tree(&world, "source/tree");
    for size in [0, 1, PIECE / 2, PIECE / 2 + 1, PIECE, PIECE + 1] {
        world.write(&format!("source/tree/sizes/{size}"), &random(size, 7));
    }
    world.write("source/tree/zeros", &[0; 2 * PIECE + 1]);
    fs::write(world.path("source/tree").join(OsStr::from_bytes(b"odd \n\xff name")), "odd").unwrap();
    symlink("/nowhere", world.path("source/tree/link")).unwrap();
    fs::create_dir(world.path("source/tree/empty")).unwrap();
    fs::set_permissions(world.path("source/tree/large"), Permissions::from_mode(0o440)).unwrap();
    fs::set_permissions(world.path("source/tree/d1"), Permissions::from_mode(0o750)).unwrap();
    let (origin, first, second) = (world.origin("tree"), world.sink("a", "in/"), world.sink("b", "in/"));
    let mut traffic = Traffic::default();
    let pieces = missing(&origin, &first, &mut traffic);
    assert_eq!(missing(&first, &second, &mut traffic), pieces);
    for (index, piece) in pieces.iter().enumerate() {
        assert_eq!(first.block(*piece, Encoding::Plain), Err(Error::Unavailable));
        carry(&origin, &first, &[*piece], &mut traffic);
        if index % 5 == 0 {
            first.flush().unwrap();
        }
        carry(&first, &second, &[*piece], &mut traffic);
    }
    for (sink, node) in [(&first, "a/in"), (&second, "b/in")] {
        let summary = sink.finish().unwrap();
        assert_eq!((summary.files, summary.failed, summary.causes.len()), (70, 0, 0));
        world.assert_same("source", node);
    }
    deliver_all(&second, &world.sink("c", ""));
    world.assert_same("source", "c");
}

#[test]
fn trailing_slashes_and_destinations_follow_send() {
    let world = World::new();
    world.write("source/tree/small", b"small");
    world.write("source/tree/large", &random(3 * PIECE, 1));
    let cases = [
        ("tree", "to", "to/tree/large", "large"),
        ("tree/", "to", "to/large", "large"),
        ("tree/large", "to/", "to/large", "large"),
        ("tree/large", "to/renamed", "to/renamed", "large"),
        ("tree/small", "renamed", "renamed", "small"),
    ];
    for (number, (source, destination, arrives, file)) in cases.into_iter().enumerate() {
        world.next_order();
        let (node, next) = (format!("first{number}"), format!("second{number}"));
        let sink = world.sink(&node, destination);
        deliver_all(&world.origin(source), &sink);
        deliver_all(&sink, &world.sink(&next, destination));
        assert!(
            world.read(&format!("{next}/{arrives}")) == world.read(&format!("source/tree/{file}")),
            "{source}"
        );
    }
}

#[test]
fn no_file_has_its_name_before_it_is_complete() {
    let world = World::new();
    world.write("source/large", &random(5 * PIECE, 1));
    let (origin, sink, mut traffic) = (world.origin("large"), world.sink("a", ""), Traffic::default());
    let pieces = missing(&origin, &sink, &mut traffic);
    carry(&origin, &sink, &pieces[1..], &mut traffic);
    sink.flush().unwrap();
    assert!(matches!(&world.names("a")[..], [name] if name.ends_with(".part")));
    assert_eq!((sink.finish(), sink.is_complete()), (Err(Error::Unavailable), false));
    carry(&origin, &sink, &pieces[..1], &mut traffic);
    assert_eq!(sink.accept(0, &origin.block(0, Encoding::Plain).unwrap()), Ok(Vec::new()));
    world.assert_same("source", "a");
}

#[test]
fn pieces_are_served_while_hashing_continues() {
    let world = World::new();
    world.write("source/large", &random(100 * PIECE, 1));
    let (origin, sink) = (Origin::open(world.origin_spec("large")).unwrap(), world.sink("a", ""));
    while origin.step().unwrap().pieces == 0 {}
    let status = origin.status();
    assert_eq!((status.pieces, status.has_manifest, status.bytes_total), (32, false, 100 * PIECE as u64));
    let mut traffic = Traffic::default();
    carry(&origin, &sink, &missing(&origin, &sink, &mut traffic), &mut traffic);
    assert_eq!((sink.status().pieces_held, sink.is_complete()), (32, false));
    while !origin.step().unwrap().is_final {}
    deliver_all(&origin, &sink);
    world.assert_same("source", "a");
}

#[test]
fn more_large_files_than_can_be_open_are_received_at_once() {
    let world = World::new();
    (0..80).for_each(|number| world.write(&format!("source/{number}"), &random(PIECE + 1, number)));
    let (origin, sink, mut traffic) = (world.origin(""), world.sink("a", ""), Traffic::default());
    let mut pieces = missing(&origin, &sink, &mut traffic);
    pieces.sort_by_key(|piece| piece % 2);
    carry(&origin, &sink, &pieces[..80], &mut traffic);
    assert!(pieces[..80].iter().all(|piece| sink.block(*piece, Encoding::Plain).is_ok()));
    carry(&origin, &sink, &pieces[80..], &mut traffic);
    assert_eq!(sink.finish().unwrap().failed, 0);
    world.assert_same("source", "a");
}

#[test]
fn listing_of_many_segments_arrives() {
    let world = World::new();
    let deep = format!("source/{0}/{0}/{0}", "n".repeat(250));
    (0..900).for_each(|number| world.write(&format!("{deep}/{number}"), number.to_string().as_bytes()));
    let origin = world.origin("");
    assert!(origin.status().segments > 3);
    deliver_all(&origin, &world.sink("a", ""));
    world.assert_same("source", "a");
}

#[test]
fn holes_are_neither_sent_nor_allocated() {
    let world = World::new();
    world.write("source/image", b"start");
    let image = File::options().write(true).open(world.path("source/image")).unwrap();
    image.write_all_at(b"middle", 40 << 20).unwrap();
    image.set_len(80 << 20).unwrap();
    let traffic = deliver_all(&world.origin("image"), &world.sink("a", ""));
    assert_eq!(traffic.blocks, 2);
    let (arrived, mut middle) = (File::open(world.path("a/image")).unwrap(), [0; 7]);
    arrived.read_exact_at(&mut middle, 40 << 20).unwrap();
    let metadata = arrived.metadata().unwrap();
    assert_eq!((&middle, metadata.len()), (b"middle\0", 80 << 20));
    assert!(metadata.blocks() * 512 < 1 << 20);
}

#[test]
fn compressed_blocks_are_forwarded_unchanged() {
    let world = World::new();
    world.write("source/text", &text(4 * PIECE, 1));
    let origin = world.origin("text");
    let sink = world.sink("a", "");
    let mut traffic = Traffic::default();
    carry(&origin, &sink, &missing(&origin, &sink, &mut traffic), &mut traffic);
    assert!(traffic.block_bytes < 3 * PIECE);
    assert_eq!(sink.block(2, Encoding::Plain), origin.block(2, Encoding::Plain).map(compressed));
    sink.finish().unwrap();
    assert!(sink.block(2, Encoding::Plain).unwrap().len() > PIECE, "a finished receiver reads its files");
}

#[test]
fn filters_hard_links_and_delete_apply() {
    let world = World::new();
    for path in ["source/tree/kept", "source/tree/built.o", "a/tree/extra", "a/tree/local.o", "a/outside"] {
        world.write(path, path.as_bytes());
    }
    fs::hard_link(world.path("source/tree/kept"), world.path("source/tree/second")).unwrap();
    let (options, filters) =
        (TreeOptions::DELETE.with(TreeOptions::HARD_LINKS, true), b"\x02\x03\0*.o".to_vec());
    let tree = Tree { options, filters: filters.clone(), ..world.tree("tree") };
    let origin = hashed(OriginSpec { tree, ..world.origin_spec("tree") });
    let (sink, mut traffic) =
        (Sink::open(SinkSpec { options, filters, ..world.sink_spec("a", "") }).unwrap(), Traffic::default());
    carry(&origin, &sink, &missing(&origin, &sink, &mut traffic), &mut traffic);
    assert!(world.path("a/tree/extra").exists(), "nothing is deleted before the end");
    assert_eq!(sink.finish().unwrap().deleted, 1);
    assert_eq!(world.names("a"), ["outside", "tree", "tree/kept", "tree/local.o", "tree/second"]);
    assert_eq!(fs::metadata(world.path("a/tree/second")).unwrap().nlink(), 2);
}

#[test]
fn set_id_bits_need_the_privileged_right() {
    let world = World::new();
    world.write("source/program", b"program");
    fs::set_permissions(world.path("source/program"), Permissions::from_mode(0o4755)).unwrap();
    let tree = Tree { options: TreeOptions::OWNER, ..world.tree("program") };
    let origin = hashed(OriginSpec { tree, ..world.origin_spec("program") });
    for (node, privileged) in [("a", false), ("b", true)] {
        let spec = SinkSpec { options: TreeOptions::OWNER, privileged, ..world.sink_spec(node, "") };
        let lines = dwcp_outcome::released::write(&deliver(&origin, &Sink::open(spec).unwrap()).0.causes);
        assert_eq!(lines.contains("not `privileged`"), !privileged, "{lines}");
        let is_set = fs::metadata(world.path(node).join("program")).unwrap().mode() & 0o4000 != 0;
        assert_eq!(is_set, privileged && !lines.contains("owners are not kept"));
    }
}

#[test]
fn entry_that_cannot_be_placed_fails_alone() {
    let world = World::new();
    write_tree(&world, "source");
    world.write("a/large/occupied", b"stays");
    let (summary, _) = deliver(&world.origin(""), &world.sink("a", ""));
    assert!(matches!(&summary.causes[..], [cause] if *cause.path == *b"large"), "{summary:?}");
    assert_eq!((summary.failed, world.read("a/large/occupied")), (1, b"stays".to_vec()));
    world.assert_same("source/d0", "a/d0");
}

#[test]
fn estimate_counts_and_samples() {
    let world = World::new();
    world.write("source/tree/random", &random(9 << 20, 1));
    world.write("source/tree/pattern", &b"pattern ".repeat(3 << 17));
    let found = estimate(&world.tree("tree"), &AtomicBool::new(false)).unwrap();
    assert_eq!((found.files, found.entries, found.bytes, found.is_directory), (2, 3, 12 << 20, true));
    assert!((9 << 20..10 << 20).contains(&found.coded_bytes), "{found:?}");
    assert!(!estimate(&world.tree("tree/random"), &AtomicBool::new(false)).unwrap().is_directory);
    assert_fails(estimate(&world.tree("tree"), &AtomicBool::new(true)), ErrorCode::Cancelled, "cancelled");
}

#[test]
fn missing_or_escaping_source_is_refused() {
    let world = World::new();
    world.write("secret/file", b"secret");
    world.write("source/file", b"file");
    symlink(world.path("secret"), world.path("source/link")).unwrap();
    let cases = [
        ("absent", ErrorCode::NotFound, "absent"),
        ("../secret/file", ErrorCode::Forbidden, ".."),
        ("link/file", ErrorCode::Forbidden, "leads out of the export"),
    ];
    for (path, code, phrase) in cases {
        assert_fails(estimate(&world.tree(path), &AtomicBool::new(false)), code, phrase);
        let hashed = Origin::open(world.origin_spec(path))
            .and_then(|origin| (0..9).try_for_each(|_| origin.step().map(drop)));
        assert_fails(hashed, code, phrase);
    }
}

#[test]
fn a_saved_listing_gives_the_same_estimate_and_manifest_as_a_scan() {
    let world = World::new();
    write_tree(&world, "source/tree");
    let stop = AtomicBool::new(false);
    let (found, saved) =
        crate::estimate(&world.tree("tree"), Unreadable::Count, Some(world.space.path()), &stop).unwrap();
    assert_eq!(found, estimate(&world.tree("tree"), &stop).unwrap());
    let scanned = world.origin("tree");
    world.write("source/tree/not listed", b"later");
    let spec = OriginSpec { directory: world.path("state/listed"), ..world.origin_spec("tree") };
    let listed = Origin::open(spec).unwrap().with_listing(saved);
    while !listed.step().unwrap().is_final {}
    assert_eq!(listed.status(), scanned.status());
    for number in 0..scanned.status().segments {
        assert_eq!(listed.segment(number), scanned.segment(number));
    }
}
