//! Hard links at the receiver. It creates the links at the end, when their targets are in place. If the destination has
//! an unchanged copy of the file under one of its later names only, the first name becomes a link to that copy, and no
//! content is sent.
//!
//! All names get the content that was sent, even if the source is modified meanwhile. Each link entry carries the mtime
//! of its target. If the file's mtime changes between the offer and the send, the sender announces the new mtime with a
//! link from the first name to itself.
use std::fmt::Debug;
use std::ops::ControlFlow;
use std::os::fd::AsFd as _;
use std::path::Path;
use std::sync::Arc;

use dwcp_abi::wire::{Change, Entry, ErrorCode, PATCHED_BYTES_MAX};
use nix::errno::Errno;
use nix::fcntl::AtFlags;
use nix::sys::stat::{FileStat, fstatat};
use nix::unistd::linkat;

use super::link_batch::Placed;
use super::linked_nodes::are_equal_nodes;
use super::rename_into_place::RenameContext;
use super::replace::replace;
use super::write_entry::EntryOutcome;
use crate::destination::dir_cache::{Directory, MkdirPolicy};
use crate::destination::files::remove;
use crate::destination::target::IsOnlyEntry;
use crate::error::{EntryError, Failures};
use crate::paths::regular::{is_regular, is_same};
use crate::paths::temp_name::{NameBuffer, split};
use crate::receive::compare::quick_check::find_unchanged;
use crate::receive::context::Context;
use crate::receive::deletion::backups::Existing;
use crate::receive::deletion::backups::copy::copy;
use crate::receive::deletion::seen_names::SeenAs;
use crate::receive::placer::Placer;
use crate::receive::preview::dry_run::dry_run_link;
use crate::receive::preview::forecast::link_change;
use crate::receive::preview::tally::Pending;
use crate::receive::sync::from_basis::is_link_in_basis;
use crate::receive::sync::itemize_links::{report_kept_link, report_link, report_omitted_link};
use crate::spill::{Key, Spill, SpillMap, name_hash, path_key};

/// Links that are created at the end of the job, as consecutive records of kind, mtime, name and target.
#[derive(Debug)]
pub(crate) struct Links {
    records: Spill,
    /// The hash of each link's target, and the offset of its record.
    by_target: SpillMap<0>,
    /// Targets that were modified after links to them were sent: the hash and the new mtime.
    renewed: SpillMap<0>,
    /// The names that were linked at their turn.
    made: SpillMap<0>,
    /// The targets that were copied because they had too many links.
    copied: SpillMap<0>,
}

/// What a link refers to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LinkKind {
    File,
    /// A [symbolic link or special file](super::linked_nodes).
    Node,
}

/// A stored link.
#[derive(Debug, Clone, Copy)]
pub(super) struct Link<'a> {
    pub(super) kind: LinkKind,
    pub(super) name: &'a [u8],
    pub(super) target: &'a [u8],
    /// The mtime that the target had when the link was sent.
    sent_s: i64,
}

/// How the mtime of a link's target may differ from the one that was sent.
#[derive(Debug, Clone, Copy)]
pub(super) struct TargetTimes {
    /// A target that is up to date can have any mtime.
    is_free: bool,
    backdating_s: i64,
}

/// The result of an attempt to create a link.
#[derive(Debug, PartialEq, Eq)]
enum Linking {
    Done,
    /// The target has as many names as its file system allows.
    AtLimit,
}

/// The state needed to create links.
struct LinkContext<'a> {
    kind: LinkKind,
    root: &'a Arc<Directory>,
    /// The number in the link's temporary name.
    number: u64,
    replacing: RenameContext<'a>,
}

impl Links {
    /// Holds at most `memory_max` bytes in memory.
    pub(crate) fn new(memory_max: usize) -> Self {
        Self {
            records: Spill::new(memory_max),
            by_target: SpillMap::default(),
            renewed: SpillMap::default(),
            made: SpillMap::default(),
            copied: SpillMap::default(),
        }
    }

    pub(crate) fn spill_to(&mut self, state: &Path) {
        self.records.spill_to(state);
        self.by_target.spill_to(state);
        self.renewed.spill_to(state);
        self.made.spill_to(state);
        self.copied.spill_to(state);
    }

    /// Records that `name` is to be a link to `target`, whose mtime is `mtime_s`. Returns false if there is no space.
    /// Both are validated paths below the destination.
    pub(crate) fn push(&mut self, kind: LinkKind, name: &[u8], target: &[u8], mtime_s: i64) -> bool {
        let (modified, length) = (mtime_s.to_le_bytes(), (name.len() as u16).to_le_bytes());
        let kind_byte = [kind as u8];
        let record = [&kind_byte[..], &modified[..], &length[..], name, target];
        let Some(start) = self.records.push(&record) else { return false };
        if kind == LinkKind::Node {
            return true;
        }
        // Without space in this index, the content of a file is sent although another name has it.
        self.by_target.insert(index_key(target, start), []);
        name != target || self.renewed.insert(version_key(target, mtime_s), [])
    }

    /// Records that a target arrives with another mtime than its links carry. Without space for that, they fail.
    pub(super) fn renew(&mut self, target: &[u8], mtime_s: i64) {
        self.renewed.insert(version_key(target, mtime_s), []);
    }

    /// At most `count_max` of the links to `target` that have arrived.
    pub(super) fn names_of(&self, target: &[u8], count_max: usize) -> impl Iterator<Item = Vec<u8>> {
        let mut starts = Vec::new();
        if !self.by_target.is_empty() {
            // After an error, the content of the file is sent.
            drop(self.by_target.scan(index_key(target, 0).with_any(u64::MAX), |key, []| {
                starts.push(key.member);
                if starts.len() < count_max { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            }));
        }
        starts.into_iter().filter_map(move |start| {
            let mut record = Vec::new();
            self.records.read(start, &mut record).ok()?;
            read(&record).filter(|link| link.target == target).map(|link| link.name.to_vec())
        })
    }

    /// Reads some records from the offset `next`, and advances it.
    fn next_batch(&self, next: &mut u64) -> std::io::Result<Vec<Vec<u8>>> {
        let end = self.records.length().min(*next + BATCH_BYTES);
        let mut records = Vec::new();
        while *next < end {
            let mut record = Vec::new();
            *next = self.records.read(*next, &mut record)?;
            records.push(record);
        }
        Ok(records)
    }

    /// Whether a file with mtime `found_s` is the intended target of a link.
    pub(super) fn is_meant(&self, link: &Link<'_>, found_s: i64, times: TargetTimes) -> bool {
        // Not every file system can store times outside this range.
        let is_storable = (0..=i64::from(i32::MAX)).contains(&link.sent_s);
        let was_sent = |time_s| time_s == link.sent_s || has(&self.renewed, version_key(link.target, time_s));
        times.is_free
            || !is_storable
            || was_sent(found_s)
            || was_sent(found_s.saturating_add(times.backdating_s))
    }
}

fn has(set: &SpillMap<0>, key: Key) -> bool {
    matches!(set.get(key), Ok(Some([])))
}

fn read(record: &[u8]) -> Option<Link<'_>> {
    let (modified, rest) = record.get(1..)?.split_first_chunk()?;
    let (length, names) = rest.split_first_chunk()?;
    let (name, target) = names.split_at_checked(u16::from_le_bytes(*length).into())?;
    let kind = if record[0] == LinkKind::Node as u8 { LinkKind::Node } else { LinkKind::File };
    Some(Link { kind, name, target, sent_s: i64::from_le_bytes(*modified) })
}

/// The high bits come from the target's directory, so that the targets in one directory share a block of the index.
fn index_key(target: &[u8], start: u64) -> Key {
    let path = path_key(target);
    Key { group: (path.group << 32) | (path.member >> 32), member: start }
}

fn version_key(target: &[u8], mtime_s: i64) -> Key {
    Key { group: name_hash(target), member: mtime_s as u64 }
}

/// A batch has a few thousand links.
const BATCH_BYTES: u64 = 384 << 10;
/// The number of a file's other names that are tried before its content is sent.
const NAMES_MAX: usize = 64;
/// ext4 and btrfs allow no more links to a file.
pub(super) const RELINKED_NAMES_MAX: usize = 1 << 16;

impl Links {
    /// Stores a hard link entry until the job ends.
    pub(crate) fn defer_link(
        &mut self,
        cx: &Context,
        placer: &mut Placer,
        entry: &Entry<'_>,
        sole: IsOnlyEntry,
    ) -> Result<EntryOutcome, EntryError> {
        if !cx.plan.metadata.hard_links || sole == IsOnlyEntry::Yes {
            return Err(EntryError::new(ErrorCode::Protocol, entry.name, "unexpected hard link entry"));
        }
        let offset = self.records.length();
        if !self.push(LinkKind::File, entry.name, entry.content, entry.header.mtime_s) {
            return Err(EntryError::new(ErrorCode::Busy, entry.name, TOO_MANY_LINKS));
        }
        placer.waiting.order.iter_mut().for_each(|order| order.push_link(offset));
        Ok(EntryOutcome::Stored(0))
    }

    /// Creates the link at this offset before the job ends. After a failure, the end tries again and reports it.
    pub(super) fn make_link_early(&mut self, cx: &mut Context, placer: &mut Placer, offset: u64) {
        let mut record = Vec::new();
        if self.records.read(offset, &mut record).is_ok()
            && let Some(link) = read(&record).filter(|link| link.name != link.target)
            && self.make_link(cx, placer, &link).is_ok()
        {
            self.made.insert(path_key(link.name), []);
        }
    }

    /// Creates and counts all stored links; a dry run only counts them.
    pub(crate) fn make_links(&mut self, cx: &mut Context, placer: &mut Placer, failures: &mut Failures) {
        let before = failures.count;
        let mut next = 0;
        while next < self.records.length() {
            let records = match self.next_batch(&mut next) {
                Ok(records) => records,
                Err(error) => {
                    let text = format!("hard links are missing: their names cannot be read back: {error}");
                    failures.push(
                        EntryError::new(ErrorCode::Io, b"tree", &text)
                            .with_errno(error.raw_os_error())
                            .of(b"", None),
                    );
                    break;
                }
            };
            let is_due = |link: &Link<'_>| !has(&self.made, path_key(link.name));
            let batch: Vec<_> = records.iter().filter_map(|record| read(record)).filter(is_due).collect();
            for (link, placed) in batch.iter().zip(self.link_concurrently(cx, placer, &batch)) {
                if let Some(placed) = placed {
                    count_placed_link(cx, placer, link, &placed);
                } else if let Err(entry_error) = self.make_link(cx, placer, link) {
                    failures.push(entry_error.of(link.name, None));
                }
            }
        }
        *self = Self::new(0);
        cx.ledger.totals.failed += failures.count - before;
        cx.ledger.errors += failures.count - before;
    }

    /// Creates and counts one link on this thread.
    fn make_link(
        &mut self,
        cx: &mut Context,
        placer: &mut Placer,
        link: &Link<'_>,
    ) -> Result<(), EntryError> {
        let Link { kind, name, target, .. } = *link;
        if kind == LinkKind::Node {
            return if are_equal_nodes(cx, name, target) {
                // At the limit on links, the name keeps its own, equal node.
                create_link(cx, placer, kind, name, target).map(drop)
            } else {
                Ok(())
            };
        }
        if is_link_in_basis(cx, placer, name, target) {
            report_omitted_link(cx, name);
            return Ok(());
        }
        let is_counted = counts_links(cx) && name != target;
        let forecast = if is_counted { link_change(cx, name, target) } else { Default::default() };
        match cx.plan.is_dry_run() {
            true => dry_run_link(cx, placer, name, target, &forecast)?,
            false => self.link_file(cx, placer, link)?,
        }
        note_link(cx, placer, link, forecast.if_written, None);
        Ok(())
    }

    /// Links an offered file that is missing to one of its other names, if the destination has that name with the same
    /// content. Returns whether it did.
    pub(crate) fn take_other_name(&self, cx: &mut Context, placer: &mut Placer, entry: &Entry<'_>) -> bool {
        if entry.header.size > PATCHED_BYTES_MAX as u64 {
            // Only small files are offered, and this one may have to be read under many names.
            return false;
        }
        let directories = &mut cx.tree.directories;
        let shared_inodes = &mut cx.shared_inodes;
        let plan = &cx.plan;
        let policy = cx.policy;
        let attributes = &cx.attributes;
        let Some(to) = cx.tree.destination.opened() else { return false };
        let is_it = |name: &Vec<u8>| {
            let (parent, leaf) = split(name);
            let Ok(parent) = directories.open(to, parent, MkdirPolicy::Refuse) else { return false };
            find_unchanged(plan, &parent, leaf, entry).is_some_and(|same| {
                !same.would_alter_other_names(plan, policy, attributes, &parent, leaf, entry)
                    && shared_inodes.claim(&same.stat, entry, policy, attributes)
                    && same
                        .finish(policy, attributes, &parent, leaf, entry)
                        .inspect(|unset| directories.volumes.refused.add(*unset, entry.name))
                        .is_some()
            })
        };
        let Some(found) = self.names_of(entry.name, NAMES_MAX).find(is_it) else { return false };
        // The file was compared and given the entry's mtime a moment ago.
        matches!(create_link(cx, placer, LinkKind::File, entry.name, &found), Ok(Linking::Done))
    }

    fn link_file(
        &mut self,
        cx: &mut Context,
        placer: &mut Placer,
        link: &Link<'_>,
    ) -> Result<(), EntryError> {
        let Link { kind, name, target, .. } = *link;
        let (.., found) = link_context(cx, placer, kind, name)?.find_target(name, target)?;
        if name == target {
            return Ok(());
        }
        // The target may be an old version, or another file that took its name at the sender.
        if !self.is_meant(link, found.st_mtime, target_times(cx)) {
            return Err(EntryError::new(ErrorCode::Changed, name, TARGET_CHANGED));
        }
        while create_link(cx, placer, kind, name, target)? == Linking::AtLimit {
            // A second copy would not help, because the job's own names exceed the limit.
            if has(&self.copied, path_key(target)) || !self.copied.insert(path_key(target), []) {
                return Err(link_error(Errno::EMLINK, name));
            }
            self.move_names_to_copy(cx, placer, target, &found)?;
        }
        Ok(())
    }

    /// Copies a file that has too many names outside the job, as in earlier snapshots, and gives the job's names to
    /// the copy.
    fn move_names_to_copy(
        &self,
        cx: &mut Context,
        placer: &mut Placer,
        target: &[u8],
        old: &FileStat,
    ) -> Result<(), EntryError> {
        link_context(cx, placer, LinkKind::File, target)?.copy(target)?;
        for name in Vec::from_iter(self.names_of(target, RELINKED_NAMES_MAX)) {
            if cx.tree.stat_of(&name).is_some_and(|stat| is_same(&stat, old)) {
                create_link(cx, placer, LinkKind::File, &name, target)?;
            }
        }
        Ok(())
    }
}

/// What decides whether a file is the intended target of a link.
pub(super) fn target_times(cx: &Context) -> TargetTimes {
    let is_free = cx.plan.metadata.rules.omits_times || cx.plan.quick_check.window_s > Some(0);
    TargetTimes { is_free, backdating_s: cx.ledger.backdating_s() }
}

fn counts_links(cx: &Context) -> bool {
    cx.plan.report.counts || cx.plan.report.changes
}

/// As in [`link_change`], an existing link counts as replaced if its first name was written.
fn count_placed_link(cx: &mut Context, placer: &mut Placer, link: &Link<'_>, placed: &Placed) {
    let of_target = || cx.sent.may_have(link.target, SeenAs::Replacement).then_some(Change::Replaced);
    let change = if counts_links(cx) { placed.change.or_else(of_target) } else { None };
    note_link(cx, placer, link, change, Some(&placed.file));
}

/// Reports and counts a link. `file` is its status, if that is known.
fn note_link(
    cx: &mut Context,
    placer: &mut Placer,
    link: &Link<'_>,
    change: Option<Change>,
    file: Option<&FileStat>,
) {
    let Some(change) = change else { return report_kept_link(cx, link.name, file) };
    report_link(cx, link.name, link.target, change, file);
    placer.count(cx, Pending { change, name: link.name.to_vec(), file_bytes: None });
}

fn create_link(
    cx: &mut Context,
    placer: &mut Placer,
    kind: LinkKind,
    name: &[u8],
    target: &[u8],
) -> Result<Linking, EntryError> {
    link_context(cx, placer, kind, name)?.make(name, target)
}

fn link_context<'a>(
    cx: &'a mut Context,
    placer: &'a mut Placer,
    kind: LinkKind,
    name: &[u8],
) -> Result<LinkContext<'a>, EntryError> {
    // The placeholders of `--fake-super` are regular files.
    let kind = if cx.fake_super.is_some() { LinkKind::File } else { kind };
    let number = cx.names.take_number();
    let replacing = placer.replacing(cx);
    let root = replacing.root.ok_or_else(|| EntryError::new(ErrorCode::Changed, name, TARGET_CHANGED))?;
    Ok(LinkContext { kind, root, number, replacing })
}

impl LinkContext<'_> {
    /// The directory, the current name and the status of the target of the link `name`.
    fn find_target(
        &mut self,
        name: &[u8],
        target: &[u8],
    ) -> Result<(Arc<Directory>, Vec<u8>, FileStat), EntryError> {
        let (parent, leaf) = split(target);
        let parent = self.replacing.directories.open(self.root, parent, MkdirPolicy::Refuse)?;
        let leaf = self.replacing.waiting.name_of(target)?.unwrap_or_else(|| leaf.to_vec());
        let found = stat_entry(&parent, &leaf).map_err(|errno| link_error(errno, name))?;
        if is_regular(&found) != (self.kind == LinkKind::File) {
            return Err(link_error(Errno::EINVAL, name));
        }
        Ok((parent, leaf, found))
    }

    /// Replaces a file with a durable copy of itself.
    fn copy(&mut self, path: &[u8]) -> Result<(), EntryError> {
        let (parent, leaf, stat) = self.find_target(path, path)?;
        let mut space = NameBuffer::new();
        let temporary = self.replacing.names.inline(self.number, &mut space);
        remove(&parent, temporary);
        self.replacing.directories.volumes.mark(&parent);
        copy(Existing { directory: parent.as_fd(), leaf: &leaf, path }, &stat, &parent, temporary)
            .map_err(|errno| EntryError::system(errno, "copy it for further hard links", path))
            .and_then(|()| replace(&parent, temporary, &leaf).map_err(|error| error.of(&parent, path)))
            .inspect_err(|_| remove(&parent, temporary))
    }

    fn make(&mut self, name: &[u8], target: &[u8]) -> Result<Linking, EntryError> {
        let failed = |errno| link_error(errno, name);
        let (to, to_leaf, found) = self.find_target(name, target)?;
        let (at, leaf) = split(name);
        let at = self.replacing.directories.open(self.root, at, MkdirPolicy::Refuse)?;
        if stat_entry(&at, leaf).is_ok_and(|there| is_same(&there, &found)) {
            return Ok(Linking::Done);
        }
        let mut space = NameBuffer::new();
        let temporary = self.replacing.names.inline(self.number, &mut space);
        let link = || linkat(&*to, &to_leaf[..], &*at, temporary, AtFlags::empty());
        match link() {
            Err(Errno::EEXIST) => {
                remove(&at, temporary);
                link()
            }
            Err(Errno::EACCES) => crate::metadata::open_up(&*at).and_then(|()| link()),
            Err(Errno::EMLINK) => return Ok(Linking::AtLimit),
            other => other,
        }
        .map_err(failed)?;
        self.replacing.rename(&at, temporary, leaf, name).inspect_err(|_| remove(&at, temporary))?;
        self.replacing.directories.volumes.mark(&at);
        Ok(Linking::Done)
    }
}

/// The failure of a system call that creates the link `name`.
pub(crate) fn link_error(errno: Errno, name: &[u8]) -> EntryError {
    EntryError::system(errno, "create the hard link", name)
}

pub(super) const TOO_MANY_LINKS: &str =
    "cannot record the hard link: free some space in the receiver's state directory";
const TARGET_CHANGED: &str = "the target of this hard link is missing or has changed; send it again";

fn stat_entry(directory: &Directory, leaf: &[u8]) -> Result<FileStat, Errno> {
    fstatat(directory, leaf, AtFlags::AT_SYMLINK_NOFOLLOW)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Receiver;
    use dwcp_abi::wire::TreeOptions;

    #[test]
    fn links_beyond_the_memory_limit_are_created() {
        let space = tempfile::tempdir().unwrap();
        let to = space.path().join("to");
        std::fs::create_dir(&to).unwrap();
        std::fs::write(to.join("first"), "x").unwrap();
        let mut receiver = Receiver::at(&to, TreeOptions::HARD_LINKS);
        receiver.writer.links = Links::new(30);
        let modified = nix::sys::stat::stat(&to.join("first")).unwrap().st_mtime;
        assert!(receiver.writer.links.push(LinkKind::File, b"second", b"first", modified));
        assert!(!receiver.writer.links.push(LinkKind::File, b"third", b"first", modified));
        receiver.writer.links.spill_to(space.path());
        assert!(receiver.writer.links.push(LinkKind::File, b"third", b"first", modified));
        // No file system can store this time.
        assert!(receiver.writer.links.push(LinkKind::File, b"fourth", b"first", i64::MAX));
        assert_eq!(
            receiver.writer.links.names_of(b"first", NAMES_MAX).collect::<Vec<_>>(),
            [&b"second"[..], b"third", b"fourth"]
        );
        assert_eq!(receiver.finish().unwrap().failures, []);
        assert_eq!(nix::sys::stat::stat(&to.join("first")).unwrap().st_nlink, 4);
    }
}
