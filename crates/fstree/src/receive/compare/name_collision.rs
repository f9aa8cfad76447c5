//! Keeps an entry from replacing another entry of the same job whose name the destination treats as equal, as a
//! case-insensitive file system does. Every entry passes this check before anything is written or compared.
use crate::destination::dir_cache::{Directory, MkdirPolicy};
use crate::destination::target::IsOnlyEntry;
use crate::error::EntryError;
use crate::paths::temp_name::{Escaped, split};
use crate::receive::deletion::spellings::Usage;
use crate::receive::receiver::Receiver;
use dwcp_abi::wire::{Entry, EntryKind, ErrorCode, SyncFlag};
use std::os::fd::AsFd;
use std::sync::Arc;

/// The directory of the previous entry. Its path has been claimed, and most entries share it.
#[derive(Debug, Default)]
pub(crate) struct ClaimedDirectory {
    path: Vec<u8>,
    /// The directory is known to compare names byte by byte.
    is_exact: bool,
}

impl Receiver {
    /// Reserves the name of an entry and of its ancestors, which may arrive after it.
    ///
    /// # Errors
    /// Another entry has one of these names in another spelling. The message names both.
    pub(crate) fn claim_name(&mut self, entry: &Entry<'_>, sole: IsOnlyEntry) -> Result<(), EntryError> {
        // A directory is claimed by its opening entry. A write-only peer's dry run must not inspect the destination.
        let is_exempt = sole == IsOnlyEntry::Yes
            || entry.name.is_empty()
            || entry.header.kind == EntryKind::DirectoryFinal
            || self.options.dry_run && self.options.write_only
            || self.sync.spec.has(SyncFlag::List);
        if is_exempt {
            return Ok(());
        }
        self.backups.note_received(entry.name);
        self.claim_path(entry.name).map_err(|text| EntryError::new(ErrorCode::Io, entry.name, &text))
    }

    /// Keeps `--delete` from removing a path that the job does not write, in any spelling.
    pub(crate) fn protect_name(&mut self, path: &[u8]) {
        if self.options.delete && !self.open_existing(split(path).0).is_some_and(|parent| parent.is_exact()) {
            self.sent.spellings.insert(path, Usage::Protected);
        }
    }

    fn claim_path(&mut self, path: &[u8]) -> Result<(), String> {
        let parent = split(path).0;
        if parent != self.claimed_directory.path {
            self.claim_directory(parent)?;
        }
        if self.claimed_directory.is_exact {
            return Ok(());
        }
        self.claimed_directory.is_exact = self.claim_leaf(path)?;
        Ok(())
    }

    fn claim_directory(&mut self, path: &[u8]) -> Result<(), String> {
        for end in (1..=path.len()).filter(|end| matches!(path.get(*end), None | Some(b'/'))) {
            let ancestor = &path[..end];
            let rest = self.claimed_directory.path.strip_prefix(ancestor);
            if !matches!(rest, Some([] | [b'/', ..])) {
                self.claim_leaf(ancestor)?;
            }
        }
        self.claimed_directory = ClaimedDirectory { path: path.to_vec(), is_exact: false };
        Ok(())
    }

    /// Claims the last component of a path. Returns whether its directory needs no claims.
    fn claim_leaf(&mut self, path: &[u8]) -> Result<bool, String> {
        let parent = split(path).0;
        let directory = self.open_existing(parent);
        // A dry run inspects only existing names, and there are none without a destination.
        if directory.is_none() && self.options.dry_run {
            return Ok(true);
        }
        // In a real run, only the first entry finds no destination, and it has no entry to collide with.
        if let Some(directory) = directory {
            if directory.is_exact() {
                return Ok(true);
            }
            let spellings = &self.sent.spellings;
            match spellings.find_alias(directory.as_fd(), path, Usage::Stored) {
                Ok(None) => {}
                Ok(Some(first)) => return Err(collision(path, &first)),
                Err(errno) => return Err(format!("{UNKNOWN}: {}", errno.desc())),
            }
            // An undetected collision must not cost the only other copy, so the sender then removes no source.
            let removes_sources = self.sync.spec.has(SyncFlag::RemoveSourceFiles);
            self.sync.report.summary.is_truncated |=
                removes_sources && spellings.may_miss_alias(directory.as_fd());
        }
        self.sent.spellings.insert(path, Usage::Stored);
        Ok(false)
    }

    /// Opens a directory below the destination. If it is missing, this opens its nearest ancestor, from which it will
    /// inherit its rules for names and its default ACL.
    pub(crate) fn open_existing(&mut self, mut path: &[u8]) -> Option<Arc<Directory>> {
        let root = self.destination.opened()?;
        loop {
            // The empty path is the destination, so the loop ends there at the latest.
            if let Ok(directory) = self.directories.open(root, path, MkdirPolicy::Refuse) {
                return Some(directory);
            }
            path = split(path).0;
        }
    }
}

fn collision(path: &[u8], first_leaf: &[u8]) -> String {
    let leaf = split(path).1;
    let first = [&path[..path.len() - leaf.len()], first_leaf].concat();
    format!(
        "on this file system {} is the same name as {}, which stays: rename one of them at the source",
        Escaped(leaf),
        Escaped(&first)
    )
}

const UNKNOWN: &str = "cannot find out whether the file system tells its name from a similar one";
