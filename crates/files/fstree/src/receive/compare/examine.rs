//! Makes the calls that comparing a group of entries needs, concurrently and once per entry. It changes nothing on disk.
//! The job's thread then decides about each entry in order, and makes any call itself whose result is missing.
use std::collections::HashSet;
use std::os::unix::ffi::OsStrExt as _;
use std::sync::atomic::{AtomicU64, Ordering};

use dwcp_abi::wire::{Entry, EntryKind, PATCHED_BYTES_MAX};
use nix::dir::Type;
use nix::errno::Errno;
use nix::fcntl::readlinkat;
use nix::sys::stat::FileStat;

use super::quick_check::{
    Examined, Known, PATCHED_BYTES_MIN, SmallFile, content_id, digest, has_content, status,
};
use crate::destination::dir_cache::Directory;
use crate::metadata::kind_of;
use crate::metadata::xattr::Attributes;
use crate::paths::regular::{number, open_leaf};
use crate::receive::write::special;
use crate::window::{Operation, Window};

/// A name to examine.
pub(crate) struct Question<'a> {
    /// The entry's index in its group.
    pub(crate) index: usize,
    pub(crate) entry: &'a Entry<'a>,
    pub(crate) parent: &'a Directory,
    pub(crate) leaf: &'a [u8],
    /// The job has just created `parent`, so it is empty.
    pub(crate) is_parent_new: bool,
}

/// What a job compares.
pub(crate) struct Examiner<'a> {
    /// `None` if only the status is of use, because the entries are converted before they are compared.
    pub(crate) attributes: Option<&'a Attributes>,
    pub(crate) compares_content: bool,
    /// A file with another mtime is compared with the digest of its offer, if that has one.
    pub(crate) finds_touched: bool,
    /// If an existing name is taken for a missing one, its entry is only sent needlessly.
    pub(crate) trusts_listings: bool,
    /// The memory that is left for old versions.
    pub(crate) loadable_bytes: AtomicU64,
}

impl Examiner<'_> {
    /// Returns the findings for a group of `count` entries, by index.
    pub(crate) fn examine_all(&self, questions: &[Question<'_>], count: usize) -> Vec<Option<Examined>> {
        let mut findings: Vec<Option<Examined>> = (0..count).map(|_| None).collect();
        let mut slots = &mut findings[..];
        let mut chunks = Vec::new();
        let reads_content = self.compares_content
            || self.finds_touched && questions.last().is_some_and(|last| has_digest(last.entry));
        for siblings in questions.chunk_by(|one, next| std::ptr::eq(one.parent, next.parent)) {
            let is_large = |question: &Question<'_>| question.entry.header.kind == EntryKind::Object;
            let length = if self.compares_content && siblings.iter().any(is_large) {
                1
            } else if reads_content || siblings[0].parent.window.is_slow() {
                SLOW_CHUNK_MAX
            } else {
                CHUNK_MAX
            };
            for (rank, chunk) in siblings.chunks(length).enumerate() {
                let first = count - slots.len();
                let (own, rest) = slots.split_at_mut(chunk[chunk.len() - 1].index + 1 - first);
                slots = rest;
                chunks.push((rank, chunk, first, own));
            }
        }
        // Some file systems look up one name at a time in each directory, so the directories take turns.
        chunks.sort_by_key(|(rank, ..)| *rank);
        let operation = if reads_content { Operation::Read } else { Operation::Examine };
        Window::map_each(
            operation,
            chunks,
            |(_, chunk, ..)| &chunk[0].parent.window,
            |(_, chunk, first, own)| {
                for question in chunk {
                    own[question.index - first] = Some(self.examine(question));
                }
            },
        );
        forget_later_names(&mut findings);
        findings
    }

    fn examine(&self, question: &Question<'_>) -> Examined {
        let Question { entry, parent, leaf, is_parent_new, .. } = *question;
        let is_missing = is_parent_new || self.trusts_listings && parent.was_missing(leaf);
        let status = if is_missing { Err(Errno::ENOENT) } else { status(None, parent, leaf) };
        let mut examined =
            Examined { parent: parent.serial, status, known: Known::default(), old_version: None };
        let (Ok(stat), Some(attributes)) = (&status, self.attributes) else { return examined };
        let are_equal = |file| !attributes.differ(file, entry.extra);
        let has_attributes = || !attributes.any() || open_leaf(parent, leaf).is_ok_and(are_equal);
        let node = |is_equal| Known {
            content: Some(is_equal),
            attributes: attributes.open_node(parent, leaf, entry.extra).is_none_or(are_equal),
        };
        match (entry.header.kind, kind_of(stat)) {
            (EntryKind::InlineFile | EntryKind::Offered | EntryKind::Object, Some(Type::File)) => {
                let has_size = u64::try_from(stat.st_size) == Ok(entry.header.size);
                // A time that differs by less than FAT's granularity may still count as equal.
                let differs = !has_size || stat.st_mtime.abs_diff(entry.header.mtime_s) > 2;
                let is_offer = entry.header.kind == EntryKind::Offered;
                let may_be_touched = self.finds_touched && is_offer && differs && has_digest(entry);
                let content = (self.compares_content || may_be_touched)
                    .then(|| has_size && has_content(parent, leaf, entry));
                examined.known = Known { content, attributes: has_size && has_attributes() };
                if is_offer && content.map_or(differs, |is_equal| !is_equal) {
                    examined.old_version = self.load(parent, leaf, stat);
                }
            }
            (EntryKind::Patched, Some(Type::File)) => examined.old_version = self.load(parent, leaf, stat),
            (EntryKind::Directory | EntryKind::DirectoryFinal, Some(Type::Directory)) => {
                examined.known.attributes = has_attributes();
            }
            (EntryKind::Symlink, Some(Type::Symlink)) => {
                examined.known =
                    node(readlinkat(parent, leaf).is_ok_and(|target| target.as_bytes() == entry.content));
            }
            (EntryKind::Special, _) => {
                examined.known =
                    node(special::node(entry.extra).is_some_and(|new| special::matches_node(stat, new)));
            }
            _ => {}
        }
        examined
    }

    /// Not every old version is used, so they are read ahead only if reading them later would wait.
    fn load(&self, parent: &Directory, leaf: &[u8], stat: &FileStat) -> Option<Box<SmallFile>> {
        let size = stat.st_size.unsigned_abs();
        let is_useful = (PATCHED_BYTES_MIN as u64..=PATCHED_BYTES_MAX as u64).contains(&size);
        if !is_useful || parent.capabilities.is_local() && !parent.window.is_slow() {
            return None;
        }
        // Relaxed: the counter guards no data.
        self.loadable_bytes
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(size))
            .ok()?;
        SmallFile::open(parent, leaf)?.load().map(Box::new)
    }
}

fn has_digest(entry: &Entry<'_>) -> bool {
    content_id(entry).is_some() || digest(entry).is_some()
}

/// Processing one name of an inode can change what its other names show.
fn forget_later_names(findings: &mut [Option<Examined>]) {
    let mut inodes = HashSet::new();
    let mut is_later = |stat: &FileStat| {
        stat.st_nlink > 1 && kind_of(stat) != Some(Type::Directory) && !inodes.insert(number(stat))
    };
    for finding in findings {
        finding.take_if(|examined| examined.status.as_ref().is_ok_and(&mut is_later));
    }
}

/// The number of names that a thread takes at a time.
const CHUNK_MAX: usize = 64;
const SLOW_CHUNK_MAX: usize = 4;
