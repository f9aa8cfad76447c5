//! Small files that the receiver may have are offered before they are sent.
use crate::support::{Setup, entries, names, offering_scanner, receiver_with, state};
use dwcp_abi::wire::{EntryKind, ErrorCode, TreeOptions};
use dwcp_fstree::{Limits, Receiver};
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, SystemTime};

const TREE: TreeOptions = TreeOptions::SKIP_UNCHANGED.with(TreeOptions::HARD_LINKS, true);

/// Sends a tree. Returns the kinds of the file entries.
fn send(from: &Path, to: &Path) -> Vec<EntryKind> {
    treated(TREE, from, to)
}

fn treated(tree: TreeOptions, from: &Path, to: &Path) -> Vec<EntryKind> {
    let mut scanner = offering_scanner(from, tree, Limits::default());
    let mut receiver: Receiver = receiver_with(to, Setup::of(tree)).unwrap();
    let (mut kinds, mut space, mut end) = (Vec::new(), vec![0; 512 << 10], false);
    while !end {
        assert!(!scanner.must_wait(), "every offer has had a reply");
        let filled = scanner.fill(&mut space);
        let pack = &space[..filled.length];
        kinds.extend(entries(pack).iter().map(|entry| entry.header.kind));
        let unpacked = receiver.unpack(pack).unwrap();
        assert!(unpacked.failures.is_empty(), "{:?}", unpacked.failures);
        assert_eq!(unpacked.offered.offer_id, filled.offers.offer_id);
        if filled.offers.offer_id != 0 {
            scanner.on_offer_reply(unpacked.offered.offer_id, &unpacked.offered.missing);
        }
        end = filled.end;
    }
    let dir_metadata_list = scanner.fill_dir_metadata(&mut space);
    receiver.unpack(&space[..dir_metadata_list.length]).unwrap();
    assert_eq!(receiver.finish().unwrap().failed, 0);
    kinds.retain(|kind| *kind != EntryKind::Directory);
    kinds.sort_by_key(|kind| *kind as u8);
    kinds
}

#[test]
fn only_wanted_files_follow_and_keep_their_other_names() {
    let space = tempfile::tempdir().unwrap();
    let (from, to) = (space.path().join("from"), space.path().join("to"));
    fs::create_dir_all(from.join("inside")).unwrap();
    fs::create_dir(&to).unwrap();
    fs::write(from.join("inside/one"), [1; 1000]).unwrap();
    fs::hard_link(from.join("inside/one"), from.join("other")).unwrap();
    fs::write(from.join("alone"), [2; 1000]).unwrap();
    // Its other name is outside the source.
    fs::hard_link(from.join("alone"), space.path().join("elsewhere")).unwrap();
    let arrived = to.join("from");
    let same = || {
        assert_eq!(state(&from), state(&arrived), "{:?}", names(&arrived));
        let number = |name: &str| fs::metadata(arrived.join(name)).unwrap().ino();
        assert_eq!(number("inside/one"), number("other"));
    };

    use EntryKind::{HardLink, InlineFile, Offered};
    // Missing files are offered again once all names are known.
    let first = [InlineFile, InlineFile, HardLink, Offered, Offered, Offered, Offered];
    assert_eq!(send(&from, &to), first);
    same();
    assert_eq!(send(&from, &to), [HardLink, Offered, Offered]);
    same();
    fs::write(from.join("alone"), [3; 1001]).unwrap();
    assert_eq!(send(&from, &to), [InlineFile, HardLink, Offered, Offered, Offered]);
    same();
}

/// As in a series of snapshots. The file system decides which name is read first.
#[test]
fn new_link_to_an_unchanged_file_sends_no_content() {
    let space = tempfile::tempdir().unwrap();
    let (from, to) = (space.path().join("from"), space.path().join("to"));
    fs::create_dir(&from).unwrap();
    fs::create_dir(&to).unwrap();
    let names: Vec<String> = (0..8).map(|number| format!("name-{number}")).collect();
    fs::write(from.join(&names[0]), [1; 1000]).unwrap();
    names[1..].iter().for_each(|name| fs::hard_link(from.join(&names[0]), from.join(name)).unwrap());
    send(&from, &to);
    let arrived = to.join("from");
    // Each name in turn is the only one at the destination, including the one that is read first.
    for left in &names {
        let others = names.iter().filter(|name| *name != left);
        others.for_each(|name| fs::remove_file(arrived.join(name)).unwrap());
        let kinds = send(&from, &to);
        assert!(!kinds.contains(&EntryKind::InlineFile), "{left}: {kinds:?}");
        assert_eq!(state(&from), state(&arrived));
        assert_eq!(fs::metadata(arrived.join(left)).unwrap().nlink(), 8);
    }
    // A file with different content is not used as a link target.
    names[1..].iter().for_each(|name| fs::remove_file(arrived.join(name)).unwrap());
    fs::write(arrived.join(&names[0]), [2; 999]).unwrap();
    assert!(send(&from, &to).contains(&EntryKind::InlineFile));
    assert_eq!(state(&from), state(&arrived));
}

/// Writes a file whose content and mtime derive from `seconds`.
fn write(path: &Path, seconds: u64) {
    fs::write(path, [seconds as u8; 1000]).unwrap();
    let time = SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
    File::options().write(true).open(path).unwrap().set_modified(time).unwrap();
}

/// The links were sent with an older mtime than the content.
#[test]
fn a_linked_file_that_is_written_to_before_it_is_sent_keeps_its_names() {
    let space = tempfile::tempdir().unwrap();
    let (from, to) = (space.path().join("from"), space.path().join("to"));
    [&from, &to].into_iter().for_each(|root| fs::create_dir(root).unwrap());
    write(&from.join("one"), 2);
    fs::hard_link(from.join("one"), from.join("other")).unwrap();
    let (mut scanner, mut bytes) = (offering_scanner(&from, TREE, Limits::default()), vec![0; 512 << 10]);
    let mut receiver: Receiver = receiver_with(&to, Setup::of(TREE)).unwrap();
    for seconds in 3.. {
        let filled = scanner.fill(&mut bytes);
        let unpacked = receiver.unpack(&bytes[..filled.length]).unwrap();
        assert!(unpacked.failures.is_empty(), "{:?}", unpacked.failures);
        if filled.end {
            break;
        }
        write(&from.join("one"), seconds);
        scanner.on_offer_reply(unpacked.offered.offer_id, &unpacked.offered.missing);
    }
    assert_eq!(receiver.finish().unwrap().failures, []);
    let arrived = to.join("from");
    assert_eq!(fs::read(arrived.join("one")).unwrap(), fs::read(from.join("one")).unwrap());
    assert_eq!(fs::metadata(arrived.join("one")).unwrap().nlink(), 2);
}

/// Its other names were sent as links to it. They must get neither the replacement nor the old version.
#[test]
fn a_linked_file_that_is_replaced_or_gone_before_it_is_sent_is_a_failure() {
    for is_replaced in [true, false] {
        let space = tempfile::tempdir().unwrap();
        let (from, to, new) = (space.path().join("from"), space.path().join("to"), space.path().join("new"));
        let arrived = to.join("from");
        [&from, &arrived].into_iter().for_each(|root| fs::create_dir_all(root).unwrap());
        ["one", "other"].into_iter().for_each(|name| write(&arrived.join(name), 1));
        write(&from.join("one"), 2);
        fs::hard_link(from.join("one"), from.join("other")).unwrap();
        let (mut scanner, mut bytes) = (offering_scanner(&from, TREE, Limits::default()), vec![0; 512 << 10]);
        let mut receiver: Receiver = receiver_with(&to, Setup::of(TREE)).unwrap();
        for round in 0.. {
            let filled = scanner.fill(&mut bytes);
            let pack = &bytes[..filled.length];
            let unpacked = receiver.unpack(pack).unwrap();
            assert_eq!(unpacked.failures.len() as u64, unpacked.omitted, "{:?}", unpacked.failures);
            if filled.end {
                break;
            }
            if round == 0 {
                let packed = entries(pack);
                let first = packed.iter().find(|entry| entry.header.kind == EntryKind::Offered).unwrap();
                let first = space.path().join(str::from_utf8(first.name).unwrap());
                if is_replaced {
                    write(&new, 3);
                    fs::rename(&new, first).unwrap();
                } else {
                    fs::remove_file(first).unwrap();
                }
            }
            scanner.on_offer_reply(unpacked.offered.offer_id, &unpacked.offered.missing);
        }
        let failures = receiver.finish().unwrap().failures;
        assert_eq!((failures.len(), failures[0].code), (1, ErrorCode::Changed), "{failures:?}");
        assert_eq!(fs::metadata(arrived.join("one")).unwrap().nlink(), 1);
    }
}

#[test]
fn repeated_offers_are_pipelined() {
    let space = tempfile::tempdir().unwrap();
    let from = space.path().join("from");
    fs::create_dir(&from).unwrap();
    for name in ["one", "two"] {
        fs::write(from.join(name), [1; 1000]).unwrap();
        fs::hard_link(from.join(name), space.path().join(name)).unwrap();
    }
    let mut scanner = offering_scanner(&from, TREE, Limits { offered_bytes_max: 1000, ..Limits::default() });
    let (mut bytes, mut open_offers) = (vec![0; 512 << 10], Vec::new());
    while !scanner.must_wait() {
        open_offers.push(scanner.fill(&mut bytes).offers.offer_id);
    }
    open_offers.retain(|offer_id| *offer_id != 0);
    assert_eq!(open_offers, [1, 2]);
    open_offers.iter().for_each(|offer_id| scanner.on_offer_reply(*offer_id, &[1]));
    assert_eq!(scanner.fill(&mut bytes).offers.offer_id, 3);
    assert!(!scanner.must_wait(), "the second file is offered without waiting for a reply");
}

/// The receiver can compare the first offer while the scanner fills the next.
#[test]
fn a_large_directory_is_offered_in_parts_without_waiting_for_replies() {
    let space = tempfile::tempdir().unwrap();
    let from = space.path().join("from");
    fs::create_dir(&from).unwrap();
    fs::write(space.path().join("file"), [1; 1000]).unwrap();
    // Links are cheaper to create than files, and this job does not preserve them.
    (0..17_000)
        .for_each(|name| fs::hard_link(space.path().join("file"), from.join(name.to_string())).unwrap());
    let mut scanner = offering_scanner(&from, TreeOptions::SKIP_UNCHANGED, Limits::default());
    let mut bytes = vec![0; 512 << 10];
    let mut offered = Vec::new();
    while !scanner.must_wait() {
        offered.push(scanner.fill(&mut bytes).offers.offered.files);
    }
    assert_eq!(offered, [2048, 2048, 2048, 2048, 2048, 2048, 2048, 2048, 616]);
}

/// With `--checksum`, neither equal nor different mtimes matter.
#[test]
fn contents_are_compared_without_being_sent() {
    let space = tempfile::tempdir().unwrap();
    let (from, to) = (space.path().join("from"), space.path().join("to"));
    let arrived = to.join("from");
    for root in [&from, &arrived] {
        fs::create_dir_all(root).unwrap();
        fs::write(root.join("same"), [1; 1000]).unwrap();
        fs::write(root.join("other"), [2; 1000]).unwrap();
    }
    let date = |root: &Path, name: &str, seconds| {
        let time = SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
        File::options().write(true).open(root.join(name)).unwrap().set_modified(time).unwrap();
    };
    fs::write(from.join("other"), [3; 1000]).unwrap();
    for (root, seconds) in [(&from, 1_000), (&arrived, 2_000)] {
        date(root, "same", seconds);
        date(root, "other", 1_000);
    }
    use EntryKind::{InlineFile, Offered};
    let compared = || treated(TreeOptions::CHECKSUM, &from, &to);
    assert_eq!(compared(), [InlineFile, Offered, Offered]);
    assert_eq!(state(&from), state(&arrived));
    assert_eq!(compared(), [Offered, Offered]);
}
