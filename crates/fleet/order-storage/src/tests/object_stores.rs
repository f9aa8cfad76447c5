//! A source on a mounted object store, which starts a download at each open and at each jump within a file.
use std::sync::atomic::AtomicBool;

use dwcp_testkit::fuse::{Mock, Quirks};

use super::*;

#[test]
fn each_pass_over_a_file_is_one_download() {
    let world = World::new();
    let quirks = Quirks { subtype: Some("gcsfuse"), ..Quirks::default() };
    let Some(mock) = Mock::mount(&world.path("source"), quirks) else { return };
    world.write("source/large", &random(6 << 20, 1));

    crate::estimate(&world.tree(""), crate::Unreadable::Count, None, &AtomicBool::new(false)).unwrap();
    assert_eq!(mock.take_downloads().count, 0, "the estimate takes no samples");
    // With a writer, the source reads the file a second time.
    let _writer = File::options().write(true).open(world.path("source/large")).unwrap();
    let origin = world.origin("");
    assert_eq!(mock.take_downloads().count, 2);
    // The pieces are requested in a scattered order.
    deliver_all(&origin, &world.sink("a", ""));
    assert_eq!(mock.take_downloads().count, 1);
    world.assert_same("source", "a");
}
