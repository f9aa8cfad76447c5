//! Hard links at the sender. It tracks files with several names, and sends each later name as a link to the first.
use crate::paths::regular::number;
use crate::spill::{Key, Spill, SpillMap};
use nix::sys::stat::FileStat;
use std::path::Path;

/// Source files with several names.
#[derive(Debug)]
pub(crate) struct SeenFiles {
    /// By device and inode: the offset of the first name in `names`, and the number of names not yet seen.
    known: SpillMap<2>,
    names: Spill,
    /// A file could not be stored or read back, so its names may be sent as separate files.
    pub(super) has_lost_files: bool,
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
    /// Holds at most `files_max` files and `memory_max` bytes of names in memory.
    pub(crate) fn new(files_max: usize, memory_max: usize) -> Self {
        Self { known: SpillMap::new(files_max), names: Spill::new(memory_max), has_lost_files: false }
    }

    pub(crate) fn spill_to(&mut self, state: &Path) {
        self.known.spill_to(state);
        self.names.spill_to(state);
    }

    /// If this file was sent before: its mtime at that point, in seconds, and its first name.
    pub(crate) fn first_name(&mut self, stat: &FileStat) -> Option<(i64, Vec<u8>)> {
        let [start, _] = self.find(stat)?;
        let mut record = Vec::new();
        self.names.read(start, &mut record).inspect_err(|_| self.has_lost_files = true).ok()?;
        let (modified, name) = record.split_first_chunk()?;
        Some((i64::from_le_bytes(*modified), name.to_vec()))
    }

    /// Records that another name of a file was sent. The file is forgotten after its last name.
    pub(crate) fn pass(&mut self, stat: &FileStat) {
        let Some([start, left]) = self.find(stat) else { return };
        let value = [start, left - 1];
        let is_stored =
            if left == 1 { self.known.remove(key(stat), value) } else { self.known.insert(key(stat), value) };
        self.note_update(is_stored);
    }

    /// Remembers a file that was just sent.
    pub(crate) fn insert(&mut self, stat: &FileStat, path: &[u8]) {
        if stat.st_nlink > 1 {
            let left = u128::from(stat.st_nlink - 1) as u64;
            let start = self.names.push(&[&stat.st_mtime.to_le_bytes()[..], path]);
            let is_stored = start.is_some_and(|start| self.known.insert(key(stat), [start, left]));
            self.note_update(is_stored);
        }
    }

    fn note_update(&mut self, is_stored: bool) {
        if !is_stored {
            // An outdated value could link a new file that has reused an inode number to the wrong name.
            self.known.clear();
            self.has_lost_files = true;
        }
        if self.known.is_empty() {
            self.names.clear();
        }
    }

    /// The value of a file that has names left.
    fn find(&mut self, stat: &FileStat) -> Option<[u64; 2]> {
        let found = self.known.get(key(stat)).inspect_err(|_| self.has_lost_files = true);
        found.ok()?.filter(|[_, left]| *left > 0)
    }
}

/// The files of a directory mostly have adjacent inode numbers, so they share a block of the table.
fn key(stat: &FileStat) -> Key {
    Key { group: stat.st_dev, member: stat.st_ino }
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
    fn file_is_tracked_until_its_last_name_in_memory_and_on_disk() {
        let state = tempfile::tempdir().unwrap();
        for files in [3, 200] {
            let mut seen = SeenFiles::new(3, 100);
            seen.spill_to(state.path());
            (0..files).for_each(|inode| seen.insert(&stat(inode, 3), &inode.to_le_bytes()));
            seen.insert(&stat(files, 1), b"single");
            for inode in (0..files).chain(0..files) {
                // The file is modified meanwhile; links still refer to the version that was sent.
                let mut written = stat(inode, 3);
                written.st_mtime = 8;
                assert_eq!(seen.first_name(&written), Some((7, inode.to_le_bytes().to_vec())));
                seen.pass(&written);
            }
            assert!((0..=files).all(|inode| seen.first_name(&stat(inode, 3)).is_none()));
            assert!(!seen.has_lost_files);
        }
    }

    #[test]
    fn lack_of_space_is_noticed() {
        let mut seen = SeenFiles::new(3, 1000);
        (0..4).for_each(|inode| seen.insert(&stat(inode, 2), b"name"));
        assert!(seen.has_lost_files);
    }
}
