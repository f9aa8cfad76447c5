//! Files that have no name until they are durable (`O_TMPFILE`, open(2)). A temporary name costs two more changes to
//! the directory, which is a third of the kernel's work for a small file on ext4, and it stays behind after a crash.
use super::dir_cache::Directory;
use super::files::{Access, create_exclusive, remove};
use crate::metadata::{is_refusal, mode, open_up};
use crate::paths::temp_name::{NameBuffer, TemporaryNames};
use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, AtFlags, OFlag, openat};
use nix::sys::stat::Mode;
use nix::unistd::linkat;
use std::os::fd::{AsRawFd, OwnedFd};

/// An open file without a name. The kernel removes it if it is dropped before it is linked.
#[derive(Debug)]
pub(crate) struct UnnamedFile {
    pub(crate) descriptor: OwnedFd,
    method: LinkMethod,
}

/// How this process can give a name to an unnamed file (linkat(2)).
#[derive(Debug, Clone, Copy)]
pub(crate) enum LinkMethod {
    /// `AT_EMPTY_PATH`, which needs `CAP_DAC_READ_SEARCH` before Linux 6.10.
    Descriptor,
    /// Through `/proc/self/fd`.
    Proc,
}

impl UnnamedFile {
    /// Returns `None` if the file must get a temporary name instead. `temporary` is a free name for a probe.
    pub(crate) fn create(directory: &Directory, creation_mode: Mode, temporary: &[u8]) -> Option<Self> {
        let method = directory.link_method(|| LinkMethod::probe(directory, temporary))?;
        Some(Self { descriptor: open(directory, creation_mode).ok()?, method })
    }

    /// Gives the file a name that does not exist yet.
    pub(crate) fn link(&self, directory: &Directory, name: &[u8]) -> Result<(), Errno> {
        self.method.link(&self.descriptor, directory, name)
    }

    /// Gives the file a temporary name, even if a killed run has left a file of that name.
    pub(crate) fn link_temporary(&self, directory: &Directory, temporary: &[u8]) -> Result<(), Errno> {
        match self.link(directory, temporary) {
            Err(Errno::EEXIST) => remove(directory, temporary),
            // Another job may have given the directory its final, read-only mode.
            Err(Errno::EACCES) => open_up(directory)?,
            other => return other,
        }
        self.link(directory, temporary)
    }
}

impl LinkMethod {
    /// Links a real file, because a security module may allow creating files and forbid linking them.
    fn probe(directory: &Directory, temporary: &[u8]) -> Result<Option<Self>, Errno> {
        let file = match open(directory, mode(0o600)) {
            Err(Errno::EOPNOTSUPP | Errno::EISDIR) => return Ok(None),
            other => other?,
        };
        for method in [Self::Descriptor, Self::Proc] {
            match method.link(&file, directory, temporary) {
                Ok(()) => {
                    remove(directory, temporary);
                    return Ok(Some(method));
                }
                Err(errno) if errno == Errno::ENOENT || is_refusal(errno) => {}
                Err(errno) => return Err(errno),
            }
        }
        Ok(None)
    }

    fn link(self, file: &OwnedFd, directory: &Directory, name: &[u8]) -> Result<(), Errno> {
        match self {
            Self::Descriptor => linkat(file, c"", directory, name, AtFlags::AT_EMPTY_PATH),
            Self::Proc => {
                let path = format!("/proc/self/fd/{}", file.as_raw_fd());
                linkat(AT_FDCWD, path.as_str(), directory, name, AtFlags::AT_SYMLINK_FOLLOW)
            }
        }
    }
}

/// Creates a file that disappears when it is closed: in `directory` if that is writable, and otherwise in `$TMPDIR`.
pub(crate) fn scratch_file(directory: &Directory, names: &mut TemporaryNames) -> Result<OwnedFd, Errno> {
    let flags = OFlag::O_TMPFILE | OFlag::O_RDWR | OFlag::O_CLOEXEC;
    let number = names.take_number();
    let mut space = NameBuffer::new();
    let name = names.inline(number, &mut space);
    openat(directory, c".", flags, mode(0o600))
        .or_else(|_| {
            create_exclusive(directory, name, mode(0o600), Access::ReadWrite)
                .inspect(|_| remove(directory, name))
        })
        .or_else(|errno| openat(AT_FDCWD, &std::env::temp_dir(), flags, mode(0o600)).map_err(|_| errno))
}

fn open(directory: &Directory, creation_mode: Mode) -> Result<OwnedFd, Errno> {
    openat(directory, c".", OFlag::O_TMPFILE | OFlag::O_WRONLY | OFlag::O_CLOEXEC, creation_mode)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::destination::filesystems::Volumes;

    #[test]
    fn an_unnamed_file_can_be_linked_through_proc_and_replaces_nothing() {
        let space = tempfile::tempdir().unwrap();
        let directory = Volumes::default().adopt(std::fs::File::open(space.path()).unwrap().into()).unwrap();
        std::fs::write(space.path().join("old"), "old").unwrap();
        let file = open(&directory, mode(0o600)).unwrap();
        nix::unistd::write(&file, b"new").unwrap();
        assert_eq!(LinkMethod::Proc.link(&file, &directory, b"old"), Err(Errno::EEXIST));
        LinkMethod::Proc.link(&file, &directory, b"new").unwrap();
        assert_eq!(std::fs::read(space.path().join("new")).unwrap(), b"new");
    }
}
