//! Keeps the file that a stream replaces, for one generation. A pipe ends in the same way whether its writer has
//! succeeded or failed, so the new version may be a truncated dump and the old one the last good one.
use dwcp_abi::wire::{COMPONENT_BYTES_MAX, EntryHeader, limit_to_readers};
use nix::errno::Errno;
use nix::fcntl::{AtFlags, renameat};
use nix::unistd::linkat;

use super::replace::{ReplaceError, replace};
use crate::destination::dir_cache::Directory;
use crate::destination::files::remove;
use crate::metadata::change_mode;
use crate::paths::regular::{is_regular, is_unchanged, open_regular};
use crate::storage::caches::fresh_stat;

/// As [`replace`], but the old version first gets its kept name. `new` has the size, mtime and mode of the stream.
pub(super) fn replace_keeping(
    directory: &Directory,
    temporary: &[u8],
    leaf: &[u8],
    new: &EntryHeader,
) -> Result<(), ReplaceError> {
    keep_and_replace(directory, temporary, leaf, new)?;
    protect(directory, &kept_name(leaf), new.mode);
    Ok(())
}

/// Makes the kept version no more readable than the stream, whose content it mostly shares.
fn protect(directory: &Directory, kept: &[u8], stream_mode: u32) {
    let Some((file, stat)) = open_regular(directory, kept) else { return };
    let mode = stat.st_mode & 0o7777;
    let limited = limit_to_readers(mode, stream_mode);
    // Another name of the file, such as one in a snapshot, must keep its mode.
    if limited != mode
        && stat.st_nlink == 1
        && let Err(errno) = change_mode(&file, limited)
    {
        tracing::debug!(%errno, "the kept version of a file keeps its mode");
    }
}

fn keep_and_replace(
    directory: &Directory,
    temporary: &[u8],
    leaf: &[u8],
    new: &EntryHeader,
) -> Result<(), ReplaceError> {
    let is_worth_keeping = match fresh_stat(directory, leaf) {
        // The empty output of a failed program must not displace a kept version. Neither must this very stream, if an
        // earlier attempt has stored it.
        Ok(old) => {
            is_regular(&old) && old.st_size > 0 && !is_unchanged(&old, &directory.as_stored(new, &old))
        }
        Err(Errno::ENOENT) => false,
        Err(errno) => return Err(errno.into()),
    };
    if !is_worth_keeping {
        return replace(directory, temporary, leaf);
    }
    let kept = &kept_name(leaf)[..];
    remove(directory, kept);
    // With a hard link, the final name always exists.
    if linkat(directory, leaf, directory, kept, AtFlags::empty()).is_ok() {
        return replace(directory, temporary, leaf);
    }
    // The file system has no hard links, or the file belongs to another user (`fs.protected_hardlinks`).
    renameat(directory, leaf, directory, kept)?;
    replace(directory, temporary, leaf).inspect_err(|_| {
        if let Err(errno) = renameat(directory, kept, directory, leaf) {
            tracing::warn!(%errno, "cannot give the kept version of a file its name back");
        }
    })
}

/// The name is hidden, so that a consumer of `DIR/*` does not process the old version again.
fn kept_name(leaf: &[u8]) -> Vec<u8> {
    let name = [b".", leaf, SUFFIX].concat();
    if name.len() <= COMPONENT_BYTES_MAX {
        return name;
    }
    // The hash distinguishes long names with the same start.
    let text = String::from_utf8_lossy(leaf);
    let stem = &text[..text.floor_char_boundary(STEM_BYTES_MAX)];
    [format!(".{stem}.{}", &blake3::hash(leaf).to_hex()[..32]).as_bytes(), SUFFIX].concat()
}

const SUFFIX: &[u8] = b".dwcp-previous";
const STEM_BYTES_MAX: usize = 200;
