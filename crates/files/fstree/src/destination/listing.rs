//! A summary of a directory as the receiver listed it for the comparison. If the directory has not changed since, and the
//! job has received exactly these names, deletion need not list it again. A wrong match can only keep an entry.
use std::os::fd::AsFd;
use std::sync::OnceLock;

use nix::errno::Errno;
use nix::sys::stat::{FileStat, fstat, makedev};
use rustix::fs::{AtFlags, StatxFlags, statx};

use crate::paths::temp_name::{is_inline, is_temporary};
use crate::spill::name_hash;

/// The summary of a complete listing.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Listing {
    /// A hash of the directory's inode number and times.
    pub(crate) version: u64,
    /// The sum of the hashes of its names, which does not depend on their order.
    pub(crate) names: u64,
    pub(crate) has_temporary: bool,
    /// One of the temporary files is a small file or a link.
    pub(crate) has_inline: bool,
}

impl Listing {
    /// `directory` is the status from before the listing.
    pub(crate) fn new(directory: &FileStat) -> Self {
        let &FileStat { st_ino, st_mtime, st_mtime_nsec, st_ctime, st_ctime_nsec, .. } = directory;
        let words = [st_ino as i64, st_mtime, st_mtime_nsec, st_ctime, st_ctime_nsec];
        Self {
            version: name_hash(words.map(i64::to_ne_bytes).as_flattened()),
            names: 0,
            has_temporary: false,
            has_inline: false,
        }
    }

    pub(crate) fn add(&mut self, name: &[u8]) {
        if !matches!(name, b"." | b"..") {
            self.names = self.names.wrapping_add(name_hash(name) & !TYPE_BITS);
            self.has_temporary |= is_temporary(name);
            self.has_inline |= is_temporary(name) && is_inline(name);
        }
    }
}

/// As fstat(2) for a directory, but the atime, the link count and the blocks are not valid. A listing invalidates the
/// cached atime on NFS and FUSE, so fstat would cost a request, and this does not.
pub(crate) fn directory_status(directory: impl AsFd) -> Result<FileStat, Errno> {
    // `FileStat` has private padding, so a new value must start as a copy.
    static TEMPLATE: OnceLock<FileStat> = OnceLock::new();
    let wanted = StatxFlags::BASIC_STATS - StatxFlags::ATIME - StatxFlags::NLINK - StatxFlags::BLOCKS;
    let found = statx(&directory, c"", AtFlags::EMPTY_PATH, wanted);
    let complete = found.ok().filter(|found| found.stx_mask & wanted.bits() == wanted.bits());
    let Some((found, mut stat)) = complete.zip(TEMPLATE.get().copied()) else {
        return fstat(directory).inspect(|stat| _ = TEMPLATE.get_or_init(|| *stat));
    };
    stat.st_dev = makedev(found.stx_dev_major.into(), found.stx_dev_minor.into());
    stat.st_ino = found.stx_ino;
    stat.st_mode = found.stx_mode.into();
    stat.st_uid = found.stx_uid;
    stat.st_gid = found.stx_gid;
    stat.st_size = found.stx_size as i64;
    stat.st_mtime = found.stx_mtime.tv_sec;
    stat.st_mtime_nsec = found.stx_mtime.tv_nsec.into();
    stat.st_ctime = found.stx_ctime.tv_sec;
    stat.st_ctime_nsec = found.stx_ctime.tv_nsec.into();
    Ok(stat)
}

/// The bits of a name's hash that the set of received names uses for the type.
pub(crate) const TYPE_BITS: u64 = 3;
