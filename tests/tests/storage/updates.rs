//! The life of a mirror: a first copy, a run that sends nothing, a delta with a deletion, a backup, a renamed
//! directory, and a move.
use std::fs;
use std::os::unix::fs::MetadataExt as _;

use crate::storage::disk::files;
use crate::storage::driver::{Driver, Rig, WAIT, create, succeeded};

const LARGE_BYTES: usize = 400_000;

pub(crate) fn copy_and_update(rig: &Rig) {
    let source = |name: &str| rig.other.join(name);
    // Small files are staged on both sides of the large one, whichever way the directory is listed.
    let small = create(&source("a/small"), 3000);
    create(&source("a/large"), LARGE_BYTES);
    let last = create(&source("a/last"), 10);
    create(&source("gone/file"), 10);
    assert!(rig.push("") >= LARGE_BYTES as u64);

    let inodes = || {
        files(&rig.stored())
            .iter()
            .map(|name| rig.stored().join(name).metadata().unwrap().ino())
            .collect::<Vec<_>>()
    };
    let before = inodes();
    let sent = rig.push("");
    assert!(sent < 3000, "the second run sent {sent} bytes");
    assert_eq!(inodes(), before);

    let large = create(&source("a/large"), LARGE_BYTES + 100);
    fs::remove_dir_all(source("gone")).unwrap();
    let sent = rig.push("--delete");
    assert!(sent < LARGE_BYTES as u64 / 2, "the delta took {sent} bytes");

    create(&source("a/large"), LARGE_BYTES + 200);
    create(&source("a/small"), 3100);
    fs::remove_file(source("a/last")).unwrap();
    rig.push("--delete --backup --backup-dir=../old");
    for (name, content) in [("small", small), ("large", large), ("last", last)] {
        assert!(
            fs::read(rig.disk.server.join("old/a").join(name)).unwrap() == content,
            "the backup of {name} differs"
        );
    }

    fs::rename(source("a"), source("b")).unwrap();
    let sent = rig.push("--delete");
    assert!(sent < LARGE_BYTES as u64 / 10, "the renamed directory took {sent} bytes");

    // An order cannot remove its sources.
    if rig.driver != Driver::Order {
        move_within_the_disk(rig);
    }
}

fn move_within_the_disk(rig: &Rig) {
    let mount = &rig.disk.mount;
    succeeded(&rig.start("--remove-source-files", &mount.join("tree"), &mount.join("moved")).wait());
    let left = files(&rig.stored());
    assert!(left.iter().all(|name| name.to_string_lossy().contains(".nfs")), "{left:?}");
    // NFS keeps a removed source under another name until the service has stored it as a baseline.
    WAIT.until("the sources are closed", || files(&rig.stored()).is_empty());
    fs::remove_dir_all(rig.stored()).unwrap();
    fs::rename(rig.disk.server.join("moved"), rig.stored()).unwrap();
    rig.assert_mirrored();
}
