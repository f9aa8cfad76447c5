//! `--max-delete`, `--backup-dir`, and the rule that a job deletes nothing after a failure.
use crate::support::{Report, Setup, deliver, header, inline, names, pack, receiver_with, source, state};
use dwcp_abi::wire::{EntryHeader, EntryKind, TreeOptions};
use dwcp_fstree::{BackupDir, Receiver, Root};
use dwcp_testkit::{Need, require};
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use tempfile::TempDir;

const DELETE: TreeOptions = TreeOptions::DELETE;

/// A source, a destination and a backup directory.
struct Mirror {
    space: TempDir,
    from: PathBuf,
    to: PathBuf,
    old: PathBuf,
}

impl Mirror {
    /// The source's files hold "new", the destination's their own names.
    fn new(source: &[&str], destination: &[&str]) -> Self {
        Self::within(tempfile::tempdir().unwrap(), source, destination)
    }

    fn within(space: TempDir, source: &[&str], destination: &[&str]) -> Self {
        let [from, to, old] =
            ["from", "to", "old"].map(|name| space.path().canonicalize().unwrap().join(name));
        [&from, &to].into_iter().for_each(|directory| fs::create_dir(directory).unwrap());
        source.iter().for_each(|name| put(&from.join(name), "new"));
        destination.iter().for_each(|name| put(&to.join(name), name));
        Self { space, from, to, old }
    }

    fn send(&self, tree: TreeOptions, receiver: Receiver) -> Report {
        let scanner = Setup::of(tree).scanner(source(self.from.join("")));
        deliver(scanner, receiver)
    }

    fn send_limited(&self, tree: TreeOptions, max_delete: u64) -> Report {
        let setup = Setup::of(tree).max_delete(max_delete);
        self.send(tree, receiver_with(&self.to, setup).unwrap())
    }

    /// One attempt of the job with this name.
    fn receiver(&self, tree: TreeOptions, job: &str) -> Receiver {
        let bytes = |path: &Path| path.as_os_str().as_encoded_bytes().to_vec();
        let backups = BackupDir {
            root: Root::Local { destination: bytes(&self.old) },
            canonical: self.old.clone(),
            inside: self.old.strip_prefix(&self.to).ok().map(bytes),
            journal: self.space.path().join(job),
        };
        let root = Root::Local { destination: bytes(&self.to) };
        Setup::of(tree).backing_up(backups).open(root).unwrap()
    }

    #[track_caller]
    fn back_up(&self, job: &str) {
        let report = self.send(DELETE, self.receiver(DELETE, job));
        assert_eq!((report.failures, report.totals.failures), (vec![], vec![]));
    }

    fn backup(&self, name: &str) -> String {
        fs::read_to_string(self.old.join(name)).unwrap()
    }
}

fn put(path: &Path, content: &str) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, content).unwrap();
}

#[test]
fn over_the_limit_nothing_is_deleted_and_at_the_limit_everything() {
    // Five entries would be deleted: a, gone/b, gone, sub/c and file/d.
    let stale = ["a", "gone/b", "sub/c", "file/d"];
    let mirror = Mirror::new(&["sub/new", "file"], &stale);
    for (tree, limit) in [(DELETE.with(TreeOptions::DRY_RUN, true), 4), (DELETE, 0), (DELETE, 4)] {
        let totals = mirror.send_limited(tree, limit).totals;
        let text = &totals.failures[0].text();
        assert!(text.contains("5 entries") && text.contains(&format!("--max-delete={limit}")), "{text}");
        assert!(stale.iter().all(|name| mirror.to.join(name).exists()));
        assert_eq!(mirror.to.join("sub/new").exists(), tree == DELETE);
    }
    let totals = mirror.send_limited(DELETE, 5).totals;
    assert_eq!((totals.failures, totals.changes.deleted), (vec![], 5));
    assert_eq!(state(&mirror.from), state(&mirror.to));
    assert_eq!(mirror.send_limited(DELETE, 0).totals.failures, []);
}

#[test]
fn a_symbolic_link_from_the_source_does_not_redirect_the_backups() {
    let mut mirror = Mirror::new(&[], &["stale"]);
    mirror.old = mirror.to.join("backups");
    symlink(".", mirror.from.join("backups")).unwrap();
    let report = mirror.send(DELETE, mirror.receiver(DELETE, "job"));
    assert!(format!("{:?} {:?}", report.failures, report.totals).contains("would redirect --backup-dir"));
    assert_eq!(names(&mirror.to), ["stale"]);
}

#[test]
fn a_symbolic_link_that_appears_during_the_job_does_not_redirect_the_backups() {
    let mirror = Mirror::new(&[], &["stale"]);
    let receiver = mirror.receiver(DELETE, "job");
    symlink(&mirror.to, &mirror.old).unwrap();
    assert_ne!(mirror.send(DELETE, receiver).totals.failures, []);
    assert_eq!(names(&mirror.to), ["stale"]);
}

/// The systemd drop-in for preserving owners grants CAP_CHOWN and CAP_FOWNER, but no capability that bypasses
/// permissions.
#[test]
fn deleting_works_in_a_directory_that_the_job_gives_away() {
    const WITHOUT_OVERRIDE: &str = "DWCP_TEST_WITHOUT_DAC_OVERRIDE";
    if !require(&[Need::Owners]) {
        return;
    }
    if std::env::var_os(WITHOUT_OVERRIDE).is_none() {
        let mut child = std::process::Command::new("setpriv");
        child.arg("--bounding-set=-dac_override,-dac_read_search").arg(std::env::current_exe().unwrap());
        child.args(["--exact", "safeguards::deleting_works_in_a_directory_that_the_job_gives_away"]);
        let report = String::from_utf8(child.env(WITHOUT_OVERRIDE, "1").output().unwrap().stdout).unwrap();
        return assert!(report.contains("test result: ok. 1 passed"), "{report}");
    }
    let mirror = Mirror::new(&["sub/new"], &["sub/stale"]);
    std::os::unix::fs::chown(mirror.from.join("sub"), Some(1234), None).unwrap();
    let tree = DELETE.with(TreeOptions::OWNER, true).with(TreeOptions::NUMERIC_IDS, true);
    assert_eq!(mirror.send(tree, receiver_with(&mirror.to, Setup::of(tree)).unwrap()).totals.failures, []);
    assert_eq!(names(&mirror.to.join("sub")), ["new"]);
    assert_eq!(fs::metadata(mirror.to.join("sub")).unwrap().uid(), 1234);
}

#[test]
fn a_directory_that_fails_at_the_end_prevents_all_deletions() {
    let mirror = Mirror::new(&[], &["stale", "deep/er/stale", "file/stale"]);
    let mut receiver = receiver_with(&mirror.to, Setup::of(DELETE)).unwrap();
    let directory = |kind, name| (EntryHeader { mode: 0o755, ..header(kind) }, name, &b""[..]);
    let mut entries = vec![directory(EntryKind::Directory, &b""[..]), inline(b"file", b"new")];
    for name in [&b"deep"[..], b"deep/er", b"lost"] {
        entries.extend([directory(EntryKind::Directory, name), directory(EntryKind::DirectoryFinal, name)]);
    }
    // Enough directories to push `lost` out of the receiver's cache.
    let others: Vec<String> = (0..100).map(|number| format!("d{number}")).collect();
    entries.extend(others.iter().map(|name| directory(EntryKind::Directory, name.as_bytes())));
    assert_eq!(receiver.unpack(&pack(&entries)).unwrap().failures, []);
    fs::remove_dir(mirror.to.join("lost")).unwrap();
    let totals = receiver.finish().unwrap();
    assert_eq!(totals.failures.iter().filter(|failure| failure.path == b"lost").count(), 1);
    assert_eq!(totals.changes.deleted, 0);
    assert!(["stale", "deep/er/stale", "file/stale"].iter().all(|name| mirror.to.join(name).exists()));
}

#[test]
fn a_file_that_cannot_replace_its_directory_prevents_all_deletions() {
    let mirror = Mirror::new(&["a", "z"], &["a/stale", "z/spared.o", "stale"]);
    let setup = Setup::of(DELETE).rules(&crate::filtering::list(&["- *.o"]));
    let receiver = receiver_with(&mirror.to, setup).unwrap();
    assert_eq!(mirror.send(DELETE, receiver).totals.changes.deleted, 0);
    assert_eq!(names(&mirror.to), ["a", "a/stale", "stale", "z", "z/spared.o"]);
}

#[test]
fn every_kind_of_loss_is_backed_up_on_the_same_or_another_file_system() {
    let other = tempfile::tempdir_in("/dev/shm").unwrap();
    for elsewhere in [None, Some(other.path().join("old"))] {
        let lost = ["file", "sub/large", "sub/stale", "gone/deep/x", "to-directory", "to-file/x"];
        let mut mirror = Mirror::new(&["file", "added", "to-directory/x", "to-file"], &lost);
        mirror.old = elsewhere.unwrap_or(mirror.old);
        put(&mirror.from.join("sub/large"), &"new".repeat(100_000));
        for (root, target) in [(&mirror.from, "new"), (&mirror.to, "old")] {
            symlink(target, root.join("link")).unwrap();
        }
        fs::set_permissions(mirror.to.join("gone"), Permissions::from_mode(0o710)).unwrap();
        let before = state(&mirror.to);
        let dry = DELETE.with(TreeOptions::DRY_RUN, true);
        mirror.send(dry, mirror.receiver(dry, "dry"));
        assert!(!mirror.old.exists());
        mirror.back_up("job");
        assert_eq!(state(&mirror.from), state(&mirror.to));
        let backups = state(&mirror.old);
        assert!(backups.keys().eq(before.keys()), "{:?}", names(&mirror.old));
        for name in lost.into_iter().chain(["link"]) {
            assert_eq!(backups[name.as_bytes()], before[name.as_bytes()], "{name}");
        }
        assert_eq!(mirror.old.join("gone").metadata().unwrap().mode() & 0o777, 0o710);
    }
}

#[test]
fn a_later_attempt_keeps_the_first_backup_and_a_later_job_replaces_it() {
    for space in [tempfile::tempdir(), tempfile::tempdir_in("/dev/shm")] {
        let mirror =
            Mirror::within(space.unwrap(), &["changed", "removed", "added"], &["changed", "removed"]);
        mirror.back_up("first");
        ["changed", "added"].into_iter().for_each(|name| put(&mirror.from.join(name), "newer"));
        fs::remove_file(mirror.from.join("removed")).unwrap();
        mirror.back_up("first");
        assert_eq!(names(&mirror.old), ["changed", "removed"]);
        assert_eq!([mirror.backup("changed"), mirror.backup("removed")], ["changed", "removed"]);
        // Sending identical files again displaces no backup.
        mirror.back_up("second");
        assert_eq!(mirror.backup("changed"), "changed");
        put(&mirror.from.join("changed"), "newest");
        mirror.back_up("third");
        assert_eq!(mirror.backup("changed"), "newer");
    }
}

#[test]
fn a_version_that_another_program_writes_between_attempts_gets_a_further_backup() {
    for space in [tempfile::tempdir(), tempfile::tempdir_in("/dev/shm")] {
        let mirror = Mirror::within(space.unwrap(), &["changed", "added"], &["changed", "removed"]);
        mirror.back_up("job");
        for edit in ["first edit", "the second edit"] {
            for name in ["added", "changed", "removed"] {
                put(&mirror.to.join(name), edit);
            }
            mirror.back_up("job");
        }
        let changed = ["changed", "changed~", "changed~~"].map(|name| mirror.backup(name));
        assert_eq!(changed, ["changed", "first edit", "the second edit"]);
        let removed = ["removed", "removed~", "removed~~"].map(|name| mirror.backup(name));
        assert_eq!(removed, ["removed", "first edit", "the second edit"]);
        assert_eq!(["added~", "added~~"].map(|name| mirror.backup(name)), ["first edit", "the second edit"]);
    }
}

#[test]
fn a_backup_directory_inside_the_destination_is_not_deleted() {
    let mut mirror = Mirror::new(&["file", ".old/today/sent"], &["file", "stale", ".old/today/earlier"]);
    mirror.old = mirror.to.join(".old/today");
    mirror.back_up("first");
    fs::remove_dir_all(mirror.from.join(".old")).unwrap();
    mirror.back_up("second");
    assert_eq!(names(&mirror.old), ["earlier", "file", "sent", "stale"]);
}

#[test]
fn a_failed_backup_keeps_the_old_file_and_fails_its_entry() {
    for (source, destination) in [(&["file"][..], "file"), (&["file/inside"], "file"), (&[], "file")] {
        let mirror = Mirror::new(source, &[destination]);
        let receiver = mirror.receiver(DELETE, "job");
        fs::remove_dir_all(&mirror.old).unwrap_or_default();
        put(&mirror.old, "in the way");
        let report = mirror.send(DELETE, receiver);
        let failure = report.failures.first().or(report.totals.failures.first()).unwrap();
        assert!(failure.text().contains("--backup-dir"), "{}", failure.text());
        assert_eq!(fs::read_to_string(mirror.to.join("file")).unwrap(), "file");
        assert_eq!(names(&mirror.to), ["file"]);
    }
}
