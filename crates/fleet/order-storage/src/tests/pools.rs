//! Stored copies: storing, listing, serving other orders, verifying and removing.
use std::fs::Permissions;
use std::os::unix::fs::{PermissionsExt as _, symlink};

use dwcp_sys::identity::Fingerprint;

use super::*;
use crate::{CopyInfo, Encoding, Fault, Pool};

fn pool(world: &World, node: &str) -> Pool {
    Pool::new(Arc::new(world.export(node)))
}

fn copy_spec(world: &World, node: &str, name: &str) -> SinkSpec {
    let destination = Destination::Pool { pool: pool(world, node), name: name.into(), rule: b"rule".into() };
    SinkSpec { destination, ..world.sink_spec(node, "") }
}

/// Stores a tree as the copy `scan` at node `a`, and returns its root.
fn store(world: &World) -> [u8; 32] {
    write_tree(world, "source/tree");
    let (origin, sink) = (world.origin("tree"), Sink::open(copy_spec(world, "a", "scan")).unwrap());
    deliver_all(&origin, &sink);
    sink.remove();
    origin.remove();
    world.next_order();
    origin.status().root.unwrap()
}

#[test]
fn stored_copies_serve_later_orders_together() {
    let world = World::new();
    let root = store(&world);
    let manifest = ManifestId::Root(root);
    let first = pool(&world, "a").open("scan", root).unwrap();
    deliver_all(&first, &Sink::open(SinkSpec { manifest, ..copy_spec(&world, "b", "scan") }).unwrap());
    let second = pool(&world, "b").open("scan", root).unwrap();
    let (sink, mut traffic) =
        (Sink::open(SinkSpec { manifest, ..world.sink_spec("c", "") }).unwrap(), Traffic::default());
    let pieces = missing(&second, &sink, &mut traffic);
    carry(&first, &sink, &pieces[..20], &mut traffic);
    carry(&second, &sink, &pieces[20..], &mut traffic);
    let Summary { files, bytes, .. } = sink.finish().unwrap();
    world.assert_same("source", "c");
    world.write("b/unrelated/file", b"file");
    let listed = pool(&world, "b").list().unwrap();
    let verified_ms = listed[0].verified_ms;
    let expected =
        CopyInfo { name: "scan".into(), rule: b"rule".into(), root: Some(root), verified_ms, bytes, files };
    assert_eq!(listed, [expected]);
    let block = second.block(3, Encoding::Plain).unwrap();
    assert!(first.check(3, &block).is_ok() && matches!(first.check(4, &block), Err(Error::Corrupt(_))));
}

#[test]
fn damage_is_found_and_repaired() {
    let world = World::new();
    let root = store(&world);
    let copy = pool(&world, "a").open("scan", root).unwrap();
    let open = |node| {
        Sink::open(SinkSpec { manifest: ManifestId::Root(root), ..copy_spec(&world, node, "scan") }).unwrap()
    };
    let other = open("b");
    deliver_all(&copy, &other);
    let damaged = || -> Vec<u32> {
        (0..copy.status().pieces).filter(|piece| copy.verify_piece(*piece).is_err()).collect()
    };
    assert_eq!(damaged(), [0; 0]);
    let mut large = world.read("a/scan/data/tree/large");
    large[PIECE] ^= 1;
    world.write("a/scan/data/tree/large", &large);
    let [piece] = damaged()[..] else { panic!("{:?}", damaged()) };
    assert_eq!(copy.block(u32::MAX, Encoding::Plain), Err(Error::Unavailable));
    assert_eq!(copy.take_damage(), None, "a request for a piece that does not exist is no damage");
    assert_eq!(copy.block(piece, Encoding::Plain), Err(Error::Unavailable));
    assert_eq!(copy.take_damage().unwrap().text, "tree/large has other content");
    assert_eq!((deliver_all(&other, &open("a")).blocks, damaged()), (1, Vec::new()));
    assert_fails(
        pool(&world, "a").open("scan", [0; 32]).map_err(Error::from),
        ErrorCode::Integrity,
        "another data set",
    );
}

#[test]
fn incomplete_copy_is_not_served_and_is_removed_with_its_order() {
    let world = World::new();
    write_tree(&world, "source/tree");
    let (origin, sink) = (world.origin("tree"), Sink::open(copy_spec(&world, "a", "scan")).unwrap());
    fs::remove_file(world.path("source/tree/d1/small5")).unwrap();
    assert_eq!(deliver(&origin, &sink).0.failed, 1);
    assert_eq!(pool(&world, "a").list().unwrap()[0].root, None);
    let opened = pool(&world, "a").open("scan", origin.status().root.unwrap());
    assert_fails(opened.map_err(Error::from), ErrorCode::NotFound, "no complete copy");
    assert_fails(Sink::open(copy_spec(&world, "a", "scan")), ErrorCode::Again, "an earlier order");
    sink.remove();
    assert_eq!(world.names("a"), [""; 0]);
}

#[test]
fn copy_is_not_overwritten_and_respects_its_reservation() {
    let world = World::new();
    store(&world);
    let origin = world.origin("tree");
    let cases = [
        ("scan", u64::MAX, ErrorCode::Forbidden, "another data set"),
        ("new", 1000, ErrorCode::Changed, "reserved"),
    ];
    for (name, bytes_max, code, phrase) in cases {
        let sink = Sink::open(SinkSpec { bytes_max, ..copy_spec(&world, "a", name) }).unwrap();
        sink.add_segment(&origin.segment(0).unwrap()).unwrap();
        assert_fails(sink.add_segment(&origin.segment(1).unwrap()), code, phrase);
        sink.remove();
    }
    assert_eq!(pool(&world, "a").list().unwrap().len(), 1);
    world.assert_same("source", "a/scan/data");
}

#[test]
fn removal_touches_only_the_copy() {
    let world = World::new();
    store(&world);
    world.write("outside/file", b"outside");
    world.write("a/unrelated/file", b"unrelated");
    symlink(world.path("outside"), world.path("a/scan/data/link")).unwrap();
    symlink("scan", world.path("a/alias")).unwrap();
    fs::set_permissions(world.path("a/scan/data/tree/d1"), Permissions::from_mode(0o500)).unwrap();
    let pool = pool(&world, "a");
    for name in ["unrelated", "alias", "../outside", "scan/data", "", "."] {
        assert_fails(pool.remove(name), ErrorCode::Forbidden, "");
        assert_fails(Sink::open(copy_spec(&world, "a", name)), ErrorCode::Forbidden, "");
    }
    assert_eq!((pool.remove("scan"), pool.remove("scan")), (Ok(()), Ok(())));
    assert_eq!(world.names("a"), ["alias", "unrelated", "unrelated/file"]);
    assert_eq!(world.read("outside/file"), b"outside");
}

#[test]
fn verification_names_each_kind_of_damage() {
    type Harm = fn(&std::path::Path) -> std::io::Result<()>;
    let cases: [(Harm, &str); 7] = [
        (|copy| fs::remove_file(copy.join("data/tree/file")), "tree/file is missing"),
        (|copy| fs::remove_file(copy.join("data/tree/empty")), "tree/empty is missing"),
        (|copy| fs::write(copy.join("data/tree/file"), "content and more"), "tree/file has another size"),
        (|copy| fs::write(copy.join("data/tree/file"), "CONTENT"), "tree/file has other content"),
        (
            |copy| {
                fs::remove_file(copy.join("data/tree/link"))
                    .and_then(|()| symlink("other", copy.join("data/tree/link")))
            },
            "tree/link has another target",
        ),
        (|copy| fs::remove_dir_all(copy.join("data")), "tree/empty is missing"),
        (
            |copy| {
                let manifest = fs::read(copy.join("manifest"))?;
                fs::write(copy.join("manifest"), &manifest[..manifest.len() - 1])
            },
            "the manifest is truncated",
        ),
    ];
    for (harm, expected) in cases {
        let world = World::new();
        world.write("source/tree/file", b"content");
        world.write("source/tree/empty", b"");
        symlink("file", world.path("source/tree/link")).unwrap();
        let origin = world.origin("tree");
        deliver_all(&origin, &Sink::open(copy_spec(&world, "a", "scan")).unwrap());
        let verify = || {
            let copy = pool(&world, "a").open("scan", origin.status().root.unwrap())?;
            copy.verify_entries()?;
            copy.verify_piece(0)
        };
        assert_eq!(verify(), Ok(7));
        harm(&world.path("a/scan")).unwrap();
        let Err(Fault::Damaged(damage)) = verify() else { panic!("{expected}: {:?}", verify()) };
        assert!(damage.text.contains(expected), "{expected}: {}", damage.text);
    }
}

#[test]
fn one_of_the_nodes_that_claim_a_pool_at_the_same_moment_owns_it() {
    let world = World::new();
    // The pool has a copy but no owner, like one of release 0.2.0.
    store(&world);
    let pool = pool(&world, "a");
    let nodes = [1, 2, 3, 4].map(|number| Fingerprint([number; 32]));
    for _ in 0..5 {
        let start = std::sync::Barrier::new(nodes.len());
        let claim = |node| {
            start.wait();
            pool.claim(node)
        };
        let results = std::thread::scope(|scope| {
            nodes.each_ref().map(|node| scope.spawn(move || claim(node))).map(|thread| thread.join().unwrap())
        });
        assert_eq!(results.iter().filter(|result| result.is_ok()).count(), 1, "{results:?}");
        for (node, result) in nodes.iter().zip(results) {
            assert_eq!(pool.claim(node), result);
            if result.is_err() {
                assert_fails(result, ErrorCode::Changed, "delete .dwcp-owner");
            }
        }
        fs::remove_file(world.path("a/.dwcp-owner")).unwrap();
    }
    assert_eq!(fs::read_dir(world.path("a")).unwrap().count(), 1, "only the copy remains");
}
