//! Packs arrive in any order and more than once, and other programs take files away while the job runs.
use std::fs;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};

use dwcp_abi::wire::{EntryKind, SyncFlag, TreeOptions};
use dwcp_fstree::{Limits, Opening, Receiver, Scanner, Unpacked};
use dwcp_testkit::{Need, require};

use crate::support::{Random, Setup, entries, handle, inline, object, pack, receiver_with, source, state};
use crate::sync_support::{MIRROR, QUICK_CHECK, Space, spec};

fn in_order(tree: TreeOptions) -> Setup {
    Setup::of(tree.with(TreeOptions::IN_ORDER, true)).sync(&spec(&[SyncFlag::Rsync]))
}

/// A transfer from `from` to `to` whose steps the test chooses.
struct Run<'a> {
    space: &'a Space,
    scanner: Scanner,
    receiver: Receiver,
    packs: Vec<Vec<u8>>,
    is_scanned: bool,
    /// The objects that are written but not committed.
    written: Vec<u64>,
}

impl<'a> Run<'a> {
    fn new(space: &'a Space, setup: Setup) -> Self {
        fs::create_dir_all(space.path("to")).unwrap();
        // Each object ends a pack.
        let limits = Limits { objects_per_pack_max: 1, ..Limits::default() };
        let mut scanner = setup.limited_scanner(source(space.path("from/")), limits).for_transfer();
        scanner.may_offer_copies(true);
        let receiver = receiver_with(space.path("to"), setup.deltas()).unwrap();
        Self { space, scanner, receiver, packs: Vec::new(), is_scanned: false, written: Vec::new() }
    }

    /// Fills packs until the scanner needs a reply, and returns their numbers.
    fn fill(&mut self) -> Vec<usize> {
        let first = self.packs.len();
        while !self.is_scanned && !self.scanner.must_wait() {
            let mut bytes = vec![0; 512 << 10];
            let filled = self.scanner.fill(&mut bytes);
            bytes.truncate(filled.length);
            self.packs.push(bytes);
            self.is_scanned = filled.end;
        }
        (first..self.packs.len()).collect()
    }

    fn stage(&mut self, number: usize) {
        let unpacked = self.receiver.stage_numbered(number as u64, &self.packs[number]).unwrap();
        self.answer(unpacked);
        while let Some(unpacked) = self.receiver.stage_postponed() {
            self.answer(unpacked);
        }
    }

    fn answer(&mut self, unpacked: Unpacked) {
        assert_eq!(unpacked.failures, []);
        self.scanner.on_offer_reply(unpacked.offered.offer_id, &unpacked.offered.missing);
        for opened in unpacked.opened {
            let Opening::Write(partial) = opened.opening else { continue };
            let path = String::from_utf8_lossy(self.receiver.path(opened.object).unwrap());
            let content = self.space.read(&format!("from/{path}"));
            handle(&partial).write_all_at(content.as_bytes(), 0).unwrap();
            self.written.push(opened.object);
        }
    }

    /// Delivers the packs that are not yet filled, and returns the names of the files that they carry whole.
    fn finish(mut self) -> Vec<String> {
        let first = self.packs.len();
        while !self.is_scanned {
            let numbers = self.fill();
            assert!(!numbers.is_empty(), "the scanner waits for a reply that never comes");
            numbers.into_iter().for_each(|number| self.stage(number));
        }
        self.written.iter().for_each(|object| self.receiver.commit(*object).unwrap());
        assert_eq!(self.receiver.finish().unwrap().failures, []);
        let sent = self.packs[first..].iter().flat_map(|pack| entries(pack));
        sent.filter(|entry| entry.header.kind == EntryKind::InlineFile)
            .map(|entry| String::from_utf8_lossy(entry.name).into_owned())
            .collect()
    }
}

/// Creates files of all kinds, and returns their paths in rsync's order, in which files precede directories.
fn create_tree(space: &Space, random: &mut Random) -> Vec<String> {
    let files = |directory| (0..8).map(move |number| format!("{directory}f{number}"));
    let paths: Vec<_> = ["", "a/", "a/b/", "z/"].into_iter().flat_map(files).collect();
    let mut regular = Vec::new();
    space.run("mkdir -p from/a/b from/z");
    for path in paths.iter().map(|path| space.path("from").join(path)) {
        let content = match random.next() % 6 {
            0 if !regular.is_empty() => {
                fs::hard_link(&regular[random.next() % regular.len()], path).unwrap();
                continue;
            }
            1 => {
                std::os::unix::fs::symlink("target", path).unwrap();
                continue;
            }
            2 => "o".repeat(140_000),
            3 => "c".repeat(100_000),
            _ => random.next().to_string(),
        };
        fs::write(&path, content).unwrap();
        regular.push(path);
    }
    paths
}

#[test]
fn the_visible_files_are_always_a_prefix_of_rsyncs_order() {
    for seed in 0..24 {
        let mut random = Random(seed);
        let space = Space::new();
        let paths = create_tree(&space, &mut random);
        let status = |top, path| space.path(top).join(path).symlink_metadata();
        let mut run = Run::new(&space, in_order(TreeOptions::HARD_LINKS.with(QUICK_CHECK, seed % 2 == 0)));
        let mut in_transit = run.fill();
        while !in_transit.is_empty() || !run.written.is_empty() {
            let choice = random.next();
            match random.next() % 5 {
                0 | 1 if !in_transit.is_empty() => run.stage(in_transit.remove(choice % in_transit.len())),
                2 if !run.written.is_empty() => {
                    run.receiver.commit(run.written.remove(choice % run.written.len())).unwrap();
                }
                3 => run.stage(choice % run.packs.len()),
                _ => assert_eq!(run.receiver.publish().unwrap(), []),
            }
            in_transit.extend(run.fill());
            let missing: Vec<_> = paths.iter().map(|path| status("to", path).is_err()).collect();
            assert!(missing.is_sorted(), "seed {seed}: {}", space.list("to"));
        }
        assert_eq!(run.receiver.publish().unwrap(), []);
        assert!(paths.iter().all(|path| status("to", path).is_ok()), "seed {seed}: a name waits for the end");
        run.finish();
        assert_eq!(space.list("to"), space.list("from"), "seed {seed}");
        let sent = state(&space.path("from"));
        let received = state(&space.path("to"));
        for path in &paths {
            assert_eq!(received[path.as_bytes()], sent[path.as_bytes()], "seed {seed}: {path}");
            let links = |top| status(top, path).unwrap().nlink();
            assert_eq!(links("to"), links("from"), "seed {seed}: {path}");
        }
    }
}

#[test]
fn a_flush_within_a_pack_does_not_let_a_later_pack_pass_it() {
    let Some(space) = Space::new().mount("to", "mount -t tmpfs -o size=1g none to") else { return };
    let mut receiver = receiver_with(space.path("to"), in_order(TreeOptions::NONE)).unwrap();
    receiver.stage_numbered(1, &pack(&[inline(b"marker", b"")])).unwrap();
    // These are more files than a batch takes.
    let names: Vec<_> = (0..13_000).map(|number| format!("{number:05}")).collect();
    let mut first: Vec<_> = names.iter().map(|name| inline(name.as_bytes(), b"")).collect();
    first.push(object(1, b"large", 140_000));
    receiver.stage_numbered(0, &pack(&first)).unwrap();
    assert!(space.path("to/00000").exists(), "a batch was flushed");
    assert!(!space.path("to/marker").exists());
    receiver.commit(1).unwrap();
    assert_eq!(receiver.publish().unwrap(), []);
    assert!(space.list("to").ends_with("12999 large marker"));
}

#[test]
fn a_postponed_object_that_is_announced_twice_counts_once_towards_the_limit() {
    let Some(space) = Space::new().mount("to", "mount -t tmpfs -o size=800k none to") else { return };
    let setup = Setup::of(QUICK_CHECK).with(|resources| resources.limits.objects_max = 2);
    let mut receiver = receiver_with(space.path("to"), setup).unwrap();
    let objects = pack(&[object(1, b"a", 200_000), object(2, b"b", 200_000)]);
    for _ in 0..2 {
        let unpacked = receiver.stage_numbered(0, &objects).unwrap();
        assert_eq!(unpacked.failures, []);
        assert_eq!(unpacked.opened.len(), 1);
    }
    receiver.commit(1).unwrap();
    assert_eq!(receiver.stage_postponed().unwrap().opened[0].object, 2);
}

#[test]
fn objects_beyond_the_limit_on_open_files_wait_instead_of_failing() {
    let space = Space::new();
    let setup = Setup::default().with(|resources| resources.limits.open_objects_max = 2);
    let mut receiver = receiver_with(space.path("to"), setup).unwrap();
    let names = [b"a", b"b", b"c", b"d"];
    let objects: Vec<_> = (1..).zip(names).map(|(number, name)| object(number, name, 200_000)).collect();
    let unpacked = receiver.stage_numbered(0, &pack(&objects)).unwrap();
    assert_eq!((unpacked.opened.len(), unpacked.failures), (2, vec![]));
    for complete in [1, 2] {
        receiver.commit(complete).unwrap();
        let opened = std::iter::from_fn(|| receiver.stage_postponed()).flat_map(|unpacked| unpacked.opened);
        assert_eq!(opened.map(|opened| opened.object).collect::<Vec<_>>(), [complete + 2]);
    }
}

/// A job whose first pack has `a0` and two duplicates. Its second pack offers `c` as a copy of `a0`.
fn job_with_a_copy(space: &Space) -> Run<'_> {
    for path in ["from/a0", "from/a1", "from/a2", "from/c"] {
        space.put(path, &"c".repeat(100_000));
    }
    space.put("from/b", &"o".repeat(140_000));
    Run::new(space, Setup::default().sync(&spec(&[SyncFlag::Rsync])))
}

#[test]
fn a_copy_that_overtakes_its_original_is_postponed_and_then_made() {
    let space = Space::new();
    let mut run = job_with_a_copy(&space);
    assert_eq!(run.fill(), [0, 1]);
    run.stage(1);
    assert!(run.scanner.must_wait(), "the reply is postponed");
    run.stage(0);
    assert_eq!(run.finish(), [""; 0]);
    assert_eq!(state(&space.path("to")), state(&space.path("from")));
}

#[test]
fn a_copy_whose_original_has_gone_is_requested_alone() {
    let space = Space::new();
    // These files displace the original from the receiver's memory.
    for number in 100..240 {
        space.put(&format!("from/a{number}x"), &number.to_string().repeat(42_000));
    }
    space.put("from/d", &space.read("from/a100x"));
    let mut run = job_with_a_copy(&space);
    let mut numbers = run.fill();
    let offer = numbers.pop().unwrap();
    numbers.into_iter().for_each(|number| run.stage(number));
    assert_eq!(run.receiver.publish().unwrap(), []);
    space.run("rm to/a0");
    run.stage(offer);
    assert_eq!(run.finish(), ["c"]);
    space.run("cmp from/c to/c; cmp from/d to/d");
}

#[test]
fn a_patch_applies_although_its_old_version_has_gone() {
    let space = Space::new();
    space.run("mkdir from to; seq 5000 > to/file; seq 5001 > from/file");
    let mut run = Run::new(&space, Setup::of(QUICK_CHECK));
    run.fill().into_iter().for_each(|number| run.stage(number));
    space.run("rm to/file");
    assert_eq!(run.finish(), [""; 0]);
    assert_eq!(state(&space.path("to")), state(&space.path("from")));
}

#[test]
fn a_file_is_not_moved_into_a_directory_without_copy_on_write() {
    if !fs::read_to_string("/proc/filesystems").unwrap().contains("btrfs") {
        println!("skipped: this kernel has no btrfs");
        return;
    }
    if !require(&[Need::LoopDevices, Need::Program("mkfs.btrfs"), Need::Program("chattr")]) {
        return;
    }
    let script = "truncate -s 128M image; mkfs.btrfs -q image; mount -o loop image to";
    let Some(space) = Space::new().mount("to", script) else { return };
    space.run("mkdir to/plain to/nocow; chattr +C to/nocow");
    for (name, size) in [("plain", 20_000), ("nocow", 30_000)] {
        space.put(&format!("to/old/{name}"), &"x".repeat(size));
        space.put(&format!("from/{name}/file"), &"x".repeat(size));
    }
    let inode = |path| space.path(path).metadata().unwrap().ino();
    let plain = inode("to/old/plain");
    let nocow = inode("to/old/nocow");
    assert_eq!(Run::new(&space, Setup::of(MIRROR)).finish(), [""; 0]);
    assert_eq!(inode("to/plain/file"), plain);
    assert_ne!(inode("to/nocow/file"), nocow);
}
