//! Tests of the search for a finished order's files.
use dwcp_fstree::Request;

use super::*;

/// Delivers a tree of 62 files into a directory that has other data.
fn delivered() -> World {
    let world = World::new();
    write_tree(&world, "source/tree");
    world.write("site/in/other", b"other");
    deliver_all(&world.origin("tree"), &world.sink("site", "in/"));
    world
}

/// The expected files, the lost ones, and whether nothing has the tree's name.
fn look(world: &World, settled_by: u64) -> (u64, u64, bool) {
    let root = Root::Export { directory: world.export("site"), destination: "in/".into() };
    let request = Request::of_order(TreeOptions::NONE, &[]).unwrap();
    let found = crate::presence(&world.path("state/site-1"), &root, &request, settled_by).unwrap();
    (found.files, found.lost, found.is_vacant)
}

#[test]
fn lost_files_are_counted_whatever_else_the_destination_has() {
    let world = delivered();
    assert_eq!(look(&world, 0), (62, 0, false));
    fs::rename(world.path("site/in/tree/large"), world.path("site/in/tree/renamed")).unwrap();
    assert_eq!(look(&world, 0), (62, 1, false));
    fs::remove_dir_all(world.path("site/in/tree/d1")).unwrap();
    world.write("site/in/tree/d1", b"a file in the place of the directory");
    assert_eq!(look(&world, 0), (62, 16, false));
    fs::remove_dir_all(world.path("site/in/tree")).unwrap();
    assert_eq!(look(&world, 0), (62, 62, true));
}

#[test]
fn files_that_a_later_order_has_removed_are_not_lost() {
    let world = delivered();
    fs::remove_file(world.path("site/in/tree/large")).unwrap();
    assert_eq!(look(&world, 7), (61, 0, false));
    fs::remove_file(world.path("site/in/tree/d0/medium")).unwrap();
    assert_eq!(look(&world, 7), (61, 1, false));
    // The cluster forgets old orders.
    assert_eq!(look(&world, 0), (61, 1, false));
}

#[test]
fn an_unmounted_disk_settles_nothing() {
    let world = delivered();
    fs::rename(world.path("site/in"), world.path("site/unmounted")).unwrap();
    assert_eq!(look(&world, 7), (62, 62, true));
    fs::rename(world.path("site/unmounted"), world.path("site/in")).unwrap();
    assert_eq!(look(&world, 7), (62, 0, false));
}
