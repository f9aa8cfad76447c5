//! The user, who edits the real source and knows the last version of each file, and the files that the disks hold.
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use dwcp_transfersim::Rng;

use super::machine::{Machine, Slot, create_directory};
use crate::differential::NOBODY;
use crate::differential::outcome::{entries, is_partial};
use crate::differential::tree::EPOCH;

/// The directory of the source and the destination that may have a disk of its own.
pub(super) const INNER: &str = "inner";
/// The start of the content of each file that does not belong to the job.
const FOREIGN: &[u8] = b"foreign";

/// The regular files below a directory. Partial files do not count, because a later run may remove them.
pub(super) type Tree = BTreeMap<PathBuf, Version>;

#[derive(Clone, PartialEq, Eq)]
pub(super) struct Version {
    /// No two writes of the user have the same content.
    pub(super) content: Vec<u8>,
    pub(super) mode: u32,
    pub(super) modified: SystemTime,
}

/// The files of all disks at one moment.
pub(super) struct State {
    /// The real source, whether or not it is mounted.
    pub(super) source: Tree,
    /// The disk that is mounted at the destination, or else the one that belongs there.
    pub(super) destination: Tree,
    /// The other disks that have been mounted at the destination.
    pub(super) other_copies: Vec<Tree>,
    /// The wrong sources, and the directories of the wrong route.
    pub(super) unrelated: Vec<Tree>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Edit {
    Create,
    Remove,
    Rename,
    Append,
    Chmod,
    /// A name gets unrelated content, as after the rotation of a log.
    Replace,
    /// A name gets other content of the same size, within the second of its mtime.
    Rewrite,
    /// A name gets other content with the same size and mtime, as from a device whose clock restarts at each boot.
    Recreate,
    /// A large file with a new name takes the place of another file, as a dated dump does.
    Supersede,
}

pub(super) struct User {
    /// The last version under each name that the user has not removed. It stays here if a move takes it away.
    pub(super) latest: Tree,
    rng: Rng,
    /// The number of names and versions so far. It also serves as the clock.
    count: u64,
}

impl User {
    /// Writes the first files.
    pub(super) fn new(seed: u64, machine: &Machine<'_>) -> Self {
        let mut user = Self { latest: Tree::new(), rng: Rng::new(!seed), count: 0 };
        for directory in ["", "", "sub", INNER, INNER] {
            let (name, size) = (user.new_name(directory), user.any_size());
            user.write_new(machine, name, size);
        }
        user
    }

    pub(super) fn edit(&mut self, machine: &Machine<'_>, edit: Edit) {
        let locate = |name: &Path| machine.locate(Slot::Source, name);
        // A name that a move has taken away can be written again, but the other edits need the file.
        let needs_file = !matches!(edit, Edit::Replace | Edit::Rewrite | Edit::Recreate);
        let names: Vec<_> = self.latest.keys().filter(|name| !needs_file || locate(name).exists()).collect();
        let directory = self.rng.pick(&["", "sub", INNER]);
        if edit == Edit::Create || names.is_empty() {
            let (name, size) = (self.new_name(directory), self.any_size());
            return self.write_new(machine, name, size);
        }
        let name = self.rng.pick(&names).clone();
        let mut version = self.latest.remove(&name).unwrap();
        match edit {
            Edit::Create => unreachable!("a new file needs no existing name"),
            Edit::Remove => fs::remove_file(locate(&name)).unwrap(),
            Edit::Rename => {
                // rename(2) cannot leave the disk.
                let new_name = self.new_name(if name.starts_with(INNER) { INNER } else { "" });
                fs::rename(locate(&name), locate(&new_name)).unwrap();
                self.latest.insert(new_name, version);
            }
            Edit::Append => {
                let size = self.rng.between(20, 3000) as usize;
                version.content.extend(self.new_content(size));
                version.modified = self.now();
                self.write(machine, name, version);
            }
            Edit::Chmod => {
                version.mode ^= self.rng.pick(&[0o004, 0o040, 0o111]);
                fs::set_permissions(locate(&name), fs::Permissions::from_mode(version.mode)).unwrap();
                self.latest.insert(name, version);
            }
            Edit::Replace => {
                let size = self.any_size();
                self.write_new(machine, name, size);
            }
            Edit::Rewrite | Edit::Recreate => {
                version.content = self.new_content(version.content.len());
                if edit == Edit::Rewrite {
                    version.modified += Duration::from_nanos(self.rng.between(1_000_000, 40_000_000));
                }
                self.write(machine, name, version);
            }
            Edit::Supersede => {
                fs::remove_file(locate(&name)).unwrap();
                let (name, size) = (self.new_name(directory), self.large_size());
                self.write_new(machine, name, size);
            }
        }
    }

    fn write_new(&mut self, machine: &Machine<'_>, name: PathBuf, size: usize) {
        let version = Version { content: self.new_content(size), mode: 0o644, modified: self.now() };
        self.write(machine, name, version);
    }

    fn write(&mut self, machine: &Machine<'_>, name: PathBuf, version: Version) {
        version.write(&machine.locate(Slot::Source, &name));
        self.latest.insert(name, version);
    }

    fn new_name(&mut self, directory: &str) -> PathBuf {
        self.count += 1;
        Path::new(directory).join(format!("file{}", self.count))
    }

    fn new_content(&mut self, size: usize) -> Vec<u8> {
        self.count += 1;
        let mut content = vec![0; size];
        self.rng.fill(&mut content);
        content
    }

    /// The fraction leaves room for the rewrites of all nights within the same second.
    fn now(&mut self) -> SystemTime {
        let fraction_ns = self.rng.between(1_000_000, 300_000_000) as u32;
        UNIX_EPOCH + Duration::new(EPOCH.cast_unsigned() + 10 * self.count, fraction_ns)
    }

    fn any_size(&mut self) -> usize {
        if self.rng.chance(80) { self.large_size() } else { self.rng.between(20, 9000) as usize }
    }

    /// Such a file is too large for a pack.
    fn large_size(&mut self) -> usize {
        self.rng.between(135_000, 180_000) as usize
    }
}

impl Version {
    pub(super) fn is_foreign(&self) -> bool {
        self.content.starts_with(FOREIGN)
    }

    fn write(&self, path: &Path) {
        create_directory(path.parent().unwrap());
        fs::write(path, &self.content).unwrap();
        chown(path, Some(NOBODY.0), Some(NOBODY.1)).unwrap();
        fs::set_permissions(path, fs::Permissions::from_mode(self.mode)).unwrap();
        fs::File::open(path).unwrap().set_modified(self.modified).unwrap();
    }
}

pub(super) fn add_foreign_files(directory: &Path) {
    for name in ["holiday", "sub/taxes"] {
        let path = directory.join(name);
        let content = [FOREIGN, path.as_os_str().as_encoded_bytes()].concat();
        let modified = UNIX_EPOCH + Duration::from_secs(EPOCH.cast_unsigned());
        Version { content, mode: 0o644, modified }.write(&path);
    }
}

/// A missing directory has no files.
pub(super) fn read_tree(directory: &Path) -> Tree {
    let mut tree = Tree::new();
    if !directory.exists() {
        return tree;
    }
    for (name, status) in entries(directory, Path::new("")) {
        if status.is_file() && !name.ancestors().any(is_partial) {
            let content = fs::read(directory.join(&name)).unwrap();
            tree.insert(
                name,
                Version { content, mode: status.mode() & 0o7777, modified: status.modified().unwrap() },
            );
        }
    }
    tree
}
