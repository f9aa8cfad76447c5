//! Digests that verify received data: BLAKE3, or CRC-32C if the job requests it.
use nix::errno::Errno;
use nix::sys::stat::fstat;
use nix::unistd::{Whence, lseek};
use std::ops::Range;
use std::os::fd::OwnedFd;

use dwcp_abi::wire::{
    CHUNK_BYTES, HOLE_BYTES_MAX, PACK_DIGEST_BYTES, TreeOptions, checksum, combine_checksums,
};
use dwcp_engine::{SubtreeDigests, ZERO_CHUNK, ZEROS};
use dwcp_sys::checksum::crc32c;
use dwcp_sys::fs::read_full;

use super::drop_behind::DropBehind;
use super::extents::{Extent, holes};
use super::file_system::FileSystem;
use super::provider::{Provider, data_extents};
use super::uncached;
use crate::window::{Operation, Window};

/// The kind of digest that protects a job's objects and packs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum DigestKind {
    /// BLAKE3 of all bytes. It also serves as the content ID.
    #[default]
    Blake3,
    /// CRC-32C of each chunk, combined in the same hash tree.
    Crc32c,
    /// The sparse form of `Blake3`, in which runs of zeros are not hashed ([`ZEROS`]). It is not a content ID.
    SparseBlake3,
    /// The sparse form of `Crc32c`.
    SparseCrc32c,
}

impl DigestKind {
    /// The kind that a job's options select.
    #[must_use]
    pub fn of(tree: TreeOptions) -> Self {
        if tree.has(TreeOptions::CRC32C) { Self::Crc32c } else { Self::Blake3 }
    }

    /// The kind of one object's digest in a job of this kind.
    #[must_use]
    pub const fn of_object(self, is_sparse: bool) -> Self {
        match self {
            Self::Blake3 if is_sparse => Self::SparseBlake3,
            Self::Crc32c if is_sparse => Self::SparseCrc32c,
            Self::Blake3 | Self::Crc32c | Self::SparseBlake3 | Self::SparseCrc32c => self,
        }
    }

    /// Whether holes have the digest [`ZEROS`].
    #[must_use]
    pub const fn is_sparse(self) -> bool {
        matches!(self, Self::SparseBlake3 | Self::SparseCrc32c)
    }

    /// The digest of a pack's entries.
    #[must_use]
    pub fn of_pack(self, entries: &[u8]) -> [u8; 32] {
        self.of_pack_parts([entries].into_iter())
    }

    /// As [`DigestKind::of_pack`], for the concatenation of `parts`.
    pub(crate) fn of_pack_parts<'a>(self, parts: impl Iterator<Item = &'a [u8]>) -> [u8; 32] {
        match self {
            Self::Blake3 | Self::SparseBlake3 => *parts
                .fold(&mut blake3::Hasher::new(), |hasher, part| hasher.update(part))
                .finalize()
                .as_bytes(),
            Self::Crc32c | Self::SparseCrc32c => {
                let append = |front, part: &[u8]| combine_checksums(front, crc32c(part), part.len() as u64);
                SubtreeDigests::leaf_of_checksum(parts.fold(0, append))
            }
        }
    }

    /// Returns the kind of a pack's digest if that digest matches the entries. `of_all` is the CRC-32C of the whole pack.
    /// If it is given, a digest of that kind needs no further pass.
    #[must_use]
    pub fn verify_pack(pack: &[u8], of_all: Option<u32>) -> Option<Self> {
        let (digest, entries) = pack.split_first_chunk::<PACK_DIGEST_BYTES>()?;
        let kind = if Self::checksum_in(pack).is_some() { Self::Crc32c } else { Self::Blake3 };
        let found = match (kind, of_all) {
            (Self::Crc32c, Some(of_all)) => {
                // CRC combination is an XOR, so combining with the prefix's CRC again cancels the prefix.
                let of_entries = combine_checksums(checksum(digest), of_all, entries.len() as u64);
                SubtreeDigests::leaf_of_checksum(of_entries)
            }
            (Self::Crc32c, None) | (Self::Blake3 | Self::SparseBlake3 | Self::SparseCrc32c, _) => {
                kind.of_pack(entries)
            }
        };
        (found == *digest).then_some(kind)
    }

    /// The CRC-32C of a pack's entries, if its digest is of that kind. A BLAKE3 digest does not end in 28 zero bytes.
    #[must_use]
    pub fn checksum_in(pack: &[u8]) -> Option<u32> {
        let digest = pack.first_chunk::<PACK_DIGEST_BYTES>()?;
        let of_entries = u32::from_le_bytes(*digest.first_chunk::<4>()?);
        (*digest == SubtreeDigests::leaf_of_checksum(of_entries)).then_some(of_entries)
    }

    /// The digest of a chunk in an object of `size` bytes, as a leaf for [`SubtreeDigests`].
    #[must_use]
    pub fn of_chunk(self, bytes: &[u8], offset: u64, size: u64) -> [u8; 32] {
        match self {
            Self::Blake3 => SubtreeDigests::leaf(bytes, offset, size),
            Self::SparseBlake3 => SubtreeDigests::sparse_leaf(bytes, offset, size),
            Self::SparseCrc32c if ZERO_CHUNK.starts_with(bytes) => ZEROS,
            Self::Crc32c | Self::SparseCrc32c => SubtreeDigests::leaf_of_checksum(crc32c(bytes)),
        }
    }

    /// The digest of a file's first `size` bytes, with holes read as zeros, or `None` if the file is shorter. The parts of
    /// a large file are read and hashed concurrently, in the window of its file system. A sparse kind skips the holes.
    ///
    /// # Errors
    /// A read fails.
    pub fn of_file(self, file: &OwnedFd, size: u64) -> Result<Option<[u8; 32]>, Errno> {
        let pages = (size > SMALL_BYTES_MAX).then(|| DropBehind::new(file).for_distant_reads());
        self.of_input(&Input { size, reader: Reader::Buffered(file, pages) })
    }

    /// As [`DigestKind::of_file`], but the content comes from the storage even if it is cached.
    pub(crate) fn of_stored_file(self, file: &OwnedFd, size: u64) -> Result<Option<[u8; 32]>, Errno> {
        uncached::bypassing_cache(file, || self.of_input(&Input { size, reader: Reader::Uncached(file) }))
    }

    /// As [`DigestKind::of_file`], for a provider.
    pub(super) fn of_provider(self, provider: &dyn Provider, size: u64) -> Result<Option<[u8; 32]>, Errno> {
        self.of_input(&Input { size, reader: Reader::Provided(provider) })
    }

    fn of_input(self, input: &Input<'_>) -> Result<Option<[u8; 32]>, Errno> {
        let size = input.size;
        let mut digests = SubtreeDigests::new(size);
        if !self.is_sparse() {
            let is_read = self.add_data(&mut digests, input, Extent { offset: 0, length: size })?;
            return Ok(digests.root().filter(|_| is_read));
        }
        // The range after the last data of a shorter file counts as data, and may be too large to read.
        if input.current_size()? < size {
            return Ok(None);
        }
        let mut at = 0;
        for data in input.data_extents().into_iter().chain([Extent { offset: size, length: 0 }]) {
            for start in (at..data.offset).step_by(HOLE_BYTES_MAX as usize) {
                digests.insert(start, (data.offset - start).min(u64::from(HOLE_BYTES_MAX)), ZEROS);
            }
            if !self.add_data(&mut digests, input, data)? {
                return Ok(None);
            }
            at = data.offset + data.length;
        }
        Ok(digests.root())
    }

    /// Reads and hashes a range of whole chunks. Returns false if the file ends first.
    fn add_data(self, digests: &mut SubtreeDigests, input: &Input<'_>, data: Extent) -> Result<bool, Errno> {
        let end = data.offset + data.length;
        // A single span needs no window, and most files have only one. An object store must be read in order.
        let is_concurrent = data.length > SPAN_BYTES && !input.is_on_object_store();
        let window = if is_concurrent { Some(Window::of(input.device()?)) } else { None };
        let mut spans = (data.offset..end)
            .step_by(SPAN_BYTES as usize)
            .map(|start| start..end.min(start + SPAN_BYTES))
            .peekable();
        let hash = |span| self.of_span(input, span);
        while spans.peek().is_some() {
            let batch = spans.by_ref().take(SPANS_PER_BATCH);
            let hashed = match &window {
                Some(window) => window.map(Operation::Hash, batch.collect(), hash),
                None => batch.map(hash).collect(),
            };
            for leaves in hashed {
                let Some(leaves) = leaves? else { return Ok(false) };
                for Leaf { chunk, digest } in leaves {
                    digests.insert(chunk.offset, chunk.length, digest);
                }
            }
        }
        Ok(true)
    }

    /// Hashes the chunks of a span. Returns `None` if the file ends first.
    fn of_span(self, input: &Input<'_>, span: Range<u64>) -> Result<Option<Vec<Leaf>>, Errno> {
        let length_at = |offset: u64| (span.end - offset).min(u64::from(CHUNK_BYTES));
        let spare = if matches!(input.reader, Reader::Uncached(_)) { 2 * uncached::ALIGNMENT } else { 0 };
        let mut buffer = vec![0; length_at(span.start) as usize + spare];
        let mut leaves = Vec::new();
        for offset in span.clone().step_by(CHUNK_BYTES as usize) {
            let chunk = Extent { offset, length: length_at(offset) };
            let Some(bytes) = input.read(&mut buffer, chunk)? else { return Ok(None) };
            leaves.push(Leaf { chunk, digest: self.of_chunk(bytes, offset, input.size) });
        }
        Ok(Some(leaves))
    }
}

/// A file that is being hashed.
struct Input<'a> {
    size: u64,
    reader: Reader<'a>,
}

enum Reader<'a> {
    Buffered(&'a OwnedFd, Option<DropBehind<&'a OwnedFd>>),
    Uncached(&'a OwnedFd),
    Provided(&'a dyn Provider),
}

impl Input<'_> {
    fn current_size(&self) -> Result<u64, Errno> {
        let size = match self.reader {
            // Unlike fstat(2), lseek(2) also finds the size of a block device.
            Reader::Buffered(file, _) | Reader::Uncached(file) => lseek(file, 0, Whence::SeekEnd)?,
            Reader::Provided(provider) => provider.stamp()?.size,
        };
        Ok(size.unsigned_abs())
    }

    fn device(&self) -> Result<u64, Errno> {
        match self.reader {
            Reader::Buffered(file, _) | Reader::Uncached(file) => Ok(fstat(file)?.st_dev),
            Reader::Provided(provider) => Ok(provider.stamp()?.device),
        }
    }

    fn is_on_object_store(&self) -> bool {
        match self.reader {
            Reader::Buffered(file, _) | Reader::Uncached(file) => FileSystem::of(file).is_object_store(),
            Reader::Provided(_) => false,
        }
    }

    fn data_extents(&self) -> Vec<Extent> {
        let chunk = u64::from(CHUNK_BYTES);
        match self.reader {
            Reader::Buffered(file, _) | Reader::Uncached(file) => holes(file, self.size, chunk).collect(),
            Reader::Provided(provider) => data_extents(provider, self.size, chunk),
        }
    }

    /// Reads a chunk into a part of the buffer. Returns `None` if the file ends first.
    fn read<'b>(&self, buffer: &'b mut [u8], chunk: Extent) -> Result<Option<&'b [u8]>, Errno> {
        let length = chunk.length as usize;
        let count = match &self.reader {
            Reader::Buffered(file, pages) => {
                if let Some(pages) = pages {
                    pages.prepare(chunk.offset, length);
                }
                read_full(file, &mut buffer[..length], chunk.offset)?
            }
            Reader::Uncached(file) => return uncached::fill(file, buffer, chunk.offset, length),
            Reader::Provided(provider) => provider.read_at(&mut buffer[..length], chunk.offset)?,
        };
        Ok((count == length).then_some(&buffer[..length]))
    }
}

/// One chunk's digest.
struct Leaf {
    chunk: Extent,
    digest: [u8; 32],
}

/// The scanner itself evicts the cold pages of a file that fits into a pack, with fewer calls.
const SMALL_BYTES_MAX: u64 = 128 << 10;
/// One thread reads this much in sequence, so that the kernel's readahead still works.
const SPAN_BYTES: u64 = 8 * CHUNK_BYTES as u64;
/// This bounds the digests in memory, and the reads that follow an error.
const SPANS_PER_BATCH: usize = 256;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pack_check_gives_same_result_with_and_without_known_crc() {
        let entries: Vec<u8> = (0..70_000).map(|at| (at / 7) as u8).collect();
        for digest_kind in [DigestKind::Blake3, DigestKind::Crc32c] {
            let digest = digest_kind.of_pack(&entries);
            let mut pack = [digest.as_slice(), entries.as_slice()].concat();
            assert_eq!(
                DigestKind::checksum_in(&pack),
                (digest_kind == DigestKind::Crc32c).then(|| crc32c(&entries))
            );
            for damaged in [false, true] {
                pack[40_000] ^= u8::from(damaged);
                for of_all in [None, Some(crc32c(&pack))] {
                    assert_eq!(DigestKind::verify_pack(&pack, of_all), (!damaged).then_some(digest_kind));
                }
            }
        }
    }

    #[test]
    fn sparse_digest_is_the_same_for_holes_and_written_zeros() {
        use std::os::unix::fs::FileExt as _;
        let (chunk, size) = (u64::from(CHUNK_BYTES), (1 << 40) + 5);
        for kind in [DigestKind::SparseBlake3, DigestKind::SparseCrc32c] {
            let file = tempfile::tempfile().unwrap();
            let digest = |size| kind.of_file(&file.try_clone().unwrap().into(), size).unwrap();
            file.set_len(size).unwrap();
            file.write_all_at(b"data", 7 * chunk + 1).unwrap();
            let thin = digest(size).unwrap();
            file.write_all_at(&ZERO_CHUNK, 9 * chunk + 1).unwrap();
            file.write_all_at(&[0], size - 1).unwrap();
            assert_eq!((digest(size), digest(size + chunk)), (Some(thin), None));
            file.write_all_at(&[1], 1 << 39).unwrap();
            assert_ne!(digest(size).unwrap(), thin);
        }
    }

    #[test]
    fn a_provider_has_the_digests_of_an_equal_file() {
        let mut bytes = vec![7; 2 * SPAN_BYTES as usize + 77];
        bytes[5..3 * CHUNK_BYTES as usize].fill(0);
        let size = bytes.len() as u64;
        let file = OwnedFd::from(tempfile::tempfile().unwrap());
        dwcp_sys::fs::write_full(&file, &bytes, 0).unwrap();
        let provider = crate::MemoryProvider::new(bytes);
        for kind in [DigestKind::Blake3, DigestKind::SparseBlake3, DigestKind::SparseCrc32c] {
            let expected = kind.of_file(&file, size).unwrap().unwrap();
            assert_eq!(kind.of_provider(&provider, size), Ok(Some(expected)));
            assert_eq!(kind.of_provider(&provider, size + 1), Ok(None));
        }
    }

    #[test]
    fn file_digest_matches_its_chunks_and_detects_changes() {
        let chunk = CHUNK_BYTES as usize;
        for size in [0, 5, chunk, 2 * chunk + 77, 2 * SPAN_BYTES as usize + 77] {
            let mut bytes: Vec<u8> = (0..size).map(|at| (at / 3) as u8).collect();
            let written = |bytes: &[u8]| {
                let file = tempfile::tempfile().expect("create a temporary file");
                std::os::unix::fs::FileExt::write_all_at(&file, bytes, 0).expect("write the temporary file");
                OwnedFd::from(file)
            };
            let file = written(&bytes);
            assert_eq!(
                DigestKind::Blake3.of_file(&file, size as u64),
                Ok(Some(*blake3::hash(&bytes).as_bytes()))
            );
            let intact = DigestKind::Crc32c.of_file(&file, size as u64).unwrap();
            assert!(intact.is_some());
            assert_eq!(DigestKind::Crc32c.of_file(&file, size as u64 + 1), Ok(None));
            if let Some(last) = bytes.last_mut() {
                *last ^= 1;
                assert_ne!(DigestKind::Crc32c.of_file(&written(&bytes), size as u64), Ok(intact));
            }
        }
    }
}
