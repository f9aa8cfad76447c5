//! Renames a complete entry onto its final name, so that a failure never costs both the old and the new version.
//!
//! POSIX requires a failed rename to leave its target alone, but not every mount complies. If an SMB server refuses to
//! replace an open file, Linux removes that file and tries again (`cifs_rename2` in `fs/smb/client/inode.c`). That fails
//! too, because the name stays reserved until the file is closed. The new version then gets a visible name beside it,
//! which no cleanup of temporary files removes.
use std::os::fd::AsFd as _;

use dwcp_abi::wire::ErrorCode;
use nix::errno::Errno;
use nix::fcntl::{AtFlags, renameat};
use nix::sys::stat::fstatat;
use nix::unistd::linkat;
use rustix::fs::{RenameFlags, renameat_with};

use crate::destination::dir_cache::Directory;
use crate::destination::short_names::SHORT_NAME_TAKEN;
use crate::error::EntryError;
use crate::metadata::open_up;
use crate::paths::temp_name::Escaped;
use crate::receive::deletion::backups::{Existing, copy::copy};
use crate::storage::caches::fresh_stat;
use crate::storage::durable::sync_directory;
use crate::storage::file_system::is_smb;

/// Why an entry did not get its final name. In each case the caller may remove the temporary name.
#[derive(Debug, Clone)]
pub(crate) enum ReplaceError {
    /// The rename has failed.
    Failed(Errno),
    /// The rename has failed after it removed the old version. The new version has this name in the same directory.
    Rescued(Errno, Vec<u8>),
    /// The final name is the short name of another entry.
    ShortName,
}

impl From<Errno> for ReplaceError {
    fn from(errno: Errno) -> Self {
        Self::Failed(errno)
    }
}

impl ReplaceError {
    /// The error of the entry `path`, which is in `directory`.
    pub(crate) fn of(self, directory: &Directory, path: &[u8]) -> EntryError {
        match self {
            Self::Failed(errno) => EntryError::storage(errno, "put it in place", path, directory.volume),
            Self::ShortName => EntryError::new(ErrorCode::Io, path, SHORT_NAME_TAKEN),
            Self::Rescued(errno, name) => {
                let text = format!(
                    "cannot put it in place: {}; the file system has removed the old version, and the new one is kept \
                     as {}: close the file in all programs, and send it again",
                    errno.desc(),
                    Escaped(&name)
                );
                EntryError::new(ErrorCode::Io, path, &text).with_errno(errno as i32)
            }
        }
    }
}

/// Renames `temporary` to `leaf`.
pub(crate) fn replace(directory: &Directory, temporary: &[u8], leaf: &[u8]) -> Result<(), ReplaceError> {
    if directory.may_be_short_name(leaf) {
        // Another entry may get this short name at any moment, so a free name is taken atomically. If the name exists,
        // or the file system lacks the flag, the listing decides.
        if renameat_with(directory, temporary, directory, leaf, RenameFlags::NOREPLACE).is_ok() {
            return Ok(());
        }
        if directory.is_short_name(leaf)? {
            return Err(ReplaceError::ShortName);
        }
    }
    // SMB is known to remove the old version, so there the answer must be current.
    let is_new = directory.was_missing(leaf) && !is_smb(directory.capabilities.kind);
    let had_old_version = !is_new && fstatat(directory, leaf, AtFlags::AT_SYMLINK_NOFOLLOW).is_ok();
    let rename = || renameat(directory, temporary, directory, leaf);
    let renamed = match rename() {
        // Another job may have given the directory its final, read-only mode.
        Err(Errno::EACCES) => open_up(directory).and_then(|()| rename()),
        other => other,
    };
    let Err(errno) = renamed else { return Ok(()) };
    // SMB shows a file whose removal is pending with no links, or not at all.
    if !had_old_version || fresh_stat(directory, leaf).is_ok_and(|old| old.st_nlink > 0) {
        return Err(ReplaceError::Failed(errno));
    }
    // The name may be free now.
    if rename().is_ok() {
        return Ok(());
    }
    Err(rescue(directory, temporary, leaf)
        .map_or(ReplaceError::Failed(errno), |name| ReplaceError::Rescued(errno, name)))
}

/// Gives the new version an unused name that starts with `leaf`, and returns that name.
fn rescue(directory: &Directory, temporary: &[u8], leaf: &[u8]) -> Result<Vec<u8>, Errno> {
    let stat = |name: &[u8]| fstatat(directory, name, AtFlags::AT_SYMLINK_NOFOLLOW);
    let stem = String::from_utf8_lossy(leaf);
    let stem = &stem[..stem.floor_char_boundary(STEM_BYTES_MAX)];
    let mut names = (1..=NAMES_MAX).map(|number| format!("{stem}.dwcp-new-{number}").into_bytes());
    let name = names.find(|name| stat(name).is_err()).ok_or(Errno::EEXIST)?;
    let new = Existing { directory: directory.as_fd(), leaf: temporary, path: leaf };
    // The cause of the failure may affect every rename, and not every file system has hard links.
    renameat(directory, temporary, directory, &name[..])
        .or_else(|_| linkat(directory, temporary, directory, &name[..], AtFlags::empty()))
        .or_else(|_| copy(new, &stat(temporary)?, directory, &name))?;
    if let Err(errno) = sync_directory(&directory.descriptor) {
        tracing::warn!(%errno, "cannot flush the name of a rescued file");
    }
    Ok(name)
}

/// With its suffix, the name stays within 255 bytes.
const STEM_BYTES_MAX: usize = 240;
const NAMES_MAX: u32 = 9999;
