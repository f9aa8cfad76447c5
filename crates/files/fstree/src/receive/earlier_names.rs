//! Keeps a move from replacing a file that the destination lists under another spelling. An earlier run may have moved
//! that file there from a different source, and then it is the only copy.
use std::collections::HashSet;
use std::os::fd::AsFd as _;
use std::path::Path;
use std::sync::Arc;

use nix::dir::Dir;
use nix::errno::Errno;
use nix::fcntl::{AtFlags, OFlag};
use nix::sys::stat::{Mode, fstatat};

use super::context::Context;
use super::deletion::spellings::{Spellings, Usage};
use crate::destination::dir_cache::{Directory, MkdirPolicy};
use crate::paths::temp_name::split;
use crate::spill::name_hash;

/// The names that the destination's directories had when the job first reached them.
#[derive(Debug)]
pub(super) struct EarlierNames {
    spellings: Spellings,
    /// The hashes of the paths of the directories that have been listed.
    listed: HashSet<u64>,
    /// The directory of the previous entry, and whether a part of its path is listed under another spelling.
    parent: (Vec<u8>, bool),
}

impl EarlierNames {
    /// Returns `None` if the job needs no check. A mirror may replace anything that its sources do not have.
    pub(super) fn of_job(cx: &Context, state: Option<&Path>) -> Option<Self> {
        if !cx.plan.update.is_only_copy || cx.plan.deletion.extraneous {
            return None;
        }
        let mut spellings =
            if cx.plan.is_dry_run() { Spellings::for_dry_run() } else { Spellings::default() };
        if let Some(state) = state {
            spellings.spill_to(state);
        }
        Some(Self { spellings, listed: HashSet::new(), parent: (Vec::new(), false) })
    }

    /// Whether `path` leads to an existing entry whose own path is spelled differently.
    pub(super) fn is_taken(&mut self, cx: &mut Context, path: &[u8]) -> Result<bool, Errno> {
        let (parent, leaf) = split(path);
        if parent != self.parent.0 {
            let mut has_alias = false;
            for end in (1..=parent.len()).filter(|end| matches!(parent.get(*end), None | Some(b'/'))) {
                has_alias |= self.has_alias(cx, &parent[..end])?;
            }
            self.parent = (parent.to_vec(), has_alias);
        }
        if !self.parent.1 {
            return self.has_alias(cx, path);
        }
        // Two directories may be merged, as long as no file replaces another.
        let Some(directory) = open(cx, parent) else { return Ok(false) };
        match fstatat(&*directory, leaf, AtFlags::AT_SYMLINK_NOFOLLOW) {
            Err(Errno::ENOENT) => Ok(false),
            found => found.map(|_| true),
        }
    }

    /// Whether the last component of `path` is listed under another spelling.
    fn has_alias(&mut self, cx: &mut Context, path: &[u8]) -> Result<bool, Errno> {
        let parent = split(path).0;
        let Some(directory) = open(cx, parent).filter(|directory| !directory.is_exact()) else {
            return Ok(false);
        };
        if !self.listed.contains(&name_hash(parent)) {
            self.list(&directory, parent)?;
            self.listed.insert(name_hash(parent));
        }
        if self.spellings.may_miss_alias(directory.as_fd()) {
            return Err(Errno::ENOSPC);
        }
        Ok(self.spellings.find_alias(directory.as_fd(), path, Usage::Stored)?.is_some())
    }

    fn list(&mut self, directory: &Directory, path: &[u8]) -> Result<(), Errno> {
        let mut listing = match Dir::openat(directory, c".", OFlag::O_CLOEXEC, Mode::empty()) {
            // A drop box shows no names.
            Err(Errno::EACCES) => return Ok(()),
            listing => listing?,
        };
        let separator: &[u8] = if path.is_empty() { b"" } else { b"/" };
        for entry in listing.iter() {
            let entry = entry?;
            let name = entry.file_name().to_bytes();
            if !matches!(name, b"." | b"..") {
                self.spellings.insert(&[path, separator, name].concat(), Usage::Stored);
            }
        }
        Ok(())
    }
}

fn open(cx: &mut Context, path: &[u8]) -> Option<Arc<Directory>> {
    cx.tree.directories.open(cx.tree.destination.opened()?, path, MkdirPolicy::Refuse).ok()
}
