//! A dry run reports what the real run reports, and both reports match the actual difference of the destination.
use crate::support::{
    Random, Setup, access_list, deliver_with_replies, drain, object, pack, receiver_with, send_with, source,
};
use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{Change, JobChanges, TreeOptions, changed_names};
use dwcp_fstree::{Changes, Limits};
use dwcp_sys::xattr;
use dwcp_testkit::Need;
use nix::fcntl::{AT_FDCWD, OFlag, open};
use nix::sys::stat::{Mode, UtimensatFlags, utimensat};
use nix::sys::time::TimeSpec;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown, symlink};
use std::path::Path;

const SEEDS: u64 = 100;

#[test]
fn dry_run_real_run_and_actual_difference_agree() {
    let mut seen = BTreeSet::new();
    for seed in 0..SEEDS {
        // Flushes would take most of the time on a disk.
        let space = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
        let (from, to, random) = (space.path().join("from"), space.path().join("to"), &mut Random(seed));
        fs::create_dir(&from).unwrap();
        mutate(&from, 40, random);
        let all = [TreeOptions::HARD_LINKS, TreeOptions::XATTRS, TreeOptions::ACLS, TreeOptions::SPECIALS];
        if seed % 16 != 0 {
            send_with(
                all.into_iter().fold(owners(), |tree, option| tree.with(option, true)),
                b"",
                from.join(""),
                &to,
            );
            mutate(&from, 12, random);
            mutate(&to, 3, random);
        }
        let compared = [TreeOptions::NONE, TreeOptions::SKIP_UNCHANGED, TreeOptions::CHECKSUM];
        let mut tree = pick(random, &compared).with(TreeOptions::DELETE, seed % 4 != 1);
        for option in all.into_iter().chain([owners()]) {
            tree = tree.with(option, !random.next().is_multiple_of(3));
        }
        println!("seed {seed}, {tree:?}");
        seen.extend(compare_runs(&from, &to, tree).into_values());
    }
    assert_eq!(seen.len(), 4, "every kind of change occurred");
}

fn compare_runs(from: &Path, to: &Path, tree: TreeOptions) -> BTreeMap<String, Change> {
    let (before, _pinned) = snapshot(to, tree);
    let (dry, dry_failures) = run(from, to, tree.with(TreeOptions::DRY_RUN, true));
    assert_eq!(snapshot(to, tree).0, before, "a dry run changes nothing");
    let (real, failures) = run(from, to, tree);
    let (after, reported) = (snapshot(to, tree).0, listed(&dry));
    assert_eq!(dry_failures, failures);
    // Only a real run can note that it has written unchanged files again.
    let notes = |changes: &Changes| -> Vec<_> {
        changes.notes.iter().filter(|note| note.kind != dwcp_outcome::CauseKind::Resent).cloned().collect()
    };
    assert_eq!((listed(&real), counts(&real), notes(&real)), (listed(&dry), counts(&dry), notes(&dry)));
    assert_eq!(counts(&dry)[..4].iter().sum::<u64>(), reported.len() as u64, "{reported:?}");
    assert_matches_difference(&reported, &before, &after);
    if failures.is_empty() && tree.has(TreeOptions::HARD_LINKS) {
        let source = snapshot(from, tree).0;
        let names_of = |tree: &Snapshot, name: &String| -> Vec<String> {
            source.keys().filter(|other| tree[*other].inode == tree[name].inode).cloned().collect()
        };
        source.keys().for_each(|name| assert_eq!(names_of(&after, name), names_of(&source, name)));
    }
    if failures.is_empty() && (tree.has(TreeOptions::SKIP_UNCHANGED) || tree.has(TreeOptions::CHECKSUM)) {
        let again = run(from, to, tree.with(TreeOptions::DRY_RUN, true)).0;
        assert_eq!(listed(&again), BTreeMap::new(), "nothing is left to do");
    }
    reported
}

fn assert_matches_difference(reported: &BTreeMap<String, Change>, before: &Snapshot, after: &Snapshot) {
    for name in before.keys().chain(after.keys()).chain(reported.keys()) {
        let actual = match (before.get(name), after.get(name)) {
            (None, Some(_)) => Some(Change::Created),
            (Some(_), None) => Some(Change::Deleted),
            (Some(old), Some(new)) if old.identity != new.identity => Some(Change::Replaced),
            (Some(old), Some(new)) if old.metadata != new.metadata => Some(Change::Metadata),
            (Some(_), Some(_)) | (None, None) => None,
        };
        let mut other_names = after.iter().filter(|(other, found)| {
            *other != name && after.get(name).is_some_and(|own| own.inode == found.inode)
        });
        let is_explained = match (reported.get(name).copied(), actual) {
            // The metadata of a file with several names is reported once.
            (None, Some(Change::Metadata)) => before
                .iter()
                .any(|(other, found)| found.inode == before[name].inode && reported.contains_key(other)),
            // A file gets its metadata as a copy if one of its names does not take part in the update.
            (None | Some(Change::Metadata), Some(Change::Replaced)) => {
                let names = || before.iter().filter(|(_, found)| found.inode == before[name].inode);
                let is_new_inode =
                    |other: &String| after.get(other).is_some_and(|now| now.inode == after[name].inode);
                names().any(|(other, _)| !is_new_inode(other))
                    && names().any(|(other, _)| {
                        is_new_inode(other) && reported.get(other) == Some(&Change::Metadata)
                    })
            }
            // The receiver made the first name a link to this one instead of the reverse.
            (Some(Change::Replaced), None | Some(Change::Metadata)) => {
                other_names.any(|(other, found)| before.get(other).is_none_or(|old| old.inode != found.inode))
            }
            (reported, actual) => reported == actual,
        };
        assert!(
            is_explained,
            "{name}: {actual:?}, {:?} to {:?}; {reported:?}",
            before.get(name),
            after.get(name)
        );
    }
}

#[test]
fn a_sole_file_is_counted_under_any_destination_name() {
    let space = tempfile::tempdir().unwrap();
    let from = space.path().join("file");
    fs::write(&from, "123").unwrap();
    for expected in [[1, 0, 0, 0, 3], [0, 1, 0, 0, 3]] {
        for tree in [TreeOptions::DRY_RUN, TreeOptions::NONE] {
            let receiver = receiver_with(space.path().join("new/other"), counting(tree)).unwrap();
            let scanner = Setup::of(tree).scanner(source(&from));
            assert_eq!(counts(&deliver_with_replies(scanner, receiver).totals.changes), expected);
        }
    }
}

#[test]
fn packs_that_arrive_twice_and_in_reverse_order_count_once() {
    let space = tempfile::tempdir().unwrap();
    let (from, to) = (space.path().join("from"), space.path().join("to"));
    fs::create_dir_all(from.join("old/new")).unwrap();
    for number in 0..12 {
        fs::write(from.join(format!("old/new/{number}")), vec![1; 100_000]).unwrap();
    }
    fs::create_dir_all(to.join("old")).unwrap();
    [&from, &to].into_iter().for_each(|root| date(&root.join("old"), 5).unwrap());
    let (packs, dir_metadata_list) = drain(Setup::default().scanner(source(from.join(""))));
    assert!(packs.len() > 2);
    let mut receiver = receiver_with(&to, Setup::of(TreeOptions::DELETE)).unwrap();
    for pack in
        packs.iter().map(|(pack, _)| pack).chain(&dir_metadata_list).rev().flat_map(|pack| [pack, pack])
    {
        assert_eq!(receiver.unpack(pack).unwrap().failures, []);
    }
    assert_eq!(counts(&receiver.finish().unwrap().changes), [13, 0, 0, 0, 1_200_000]);
}

#[test]
fn counts_carry_over_to_the_next_attempt_or_a_warning_is_given() {
    for is_killed in [false, true] {
        let space = tempfile::tempdir().unwrap();
        let [from, to, saved] = ["from", "to", "saved"].map(|name| space.path().join(name));
        fs::create_dir_all(from.join("sub")).unwrap();
        fs::create_dir(&to).unwrap();
        for path in [from.join("sub/new"), from.join("old")] {
            fs::write(path, "12345").unwrap();
        }
        fs::write(to.join("old"), "1").unwrap();
        let attempt = |placed_since| {
            let setup = Setup::of(TreeOptions::DELETE).placed_since(placed_since);
            receiver_with(&to, setup.with(|resources| resources.counts = Some(saved.clone()))).unwrap()
        };
        let scanner = || Setup::default().scanner(source(from.join("")));
        let mut first = attempt(None);
        first.unpack(&drain(scanner()).0[0].0).unwrap();
        // An object that is never committed does not count as a change.
        first.unpack(&pack(&[object(1, b"unfinished", 1 << 20)])).unwrap();
        drop(first);
        if is_killed {
            fs::remove_file(&saved).unwrap();
        }
        fs::write(from.join("later"), "1").unwrap();
        let changes = deliver_with_replies(scanner(), attempt(Some((0, 0)))).totals.changes;
        assert_eq!(counts(&changes), if is_killed { [1, 0, 0, 0, 1] } else { [3, 1, 0, 0, 11] });
        assert_eq!(changes.notes.to_string().contains("omit an earlier attempt"), is_killed);
    }
}

/// A receiver that counts its changes. A real run counts only with `--delete`, so any other run gets that option and a
/// rule that protects every name.
fn counting(tree: TreeOptions) -> Setup {
    if tree.has(TreeOptions::DELETE) || tree.has(TreeOptions::DRY_RUN) {
        return Setup::of(tree);
    }
    Setup::of(tree.with(TreeOptions::DELETE, true)).rules(&crate::filtering::list(&["- *"]))
}

/// The changes, and the names that failed.
fn run(from: &Path, to: &Path, tree: TreeOptions) -> (Changes, BTreeSet<Vec<u8>>) {
    let scanner = crate::support::offering_scanner(&from.join(""), tree, Limits::default());
    let receiver = receiver_with(to, counting(tree).deltas().privileged()).unwrap();
    let report = deliver_with_replies(scanner, receiver);
    let failures = report.failures.into_iter().chain(report.totals.failures);
    (report.totals.changes, failures.map(|failure| failure.path).collect())
}

fn counts(changes: &Changes) -> [u64; 5] {
    [changes.created, changes.replaced, changes.deleted, changes.metadata, changes.bytes]
}

fn listed(changes: &Changes) -> BTreeMap<String, Change> {
    let bytes = changes.to_bytes();
    let names = changed_names(JobChanges::decode(&bytes).unwrap().names).map(Result::unwrap);
    names.map(|named| (String::from_utf8(named.name.to_vec()).unwrap(), named.change)).collect()
}

fn owners() -> TreeOptions {
    TreeOptions::NONE.with(TreeOptions::OWNER.with(TreeOptions::GROUP, true), Need::Owners.is_met())
}

type Snapshot = BTreeMap<String, Found>;

#[derive(Debug, PartialEq, Eq)]
struct Found {
    inode: u64,
    /// The type, and the inode of a file or the target of a symlink.
    identity: String,
    metadata: String,
}

/// Also returns a descriptor of each entry, so that no inode number is reused.
fn snapshot(root: &Path, tree: TreeOptions) -> (Snapshot, Vec<OwnedFd>) {
    let (mut all, mut pinned) = (Snapshot::new(), Vec::new());
    let has_owners = tree.has(TreeOptions::OWNER);
    for name in names(root).into_iter().chain(root.exists().then(|| ".".to_owned())) {
        let path = root.join(&name);
        let found = fs::symlink_metadata(&path).unwrap();
        let identity = (found.mode() >> 12, found.is_file().then(|| found.ino()), fs::read_link(&path).ok());
        let file = (found.is_file() || found.is_dir()).then(|| File::open(&path).unwrap());
        let value = |name| Some(xattr::value(file.as_ref()?, name, &mut [0; 99]).ok()?.to_vec());
        let values = [c"user.a", c"trusted.a", c"system.posix_acl_access"].map(value);
        let owner = has_owners.then(|| (found.uid(), found.gid()));
        let metadata = (found.mode(), found.mtime(), found.mtime_nsec(), owner, values);
        // The destination itself follows the source only if owners are preserved.
        let metadata = if name == "." && !has_owners { String::new() } else { format!("{metadata:?}") };
        all.insert(name, Found { inode: found.ino(), identity: format!("{identity:?}"), metadata });
        pinned
            .push(open(&path, OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC, Mode::empty()).unwrap());
    }
    (all, pinned)
}

fn names(root: &Path) -> Vec<String> {
    let mut all = Vec::new();
    for entry in fs::read_dir(root).into_iter().flatten().map(Result::unwrap) {
        let name = entry.file_name().into_string().unwrap();
        if entry.file_type().unwrap().is_dir() {
            all.extend(names(&entry.path()).into_iter().map(|inner| format!("{name}/{inner}")));
        }
        all.push(name);
    }
    all.sort();
    all
}

fn pick<T: Clone>(random: &mut Random, choices: &[T]) -> T {
    choices[random.next() % choices.len()].clone()
}

fn date(path: &Path, seconds: i64) -> io::Result<()> {
    let time = TimeSpec::new(seconds, 0);
    Ok(utimensat(AT_FDCWD, path, &time, &time, UtimensatFlags::NoFollowSymlink)?)
}

/// Applies random operations. Few names, sizes and times make collisions likely.
fn mutate(root: &Path, operations: usize, random: &mut Random) {
    for _ in 0..operations {
        let mut all: Vec<_> = names(root).iter().map(|name| root.join(name)).collect();
        all.push(root.to_owned());
        let old = pick(random, &all);
        all.retain(|path| path.is_dir());
        let new = pick(random, &all).join(pick(random, &["a", "b", "c", "d", "e", "f"]));
        // An operation that does not fit the chosen entry fails, and is simply not part of this tree.
        drop(operate(&old, &new, random));
    }
}

fn operate(old: &Path, new: &Path, random: &mut Random) -> io::Result<()> {
    let clear = || fs::remove_file(new).or_else(|_| fs::remove_dir_all(new)).unwrap_or_default();
    let has_attributes = old.is_file() || old.is_dir();
    match random.next() % 24 {
        0..=4 => {
            clear();
            fs::write(new, vec![pick(random, &[1, 2]); pick(random, &[0, 9, 300, 5000, 140_000])])?;
            date(new, pick(random, &[1, 2]))
        }
        5..=6 => {
            clear();
            fs::create_dir(new)
        }
        7 => {
            clear();
            symlink(pick(random, &["nowhere", "elsewhere"]), new)
        }
        8 if random.next().is_multiple_of(3) => Ok(nix::unistd::mkfifo(new, Mode::S_IRWXU)?),
        9..=12 if old.is_file() && old != new => {
            clear();
            fs::hard_link(old, new)
        }
        // Splits a hard link: only the inode differs.
        13..=14 if old.is_file() => {
            let copy = old.with_file_name("copy");
            fs::copy(old, &copy)?;
            date(&copy, fs::metadata(old)?.mtime())?;
            fs::rename(copy, old)
        }
        15 if old.is_file() => {
            fs::write(old, [fs::read(old)?, vec![3]].concat())?;
            date(old, 3)
        }
        16 if old.is_file() => fs::rename(old, new),
        17 => fs::remove_file(old),
        18 if !old.is_symlink() => {
            fs::set_permissions(old, Permissions::from_mode(pick(random, &[0o700, 0o755])))
        }
        19 => date(old, pick(random, &[1, 2])),
        20 => lchown(old, Some(pick(random, &[0, 4321])), Some(pick(random, &[0, 4321]))),
        21..=22 if has_attributes => {
            let name = pick(random, &[c"user.a", c"trusted.a"]);
            Ok(xattr::set(File::open(old)?, name, &[pick(random, &[1, 2])])?)
        }
        23 if old.is_file() => Ok(xattr::set(File::open(old)?, c"system.posix_acl_access", &access_list())?),
        _ => Ok(()),
    }
}
