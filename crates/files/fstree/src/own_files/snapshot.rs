//! Looks up the paths of a node's own files, and records their inodes and the names that lead to them.
use std::ffi::{OsStr, OsString};
use std::fs;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Component, Path, PathBuf};
use std::sync::OnceLock;

use nix::errno::Errno;
use nix::fcntl::AT_FDCWD;
use nix::sys::stat::{fstatat, makedev};
use rustix::fs::{AtFlags, FileType, StatxFlags, statx};

use super::{OwnPaths, Reserved};
use crate::folded_names::fold;

/// A device and an inode number.
type Number = (u64, u64);

/// What a job does with the files that it reaches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Reading,
    Writing,
}

/// The own files at the start of a job.
#[derive(Debug, Default)]
pub(super) struct Snapshot {
    names: Vec<Name>,
    inodes: Vec<Inode>,
    has_hard_links: bool,
    has_bind_mounts: OnceLock<bool>,
}

/// A reserved name.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Name {
    pub(super) parent: Number,
    pub(super) leaf: Vec<u8>,
    folded: Vec<u8>,
    pub(super) reserved: Reserved,
}

/// An own file or directory.
#[derive(Debug)]
pub(super) struct Inode {
    number: Number,
    /// It contains no symbolic link.
    path: PathBuf,
    is_directory: bool,
    is_node_directory: bool,
}

/// The part of a file's status that no server needs to confirm.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Status {
    pub(super) number: Number,
    /// Zero before Linux 5.8.
    mount_id: u64,
    pub(super) is_directory: bool,
    is_symlink: bool,
    has_hard_links: bool,
}

impl Snapshot {
    pub(super) fn take(paths: &OwnPaths, purpose: Purpose) -> Self {
        let mut snapshot = Self::default();
        for path in &paths.node_directories {
            if let Some(real) = snapshot.add_path(path, purpose) {
                snapshot.add_node_directory(&real);
            }
        }
        let read_only = paths.read_only.iter().filter(|_| purpose == Purpose::Writing);
        for path in paths.secret.iter().chain(read_only) {
            if let Some(real) = snapshot.add_path(path, purpose) {
                snapshot.add_inode(real, false);
            }
        }
        snapshot
    }

    /// The own file with this number. The node replaces its files, and the file system may give a freed number to an
    /// ordinary file, so a match counts only if the path still has that number.
    pub(super) fn find(&self, number: Number) -> Option<&Inode> {
        self.inodes.iter().find(|inode| {
            inode.number == number
                && Status::of_path(&inode.path)
                    .map_or_else(|errno| errno != Errno::ENOENT, |now| now.number == number)
        })
    }

    /// The reserved names that some file system would treat as equal to `leaf`.
    pub(super) fn names_like(&self, leaf: &[u8]) -> impl Iterator<Item = &Name> {
        // Most names fold to their lower case, which needs no allocation.
        let is_plain = leaf.is_ascii() && !matches!(leaf.last(), Some(b'.' | b' '));
        let folded = (!is_plain).then(|| fold(leaf));
        self.names
            .iter()
            .filter(move |name| name.folded.eq_ignore_ascii_case(folded.as_deref().unwrap_or(leaf)))
    }

    pub(super) fn has_aliases(&self) -> bool {
        self.has_hard_links || *self.has_bind_mounts.get_or_init(|| self.is_in_mount_table())
    }

    /// Whether the source or the target of a mount has the name of an own file (proc_pid_mountinfo(5)).
    fn is_in_mount_table(&self) -> bool {
        let Ok(table) = fs::read("/proc/self/mountinfo") else { return true };
        let lines = table.split(|byte| *byte == b'\n');
        let mut paths = lines.flat_map(|line| line.split(|byte| *byte == b' ').skip(3).take(2));
        paths.any(|path| {
            let leaf = Path::new(OsStr::from_bytes(path)).file_name().unwrap_or_default();
            let mut files = self.inodes.iter().filter(|inode| !inode.is_directory);
            // The table escapes white space, so such a name may match any escaped one.
            let is_escaped = leaf.as_bytes().contains(&b'\\');
            files.any(|file| {
                let name = file.path.file_name().unwrap_or_default();
                name == leaf || is_escaped && name.as_bytes().iter().any(|byte| b" \t\n\\".contains(byte))
            })
        })
    }

    /// Resolves a path as the kernel does, and reserves the names on the way. Returns the path without symbolic links,
    /// if it exists.
    fn add_path(&mut self, path: &Path, purpose: Purpose) -> Option<PathBuf> {
        let mut real = PathBuf::from("/");
        let mut parent = Status::of_path(&real).ok()?.number;
        let mut pending = reversed_components(path);
        let mut symlinks_left = SYMLINKS_MAX;
        while let Some(leaf) = pending.pop() {
            if leaf == ".." || leaf == "/" {
                if leaf == "/" {
                    real = leaf.into();
                } else {
                    real.pop();
                }
                parent = Status::of_path(&real).ok()?.number;
                continue;
            }
            let child = real.join(&leaf);
            let status = Status::of_path(&child).ok();
            let is_followed = status.is_some_and(|status| status.is_symlink) && symlinks_left > 0;
            if is_followed && let Ok(target) = fs::read_link(&child) {
                // A link is no secret, but a job that replaced it would choose the node's file.
                if purpose == Purpose::Writing {
                    self.reserve(parent, &leaf, Reserved::Own);
                }
                symlinks_left -= 1;
                pending.extend(reversed_components(&target));
            } else if let Some(directory) = status.filter(|status| status.is_directory && !pending.is_empty())
            {
                if purpose == Purpose::Writing {
                    self.reserve(parent, &leaf, Reserved::Ancestor);
                }
                (real, parent) = (child, directory.number);
            } else {
                // If the path ends early, a job that created this name could also create the rest.
                self.reserve(parent, &leaf, Reserved::Own);
                return (status.is_some() && pending.is_empty()).then_some(child);
            }
        }
        Some(real)
    }

    fn reserve(&mut self, parent: Number, leaf: &OsStr, reserved: Reserved) {
        let leaf = leaf.as_bytes();
        let name = Name { parent, leaf: leaf.to_vec(), folded: fold(leaf), reserved };
        if !self.names.contains(&name) {
            self.names.push(name);
        }
    }

    /// Adds the directory's files and subdirectories too, because a hard link or a bind mount can lead to one of them
    /// without passing the directory.
    fn add_node_directory(&mut self, real: &Path) {
        self.add_inode(real.to_owned(), true);
        for entry in fs::read_dir(real).into_iter().flatten().take(ENTRIES_MAX).flatten() {
            let is_file = entry.file_type().is_ok_and(|kind| kind.is_file());
            if is_file || NODE_SUBDIRECTORIES.iter().any(|name| entry.file_name() == *name) {
                // The operator may have moved a large subdirectory to another disk, and left a link.
                let path = if is_file { Ok(entry.path()) } else { entry.path().canonicalize() };
                path.into_iter().for_each(|path| self.add_inode(path, false));
            }
        }
    }

    fn add_inode(&mut self, path: PathBuf, is_node_directory: bool) {
        let Ok(Status { number, is_directory, has_hard_links, .. }) = Status::of_path(&path) else { return };
        self.has_hard_links |= has_hard_links;
        self.inodes.push(Inode { number, path, is_directory, is_node_directory });
    }
}

impl Inode {
    /// Whether a subdirectory of this directory belongs to the operator. The node may have created one of its own since
    /// the snapshot, so those are looked up again.
    pub(super) fn leaves_to_operator(&self, subdirectory: Number) -> bool {
        let is_it =
            |name: &&str| Status::of_path(&self.path.join(name)).is_ok_and(|own| own.number == subdirectory);
        self.is_node_directory && !NODE_SUBDIRECTORIES.iter().any(is_it)
    }
}

impl Status {
    /// The status of a name, which is not followed, or of the directory itself if the name is empty. Cached attributes
    /// are enough, so a network file system gets no further request.
    pub(super) fn of(directory: impl AsFd, leaf: &[u8]) -> Result<Self, Errno> {
        let flags = AtFlags::EMPTY_PATH | AtFlags::SYMLINK_NOFOLLOW | AtFlags::NO_AUTOMOUNT;
        let wanted = StatxFlags::TYPE | StatxFlags::INO | StatxFlags::NLINK | StatxFlags::MNT_ID;
        match statx(&directory, leaf, flags | AtFlags::STATX_DONT_SYNC, wanted) {
            Ok(found) => {
                let device = makedev(found.stx_dev_major.into(), found.stx_dev_minor.into());
                let status = Self::new((device, found.stx_ino), found.stx_mode.into(), found.stx_nlink > 1);
                Ok(Self { mount_id: found.stx_mnt_id, ..status })
            }
            // A seccomp filter forbids the call.
            Err(rustix::io::Errno::NOSYS | rustix::io::Errno::PERM) => {
                let flags = nix::fcntl::AtFlags::from_bits_truncate(flags.bits().cast_signed());
                let stat = fstatat(directory, leaf, flags)?;
                Ok(Self::new((stat.st_dev, stat.st_ino), stat.st_mode, stat.st_nlink > 1))
            }
            Err(errno) => Err(Errno::from_raw(errno.raw_os_error())),
        }
    }

    fn of_path(path: &Path) -> Result<Self, Errno> {
        Self::of(AT_FDCWD, path.as_os_str().as_bytes())
    }

    fn new(number: Number, mode: u32, has_links: bool) -> Self {
        let kind = FileType::from_raw_mode(mode);
        Self {
            number,
            mount_id: 0,
            is_directory: kind == FileType::Directory,
            is_symlink: kind == FileType::Symlink,
            has_hard_links: has_links && kind == FileType::RegularFile,
        }
    }
}

/// The components without `.`, last one first. The root is `/`.
fn reversed_components(path: &Path) -> Vec<OsString> {
    let components = path.components().rev().filter(|component| *component != Component::CurDir);
    components.map(|component| component.as_os_str().to_owned()).collect()
}

/// The subdirectories that the daemons create in the state directory. Any other one is the operator's, and may hold an
/// export, a pool or other data.
pub(super) const NODE_SUBDIRECTORIES: [&str; 23] = [
    "attachments",
    "baselines",
    "certs",
    "dictionaries",
    "hooks",
    "incoming-schedules",
    "jobs",
    "models",
    "order-history",
    "order-receipts",
    "orders",
    "prediction",
    "proofs",
    "receiving",
    "release-copies",
    "release-manifests",
    "releases",
    "rollouts",
    "runs",
    "spool",
    "swarms",
    "versions",
    "watches",
];
/// The daemons keep a few dozen entries in each of their directories.
const ENTRIES_MAX: usize = 1024;
/// The kernel's limit (path_resolution(7)).
const SYMLINKS_MAX: u32 = 40;
