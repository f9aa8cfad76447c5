//! A baseline prepared for delta encoding. A small baseline is searched in memory as a whole. For a large one, a coarse
//! index locates the matching region, and each worker reads and indexes only that region.
mod archive_index;

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use dwcp_compression::{
    Baseline, BaselineError, Choice, CoarseIndex, ContentId, EncodedDelta, Encoder, Index, MemoryBaseline,
    ObjectHistory, Window,
};
use dwcp_engine::ZERO_CHUNK;

use self::archive_index::LazyArchiveIndex;
use crate::metadata::name;
use crate::{CommonRanges, ComparedRanges, FileBaseline, memory_cache};

/// The baseline that one file's chunks are delta-encoded against. Shared by all workers.
pub struct PreparedBaseline {
    kind: Kind,
    is_disabled: AtomicBool,
    /// Replaces the ranges of [`Kind::Remote`] for a file that is compared while it is sent.
    compared: Option<ComparedRanges>,
    pub(crate) unpacked: LazyArchiveIndex,
}

enum Kind {
    Whole {
        baseline: FileBaseline,
        /// Valid while the index cache or the memory cache holds it.
        index: Weak<Index>,
        /// Built on demand if the memory cache has no space for the whole baseline.
        coarse: OnceLock<Option<CoarseIndex>>,
    },
    Large {
        baseline: FileBaseline,
        coarse: Arc<CoarseIndex>,
        /// Valid while the index cache holds it.
        index: Weak<Index>,
    },
    /// Only the receiver has the baseline; its signature gave these matching ranges.
    Remote(CommonRanges),
}

/// The match index of a baseline. It is built once and shared by all searches.
#[derive(Clone)]
pub enum BaselineIndex {
    /// The full index of a baseline that is searched in memory.
    Whole(Arc<Index>),
    /// The coarse index of a large baseline, and its full index if that is small enough.
    Large(Arc<CoarseIndex>, Option<Arc<Index>>),
}

impl BaselineIndex {
    /// Reads and indexes a baseline. Returns `None` if its content does not match its content ID.
    ///
    /// # Errors
    /// Fails if the baseline cannot be read.
    pub fn build(baseline: &FileBaseline) -> io::Result<Option<Self>> {
        if baseline.length() <= WHOLE_BYTES_MAX {
            let bytes = baseline.load()?;
            return Ok(baseline.is(&bytes).then(|| Self::Whole(Arc::new(Index::new(&bytes)))));
        }
        if !baseline.verify()? {
            return Ok(None);
        }
        let coarse = CoarseIndex::new(baseline).map_err(io::Error::other)?;
        let is_indexed = baseline.length() <= INDEXED_BYTES_MAX;
        let index = is_indexed.then(|| Index::read(baseline)).transpose().map_err(io::Error::other)?;
        Ok(Some(Self::Large(Arc::new(coarse), index.map(Arc::new))))
    }

    /// Memory used, in bytes.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        match self {
            Self::Whole(index) => index.memory_bytes(),
            Self::Large(coarse, index) => {
                coarse.memory_bytes() + index.as_ref().map_or(0, |index| index.memory_bytes())
            }
        }
    }
}

/// One worker's position in the baseline while it encodes one file.
pub struct SearchCursor {
    window: Window,
    /// Samples confirmed the last chunk's position, so no other region needs to be searched.
    is_sampled: bool,
    /// Offset of the matching data in the baseline, minus the chunk's offset in the object.
    shift: i64,
    /// How much of the last chunk matched.
    common: Common,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Common {
    /// Most of it, so the next chunk probably matches the bytes that follow.
    Much,
    Some,
    /// Almost nothing.
    Nothing,
}

impl Common {
    fn of(length: usize, literals: usize) -> Self {
        match literals {
            _ if literals >= length / 16 * 15 => Self::Nothing,
            _ if literals <= length / 4 => Self::Much,
            _ => Self::Some,
        }
    }
}

impl SearchCursor {
    /// Creates a cursor that holds up to `window_bytes` of a large baseline in memory.
    #[must_use]
    pub const fn new(window_bytes: u64) -> Self {
        Self { window: Window::of(window_bytes), is_sampled: false, shift: 0, common: Common::Some }
    }

    /// Memory used, in bytes.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        self.window.memory_bytes()
    }

    /// Frees the window but keeps the position.
    pub fn release_window(&mut self, window_bytes: u64) {
        self.window = Window::of(window_bytes);
    }
}

/// Returns evenly spaced samples that cover an eighth of the chunk.
fn samples(plain: &[u8]) -> impl Iterator<Item = &[u8]> {
    let step = (plain.len() / SAMPLES).max(1);
    plain.chunks(step).map(move |part| &part[..part.len().min(step.div_ceil(8))])
}

const SAMPLES: usize = 4;

/// Counts the chunk's samples that match the baseline at the expected offset. In disk images and databases, most data
/// stays in place. Data that occurs often, such as zeros, is poor evidence that the chunk has moved.
fn samples_at(baseline: &FileBaseline, place: u64, plain: &[u8]) -> usize {
    let step = (plain.len() / SAMPLES).max(1);
    let mut there = [0; SAMPLE_BYTES];
    let offsets = (0..plain.len()).step_by(step).take(SAMPLES);
    let equal = offsets.filter(|&offset| {
        let here = &plain[offset..plain.len().min(offset + SAMPLE_BYTES)];
        let there = &mut there[..here.len()];
        baseline.read(place.saturating_add(offset as u64), there).is_ok() && here == there
    });
    equal.count()
}

const SAMPLE_BYTES: usize = 256;

/// Whether the whole chunk equals the baseline at this offset.
fn matches_at(baseline: &FileBaseline, place: u64, plain: &[u8]) -> bool {
    let mut there = [0; PART_BYTES];
    (0_u64..).step_by(PART_BYTES).zip(plain.chunks(PART_BYTES)).all(|(offset, here)| {
        let there = &mut there[..here.len()];
        baseline.read(place.saturating_add(offset), there).is_ok() && here == there
    })
}

const PART_BYTES: usize = 32 * 1024;

/// Largest baseline that is held in memory while an object is sent. Its index adds an eighth.
pub(crate) const WHOLE_BYTES_MAX: u64 = 30 << 20;

/// Largest baseline that gets a full index although it is read in regions. The index is an eighth of its size.
const INDEXED_BYTES_MAX: u64 = 96 << 20;

/// A chunk of the file that is being encoded.
#[derive(Debug, Clone, Copy)]
pub struct Chunk<'a> {
    /// Its offset in the file.
    pub offset: u64,
    /// Its uncompressed content.
    pub plain: &'a [u8],
}

/// The data to search for.
struct Query<'a, 'b> {
    /// Its expected offset in the baseline.
    hint: u64,
    plain: &'a [u8],
    /// The earlier chunks of its own file, if it may copy from them.
    own: Option<&'a mut ObjectHistory<'b>>,
}

/// A baseline that is searched through a window, because it is not in memory as a whole.
struct Windowed<'a> {
    baseline: &'a FileBaseline,
    coarse: &'a CoarseIndex,
    index: &'a Weak<Index>,
}

impl PreparedBaseline {
    /// Combines a baseline with its index.
    #[must_use]
    pub fn new(baseline: FileBaseline, map: BaselineIndex) -> Self {
        let kind = match map {
            BaselineIndex::Whole(index) => {
                Kind::Whole { baseline, index: Arc::downgrade(&index), coarse: OnceLock::new() }
            }
            BaselineIndex::Large(coarse, index) => {
                let index = index.as_ref().map_or_else(Weak::new, Arc::downgrade);
                Kind::Large { baseline, coarse, index }
            }
        };
        Self {
            kind,
            compared: None,
            is_disabled: AtomicBool::new(false),
            unpacked: LazyArchiveIndex::default(),
        }
    }

    /// Creates a baseline that only the receiver has, from the ranges that it shares with the file.
    #[must_use]
    pub fn remote(shared: CommonRanges) -> Self {
        Self {
            kind: Kind::Remote(shared),
            compared: None,
            is_disabled: AtomicBool::new(false),
            unpacked: LazyArchiveIndex::default(),
        }
    }

    /// Creates a baseline that only the receiver has, and whose matching ranges become known while the file is sent.
    #[must_use]
    pub fn comparing(content: ContentId) -> Self {
        let mut baseline = Self::remote(CommonRanges { content, copied: Vec::new() });
        baseline.compared = Some(ComparedRanges::default());
        baseline
    }

    /// The matching ranges of a baseline from [`Self::comparing`].
    #[must_use]
    pub const fn compared(&self) -> Option<&ComparedRanges> {
        self.compared.as_ref()
    }

    /// The bytes that the file shares with a baseline from [`Self::remote`].
    pub(crate) fn shared_bytes(&self) -> Option<u64> {
        match &self.kind {
            Kind::Remote(shared) => Some(shared.bytes()),
            Kind::Whole { .. } | Kind::Large { .. } => None,
        }
    }

    /// The content ID of the local baseline, or `None` if only the receiver has it.
    #[must_use]
    pub fn content(&self) -> Option<ContentId> {
        self.baseline().map(Baseline::id)
    }

    /// The content ID that delta blocks reference.
    pub(crate) fn referenced_id(&self) -> ContentId {
        match &self.kind {
            Kind::Whole { baseline, .. } | Kind::Large { baseline, .. } => baseline.id(),
            Kind::Remote(shared) => shared.content,
        }
    }

    pub(crate) const fn baseline(&self) -> Option<&FileBaseline> {
        match &self.kind {
            Kind::Whole { baseline, .. } | Kind::Large { baseline, .. } => Some(baseline),
            Kind::Remote(_) => None,
        }
    }

    /// Disables this baseline, for example because the receiver cannot use it.
    pub fn disable(&self) {
        self.is_disabled.store(true, Ordering::Relaxed);
    }

    /// Whether deltas against this baseline may still be sent.
    #[must_use]
    pub fn is_enabled(&self) -> bool {
        !self.is_disabled.load(Ordering::Relaxed)
    }

    /// Encodes the chunk at `offset` as a delta block. Returns `None` if it is better sent without the baseline.
    pub fn encode(
        &self,
        encoder: &mut Encoder,
        cursor: &mut SearchCursor,
        chunk: Chunk<'_>,
        level: u8,
        out: &mut [u8],
    ) -> Option<EncodedDelta> {
        self.encode_in(encoder, cursor, chunk, None, level, out)
    }

    /// Like [`Self::encode`], but the block may also copy from earlier chunks of its `own` file.
    pub(crate) fn encode_in(
        &self,
        encoder: &mut Encoder,
        cursor: &mut SearchCursor,
        chunk: Chunk<'_>,
        mut own: Option<&mut ObjectHistory<'_>>,
        level: u8,
        out: &mut [u8],
    ) -> Option<EncodedDelta> {
        let Chunk { offset, plain } = chunk;
        if ZERO_CHUNK.get(..plain.len()) == Some(plain) {
            // Zeros match in many places. Finding the best match is slow and would mislead the search for the next
            // chunk.
            let encoded = encoder.encode(plain, Choice::ZSTD_3, out).ok()?;
            return Some(EncodedDelta { encoded, hint_next: 0, literals: 0 });
        }
        if let Kind::Remote(CommonRanges { content, copied }) = &self.kind {
            let compared = self.compared().map(|ranges| ranges.copies(offset, plain.len() as u64));
            let copied = compared.as_ref().unwrap_or(copied);
            let encoded = encoder
                .encode_copies(
                    offset,
                    plain,
                    own,
                    dwcp_compression::RemoteBaseline { id: *content, copied },
                    level,
                    out,
                )
                .ok()?;
            return Some(EncodedDelta { encoded, hint_next: 0, literals: 0 });
        }
        if cursor.common == Common::Nothing && !self.has_any_of(&cursor.window, plain) {
            return None;
        }
        let hint = offset.saturating_add_signed(cursor.shift);
        let mut encoded =
            self.encode_at(encoder, cursor, Query { hint, plain, own: own.as_deref_mut() }, level, out);
        let common = |encoded: &Option<EncodedDelta>| {
            Common::of(plain.len(), encoded.as_ref().map_or(plain.len(), |encoded| encoded.literals))
        };
        if std::mem::replace(&mut cursor.common, common(&encoded)) == Common::Much
            && cursor.common != Common::Much
            && !cursor.is_sampled
            && self.is_elsewhere(&cursor.window, hint, plain)
        {
            // The chunk does not continue the previous match, so search another region.
            encoded = self.encode_at(encoder, cursor, Query { hint, plain, own }, level, out);
            cursor.common = common(&encoded);
        }
        let encoded = encoded?;
        let end = offset + plain.len() as u64;
        cursor.shift = (encoded.hint_next as i64).wrapping_sub(end as i64);
        Some(encoded)
    }

    /// A quick test for whether any of these bytes occur in the baseline. It avoids full searches in the new parts of a
    /// partly similar file.
    fn has_any_of(&self, window: &Window, plain: &[u8]) -> bool {
        let by_parts = |coarse: &CoarseIndex, index: &Weak<Index>| {
            let index = index.upgrade();
            samples(plain).any(|sample| window.has_any_of(index.as_deref(), sample))
                || coarse.has_any_of(plain)
        };
        match &self.kind {
            Kind::Whole { baseline, index, coarse } => {
                let draw = |bytes: &[u8]| index.upgrade().unwrap_or_else(|| Arc::new(Index::new(bytes)));
                match memory_cache::take(baseline, draw) {
                    Some(book) => book.content().is_none_or(|(all, index)| {
                        samples(plain).any(|sample| index.has_any_of(all, 0, sample))
                    }),
                    None => {
                        coarse.get().and_then(Option::as_ref).is_none_or(|coarse| by_parts(coarse, index))
                    }
                }
            }
            Kind::Large { coarse, index, .. } => by_parts(coarse, index),
            Kind::Remote(_) => true,
        }
    }

    /// Whether the chunk probably matches a region of the baseline outside the current window.
    fn is_elsewhere(&self, window: &Window, hint: u64, plain: &[u8]) -> bool {
        let (baseline, coarse) = match &self.kind {
            Kind::Whole { baseline, coarse, .. } => (baseline, coarse.get().and_then(Option::as_ref)),
            Kind::Large { baseline, coarse, .. } => (baseline, Some(&**coarse)),
            Kind::Remote(_) => return false,
        };
        let length = baseline.length();
        let place = coarse.map(|coarse| coarse.locate(plain, hint).min(length));
        place.is_some_and(|place| !window.surrounds(place, plain.len() as u64, length))
    }

    fn encode_at(
        &self,
        encoder: &mut Encoder,
        cursor: &mut SearchCursor,
        query: Query<'_, '_>,
        level: u8,
        out: &mut [u8],
    ) -> Option<EncodedDelta> {
        let Query { hint, plain, own } = query;
        match &self.kind {
            Kind::Whole { baseline, index, coarse } => {
                let draw = |bytes: &[u8]| index.upgrade().unwrap_or_else(|| Arc::new(Index::new(bytes)));
                if let Some(book) = memory_cache::take(baseline, draw) {
                    let (bytes, index) = book.content()?;
                    let whole = MemoryBaseline::with_id(baseline.id(), bytes);
                    let against = dwcp_compression::MatchContext::whole(&whole, index)?;
                    return encoder.encode_delta_in(plain, own, &against, hint, level, out).ok();
                }
                let draw = || {
                    CoarseIndex::new(baseline).inspect_err(|error| self.on_read_error(baseline, error)).ok()
                };
                let part = Windowed { baseline, coarse: coarse.get_or_init(draw).as_ref()?, index };
                self.encode_by_parts(encoder, cursor, part, Query { hint, plain, own }, level, out)
            }
            Kind::Large { baseline, coarse, index } => self.encode_by_parts(
                encoder,
                cursor,
                Windowed { baseline, coarse, index },
                Query { hint, plain, own },
                level,
                out,
            ),
            Kind::Remote(_) => None,
        }
    }

    fn encode_by_parts(
        &self,
        encoder: &mut Encoder,
        cursor: &mut SearchCursor,
        windowed: Windowed<'_>,
        query: Query<'_, '_>,
        level: u8,
        out: &mut [u8],
    ) -> Option<EncodedDelta> {
        let Windowed { baseline, coarse, index } = windowed;
        let Query { hint, plain, own } = query;
        let samples = samples_at(baseline, hint, plain);
        if samples == SAMPLES && matches_at(baseline, hint, plain) {
            // An identical chunk needs no index.
            return encoder.encode_same(plain, baseline.id(), hint, out).ok();
        }
        cursor.is_sampled = samples * 2 >= SAMPLES;
        let is_at_hint = cursor.common == Common::Much || cursor.is_sampled;
        let place = if is_at_hint { hint } else { coarse.locate(plain, hint) };
        let index = index.upgrade();
        let found: Result<_, BaselineError> =
            cursor.window.against(baseline, index.as_deref(), place, plain.len() as u64);
        let against = found.inspect_err(|error| self.on_read_error(baseline, error)).ok()?;
        encoder.encode_delta_in(plain, own, &against, hint, level, out).ok()
    }

    /// Whether a worker needs its own window in memory to search this baseline.
    #[must_use]
    pub fn needs_window(&self) -> bool {
        match &self.kind {
            Kind::Whole { coarse, .. } => coarse.get().is_some(),
            Kind::Large { .. } => true,
            Kind::Remote(_) => false,
        }
    }

    pub(crate) fn on_read_error(&self, baseline: &FileBaseline, error: &BaselineError) {
        let content = name(baseline.id());
        tracing::warn!(%content, %error, "cannot search a stored baseline; no more deltas are sent against it");
        self.disable();
    }
}

impl Drop for PreparedBaseline {
    fn drop(&mut self) {
        if let Kind::Whole { baseline, .. } = &self.kind {
            memory_cache::evict(baseline.id());
        }
    }
}

#[cfg(test)]
mod tests {
    use dwcp_compression::BlockCodec;

    use super::*;

    const CHUNK: usize = 512 << 10;

    /// Returns a baseline and its index, which the caller must keep alive.
    fn against(bytes: &[u8]) -> (PreparedBaseline, BaselineIndex) {
        let file = tempfile::tempfile().unwrap();
        std::os::unix::fs::FileExt::write_all_at(&file, bytes, 0).unwrap();
        let baseline =
            FileBaseline::new(file.into(), dwcp_compression::content_id(bytes), bytes.len() as u64);
        let map = BaselineIndex::build(&baseline).unwrap().unwrap();
        (PreparedBaseline::new(baseline, map.clone()), map)
    }

    fn encode(
        against: &PreparedBaseline,
        cursor: &mut SearchCursor,
        offset: usize,
        plain: &[u8],
    ) -> EncodedDelta {
        let mut encoder = Encoder::new(dwcp_compression::Limits::new(CHUNK as u32, 1000).unwrap());
        let mut out = vec![0; dwcp_compression::encoded_length_max(CHUNK)];
        against.encode(&mut encoder, cursor, Chunk { offset: offset as u64, plain }, 3, &mut out).unwrap()
    }

    /// A chunk of a disk image is mostly zeros, and its other data occurs in many places.
    #[test]
    fn chunk_at_its_old_offset_needs_no_search() {
        let mark = dwcp_testkit::data::random_bytes(20_000, 5);
        let mut bytes = vec![0; 40 << 20];
        for start in (0..bytes.len()).step_by(1 << 20).chain((30 << 20..31 << 20).step_by(64 << 10)) {
            bytes[start..start + mark.len()].copy_from_slice(&mark);
        }
        let (against, _map) = against(&bytes);
        let coded = encode(&against, &mut SearchCursor::new(4 << 20), 0, &bytes[..CHUNK]);
        assert_eq!((coded.encoded.codec, coded.hint_next), (BlockCodec::Same, CHUNK as u64));
    }

    #[test]
    fn zeros_are_not_searched_and_new_content_is_searched_once() {
        let bytes = dwcp_testkit::data::random_bytes(40 << 20, 5);
        let (against, _map) = against(&bytes);
        let mut cursor = SearchCursor::new(4 << 20);
        let zeros = encode(&against, &mut cursor, 0, &[0; CHUNK]).encoded;
        assert!(zeros.codec == BlockCodec::Zstd && zeros.length < 200, "{zeros:?}");
        assert_eq!((cursor.shift, cursor.memory_bytes()), (0, 0));
        let changed = [&b"changed"[..], &bytes[..CHUNK - 7]].concat();
        encode(&against, &mut cursor, 0, &changed);
        let is_elsewhere = |plain: &[u8]| against.is_elsewhere(&cursor.window, CHUNK as u64, plain);
        assert!(!is_elsewhere(&dwcp_testkit::data::random_bytes(CHUNK, 6)), "no other region matches better");
        assert!(!is_elsewhere(&bytes[CHUNK..2 * CHUNK]) && is_elsewhere(&bytes[30 << 20..][..CHUNK]));
    }

    #[test]
    fn samples_are_spread_over_the_chunk() {
        let plain: Vec<u8> = (0..=255).collect();
        let starts: Vec<u8> = samples(&plain).map(|sample| sample[0]).collect();
        assert_eq!(starts, [0, 64, 128, 192]);
        assert!(samples(&plain).all(|sample| sample.len() == 8));
        assert_eq!(samples(&[1, 2, 3]).flatten().count(), 3);
        assert_eq!(samples(&[]).count(), 0);
    }
}
