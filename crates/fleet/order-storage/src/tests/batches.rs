//! Files are read, compared and written in concurrent batches, with the same result as one by one.
use std::os::unix::fs::FileExt as _;
use std::time::Duration;

use dwcp_testkit::fuse::Mock;

use super::*;
use crate::{Accepted, Block, Encoding};

fn accept_together(origin: &Origin, sink: &Sink, pieces: &[u32], damaged: Option<usize>) -> Accepted {
    let mut encoded: Vec<_> =
        pieces.iter().map(|piece| origin.block(*piece, Encoding::Plain).unwrap()).collect();
    if let Some(index) = damaged {
        *encoded[index].last_mut().unwrap() ^= 1;
    }
    let encoded: Vec<_> = encoded.into_iter().map(|bytes| Arc::new(bytes.into())).collect();
    let blocks: Vec<_> = pieces.iter().zip(&encoded).map(|(&piece, bytes)| Block { piece, bytes }).collect();
    sink.accept_all(&blocks).unwrap()
}

#[test]
fn a_batch_survives_duplicates_and_a_corrupt_block_and_is_served_at_once() {
    let world = World::new();
    write_tree(&world, "source");
    let origin = world.origin("");
    let sink = world.sink("a", "");
    let mut pieces = missing(&origin, &sink, &mut Traffic::default());
    let count = pieces.len();
    pieces.extend_from_within(4..);
    let Accepted { held, refused } = accept_together(&origin, &sink, &pieces, Some(3));
    assert!(matches!(refused[..], [(3, Error::Corrupt(_))]), "{refused:?}");
    assert_eq!(held.len(), count - 1);
    assert_eq!(accept_together(&origin, &sink, &pieces, None).held, [pieces[3]]);
    deliver_all(&sink, &world.sink("b", ""));
    assert_eq!(sink.finish().unwrap().failed, 0);
    world.assert_same("source", "a");
    world.assert_same("source", "b");
}

#[test]
fn a_batch_may_have_more_files_than_can_be_open_and_one_that_fails() {
    let world = World::new();
    for number in 0..100 {
        world.write(&format!("source/{number}"), &random(PIECE + 1, number));
    }
    world.write("a/50/obstacle", b"kept");
    let origin = world.origin("");
    let sink = world.sink("a", "");
    let pieces = missing(&origin, &sink, &mut Traffic::default());
    for half in [1, 0] {
        let batch: Vec<_> = pieces.iter().copied().filter(|piece| piece % 2 == half).collect();
        assert_eq!(accept_together(&origin, &sink, &batch, None).refused, []);
    }
    assert_eq!(sink.finish().unwrap().failed, 1);
    fs::remove_dir_all(world.path("a/50")).unwrap();
    fs::remove_file(world.path("source/50")).unwrap();
    world.assert_same("source", "a");
}

#[test]
fn a_file_of_several_batches_arrives_as_one_version_or_fails() {
    for changes in [false, true] {
        let world = World::new();
        world.write("source/large", &random(300 * PIECE + 1, 1));
        // With a writer, the source reads the file again and compares the hash of all batches.
        let writer = File::options().write(true).open(world.path("source/large")).unwrap();
        let origin = Origin::open(world.origin_spec("large")).unwrap();
        let sink = world.sink("a", "");
        while origin.step().unwrap().pieces == 0 {}
        let mut traffic = Traffic::default();
        carry(&origin, &sink, &missing(&origin, &sink, &mut traffic), &mut traffic);
        if changes {
            writer.write_all_at(b"changed", 0).unwrap();
            writer.write_all_at(b"changed", 299 * PIECE as u64).unwrap();
        }
        while !origin.step().unwrap().is_final {}
        assert_eq!(deliver(&origin, &sink).0.failed, u64::from(changes));
        assert!(fs::read(world.path("a/large")).ok() == (!changes).then(|| world.read("source/large")));
    }
}

#[test]
fn a_source_reads_several_files_at_a_time() {
    let world = World::new();
    let Some(mock) = Mock::mount_network(&world.path("source")) else { return };
    for number in 0..100 {
        world.write(&format!("source/{number}"), &random(100, number));
    }
    let origin = Origin::open(world.origin_spec("")).unwrap();
    while origin.step().unwrap().segments == 0 {}
    mock.set_round_trip(Duration::from_millis(5));
    while !origin.step().unwrap().is_final {}
    assert!(mock.concurrent_requests() > 1);
    mock.set_round_trip(Duration::ZERO);
    deliver_all(&origin, &world.sink("a", ""));
    world.assert_same("source", "a");
}

#[test]
fn an_order_leaves_its_cold_source_out_of_the_page_cache() {
    use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
    let world = World::new();
    let files = [("source/small", 10_000), ("source/large", 20 * PIECE)].map(|(name, size)| {
        world.write(name, &random(size, 1));
        let file = File::open(world.path(name)).unwrap();
        file.sync_all().unwrap();
        posix_fadvise(&file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED).unwrap();
        (file, 0..size as u64)
    });
    let cached =
        || files.each_ref().map(|(file, range)| dwcp_sys::residency::cached_pages(file, range).unwrap());
    let before = cached();
    assert_eq!(deliver(&world.origin(""), &world.sink("a", "")).0.failed, 0);
    assert_eq!(cached(), before);
}
