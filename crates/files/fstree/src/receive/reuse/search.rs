//! Selects the existing files that may have the content of an entry. A job that keeps finding nothing stops searching.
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
    /// The latest directory rename: the source's path and the local path, without trailing slashes.
    renamed: Option<(Vec<u8>, Vec<u8>)>,
    retained: Retained,
    /// The files that have moved onto other existing names.
    rotated: HashSet<Arc<[u8]>>,
    /// The budget for unsuccessful lookups of small files.
    lookups_left: usize,
    /// The budget for guesses, which each cost a sample or a small signature.
    guesses_left: u64,
}

/// An entry whose content is looked for.
#[derive(Clone, Copy)]
pub(super) struct Wanted<'a> {
    /// The tree to search.
    pub(super) root: &'a Directory,
    pub(super) entry: &'a Entry<'a>,
    /// Another version has the entry's name in that tree.
    pub(super) is_taken: bool,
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
            lookups_left: LOOKUPS_MAX,
            guesses_left: GUESSES_MAX * GUESS_COST,
        }
    }

    /// Whether further lookups of small files are worthwhile.
    pub(super) const fn has_budget(&self) -> bool {
        self.lookups_left > 0
    }

    /// Records that a candidate had the wanted content.
    pub(super) const fn reward(&mut self) {
        self.lookups_left = self.lookups_left.saturating_add(MATCH_CREDIT);
        self.guesses_left = self.guesses_left.saturating_add(2 * GUESS_COST);
    }

    /// Passes the files that seem to be the moved or copied entry to `accept`, best first, until that returns a value.
    pub(super) fn find_equal<T>(
        &mut self,
        wanted: Wanted<'_>,
        mut accept: impl FnMut(Candidate) -> Option<T>,
    ) -> Option<T> {
        let Wanted { root, entry, is_taken } = wanted;
        let version = Version::of_header(&entry.header);
        // A changed file is the common case. Its old version is no worse than a small file that matches only by the second.
        if is_taken && version.modified.1 == 0 && !version.is_large() {
            return None;
        }
        let mut tried: Vec<Arc<[u8]>> = self.expected(entry.name).into_iter().collect();
        let mut found = tried.first().and_then(|path| accept(self.open_equal(wanted, path)?));
        if found.is_none() {
            self.scan.advance(root, &mut self.bounds, entry.name, version.size);
            if version.is_large() && !is_taken {
                self.scan.widen(root, &mut self.bounds, entry.name, version);
            }
            let leaf = split(entry.name).1;
            // A large file with another mtime is only a guess, so opening it here would be wasted.
            let any_mtime = (!version.is_large()).then_some(Key::SizeAndName(version.size, leaf));
            let keys =
                [Key::VersionAndName(version, leaf), Key::Version(version)].into_iter().chain(any_mtime);
            let paths: Vec<_> = keys.flat_map(|key| self.scan.index.get(key)).collect();
            found = paths.into_iter().find_map(|path| {
                if tried.contains(&path) {
                    return None;
                }
                tried.push(Arc::clone(&path));
                let found = accept(self.open_equal(wanted, &path)?)?;
                self.renamed = renaming(entry.name, &path).or_else(|| self.renamed.take());
                Some(found)
            });
        }
        let cost = if found.is_some() {
            1
        } else if is_taken {
            0
        } else {
            MISS_COST
        };
        self.lookups_left = self.lookups_left.saturating_sub(cost);
        found
    }

    /// A file that may be an earlier version of an entry. Call [`Search::find_equal`] first, which scans for it.
    pub(super) fn find_similar(&mut self, wanted: Wanted<'_>) -> Option<Candidate> {
        let Wanted { root, entry: Entry { name, header, .. }, is_taken } = wanted;
        self.guesses_left = self.guesses_left.saturating_add(header.size);
        // Small files must leave guesses for the large ones.
        let reserved = if Version::of_header(header).is_large() { 0 } else { GUESSES_MAX / 2 * GUESS_COST };
        if self.guesses_left < reserved + GUESS_COST {
            return None;
        }
        let unrotated = before_rotation(name).map(Arc::from);
        let paths: Vec<_> = if is_taken {
            // Only the newest rotated log can have grown under its earlier name.
            unrotated.filter(|_| name.ends_with(b".1") || name.ends_with(b".0")).into_iter().collect()
        } else {
            let index = &self.scan.index;
            let same_name = self
                .expected(name)
                .into_iter()
                .chain(index.get(Key::SizeAndName(header.size, split(name).1)));
            same_name
                .chain(unrotated)
                .chain(index.same_series(name, header.size))
                .chain(index.get(Key::Size(header.size)))
                .collect()
        };

        let found = paths.iter().find_map(|path| {
            let found = self.bounds.is_readable(path).then(|| self.open(root, path))??;
            let version = Version::of(&found.stat);
            (SIMILAR_BYTES_MIN..=header.size.saturating_mul(SIZE_FACTOR_MAX))
                .contains(&version.size)
                .then_some(found)
        })?;
        // A copied tree needs a guess for each open object before the first one is rewarded.
        let is_likely = Version::of(&found.stat).size == header.size && split(&found.path).1 == split(name).1;
        let cost = if header.size < REMOTE_GUESS_BYTES_MIN && is_on_slow_server(root) {
            // Each sample waits for the server, so the first few guesses must pay for the others.
            GUESSES_MAX / 2 * GUESS_COST
        } else if is_likely {
            GUESS_COST / 8
        } else {
            GUESS_COST
        };
        self.guesses_left = self.guesses_left.saturating_sub(cost);
        Some(found)
    }

    /// Records that an entry uses the file at `used`, or none. Once names are seen to shift, the file that the entry replaces
    /// is retained for a later entry.
    pub(super) fn note_use(&mut self, wanted: Wanted<'_>, used: Option<&Arc<[u8]>>) {
        if let Some(used) = used {
            self.retained.release(used);
            if wanted.is_taken && self.rotated.len() < ROTATED_MAX {
                self.rotated.insert(Arc::clone(used));
            }
        }
        if wanted.is_taken && !self.rotated.is_empty() && !self.rotated.contains(wanted.entry.name) {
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
    fn expected(&self, name: &[u8]) -> Option<Arc<[u8]>> {
        let (new, here) = self.renamed.as_ref()?;
        let rest = name.strip_prefix(&new[..]).filter(|rest| rest.starts_with(b"/"))?;
        Some([&here[..], rest].concat().into())
    }

    fn open(&mut self, root: &Directory, path: &Arc<[u8]>) -> Option<Candidate> {
        let (file, stat) = self.retained.get(path).or_else(|| self.bounds.open_file(root, path))?;
        Some(Candidate { file, stat, path: Arc::clone(path) })
    }

    /// Returns `None` if the file's metadata differs, or if the peer must not learn of a match.
    fn open_equal(&mut self, wanted: Wanted<'_>, path: &Arc<[u8]>) -> Option<Candidate> {
        if wanted.is_taken && **path == *wanted.entry.name {
            return None;
        }
        let candidate = self.open(wanted.root, path)?;
        let version = Version::of_header(&wanted.entry.header);
        let found = Version::of(&candidate.stat);
        let is_candidate = if found == version {
            version.modified.1 != 0 || self.bounds.is_readable(path)
        } else {
            // A large file with another mtime is sampled first, as a guess.
            found.size == version.size
                && !wanted.is_taken
                && !version.is_large()
                && version.size >= GUESSED_BYTES_MIN
                && self.bounds.is_readable(path)
        };
        is_candidate.then_some(candidate)
    }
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
fn renaming(new: &[u8], here: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
    let alike = new.iter().rev().zip(here.iter().rev()).take_while(|(one, other)| one == other).count();
    let end = &new[new.len() - alike..];
    let length = end.len() - end.iter().position(|byte| *byte == b'/')?;
    Some((new[..new.len() - length].to_vec(), here[..here.len() - length].to_vec()))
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
