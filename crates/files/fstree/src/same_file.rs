//! `--remove-source-files`: proves that a source is not the very file that the receiver has under the entry's name.
//!
//! A FUSE, network or overlay mount can show the files of another file system, with other inode numbers. If the
//! receiver finds no file, or one with another size or mtime, the two are different. For any other file it reports
//! [`Evidence`], and the sender [judges](Verdicts::judge) that. Such views pass the ctime through, and no copy can be
//! given the ctime of its original.
use std::collections::{BTreeSet, HashMap};
use std::hash::{BuildHasher as _, RandomState};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::{Mutex, PoisonError};

use dwcp_abi::wire::FileIdentity;
use nix::errno::Errno;
use nix::fcntl::{OFlag, openat};
use nix::sys::stat::{Mode, UtimensatFlags, fstat, major, utimensat};
use nix::sys::statfs::{BTRFS_SUPER_MAGIC, FUSE_SUPER_MAGIC, FsType, TMPFS_MAGIC, fstatfs};
use nix::sys::time::TimeSpec;
use nix::unistd::{UnlinkatFlags, close, unlinkat};

use crate::paths::temp_name::{NameBuffer, TemporaryNames};
use crate::storage::caches::fresh_stat;
use crate::storage::extents::ZFS_SUPER_MAGIC;

/// How far the identity of the files on a file system can be trusted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Backing {
    /// The kernel stores the files itself, so inode numbers identify them.
    Native,
    /// A FUSE daemon stores the files on this block device. It may give one file several inode numbers.
    FuseDevice(u64),
    /// The files may belong to another file system, whose ctime they have.
    View,
    /// The same, but the ctime is invented, as by sshfs and rclone.
    OpaqueView,
}

/// The backing of each device that has been asked about.
#[derive(Debug, Default)]
pub(crate) struct Backings(HashMap<u64, Backing>);

impl Backings {
    /// The backing of a directory. If that cannot be found out, the result is the one that proves nothing.
    pub(crate) fn of(&mut self, directory: impl AsFd) -> Backing {
        let Ok(stat) = fstat(&directory) else { return Backing::OpaqueView };
        if let Some(known) = self.0.get(&stat.st_dev) {
            return *known;
        }
        // A failed probe is not cached, because it may work in another directory.
        let Ok(backing) = probe(directory.as_fd(), stat.st_dev) else { return Backing::OpaqueView };
        self.0.insert(stat.st_dev, backing);
        backing
    }
}

fn probe(directory: BorrowedFd<'_>, device: u64) -> Result<Backing, Errno> {
    let kind = fstatfs(directory)?.filesystem_type();
    let has_block_device = major(device) != 0;
    Ok(if has_block_device && kind == FUSE_SUPER_MAGIC {
        Backing::FuseDevice(device)
    } else if has_block_device || NATIVE_WITHOUT_DEVICE.contains(&kind) {
        Backing::Native
    } else if has_real_ctime(directory)? {
        Backing::View
    } else {
        Backing::OpaqueView
    })
}

/// Gives a temporary file an old mtime. A real ctime is then later than that.
fn has_real_ctime(directory: BorrowedFd<'_>) -> Result<bool, Errno> {
    let mut space = NameBuffer::new();
    let name = TemporaryNames::new(RandomState::new().hash_one(()).to_be_bytes()).inline(0, &mut space);
    let flags = OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_CLOEXEC;
    let file = openat(directory, name, flags, Mode::S_IRUSR | Mode::S_IWUSR)?;
    let old = TimeSpec::new(1_000_000_000, 0);
    let is_set =
        close(file).and_then(|()| utimensat(directory, name, &old, &old, UtimensatFlags::NoFollowSymlink));
    let stat = fresh_stat(directory, name);
    unlinkat(directory, name, UnlinkatFlags::NoRemoveDir)?;
    stat.map(|stat| is_set.is_ok() && stat.st_ctime > stat.st_mtime + 1)
}

/// What the receiver reports about a file that looks like the entry's source.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Evidence {
    /// The file is not in a view. The value is its ctime.
    Stored = 0,
    /// The file is on a [`Backing::FuseDevice`]. The value is the device number.
    OnDevice = 1,
    /// The file is in a [`Backing::View`]. The value is its ctime.
    Viewed = 2,
    /// The file is in a [`Backing::OpaqueView`], and the receiver replaces it with a new file.
    Replaced = 3,
}

impl Evidence {
    /// Encodes the evidence as the identity of a file that does not exist.
    pub(crate) fn encode(self, path: &[u8], value: i64) -> FileIdentity {
        FileIdentity { inode: self.key(path), ctime_ns: value }
    }

    fn key(self, path: &[u8]) -> u64 {
        let mut key = [0; 8];
        blake3::Hasher::new().update(&[self as u8]).update(path).finalize_xof().fill(&mut key);
        u64::from_le_bytes(key)
    }
}

/// The sender's conclusion about one source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    Different,
    /// The files differ if the source still has its ctime. A new ctime may be the receiver's work.
    DifferentIfUntouched,
    Same,
    Unknown,
}

/// The identities and the evidence in a report.
#[derive(Debug, Default)]
pub(crate) struct Verdicts {
    found: BTreeSet<(u64, i64)>,
    backings: Mutex<Backings>,
}

impl Verdicts {
    pub(crate) fn insert(&mut self, found: FileIdentity) {
        self.found.insert((found.inode, found.ctime_ns));
    }

    /// Judges the source in `directory` that was sent as `path`. `source` is its identity from before it was read.
    pub(crate) fn judge(&self, directory: impl AsFd, path: &[u8], source: FileIdentity) -> Verdict {
        if self.found.contains(&(source.inode, source.ctime_ns)) {
            return Verdict::Same;
        }
        let values = |evidence: Evidence| {
            let key = evidence.key(path);
            self.found.range((key, i64::MIN)..=(key, i64::MAX)).map(|(_, value)| *value)
        };
        let has = |evidence| values(evidence).next().is_some();
        let has_source_ctime = |evidence| values(evidence).any(|ctime| is_same_time(ctime, source.ctime_ns));
        let involves_view = has(Evidence::Viewed) || has(Evidence::Replaced);
        if !involves_view && !has(Evidence::Stored) {
            return Verdict::Different;
        }
        match self.backings.lock().unwrap_or_else(PoisonError::into_inner).of(directory) {
            _ if has_source_ctime(Evidence::Viewed) => Verdict::Same,
            // Two spellings of a directory's name can lead to one file there.
            Backing::FuseDevice(device) if values(Evidence::OnDevice).any(|other| other == device as i64) => {
                Verdict::Unknown
            }
            // If the receiver has replaced the source through a view, the source has another inode and ctime now.
            Backing::Native | Backing::FuseDevice(_) if involves_view => Verdict::DifferentIfUntouched,
            Backing::Native | Backing::FuseDevice(_) => Verdict::Different,
            Backing::View if has_source_ctime(Evidence::Stored) => Verdict::Same,
            Backing::View => Verdict::DifferentIfUntouched,
            Backing::OpaqueView => Verdict::Unknown,
        }
    }
}

/// Whether two times in nanoseconds may be one time, which a view has rounded to 100 ns, 1 µs or whole seconds.
fn is_same_time(one: i64, other: i64) -> bool {
    let is_coarse = one % SECOND_NS == 0 || other % SECOND_NS == 0;
    one.abs_diff(other) < if is_coarse { SECOND_NS.unsigned_abs() } else { 1_000 }
}

const SECOND_NS: i64 = 1_000_000_000;
/// These file systems have anonymous device numbers, as views do.
const NATIVE_WITHOUT_DEVICE: [FsType; 3] = [TMPFS_MAGIC, BTRFS_SUPER_MAGIC, ZFS_SUPER_MAGIC];
