//! Reads a file that has its own pieces, one batch at a time, and checks that the pieces all belong to one version.
use std::collections::VecDeque;
use std::fs::File;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use dwcp_baselines::orders::{Record, Signer};
use dwcp_engine::FinalCheck;
use dwcp_fstree::{DigestKind, DropBehind, FileStamp, OpenedVersion, Operation, may_report_false_holes};
use nix::errno::Errno;
use nix::unistd::{Whence, lseek};

use super::builder::{BATCH_BYTES, NewPiece};
use super::delta::{Matcher, Version, Versions, nanoseconds};
use super::file_hash::{FileHash, Numbering};
use super::file_reader::FileReader;
use super::scan::{Listed, data_bytes};
use super::stage::Stage;
use crate::buffers::Buffer;
use crate::codec::is_zero;
use crate::content::{fill, has_size_and_time};
use crate::manifest::Head;

/// A file in the middle of hashing.
pub(super) struct LargeFile {
    pub(super) listed: Listed,
    /// The value for [`LargeFile::resume`]. It is 0 once the file has changed.
    pub(super) changed_ns: i64,
    /// The file's record for the history, after its last batch.
    pub(super) record: Option<Record>,
    /// The start of the next batch.
    offset: u64,
    /// The rest of the previous batch.
    pieces: VecDeque<NewPiece>,
    /// `None` after the last batch, and once the file has changed. Its remaining pieces are then withdrawn.
    reading: Option<Reading>,
}

struct Reading {
    file: Arc<File>,
    pages: DropBehind<Arc<File>>,
    version: OpenedVersion,
    /// The file has no hash, so its holes need not be read.
    skips_holes: bool,
    /// No process had the file open for writing, so a later change also changes its mtime.
    is_quiet: bool,
    /// The hash of all bytes so far. It is missing after a restart, and for a file that is mostly holes.
    whole: Option<FileHash>,
    signer: Option<Stage<Signer>>,
    matcher: Option<Matcher>,
}

impl LargeFile {
    /// Starts at the first byte. `listed` has the size and mtime of `stamp`.
    pub(super) fn new(listed: Listed, file: OwnedFd, stamp: FileStamp, versions: Option<&Versions>) -> Self {
        let (size, data) = (listed.header.size, data_bytes(&listed.entry()));
        let mut reading = Reading::new(&listed, file, stamp);
        if size <= HOLES_HASHED_MAX || data >= size / 16 {
            // A file of one batch may be read ahead, before its pieces have the numbers that their digests need.
            let needs_content_id = size <= BATCH_BYTES as u64
                || versions.is_some_and(|versions| versions.baselines.accepts(size));
            let hasher = blake3::Hasher::new();
            reading.whole = Some(if needs_content_id {
                FileHash::OfContent(Stage::Idle(hasher))
            } else {
                FileHash::OfDigests(hasher)
            });
            reading.skips_holes = false;
            reading.signer = versions.map(|_| Stage::Idle(Signer::new(size)));
            reading.matcher = versions.and_then(|versions| versions.matcher(&listed.name, &stamp));
        }
        Self::at(listed, 0, Some(reading))
    }

    /// Continues after a restart, provided that the file still has the ctime of the published pieces.
    pub(super) fn resume(listed: Listed, file: Option<OwnedFd>, offset: u64, changed_ns: i64) -> Self {
        let reading = file.filter(|file| has_size_and_time(file, &listed.header)).and_then(|file| {
            let stamp =
                FileStamp::of_file(&file).ok().filter(|stamp| nanoseconds(stamp.ctime) == changed_ns)?;
            Some(Reading::new(&listed, file, stamp))
        });
        Self::at(listed, offset, reading)
    }

    fn at(listed: Listed, offset: u64, reading: Option<Reading>) -> Self {
        let changed_ns = reading.as_ref().map_or(0, |reading| nanoseconds(reading.version.fingerprint.ctime));
        Self { listed, changed_ns, record: None, offset, pieces: VecDeque::new(), reading }
    }

    /// Whether [`LargeFile::next_piece`] may be called.
    pub(super) fn has_pieces(&self) -> bool {
        !self.pieces.is_empty() || self.offset < self.listed.header.size
    }

    /// Returns the piece that gets this `number`.
    pub(super) fn next_piece(&mut self, reader: &FileReader, head: &Head, number: u32) -> NewPiece {
        if self.pieces.is_empty() {
            let first = number - (self.offset / u64::from(head.piece_bytes)) as u32;
            self.read_batch(reader, Some(Numbering { head, first }));
        }
        self.pieces.pop_front().expect("the file has another piece")
    }

    /// Reads the next [`BATCH_BYTES`], and closes the file at its end. A file of several batches needs `numbering`.
    pub(super) fn read_batch(&mut self, reader: &FileReader, numbering: Option<Numbering<'_>>) {
        let size = self.listed.header.size;
        let offsets = batch_offsets(self.offset, size, reader);
        self.offset = size.min(self.offset + BATCH_BYTES as u64);
        self.pieces = self.read_pieces(&offsets, reader, numbering).unwrap_or_else(|| {
            self.changed_ns = 0;
            offsets.iter().map(|&offset| NewPiece { files: 1, offset, ..NewPiece::default() }).collect()
        });
    }

    /// Returns `None` if the file has changed or cannot be read.
    fn read_pieces(
        &mut self,
        offsets: &[u64],
        reader: &FileReader,
        numbering: Option<Numbering<'_>>,
    ) -> Option<VecDeque<NewPiece>> {
        let size = self.listed.header.size;
        let mut reading = self.reading.take()?;
        let contents = reading.read(offsets, reader)?;
        let is_last = self.offset == size;
        // The last batch has no later work to overlap with, so `finish` hashes it on this thread.
        if !is_last {
            reading.start_hashing(&contents, reader);
        }
        let mut digests = Vec::new();
        if let Some(FileHash::OfDigests(hasher)) = &mut reading.whole {
            digests =
                numbering.expect("the file has several batches").digests(&reader.window, offsets, &contents);
            hasher.update(digests.as_flattened());
        }
        let mut digests = digests.into_iter();
        let piece = |(&offset, content): (&u64, &Arc<Buffer>)| {
            let matcher = reading.matcher.as_mut().filter(|_| !is_zero(&content.bytes));
            NewPiece {
                files: 1,
                offset,
                content: Some(Arc::clone(content)),
                digest: digests.next(),
                delta: matcher.and_then(|matcher| matcher.encode(&reading.file, offset, &content.bytes)),
                copied: Vec::new(),
                is_quiet: reading.is_quiet,
                is_cached: size <= CACHED_BYTES_MAX && !content.bytes.is_empty(),
            }
        };
        let pieces = offsets.iter().zip(&contents).map(piece).collect();
        if is_last {
            // No receiver completes the file without its last piece, so the check precedes that piece.
            return self.finish(reading, &contents, reader, numbering).then_some(pieces);
        }
        self.reading = Some(reading);
        Some(pieces)
    }

    /// Hashes the last batch, and applies the same check as a transfer. Returns whether the file is unchanged.
    fn finish(
        &mut self,
        mut reading: Reading,
        contents: &[Arc<Buffer>],
        reader: &FileReader,
        numbering: Option<Numbering<'_>>,
    ) -> bool {
        let version = reading.version;
        let Some(whole) = reading.whole.take() else {
            // Without a hash for a second read, any new timestamp counts as a change.
            return FileStamp::of_file(&reading.file).is_ok_and(|stamp| stamp == version.fingerprint);
        };
        let Ok(file) = reading.file.try_clone().map(OwnedFd::from) else { return false };
        let has_content_id = matches!(whole, FileHash::OfContent(_));
        let (digest, check) = match whole {
            FileHash::OfContent(stage) => {
                let mut hasher = stage.finish();
                hash(&mut hasher, contents);
                let digest = *hasher.finalize().as_bytes();
                (digest, version.check(&file, DigestKind::Blake3, digest))
            }
            FileHash::OfDigests(hasher) => {
                let digest = hasher.finalize();
                let matches =
                    || numbering.and_then(|numbering| reading.hash_again(reader, numbering)) == Some(digest);
                (*digest.as_bytes(), version.check_by(&file, matches))
            }
        };
        if check != FinalCheck::Unchanged {
            return false;
        }
        if let Some((versions, mut signer)) = reader.versions.as_ref().zip(reading.signer.map(Stage::finish))
        {
            sign(&mut signer, contents);
            let content = dwcp_hde::id_of_digest(&digest);
            let version = Version { name: &self.listed.name, stamp: version.fingerprint, content };
            // A hash of digests matches no stored baseline, so the next version is encoded against the signature.
            if has_content_id {
                versions.pending.push(&version);
            }
            self.record = Some(version.record(signer));
        }
        true
    }
}

impl Reading {
    fn new(listed: &Listed, file: OwnedFd, stamp: FileStamp) -> Self {
        let version = OpenedVersion::new(&file, stamp);
        let is_sparse = data_bytes(&listed.entry()) < listed.header.size && !may_report_false_holes(&file);
        let is_quiet = version.is_untouched(&file);
        let file = Arc::new(File::from(file));
        Self {
            is_quiet,
            pages: DropBehind::new(Arc::clone(&file)),
            file,
            version,
            skips_holes: is_sparse,
            whole: None,
            signer: None,
            matcher: None,
        }
    }

    /// Reads the pieces at these offsets. A hole that need not be hashed is empty. Returns `None` if a read fails.
    fn read(&self, offsets: &[u64], reader: &FileReader) -> Option<Vec<Arc<Buffer>>> {
        let Self { file, pages, skips_holes, .. } = self;
        let size = self.version.size();
        let read_piece = |&offset: &u64| {
            let length = (size - offset).min(reader.piece_bytes.into()) as usize;
            if *skips_holes && is_hole(file, offset, length) {
                return Some(Arc::default());
            }
            let is_full = length == reader.piece_bytes as usize;
            let mut content = if is_full { reader.buffers.take(length) } else { vec![0; length].into() };
            pages.prepare(offset, length);
            let is_complete = fill(file, &mut content.bytes, offset).inspect_err(
                |error| tracing::warn!(%error, "cannot read a file of an order; the file fails"),
            );
            is_complete.ok()?.then(|| Arc::new(content))
        };
        let read_span = |span: &[u64]| span.iter().map(read_piece).collect::<Vec<_>>();
        let spans: Vec<_> = offsets.chunks(SPAN_BYTES.div_ceil(reader.piece_bytes as usize)).collect();
        if let [only] = spans[..] {
            return read_span(only).into_iter().collect();
        }
        reader.window.map(Operation::Read, spans, read_span).into_iter().flatten().collect()
    }

    /// The file's hash and its signature each need the bytes in order, so each runs as a stage of its own.
    fn start_hashing(&mut self, contents: &[Arc<Buffer>], reader: &FileReader) {
        let signed = contents.to_vec();
        self.signer =
            self.signer.take().map(|stage| stage.update(&reader.window, move |signer| sign(signer, &signed)));
        self.whole = self.whole.take().map(|whole| match whole {
            FileHash::OfContent(stage) => {
                let hashed = contents.to_vec();
                FileHash::OfContent(stage.update(&reader.window, move |hasher| hash(hasher, &hashed)))
            }
            FileHash::OfDigests(_) => whole,
        });
    }

    /// Reads the whole file again, and returns the hash of its pieces' digests.
    fn hash_again(&mut self, reader: &FileReader, numbering: Numbering<'_>) -> Option<blake3::Hash> {
        self.pages = DropBehind::new(Arc::clone(&self.file));
        let size = self.version.size();
        let mut hasher = blake3::Hasher::new();
        for start in (0..size).step_by(BATCH_BYTES) {
            let offsets = batch_offsets(start, size, reader);
            let contents = self.read(&offsets, reader)?;
            hasher.update(numbering.digests(&reader.window, &offsets, &contents).as_flattened());
        }
        Some(hasher.finalize())
    }
}

/// The offsets of the pieces in the batch at `start` of a file.
fn batch_offsets(start: u64, size: u64, reader: &FileReader) -> Vec<u64> {
    (start..size.min(start + BATCH_BYTES as u64)).step_by(reader.piece_bytes as usize).collect()
}

fn hash(whole: &mut blake3::Hasher, contents: &[Arc<Buffer>]) {
    for content in contents {
        whole.update(&content.bytes);
    }
}

fn sign(signer: &mut Signer, contents: &[Arc<Buffer>]) {
    for content in contents {
        signer.push(&content.bytes);
    }
}

fn is_hole(file: &File, offset: u64, length: usize) -> bool {
    let data = lseek(file, offset.cast_signed(), Whence::SeekData);
    data.map_or_else(|errno| errno == Errno::ENXIO, |data| data.unsigned_abs() >= offset + length as u64)
}

/// One thread reads this much in sequence, so that the kernel's readahead still works.
const SPAN_BYTES: usize = 1 << 20;
/// Up to this size, opening a file again costs about as much as reading it.
const CACHED_BYTES_MAX: u64 = 256 << 10;
/// A larger file that is mostly holes gets no deltas, because hashing its zeros would take too long.
const HOLES_HASHED_MAX: u64 = 64 << 20;
