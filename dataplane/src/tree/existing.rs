//! What stands under a name already, and whether it is what an entry says.
use super::attributes::Attributes;
use super::digest::Proof;
use super::directories::Directory;
use super::found::read_from_start;
use super::metadata::{self, Policy};
use super::name::Shown;
use super::options::Options;
use dwcp_abi::wire::{Entry, EntryKind, Extra, PATCHED_BYTES_MAX, extras};
use dwcp_sys::attributes;
use nix::errno::Errno;
use nix::fcntl::{AtFlags, OFlag, openat};
use nix::sys::stat::{FchmodatFlags, FileStat, Mode, SFlag, fchmodat, fstat, fstatat};
use std::os::fd::{AsFd, OwnedFd};
use std::time::{SystemTime, UNIX_EPOCH};

/// Whether a regular file is there that shall stay, because it is the entry's by size and time or by content.
pub(super) fn is_there(
    options: &Options,
    parent: &Directory,
    leaf: &[u8],
    entry: &Entry<'_>,
) -> Option<Same> {
    if !options.skip_unchanged && !options.checksum && options.placed_since.is_none() {
        return None;
    }
    let stat = fstatat(parent, leaf, AtFlags::AT_SYMLINK_NOFOLLOW).ok().filter(is_regular)?;
    // Nobody can set the time of change back, and a rename sets it.
    // Whoever wants contents compared trusts no time, at a later attempt either.
    let placed = !options.checksum
        && options.placed_since.is_some_and(|since| (stat.st_ctime, stat.st_ctime_nsec) >= since);
    if (options.skip_unchanged || placed)
        && metadata::is_unchanged(&stat, &parent.as_stored(&entry.header, &stat))
    {
        return Some(Same::SizeAndTime(stat));
    }
    let same_size = u64::try_from(stat.st_size) == Ok(entry.header.size);
    // Another name of it may be a file of its own at the source, with a time of its own.
    let is_shared = stat.st_nlink > 1 && stat.st_mtime != entry.header.mtime_s;
    let may_be_same = options.checksum && same_size && !is_shared;
    may_be_same.then(|| with_content(parent, leaf, entry)).flatten().map(Same::Content)
}

/// In what a file is the same.
pub(super) enum Same {
    /// In size and time; what else is known of it.
    SizeAndTime(FileStat),
    /// In content; the file is open.
    Content(OwnedFd),
}

impl Same {
    /// Whether it has got its name so lately that a loss of power may take that back.
    pub(super) fn is_young(&self) -> bool {
        let changed = match self {
            Self::SizeAndTime(stat) => Ok(stat.st_ctime),
            Self::Content(file) => fstat(file).map(|stat| stat.st_ctime),
        };
        let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |now| now.as_secs() as i64);
        // A clock that was set back says nothing.
        changed.map_or(true, |changed| !(COMMITTED_AFTER_S..).contains(&(now - changed)))
    }

    /// Brings what is taken over beside the content to what the entry says; false where that is not possible.
    pub(super) fn finish(
        &self,
        (policy, attributes): (Policy, &Attributes),
        (parent, leaf): (impl AsFd, &[u8]),
        entry: &Entry<'_>,
    ) -> bool {
        let finish = |file: &OwnedFd| {
            attributes.apply(file, entry.extra, entry.name);
            policy.finish_private(file, &entry.header).is_ok()
        };
        match self {
            Self::Content(file) => finish(file),
            // Owners and attributes change without the file's time.
            Self::SizeAndTime(_) if policy.owns() || attributes.any() => {
                open(parent, leaf).is_ok_and(|file| finish(&file))
            }
            Self::SizeAndTime(stat) => {
                let (now, mut wanted) = (stat.st_mode & 0o7777, policy.wanted(&entry.header));
                if now != wanted && may_have_lists(&parent, leaf) {
                    // They may be why others lack rights: they get none. Whoever may read it may also run it.
                    let readers = now & 0o044;
                    wanted &= now | 0o700 | (readers >> 2);
                }
                let mode = metadata::mode(wanted);
                if now != wanted
                    && let Err(errno) = fchmodat(parent, leaf, mode, FchmodatFlags::NoFollowSymlink)
                {
                    // Another user's, as a rule. A new copy would be this process's own.
                    tracing::debug!(path = %Shown(entry.name), %errno, "a file keeps its mode");
                }
                true
            }
        }
    }
}

/// Whether access lists may decide who uses a file: its own, or what its directory gave it.
fn may_have_lists(parent: impl AsFd, leaf: &[u8]) -> bool {
    let has = |name: &[u8], list| {
        // There is no room for a list: one that is there is an error, too.
        let found = open(&parent, name).and_then(|file| attributes::value(file, list, &mut [0]).map(drop));
        !matches!(found, Err(Errno::ENODATA | Errno::EOPNOTSUPP))
    };
    has(leaf, c"system.posix_acl_access")
        || has(b".", c"system.posix_acl_default")
        || has(leaf, c"system.nfs4_acl")
}

fn open(parent: impl AsFd, leaf: &[u8]) -> Result<OwnedFd, Errno> {
    let flags = OFlag::O_RDONLY | OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK | OFlag::O_CLOEXEC;
    openat(parent, leaf, flags, Mode::empty())
}

/// Opens the regular file of this name. Nothing else is opened: whoever uses a pipe or a device would notice.
pub(super) fn open_regular(parent: impl AsFd, leaf: &[u8]) -> Option<(OwnedFd, FileStat)> {
    fstatat(&parent, leaf, AtFlags::AT_SYMLINK_NOFOLLOW).ok().filter(is_regular)?;
    let file = open(parent, leaf).ok()?;
    let stat = fstat(&file).ok().filter(is_regular)?;
    Some((file, stat))
}

/// A file whose next version may come as a patch.
#[derive(Debug)]
pub(super) struct SmallFile {
    file: OwnedFd,
    pub(super) size: usize,
    /// When its content changed last, as its file system tells it, in seconds and nanoseconds since 1970.
    pub(super) modified: (i64, i64),
    changed: (i64, i64),
}

impl SmallFile {
    /// The regular file of this name, if it is not too large.
    pub(super) fn open(parent: impl AsFd, leaf: &[u8]) -> Option<Self> {
        let (file, stat) = open_regular(parent, leaf)?;
        let (size, changed) = (usize::try_from(stat.st_size).ok()?, (stat.st_ctime, stat.st_ctime_nsec));
        let modified = (stat.st_mtime, stat.st_mtime_nsec);
        (size <= PATCHED_BYTES_MAX).then_some(Self { file, size, modified, changed })
    }

    /// Whether it has changed since that time, in seconds and nanoseconds since 1970, or was put there.
    pub(super) fn has_changed_since(&self, time: (i64, i64)) -> bool {
        self.changed >= time
    }

    /// All of it, if nothing has made it shorter since it was opened.
    pub(super) fn read(&self) -> Option<Vec<u8>> {
        let mut bytes = vec![0; self.size];
        let length = read_from_start(&self.file, &mut bytes, self.size).ok()?;
        (length == self.size).then_some(bytes)
    }
}

/// The file of this name, if its content is the entry's.
fn with_content(parent: impl AsFd, leaf: &[u8], entry: &Entry<'_>) -> Option<OwnedFd> {
    let file = open(parent, leaf).ok()?;
    let stat = fstat(&file).ok().filter(is_regular)?;
    if u64::try_from(stat.st_size) != Ok(entry.header.size) {
        return None;
    }
    let is_equal = match (entry.header.kind, digest(entry)) {
        (EntryKind::InlineFile, _) => holds(&file, entry.content),
        (_, Some(wanted)) => {
            Proof::Blake3.of_file(&file, entry.header.size).map(|found| found == Some(wanted))
        }
        (_, None) => Ok(false),
    };
    is_equal.unwrap_or(false).then_some(file)
}

/// What the sender says is in a file, where it does.
pub(super) fn digest(entry: &Entry<'_>) -> Option<[u8; 32]> {
    extras(entry.extra).map_while(Result::ok).find_map(|extra| match extra {
        Extra::Digest(digest) => Some(digest.digest),
        Extra::Attribute(_)
        | Extra::User(_)
        | Extra::Group(_)
        | Extra::Node(_)
        | Extra::Like(_)
        | Extra::Allocated(_)
        | Extra::Part(_) => None,
    })
}

/// Whether a file of that length has just this content.
fn holds(file: &OwnedFd, content: &[u8]) -> Result<bool, Errno> {
    let mut found = vec![0; content.len()];
    Ok(read_from_start(file, &mut found, content.len())? == content.len() && found == content)
}

/// File systems write names to the disk after so many seconds at the latest: ext4 after 5 (`commit` in ext4(5), which some
/// raise to minutes), XFS and btrfs after 30.
const COMMITTED_AFTER_S: i64 = 600;

pub(super) fn is_regular(stat: &FileStat) -> bool {
    stat.st_mode & SFlag::S_IFMT.bits() == SFlag::S_IFREG.bits()
}
