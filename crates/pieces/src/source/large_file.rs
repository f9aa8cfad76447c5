//! Reads a file that has its own pieces, one batch at a time, and checks that the pieces all belong to one version.
use std::collections::VecDeque;
use std::fs::File;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use dwcp_engine::FinalCheck;
use dwcp_fstree::{DigestKind, DropBehind, FileStamp, OpenedVersion, Operation, may_report_false_holes};
use nix::errno::Errno;
use nix::unistd::{Whence, lseek};

use super::buffers::Buffer;
use super::builder::{BATCH_BYTES, NewPiece};
use super::delta::{Matcher, Version, Versions, nanoseconds};
use super::file_reader::FileReader;
use super::history::Record;
use super::scan::{Listed, data_bytes};
use super::signature::Signer;
use super::stage::Stage;
use crate::codec::is_zero;
use crate::content::{fill, has_size_and_time};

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
    is_sparse: bool,
    /// No process had the file open for writing, so a later change also changes its mtime.
    is_quiet: bool,
    /// The hash of all bytes so far. It is missing after a restart, and for a file that is mostly holes.
    whole: Option<Stage<blake3::Hasher>>,
    signer: Option<Stage<Signer>>,
    matcher: Option<Matcher>,
}

impl LargeFile {
    /// Starts at the first byte. `listed` has the size and mtime of `stamp`.
    pub(super) fn new(listed: Listed, file: OwnedFd, stamp: FileStamp, versions: Option<&Versions>) -> Self {
        let (size, data) = (listed.header.size, data_bytes(&listed.entry()));
        let mut reading = Reading::new(&listed, file, stamp);
        if size <= HOLES_HASHED_MAX || data >= size / 16 {
            reading.whole = Some(Stage::Idle(blake3::Hasher::new()));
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

    pub(super) fn next_piece(&mut self, reader: &FileReader) -> NewPiece {
        if self.pieces.is_empty() {
            self.read_batch(reader);
        }
        self.pieces.pop_front().expect("the file has another piece")
    }

    /// Reads the next [`BATCH_BYTES`], and closes the file at its end.
    pub(super) fn read_batch(&mut self, reader: &FileReader) {
        let end = self.listed.header.size.min(self.offset + BATCH_BYTES as u64);
        let offsets: Vec<u64> = (self.offset..end).step_by(reader.piece_bytes as usize).collect();
        self.offset = end;
        self.pieces = self.read_pieces(&offsets, reader).unwrap_or_else(|| {
            self.changed_ns = 0;
            offsets.iter().map(|&offset| NewPiece { files: 1, offset, ..NewPiece::default() }).collect()
        });
    }

    /// Returns `None` if the file has changed or cannot be read.
    fn read_pieces(&mut self, offsets: &[u64], reader: &FileReader) -> Option<VecDeque<NewPiece>> {
        let size = self.listed.header.size;
        let mut reading = self.reading.take()?;
        let contents = reading.read(offsets, reader)?;
        let is_last = self.offset == size;
        // The last batch has no later work to overlap with, so `finish` hashes it on this thread.
        if !is_last {
            reading.start_hashing(&contents, reader);
        }
        let piece = |(&offset, content): (&u64, &Arc<Buffer>)| {
            let matcher = reading.matcher.as_mut().filter(|_| !is_zero(&content.bytes));
            NewPiece {
                files: 1,
                offset,
                content: Some(Arc::clone(content)),
                delta: matcher.and_then(|matcher| matcher.encode(&reading.file, offset, &content.bytes)),
                copied: Vec::new(),
                is_quiet: reading.is_quiet,
                is_cached: size <= CACHED_BYTES_MAX && !content.bytes.is_empty(),
            }
        };
        let pieces = offsets.iter().zip(&contents).map(piece).collect();
        if is_last {
            // No receiver completes the file without its last piece, so the check precedes that piece.
            return self.finish(reading, &contents, reader).then_some(pieces);
        }
        self.reading = Some(reading);
        Some(pieces)
    }

    /// Hashes the last batch, and applies the same check as a transfer. Returns whether the file is unchanged.
    fn finish(&mut self, reading: Reading, contents: &[Arc<Buffer>], reader: &FileReader) -> bool {
        let Reading { file, version, whole, signer, .. } = reading;
        let Some(mut whole) = whole.map(Stage::finish) else {
            // Without a hash for a second read, any new timestamp counts as a change.
            return FileStamp::of_file(&file).is_ok_and(|stamp| stamp == version.fingerprint);
        };
        hash(&mut whole, contents);
        let digest = *whole.finalize().as_bytes();
        let check = file.try_clone().map(|file| version.check(&file.into(), DigestKind::Blake3, digest));
        if !matches!(check, Ok(FinalCheck::Unchanged)) {
            return false;
        }
        if let Some((versions, mut signer)) = reader.versions.as_ref().zip(signer.map(Stage::finish)) {
            sign(&mut signer, contents);
            let content = dwcp_hde::id_of_digest(&digest);
            let version = Version { name: &self.listed.name, stamp: version.fingerprint, content };
            versions.pending.push(&version);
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
            is_sparse,
            whole: None,
            signer: None,
            matcher: None,
        }
    }

    /// Reads the pieces at these offsets. A hole that need not be hashed is empty. Returns `None` if a read fails.
    fn read(&self, offsets: &[u64], reader: &FileReader) -> Option<Vec<Arc<Buffer>>> {
        let Self { file, pages, .. } = self;
        let size = self.version.size();
        let skips_holes = self.is_sparse && self.whole.is_none();
        let read_piece = |&offset: &u64| {
            let length = (size - offset).min(reader.piece_bytes.into()) as usize;
            if skips_holes && is_hole(file, offset, length) {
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
        let hashed = contents.to_vec();
        self.whole =
            self.whole.take().map(|stage| stage.update(&reader.window, move |whole| hash(whole, &hashed)));
    }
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
