//! Finds the entries that would change one of the node's own files, or link to one. A name is looked up only if it is
//! reserved in some directory, so an ordinary entry costs no system call.
use std::os::fd::AsFd;

use dwcp_abi::wire::{Entry, EntryKind, ErrorCode};
use nix::fcntl::AtFlags;
use nix::sys::stat::fstatat;

use super::context::Context;
use crate::destination::dir_cache::MkdirPolicy;
use crate::own_files::{OwnFiles, Reserved};
use crate::paths::beneath::open_inside;
use crate::paths::temp_name::split;
use crate::policies::Run;

/// Checks the entries of one job.
#[derive(Debug, Default)]
pub(super) struct OwnNames {
    /// The latest directory whose path has no own name. Most entries share it with the previous one.
    checked_parent: Vec<u8>,
}

impl OwnNames {
    pub(super) fn are_touched_by(&mut self, cx: &mut Context, entry: &Entry<'_>) -> bool {
        // These jobs change nothing, and must not inspect the destination.
        if cx.tree.destination.own_files.is_empty() || cx.plan.is_blind() || cx.plan.run == Run::List {
            return false;
        }
        let is_directory = matches!(entry.header.kind, EntryKind::Directory | EntryKind::DirectoryFinal);
        match self.reservation(cx, entry.name) {
            Some(Reserved::Own) => true,
            Some(Reserved::Ancestor) => !is_directory,
            None => entry.header.kind == EntryKind::HardLink && self.reservation(cx, entry.content).is_some(),
        }
    }

    /// Whether a path below the destination is reserved. A path through an own name is an own one.
    fn reservation(&mut self, cx: &mut Context, path: &[u8]) -> Option<Reserved> {
        let parent = split(path).0;
        if parent != self.checked_parent {
            let mut ends = (1..=parent.len()).filter(|end| matches!(parent.get(*end), None | Some(b'/')));
            if ends.any(|end| look_up(cx, &parent[..end]) == Some(Reserved::Own)) {
                return Some(Reserved::Own);
            }
            parent.clone_into(&mut self.checked_parent);
        }
        look_up(cx, path)
    }
}

/// Whether the last component of a path is reserved.
fn look_up(cx: &mut Context, path: &[u8]) -> Option<Reserved> {
    let own_files = &cx.tree.destination.own_files;
    let (parent, leaf) = split(path);
    if leaf.is_empty() || !own_files.may_reserve(leaf) && !own_files.has_aliases() {
        return None;
    }
    // A destination that does not exist yet has no own files, and its own name was checked when the job began.
    let root = cx.tree.destination.opened()?;
    match cx.tree.directories.open(root, parent, MkdirPolicy::Refuse) {
        Ok(directory) => look_up_in(own_files, &*directory, leaf),
        Err(entry_error) if entry_error.cause.code() == ErrorCode::NotFound => None,
        // The writer would give itself the permission to enter the directory. If it is an own one, the writer fails.
        Err(entry_error) if entry_error.cause.code() == ErrorCode::Forbidden => {
            look_up_in(own_files, open_inside(&**root, parent).ok()?, leaf)
        }
        // The writer may succeed where this attempt has failed.
        Err(_) => own_files.may_reserve(leaf).then_some(Reserved::Own),
    }
}

fn look_up_in(own_files: &OwnFiles, directory: impl AsFd, leaf: &[u8]) -> Option<Reserved> {
    let is_alias = || {
        own_files.has_aliases()
            && fstatat(&directory, leaf, AtFlags::AT_SYMLINK_NOFOLLOW)
                .is_ok_and(|stat| own_files.contains(&stat))
    };
    own_files.reserves(&directory, leaf).or_else(|| is_alias().then_some(Reserved::Own))
}
