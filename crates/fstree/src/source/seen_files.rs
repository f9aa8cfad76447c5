//! Hard links at the sender. It tracks files with several names, and sends each later name as a link to the first.
use crate::paths::regular::number;
use crate::spill::Spill;
use nix::sys::stat::FileStat;
use std::collections::HashMap;

/// Source files with several names.
#[derive(Debug)]
pub(crate) struct SeenFiles {
    /// By device and inode: the offset of the first name in `names`, and the number of names not yet seen.
    known: HashMap<(u64, u64), (u64, nix::libc::nlink_t)>,
    files_max: usize,
    memory_max: usize,
    pub(crate) names: Spill,
    /// The number of records in `names` that are no longer needed.
    obsolete: usize,
}

/// The identity and mtime of a multiply linked file at the time it was offered.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Linked {
    file: (u64, u64),
    mtime_s: i64,
}

impl Linked {
    pub(crate) const fn of(stat: &FileStat) -> Self {
        Self { file: number(stat), mtime_s: stat.st_mtime }
    }

    /// Whether the same file now has a different mtime. False for another file that has taken the name, because no
    /// links to that one were sent.
    pub(crate) fn is_renewed(self, stat: &FileStat) -> bool {
        self.file == number(stat) && self.mtime_s != stat.st_mtime
    }
}

impl SeenFiles {
    /// Tracks at most `files_max` files and keeps `memory_max` bytes of names in memory. Beyond the limits, names are
    /// sent as separate files.
    pub(crate) fn new(files_max: usize, memory_max: usize) -> Self {
        let (known, names) = (HashMap::new(), Spill::new(memory_max));
        Self { known, files_max, memory_max, names, obsolete: 0 }
    }

    /// If this file was sent before: its mtime at that point, in seconds, and its first name.
    pub(crate) fn first_name(&self, stat: &FileStat) -> Option<(i64, Vec<u8>)> {
        let (start, _) = *self.known.get(&number(stat))?;
        let mut record = Vec::new();
        self.names.read(start, &mut record).ok()?;
        let (modified, name) = record.split_first_chunk()?;
        Some((i64::from_le_bytes(*modified), name.to_vec()))
    }

    /// Records that another name of a file was sent. The file is forgotten after its last name.
    pub(crate) fn pass(&mut self, stat: &FileStat) {
        let Some((_, left)) = self.known.get_mut(&number(stat)) else { return };
        *left -= 1;
        if *left == 0 {
            self.known.remove(&number(stat));
            self.obsolete += 1;
            self.compact();
        }
    }

    /// Compacts the names once most are obsolete and half of the memory is used. It cannot wait until all names are
    /// obsolete, because a file that also has a name outside the sources is tracked until the scan ends.
    fn compact(&mut self) {
        if self.known.is_empty() {
            self.obsolete = 0;
            return self.names.clear();
        }
        if self.obsolete <= self.known.len() || self.names.length() <= self.memory_max as u64 / 2 {
            return;
        }
        let (mut names, mut record) = (self.names.another(), Vec::new());
        self.known.retain(|_, (start, _)| {
            let read = self.names.read(*start, &mut record);
            let moved = read.ok().and_then(|_| names.push(&[&record[..]]));
            *start = moved.unwrap_or_default();
            moved.is_some()
        });
        (self.names, self.obsolete) = (names, 0);
    }

    /// Remembers a file that was just sent.
    pub(crate) fn insert(&mut self, stat: &FileStat, path: &[u8]) {
        if stat.st_nlink > 1
            && self.known.len() < self.files_max
            && let Some(start) = self.names.push(&[&stat.st_mtime.to_le_bytes()[..], path])
        {
            let previous = self.known.insert(number(stat), (start, stat.st_nlink - 1));
            self.obsolete += usize::from(previous.is_some());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stat(inode: u64, links: nix::libc::nlink_t) -> FileStat {
        let mut stat = nix::sys::stat::stat(".").unwrap();
        (stat.st_ino, stat.st_nlink, stat.st_mtime) = (inode, links, 7);
        stat
    }

    #[test]
    fn file_is_tracked_until_its_last_name_within_the_limit() {
        let mut seen = SeenFiles::new(3, 100);
        for inode in 1..=5 {
            seen.insert(&stat(inode, 3), b"a");
        }
        seen.insert(&stat(6, 1), b"b");
        assert_eq!(seen.known.len(), 3);
        // The file is modified meanwhile; links still refer to the version that was sent.
        let mut written = stat(1, 3);
        written.st_mtime = 8;
        for _ in 0..2 {
            assert_eq!(seen.first_name(&written), Some((7, b"a".to_vec())));
            seen.pass(&written);
        }
        assert_eq!(seen.first_name(&stat(1, 3)), None);
        assert_eq!(seen.first_name(&stat(4, 3)), None);
        assert_eq!(seen.known.len(), 2);
        for inode in [2, 2, 3, 3] {
            assert!(seen.names.length() > 0 && seen.first_name(&stat(inode, 3)).is_some());
            seen.pass(&stat(inode, 3));
        }
        assert_eq!(seen.names.length(), 0, "the names are released");
    }

    #[test]
    fn file_with_an_outside_name_does_not_block_compaction() {
        let mut seen = SeenFiles::new(3, 1000);
        seen.insert(&stat(1, 2), b"first");
        for inode in 2..1000 {
            let name = format!("name {inode}").into_bytes();
            seen.insert(&stat(inode, 2), &name);
            assert_eq!(seen.first_name(&stat(inode, 2)), Some((7, name)));
            seen.pass(&stat(inode, 2));
        }
        assert_eq!(seen.first_name(&stat(1, 2)), Some((7, b"first".to_vec())));
    }
}
