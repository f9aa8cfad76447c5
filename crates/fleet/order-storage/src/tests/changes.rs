//! Source files that change during an order fail at every receiver, and no other file does.
use std::os::unix::fs::{FileExt as _, symlink};

use dwcp_outcome::CauseKind;

use super::*;
use crate::Encoding;

/// Changes a byte and restores the mtime.
fn change_secretly(world: &World, path: &str, offset: u64) {
    let file = File::options().read(true).write(true).open(world.path(path)).unwrap();
    let (before, mut byte) = (file.metadata().unwrap(), [0]);
    file.read_exact_at(&mut byte, offset).unwrap();
    file.write_all_at(&[!byte[0]], offset).unwrap();
    // The ctime may have a resolution of several milliseconds.
    let ctime = |found: &fs::Metadata| (found.ctime(), found.ctime_nsec());
    loop {
        file.set_modified(before.modified().unwrap()).unwrap();
        if ctime(&file.metadata().unwrap()) != ctime(&before) {
            break;
        }
    }
}

#[test]
fn files_that_change_after_hashing_fail_at_every_receiver() {
    let world = World::new();
    write_tree(&world, "source");
    let origin = world.origin("");
    change_secretly(&world, "source/large", 20 * PIECE as u64);
    change_secretly(&world, "source/d1/small5", 3);
    fs::remove_file(world.path("source/d2/small6")).unwrap();
    let spec = |node: &str| {
        world.write(&format!("{node}/large"), b"old");
        world.write(&format!("{node}/extra"), b"extra");
        SinkSpec { options: TreeOptions::DELETE, ..world.sink_spec(node, "") }
    };
    let (first, second, mut traffic) =
        (Sink::open(spec("a")).unwrap(), Sink::open(spec("b")).unwrap(), Traffic::default());
    missing(&origin, &second, &mut traffic);
    for piece in missing(&origin, &first, &mut traffic) {
        if !first.accept(piece, &origin.block(piece, Encoding::Plain).unwrap()).unwrap().is_empty() {
            first.flush().unwrap();
            carry(&first, &second, &[piece], &mut traffic);
        }
    }
    for (sink, node) in [(&first, "a"), (&second, "b")] {
        let summary = sink.finish().unwrap();
        let changed = summary.causes.iter().filter(|cause| cause.kind == CauseKind::Changed);
        assert_eq!((summary.failed, changed.count(), summary.deleted), (3, 3, 0), "{summary:?}");
        assert_eq!(world.read(&format!("{node}/large")), b"old");
        let mut expected = world.names("source");
        expected.retain(|name| name != "d1/small5");
        expected.insert(expected.len() - 1, "extra".into());
        assert_eq!(world.names(node), expected);
        world.assert_same("source/d3", &format!("{node}/d3"));
    }
}

#[test]
fn file_that_changes_while_it_is_hashed_is_never_mixed() {
    for restarts in [false, true] {
        let world = World::new();
        world.write("source/large", &random(70 * PIECE, 1));
        let (mut origin, sink) = (Origin::open(world.origin_spec("large")).unwrap(), world.sink("a", ""));
        while origin.step().unwrap().pieces == 0 {}
        let mut traffic = Traffic::default();
        carry(&origin, &sink, &missing(&origin, &sink, &mut traffic), &mut traffic);
        change_secretly(&world, "source/large", 0);
        change_secretly(&world, "source/large", 69 * PIECE as u64);
        if restarts {
            origin = Origin::open(world.origin_spec("large")).unwrap();
        }
        while !origin.step().unwrap().is_final {}
        assert_eq!(deliver(&origin, &sink).0.failed, 1);
        assert_eq!(world.names("a"), [""; 0]);
    }
}

/// The file is too large to be read ahead, so the second read compares the digests of its pieces.
#[test]
fn second_read_of_a_file_without_content_id_tells_growth_from_change() {
    for is_changed in [false, true] {
        let world = World::new();
        let content = random(300 * PIECE + 5, 1);
        world.write("source/earlier/file", &random(2 * PIECE, 2));
        world.write("source/later/large", &content);
        let origin = Origin::open(world.origin_spec("")).unwrap();
        while origin.step().unwrap().pieces == 0 {}
        let sink = world.sink("a", "");
        let mut traffic = Traffic::default();
        carry(&origin, &sink, &missing(&origin, &sink, &mut traffic), &mut traffic);
        let file = File::options().write(true).open(world.path("source/later/large")).unwrap();
        file.write_all_at(b"more", content.len() as u64).unwrap();
        if is_changed {
            change_secretly(&world, "source/later/large", 0);
        }
        while !origin.step().unwrap().is_final {}
        assert_eq!(deliver(&origin, &sink).0.failed, u64::from(is_changed));
        assert!(fs::read(world.path("a/later/large")).ok() == (!is_changed).then_some(content));
    }
}

/// An open writer causes a second read, which must find a file that is read ahead unchanged.
#[test]
fn file_with_an_idle_writer_arrives() {
    let world = World::new();
    world.write("source/large", &[random(40 * PIECE, 1), vec![0; PIECE], random(5, 2)].concat());
    let _writer = File::options().write(true).open(world.path("source/large")).unwrap();
    deliver_all(&world.origin(""), &world.sink("a", ""));
    world.assert_same("source", "a");
}

#[test]
fn changes_between_scan_and_hashing_are_taken_as_they_are() {
    let world = World::new();
    for name in ["grows", "vanishes", "stays"] {
        world.write(&format!("source/{name}"), b"content");
    }
    let origin = Origin::open(world.origin_spec("")).unwrap();
    while origin.step().unwrap().segments == 0 {}
    world.write("source/grows", &random(2 * PIECE, 1));
    fs::remove_file(world.path("source/vanishes")).unwrap();
    while !origin.step().unwrap().is_final {}
    let (summary, _) = deliver(&origin, &world.sink("a", ""));
    assert_eq!((summary.files, summary.failed), (2, 0));
    assert_eq!(summary.causes[0].kind, CauseKind::Vanished, "{summary:?}");
    world.assert_same("source", "a");
}

#[test]
fn forwarder_never_serves_what_replaced_a_file() {
    let world = World::new();
    world.write("source/tree/large", &random(2 * PIECE, 1));
    let sink = world.sink("a", "");
    deliver_all(&world.origin("tree"), &sink);
    change_secretly(&world, "a/tree/large", 0);
    assert_eq!(sink.block(0, Encoding::Plain), Err(Error::Unavailable));
    assert!(sink.block(1, Encoding::Plain).is_ok());
    fs::rename(world.path("a/tree"), world.path("outside")).unwrap();
    symlink(world.path("outside"), world.path("a/tree")).unwrap();
    assert_eq!(sink.block(1, Encoding::Plain), Err(Error::Unavailable));
}

#[test]
fn a_source_without_files_deletes_nothing() {
    let world = World::new();
    fs::create_dir_all(world.path("source/tree")).unwrap();
    world.write("a/tree/kept", b"kept");
    let origin = world.origin("tree");
    let sink = Sink::open(SinkSpec { options: TreeOptions::DELETE, ..world.sink_spec("a", "") }).unwrap();
    sink.add_segment(&origin.segment(0).unwrap()).unwrap();
    assert_fails(sink.add_segment(&origin.segment(1).unwrap()), ErrorCode::Changed, "no files");
    assert_eq!(world.read("a/tree/kept"), b"kept");
}

/// Databases end their pages with a CRC-32C. The checksum of such a page does not depend on its content.
#[test]
fn change_that_keeps_the_checksum_is_withdrawn() {
    let page = |seed: u8| {
        let content = vec![seed; PIECE - 4];
        [&content[..], &dwcp_sys::checksum::crc32c(&content).to_le_bytes()].concat()
    };
    assert_eq!(dwcp_sys::checksum::crc32c(&page(1)), dwcp_sys::checksum::crc32c(&page(2)));
    let world = World::new();
    world.write("source/table", &[page(1), page(1)].concat());
    let file = File::options().write(true).open(world.path("source/table")).unwrap();
    file.set_modified(std::time::UNIX_EPOCH).unwrap();
    drop(file);
    let origin = world.origin("");
    world.write("source/table", &[page(1), page(2)].concat());
    let sink = world.sink("a", "");
    let pieces = missing(&origin, &sink, &mut Traffic::default());
    carry(&origin, &sink, &pieces, &mut Traffic::default());
    assert_eq!(sink.finish().unwrap().failed, 1);
    assert!(!world.path("a/table").exists());
}
