//! `--checksum` keeps files with equal content regardless of their mtimes. Kept files still get the new mode.
use crate::support::{access_list, send_with, state};
use dwcp_abi::wire::TreeOptions;
use dwcp_sys::xattr;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use std::time::{Duration, SystemTime};

const CHECKSUM: TreeOptions = TreeOptions::CHECKSUM;
const SIZES: [usize; 5] = [0, 1, 5_000, 200_000, 1 << 20];

/// Creates files of all sizes with the same mtime.
fn fill(root: &Path, seconds: u64) {
    fs::create_dir_all(root).unwrap();
    for size in SIZES {
        let path = root.join(size.to_string());
        fs::write(&path, vec![size as u8; size]).unwrap();
        date(&path, seconds);
    }
}

fn date(path: &Path, seconds: u64) {
    let time = SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
    File::options().write(true).open(path).unwrap().set_modified(time).unwrap();
}

fn inodes(root: &Path) -> Vec<u64> {
    SIZES.map(|size| fs::metadata(root.join(size.to_string())).unwrap().ino()).to_vec()
}

#[test]
fn file_with_equal_content_is_kept_and_gets_mtime_and_mode() {
    let space = tempfile::tempdir().unwrap();
    let (from, to) = (space.path().join("from"), space.path().join("to"));
    fill(&from, 1_000);
    fill(&to, 2_000);
    fs::set_permissions(from.join("5000"), Permissions::from_mode(0o640)).unwrap();
    let before = inodes(&to);
    let report = send_with(CHECKSUM, b"", from.join(""), &to);
    assert!(report.failures.is_empty());
    assert_eq!(inodes(&to), before);
    assert_eq!(state(&from), state(&to));
    // With `--checksum`, equal mtimes do not count.
    let both = CHECKSUM.with(TreeOptions::SKIP_UNCHANGED, true);
    for name in ["1", "5000", "1048576"] {
        let mut bytes = fs::read(to.join(name)).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        fs::write(to.join(name), bytes).unwrap();
        date(&to.join(name), 1_000);
    }
    let changes = send_with(both.with(TreeOptions::DRY_RUN, true), b"", from.join(""), &to).totals.changes;
    assert_eq!((changes.replaced, changes.bytes), (3, 1 + 5_000 + (1 << 20)));
    send_with(both, b"", from.join(""), &to);
    assert_eq!(state(&from), state(&to));
    let replaced = before.iter().zip(inodes(&to)).filter(|(before, after)| **before != *after).count();
    assert_eq!(replaced, 3);
}

#[test]
fn unchanged_file_gets_the_new_mode() {
    let space = tempfile::tempdir().unwrap();
    let (from, to) = (space.path().join("from"), space.path().join("to"));
    fill(&from, 1_000);
    send_with(TreeOptions::SKIP_UNCHANGED, b"", from.join(""), &to);
    let before = inodes(&to);
    for size in SIZES {
        fs::set_permissions(from.join(size.to_string()), Permissions::from_mode(0o600)).unwrap();
    }
    let report = send_with(TreeOptions::SKIP_UNCHANGED, b"", from.join(""), &to);
    assert!(report.failures.is_empty(), "{:?}", report.failures);
    assert_eq!((inodes(&to), state(&to)), (before, state(&from)));
}

/// A file that has become more permissive at the source does so here too, unless a default ACL may be restricting it.
#[test]
fn kept_file_gains_permissions_unless_there_are_acls() {
    let space = tempfile::tempdir().unwrap();
    let (from, to) = (space.path().join("from"), space.path().join("to"));
    fill(&from, 1_000);
    fill(&to, 1_000);
    fs::set_permissions(to.join("1"), Permissions::from_mode(0o600)).unwrap();
    fs::set_permissions(from.join("1"), Permissions::from_mode(0o644)).unwrap();
    send_with(TreeOptions::SKIP_UNCHANGED, b"", from.join(""), &to);
    assert_eq!(fs::metadata(to.join("1")).unwrap().mode() & 0o7777, 0o644);
    if xattr::set(File::open(&to).unwrap(), c"system.posix_acl_default", &access_list()).is_err() {
        println!("skipped: this file system has no access lists");
        return;
    }
    for (before, wanted, after) in [(0o600, 0o644, 0o600), (0o644, 0o755, 0o755), (0o640, 0o775, 0o750)] {
        fs::set_permissions(to.join("5000"), Permissions::from_mode(before)).unwrap();
        fs::set_permissions(from.join("5000"), Permissions::from_mode(wanted)).unwrap();
        send_with(TreeOptions::SKIP_UNCHANGED, b"", from.join(""), &to);
        assert_eq!(fs::metadata(to.join("5000")).unwrap().mode() & 0o7777, after, "{wanted:o}");
    }
}
