//! Joins the [spans](super::span) of a file that has its own pieces, and checks that they all belong to one version.
use std::collections::VecDeque;
use std::sync::Arc;

use dwcp_abi::wire::{CHUNK_BYTES, ContentId};
use dwcp_baselines::orders::{Record, Signer};
use dwcp_engine::{FinalCheck, SubtreeDigests};
use dwcp_fstree::{Content, Operation, Task, Window};

use super::builder::NewPiece;
use super::delta::{Matcher, Version, is_same_version, nanoseconds};
use super::file_reader::FileReader;
use super::scan::{Listed, data_bytes};
use super::span::{SPAN_BYTES, Span, SpanReader};

/// A file in the middle of hashing.
pub(super) struct LargeFile {
    pub(super) listed: Listed,
    /// The value for [`LargeFile::resume`]. It is 0 once the file has changed.
    pub(super) changed_ns: i64,
    /// Its pieces are withdrawn, because it has changed or cannot be read.
    pub(super) has_failed: bool,
    /// The file's record for the history, after its last span.
    pub(super) record: Option<Record>,
    /// The previous version of the order has a file that this one probably resembles.
    pub(super) has_previous: bool,
    /// The baseline store takes the file even if the path is fast.
    is_update: bool,
    /// The start of the next span.
    offset: u64,
    /// The pieces before `offset` that have not been returned.
    pieces: VecDeque<NewPiece>,
    /// `None` after the last span, and once the file has changed. Its remaining pieces are then withdrawn.
    reading: Option<Reading>,
}

struct Reading {
    spans: SpanReader,
    /// The next spans, in order.
    started: VecDeque<Task<Option<Span>>>,
    /// No process had the file open for writing, so a later change also changes its mtime.
    is_quiet: bool,
    /// The hash of the pieces' digests, for a second read. It is missing after a restart, and for a file that is mostly
    /// holes.
    digests: Option<blake3::Hasher>,
    /// The digests of pieces are keyed, so the content ID costs another pass of BLAKE3. Only the baseline store needs it.
    content_id: SubtreeDigests,
    signer: Option<Signer>,
    matcher: Option<Matcher>,
}

impl LargeFile {
    /// Starts at the first byte. `listed` has the size and mtime of `file`.
    pub(super) fn new(listed: Listed, file: Content, reader: &FileReader) -> Self {
        let size = listed.header.size;
        let stamp = file.stamp();
        let versions = reader.versions.as_ref();
        let previous = versions.and_then(|versions| versions.previous_of(&listed.name));
        let mut reading = Reading::new(&listed, file, reader);
        if size <= HOLES_HASHED_MAX || data_bytes(&listed.entry()) >= size / 16 {
            reading.spans.skips_holes = false;
            reading.spans.wants_signature = versions.is_some();
            reading.spans.wants_content_id =
                versions.is_some_and(|versions| versions.baselines.accepts(size));
            reading.digests = Some(blake3::Hasher::new());
            reading.matcher = versions.and_then(|versions| versions.matcher(previous?, &stamp));
        }
        let history = versions.and_then(|versions| versions.previous.as_ref());
        let is_guess = history.is_some_and(|history| history.is_guess_for(&listed.name));
        let is_update = previous.is_some_and(|slot| {
            // An unchanged file that has a content ID may be stored, and the history must keep referring to that copy.
            if is_same_version(&slot, &stamp) { slot.content != NO_CONTENT_ID.0 } else { !is_guess }
        });
        let has_previous = previous.is_some_and(|slot| !is_guess || slot.length.abs_diff(size) < size / 2);
        Self { has_previous, is_update, ..Self::at(listed, 0, Some(reading)) }
    }

    /// Continues after a restart, provided that the file still has the ctime of the published pieces.
    pub(super) fn resume(listed: Listed, offset: u64, changed_ns: i64, reader: &FileReader) -> Self {
        let is_same = |file: &Content| {
            let stamp = file.stamp();
            stamp.has_size_and_mtime(&listed.header)
                && nanoseconds(stamp.ctime) == changed_ns
                && file.has_same_stamp()
        };
        let file = reader.tree.clone().open_content(&listed.name).ok().filter(is_same);
        let reading = file.map(|file| Reading::new(&listed, file, reader));
        Self::at(listed, offset, reading)
    }

    fn at(listed: Listed, offset: u64, reading: Option<Reading>) -> Self {
        let changed_ns =
            reading.as_ref().map_or(0, |reading| nanoseconds(reading.spans.content.stamp().ctime));
        Self {
            listed,
            changed_ns,
            has_failed: false,
            record: None,
            has_previous: false,
            is_update: false,
            offset,
            pieces: VecDeque::new(),
            reading,
        }
    }

    /// Whether [`LargeFile::next_piece`] may be called.
    pub(super) fn has_pieces(&self) -> bool {
        !self.pieces.is_empty() || self.offset < self.listed.header.size
    }

    /// Returns the piece that gets this `number`.
    pub(super) fn next_piece(&mut self, reader: &FileReader, number: u32) -> NewPiece {
        if self.pieces.is_empty() {
            if let Some(reading) = &mut self.reading {
                reading.spans.first_piece =
                    Some(number - (self.offset / u64::from(reader.head.piece_bytes)) as u32);
            }
            self.add_span(reader);
        }
        self.pieces.pop_front().expect("the file has another piece")
    }

    /// Reads and closes the file before its pieces have numbers.
    pub(super) fn read_ahead(&mut self, reader: &FileReader) {
        while self.offset < self.listed.header.size {
            self.add_span(reader);
        }
    }

    fn add_span(&mut self, reader: &FileReader) {
        let start = self.offset;
        let count = self.pieces.len();
        self.offset = self.listed.header.size.min(start + SPAN_BYTES);
        if self.try_add_span(start, reader).is_none() {
            self.changed_ns = 0;
            self.has_failed = true;
            // The pieces that were read ahead are of no use either.
            let added = (self.offset - start).div_ceil(reader.head.piece_bytes.into()) as usize;
            self.pieces = (0..count + added).map(|_| NewPiece { files: 1, ..NewPiece::default() }).collect();
        }
    }

    /// Returns `None` if the file has changed or cannot be read.
    fn try_add_span(&mut self, start: u64, reader: &FileReader) -> Option<()> {
        let mut reading = self.reading.take()?;
        // The path may prove fast in the middle of a file. A guessed previous version gets the first spans to show a
        // match.
        let is_fast = reader.versions.as_ref().is_some_and(|versions| versions.pending.is_path_fast());
        if is_fast && !self.is_update && (reading.matcher.is_none() || start >= GUESSED_BYTES_MAX) {
            reading.spans.wants_content_id = false;
            reading.matcher = None;
        }
        let span = reading.next_span(start, &reader.window)?;
        let pieces = reading.join(span);
        self.is_update |= pieces.iter().any(|piece| piece.delta.is_some());
        self.pieces.extend(pieces);
        if self.offset < self.listed.header.size {
            self.reading = Some(reading);
            return Some(());
        }
        // No receiver completes the file without its last piece, so the check precedes that piece.
        if !reading.is_unchanged(&self.pieces, &reader.window) {
            return None;
        }
        if let Some((versions, signer)) = reader.versions.as_ref().zip(reading.signer) {
            let content = reading.content_id.root().map(|digest| dwcp_compression::id_of_digest(&digest));
            let version = Version {
                name: &self.listed.name,
                stamp: reading.spans.content.stamp(),
                content: content.unwrap_or(NO_CONTENT_ID),
            };
            if content.is_some() {
                versions.pending.push(&version, self.is_update);
            }
            self.record = Some(version.record(signer.finish()));
        }
        Some(())
    }
}

impl Reading {
    fn new(listed: &Listed, file: Content, reader: &FileReader) -> Self {
        let content = Arc::new(file);
        content.note_writers();
        Self {
            is_quiet: content.is_untouched(),
            content_id: SubtreeDigests::new(content.size()),
            spans: SpanReader {
                content,
                head: Arc::clone(&reader.head),
                first_piece: None,
                skips_holes: data_bytes(&listed.entry()) < listed.header.size,
                wants_signature: false,
                wants_content_id: false,
            },
            started: VecDeque::new(),
            digests: None,
            signer: None,
            matcher: None,
        }
    }

    /// Returns the span at `start`, and starts the following ones.
    fn next_span(&mut self, start: u64, window: &Window) -> Option<Span> {
        let current = self.started.pop_front();
        let depth = window.width(Operation::Read).clamp(SPANS_AHEAD_MIN, SPANS_AHEAD_MAX);
        let following = (start + SPAN_BYTES..self.spans.content.size()).step_by(SPAN_BYTES as usize);
        for offset in following.take(depth).skip(self.started.len()) {
            let spans = self.spans.clone();
            self.started.push_back(window.spawn(Operation::Read, move || spans.read(offset)));
        }
        current.map_or_else(|| self.spans.read(start), Task::wait)
    }

    /// Does the work that needs the spans in order.
    fn join(&mut self, span: Span) -> Vec<NewPiece> {
        let Span { mut pieces, signer, leaves } = span;
        let content = &self.spans.content;
        for (offset, leaf) in leaves {
            self.content_id.insert(offset, (content.size() - offset).min(CHUNK_BYTES.into()), leaf);
        }
        self.signer = self.signer.take().into_iter().chain(signer).reduce(Signer::join);
        for piece in &mut pieces {
            if let Some(digests) = &mut self.digests {
                digests.update(&piece.digest.unwrap_or_default());
            }
            if let Some((matcher, plain)) = self.matcher.as_mut().zip(piece.payload.content()) {
                piece.delta = matcher.encode(content, piece.offset, plain);
            }
            if !self.is_quiet {
                piece.checksum = None;
            }
            piece.has_small_files = content.size() <= SMALL_BYTES_MAX;
        }
        pieces
    }

    /// Applies the same check as a transfer. `pieces` are all pieces of a file that was read ahead.
    fn is_unchanged(&self, pieces: &VecDeque<NewPiece>, window: &Window) -> bool {
        let content = &self.spans.content;
        let Some(digests) = &self.digests else {
            // Without a hash for a second read, any new timestamp counts as a change.
            return content.has_same_stamp();
        };
        let spans = SpanReader { wants_signature: false, wants_content_id: false, ..self.spans.clone() };
        let matches = || match spans.first_piece {
            Some(_) => hash_digests(&spans, window) == Some(digests.finalize()),
            // The pieces have no digests yet, but are still in memory.
            None => has_pieces(&spans, pieces),
        };
        content.check_by(matches) == FinalCheck::Unchanged
    }
}

/// Reads the whole file, and returns the hash of its pieces' digests.
fn hash_digests(spans: &SpanReader, window: &Window) -> Option<blake3::Hash> {
    let digests_of = |start| {
        Some(
            spans
                .read(start)?
                .pieces
                .iter()
                .map(|piece| piece.digest.unwrap_or_default())
                .collect::<Vec<_>>(),
        )
    };
    let mut starts = (0..spans.content.size()).step_by(SPAN_BYTES as usize).peekable();
    let mut hasher = blake3::Hasher::new();
    while starts.peek().is_some() {
        for digests in
            window.map(Operation::Read, starts.by_ref().take(SPANS_AHEAD_MAX).collect(), digests_of)
        {
            hasher.update(digests?.as_flattened());
        }
    }
    Some(hasher.finalize())
}

/// Reads the whole file, and compares it with these pieces.
fn has_pieces(spans: &SpanReader, pieces: &VecDeque<NewPiece>) -> bool {
    let mut expected = pieces.iter().map(|piece| piece.payload.content());
    (0..spans.content.size()).step_by(SPAN_BYTES as usize).all(|start| {
        let span = spans.read(start);
        span.is_some_and(|span| {
            span.pieces.iter().all(|piece| expected.next() == Some(piece.payload.content()))
        })
    })
}

/// This ID matches no stored baseline, so the next version is encoded against the signature.
const NO_CONTENT_ID: ContentId = ContentId([0; 16]);
/// Direct reads have no readahead, and the disk should also work while a segment is flushed.
const SPANS_AHEAD_MIN: usize = 8;
const SPANS_AHEAD_MAX: usize = 16;
/// Up to this size, opening a file again costs about as much as reading it.
const SMALL_BYTES_MAX: u64 = 256 << 10;
/// A larger file that is mostly holes gets no deltas, because hashing its zeros would take too long.
const HOLES_HASHED_MAX: u64 = 64 << 20;

/// On a fast path, the search in a guessed previous version ends after this many bytes without a match.
const GUESSED_BYTES_MAX: u64 = 32 << 20;
