//! The quick check: whether the file that already has an entry's name matches the entry.
use std::fmt::Debug;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use dwcp_abi::wire::{
    ContentId, Entry, EntryExtension, EntryHeader, EntryKind, PATCHED_BYTES_MAX, extension_records,
};
use dwcp_compression::id_of_digest;
use dwcp_sys::xattr;
use nix::errno::Errno;
use nix::fcntl::AtFlags;
use nix::sys::stat::{FchmodatFlags, FileStat, fchmodat, fstat, fstatat};

use super::racy_copy::is_racy;
use crate::destination::dir_cache::Directory;
use crate::metadata;
use crate::metadata::Policy;
use crate::metadata::refused::UnappliedMetadata;
use crate::metadata::xattr::Attributes;
use crate::paths::regular::{is_regular, is_unchanged, number, open_leaf, open_regular};
use crate::paths::temp_name::Escaped;
use crate::policies::Policies;
use crate::receive::tree::Existing;
use crate::receive::write::special;
use crate::source::source_file;
use crate::source::source_file::read_from_start;
use crate::storage::caches::drop_aliased_pages;
use crate::storage::digest::DigestKind;
use crate::storage::extents::sparse_record;

/// What another thread has found under an entry's name, shortly before the entry is processed.
#[derive(Debug)]
pub(crate) struct Examined {
    /// The serial number of the directory. If the path leads to another one by now, the findings are void.
    pub(crate) parent: u64,
    pub(crate) status: Result<FileStat, Errno>,
    pub(crate) known: Known,
    /// The loaded file, if a delta is likely to need it.
    pub(crate) old_version: Option<Box<SmallFile>>,
}

/// Results of comparing an entry with the existing one, which need not be repeated.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Known {
    /// Whether the content, the target of a link or the kind of node is equal, if that was compared.
    pub(crate) content: Option<bool>,
    /// The extended attributes are known to be equal.
    pub(crate) attributes: bool,
}

impl Known {
    pub(crate) const EQUAL: Self = Self { content: Some(true), attributes: true };
}

/// The status of `leaf`, without a call if it was examined.
pub(crate) fn status(
    examined: Option<&Examined>,
    parent: &Directory,
    leaf: &[u8],
) -> Result<FileStat, Errno> {
    examined.map_or_else(|| fstatat(parent, leaf, AtFlags::AT_SYMLINK_NOFOLLOW), |examined| examined.status)
}

/// Whether a file got its name so recently that a power loss could still undo the rename.
pub(crate) fn is_recent(stat: &FileStat) -> bool {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |now| now.as_secs() as i64);
    // A ctime in the future counts as young, because the clock may have been set back.
    now - stat.st_ctime < COMMITTED_AFTER_S
}

/// Finds a regular file that matches the entry by size and mtime or by content, as the options demand. The caller must
/// claim it with [`super::shared_inodes::SharedInodes::claim`] before it keeps the file.
pub(crate) fn find_unchanged(
    plan: &Policies,
    parent: &Directory,
    leaf: &[u8],
    entry: &Entry<'_>,
) -> Option<Same> {
    find_examined(plan, None, parent, leaf, entry)
}

/// As [`find_unchanged`], but uses what is known about the name.
pub(crate) fn find_examined(
    plan: &Policies,
    examined: Option<&Examined>,
    parent: &Directory,
    leaf: &[u8],
    entry: &Entry<'_>,
) -> Option<Same> {
    let may_keep = if plan.quick_check.is_by_caller() {
        entry.header.kind == EntryKind::Offered
    } else {
        plan.quick_check.may_keep_files()
    };
    // The size and the mtime of a device say nothing about its content.
    let is_device = entry.header.kind == EntryKind::Object && special::node(entry.extra).is_some();
    if !may_keep || is_device && !plan.quick_check.reads_content() {
        return None;
    }
    let stat = status(examined, parent, leaf).ok().filter(is_regular)?;
    let known = examined.map(|examined| examined.known).unwrap_or_default();
    // A rename sets the ctime, and no process can set it back. `--checksum` trusts no timestamp, even in a retry.
    let placed = !plan.quick_check.reads_content()
        && plan.quick_check.placed_since.is_some_and(|since| (stat.st_ctime, stat.st_ctime_nsec) >= since);
    if (plan.quick_check.uses_status() || plan.quick_check.is_by_caller() || placed)
        && is_unchanged(&stat, &parent.as_stored(&entry.header, &stat))
        && !is_rewritten(plan, parent, leaf, &stat, entry)
    {
        return Some(Same { stat, known, is_by_time: true });
    }
    let is_size_enough = plan.quick_check.ignores_times();
    if !plan.quick_check.reads_content() && !is_size_enough {
        return None;
    }
    if u64::try_from(stat.st_size) != Ok(entry.header.size) {
        return None;
    }
    let is_equal = is_size_enough || known.content.unwrap_or_else(|| has_content(parent, leaf, entry));
    is_equal.then_some(Same { stat, known, is_by_time: false })
}

/// Whether a file that has an entry's content but another mtime stays, and only gets the entry's metadata. That must have
/// the same result as replacing it, so the job needs no backup and no particular order, and sets the mtime.
pub(crate) fn keeps_touched(plan: &Policies) -> bool {
    plan.quick_check.uses_status()
        && plan.reuse.patches
        && plan.naming.is_plain()
        && !plan.naming.in_order
        && !plan.update.is_only_copy
        && !plan.is_dry_run()
        && !plan.metadata.rules.omits_times
}

/// Finds a file for which [`keeps_touched`] holds. Other names of a file may be in a snapshot, so it must have none.
pub(crate) fn find_touched(plan: &Policies, examined: &Examined) -> Option<Same> {
    let Examined { status: Ok(stat), known, .. } = *examined else { return None };
    let is_touched = is_regular(&stat) && stat.st_nlink == 1 && known.content == Some(true);
    (is_touched && keeps_touched(plan)).then_some(Same { stat, known, is_by_time: false })
}

/// The entry's header, with the mtime of an existing file of its size if the two times count as equal.
/// [`find_examined`] then accepts that file, and the file keeps its time.
pub(crate) fn with_equal_time(plan: &Policies, existing: &Existing, entry: &Entry<'_>) -> EntryHeader {
    let (header, stat) = (entry.header, &existing.stat);
    let (sent, stored) = ((header.mtime_s, header.mtime_ns.into()), (stat.st_mtime, stat.st_mtime_nsec));
    // rsync compares only the seconds. That is safe for an entry that has brought its content, which is compared below.
    let is_same_second =
        header.kind == EntryKind::InlineFile && plan.quick_check.window_s.is_some() && sent.0 == stored.0;
    let is_equal = header.kind != EntryKind::Patched
        && u64::try_from(stat.st_size) == Ok(header.size)
        && (is_same_second || plan.quick_check.is_same_time(sent, stored));
    // With a window, the user has declared the two times equal.
    let has_window = plan.quick_check.window_s > Some(0);
    if !is_equal || !has_window && is_rewritten(plan, &existing.parent, existing.leaf(), stat, entry) {
        return header;
    }
    EntryHeader { mtime_s: stat.st_mtime, mtime_ns: stat.st_mtime_nsec as u32, ..header }
}

/// Whether a file may be outdated although its time matches approximately. A truncated time fits every write within its
/// unit, so the content is compared if the entry has brought it. Otherwise the age of the copy decides.
fn is_rewritten(
    plan: &Policies,
    parent: &Directory,
    leaf: &[u8],
    stat: &FileStat,
    entry: &Entry<'_>,
) -> bool {
    if is_unchanged(stat, &entry.header) || plan.hides_destination || plan.quick_check.ignores_times() {
        return false;
    }
    if entry.header.kind == EntryKind::InlineFile {
        return !has_content(parent, leaf, entry);
    }
    // A move compares the content anyway. A file that is written in place keeps its birth time, so it would be sent in
    // every run.
    if !plan.quick_check.uses_status() || plan.update.is_only_copy || plan.update.overwrites() {
        return false;
    }
    is_racy(parent, leaf, stat, entry)
}

/// An existing file that matches an entry.
#[derive(Debug)]
pub(crate) struct Same {
    pub(crate) stat: FileStat,
    pub(crate) known: Known,
    /// Its mtime is the entry's.
    pub(crate) is_by_time: bool,
}

impl Same {
    /// Whether the file has other names, which may be in a snapshot, and [`Same::finish`] would change their metadata
    /// too. `--inplace` asks for that.
    pub(crate) fn would_alter_other_names(
        &self,
        plan: &Policies,
        policy: Policy,
        attributes: &Attributes,
        parent: &Directory,
        leaf: &[u8],
        entry: &Entry<'_>,
    ) -> bool {
        if self.stat.st_nlink <= 1 || plan.update.overwrites() {
            return false;
        }
        let header = parent.as_stored(&entry.header, &self.stat);
        policy.for_kept(&self.stat).would_change(&header, &self.stat)
            || attributes.any()
                && !self.known.attributes
                && open_leaf(parent, leaf).is_ok_and(|file| attributes.differ(file, entry.extra))
    }

    /// Gives the file the entry's metadata, and returns what the file system refused to set. None if the file must be
    /// written again to get its metadata.
    pub(crate) fn finish(
        &self,
        policy: Policy,
        attributes: &Attributes,
        parent: &Directory,
        leaf: &[u8],
        entry: &Entry<'_>,
    ) -> Option<UnappliedMetadata> {
        let policy = policy.for_kept(&self.stat);
        let header = parent.as_stored(&entry.header, &self.stat);
        let has_metadata = !policy.would_change(&header, &self.stat);
        // Usually everything matches, and the file need not be opened.
        if has_metadata && (self.known.attributes || !attributes.any()) {
            return Some(UnappliedMetadata::default());
        }
        let finish = |file: &OwnedFd| {
            // Even a chown to the same owner would remove the file's capabilities.
            if has_metadata && !attributes.differ(file, entry.extra) {
                return Some(UnappliedMetadata::default());
            }
            attributes.apply(file, entry.extra, entry.name);
            let unset = policy.finish_private(file, &header).ok();
            attributes.restore_capability(file, entry.extra);
            // If the mode or time of another user's file cannot be set, write a new copy, which can get them. For a
            // file of this user, a new copy would not help.
            unset.filter(|unset| !(unset.mode || unset.time) || parent.is_own(&self.stat))
        };
        // Owners and attributes can differ although the mtime is the same.
        if !self.is_by_time || policy.owns() || attributes.any() {
            let file = open_leaf(parent, leaf).ok()?;
            // A file that has changed since the comparison must not get the entry's mtime.
            let version = |stat: &FileStat| (number(stat), stat.st_size, stat.st_mtime, stat.st_mtime_nsec);
            fstat(&file).ok().filter(|now| version(now) == version(&self.stat))?;
            return finish(&file);
        }

        let now = self.stat.st_mode & 0o7777;
        let wanted = limited_mode(parent, leaf, now, policy.wanted(&entry.header));
        if now != wanted
            && let Err(errno) = fchmodat(parent, leaf, metadata::mode(wanted), FchmodatFlags::NoFollowSymlink)
        {
            // Usually the file belongs to another user. A new copy would change its owner.
            tracing::debug!(path = %Escaped(entry.name), %errno, "a file keeps its mode");
            return Some(UnappliedMetadata { is_refused: true, mode: true, ..UnappliedMetadata::default() });
        }
        Some(UnappliedMetadata::default())
    }
}

/// Whether [`Same::finish`] would change the metadata of a regular file.
pub(crate) fn needs_metadata(
    plan: &Policies,
    policy: Policy,
    attributes: &Attributes,
    existing: &Existing,
    entry: &Entry<'_>,
) -> bool {
    let (parent, leaf) = (&*existing.parent, existing.leaf());
    let policy = policy.for_kept(&existing.stat);
    let mut mode = policy.wanted(&entry.header);
    if !plan.quick_check.reads_content() && !policy.owns() && !attributes.any() {
        mode = limited_mode(parent, leaf, existing.stat.st_mode & 0o7777, mode);
    }
    let header = parent.as_stored(&EntryHeader { mode, ..entry.header }, &existing.stat);
    policy.would_change(&header, &existing.stat)
        || attributes.any()
            && !existing.known.attributes
            && open_leaf(parent, leaf).is_ok_and(|file| attributes.differ(file, entry.extra))
}

/// The mode for an existing file that is kept. If ACLs may apply, group and others gain no permissions, because an ACL
/// may be the reason why they lack them. As an exception, those who may read the file may gain execute permission.
fn limited_mode(parent: impl AsFd, leaf: &[u8], now: u32, wanted: u32) -> u32 {
    let readers = now & 0o044;
    if now != wanted && may_have_acl(parent, leaf) { wanted & (now | 0o700 | (readers >> 2)) } else { wanted }
}

/// Whether an ACL may control access to a file: its own ACL, or its directory's default ACL.
fn may_have_acl(parent: impl AsFd, leaf: &[u8]) -> bool {
    let has = |name: &[u8], list| {
        // The buffer is too small for any ACL, so an existing ACL also causes an error.
        let found = open_leaf(&parent, name).and_then(|file| xattr::value(file, list, &mut [0]).map(drop));
        !matches!(found, Err(Errno::ENODATA | Errno::EOPNOTSUPP))
    };
    has(leaf, c"system.posix_acl_access")
        || has(b".", c"system.posix_acl_default")
        || has(leaf, c"system.nfs4_acl")
}

/// An existing file that can serve as the basis of a delta.
#[derive(Debug, Clone)]
pub(crate) struct SmallFile {
    content: Arc<Content>,
    pub(crate) size: usize,
    changed: (i64, i64),
}

#[derive(Debug)]
enum Content {
    Open(OwnedFd),
    Loaded(Vec<u8>),
}

impl SmallFile {
    /// As [`SmallFile::open`], but uses what is known about the name.
    pub(crate) fn examined(examined: Option<&Examined>, parent: &Directory, leaf: &[u8]) -> Option<Self> {
        match examined {
            Some(Examined { status: Err(_), .. }) => None,
            Some(Examined { old_version: Some(loaded), .. }) => Some(Self::clone(loaded)),
            Some(_) | None => Self::open(parent, leaf),
        }
    }

    /// Reads the file into memory and closes it.
    pub(crate) fn load(self) -> Option<Self> {
        Some(Self { content: Arc::new(Content::Loaded(self.read()?)), ..self })
    }

    /// Opens `leaf` if it is a regular file and small enough.
    pub(crate) fn open(parent: impl AsFd, leaf: &[u8]) -> Option<Self> {
        let (file, stat) = open_regular(parent, leaf)?;
        drop_aliased_pages(&file);
        Self::of(file, &stat)
    }

    /// Wraps a regular file if it is small enough.
    pub(crate) fn of(file: OwnedFd, stat: &FileStat) -> Option<Self> {
        let (size, changed) = (usize::try_from(stat.st_size).ok()?, (stat.st_ctime, stat.st_ctime_nsec));
        (size <= PATCHED_BYTES_MAX).then(|| Self { content: Arc::new(Content::Open(file)), size, changed })
    }

    /// Whether its ctime is at or after `time`, in seconds and nanoseconds since 1970. A rename also sets the ctime.
    pub(crate) fn has_changed_since(&self, time: (i64, i64)) -> bool {
        self.changed >= time
    }

    /// Reads the whole file. Returns `None` if it has shrunk since it was opened.
    pub(crate) fn read(&self) -> Option<Vec<u8>> {
        let file = match &*self.content {
            Content::Open(file) => file,
            Content::Loaded(bytes) => return Some(bytes.clone()),
        };
        let mut bytes = vec![0; self.size];
        let length = read_from_start(file, &mut bytes, self.size).ok()?;
        (length == self.size).then_some(bytes)
    }
}

/// Whether the content of `leaf` matches the entry.
pub(super) fn has_content(parent: impl AsFd, leaf: &[u8], entry: &Entry<'_>) -> bool {
    // A new access time would make a run without changes write to the disk.
    let Ok(file) = source_file::open(parent, leaf) else { return false };
    drop_aliased_pages(&file);
    fstat(&file).is_ok_and(|stat| is_regular(&stat) && u64::try_from(stat.st_size) == Ok(entry.header.size))
        && starts_with_content(&file, entry)
}

/// Whether a file or block device starts with the entry's content.
pub(crate) fn starts_with_content(file: &OwnedFd, entry: &Entry<'_>) -> bool {
    let sparse = sparse_record(entry.extra).and_then(|value| value.try_into().ok());
    let is_equal = match (entry.header.kind, digest(entry).or(sparse)) {
        (EntryKind::InlineFile, _) => holds(file, entry.content),
        (_, Some(wanted)) => DigestKind::Blake3
            .of_object(sparse == Some(wanted))
            .of_file(file, entry.header.size)
            .map(|found| found == Some(wanted)),
        (_, None) => content_id(entry).map_or(Ok(false), |wanted| {
            let found = DigestKind::Blake3.of_file(file, entry.header.size)?;
            Ok(found.is_some_and(|found| id_of_digest(&found) == wanted))
        }),
    };
    is_equal.unwrap_or(false)
}

/// The content ID in an entry's records, if there is one.
pub(crate) fn content_id(entry: &Entry<'_>) -> Option<ContentId> {
    extension_records(entry.extra).find_map(|record| match record {
        Ok(EntryExtension::Content(content)) => Some(content),
        _ => None,
    })
}

/// The content digest in an entry's records, if there is one.
pub(crate) fn digest(entry: &Entry<'_>) -> Option<[u8; 32]> {
    extension_records(entry.extra).map_while(Result::ok).find_map(|extra| match extra {
        EntryExtension::Digest(digest) => Some(digest.digest),
        EntryExtension::Attribute(_)
        | EntryExtension::User(_)
        | EntryExtension::Group(_)
        | EntryExtension::Node(_)
        | EntryExtension::Similar(_)
        | EntryExtension::Allocated(_)
        | EntryExtension::Sparse(_)
        | EntryExtension::FirstName(_)
        | EntryExtension::CopyOf(_)
        | EntryExtension::Content(_)
        | EntryExtension::ExitStatus(_)
        | EntryExtension::AccessTime(_)
        | EntryExtension::Part(_) => None,
    })
}

/// Whether a file of the same length as `content` has that content.
fn holds(file: &OwnedFd, content: &[u8]) -> Result<bool, Errno> {
    let mut found = vec![0; content.len()];
    Ok(read_from_start(file, &mut found, content.len())? == content.len() && found == content)
}

/// The minimum size of a file and its old version for a delta. In smaller files one block is a large share, and the
/// checksums of a few bytes would reveal them.
pub(crate) const PATCHED_BYTES_MIN: usize = 2048;
/// The longest time after which a file system has committed a rename. ext4 takes 5 s (`commit` in ext4(5), which some
/// systems raise to minutes); XFS and btrfs take 30 s.
const COMMITTED_AFTER_S: i64 = 600;
