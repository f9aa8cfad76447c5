//! Small files that the receiver already has cost only their metadata.
use std::fs;
use std::path::{Path, PathBuf};

use dwcp_abi::ipc::{Command, Counts, Outcome, PauseJob};
use dwcp_abi::wire::TreeOptions;
use dwcp_testkit::data::random_bytes;
use dwcp_testkit::{FaultProxy, address};

use crate::pair::data::{assert_same, files, is_temporary};
use crate::pair::node::{CLEAR, pair, pair_over};

const DIRECTORIES: usize = 20;
const FILES: usize = 20;
const LENGTH: usize = 10_000;
const TOTAL: u64 = (DIRECTORIES * FILES * LENGTH) as u64;
/// Allowance for names, sizes, times and framing.
const OVERHEAD: u64 = 100_000;

fn many(source: &Path) {
    for directory in 0..DIRECTORIES {
        let directory_path = source.join(format!("{directory}"));
        fs::create_dir_all(&directory_path).unwrap();
        for file in 0..FILES {
            let seed = (directory * FILES + file) as u64;
            fs::write(directory_path.join(format!("{file}")), random_bytes(LENGTH, seed)).unwrap();
        }
    }
    // One file is too small to be offered, and one is empty.
    fs::write(source.join("small"), b"small").unwrap();
    fs::write(source.join("empty"), b"").unwrap();
}

#[test]
fn unchanged_files_cost_their_metadata() {
    let (directory, mut sender, receiver) = pair(CLEAR);
    let (source, arrived) = (directory.path().join("source"), receiver.export().join("source"));
    many(&source);
    sender.tree = TreeOptions::SKIP_UNCHANGED;
    let mut sent = |job| {
        sender.send(job, &[&source], "data/");
        let end = sender.end_of(job);
        end.assert_done();
        assert_same(&source, &arrived);
        let counts = end.counts;
        assert_counts_all(&source, &counts);
        counts.bytes_wire
    };
    let first = sent(1);
    assert!((TOTAL..TOTAL + 2 * OVERHEAD).contains(&first), "{first} bytes for the first time");
    let second = sent(2);
    assert!(second < OVERHEAD, "{second} bytes though nothing changed");
    fs::write(source.join("3/3"), random_bytes(LENGTH + 5, 1)).unwrap();
    fs::write(source.join("4/new"), random_bytes(LENGTH, 2)).unwrap();
    fs::remove_file(arrived.join("5/5")).unwrap();
    let third = sent(3);
    assert!(third < OVERHEAD + 4 * LENGTH as u64, "{third} bytes for three files");
}

#[test]
fn files_of_equal_content_cost_their_metadata() {
    let (directory, mut sender, receiver) = pair(CLEAR);
    let (source, arrived) = (directory.path().join("source"), receiver.export().join("source"));
    many(&source);
    many(&arrived);
    sender.tree = TreeOptions::CHECKSUM;
    // This includes the first job, which starts before any handshake with the peer.
    for (job, changed) in [(1, 0), (2, 3)] {
        for file in 0..changed {
            fs::write(source.join(format!("{file}/3")), random_bytes(LENGTH, 1_000 + file)).unwrap();
        }
        sender.send(job, &[&source], "data/");
        let end = sender.end_of(job);
        end.assert_done();
        assert_same(&source, &arrived);
        assert_counts_all(&source, &end.counts);
        let sent = end.counts.bytes_wire;
        assert!(sent < OVERHEAD + changed * 2 * LENGTH as u64, "{sent} bytes for {changed} files");
    }
}

/// Asserts that a job counts all entries and bytes of its source, whatever was sent on the wire.
#[track_caller]
fn assert_counts_all(source: &Path, counts: &Counts) {
    let names = files(source);
    let entries = (names.len() + DIRECTORIES + 1) as u64;
    assert_eq!((counts.entries_total, counts.entries_done), (entries, entries), "{counts:?}");
    let bytes: u64 = names.iter().map(|name| fs::metadata(source.join(name)).unwrap().len()).sum();
    assert_eq!((counts.bytes_total, counts.bytes_done), (bytes, bytes), "{counts:?}");
}

#[test]
fn a_fetch_counts_what_it_has() {
    let (directory, mut fetcher, holder) = pair(CLEAR);
    let (source, into) = (holder.export().join("source"), directory.path().join("into"));
    many(&source);
    fs::create_dir(&into).unwrap();
    fetcher.tree = TreeOptions::SKIP_UNCHANGED;
    for job in 1..=2 {
        fetcher.fetch(job, &["data/source"], &into);
        let end = fetcher.end_of(job);
        end.assert_done();
        assert_same(&source, &into.join("source"));
        assert_counts_all(&source, &end.counts);
    }
}

#[test]
fn another_attempt_sends_only_the_small_files_that_are_missing() {
    let listen = address();
    let proxy = FaultProxy::stalling_after(&listen, TOTAL / 2);
    let (directory, mut sender, mut receiver) = pair_over(CLEAR, &listen, &proxy.address);
    let (source, arrived) = (directory.path().join("source"), receiver.export().join("source"));
    many(&source);
    sender.send(1, &[&source], "data/");
    // A file that is being renamed may be listed under both names.
    let is_placed = |name: &&PathBuf| !is_temporary(name);
    let there = || if arrived.exists() { files(&arrived).iter().filter(is_placed).count() } else { 0 };
    receiver.until("some are there", |_| there() > 60);
    sender.submit(0, &Command::Pause(PauseJob { job: 1 }));
    assert_eq!(sender.end_of(1).outcome, Outcome::Interrupted);
    let saved = (there() * LENGTH) as u64;
    proxy.open();
    sender.send_again((1, 2), &[&source], "data/");
    let end = sender.end_of(1);
    end.assert_done();
    assert_same(&source, &arrived);
    let wire = end.counts.bytes_wire;
    assert!(wire < TOTAL + 2 * OVERHEAD - saved, "{wire} bytes, and {saved} were there");
}
