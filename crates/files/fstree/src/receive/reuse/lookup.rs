//! Looks for the content of an offered file, an announced object or a file of an order under other names.
use std::fmt::Debug;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use dwcp_abi::wire::{Entry, EntryHeader, EntryKind, FLAG_ONLY_ENTRY};
use dwcp_sys::limits;
use nix::errno::Errno;

use super::index::{FILES_PER_KEY, Version};
use super::pending::PendingFile;
use super::search::{Candidate, Wanted, is_on_slow_server};
use crate::destination::dir_cache::Directory;
use crate::error::EntryError;
use crate::paths::temp_name::split;
use crate::receive::compare::quick_check::{digest, status};
use crate::receive::context::Context;
use crate::receive::write::write_entry::{EntryOutcome, Store};
use crate::receive::write::writer::Writer;
use crate::source::source_file::read_from_start;
use crate::storage::digest::DigestKind;
use crate::storage::file_system::is_smb;

/// Files with other names that may have the content of a large file.
#[derive(Debug)]
pub enum OtherFiles {
    /// The first probably has the same data at the same offsets. If it does not, one of the others may have.
    Aligned(Vec<OwnedFd>),
    /// Only its name or its size is similar.
    Guess(OwnedFd),
}

impl<'a> Store<'a> {
    /// Handles an offered file that the receiver has or will have under another name. Returns `None` if it must be sent.
    pub(crate) fn reuse_small(
        &mut self,
        parent: &Arc<Directory>,
        leaf: &[u8],
        entry: &Entry<'_>,
    ) -> Option<Result<EntryOutcome, EntryError>> {
        if self.reuse.is_moved(entry.name) {
            return Some(Ok(EntryOutcome::Copied));
        }
        if let Some(outcome) = self.copy_original(parent, leaf, entry) {
            return Some(outcome);
        }
        let digest = digest(entry);
        let is_repeated = digest.is_some() && !self.plan.quick_check.reads_content();
        // A hard link must be restored from its other names. They are known at a second offer, which `--checksum` omits.
        let may_be_link = self.plan.metadata.hard_links && self.plan.quick_check.reads_content();
        let has_budget = is_repeated || self.reuse.search.has_budget();
        if !self.plan.reuse.patches
            || may_be_link
            || !has_budget
            || Version::of_header(&entry.header).is_large()
        {
            return None;
        }
        let wanted = self.wanted(parent, leaf, entry)?;
        let search = &mut self.reuse.search;
        let Some(digest) = digest else {
            let candidate = search.find_equal(wanted, Some)?;
            if wanted.replaces_file || self.sent.contains(&candidate.path) {
                // Its own new version may arrive before the second offer.
                search.retain(wanted.root, &candidate.path);
            }
            return Some(Ok(EntryOutcome::NeedsDigest));
        };
        let (content, mut candidate) =
            search.find_equal(wanted, |found| Some((read_verified(&found.file, entry, digest)?, found)))?;
        search.credit_match();
        search.note_use(wanted, Some(&candidate.path));
        self.savings.copied += entry.header.size;
        let is_movable = self.is_movable(wanted, parent, &mut candidate);
        let moved = PendingFile {
            entry: *entry,
            from: &candidate.path,
            digest_kind: DigestKind::Blake3,
            digest,
            ctime_ns: 0,
        };
        let is_moved = is_movable
            && self.reuse.moves.link(self.root, self.names, parent, &candidate, self.volumes, moved);
        if is_moved {
            return Some(Ok(EntryOutcome::Copied));
        }
        // SMB cannot replace an open file, and the write may publish earlier entries.
        drop(candidate);
        Some(
            self.inline(Arc::clone(parent), leaf, &with_content(entry, &content))
                .map(|_| EntryOutcome::Copied),
        )
    }

    /// Opens the candidates of an object, for [`Writer::take_other_files`]. Returns whether one of them may be moved.
    pub(crate) fn reuse_large(&mut self, parent: &Directory, leaf: &[u8], entry: &Entry<'_>) -> bool {
        let is_searched = self.plan.reuse.baselines && !self.plan.hides_destination;
        let Some(wanted) = is_searched.then(|| self.wanted(parent, leaf, entry)).flatten() else {
            return false;
        };
        // See `Reuse::check_replaceable`. A name that has arrived may be about to be replaced.
        let is_on_smb = is_smb(wanted.root.capabilities.kind);
        if is_on_smb && (wanted.replaces_file || self.plan.quick_check.placed_since.is_some()) {
            return false;
        }
        let is_usable = |found: &Candidate| !is_on_smb || !self.sent.contains(&found.path);
        let search = &mut self.reuse.search;
        let mut equal = Vec::new();
        search.find_equal(wanted, |found| {
            // Only the name can tell files with equal sizes and mtimes apart.
            let is_best = split(&found.path).1 == leaf;
            equal.extend(Some(found).filter(is_usable));
            (is_best || is_on_smb || equal.len() >= limits::descriptors(FILES_PER_KEY)).then_some(())
        });
        let similar = equal.is_empty().then(|| search.find_similar(wanted)).flatten().filter(is_usable);
        if is_on_smb && let Some(open) = equal.first().or(similar.as_ref()) {
            self.reuse.open_on_smb.insert(entry.header.object, Arc::clone(&open.path));
        }
        search.note_use(wanted, equal.first().map(|found| &found.path));
        let files = match similar {
            Some(log) if wanted.replaces_file => OtherFiles::Aligned(vec![log.file]),
            Some(similar) => OtherFiles::Guess(similar.file),
            None if equal.is_empty() => return false,
            None => {
                OtherFiles::Aligned(equal.iter().filter_map(|found| found.file.try_clone().ok()).collect())
            }
        };
        self.reuse.found.insert(entry.header.object, files);
        if !equal.first_mut().is_some_and(|first| self.is_movable(wanted, parent, first)) {
            return false;
        }
        self.reuse.moves.candidates.insert(entry.header.object, (Arc::clone(&equal[0].path), equal[0].stat));
        true
    }

    pub(super) fn wanted<'e>(
        &self,
        parent: &Directory,
        leaf: &[u8],
        entry: &'e Entry<'e>,
    ) -> Option<Wanted<'e>>
    where
        'a: 'e,
    {
        let root = self.searched?;
        if entry.header.size < BYTES_MIN_ON_SLOW_STORAGE && is_on_slow_server(root) {
            return None;
        }
        let replaces_file = match status(self.examined, parent, leaf) {
            // A copy of another file would replace the file that must be overwritten.
            Ok(_) if self.plan.update.overwrites() => return None,
            // A single file that replaces another is no rotation.
            Ok(_) if entry.header.flags & FLAG_ONLY_ENTRY != 0 => return None,
            Ok(_) => true,
            Err(Errno::ENOENT) => false,
            Err(_) => return None,
        };
        Some(Wanted { root, entry, replaces_file })
    }
}

impl Writer {
    /// Notes the size of an object that is about to be looked for. In a mirror, a move is likely enough to widen the search.
    pub(crate) fn expect_missing(&mut self, cx: &Context, size: u64) {
        if cx.plan.deletion.extraneous {
            self.reuse.search.scan.raise_stake(size);
        }
    }

    pub(crate) fn take_other_files(&mut self, object: u64) -> Option<OtherFiles> {
        self.reuse.found.remove(&object)
    }

    pub(crate) fn open_other_file(
        &mut self,
        cx: &Context,
        entry: &Entry<'_>,
        replaces_file: bool,
    ) -> Option<OwnedFd> {
        if cx.plan.hides_destination {
            return None;
        }
        let root = cx.searched_tree()?;
        let wanted = Wanted { root: &root, entry, replaces_file };
        let is_large = Version::of_header(&entry.header).is_large();
        let search = Some(&mut self.reuse.search).filter(|search| is_large || search.has_budget())?;
        let equal = search.find_equal(wanted, Some);
        search.note_use(wanted, equal.as_ref().map(|found| &found.path));
        equal.or_else(|| is_large.then(|| search.find_similar(wanted))?).map(|found| found.file)
    }

    pub(crate) const fn confirm_other_file(&mut self) {
        self.reuse.search.credit_match();
    }
}

/// Reads the content of a small entry from a file, if it has this digest.
pub(super) fn read_verified(file: &OwnedFd, entry: &Entry<'_>, digest: [u8; 32]) -> Option<Vec<u8>> {
    let size = entry.header.size as usize;
    let mut content = vec![0; size];
    read_from_start(file, &mut content, size).ok()?;
    (blake3::hash(&content) == digest).then_some(content)
}

/// An offered entry as if it had arrived with its content.
pub(super) fn with_content<'a>(entry: &Entry<'a>, content: &'a [u8]) -> Entry<'a> {
    Entry { header: EntryHeader { kind: EntryKind::InlineFile, ..entry.header }, content, ..*entry }
}

/// Reusing a file takes a dozen calls in sequence. If each waits for a server, a smaller file is sent sooner.
const BYTES_MIN_ON_SLOW_STORAGE: u64 = 32 << 10;
