//! `--remove-source-files` removes a source only if the destination's file is another one, also if a mount shows the
//! same files in both places.
use crate::support::names;
use crate::sync_support::{QUICK_CHECK, Space, assert_clean, assert_fails};
use dwcp_abi::wire::{SyncFlag, TreeOptions};
use dwcp_testkit::{Need, require};

const MOVE: &[SyncFlag] = &[SyncFlag::RemoveSourceFiles];
/// The view at `view` shows the files of `disk`.
const VIEWS: [View; 3] = [
    View {
        needs: &[Need::Fuse, Need::Program("mergerfs")],
        script: "mkdir other; mergerfs -o category.create=ff,minfreespace=1M $PWD/other:$PWD/disk view",
    },
    View {
        needs: &[],
        script: "mkdir upper work; mount -t overlay -o lowerdir=disk,upperdir=upper,workdir=work overlay view",
    },
    OPAQUE_VIEW,
];
const OPAQUE_VIEW: View =
    View { needs: &[Need::Fuse, Need::Program("bindfs")], script: "bindfs --ctime-from-mtime disk view" };

#[derive(Debug, Clone, Copy)]
struct View {
    needs: &'static [Need],
    script: &'static str,
}

fn with_view(view: View) -> Option<Space> {
    if !require(view.needs) {
        return None;
    }
    let space = Space::new();
    space.put("disk/small", "film");
    space.put("disk/large", &"large".repeat(60_000));
    space.mount("view", view.script)
}

#[test]
fn files_survive_a_move_between_a_directory_and_a_view_of_it() {
    let in_place = &[SyncFlag::RemoveSourceFiles, SyncFlag::Inplace][..];
    for view in VIEWS {
        for (from, to) in [("disk", "view"), ("view", "disk")] {
            for (tree, flags) in [(QUICK_CHECK, MOVE), (TreeOptions::CHECKSUM, MOVE), (QUICK_CHECK, in_place)]
            {
                let Some(space) = with_view(view) else { continue };
                let failures = space.sync(from, to, tree, flags);
                assert!(!failures.is_empty(), "{view:?}, from {from}, {flags:?}");
                assert_eq!(names(&space.path("disk")), ["large", "small"], "{view:?}, from {from}");
                assert_eq!(space.read("disk/small"), "film");
            }
        }
    }
}

/// This is the second run after an interrupted move.
#[test]
fn sources_are_removed_if_a_view_has_copies_of_them() {
    for view in VIEWS {
        let Some(space) = with_view(view) else { continue };
        space.put("from/small", "film");
        space.put("from/new", "new");
        space.run("ln from/small from/link; cp -p from/small view/link");
        assert_clean(space.sync("from", "view", QUICK_CHECK, MOVE));
        assert_eq!(names(&space.path("from")), [""; 0], "{view:?}");
        assert_eq!([space.read("view/small"), space.read("view/new")], ["film", "new"]);
    }
}

#[test]
fn a_source_without_a_real_ctime_is_removed_only_if_its_copy_is_new() {
    let Some(space) = with_view(OPAQUE_VIEW) else { return };
    space.put("to/small", "film");
    assert_fails(
        space.sync("view", "to", QUICK_CHECK, MOVE),
        "small: the destination already had such a file",
    );
    assert_eq!(names(&space.path("disk")), ["small"]);
}

#[test]
fn files_survive_a_move_to_another_spelling_of_their_directory() {
    let Some(space) = Space::with_exfat() else { return };
    space.put("usb/photos/1.jpg", "one");
    assert!(!space.sync("usb/photos", "usb/PHOTOS", QUICK_CHECK, MOVE).is_empty());
    assert_eq!(names(&space.path("usb")), ["photos", "photos/1.jpg"]);
    space.put("to/1.jpg", "one");
    assert_clean(space.sync("usb/photos", "to", QUICK_CHECK, MOVE));
    assert_eq!(names(&space.path("usb")), ["photos"]);
}
