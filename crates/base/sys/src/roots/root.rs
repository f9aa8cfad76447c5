//! A source or destination path, and the deepest directory of it that exists.
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use nix::errno::Errno;
use nix::fcntl::{OFlag, open, openat};
use nix::sys::stat::Mode;

use crate::directory_path::directory_path;

/// One source or the destination of a job.
#[derive(Debug, Clone)]
pub struct JobRoot {
    /// The path as the job names it.
    pub name: Vec<u8>,
    /// The export that `path` is confined to; `None` for an absolute path that the local operator gave.
    pub export: Option<Arc<dyn Confined>>,
    /// The path to resolve.
    pub path: Vec<u8>,
    /// What the job does with it.
    pub role: Role,
}

/// Resolves a peer's path by the rules of an export.
pub trait Confined: std::fmt::Debug + Send + Sync {
    /// Opens the directory at these components below the export.
    ///
    /// # Errors
    /// The system's error; `EXDEV` if the path leaves the export.
    fn open_directory(&self, components: &[&[u8]]) -> Result<OwnedFd, Errno>;
}

/// What a job does with a root.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// It reads the root. A final symbolic link is followed only if the path ends with a slash.
    Source,
    /// It writes to the root, which need not exist.
    Destination,
}

/// The deepest existing directory of a root.
#[derive(Debug)]
pub(super) struct Anchor {
    /// An `O_PATH` descriptor.
    pub(super) directory: File,
    /// Number of components that lead to it.
    pub(super) depth: usize,
    /// It is the root itself, not an ancestor.
    pub(super) is_root: bool,
    /// A deeper directory may exist, but this process may not search for it.
    pub(super) is_obscured: bool,
    /// The canonical path of the whole root.
    pub(super) canonical: PathBuf,
}

impl JobRoot {
    /// Creates a root from an absolute path that the local operator gave.
    #[must_use]
    pub fn local(path: &[u8], role: Role) -> Self {
        Self { name: path.to_vec(), export: None, path: path.to_vec(), role }
    }

    /// The root's absolute path with all symbolic links resolved. If the root does not exist yet, this is the path that
    /// it will have.
    ///
    /// # Errors
    /// The system's error if the path cannot be examined.
    pub fn canonical(&self) -> io::Result<PathBuf> {
        Ok(self.anchor(self.follows_last())?.canonical)
    }

    /// The name under which a path below this source is sent.
    #[must_use]
    pub fn sent_path(&self, below: &Path) -> Vec<u8> {
        let below = below.as_os_str().as_bytes();
        match self.path.rsplit(|byte| *byte == b'/').next() {
            None | Some(b"" | b"." | b"..") => below.to_vec(),
            Some(name) if below.is_empty() => name.to_vec(),
            Some(name) => [name, b"/", below].concat(),
        }
    }

    /// Whether the job follows a symbolic link in the last component.
    pub(super) fn follows_last(&self) -> bool {
        self.role == Role::Destination || self.path.ends_with(b"/") || self.path.ends_with(b"/.")
    }

    pub(super) fn components(&self) -> Vec<&OsStr> {
        let names = self.path.split(|byte| *byte == b'/').filter(|name| !matches!(*name, b"" | b"."));
        names.map(OsStr::from_bytes).collect()
    }

    pub(super) fn anchor(&self, follows_last: bool) -> io::Result<Anchor> {
        let components = self.components();
        let mut is_obscured = false;
        for depth in (0..=components.len()).rev() {
            let is_root = depth == components.len();
            let flags = if is_root && !follows_last { OFlag::O_NOFOLLOW } else { OFlag::empty() };
            match self.open(&components[..depth], flags) {
                Ok(directory) => {
                    let likely = Path::new("/").join(components[..depth].iter().collect::<PathBuf>());
                    let mut canonical = directory_path(&directory, self.export.is_none().then_some(&likely))?;
                    for name in &components[depth..] {
                        if *name == ".." {
                            canonical.pop();
                        } else {
                            canonical.push(name);
                        }
                    }
                    return Ok(Anchor { directory, depth, is_root, is_obscured, canonical });
                }
                Err(Errno::EACCES) => is_obscured = true,
                Err(Errno::ENOENT | Errno::ENOTDIR | Errno::ELOOP | Errno::EXDEV | Errno::ENAMETOOLONG) => {}
                Err(errno) => return Err(errno.into()),
            }
        }
        Err(Errno::EACCES.into())
    }

    /// Opens the directory at these components. `O_DIRECTORY` triggers an automounter.
    pub(super) fn open(&self, components: &[&OsStr], flags: OFlag) -> Result<File, Errno> {
        let all = flags | OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
        let Some(export) = &self.export else {
            let path = Path::new("/").join(components.iter().collect::<PathBuf>());
            return open(&path, all, Mode::empty()).map(File::from);
        };
        let names: Vec<&[u8]> = components.iter().map(|name| name.as_bytes()).collect();
        let opened = match names.split_last() {
            Some((&last, parents)) if flags.contains(OFlag::O_NOFOLLOW) && last != b".." => {
                openat(export.open_directory(parents)?, last, all, Mode::empty())
            }
            Some(_) | None => export.open_directory(&names),
        };
        opened.map(File::from)
    }
}

impl Anchor {
    /// The ID of the directory's mount in the mount table (proc_pid_fdinfo(5)).
    pub(super) fn mount_id(&self) -> io::Result<u64> {
        let info = fs::read_to_string(format!("/proc/self/fdinfo/{}", self.directory.as_raw_fd()))?;
        let id = info.lines().find_map(|line| line.strip_prefix("mnt_id:")?.trim().parse().ok());
        id.ok_or_else(|| io::Error::other("the kernel reports no mount ID"))
    }
}
