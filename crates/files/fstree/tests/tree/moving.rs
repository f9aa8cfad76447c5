//! `--remove-source-files` removes a source only if the destination's file is another one, also if a mount shows the
//! same files in both places, and only if that file has the source's content.
use crate::support::{Setup, deliver_sending, names, receiver_with, source};
use crate::sync_support::{QUICK_CHECK, Space, assert_clean, assert_fails, spec};
use dwcp_abi::codec::{Encoded as _, Reader};
use dwcp_abi::wire::{ReportRecord, SyncFlag, TreeOptions};
use dwcp_fstree::SentFiles;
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

/// Files that are packed, offered and sent as objects.
const SIZES: [usize; 3] = [9, 3000, 200_000];

/// Runs a move up to the removal of its sources.
fn deliver_move(space: &Space, receiver: Setup, tree: TreeOptions) -> SentFiles {
    let mut scanner = Setup::of(tree).sync(&spec(MOVE)).scanner(source(space.path("from/"))).for_transfer();
    assert_eq!(
        deliver_sending(&mut scanner, receiver_with(space.path("to"), receiver).unwrap()).failures,
        []
    );
    scanner.sent_files().unwrap()
}

/// On another disk, a directory can have the inode number and the ctime of a source, which would then stay.
#[test]
fn a_directory_is_no_evidence_against_a_source() {
    let space = Space::new();
    space.put("from/sub/new", "new");
    space.put("to/sub/old", "old");
    let sent = deliver_move(&space, space.setup(QUICK_CHECK, MOVE), QUICK_CHECK);
    let report = std::fs::read(space.path("report")).unwrap();
    let mut reader = Reader::new(&report);
    while let Ok(record) = ReportRecord::read(&mut reader) {
        assert!(!matches!(record, ReportRecord::Found(_)), "{record:?}");
    }
    assert_eq!(remove(&space, sent), Ok(()));
}

fn remove(space: &Space, sent: SentFiles) -> Result<(), String> {
    sent.remove(&std::fs::read(space.path("report")).unwrap(), || Ok(()))
}

#[test]
fn a_source_that_was_not_sent_is_removed_only_if_its_content_is_equal() {
    use SyncFlag::{Append, DelayUpdates, Inplace, SizeOnly, Update};
    for size in SIZES {
        for flags in [&[][..], &[SizeOnly], &[Update], &[Inplace], &[Append, Inplace], &[DelayUpdates]] {
            let space = Space::new();
            for (path, letter) in
                [("from/equal", "e"), ("to/equal", "e"), ("from/other", "n"), ("to/other", "o")]
            {
                space.put(path, &letter.repeat(size));
            }
            assert_fails(
                space.sync("from", "to", QUICK_CHECK, &[MOVE, flags].concat()),
                "other: the destination's file",
            );
            assert_eq!(space.list("from"), "other", "{size} {flags:?}");
            assert_eq!(space.read("to/other"), "o".repeat(size));
            assert_clean(space.sync("from", "to", TreeOptions::CHECKSUM, MOVE));
            assert_eq!((space.list("from"), space.read("to/other")), (String::new(), "n".repeat(size)));
        }
    }
}

#[test]
fn a_hard_link_stays_with_a_first_name_that_was_not_stored() {
    for flags in [&[][..], &[SyncFlag::IgnoreExisting]] {
        let space = Space::new();
        space.put("from/a", "new");
        space.put("to/a", "old");
        space.run("ln from/a from/b");
        let tree = QUICK_CHECK.with(TreeOptions::HARD_LINKS, true);
        space.sync("from", "to", tree, &[MOVE, flags, &[SyncFlag::Rsync]].concat());
        assert_eq!(space.list("from"), "a b", "{flags:?}");
    }
}

#[test]
fn a_retry_does_not_take_a_recent_file_for_its_own() {
    for size in SIZES {
        for is_write_only in [false, true] {
            let space = Space::new();
            space.put("from/file", &"n".repeat(size));
            space.put("to/file", &"o".repeat(size));
            let retry = space.setup(TreeOptions::NONE, MOVE).placed_since(Some((0, 0)));
            let retry = if is_write_only { retry.write_only() } else { retry };
            let removal = remove(&space, deliver_move(&space, retry, TreeOptions::NONE));
            // A write-only peer learns no digest, so it sends the file.
            assert_eq!(removal.is_ok(), is_write_only);
            assert_eq!(space.read(if is_write_only { "to/file" } else { "from/file" }), "n".repeat(size));
        }
    }
}

#[test]
fn a_source_that_is_rewritten_with_its_old_mtime_stays() {
    let space = Space::new();
    space.put("from/file", "one");
    let sent = deliver_move(&space, space.setup(QUICK_CHECK, MOVE), QUICK_CHECK);
    let ctime = || {
        dwcp_fstree::FileStamp::of_file(std::fs::File::open(space.path("from/file")).unwrap()).unwrap().ctime
    };
    let before = ctime();
    while ctime() == before {
        space.put("from/file", "two");
    }
    assert!(remove(&space, sent).unwrap_err().contains("changed since it was sent"));
    assert_eq!(space.read("from/file"), "two");
}
