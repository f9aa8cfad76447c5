//! Versions at other paths than the destination, receipts for write-only destinations, and atomic switches.
mod excluded;
mod kept;
mod stable;

use super::*;
use crate::{Base, Deltas, Receipts, Release, ReleaseSpec, SwitchSpec};

/// A source for the next order, whose version is named after that order. Its base is the order before it.
fn next_origin(world: &World, path: &str) -> Origin {
    let base = world.key();
    world.next_order();
    let deltas = Deltas {
        history: world.path("history"),
        destination: world.key().to_vec(),
        version: Some(world.key()),
        base: Some(base),
        baselines: Arc::default(),
    };
    hashed(OriginSpec { deltas: Some(deltas), ..world.origin_spec(path) })
}

fn root(world: &World, node: &str, path: &str) -> Root {
    Root::Export { directory: world.export(node), destination: path.into() }
}

fn prepend(world: &World, path: &str) {
    world.write(path, &[b"more", &world.read(path)[..]].concat());
}

#[test]
fn a_version_is_built_from_a_base_of_any_name_and_form() {
    let world = World::new();
    write_tree(&world, "source/e/first");
    deliver_all(&next_origin(&world, "e/first"), &world.sink("a", "releases/"));
    fs::rename(world.path("source/e/first"), world.path("source/e/out")).unwrap();
    for (source, destination, base, arrival) in [
        ("e/out/", "releases/2/", "releases/first", "a/releases/2"),
        ("e/out", "elsewhere/", "releases/2", "a/elsewhere/out"),
    ] {
        prepend(&world, "source/e/out/large");
        let origin = next_origin(&world, source);
        let base = Some(Base { root: root(&world, "a", base), may_read: true });
        let spec = SinkSpec { base, source_path: Some(source.into()), ..world.sink_spec("a", destination) };
        let traffic = deliver_all(&origin, &Sink::open(spec).unwrap());
        assert!(traffic.block_bytes < 10_000, "{source}: {traffic:?}");
        world.assert_same("source/e/out", arrival);
    }
}

#[test]
fn a_write_only_destination_reuses_only_what_the_author_has_delivered() {
    let world = World::new();
    write_tree(&world, "source");
    let send = |author: u8| {
        let origin = next_origin(&world, "");
        let receipts = Some(Receipts { directory: world.path("receipts"), own: [author; 16], base: None });
        let sink = Sink::open(SinkSpec { may_read: false, receipts, ..world.sink_spec("a", "") }).unwrap();
        let traffic = deliver_all(&origin, &sink);
        world.assert_same("source", "a");
        (traffic.block_bytes, sink.status().bytes_reused)
    };
    assert_eq!(send(1).1, 0);
    assert_eq!(send(1).0, 0);
    prepend(&world, "source/large");
    assert!(send(1).0 < 10_000);

    // Another writer's file is not compared, even if it has the same content, size and mtime.
    fs::copy(world.path("a/large"), world.path("a/copy")).unwrap();
    let modified = fs::metadata(world.path("a/large")).unwrap().modified().unwrap();
    File::open(world.path("a/copy")).unwrap().set_modified(modified).unwrap();
    fs::rename(world.path("a/copy"), world.path("a/large")).unwrap();
    assert!(send(1).0 > 40 * PIECE);
    assert_eq!(send(2).1, 0, "another author has delivered nothing");
}

/// The release `live` of the current order.
fn release(world: &World, source: &str) -> Release {
    Release::new(release_spec(world, source)).unwrap()
}

fn release_spec<'a>(world: &World, source: &'a str) -> ReleaseSpec<'a> {
    ReleaseSpec {
        directory: root(world, "a", ""),
        path: b"/a",
        name: b"live",
        source_path: source.as_bytes(),
        order: world.key(),
        records: world.path("records"),
        restores: None,
    }
}

const SWITCH: SwitchSpec<'static> =
    SwitchSpec { order_id: 1, previous_releases: 1, reverted: None, digest: None, pinned: &[] };

fn reverting(order: [u8; 16]) -> SwitchSpec<'static> {
    SwitchSpec { reverted: Some(order), ..SWITCH }
}

/// Builds the next release from a source with one file, and does not switch to it.
fn build(world: &World, source: &str, content: &[u8]) -> Sink {
    world.write("source/e/live/file", content);
    receive(world, source, &next_origin(world, source))
}

fn receive(world: &World, source: &str, origin: &Origin) -> Sink {
    let sink = Sink::open(SinkSpec {
        destination: Destination::Release(Box::new(release(world, source))),
        base: Some(Base { root: root(world, "a", "live"), may_read: true }),
        source_path: Some(source.into()),
        ..world.sink_spec("a", "")
    });
    let sink = sink.unwrap();
    deliver_all(origin, &sink);
    sink
}

/// The names beside the release.
fn hidden(world: &World) -> Vec<String> {
    world.names("a").into_iter().filter(|name| name.starts_with('.') && !name.contains('/')).collect()
}

#[test]
fn a_release_switches_in_one_step_and_can_be_reverted() {
    for source in ["e/live/", "e/live"] {
        let world = World::new();
        build(&world, source, b"one");
        assert!(!world.path("a/live").exists());
        release(&world, source).switch(SWITCH).unwrap();
        let first = world.key();
        world.next_order();
        assert_fails(
            release(&world, source).switch(reverting(first)),
            ErrorCode::Changed,
            "no previous release",
        );

        let sink = build(&world, source, b"two");
        assert_eq!(world.read("a/live/file"), b"one");
        release(&world, source).switch(SWITCH).unwrap();
        deliver_all(&sink, &world.sink("b", ""));
        sink.remove();
        assert_eq!((world.read("a/live/file"), hidden(&world).len()), (b"two".to_vec(), 2));
        let second = world.key();

        build(&world, source, b"cancelled").remove();
        assert_eq!(hidden(&world).len(), 2);
        world.next_order();
        assert_fails(
            release(&world, source).switch(reverting(first)),
            ErrorCode::Changed,
            "no longer the current",
        );
        release(&world, source).switch(reverting(second)).unwrap();
        assert_eq!(world.read("a/live/file"), b"one");
        world.next_order();
        assert_fails(
            release(&world, source).switch(reverting(second)),
            ErrorCode::Changed,
            "no longer the current",
        );
    }
}

#[test]
fn an_order_that_runs_again_after_its_switch_never_writes_to_the_previous_release() {
    for (source, is_removed) in [("e/live/", false), ("e/live", false), ("e/live/", true)] {
        let world = World::new();
        build(&world, source, b"one");
        release(&world, source).switch(SWITCH).unwrap();
        world.write("source/e/live/file", b"two");
        let origin = next_origin(&world, source);
        for is_repeated in [false, true] {
            if is_repeated && is_removed {
                fs::rename(world.path("a/live"), world.path("a/removed")).unwrap();
            }
            let sink = receive(&world, source, &origin);
            release(&world, source).switch(SWITCH).unwrap();
            sink.remove();
            assert_eq!(world.read("a/live/file"), b"two");
        }
        let second = world.key();
        world.next_order();
        release(&world, source).switch(reverting(second)).unwrap();
        assert_eq!(world.read("a/live/file"), b"one");
    }
}

/// Each case leaves on disk what a crash after one step of the switch would, and then repeats the switch.
#[test]
fn a_switch_that_was_interrupted_at_any_step_completes_once() {
    for steps_done in 0..=3 {
        let world = World::new();
        build(&world, "e/live/", b"old");
        release(&world, "e/live/").switch(SWITCH).unwrap();
        let before = hidden(&world);
        drop(build(&world, "e/live/", b"new"));
        let new = hidden(&world).into_iter().find(|name| !before.contains(name)).unwrap();
        let tree = world.path("a").join(&new);
        if steps_done >= 1 {
            world.write(&format!("a/{new}.{}", fs::metadata(&tree).unwrap().ino()), b"");
        }
        if steps_done >= 2 {
            let here = nix::fcntl::AT_FDCWD;
            let flags = nix::fcntl::RenameFlags::RENAME_EXCHANGE;
            nix::fcntl::renameat2(here, &tree, here, &world.path("a/live"), flags).unwrap();
        }
        if steps_done >= 3 {
            release(&world, "e/live/").switch(SWITCH).unwrap();
        }
        release(&world, "e/live/").switch(SWITCH).unwrap();
        assert_eq!(
            (world.read("a/live/file"), fs::read(tree.join("file")).unwrap()),
            (b"new".into(), b"old".into())
        );
        assert!(hidden(&world).iter().all(|name| name.starts_with(&new)), "{steps_done}");

        // A revert first takes over the previous release, and may be interrupted there.
        let switched = world.key();
        world.next_order();
        if steps_done == 1 {
            let own = format!("a/.live.dwcp-{}", format!("{:02x}", world.key()[0]).repeat(8));
            fs::rename(&tree, world.path(&own)).unwrap();
        }
        for _ in 0..2 {
            release(&world, "e/live/").switch(reverting(switched)).unwrap();
            assert_eq!(world.read("a/live/file"), b"old");
        }
    }
}

#[test]
fn a_release_does_not_replace_a_link_or_publish_a_missing_tree() {
    let world = World::new();
    build(&world, "e/live/", b"new");
    std::os::unix::fs::symlink("elsewhere", world.path("a/live")).unwrap();
    assert_fails(release(&world, "e/live/").switch(SWITCH), ErrorCode::Changed, "symbolic link");
    world.next_order();
    assert_fails(release(&world, "e/live/").switch(SWITCH), ErrorCode::Changed, "was removed");
    assert!(world.path("a/live").is_symlink());
}
