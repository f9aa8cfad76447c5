//! `security.capability` and `trusted.*` arrive if the receiver allows them; otherwise a note says that they did not.
use crate::support::{Setup, deliver_with_replies, drain, entries, receiver_with, source};
use dwcp_abi::wire::{Entry, TreeOptions, WARNING_NAME};
use dwcp_fstree::{Base, Receiver, Scanner, Source};
use dwcp_sys::xattr;
use dwcp_testkit::{Need, require};
use std::ffi::CStr;
use std::fs::{self, File};
use std::os::fd::OwnedFd;
use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const CAPABILITY: &CStr = c"security.capability";
const TRUSTED: &CStr = c"trusted.overlay.opaque";
/// `cap_net_raw=ep` in revision 2 (linux/capability.h).
const NET_RAW: [u8; 20] = [1, 0, 0, 2, 0, 0x20, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
const OWNERS: TreeOptions = TreeOptions::OWNER.with(TreeOptions::GROUP, true);
const TREE: TreeOptions = OWNERS.with(TreeOptions::XATTRS, true).with(TreeOptions::SKIP_UNCHANGED, true);

struct Trees {
    _space: tempfile::TempDir,
    from: PathBuf,
    to: PathBuf,
}

impl Trees {
    /// Two programs with a capability and a directory with an overlay mark.
    fn new() -> Option<Self> {
        if !require(&[Need::Owners]) {
            return None;
        }
        let space = tempfile::tempdir().unwrap();
        let (from, to) = (space.path().join("from"), space.path().join("to"));
        fs::create_dir_all(from.join("sub")).unwrap();
        if xattr::set(File::open(from.join("sub")).unwrap(), TRUSTED, b"y").is_err() {
            println!("skipped: this user cannot set trusted attributes");
            return None;
        }
        for (name, size) in [("small", 9), ("large", 200_000)] {
            fs::write(from.join(name), vec![1; size]).unwrap();
            chown(from.join(name), Some(4321), None).unwrap();
            set(&from.join(name), CAPABILITY, &NET_RAW);
        }
        Some(Self { _space: space, from, to })
    }

    fn scanner(&self, tree: TreeOptions) -> Scanner {
        Setup::of(tree).scanner(source(self.from.join("")))
    }

    fn privileged(&self, tree: TreeOptions) -> Receiver {
        receiver_with(&self.to, Setup::of(tree).privileged()).unwrap()
    }

    /// Which of the three attributes the destination has.
    fn arrived(&self) -> [bool; 3] {
        [("small", CAPABILITY), ("large", CAPABILITY), ("sub", TRUSTED)].map(|(path, name)| {
            xattr::value(File::open(self.to.join(path)).unwrap(), name, &mut [0; 64]).is_ok()
        })
    }
}

fn set(path: &Path, name: &CStr, value: &[u8]) {
    xattr::set(File::open(path).unwrap(), name, value).unwrap();
}

/// The notes of a run without failures. The note about SELinux labels is left out, because on hosts with SELinux every
/// file has one.
fn notes(scanner: Scanner, receiver: Receiver) -> String {
    let totals = deliver_with_replies(scanner, receiver).totals;
    assert_eq!(totals.failed, 0, "{:?}", totals.failures);
    totals.changes.notes.to_string().lines().filter(|line| !line.contains("SELinux")).collect()
}

#[test]
fn privileged_attributes_survive_chown_and_follow_the_source() {
    let Some(trees) = Trees::new() else { return };
    let send = |tree| assert_eq!(notes(trees.scanner(tree), trees.privileged(tree)), "");
    send(TREE);
    assert_eq!(trees.arrived(), [true; 3]);
    // A run without --xattrs leaves unchanged files alone.
    send(OWNERS.with(TreeOptions::SKIP_UNCHANGED, true));
    assert_eq!(trees.arrived(), [true; 3]);
    chown(trees.from.join("large"), Some(1234), None).unwrap();
    set(&trees.from.join("large"), CAPABILITY, &NET_RAW);
    xattr::remove(File::open(trees.from.join("small")).unwrap(), CAPABILITY).unwrap();
    xattr::remove(File::open(trees.from.join("sub")).unwrap(), TRUSTED).unwrap();
    send(TREE);
    assert_eq!(trees.arrived(), [false, true, false]);
}

#[test]
fn an_unprivileged_receiver_leaves_them_out_with_a_note() {
    let Some(trees) = Trees::new() else { return };
    for tree in [TREE.with(TreeOptions::DRY_RUN, true), TREE] {
        let notes =
            notes(trees.scanner(tree), receiver_with(&trees.to, Setup::of(tree).unprivileged()).unwrap());
        assert!(notes.contains("left out: a send needs a `privileged` export"), "{notes}");
    }
    assert_eq!(trees.arrived(), [false; 3]);
}

#[test]
fn an_unprivileged_export_does_not_reveal_trusted_attributes_and_none_are_removed() {
    let Some(trees) = Trees::new() else { return };
    let fetch = || {
        let base = Base::Export(Arc::new(OwnedFd::from(File::open(&trees.from).unwrap()).into()));
        let scanner = Setup::of(TREE).scanner(vec![Source { base, path: vec![] }]);
        let notes = notes(scanner, trees.privileged(TREE));
        assert!(notes.contains("any trusted.* attributes were left out"), "{notes}");
        trees.arrived()
    };
    assert_eq!(fetch(), [true, true, false]);
    set(&trees.to.join("sub"), TRUSTED, b"y");
    assert_eq!(fetch(), [true; 3]);
}

#[test]
fn security_labels_get_a_note() {
    let Some(trees) = Trees::new() else { return };
    set(&trees.from.join("small"), c"security.label", b"x");
    let notes = deliver_with_replies(trees.scanner(TREE), trees.privileged(TREE)).totals.changes.notes;
    assert!(notes.to_string().contains("SELinux") && notes.to_string().lines().count() == 1, "{notes:?}");
    // The digests of stored manifests cover this note, although the receiver has dropped it.
    let dir_metadata_list = drain(trees.scanner(TREE)).1;
    let is_the_note = |entry: &Entry<'_>| {
        entry.name == WARNING_NAME && entry.content.ends_with(b"upgrade the receiver to keep them")
    };
    assert!(entries(&dir_metadata_list[0]).iter().any(is_the_note));
}
