//! Moves entries from one tree to the same paths in another. They keep their inodes, so open files stay valid.
//!
//! No operation overwrites an entry or follows a symbolic link. An entry that cannot move stays in the old tree, and the
//! switch reports it.
use std::io;

use dwcp_fstree::Escaped;
use nix::errno::Errno;
use nix::fcntl::{AtFlags, OFlag, OpenHow, RenameFlags, ResolveFlag, openat2};
use nix::sys::stat::{Mode, SFlag, fchmod, fstatat, mkdirat};
use nix::unistd::{AccessFlags, faccessat, fchown, geteuid, linkat};

use super::layout::{Position, file_type, with_write_permission};
use super::walk::{Visited, ancestors, walk_removing_empty};

/// The tops of the two trees.
pub(super) struct Graft<'a> {
    pub(super) from: &'a Position,
    pub(super) to: &'a Position,
}

impl Graft<'_> {
    /// Moves an entry. If its name is taken, the other entry moves to the old tree.
    pub(super) fn replace(&self, path: &[u8]) {
        let moved = match self.rename(path, RenameFlags::RENAME_NOREPLACE) {
            Err(Errno::EEXIST) => self.rename(path, RenameFlags::RENAME_EXCHANGE),
            result => result,
        };
        log_failure(path, moved);
    }

    /// Moves an entry if its name is free, and otherwise each entry in it.
    pub(super) fn merge(&self, path: &[u8]) {
        let mut visitor = |entry: &Visited<'_>| {
            let path = [path, entry.path].concat();
            let moved = self.rename(&path, RenameFlags::RENAME_NOREPLACE);
            if moved == Err(Errno::EEXIST) && entry.is_directory() {
                return Ok(true);
            }
            log_failure(&path, moved);
            Ok(false)
        };
        let top = self.from.below(path).map_err(io::Error::from);
        log_failure(path, top.and_then(|top| walk_removing_empty(&top, &mut visitor)));
    }

    /// Gives the new tree a hard link to a file, or an empty copy of a directory, if the name is free.
    pub(super) fn link(&self, path: &[u8]) {
        let link = || {
            let from = self.from.below(path)?;
            let to = self.target(path)?;
            if file_type(from.stat()?.st_mode) == SFlag::S_IFDIR {
                return self.copy_directory(path);
            }
            let link = || linkat(&from.parent, &from.name[..], &to.parent, &to.name[..], AtFlags::empty());
            match with_write_permission(&[&to], link) {
                Err(Errno::EEXIST) => Ok(()),
                // The file may belong to another user by now (`fs.protected_hardlinks`).
                Err(_) => from.rename_unflushed(&to, RenameFlags::RENAME_NOREPLACE),
                Ok(()) => Ok(()),
            }
        };
        log_failure(path, link());
    }

    fn rename(&self, path: &[u8], flags: RenameFlags) -> Result<(), Errno> {
        self.from.below(path)?.rename_unflushed(&self.target(path)?, flags)
    }

    /// The position of a path in the new tree, which gets the directories that it lacks.
    fn target(&self, path: &[u8]) -> Result<Position, Errno> {
        match self.to.below(path) {
            Err(Errno::ENOENT) => ancestors(path).try_for_each(|ancestor| self.copy_directory(ancestor))?,
            result => return result,
        }
        self.to.below(path)
    }

    fn copy_directory(&self, path: &[u8]) -> Result<(), Errno> {
        let stat = self.from.below(path)?.stat()?;
        let mode = Mode::from_bits_truncate(stat.st_mode);
        let to = self.to.below(path)?;
        match with_write_permission(&[&to], || mkdirat(&to.parent, &to.name[..], mode | Mode::S_IRWXU)) {
            Err(Errno::EEXIST) => return Ok(()),
            result => result?,
        }
        let directory = to.open_directory()?;
        // An unprivileged process can set only its own groups. The entries must move in any case.
        let _changed = fchown(&directory, None, Some(stat.st_gid.into()));
        fchmod(&directory, mode)?;
        let _changed = fchown(&directory, Some(stat.st_uid.into()), None);
        Ok(())
    }
}

/// Whether rename(2) will let this process move an entry to another directory.
pub(super) fn can_move(entry: &Visited<'_>) -> bool {
    let is_denied = |name: &[u8]| {
        let stat = fstatat(entry.parent, name, AtFlags::AT_SYMLINK_NOFOLLOW);
        stat.is_ok_and(|stat| stat.st_uid != geteuid().as_raw())
            && faccessat(entry.parent, name, AccessFlags::W_OK, AtFlags::AT_EACCESS) == Err(Errno::EACCES)
    };
    let flags = OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    let how = OpenHow::new().flags(flags).resolve(ResolveFlag::RESOLVE_NO_XDEV);
    let is_mount_point = matches!(openat2(entry.parent, entry.leaf, how), Err(Errno::EXDEV));
    !(is_mount_point || is_denied(b".") || entry.is_directory() && is_denied(entry.leaf))
}

fn log_failure(path: &[u8], result: Result<(), impl Into<io::Error>>) {
    // An application may have removed the entry since it was listed.
    if let Some(error) = result.err().map(Into::into).filter(|it| it.kind() != io::ErrorKind::NotFound) {
        tracing::warn!(path = %Escaped(path), %error, "cannot move a local entry to another tree");
    }
}
