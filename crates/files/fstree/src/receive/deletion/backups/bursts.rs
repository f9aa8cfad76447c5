//! Keeps a burst of writes from pushing the last complete version out of the backups. A watch delivers a file several times
//! while it is written, and each of those fragments would replace the backup.
//!
//! Nothing shows whether a version is complete, so these rules look only at the files. They therefore also hold across a
//! restart and in a full comparison.
use std::time::{SystemTime, UNIX_EPOCH};

use nix::dir::Type;
use nix::errno::Errno;
use nix::fcntl::{AtFlags, renameat};
use nix::sys::stat::{FileStat, fstatat};

use super::{Existing, STEM_BYTES_MAX, copy};
use crate::destination::dir_cache::Directory;
use crate::metadata::kind_of;

/// Whether the file `new` only appends to an existing one, which then needs no backup. A version that has lasted gets
/// one all the same, because the append may start a burst.
pub(super) fn is_continued(old: Existing<'_>, stat: &FileStat, new: &[u8]) -> bool {
    let is_longer = |new: FileStat| is_file(&new) && new.st_size > stat.st_size;
    is_file(stat)
        && !has_lasted(stat)
        && fstatat(old.directory, new, AtFlags::AT_SYMLINK_NOFOLLOW).is_ok_and(is_longer)
        && copy::has_equal_bytes(old, new, stat.st_size.unsigned_abs()).unwrap_or(false)
}

/// Moves the backup of `leaf` to a name of its own if its successor, whose status is `next`, may be a fragment.
pub(super) fn set_aside(to: &Directory, leaf: &[u8], suffix: &[u8], next: &FileStat) -> Result<(), Errno> {
    let status = |name: &[u8]| fstatat(to, name, AtFlags::AT_SYMLINK_NOFOLLOW).ok().filter(is_file);
    let name = [leaf, suffix].concat();
    let Some(backup) = status(&name).filter(|_| is_file(next) && !has_lasted(next)) else {
        return Ok(());
    };
    let shortened =
        [&leaf[..leaf.len().min(64)], b".", &blake3::hash(leaf).to_hex().as_bytes()[..16]].concat();
    let stem = if name.len() <= STEM_BYTES_MAX { leaf } else { &shortened };
    let aside = [stem, b".before-burst", suffix].concat();
    // A backup that has not lasted is a fragment of this burst, unless it is the first one.
    if next.st_mtime.abs_diff(backup.st_mtime) < LASTING_S.unsigned_abs() && status(&aside).is_some() {
        return Ok(());
    }
    renameat(to, &name[..], to, &aside[..])
}

/// Whether a version is as good as that of a nightly run. Its ctime is the time of its arrival.
fn has_lasted(stat: &FileStat) -> bool {
    let now_s = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |now| now.as_secs().cast_signed());
    now_s - stat.st_ctime >= LASTING_S
}

fn is_file(stat: &FileStat) -> bool {
    kind_of(stat) == Some(Type::File)
}

/// This exceeds the longest pause that a watch makes for the size of a file.
const LASTING_S: i64 = 20 * 60;

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::os::fd::AsFd as _;

    use nix::sys::stat::stat;

    use super::*;
    use crate::destination::dir_cache::Directories;

    #[test]
    fn an_append_needs_a_backup_only_if_the_old_version_has_lasted() {
        let space = tempfile::tempdir().unwrap();
        for (name, content) in [("log", "one"), ("longer", "one two"), ("other", "two one")] {
            fs::write(space.path().join(name), content).unwrap();
        }
        let directory = File::open(space.path()).unwrap();
        let old = Existing { directory: directory.as_fd(), leaf: b"log", path: b"log" };
        let mut status = stat(&space.path().join("log")).unwrap();
        assert!(is_continued(old, &status, b"longer"));
        assert!(!is_continued(old, &status, b"other"));
        status.st_ctime -= LASTING_S;
        assert!(!is_continued(old, &status, b"longer"));
    }

    #[test]
    fn the_backup_from_before_a_burst_is_set_aside_and_no_fragment_replaces_it() {
        // A restored version may be older than its predecessor.
        for distance_s in [LASTING_S, -LASTING_S] {
            let space = tempfile::tempdir().unwrap();
            let to = Directories::new(1).adopt(File::open(space.path()).unwrap().into()).unwrap();
            let (backup, aside) = (space.path().join("dump~"), space.path().join("dump.before-burst~"));
            fs::write(&aside, "from an earlier burst").unwrap();
            for (content, distance_s) in [("complete", distance_s), ("fragment", 1)] {
                fs::write(&backup, content).unwrap();
                let mut next = stat(&backup).unwrap();
                next.st_mtime += distance_s;
                set_aside(&to, b"dump", b"~", &next).unwrap();
                assert_eq!(fs::read_to_string(&aside).unwrap(), "complete");
            }
        }
    }
}
