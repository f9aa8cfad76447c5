//! A temporary node's private directory, for its spool and the socket of further ssh connections. A node that gets no
//! directory works without both, because the files of its jobs are in memory.
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

use dwcp_api::{PathText, RuleAction, SyncRule};
use tempfile::TempDir;

/// The directory is locked while its node runs, and removed when this value is dropped.
pub(super) struct Directory {
    directory: TempDir,
    _lock: File,
    /// The directory that holds the node's spool, if that is elsewhere.
    _spool: Option<Box<Self>>,
}

impl Directory {
    /// Creates it in `$TMPDIR`, or else in the first usable default location.
    pub(super) fn create() -> Option<Self> {
        let chosen = std::env::var_os("TMPDIR").and_then(|path| std::path::absolute(path).ok());
        let spool_parent = chosen.clone().unwrap_or_else(|| SPOOL_PARENT.into());
        let usable = chosen.filter(|path| path.as_os_str().len() <= PARENT_BYTES_MAX);
        usable.into_iter().chain(PARENTS.map(PathBuf::from)).find_map(|parent| {
            let directory = Self::create_in(&parent).ok()?;
            Some(if parent == spool_parent { directory } else { directory.spooling_in(&spool_parent) })
        })
    }

    fn create_in(parent: &Path) -> io::Result<Self> {
        remove_abandoned(parent);
        let private = Permissions::from_mode(0o700);
        let directory = tempfile::Builder::new()
            .prefix(PREFIX)
            .rand_bytes(RANDOM_BYTES)
            .permissions(private)
            .tempdir_in(parent)?;
        let lock = File::open(directory.path())?;
        // If the file system has no locks, `remove_abandoned` cannot lock the directory either, and leaves it alone.
        drop(lock.lock());
        fs::create_dir(directory.path().join(STATE))?;
        Ok(Self { directory, _lock: lock, _spool: None })
    }

    /// Moves the spool, in which the dataplane assembles whole files for an object store, to a directory in `parent`.
    /// If that fails, the spool stays in the state directory, where the dataplane checks the free space too.
    fn spooling_in(self, parent: &Path) -> Self {
        let link = self.state().join("spool");
        let spool = Self::create_in(parent).ok().filter(|spool| symlink(spool.state(), link).is_ok());
        Self { _spool: spool.map(Box::new), ..self }
    }

    pub(super) fn state(&self) -> PathBuf {
        self.join(STATE)
    }

    pub(super) fn join(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }
}

/// Whether a path has the form of a node's directory.
pub(super) fn is_node_directory(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.as_bytes().starts_with(PREFIX.as_bytes()))
}

/// The filter rules that keep a transfer from copying or deleting the directory of any temporary node. They must precede
/// the user's rules. Unlike an `exclude` rule, they also hold with `--delete-excluded`.
#[must_use]
pub fn protecting_rules() -> [SyncRule; 2] {
    let pattern = format!("{PREFIX}{}/", "?".repeat(RANDOM_BYTES));
    let Ok(pattern) = PathText::new(pattern.as_bytes()) else {
        unreachable!("the pattern is short and has no NUL")
    };
    [RuleAction::Hide, RuleAction::Protect].map(|action| SyncRule {
        action,
        pattern: pattern.clone(),
        negated: false,
    })
}

/// Removes this user's directories whose process was killed, or lost in a crash of the host.
fn remove_abandoned(parent: &Path) {
    let entries = fs::read_dir(parent).into_iter().flatten().take(ENTRIES_MAX).flatten();
    for entry in entries.filter(|entry| entry.file_name().as_bytes().starts_with(PREFIX.as_bytes())) {
        let (path, user) = (entry.path(), nix::unistd::geteuid().as_raw());
        let is_own = entry.metadata().is_ok_and(|found| found.is_dir() && found.uid() == user);
        // A new directory is locked before it gets any content.
        if is_own && path.join(STATE).exists() && File::open(&path).is_ok_and(|open| open.try_lock().is_ok())
        {
            // The next run tries again.
            drop(fs::remove_dir_all(&path));
        }
    }
}

const PARENTS: [&str; 3] = ["/tmp", "/var/tmp", "/dev/shm"];
/// `/tmp` is often in memory, so large files belong here (file-hierarchy(7)).
const SPOOL_PARENT: &str = "/var/tmp";
const PREFIX: &str = "dwcp-temporary-node.";
/// The length of the name after [`PREFIX`]. The rules must also match the directory of an older far end.
const RANDOM_BYTES: usize = 6;
const STATE: &str = "state";
/// The path of a Unix socket has at most 107 bytes, and the longest one here adds 44 to the parent's.
const PARENT_BYTES_MAX: usize = 60;
const ENTRIES_MAX: usize = 10_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_abandoned_directories_are_removed() {
        let parent = tempfile::tempdir().unwrap();
        let running = Directory::create_in(parent.path()).unwrap();
        let [abandoned, unrelated] =
            ["dwcp-temporary-node.old", "other"].map(|name| parent.path().join(name));
        for directory in [&abandoned, &unrelated] {
            fs::create_dir_all(directory.join(STATE)).unwrap();
        }
        let finished = Directory::create_in(parent.path()).unwrap().state();
        assert!(running.state().exists() && unrelated.exists());
        assert!(!abandoned.exists() && !finished.exists());
    }

    #[test]
    fn the_spool_can_be_elsewhere_and_is_removed_with_the_node() {
        let small = tempfile::tempdir().unwrap();
        let large = tempfile::tempdir().unwrap();
        let directory = Directory::create_in(small.path()).unwrap().spooling_in(large.path());
        let spool = directory.state().join("spool").canonicalize().unwrap();
        assert!(spool.starts_with(large.path().canonicalize().unwrap()));
        drop(directory);
        assert_eq!(fs::read_dir(large.path()).unwrap().count(), 0);
    }
}
