//! Retries at a write-only destination: they reuse what an earlier order has delivered there, and nothing else.
use super::*;
use crate::Receipts;

fn write_only(world: &World) -> Sink {
    let receipts = Some(Receipts { directory: world.path("receipts"), own: [1; 16], base: None });
    Sink::open(SinkSpec { may_read: false, receipts, ..world.sink_spec("a", "") }).unwrap()
}

/// Runs the next order without a failure, and returns the number of pieces that it has needed.
fn retry(world: &World) -> usize {
    world.next_order();
    let blocks = deliver_all(&world.origin(""), &write_only(world)).blocks;
    world.assert_same("source", "a");
    blocks
}

/// Gives the destination another writer's file with the content and the mtime of the source's.
fn plant(world: &World, name: &str) {
    let source = format!("source/{name}");
    world.write(&format!("a/{name}"), &world.read(&source));
    let modified = fs::metadata(world.path(&source)).unwrap().modified().unwrap();
    File::open(world.path("a").join(name)).unwrap().set_modified(modified).unwrap();
}

#[test]
fn a_retry_needs_only_the_pieces_of_the_files_that_have_failed() {
    for (name, pieces) in [("d0/medium", 3), ("d1/small1", 1)] {
        let world = World::new();
        write_tree(&world, "source");
        world.write(&format!("a/{name}/obstacle"), b"");
        assert_eq!(deliver(&world.origin(""), &write_only(&world)).0.failed, 1);
        fs::remove_dir_all(world.path("a").join(name)).unwrap();
        assert_eq!(retry(&world), pieces, "{name}");
    }
}

#[test]
fn a_retry_reuses_the_files_of_an_order_that_was_cancelled_or_killed() {
    for (restarts, is_cancelled) in [(false, true), (false, false), (true, true)] {
        let world = World::new();
        write_tree(&world, "source");
        world.write("source/z-last", &random(PIECE, 7));
        let origin = world.origin("");
        let mut sink = write_only(&world);
        let mut pieces = missing(&origin, &sink, &mut Traffic::default());
        pieces.sort_unstable();
        let last = (0..origin.status().pieces).find(|piece| {
            origin.block(*piece, crate::Encoding::Plain).unwrap().ends_with(&world.read("source/z-last"))
        });
        pieces.retain(|piece| Some(*piece) != last);
        carry(&origin, &sink, &pieces, &mut Traffic::default());
        if restarts || !is_cancelled {
            sink.flush().unwrap();
        }
        if restarts {
            drop(sink);
            sink = write_only(&world);
        }
        if is_cancelled {
            sink.remove();
        }
        // A killed process runs no destructor.
        std::mem::forget(sink);
        assert_eq!(retry(&world), 1, "restarts: {restarts}, is cancelled: {is_cancelled}");
    }
}

#[test]
fn a_file_that_the_author_has_only_announced_is_never_compared() {
    for (size, pieces) in [(100, 1), (3 * PIECE, 3)] {
        for finishes in [true, false] {
            let world = World::new();
            let guess = random(size, 1);
            world.write("source/guess", &guess);
            plant(&world, "guess");
            let modified = fs::metadata(world.path("source/guess")).unwrap().modified().unwrap();
            let origin = world.origin("");
            // The source withdraws the file instead of sending it.
            world.write("source/guess", &random(size, 2));
            let sink = write_only(&world);
            if finishes {
                assert_eq!(deliver(&origin, &sink).0.failed, 1);
            } else {
                carry(
                    &origin,
                    &sink,
                    &missing(&origin, &sink, &mut Traffic::default()),
                    &mut Traffic::default(),
                );
                sink.flush().unwrap();
            }
            sink.remove();
            world.write("source/guess", &guess);
            File::open(world.path("source/guess")).unwrap().set_modified(modified).unwrap();
            assert_eq!(retry(&world), pieces);
        }
    }
}
