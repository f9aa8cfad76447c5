//! Small files are sent as deltas if the receiver has an old version.
use crate::support::{Setup, entries, header, offering_scanner, pack, receiver, receiver_with};
use dwcp_abi::wire::{EntryHeader, EntryKind, ErrorCode, TreeOptions};
use dwcp_fstree::{Limits, Scanner, TreeError};
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

const TREE: TreeOptions = TreeOptions::SKIP_UNCHANGED;

/// The source, the destination, and the source's path inside the destination.
fn directories() -> (tempfile::TempDir, PathBuf, PathBuf, PathBuf) {
    let space = tempfile::tempdir().unwrap();
    let (from, to) = (space.path().join("from"), space.path().join("to"));
    let arrived = to.join("from");
    fs::create_dir(&from).unwrap();
    fs::create_dir_all(&arrived).unwrap();
    (space, from, to, arrived)
}

fn text(length: usize, seed: u32) -> Vec<u8> {
    let line = |at: u32| format!("{at}: {:x}\n", (at + seed).wrapping_mul(2_654_435_761)).into_bytes();
    (0..).flat_map(line).take(length).collect()
}

/// Writes an old version, and a new one with one more line.
fn write_versions(old: &Path, next: &Path, content: &[u8]) {
    fs::write(old, content).unwrap();
    let (front, back) = content.split_at(content.len() / 2);
    fs::write(next, [front, b"a line that is new\n", back].concat()).unwrap();
}

/// Sends a tree, delivering each pack twice. Returns how many files were offered,
/// sent whole, and sent as deltas.
fn send(from: &Path, to: &Path, setup: Setup) -> Result<[usize; 3], TreeError> {
    deliver(scanner(from), to, setup)
}

fn scanner(from: &Path) -> Scanner {
    offering_scanner(from, TREE, Limits::default())
}

fn deliver(mut scanner: Scanner, to: &Path, setup: Setup) -> Result<[usize; 3], TreeError> {
    let mut receiver = receiver_with(to, setup)?;
    let (mut kinds, mut space, mut end) = (Vec::new(), vec![0; 512 << 10], false);
    while !end {
        assert!(!scanner.must_wait(), "every offer has had a reply");
        let filled = scanner.fill(&mut space);
        let pack = &space[..filled.length];
        kinds.extend(entries(pack).iter().map(|entry| entry.header.kind));
        let unpacked = receiver.unpack(pack)?;
        assert!(unpacked.failures.is_empty(), "{:?}", unpacked.failures);
        assert_eq!(unpacked.bytes, filled.bytes, "a delta counts with the size of its file");
        assert!(
            filled.bytes == 0 || filled.offers.pack_bytes == filled.length as u64,
            "the pack's own size is reported"
        );
        assert!(receiver.unpack(pack)?.failures.is_empty());
        if unpacked.offered.offer_id != 0 {
            assert!(unpacked.offered.missing.len() < 16_000, "it fits a frame");
            scanner.on_offer_reply(unpacked.offered.offer_id, &unpacked.offered.missing);
        }
        end = filled.end;
    }
    assert_eq!(receiver.finish()?.failed, 0);
    let count = |wanted| kinds.iter().filter(|kind| **kind == wanted).count();
    Ok([EntryKind::Offered, EntryKind::InlineFile, EntryKind::Patched].map(count))
}

fn with_patches() -> Setup {
    Setup::of(TREE).deltas()
}

#[track_caller]
fn assert_arrived(from: &Path, arrived: &Path) {
    for entry in fs::read_dir(from).unwrap() {
        let name = entry.unwrap().file_name();
        assert!(fs::read(from.join(&name)).unwrap() == fs::read(arrived.join(&name)).unwrap(), "{name:?}");
    }
}

#[test]
fn only_files_with_a_similar_old_version_are_patched() {
    let (_space, from, to, arrived) = directories();
    write_versions(&arrived.join("changed"), &from.join("changed"), &text(20_000, 1));
    write_versions(&arrived.join("tiny"), &from.join("tiny"), &text(1000, 2));
    // Each size is unique, or rename detection would find a candidate.
    fs::write(from.join("new"), text(21_000, 3)).unwrap();
    fs::write(from.join("other"), text(22_000, 4)).unwrap();
    fs::write(arrived.join("other"), vec![7_u8; 30_000]).unwrap();
    fs::write(from.join("file"), text(23_000, 5)).unwrap();
    std::os::unix::fs::symlink(from.join("file"), arrived.join("file")).unwrap();
    assert_eq!(send(&from, &to, with_patches()).unwrap(), [5, 4, 1]);
    assert_arrived(&from, &arrived);
}

#[test]
fn files_whose_signatures_do_not_fit_are_offered_again() {
    let (_space, from, to, arrived) = directories();
    for number in 0..250 {
        let name = number.to_string();
        write_versions(&arrived.join(&name), &from.join(&name), &text(10_000, number * 1000));
    }
    let [offered, whole, patched] = send(&from, &to, with_patches()).unwrap();
    assert!(offered > 300 && offered <= 500, "{offered}");
    assert_eq!((whole, patched), (0, 250));
    assert_arrived(&from, &arrived);
}

/// Gives the destination `count` files with an old mtime, and the source the same files. Those for which `is_edited`
/// holds get other content of the same size.
fn write_touched(from: &Path, arrived: &Path, count: u32, is_edited: impl Fn(u32) -> bool) {
    for number in 0..count {
        let mut content = text(10_000 + number as usize, number * 1000);
        write_dated(&arrived.join(number.to_string()), &content);
        content[5000] ^= u8::from(is_edited(number));
        fs::write(from.join(number.to_string()), &content).unwrap();
    }
}

#[test]
fn touched_files_stay_and_edited_ones_among_them_are_patched() {
    let (space, from, to, arrived) = directories();
    write_touched(&from, &arrived, 600, |number| number % 50 == 0);
    // This name is in a snapshot, which must keep its mtime.
    let snapshot = space.path().join("snapshot");
    fs::create_dir(&snapshot).unwrap();
    let linked = || (1..600).step_by(50).map(|number| number.to_string());
    linked().for_each(|name| fs::hard_link(arrived.join(&name), snapshot.join(&name)).unwrap());
    let [_, whole, patched] = send(&from, &to, with_patches()).unwrap();
    // The first reply has room for the signatures of about 85 files.
    assert!(whole == 0 && (24..130).contains(&patched), "{whole} {patched}");
    assert_arrived(&from, &arrived);
    let modified = |path: PathBuf| fs::metadata(path).unwrap().modified().unwrap();
    for name in (0..600).map(|number| number.to_string()) {
        assert_eq!(modified(from.join(&name)), modified(arrived.join(&name)), "{name}");
    }
    assert!(linked().all(|name| fs::metadata(snapshot.join(name)).unwrap().mtime() == 1_000_000_000));
}

/// The files of the first reply suggest that the others need no signatures either.
#[test]
fn files_are_still_patched_if_the_guess_that_they_were_only_touched_is_wrong() {
    let (_space, from, to, arrived) = directories();
    write_touched(&from, &arrived, 600, |_| false);
    let mut space = vec![0; 512 << 10];
    let length = scanner(&from).fill(&mut space).length;
    let offers =
        entries(&space[..length]).into_iter().filter(|entry| entry.header.kind == EntryKind::Offered);
    for offer in offers.skip(100) {
        let name = std::str::from_utf8(offer.name).unwrap().strip_prefix("from/").unwrap();
        let mut content = fs::read(from.join(name)).unwrap();
        content[7] ^= 1;
        fs::write(from.join(name), content).unwrap();
    }
    let [offered, whole, patched] = send(&from, &to, with_patches()).unwrap();
    assert!(offered > 1200 && whole == 0 && patched >= 500, "{offered} {whole} {patched}");
    assert_arrived(&from, &arrived);
}

/// Writes a file with the mtime of the hand-made headers.
fn write_dated(path: &Path, content: &[u8]) {
    fs::write(path, content).unwrap();
    let time = SystemTime::UNIX_EPOCH + Duration::new(1_000_000_000, 5);
    File::options().write(true).open(path).unwrap().set_modified(time).unwrap();
}

/// Simulates `mv old new`, except that one file has different content with the same size and mtime.
#[test]
fn renamed_files_are_copied_if_their_content_matches() {
    let (_space, from, to, arrived) = directories();
    let (old, new) = (arrived.join("old"), from.join("new"));
    [&old, &new].into_iter().for_each(|directory| fs::create_dir(directory).unwrap());
    for number in 0..10 {
        let (name, length) = (number.to_string(), 300 + number);
        write_dated(&old.join(&name), &text(length, 1));
        write_dated(&new.join(&name), &text(length, if number == 7 { 2 } else { 1 }));
    }
    assert_eq!(send(&from, &to, with_patches()).unwrap(), [20, 1, 0]);
    assert_arrived(&new, &arrived.join("new"));
}

/// Each file has taken the name of the next, so all names but the last exist with other content.
#[test]
fn rotated_files_are_copied_from_their_old_names() {
    let (_space, from, to, arrived) = directories();
    for number in 0..5 {
        let content = text(20_000 + number, number as u32);
        write_dated(&arrived.join(format!("log.{number}")), &content);
        write_dated(&from.join(format!("log.{}", number + 1)), &content);
    }
    fs::write(from.join("log.0"), text(30_000, 9)).unwrap();
    assert_eq!(send(&from, &to, with_patches()).unwrap(), [11, 1, 0]);
    assert_arrived(&from, &arrived);
}

#[test]
fn write_only_peer_learns_nothing_about_other_names() {
    let (_space, _from, to, arrived) = directories();
    write_dated(&arrived.join("other"), &text(20_000, 1));
    assert!(signature_bytes(&to, with_patches()) > 0);
    assert_eq!(signature_bytes(&to, with_patches().write_only()), 0);
}

#[test]
fn file_is_resent_whole_if_its_old_version_changes() {
    let (space, from, to, arrived) = directories();
    let (theirs, ours) = (text(20_000, 9), arrived.join("file"));
    write_versions(&ours, &from.join("file"), &text(20_000, 1));
    write_versions(&arrived.join("other"), &from.join("other"), &text(20_000, 2));
    let since = changed_after(&arrived.join("other"), &space.path().join("clock"));
    let mut scanner = scanner(&from);
    let mut bytes = vec![0; 512 << 10];
    // Each pack gets a new receiver, so the content that was signed is no longer in memory when its patch arrives.
    let mut send_pack = |scanner: &mut Scanner| {
        let length = scanner.fill(&mut bytes).length;
        receiver_with(&to, with_patches())?.unpack(&bytes[..length])
    };
    let offered = send_pack(&mut scanner).unwrap().offered;
    scanner.on_offer_reply(offered.offer_id, &offered.missing);
    fs::write(&ours, &theirs).unwrap();
    let error = send_pack(&mut scanner).unwrap_err();
    assert_eq!(error.code(), ErrorCode::Again, "{error}");
    assert!(fs::read(&ours).unwrap() == theirs, "the changed file was not replaced");
    let setup = with_patches().placed_since(Some(since));
    assert_eq!(send(&from, &to, setup).unwrap(), [2, 1, 1]);
    assert_arrived(&from, &arrived);
}

/// Waits until the file system's clock has passed the file's ctime, and returns that time. The clock ticks only every
/// few milliseconds.
fn changed_after(file: &Path, clock: &Path) -> (i64, i64) {
    let changed = |path: &Path| {
        let found = fs::metadata(path).unwrap();
        (found.ctime(), found.ctime_nsec())
    };
    loop {
        fs::write(clock, b"tick").unwrap();
        if changed(clock) > changed(file) {
            return changed(clock);
        }
    }
}

#[test]
fn on_a_fast_path_all_files_are_sent_whole() {
    let (_space, from, to, arrived) = directories();
    write_versions(&arrived.join("file"), &from.join("file"), &text(20_000, 1));
    let mut scanner = scanner(&from);
    scanner.set_fast_path(true);
    assert_eq!(deliver(scanner, &to, with_patches()).unwrap(), [1, 1, 0]);
    assert_arrived(&from, &arrived);
}

/// A sender could offer files that it does not have, to learn what the receiver has.
#[test]
fn no_signatures_for_tiny_files_or_without_comparison() {
    let (_space, from, to, arrived) = directories();
    for length in [3, 2000] {
        fs::write(arrived.join("file"), text(length, 1)).unwrap();
        assert_eq!(signature_bytes(&to, with_patches()), 0, "of {length} bytes");
    }
    write_versions(&arrived.join("file"), &from.join("file"), &text(20_000, 1));
    assert!(signature_bytes(&to, with_patches()) > 100);
    assert_eq!(signature_bytes(&to, Setup::default().deltas()), 0);
    assert_eq!(send(&from, &to, Setup::default().deltas()).unwrap(), [1, 1, 0]);
}

/// The number of signature bytes in the reply to an offer.
fn signature_bytes(to: &Path, setup: Setup) -> usize {
    let offered = EntryHeader { object: 1, size: 20_000, ..header(EntryKind::Offered) };
    let offer = pack(&[(offered, b"from/file", b"")]);
    let missing = receiver_with(to, setup).unwrap().unpack(&offer).unwrap().offered.missing;
    assert_eq!(missing[0], 1, "it is wanted");
    missing.len() - 1
}

/// Deltas would let a write-only peer test guesses about a file's content.
#[test]
fn write_only_peer_gets_no_signatures_and_cannot_guess() {
    let (_space, from, to, arrived) = directories();
    write_versions(&arrived.join("file"), &from.join("file"), &text(20_000, 1));
    let setup = with_patches().write_only();
    assert_eq!(send(&from, &to, setup).unwrap(), [1, 1, 0]);
    let content = text(20_000, 1);
    let sums = dwcp_compression::block_sums(&content, 1 << 50);
    let guess = dwcp_compression::make_patch(&content, 1 << 50, content.len() as u32, &sums).unwrap();
    for existing in [&content[..], b"another"] {
        fs::write(to.join("pin"), existing).unwrap();
        let guess = pack(&[(header(EntryKind::Patched), b"pin", &guess)]);
        let unpacked = receiver(to.join("")).unpack(&guess).unwrap();
        assert_eq!(unpacked.failures[0].code, ErrorCode::Protocol);
    }
}
