//! Hard links between symbolic links or special files. Each name arrives as a complete entry and is created on its own.
//! At the end of the job, a later name is replaced by a link to the first one if both are equal. A link therefore
//! cannot give a name anything that its own entry was not allowed to have.
use std::ffi::OsString;

use dwcp_abi::wire::{Entry, ErrorCode, check_name};
use nix::dir::Type;
use nix::fcntl::AtFlags;
use nix::sys::stat::{FileStat, fstatat};

use super::hard_links::{LinkKind, Links, TOO_MANY_LINKS};
use crate::destination::dir_cache::MkdirPolicy;
use crate::error::EntryError;
use crate::metadata::entry_extensions::first_name;
use crate::metadata::fake_super::link_target;
use crate::metadata::kind_of;
use crate::paths::temp_name::{has_temporary, split};
use crate::receive::context::Context;

impl Links {
    /// Stores the link of an entry until the job ends, if it has one.
    pub(crate) fn defer_node_link(&mut self, cx: &Context, entry: &Entry<'_>) -> Result<(), EntryError> {
        if cx.plan.is_dry_run() {
            return Ok(());
        }
        let Some(first) = first_name(entry) else { return Ok(()) };
        if !cx.plan.metadata.hard_links || check_name(first).is_err() || has_temporary(first) {
            return Err(EntryError::new(ErrorCode::Protocol, entry.name, "unexpected hard link entry"));
        }
        if !self.push(LinkKind::Node, entry.name, first, entry.header.mtime_s) {
            return Err(EntryError::new(ErrorCode::Busy, entry.name, TOO_MANY_LINKS));
        }
        Ok(())
    }
}

/// Whether two paths are symbolic links or special files that differ at most in their inodes and times. They are
/// not if an option has skipped one of them.
pub(super) fn are_equal_nodes(cx: &mut Context, one: &[u8], other: &[u8]) -> bool {
    let (Some(one), Some(other)) = (node_at(cx, one), node_at(cx, other)) else { return false };
    let properties = |stat: &FileStat| (stat.st_mode, stat.st_rdev, stat.st_uid, stat.st_gid);
    properties(&one.0) == properties(&other.0) && one.1 == other.1
}

/// The status of a symbolic link or special file, and the target of a link.
fn node_at(cx: &mut Context, path: &[u8]) -> Option<(FileStat, Option<OsString>)> {
    let (parent, leaf) = split(path);
    let parent = cx.tree.directories.open(cx.tree.destination.opened()?, parent, MkdirPolicy::Refuse).ok()?;
    let stat = fstatat(&*parent, leaf, AtFlags::AT_SYMLINK_NOFOLLOW).ok()?;
    let stat = cx.apparent_status(&*parent, leaf, stat);
    match kind_of(&stat)? {
        Type::File | Type::Directory => None,
        Type::Symlink => Some((stat, Some(link_target(&*parent, leaf).ok()?))),
        Type::Fifo | Type::Socket | Type::CharacterDevice | Type::BlockDevice => Some((stat, None)),
    }
}
