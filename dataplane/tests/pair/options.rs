//! Tree options between two dataplanes.
use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use dwcp_abi::codec::Encoded;
use dwcp_abi::ipc::Outcome;
use dwcp_abi::wire::{FilterAction, FilterRule, JobChanges, Safeguards, TreeOptions, changed_names};
use dwcp_outcome::{CauseKind, Notes};
use dwcp_testkit::Need;

use crate::pair::data::{assert_same, files, tree};
use crate::pair::events::End;
use crate::pair::node::{CLEAR, Shape, pair};

fn exclude(pattern: &[u8]) -> Vec<u8> {
    let mut bytes = vec![0; 3 + pattern.len()];
    FilterRule { action: FilterAction::Exclude, pattern }.encode(&mut bytes).unwrap();
    bytes
}

fn old(root: &Path) {
    fs::create_dir_all(root.join("old/deep")).unwrap();
    for name in ["old/deep/x", "spared.o", "gone"] {
        fs::write(root.join(name), name).unwrap();
    }
}

#[track_caller]
fn change_counts(end: &End) -> (u64, u64, u64) {
    let changes = JobChanges::decode(&end.changes).unwrap();
    let names = changed_names(changes.names).map(Result::unwrap).count() as u64;
    assert_eq!(names, changes.created + changes.replaced + changes.deleted + changes.metadata);
    (changes.created, changes.replaced, changes.deleted)
}

#[test]
fn send_with_delete_matches_its_dry_run() {
    let (directory, mut sender, receiver) = pair(Shape { workers: 2, ..CLEAR });
    let from = directory.path().join("source");
    tree(&from, &[0, 5_000, 2_000_000]);
    let into = receiver.export().join("source");
    old(&into);
    sender.filters = exclude(b"*.o");
    sender.tree = TreeOptions::DELETE.with(TreeOptions::DRY_RUN, true);
    sender.send(1, &[&from], "data");
    let end = sender.end_of(1);
    end.assert_done();
    assert_eq!(change_counts(&end), (3, 0, 4));
    assert_eq!(JobChanges::decode(&end.changes).unwrap().bytes, 2_005_000);
    assert_eq!(files(&into).len(), 3);

    sender.tree = TreeOptions::DELETE;
    sender.send(2, &[&from], "data");
    let end = sender.end_of(2);
    end.assert_done();
    assert_eq!(change_counts(&end), (3, 0, 4));
    assert!(fs::remove_file(into.join("spared.o")).is_ok());
    assert_same(&from, &into);
}

#[test]
fn a_fetch_compares_contents_and_deletes_here() {
    let (directory, mut fetcher, holder) = pair(CLEAR);
    let source = holder.export().join("source");
    tree(&source, &[0, 5_000, 2_000_000]);
    let into = directory.path().join("into");
    tree(&into.join("source"), &[0, 5_000, 2_000_000]);
    old(&into.join("source"));
    fetcher.tree = TreeOptions::DELETE.with(TreeOptions::CHECKSUM, true);
    fetcher.fetch(1, &["data/source"], &into);
    let end = fetcher.end_of(1);
    end.assert_done();
    assert_eq!(change_counts(&end), (0, 0, 5));
    assert!(end.counts.bytes_wire < 100_000, "{end:?}");
    assert_same(&source, &into.join("source"));

    // Nothing is deleted if a source cannot be read.
    fs::write(into.join("source/stays"), "x").unwrap();
    fetcher.tree = TreeOptions::DELETE;
    fetcher.fetch(2, &["data/source", "data/missing"], &into);
    let end = fetcher.end_of(2);
    end.assert_outcome(Outcome::Partial, &["missing"]);
    let notes = Notes::of_changes(&end.changes);
    assert!(end.counts.failures == 1 && notes.has(CauseKind::NothingDeleted), "{end:?}");
    assert!(into.join("source/stays").exists());
}

/// An unprivileged export reports what it did not preserve; a privileged one preserves it.
#[test]
fn an_export_decides_over_owners() {
    let (directory, mut sender, mut receiver) = pair(CLEAR);
    let from = directory.path().join("source");
    tree(&from, &[5_000]);
    fs::hard_link(from.join("0-5000"), from.join("other")).unwrap();
    fs::set_permissions(from.join("other"), fs::Permissions::from_mode(0o4755)).unwrap();
    sender.tree = TreeOptions::OWNER.with(TreeOptions::HARD_LINKS, true);
    sender.send(1, &[&from], "data");
    let end = sender.end_of(1);
    end.assert_done();
    let notes = Notes::of_changes(&end.changes);
    assert!(notes.has(CauseKind::ExportUnprivileged), "{notes}");
    let other = receiver.export().join("source/other");
    let found = |path: &Path| fs::metadata(path).unwrap();
    assert_eq!((found(&other).mode() & 0o7777, found(&other).nlink()), (0o755, 2));

    receiver.privileged = true;
    receiver.know(&[sender.named("peer", "")]);
    // Resending unchanged files would add a note.
    fs::remove_dir_all(receiver.export().join("source")).unwrap();
    sender.send(2, &[&from], "data");
    let end = sender.end_of(2);
    end.assert_done();
    // A receiver that cannot preserve owners reports that.
    if Need::Owners.is_met() {
        assert_eq!((end.changes.len(), found(&other).mode() & 0o7777), (0, 0o4755));
    } else {
        assert!(!end.changes.is_empty());
    }
}

#[test]
fn a_write_only_peer_cannot_probe_names_with_max_delete() {
    let (directory, mut sender, mut receiver) = pair(CLEAR);
    receiver.access = dwcp_abi::ipc::Access::Write;
    receiver.know(&[sender.named("peer", "")]);
    let empty = directory.path().join("empty");
    fs::create_dir(&empty).unwrap();
    sender.filters = vec![0; 10];
    Safeguards { max_delete: 0, backup_dir: b"" }.encode(&mut sender.filters).unwrap();
    sender.filters.extend(exclude(b"a*"));
    sender.tree = TreeOptions::DELETE.with(TreeOptions::SAFEGUARDS, true);
    sender.send(1, &[&empty], "data/");
    sender.end_of(1).assert_outcome(Outcome::Failed, &["write-only", "--max-delete"]);
}
