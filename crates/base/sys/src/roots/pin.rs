//! The pin of one root. This module records the root's identity, and lets a later attempt compare it with the root's
//! current state.
use std::collections::HashSet;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::sys::statvfs::fstatvfs;

use super::mounts::{Location, MountTable};
use super::root::{Anchor, JobRoot};

/// A root as its job first found it. If the root is a file or does not exist, the pin identifies the nearest existing
/// directory above it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pin {
    pub(super) name: Vec<u8>,
    pub(super) location: Location,
    pub(super) depth: usize,
    pub(super) directory: DirectoryId,
    /// Mounts below the root, by relative mount point.
    pub(super) mounts: Vec<(PathBuf, Location)>,
}

/// Distinguishes directories that have had the same path; 0 = unknown.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct DirectoryId {
    pub(super) inode: u64,
    pub(super) birth_ns: u64,
}

/// Why a root is not what was pinned.
#[derive(Debug, thiserror::Error)]
pub enum Mismatch {
    /// A file system was unmounted, mounted or swapped, or a symbolic link has another target.
    #[error("it leads to another file system or place than when the transfer was accepted")]
    Location,
    /// Another directory has the same path.
    #[error("it is, or lies in, another directory than when the transfer was accepted")]
    Directory,
    /// The path cannot be examined, as on a stale NFS mount.
    #[error("it cannot be examined: {0}")]
    Unreadable(#[from] io::Error),
}

/// A mount below a root that is gone or holds another file system.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MissingMount {
    /// The mount point, relative to the root.
    pub point: PathBuf,
    /// The missing mount was nested in another mount below the same root.
    pub is_nested: bool,
    /// The mount point's directory was removed, too.
    pub is_removed: bool,
}

impl Pin {
    /// Records the identity of a root. Returns `None` if this process cannot examine the root.
    #[must_use]
    pub fn take(root: &JobRoot, table: &MountTable) -> Option<Self> {
        let anchor = root.anchor(root.follows_last()).ok().filter(|anchor| !anchor.is_obscured)?;
        let location = locate(&anchor, table).ok()?;
        let directory = DirectoryId::of(&anchor.directory, &location).ok()?;
        let mut mounts = Vec::new();
        if anchor.is_root {
            let below = table.below(&anchor.canonical);
            mounts.extend(below.map(|(point, location)| (point.to_owned(), location)));
        }
        Some(Self { name: root.name.clone(), location, depth: anchor.depth, directory, mounts })
    }

    /// The [name](JobRoot::name) of the root.
    #[must_use]
    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// Whether the pin identifies the root itself, not an ancestor.
    #[must_use]
    pub fn is_of_directory(&self, root: &JobRoot) -> bool {
        self.depth == root.components().len()
    }

    /// Keeps only the mounts below the root whose relative mount point satisfies `is_kept`.
    pub fn retain_mounts(&mut self, is_kept: impl Fn(&Path) -> bool) {
        self.mounts.retain(|(point, _)| is_kept(point));
    }

    /// Compares the root with its pin, and returns the mounts that are missing below it. A directory that was removed
    /// from the right file system is not a mismatch: the job fails if it is a source, and creates it again if it is the
    /// destination.
    ///
    /// # Errors
    /// [`Mismatch`].
    pub fn verify(&self, root: &JobRoot, table: &MountTable) -> Result<Vec<MissingMount>, Mismatch> {
        let anchor = self.find(root, table)?;
        let components = root.components();
        if anchor.depth >= self.depth {
            let directory = root.open(&components[..self.depth], OFlag::empty()).map_err(io::Error::from)?;
            if !self.directory.matches(DirectoryId::of(&directory, &self.location)?) {
                return Err(Mismatch::Directory);
            }
        }
        if self.mounts.is_empty() {
            return Ok(Vec::new());
        }
        let present: HashSet<_> = table.below(&anchor.canonical).collect();
        let missing = self
            .mounts
            .iter()
            .filter(|(point, location)| !present.contains(&(point.as_path(), location.clone())));
        let describe = |(point, _): &(PathBuf, Location)| {
            let path: Vec<_> = components.iter().copied().chain(point).collect();
            MissingMount {
                point: point.clone(),
                is_nested: self.mounts.iter().any(|(outer, _)| outer != point && point.starts_with(outer)),
                is_removed: matches!(root.open(&path, OFlag::empty()), Err(Errno::ENOENT)),
            }
        };
        Ok(missing.map(describe).collect())
    }

    /// Whether the pinned directory was removed while its file system stayed.
    #[must_use]
    pub fn is_removed(&self, root: &JobRoot, table: &MountTable) -> bool {
        self.find(root, table).is_ok_and(|anchor| anchor.depth < self.depth)
    }

    fn find(&self, root: &JobRoot, table: &MountTable) -> Result<Anchor, Mismatch> {
        // If the root was not a directory, do not follow a symbolic link with its name, because the job itself may have
        // created that link.
        let was_directory = self.depth == root.components().len();
        let anchor = root.anchor(root.follows_last() && was_directory)?;
        if locate(&anchor, table)? == self.location { Ok(anchor) } else { Err(Mismatch::Location) }
    }
}

impl DirectoryId {
    fn of(directory: &File, location: &Location) -> io::Result<Self> {
        if !location.has_stable_inodes() {
            return Ok(Self::default());
        }
        let metadata = directory.metadata()?;
        let birth = metadata.created().ok().and_then(|birth| birth.duration_since(UNIX_EPOCH).ok());
        Ok(Self { inode: metadata.ino(), birth_ns: birth.map_or(0, |birth| birth.as_nanos() as u64) })
    }

    /// A kernel upgrade may start to report birth times, so an unknown birth time matches any value.
    fn matches(self, other: Self) -> bool {
        self.inode == other.inode
            && (self.birth_ns == other.birth_ns || self.birth_ns.min(other.birth_ns) == 0)
    }
}

fn locate(anchor: &Anchor, table: &MountTable) -> io::Result<Location> {
    let fs_id = || fstatvfs(&anchor.directory).map_or(0, |system| system.filesystem_id());
    match anchor.mount_id() {
        // Only a temporary node runs without `/proc`. Its pins need not survive a remount, so the device number is enough.
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let fs_id = anchor.directory.metadata()?.dev();
            Ok(Location { fs_id, path: anchor.canonical.clone(), ..Location::default() })
        }
        mount_id => Ok(table.locate(mount_id?, &anchor.canonical, fs_id)),
    }
}

#[cfg(test)]
mod tests {
    use super::DirectoryId;

    /// ext4 often gives a new directory the inode number of the one that was just removed.
    #[test]
    fn a_reused_inode_number_matches_only_if_a_birth_time_is_unknown() {
        let born_at = |birth_ns| DirectoryId { inode: 12, birth_ns };
        assert!(born_at(5).matches(born_at(5)));
        assert!(!born_at(5).matches(born_at(6)));
        assert!(born_at(0).matches(born_at(6)));
        assert!(born_at(5).matches(born_at(0)));
    }
}
