//! Finds the data extents of a sparse source file, and keeps the destination file equally sparse.
use super::file_system::FileSystem;
use super::free_space::CHECKED_BYTES_MIN;
use dwcp_abi::wire::{CHUNK_BYTES, EntryExtension, extension_records};
use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, fallocate};
use nix::sys::stat::{FileStat, fstat};
use nix::sys::statfs::{FsType, TMPFS_MAGIC};
use nix::unistd::{Whence, lseek};
use std::os::fd::{AsFd, OwnedFd};
use std::time::{SystemTime, UNIX_EPOCH};

/// A range of a file that holds data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Extent {
    /// First byte.
    pub offset: u64,
    /// Number of bytes, at least one.
    pub length: u64,
}

/// The data ranges of a file of `size` bytes: ordered, not adjacent, rounded outwards to multiples of `chunk` and
/// clipped at `size`. Everything else is a hole. A file system without `SEEK_DATA` yields a single range.
#[must_use]
pub fn holes(file: &OwnedFd, size: u64, chunk: u64) -> Extents<'_> {
    let is_whole = size > 0 && (is_dense_in_memory(file, size) || may_report_false_holes(file));
    let whole = is_whole.then_some(Extent { offset: 0, length: size });
    Extents { file, at: whole.map_or(0, |whole| whole.length), size, chunk: chunk.max(1), next: whole }
}

/// Whether `SEEK_DATA` may skip data of this file, so that its holes must be read. OpenZFS has done that for data that
/// was not yet on disk (openzfs/zfs issues 15526 and 15933).
#[must_use]
pub fn may_report_false_holes(file: &OwnedFd) -> bool {
    let now_s = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |now| now.as_secs() as i64);
    let is_recent = |stat: FileStat| now_s.saturating_sub(stat.st_ctime) < ZFS_DIRTY_FOR_S_MAX;
    FileSystem::of(file).kind == ZFS_SUPER_MAGIC && fstat(file).is_ok_and(is_recent)
}

pub(crate) const ZFS_SUPER_MAGIC: FsType = FsType(0x2fc1_2fc1);
/// ZFS commits a transaction group every 5 s by default (`zfs_txg_timeout`), but a busy pool takes longer.
const ZFS_DIRTY_FOR_S_MAX: i64 = 300;

/// Whether a file is on tmpfs and has no holes. Seeking holes there is slow, because tmpfs checks every page (30 ms per
/// GiB). The block count is conclusive only on tmpfs: other file systems also count preallocated space.
fn is_dense_in_memory(file: &OwnedFd, size: u64) -> bool {
    let is_in_memory = FileSystem::of(file).kind == TMPFS_MAGIC;
    is_in_memory && fstat(file).is_ok_and(|stat| stat.st_blocks.unsigned_abs() * 512 >= size)
}

/// The allocated bytes of a file, if it has holes. Moves the file offset.
pub(crate) fn allocated(file: &OwnedFd, stat: &FileStat) -> Option<u64> {
    let (size, allocated) = (stat.st_size.unsigned_abs(), stat.st_blocks.unsigned_abs() * 512);
    // Preallocated, unwritten space, as in a disk image, reads as a hole and needs no space at the destination.
    let is_sparse = allocated < size || size >= CHECKED_BYTES_MIN && !is_dense_in_memory(file, size);
    // A compressed file also has fewer allocated bytes than its size, and a device has none.
    let has_holes = is_sparse && seek(file, 0, Whence::SeekHole).is_ok_and(|hole| hole < size);
    has_holes.then_some(allocated)
}

/// Whether a file has enough holes for a sparse digest. That digest is not a content ID, so a file with few holes keeps
/// the plain one and can be stored as a baseline. Moves the file offset.
pub(crate) fn has_large_holes(file: &OwnedFd, size: u64) -> bool {
    let data = || holes(file, size, u64::from(CHUNK_BYTES)).map(|extent| extent.length).sum::<u64>();
    size >= SPARSE_HOLE_BYTES_MIN && are_holes_large(size, data())
}

/// As [`has_large_holes`], if the amount of data is known.
pub(crate) fn are_holes_large(size: u64, data_bytes: u64) -> bool {
    size - data_bytes >= SPARSE_HOLE_BYTES_MIN.max(size / 8)
}

/// Smaller holes are hashed in a few milliseconds.
const SPARSE_HOLE_BYTES_MIN: u64 = 64 << 20;

/// The value of an entry's [`EntryExtension::Sparse`] record, if it has one.
pub(crate) fn sparse_record(extra: &[u8]) -> Option<&[u8]> {
    extension_records(extra).map_while(Result::ok).find_map(|extra| match extra {
        EntryExtension::Sparse(value) => Some(value),
        _ => None,
    })
}

/// How the receiver treats an object's all-zero pages.
///
/// A chunk that is entirely a hole is sent without data; other chunks include the zeros of their holes. Skipping those
/// zeros on write, instead of punching holes afterwards, keeps a thin image from filling the disk even temporarily.
/// This applies only to files that the sender marks as sparse. A fully allocated file stays fully allocated, and its
/// chunks are not searched for zeros.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Zeros {
    /// They are written like any other data.
    Written,
    /// They are skipped. The range already reads as zeros, because the file is new or the range was punched out.
    Skipped,
    /// They are written, and a hole must be cleared too, because the file has old data there or ends before it.
    Overwritten,
}

impl Zeros {
    /// The treatment that the records of an object of `size` bytes select.
    pub(crate) fn of(size: u64, extra: &[u8]) -> Self {
        let is_sparse =
            |extra: EntryExtension<'_>| matches!(extra, EntryExtension::Allocated(bytes) if bytes < size);
        if extension_records(extra).map_while(Result::ok).any(is_sparse) {
            Self::Skipped
        } else {
            Self::Written
        }
    }
}

/// Punches out everything outside the ordered ranges `held` in a file of `size` bytes.
///
/// # Errors
/// `fallocate` fails, for example because the file system does not support holes.
pub(crate) fn clear_outside(file: &OwnedFd, held: &[(u64, u64)], size: u64) -> Result<(), Errno> {
    let flags = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
    let mut at = 0;
    for &(start, end) in held.iter().chain([&(size, size)]) {
        if at < start {
            fallocate(file, flags, at as i64, (start - at) as i64)?;
        }
        at = end;
    }
    Ok(())
}

/// Iterator of [`holes`]. It moves the file's offset.
#[derive(Debug)]
pub struct Extents<'a> {
    file: &'a OwnedFd,
    at: u64,
    size: u64,
    chunk: u64,
    /// An extent that was found but may still merge with the following one.
    next: Option<Extent>,
}

impl Extents<'_> {
    /// The next data range that the file system reports, rounded outwards.
    fn find(&mut self) -> Option<Extent> {
        if self.at >= self.size {
            return None;
        }
        let start = match seek(self.file, self.at, Whence::SeekData) {
            Ok(start) => start,
            // `SEEK_DATA` also finds nothing beyond the end of a file that has shrunk. Such a range must count as data, so
            // that reading it fails.
            Err(Errno::ENXIO) if seek(self.file, self.size - 1, Whence::SeekHole) != Ok(self.size - 1) => {
                let offset = std::mem::replace(&mut self.at, self.size);
                return Some(Extent { offset, length: self.size - offset });
            }
            Err(Errno::ENXIO) => {
                self.at = self.size;
                return None;
            }
            Err(_) => self.at,
        };
        if start >= self.size {
            self.at = self.size;
            return None;
        }
        // Advance by at least one byte, so that a file that shrinks meanwhile cannot stall the loop.
        let end = seek(self.file, start, Whence::SeekHole).unwrap_or(self.size).clamp(start + 1, self.size);
        let offset = start - start % self.chunk;
        let limit = end.checked_next_multiple_of(self.chunk).unwrap_or(self.size).min(self.size);
        self.at = limit;
        Some(Extent { offset, length: limit - offset })
    }
}

impl Iterator for Extents<'_> {
    type Item = Extent;

    fn next(&mut self) -> Option<Extent> {
        let mut extent = self.next.take().or_else(|| self.find())?;
        while let Some(after) = self.find() {
            if after.offset > extent.offset + extent.length {
                self.next = Some(after);
                break;
            }
            extent.length = after.offset + after.length - extent.offset;
        }
        Some(extent)
    }
}

fn seek(file: &OwnedFd, offset: u64, whence: Whence) -> Result<u64, Errno> {
    let offset = i64::try_from(offset).map_err(|_| Errno::EINVAL)?;
    lseek(file.as_fd(), offset, whence).map(|found| found.unsigned_abs())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::entry_extensions::ExtraList;
    use std::fs::File;
    use std::os::unix::fs::FileExt;

    #[test]
    fn data_is_found_between_holes() {
        let directory = tempfile::tempdir().unwrap();
        let file = File::create_new(directory.path().join("sparse")).unwrap();
        let size = (10 << 20) + 5;
        file.set_len(size).unwrap();
        file.write_all_at(b"x", 3 << 20).unwrap();
        file.write_all_at(b"x", (3 << 20) + (256 << 10)).unwrap();
        file.write_all_at(b"x", size - 1).unwrap();
        let file = OwnedFd::from(file);
        let found: Vec<_> = holes(&file, size, 512 << 10).collect();
        assert_eq!(
            found,
            [Extent { offset: 3 << 20, length: 512 << 10 }, Extent { offset: 10 << 20, length: 5 },]
        );
        assert_eq!(holes(&file, 0, 4096).count(), 0);
    }

    #[test]
    fn the_missing_end_of_a_shrunk_file_is_no_hole() {
        let file = tempfile::tempfile().unwrap();
        file.write_all_at(b"x", 0).unwrap();
        let found: Vec<_> = holes(&file.into(), 1 << 20, 4096).collect();
        assert_eq!(found, [Extent { offset: 0, length: 1 << 20 }]);
    }

    #[test]
    fn only_sparse_files_report_allocation_and_skip_zeros() {
        let directory = tempfile::tempdir().unwrap();
        let size = 1 << 20;
        let allocated_bytes = |name: &str, bytes: &[u8]| {
            let file = File::create_new(directory.path().join(name)).unwrap();
            file.write_all_at(bytes, 0).unwrap();
            file.set_len(size).unwrap();
            let file = OwnedFd::from(file);
            allocated(&file, &fstat(&file).unwrap())
        };
        assert_eq!(allocated_bytes("dense", &[1; 1 << 20]), None);
        let taken = allocated_bytes("sparse", &[1; 4096]).unwrap();
        assert!((4096..size).contains(&taken), "{taken}");
        let mut records = ExtraList::default();
        assert_eq!(Zeros::of(size, records.as_bytes()), Zeros::Written);
        records.push(&EntryExtension::Allocated(taken));
        assert_eq!(Zeros::of(size, records.as_bytes()), Zeros::Skipped);
        assert_eq!(Zeros::of(taken, records.as_bytes()), Zeros::Written);
    }

    /// Tools preallocate virtual machine images in this way.
    #[test]
    fn preallocated_file_reports_allocation_but_is_not_sparse() {
        let file = OwnedFd::from(tempfile::tempfile().unwrap());
        let size = CHECKED_BYTES_MIN;
        if let Err(errno) = fallocate(&file, FallocateFlags::empty(), 0, size as i64) {
            return println!("skipped: no room can be kept here ({errno})");
        }
        if is_dense_in_memory(&file, size) || seek(&file, 0, Whence::SeekHole) == Ok(size) {
            return println!("skipped: kept room is data here");
        }
        let taken = allocated(&file, &fstat(&file).unwrap()).unwrap();
        let mut records = ExtraList::default();
        records.push(&EntryExtension::Allocated(taken));
        assert!(taken >= size);
        assert_eq!(Zeros::of(size, records.as_bytes()), Zeros::Written);
    }

    #[test]
    fn ranges_not_held_are_punched_out() {
        let file = tempfile::tempfile().unwrap();
        file.write_all_at(&[1; 5 << 12], 0).unwrap();
        let file = OwnedFd::from(file);
        clear_outside(&file, &[(1 << 12, 2 << 12), (3 << 12, 4 << 12)], (4 << 12) + 5).unwrap();
        let mut found = vec![2; 5 << 12];
        let file = File::from(file);
        file.read_exact_at(&mut found, 0).unwrap();
        let pages: Vec<u8> = found.chunks(1 << 12).map(|page| page[0]).collect();
        assert_eq!(pages, [0, 1, 0, 1, 0]);
        assert_eq!(
            found[(4 << 12) + 4..(4 << 12) + 6],
            [0, 1],
            "bytes beyond the object's size are unchanged"
        );
    }

    #[test]
    fn tmpfs_files_yield_the_same_extents() {
        let Ok(directory) = tempfile::tempdir_in("/dev/shm") else { return println!("skipped: no /dev/shm") };
        let file = File::create_new(directory.path().join("file")).unwrap();
        let (size, chunk) = (3 << 20, 1 << 20);
        file.set_len(size).unwrap();
        file.write_all_at(&[1; 1 << 20], 1 << 20).unwrap();
        let file = OwnedFd::from(file);
        assert_eq!(holes(&file, size, chunk).collect::<Vec<_>>(), [Extent { offset: chunk, length: chunk }]);
        let file = File::from(file);
        file.write_all_at(&[1; 3 << 20], 0).unwrap();
        let file = OwnedFd::from(file);
        assert_eq!(holes(&file, size, chunk).collect::<Vec<_>>(), [Extent { offset: 0, length: size }]);
    }

    #[test]
    fn adjacent_extents_merge_and_pipes_give_one_range() {
        let directory = tempfile::tempdir().unwrap();
        let file = File::create_new(directory.path().join("dense")).unwrap();
        file.write_all_at(&[1; 10_000], 0).unwrap();
        let file = OwnedFd::from(file);
        assert_eq!(holes(&file, 10_000, 1).collect::<Vec<_>>(), [Extent { offset: 0, length: 10_000 }]);
        let (reader, _writer) = std::io::pipe().unwrap();
        let pipe = OwnedFd::from(reader);
        assert_eq!(holes(&pipe, 10, 4).collect::<Vec<_>>(), [Extent { offset: 0, length: 10 }]);
    }
}
