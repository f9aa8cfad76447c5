//! Kept releases: repeats, rollbacks, local edits, and destinations that were copied or restored.
use std::os::unix::fs::PermissionsExt as _;

use dwcp_abi::ipc::swarm::ReleaseCondition;
use dwcp_abi::wire::TreeOptions;

use super::*;
use crate::{Depth, Inspection, ManifestId};

const SOURCE: &str = "e/live/";

/// The root and the digest of a release.
pub(super) type Identity = [[u8; 32]; 2];

fn deliver_release(world: &World, source: &str, content: &[u8], previous_releases: u8) -> Identity {
    let root = build(world, source, content).status().root.unwrap();
    [root, release(world, source).switch(SwitchSpec { previous_releases, ..SWITCH }).unwrap().digest]
}

/// Starts a rollback in a write-only export, without any partner.
pub(super) fn begin_rollback(world: &World, source: &str, target: Identity) -> Sink {
    world.next_order();
    let release =
        Release::new(ReleaseSpec { restores: Some(target[1]), ..release_spec(world, source) }).unwrap();
    let spec = SinkSpec {
        manifest: ManifestId::Root(target[0]),
        destination: Destination::Release(Box::new(release)),
        source_path: Some(source.into()),
        options: TreeOptions::NONE.with(TreeOptions::DELETE, true),
        may_read: false,
        ..world.sink_spec("a", "")
    };
    let sink = Sink::open(spec).unwrap();
    while sink.has_work() {
        sink.step().unwrap();
    }
    sink
}

fn inspect(world: &World) -> Inspection {
    release(world, SOURCE).inspect(TreeOptions::NONE, &[], Depth::Quick).unwrap()
}

pub(super) fn shell(world: &World, script: &str) {
    let status = std::process::Command::new("sh").args(["-ec", script]).current_dir(world.path("")).status();
    assert!(status.unwrap().success(), "{script}");
}

#[test]
fn a_rollback_needs_only_the_kept_tree_even_on_another_disk() {
    for (first, later) in [(SOURCE, SOURCE), ("e/live", SOURCE), (SOURCE, "e/live"), ("e/live", "e/live")] {
        let world = World::new();
        let removed = deliver_release(&world, first, b"zero", 2);
        let target = deliver_release(&world, first, b"one", 2);
        world.write("a/live/cache", b"added");
        deliver_release(&world, later, b"two", 2);
        deliver_release(&world, later, b"three", 2);
        shell(&world, "cp -a a copy; rm -r a; cp -a copy a");
        let stuck = begin_rollback(&world, first, removed);
        assert!(!stuck.is_complete());
        stuck.remove();
        // A cancelled rollback must leave the tree for the next one.
        begin_rollback(&world, first, target).remove();
        for is_repeat in [false, true] {
            begin_rollback(&world, first, target).finish().unwrap();
            let switched = release(&world, first).switch(SWITCH).unwrap();
            assert_eq!((switched.digest, switched.is_repeat), (target[1], is_repeat));
            assert_eq!([world.read("a/live/file"), world.read("a/live/cache")], [&b"one"[..], b"added"]);
        }
        let records = fs::read_dir(world.path("records")).unwrap().count();
        assert!(records <= 3, "{records} records");
    }
}

#[test]
fn a_rollback_does_not_trust_an_edited_tree_and_saves_the_edit() {
    let world = World::new();
    let target = deliver_release(&world, SOURCE, b"one", 1);
    world.write("a/live/file", b"eno");
    deliver_release(&world, SOURCE, b"two", 1);
    assert!(!begin_rollback(&world, SOURCE, target).is_complete());
    let saved = hidden(&world).into_iter().find(|name| name.contains("-saved-")).unwrap();
    assert_eq!(world.read(&format!("a/{saved}/file")), b"eno");
}

#[test]
fn a_repeated_or_rebuilt_release_does_not_displace_the_previous_one() {
    let world = World::new();
    let good = deliver_release(&world, SOURCE, b"good", 1);
    let bad = deliver_release(&world, SOURCE, b"bad", 1);
    let inode = || fs::metadata(world.path("a/live")).unwrap().ino();
    for (change, is_repeat) in [
        (":", true),
        ("touch -d 2001-01-01 source/e/live/file", false),
        (":", true),
        ("echo >a/live/file", false),
    ] {
        shell(&world, change);
        let before = inode();
        receive(&world, SOURCE, &next_origin(&world, SOURCE));
        let switched = release(&world, SOURCE).switch(SWITCH).unwrap();
        assert_eq!(
            (switched.digest, switched.is_repeat, inode() == before),
            (bad[1], is_repeat, is_repeat),
            "{change}"
        );
        assert_eq!(inspect(&world).condition, ReleaseCondition::Intact);
    }
    assert!(begin_rollback(&world, SOURCE, good).is_complete());
}

#[test]
fn an_inspection_tells_edits_from_restored_and_missing_trees() {
    let world = World::new();
    for name in ["d/x", "d.x", "gone/y", "z"] {
        world.write(&format!("source/e/live/{name}"), b"same");
    }
    let first = deliver_release(&world, SOURCE, b"one", 1);
    shell(&world, "cp -a a snapshot");
    deliver_release(&world, SOURCE, b"two", 1);
    shell(&world, "mv a old; cp -a old a; touch a/live/z");
    assert_eq!(inspect(&world).condition, ReleaseCondition::Intact);
    shell(
        &world,
        "cd a/live; printf owt >file; touch -r ../../old/live/file file; rm -r gone z; mkdir -p new/deep",
    );
    fs::set_permissions(world.path("a/live/d/x"), fs::Permissions::from_mode(0o777)).unwrap();
    for _ in 0..2 {
        assert_eq!(inspect(&world).edits, "2 changed, 3 missing, 1 added");
    }
    shell(&world, "rm -r a; cp -a snapshot a");
    assert_eq!((inspect(&world).condition, inspect(&world).digest), (ReleaseCondition::Other, first[1]));
    shell(&world, "rm -r a/live");
    assert_eq!(inspect(&world).condition, ReleaseCondition::Missing);
}

#[test]
fn a_damaged_inventory_never_hides_an_edit() {
    let world = World::new();
    deliver_release(&world, SOURCE, b"one", 1);
    world.write("a/live/file", b"eno");
    let path = fs::read_dir(world.path("records")).unwrap().next().unwrap().unwrap().path().join("inventory");
    let whole = fs::read(&path).unwrap();
    for index in 0..whole.len() {
        let mut flipped = whole.clone();
        flipped[index] ^= 0x81;
        for bytes in [&flipped[..], &whole[..index]] {
            fs::write(&path, bytes).unwrap();
            let found = release(&world, SOURCE).inspect(TreeOptions::NONE, &[], Depth::Quick);
            assert!(!found.is_ok_and(|found| found.condition == ReleaseCondition::Intact), "{index}");
        }
    }
}
