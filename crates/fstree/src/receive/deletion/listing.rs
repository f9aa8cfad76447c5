//! A summary of a directory as the receiver listed it for the comparison. If the directory has not changed since, and the
//! job has received exactly these names, deletion need not list it again. A wrong match can only keep an entry.
use nix::sys::stat::FileStat;

use crate::paths::temp_name::is_temporary;
use crate::spill::name_hash;

/// The summary of a complete listing.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Listing {
    /// A hash of the directory's inode number and times.
    pub(super) version: u64,
    /// The sum of the hashes of its names, which does not depend on their order.
    pub(super) names: u64,
    pub(super) has_temporary: bool,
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
        }
    }

    pub(crate) fn add(&mut self, name: &[u8]) {
        if !matches!(name, b"." | b"..") {
            self.names = self.names.wrapping_add(name_hash(name) & !TYPE_BITS);
            self.has_temporary |= is_temporary(name);
        }
    }
}

/// The bits of a name's hash that the set of received names uses for the type.
pub(super) const TYPE_BITS: u64 = 3;
