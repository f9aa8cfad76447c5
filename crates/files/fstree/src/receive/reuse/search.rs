//! Selects the existing files that may have the content of an entry. A job that keeps finding nothing stops searching.
//!
//! A *lookup* looks for a file with equal content. A *guess* is a file that is only similar in name or size, and may serve
//! as the baseline of a delta. Each has a budget, which attempts spend and confirmed matches refill.
use std::collections::HashSet;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use dwcp_abi::wire::Entry;
use nix::sys::stat::FileStat;

use super::bounds::Bounds;
use super::index::{Key, SIMILAR_BYTES_MIN, Version};
use super::retained::Retained;
use super::scan::Scan;
use crate::destination::dir_cache::Directory;
use crate::paths::temp_name::split;

/// One job's search.
#[derive(Debug)]
pub(super) struct Search {
    pub(super) bounds: Bounds,
    pub(super) scan: Scan,
    /// The latest directory rename that a match has revealed.
    renamed: Option<DirectoryRename>,
    retained: Retained,
    /// The files that have moved onto other existing names.
    rotated: HashSet<Arc<[u8]>>,
    /// The budget for unsuccessful lookups of small files.
    lookup_budget: usize,
    /// The budget for guesses, which each cost a sample or a small signature.
    guess_budget: u64,
}

/// The two paths of a renamed directory, without trailing slashes.
#[derive(Debug)]
struct DirectoryRename {
    at_source: Vec<u8>,
    local: Vec<u8>,
}

/// An entry whose content is looked for.
#[derive(Clone, Copy)]
pub(super) struct Wanted<'a> {
    /// The tree to search.
    pub(super) root: &'a Directory,
    pub(super) entry: &'a Entry<'a>,
    /// Another version has the entry's name in that tree.
    pub(super) replaces_file: bool,
}

/// An open file that may have an entry's content.
#[derive(Debug)]
pub(super) struct Candidate {
    pub(super) file: OwnedFd,
    pub(super) stat: FileStat,
    pub(super) path: Arc<[u8]>,
}

impl Search {
    pub(super) fn new(bounds: Bounds) -> Self {
        Self {
            bounds,
            scan: Scan::new(),
            renamed: None,
            retained: Retained::default(),
            rotated: HashSet::new(),
            lookup_budget: LOOKUPS_MAX,
            guess_budget: GUESSES_MAX * GUESS_COST,
        }
    }

    /// Whether further lookups of small files are worthwhile.
    pub(super) const fn has_budget(&self) -> bool {
        self.lookup_budget > 0
    }

    /// Records that a candidate had the wanted content.
    pub(super) const fn credit_match(&mut self) {
        self.lookup_budget = self.lookup_budget.saturating_add(MATCH_CREDIT);
        self.guess_budget = self.guess_budget.saturating_add(2 * GUESS_COST);
    }

    /// Passes the files that seem to be the moved or copied entry to `accept`, best first, until that returns a value.
    pub(super) fn find_equal<T>(
        &mut self,
        wanted: Wanted<'_>,
        mut accept: impl FnMut(Candidate) -> Option<T>,
    ) -> Option<T> {
        let Wanted { entry, replaces_file, .. } = wanted;
        let version = Version::of_header(&entry.header);
        // An entry that replaces a file has usually been edited, and that file serves as its baseline. For a small file,
        // an equal size and an mtime in whole seconds are too weak a reason to prefer another one.
        if replaces_file && !version.has_subsecond_mtime() && !version.is_large() {
            return None;
        }
        // The files of a renamed directory arrive together, so the latest rename often saves the scan.
        let predicted = self.path_before_rename(entry.name);
        let mut found = predicted.as_ref().and_then(|path| accept(self.open_equal(wanted, path)?));
        if found.is_none() {
            let mut tried = Vec::from_iter(predicted);
            found = self.scan_for_equal(wanted).into_iter().find_map(|path| {
                if tried.contains(&path) {
                    return None;
                }
                tried.push(Arc::clone(&path));
                let found = accept(self.open_equal(wanted, &path)?)?;
                if let Some(rename) = directory_rename(entry.name, &path) {
                    self.renamed = Some(rename);
                }
                Some(found)
            });
        }
        let cost = if found.is_some() {
            1
        } else if replaces_file {
            // An edited file is expected to have no equal, so this miss does not show that the search is useless.
            0
        } else {
            MISS_COST
        };
        self.lookup_budget = self.lookup_budget.saturating_sub(cost);
        found
    }

    /// Continues the scan, and returns the indexed paths that may have the entry's content, best first.
    fn scan_for_equal(&mut self, wanted: Wanted<'_>) -> Vec<Arc<[u8]>> {
        let Wanted { root, entry, replaces_file } = wanted;
        let version = Version::of_header(&entry.header);
        self.scan.advance(root, &mut self.bounds, entry.name, version.size);
        // A large file without a baseline would be sent in full, which justifies a wider scan.
        if version.is_large() && !replaces_file {
            self.scan.widen(root, &mut self.bounds, entry.name, version);
        }
        let leaf = file_name(entry.name);
        // A large file with another mtime is only a guess, so opening it here would be wasted.
        let any_mtime = (!version.is_large()).then_some(Key::SizeAndName(version.size, leaf));
        let keys = [Key::VersionAndName(version, leaf), Key::Version(version)].into_iter().chain(any_mtime);
        keys.flat_map(|key| self.scan.index.get(key)).collect()
    }

    /// A file that may be an earlier version of an entry. Call [`Search::find_equal`] first, which scans for it.
    pub(super) fn find_similar(&mut self, wanted: Wanted<'_>) -> Option<Candidate> {
        let version = Version::of_header(&wanted.entry.header);
        self.guess_budget = self.guess_budget.saturating_add(version.size);
        // Small files must leave guesses for the large ones.
        let reserved = if version.is_large() { 0 } else { GUESSES_MAX / 2 * GUESS_COST };
        if self.guess_budget < reserved + GUESS_COST {
            return None;
        }
        let useful_sizes = SIMILAR_BYTES_MIN..=version.size.saturating_mul(SIZE_FACTOR_MAX);
        let guess = self.similar_paths(wanted).iter().find_map(|path| {
            if !self.bounds.is_readable(path) {
                return None;
            }
            self.open(wanted.root, path).filter(|file| useful_sizes.contains(&Version::of(&file.stat).size))
        })?;
        self.guess_budget = self.guess_budget.saturating_sub(guess_cost(wanted, &guess));
        Some(guess)
    }

    /// The paths that may have an earlier version of the entry, best first.
    fn similar_paths(&self, wanted: Wanted<'_>) -> Vec<Arc<[u8]>> {
        let name = wanted.entry.name;
        let size = wanted.entry.header.size;
        let unrotated = before_rotation(name).map(Arc::from);
        if wanted.replaces_file {
            // Only the newest rotated log can have grown under its earlier name.
            let is_newest_rotation = name.ends_with(b".1") || name.ends_with(b".0");
            return unrotated.filter(|_| is_newest_rotation).into_iter().collect();
        }
        let index = &self.scan.index;
        self.path_before_rename(name)
            .into_iter()
            .chain(index.get(Key::SizeAndName(size, file_name(name))))
            .chain(unrotated)
            .chain(index.same_series(name, size))
            .chain(index.get(Key::Size(size)))
            .collect()
    }

    /// Records that an entry uses the file at `used`, or none. In a rotation, as of `log.1` to `log.2`, a later entry
    /// may need the file that this one replaces, so that file is retained unless an entry has used it already.
    pub(super) fn note_use(&mut self, wanted: Wanted<'_>, used: Option<&Arc<[u8]>>) {
        if let Some(used) = used {
            self.retained.release(used);
            if wanted.replaces_file && self.rotated.len() < ROTATED_MAX {
                self.rotated.insert(Arc::clone(used));
            }
        }
        let has_seen_rotation = !self.rotated.is_empty();
        if wanted.replaces_file && has_seen_rotation && !self.rotated.contains(wanted.entry.name) {
            self.retain(wanted.root, wanted.entry.name);
        }
    }

    /// Keeps a file available even if the job replaces it. NFS would keep it under a hidden name, and SMB would refuse.
    pub(super) fn retain(&mut self, root: &Directory, path: &[u8]) {
        if root.capabilities.is_local()
            && self.retained.get(path).is_none()
            && let Some((file, stat)) = self.bounds.open_file(root, path)
        {
            self.retained.insert(path, file, stat);
        }
    }

    /// The path that a file has here if the latest directory rename also applies to it.
    fn path_before_rename(&self, name: &[u8]) -> Option<Arc<[u8]>> {
        let rename = self.renamed.as_ref()?;
        let rest = name.strip_prefix(&rename.at_source[..]).filter(|rest| rest.starts_with(b"/"))?;
        Some([&rename.local[..], rest].concat().into())
    }

    fn open(&mut self, root: &Directory, path: &Arc<[u8]>) -> Option<Candidate> {
        let (file, stat) = self.retained.get(path).or_else(|| self.bounds.open_file(root, path))?;
        Some(Candidate { file, stat, path: Arc::clone(path) })
    }

    /// Returns `None` if the file's metadata differs, or if the peer must not learn of a match.
    fn open_equal(&mut self, wanted: Wanted<'_>, path: &Arc<[u8]>) -> Option<Candidate> {
        if wanted.replaces_file && **path == *wanted.entry.name {
            return None;
        }
        let candidate = self.open(wanted.root, path)?;
        let version = Version::of_header(&wanted.entry.header);
        let found = Version::of(&candidate.stat);
        let is_candidate = if found == version {
            // A peer that knows the mtime to the nanosecond has seen the file. It could guess one in whole seconds.
            version.has_subsecond_mtime() || self.bounds.is_readable(path)
        } else {
            // A copy may have got a new mtime. A large file is then sampled first, as a guess.
            let may_be_copy = found.size == version.size && !wanted.replaces_file;
            let is_worth_comparing = version.size >= GUESSED_BYTES_MIN && !version.is_large();
            may_be_copy && is_worth_comparing && self.bounds.is_readable(path)
        };
        is_candidate.then_some(candidate)
    }
}

/// What a guess takes from the budget.
fn guess_cost(wanted: Wanted<'_>, guess: &Candidate) -> u64 {
    let size = wanted.entry.header.size;
    let has_same_size = Version::of(&guess.stat).size == size;
    let has_same_name = file_name(&guess.path) == file_name(wanted.entry.name);
    if size < REMOTE_GUESS_BYTES_MIN && is_on_slow_server(wanted.root) {
        // Each sample waits for the server, so the job stops guessing unless its first guesses match.
        GUESSES_MAX / 2 * GUESS_COST
    } else if has_same_size && has_same_name {
        // The file probably belongs to a copied tree. Many such files are in flight before the first match is confirmed
        // and refills the budget, so the full cost would end the search too early.
        GUESS_COST / 8
    } else {
        GUESS_COST
    }
}

fn file_name(path: &[u8]) -> &[u8] {
    let (_parent, name) = split(path);
    name
}

/// The path of a log before it got a number or a date, as `app.log` for `app.log.1` and `app.log-2026-01-02`.
fn before_rotation(path: &[u8]) -> Option<&[u8]> {
    let last = path.iter().rposition(|byte| !matches!(byte, b'0'..=b'9' | b'.' | b'-' | b'_'))?;
    let has_suffix = matches!(path[last + 1..], [b'.' | b'-' | b'_', .., b'0'..=b'9']);
    (has_suffix && path[last] != b'/').then(|| &path[..=last])
}

/// Whether each call on this tree waits for a file server.
pub(super) fn is_on_slow_server(root: &Directory) -> bool {
    !root.capabilities.is_local() && root.window.is_slow()
}

/// The prefixes that remain of two paths after their common trailing components are removed.
fn directory_rename(at_source: &[u8], local: &[u8]) -> Option<DirectoryRename> {
    let from_end = at_source.iter().rev().zip(local.iter().rev());
    let common_bytes = from_end.take_while(|(one, other)| one == other).count();
    let common_suffix = &at_source[at_source.len() - common_bytes..];
    // The suffix may start within a component, which then belongs to the prefixes.
    let removed_bytes = common_bytes - common_suffix.iter().position(|byte| *byte == b'/')?;
    let prefix = |path: &[u8]| path[..path.len() - removed_bytes].to_vec();
    Some(DirectoryRename { at_source: prefix(at_source), local: prefix(local) })
}

/// Smaller files are not matched by name and size alone, because the second offer may cost as much as sending them.
const GUESSED_BYTES_MIN: u64 = 2048;
/// The initial lookup budget. An unconfirmed candidate costs 1, and about this many can arrive within one RTT.
const LOOKUPS_MAX: usize = 32_000;
/// The cost of a lookup without a candidate. A thousand of them end the search.
const MISS_COST: usize = 32;
/// The credit for a match, which pays for ten misses.
const MATCH_CREDIT: usize = 10 * MISS_COST;

/// The guesses that a job starts with.
const GUESSES_MAX: u64 = 64;
/// A job earns another guess for this many wanted bytes.
const GUESS_COST: u64 = 64 << 20;
/// On a slow file server, a guess takes about as long as writing a file of this size.
const REMOTE_GUESS_BYTES_MIN: u64 = 1 << 20;
/// The signature of a much larger file would cost more than it saves.
const SIZE_FACTOR_MAX: u64 = 4;
const ROTATED_MAX: usize = 1 << 16;

#[cfg(test)]
mod tests;
