//! The options of rsync whose guarantees a comparison of the final trees cannot show: when names appear, where
//! temporary files are, and what a failure or a dishonest sender can cause.
use std::fs;
use std::os::unix::fs::MetadataExt as _;

use dwcp_abi::wire::{EntryKind, ListRecord, ListedPath, SyncFlag, SyncOptions, TreeOptions};
use dwcp_fstree::{Limits, Opening, Root, Scanner, SyncSpec};

use crate::support::{
    Setup, deliver, entries, inline, object, offering_scanner, pack, receiver_with, source,
};
use crate::sync_support::{MIRROR, QUICK_CHECK, Space, assert_clean, assert_fails, spec_with};

fn inode(space: &Space, path: &str) -> u64 {
    fs::symlink_metadata(space.path(path)).unwrap().ino()
}

fn root(space: &Space, path: &str) -> Root {
    Root::Local { destination: space.path(path).into_os_string().into_encoded_bytes() }
}

fn scanner(space: &Space, tree: TreeOptions, spec: &SyncSpec) -> Scanner {
    Setup::of(tree).sync(spec).scanner(source(space.path("from/")))
}

#[test]
fn delayed_files_get_their_names_only_when_the_job_ends() {
    for is_finished in [false, true] {
        let space = Space::new();
        space.put("to/old", "old");
        let mut receiver = space.receiver("to", QUICK_CHECK, &[SyncFlag::DelayUpdates, SyncFlag::Backup]);
        // Enough files for the receiver to leave the path that it takes for the first ones.
        let names: Vec<_> = (0..50).map(|number| format!("new{number}")).collect();
        let mut entries: Vec<_> = names.iter().map(|name| inline(name.as_bytes(), b"new")).collect();
        entries.extend([inline(b"old", b"newer"), object(1, b"large", 200_000)]);
        assert_eq!(receiver.unpack(&pack(&entries)).unwrap().failures, []);
        receiver.commit(1).unwrap();
        let visible = || space.list("to").split(' ').filter(|name| !name.starts_with(".dwcp.")).count();
        assert_eq!((visible(), space.read("to/old")), (1, "old".to_owned()));
        if is_finished {
            assert_eq!(receiver.finish().unwrap().failures, []);
            assert_eq!(
                (visible(), space.read("to/old"), space.read("to/old~")),
                (53, "newer".into(), "old".into())
            );
        } else {
            receiver.abandon();
            assert_eq!(space.list("to"), "old");
        }
    }
}

#[test]
fn large_files_are_assembled_in_the_temp_dir() {
    let space = Space::new();
    space.run("mkdir to tmp");
    let receiver = |temp_dir| {
        let setup = space.setup(QUICK_CHECK, &[]).spilling_to(&space.path(""));
        receiver_with(
            space.path("to"),
            setup.with(|resources| resources.temp_dir = Some(root(&space, temp_dir))),
        )
    };
    assert!(receiver("none").unwrap_err().to_string().contains("does not exist"));
    let mut receiver = receiver("tmp").unwrap();
    let opened = receiver.unpack(&pack(&[object(1, b"large", 200_000)])).unwrap().opened;
    assert!(matches!(opened[0].opening, Opening::Write(_)));
    assert!(space.list("to").is_empty() && space.list("tmp").starts_with(".dwcp."));
    receiver.commit(1).unwrap();
    assert_eq!((space.list("to"), space.list("tmp")), ("large".to_owned(), String::new()));
    assert_eq!(space.path("to/large").metadata().unwrap().len(), 200_000);
}

#[test]
fn ignoring_errors_deletes_despite_a_failure_but_not_beyond_the_limit() {
    let space = Space::new();
    space.put("from/a", "a");
    space.run("ln -s nowhere from/broken; mkdir to; touch to/broken to/x to/y");
    let flags = [SyncFlag::CopyLinks, SyncFlag::IgnoreErrors];
    let spec = spec_with(&flags, &[]);
    let limited = receiver_with(space.path("to"), Setup::of(MIRROR).max_delete(1).sync(&spec)).unwrap();
    let report = deliver(scanner(&space, MIRROR, &spec), limited);
    assert!(report.totals.failures[0].text().contains("--max-delete"));
    assert_fails(space.sync("from", "to", MIRROR, &flags[..1]), "broken");
    assert_eq!(space.list("to"), "a broken x y");
    assert_fails(space.sync("from", "to", MIRROR, &flags), "broken");
    assert_eq!(space.list("to"), "a broken");
}

#[test]
fn force_replaces_a_directory_and_deletes_nothing_else() {
    let space = Space::new();
    ["from/name", "to/name/inner", "to/other"].into_iter().for_each(|path| space.put(path, path));
    assert_fails(space.sync("from", "to", QUICK_CHECK, &[]), "--force");
    assert_clean(space.sync("from", "to", QUICK_CHECK, &[SyncFlag::Force]));
    assert_eq!(space.list("to"), "name other");
}

#[test]
fn linked_pipes_and_symlinks_stay_linked_unless_a_name_is_unsafe() {
    let space = Space::new();
    space.run("mkdir -p from/d; cd from; mkfifo p; ln p d/p; ln -s p l; ln -P l d/l; ln -s ../p d/up; ln -P d/up up");
    let tree = TreeOptions::HARD_LINKS.with(TreeOptions::SPECIALS, true);
    for _ in 0..2 {
        let scanner = scanner(&space, tree, &spec_with(&[], &[])).for_transfer();
        let report = deliver(scanner, space.receiver("to", tree, &[SyncFlag::SafeLinks]));
        assert_eq!((report.failures, report.totals.failures), (Vec::new(), Vec::new()));
        assert!(space.path("to/d/up").is_symlink() && !space.path("to/up").is_symlink());
        assert_eq!(
            (inode(&space, "to/p"), inode(&space, "to/l")),
            (inode(&space, "to/d/p"), inode(&space, "to/d/l"))
        );
    }
}

#[test]
fn chmod_sets_only_the_set_id_bits_that_it_names_and_only_with_privilege() {
    for (setup, wanted) in [(Setup::default(), 0o2755), (Setup::default().unprivileged(), 0o755)] {
        let space = Space::new();
        space.put("from/program", "");
        space.run("chmod 4755 from/program");
        let spec = SyncSpec::parse(&SyncOptions { chmod: b"Fg+s", ..SyncOptions::NONE }).unwrap();
        let receiver = receiver_with(space.path("to"), setup.sync(&spec)).unwrap();
        let report = deliver(scanner(&space, TreeOptions::NONE, &spec), receiver);
        assert_eq!(space.path("to/program").metadata().unwrap().mode() & 0o7777, wanted);
        assert_eq!(report.totals.changes.notes.to_string().contains("set-ID"), wanted == 0o755);
    }
}

#[test]
fn an_implied_directory_is_followed_only_inside_the_destination() {
    let space = Space::new();
    ["from/in/f", "from/out/f"].into_iter().for_each(|path| space.put(path, path));
    space.run("mkdir -p to/real outside; ln -s real to/in; ln -s ../outside to/out");
    let listed = [b"in/f".as_slice(), b"out/f"].map(|path| ListRecord::Path(ListedPath { source: 0, path }));
    let spec = spec_with(&[SyncFlag::NoImpliedDirs], &listed);
    let receiver = receiver_with(space.path("to"), Setup::default().sync(&spec)).unwrap();
    let report = deliver(scanner(&space, TreeOptions::NONE, &spec), receiver);
    assert!(report.failures.iter().any(|failure| failure.path == b"out/f"), "{:?}", report.failures);
    assert_eq!((space.list("to"), space.list("outside")), ("in out real real/f".to_owned(), String::new()));
}

#[test]
fn compare_dest_leaves_out_linked_names_and_never_removes_its_own_files() {
    let space = Space::new();
    space.put("from/a", "a");
    space.put("from/c", "c");
    space.run("ln from/a from/b; cp -a from old; ln from/c from/d");
    let tree = QUICK_CHECK.with(TreeOptions::HARD_LINKS, true);
    let spec = spec_with(&[SyncFlag::CompareDest], &[]);
    for (to, wanted) in [("to", "c d"), ("old", "a b c d")] {
        let setup = Setup::of(tree).sync(&spec).with(|resources| resources.bases = vec![root(&space, "old")]);
        let receiver = receiver_with(space.path(to), setup).unwrap();
        let report = deliver(scanner(&space, tree, &spec), receiver);
        assert_eq!((report.failures, report.totals.failures), (Vec::new(), Vec::new()));
        assert_eq!(space.list(to), wanted);
    }
}

#[test]
fn append_completes_shorter_and_interrupted_files_and_skips_the_others() {
    let space = Space::new();
    ["from/short", "from/long", "from/cut"].into_iter().for_each(|path| space.put(path, "12345"));
    space.put("to/short", "x2");
    space.put("to/long", "123456");
    space.put("to/cut", "12???\nDWCP: this file is incomplete.\n");
    let before = inode(&space, "to/short");
    assert_clean(space.sync(
        "from",
        "to",
        QUICK_CHECK,
        &[SyncFlag::Append, SyncFlag::Inplace, SyncFlag::Backup],
    ));
    let contents = ["short", "short~", "long", "cut"].map(|name| space.read(&format!("to/{name}")));
    assert_eq!(contents, ["12345", "x2", "123456", "12345"]);
    assert_eq!(inode(&space, "to/short"), before);
}

#[test]
fn a_path_that_starts_with_a_dot_gives_the_destination_its_mode_but_does_not_clean_it() {
    let space = Space::new();
    ["from/d/f", "to/other"].into_iter().for_each(|path| space.put(path, path));
    space.run("chmod 750 from");
    let listed = [ListRecord::Selection(0), ListRecord::Path(ListedPath { source: 0, path: b"./d/f" })];
    let spec = spec_with(&[SyncFlag::Rsync], &listed);
    let scanner = scanner(&space, MIRROR, &spec).for_transfer();
    let receiver = receiver_with(space.path("to"), Setup::of(MIRROR).sync(&spec)).unwrap();
    deliver(scanner, receiver);
    assert_eq!(space.list("to"), "d d/f other");
    assert_eq!(space.path("to").metadata().unwrap().mode() & 0o777, 0o750);
}

#[test]
fn an_excluded_attribute_is_neither_copied_nor_removed() {
    let space = Space::new();
    let file = |path| fs::File::open(space.path(path)).unwrap();
    for (path, names) in
        [("from/f", [c"user.kept", c"user.local.a"]), ("to/f", [c"user.old", c"user.local.b"])]
    {
        space.put(path, "same");
        names.into_iter().for_each(|name| dwcp_sys::xattr::set(file(path), name, b"x").unwrap());
    }
    let tree = QUICK_CHECK.with(TreeOptions::XATTRS, true);
    let spec = spec_with(&[], &[ListRecord::RuleText(b"-x user.local.*")]);
    // Only the receiver has the rule, so the sender does send the attribute.
    let receiver = receiver_with(space.path("to"), space.setup(tree, &[]).sync(&spec)).unwrap();
    deliver(scanner(&space, tree, &spec_with(&[], &[])), receiver);
    let has = |name| dwcp_sys::xattr::value(file("to/f"), name, &mut [0; 8]).is_ok();
    assert_eq!(
        [c"user.kept", c"user.local.a", c"user.old", c"user.local.b"].map(has),
        [true, false, false, true]
    );
}

#[test]
fn a_file_that_is_written_in_place_takes_deltas_against_itself() {
    let space = Space::new();
    space.run(
        "mkdir from; seq 10000 > from/small; cp -r from to; echo more >> from/small; seq 50000 > to/large",
    );
    let before = inode(&space, "to/small");
    let receiver = || {
        let setup = Setup::of(QUICK_CHECK).deltas().sync(&spec_with(&[SyncFlag::Inplace], &[]));
        receiver_with(space.path("to"), setup).unwrap()
    };
    let mut scanner = offering_scanner(&space.path("from/"), QUICK_CHECK, Limits::default());
    let (mut patching, mut buffer, mut kinds) = (receiver(), vec![0; 512 << 10], Vec::new());
    loop {
        let filled = scanner.fill(&mut buffer);
        kinds.extend(entries(&buffer[..filled.length]).iter().map(|entry| entry.header.kind));
        let offered = patching.unpack(&buffer[..filled.length]).unwrap().offered;
        if filled.end {
            break;
        }
        scanner.on_offer_reply(offered.offer_id, &offered.missing);
    }
    assert!(kinds.contains(&EntryKind::Patched), "{kinds:?}");
    assert_eq!((inode(&space, "to/small"), space.read("to/small")), (before, space.read("from/small")));
    let opened = receiver().unpack(&pack(&[object(1, b"large", 300_000)])).unwrap().opened;
    assert!(matches!(&opened[0].opening, Opening::Write(partial) if partial.old_version.is_some()));
}

#[test]
fn one_file_system_spares_a_disk_that_is_mounted_only_at_the_destination() {
    let Some(space) = Space::new().mount("to/disk", "mount -t tmpfs disk to/disk") else { return };
    for path in ["from/disk/new", "to/disk/own", "to/stale"] {
        space.put(path, "content");
    }
    let tree = MIRROR.with(TreeOptions::ONE_FILE_SYSTEM, true);
    assert_clean(space.sync("from", "to", tree, &[SyncFlag::Rsync]));
    assert_eq!(space.list("to"), "disk disk/new disk/own");
}
