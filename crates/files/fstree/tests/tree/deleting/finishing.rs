//! The end of a job: its writes and requests if nothing has changed, its concurrency, and tables that spill to disk.
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use dwcp_abi::codec::{Encoded as _, Reader};
use dwcp_abi::wire::{ItemAction, ReportRecord, SyncFlag, TreeOptions};
use dwcp_fstree::{Limits, Receiver, Totals};
use dwcp_testkit::fuse::{Mock, Quirks};

use crate::support::{Setup, access_list, deliver, names, receiver_with, scan, source, state};
use crate::sync_support::{MIRROR, QUICK_CHECK, Space, assert_clean};

/// A receiver at `to` that has all entries of `from`, and has only to finish.
fn before_finish(space: &Space, tree: TreeOptions) -> Receiver {
    let mut receiver = space.receiver("to", tree, &[SyncFlag::Rsync]);
    let (packs, closing) = scan(source(space.path("from/")), Limits::default());
    for pack in packs.iter().map(|(pack, _)| pack).chain(&closing) {
        assert_eq!(receiver.unpack(pack).unwrap().failures, []);
    }
    receiver
}

/// Mirrors `from` to `to` with memory for only a few names and directories.
fn mirror_spilling(space: &Space, state: &Path) -> Totals {
    let tree = MIRROR.with(TreeOptions::HARD_LINKS, true);
    let setup = Setup::of(tree)
        .with(|resources| resources.limits.names_max = 2)
        .with(|resources| resources.limits.dir_metadata_memory_max = 500);
    let scanner = Setup::of(tree).scanner(source(space.path("from/")));
    deliver(scanner, receiver_with(space.path("to"), setup.spilling_to(state)).unwrap()).totals
}

#[test]
fn an_unchanged_directory_is_not_written() {
    let space = Space::new();
    space.put("from/a/closed/file", "1");
    dwcp_sys::xattr::set(fs::File::open(space.path("from/a")).unwrap(), c"user.note", b"1").unwrap();
    let closed = fs::File::open(space.path("from/a/closed")).unwrap();
    dwcp_sys::xattr::set(closed, c"system.posix_acl_access", &access_list()).unwrap();
    space.run("chmod 555 from/a/closed; cp -a from to; sleep 0.02");
    let ctimes = || {
        ["to", "to/a", "to/a/closed"].map(|path| {
            fs::metadata(space.path(path)).map(|found| (found.ctime(), found.ctime_nsec())).unwrap()
        })
    };
    let before = ctimes();
    let preserved = [TreeOptions::OWNER, TreeOptions::GROUP, TreeOptions::XATTRS, TreeOptions::ACLS];
    for tree in [QUICK_CHECK, MIRROR] {
        let tree = preserved.into_iter().fold(tree, |tree, option| tree.with(option, true));
        assert_clean(space.sync("from", "to", tree, &[SyncFlag::Rsync]));
        assert_eq!(ctimes(), before);
    }
    space.run("chmod -R u+w from to");
}

#[test]
fn a_directory_that_is_one_coarse_tick_late_gets_its_time() {
    let space = Space::new();
    let quirks = Quirks { granularity_ns: 1_000_000_000, ..Quirks::default() };
    let Some(_mock) = Mock::mount(&space.path("to"), quirks) else { return };
    space.run("mkdir -p from/a to/a; touch -d @1000.5 from/a; touch -d @1001 to/a");
    assert_clean(space.sync("from", "to", QUICK_CHECK, &[]));
    assert_eq!(fs::metadata(space.path("to/a")).unwrap().mtime(), 1000);
}

#[test]
fn an_unchanged_mirror_lists_nothing_again_but_notices_a_late_entry() {
    let space = Space::new();
    let Some(mock) = Mock::mount_network(&space.path("to")) else { return };
    (0..20).for_each(|number| space.put(&format!("from/{number}/file"), "1"));
    before_finish(&space, MIRROR).finish().unwrap();
    mock.set_round_trip(Duration::from_micros(100));
    let receiver = before_finish(&space, MIRROR);
    let before = mock.requests();
    receiver.finish().unwrap();
    let requests = mock.requests() - before;
    // A listing takes three requests. A status takes none, or at most two after the cache has expired.
    assert!(requests < 50, "{requests}");

    let receiver = before_finish(&space, MIRROR);
    space.run("touch to/7/late; touch to/7");
    assert_eq!(receiver.finish().unwrap().changes.deleted, 1);
    assert_eq!(state(&space.path("to")), state(&space.path("from")));
}

#[test]
fn deletion_and_directory_metadata_have_many_requests_in_flight() {
    let space = Space::new();
    let Some(mock) = Mock::mount_network(&space.path("to")) else { return };
    space.run("mkdir from; for d in $(seq 12); do mkdir -p to/old/$d; touch to/old/$d/a to/old/$d/b; done");
    for (script, tree) in [("true", MIRROR), ("cd from; mkdir $(seq 30)", QUICK_CHECK)] {
        space.run(script);
        let receiver = before_finish(&space, tree);
        mock.set_round_trip(Duration::from_millis(5));
        assert_eq!(receiver.finish().unwrap().failures, []);
        assert!(mock.concurrent_requests() > 1);
        mock.set_round_trip(Duration::ZERO);
        assert_eq!(state(&space.path("to")), state(&space.path("from")));
    }
}

#[test]
fn deletions_are_reported_in_the_order_of_a_depth_first_walk() {
    let space = Space::new();
    space.run(
        "mkdir from to; cd to; touch file; mkdir -p $(seq -f old/%g/inner/most 150) flat
        touch $(seq -f old/%g/inner/file 150) $(seq -f flat/%g 2500); find . -mindepth 1 -depth -printf '%P\\n' > ../order",
    );
    assert_clean(space.sync("from", "to", MIRROR, &[SyncFlag::Itemize]));
    let report = fs::read(space.path("report")).unwrap();
    let mut reader = Reader::new(&report);
    let mut deleted = Vec::new();
    while let Ok(ReportRecord::Item(item)) = ReportRecord::read(&mut reader) {
        assert_eq!(item.action, ItemAction::Deleted);
        deleted.push(str::from_utf8(item.name).unwrap());
    }
    assert_eq!(deleted, space.read("order").lines().collect::<Vec<_>>());
    assert_eq!(space.list("to"), "");
}

#[test]
fn names_beyond_the_memory_are_mirrored_and_a_full_disk_forbids_deletion() {
    let Some(space) = Space::new().mount("full", "mount -t tmpfs -o size=4k none full") else { return };
    (0..60).for_each(|number| space.put(&format!("from/a/{}/{number}", number % 10), "1"));
    space.run("cp -al from/a from/b");
    space.put("to/b/3/extra", "1");
    space.put("to/b/3/13", "separate");

    let totals = mirror_spilling(&space, &space.path("full"));
    assert!(totals.failures[0].text().contains("nothing is deleted"), "{:?}", totals.failures);
    assert_eq!(names(&space.path("to")).len(), names(&space.path("from")).len() + 1);

    assert_eq!(mirror_spilling(&space, &space.path("")).failures, []);
    assert_eq!(state(&space.path("to")), state(&space.path("from")));
    space.run("found=$(find to -type f ! -links 2); test -z \"$found\"");
}

#[test]
fn the_deepest_tree_is_deleted_on_the_stack_of_an_ordinary_thread() {
    let space = Space::new();
    space.run(&format!("mkdir -p from to/{}", "d/".repeat(512)));
    assert_clean(space.sync("from", "to", MIRROR, &[]));
    assert_eq!(space.list("to"), "");
}
