//! The requests that a scan sends to a file server, and the order and limits of its work ahead.
use std::fs;
use std::path::Path;
use std::time::Duration;

use dwcp_abi::wire::{EntryKind, SyncFlag, TreeOptions};
use dwcp_fstree::{DigestKind, Limits, Scanner};
use dwcp_testkit::fuse::{Counts, Mock, Quirks};

use crate::filtering::list;
use crate::support::{Setup, entries, offering_scanner, source};
use crate::sync_support::{QUICK_CHECK, Space, spec};

/// Bytes of a reply to an offer.
const NONE_WANTED: u8 = 0;
const ALL_WANTED: u8 = 0xff;

fn create(root: &Path, directories: usize, files: usize, size: usize) {
    for directory in (0..directories).map(|number| root.join(format!("{number:04}"))) {
        fs::create_dir_all(&directory).unwrap();
        for number in 0..files {
            fs::write(directory.join(format!("{number:04}")), vec![1; size]).unwrap();
        }
    }
}

/// Runs a scan to its end, and returns the kinds and names of its entries. `on_offer` precedes each reply.
fn run(mut scanner: Scanner, reply: u8, on_offer: impl Fn()) -> Vec<(EntryKind, Vec<u8>)> {
    let mut bytes = vec![0; 512 << 10];
    let mut found = Vec::new();
    loop {
        let filled = scanner.fill(&mut bytes);
        assert_eq!(filled.failures, []);
        let packed = entries(&bytes[..filled.length]);
        found.extend(packed.iter().map(|entry| (entry.header.kind, entry.name.to_vec())));
        if filled.end {
            return found;
        }
        if filled.offers.offer_id != 0 {
            on_offer();
            let offered = packed.iter().filter(|entry| entry.header.kind == EntryKind::Offered).count();
            scanner.on_offer_reply(filled.offers.offer_id, &vec![reply; offered.div_ceil(8)]);
        }
    }
}

fn scanner(root: &Path, tree: TreeOptions) -> Scanner {
    offering_scanner(root, tree, Limits::default())
}

/// The requests of a scan of 4 directories with 50 files each, without an attribute cache.
fn count(quirks: Quirks, size: usize, tree: TreeOptions) -> Option<Counts> {
    let space = Space::new();
    let root = space.path("nas");
    let mock = Mock::mount(&root, quirks)?;
    create(&root, 4, 50, size);
    let _created = mock.take_counts();
    run(scanner(&root, tree), NONE_WANTED, || ());
    Some(mock.take_counts())
}

/// Only the listings of the network mount include the types.
#[test]
fn an_unchanged_file_costs_one_stat() {
    for is_network in [false, true] {
        let Some(counts) = count(Quirks { is_network, ..Quirks::default() }, 1000, QUICK_CHECK) else {
            return;
        };
        assert!(counts.lookup <= 210 && counts.getattr <= 215, "{counts:?}");
        assert_eq!((counts.open, counts.opendir, counts.statfs), (0, 5, 1));
    }
}

#[test]
fn unchanged_tiny_files_are_not_opened() {
    let Some(counts) = count(Quirks::default(), 0, QUICK_CHECK) else { return };
    assert_eq!(counts.open, 0);
}

/// Without an attribute cache, the kernel adds one `getattr` to a read that reaches the end of the file.
#[test]
fn a_sent_file_costs_one_stat_before_and_one_after_its_read() {
    let quirks = Quirks { is_network: true, ..Quirks::default() };
    let Some(counts) = count(quirks, 20_000, TreeOptions::NONE) else { return };
    assert!(counts.lookup <= 210 && counts.getattr <= 615, "{counts:?}");
    assert_eq!((counts.open, counts.statfs), (200, 1));
}

#[test]
fn directories_and_files_are_read_concurrently() {
    let cases = [
        (40, 0, 0, TreeOptions::NONE),
        (1, 40, 1000, TreeOptions::NONE),
        (1, 40, 140_000, TreeOptions::NONE),
        (1, 40, 1000, QUICK_CHECK),
    ];
    for (directories, files, size, tree) in cases {
        let space = Space::new();
        let root = space.path("nas");
        let Some(mock) = Mock::mount_network(&root) else { return };
        create(&root, directories, files, size);
        let restart_peak = || mock.set_round_trip(Duration::from_millis(20));
        restart_peak();
        run(scanner(&root, tree), ALL_WANTED, restart_peak);
        assert!(mock.concurrent_requests() > 1, "{directories} x {files} x {size}, {tree:?}");
    }
}

#[test]
fn excluded_directories_and_other_file_systems_are_not_read_ahead() {
    let space = Space::new();
    let root = space.path("tree");
    create(&root, 10, 1, 1);
    let Some(mock) = Mock::mount_network(&root.join("nas")) else { return };
    create(&root.join("nas"), 10, 1, 1);
    let _created = mock.take_counts();
    let setup = Setup::default().rules(&list(&["- nas/"]));
    run(setup.scanner(source(&root)), NONE_WANTED, || ());
    let counts = mock.take_counts();
    assert_eq!((counts.opendir, counts.getattr, counts.lookup), (0, 0, 0));
    run(scanner(&root, TreeOptions::ONE_FILE_SYSTEM), NONE_WANTED, || ());
    assert_eq!(mock.take_counts().lookup, 0);
}

#[test]
fn entries_keep_the_order_of_the_walk() {
    let space = Space::new();
    create(&space.path("tree/a"), 150, 3, 10);
    // These exceed the budgets of a batch.
    create(&space.path("tree/b"), 1, 150, 100_000);
    create(&space.path("tree/c"), 1, 120, 140_000);
    let sorted = Setup::default().sync(&spec(&[SyncFlag::Rsync])).scanner(source(space.path("tree")));
    let found = run(sorted, NONE_WANTED, || ());
    assert_eq!(found.len(), 4 + 600 + 151 + 121);
    assert!(found.is_sorted_by(|one, next| one.1 < next.1));
}

#[test]
fn a_scan_opens_few_files_ahead_of_its_packs() {
    let space = Space::new();
    let root = space.path("nas");
    let Some(mock) = Mock::mount_network(&root) else { return };
    create(&root, 1, 800, 2);
    let mut scanner =
        offering_scanner(&root, TreeOptions::NONE, Limits { inline_bytes_max: 1, ..Limits::default() });
    let mut bytes = vec![0; 512 << 10];
    let announced: usize = (0..8).map(|_| scanner.fill(&mut bytes).objects.len()).sum();
    drop(scanner);
    // Two batches may each overdraw their budget, and add one file per thread.
    assert!(mock.take_counts().open <= announced + 2 * (96 + 64));
}

#[test]
fn each_linked_file_is_sent_once() {
    let space = Space::new();
    create(&space.path("tree"), 1, 150, 100_000);
    space.run("cp -al tree/0000 tree/0001");
    let found = run(scanner(&space.path("tree"), TreeOptions::HARD_LINKS), NONE_WANTED, || ());
    let count = |kind| found.iter().filter(|entry| entry.0 == kind).count();
    assert_eq!((count(EntryKind::InlineFile), count(EntryKind::HardLink)), (150, 150));
}

#[test]
fn a_pack_has_the_same_digest_in_parts_as_in_one_buffer() {
    let space = Space::new();
    create(&space.path("from"), 3, 100, 5000);
    let mut scanner = Setup::default().limited_scanner(source(space.path("from/")), Limits::default());
    let (pack, filled) = scanner.next_pack(2 << 20);
    assert_eq!(filled.bytes, 1_500_000);
    assert!(pack.has_content(), "the files stay in the memory that they were read into");
    let bytes = [&pack.digest()[..]].into_iter().chain(pack.parts()).collect::<Vec<_>>().concat();
    assert_eq!(DigestKind::verify_pack(&bytes, None), Some(DigestKind::Blake3));
    assert_eq!(bytes.len(), filled.length);
}

/// The few files that are sent would otherwise keep whole blocks of an arena allocated.
#[test]
fn a_pack_releases_the_memory_of_files_that_it_offers_as_copies() {
    let space = Space::new();
    create(&space.path("from"), 1, 20, 100_000);
    let mut scanner =
        Setup::default().limited_scanner(source(space.path("from/")), Limits::default()).for_transfer();
    scanner.may_offer_copies(true);
    let (pack, filled) = scanner.next_pack(512 << 10);
    assert!(filled.bytes > 0 && !pack.has_content());
    let mut bytes = vec![0; filled.length];
    pack.gather(&mut bytes);
    assert_eq!(entries(&bytes).len(), 22, "two directories and their files");
}
