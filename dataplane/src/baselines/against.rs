//! A baseline that is ready to be searched. Small ones are searched whole, in memory; of large ones an index says where
//! to look, and each worker reads and indexes the part that it needs.
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use dwcp_engine::ZERO_CHUNK;
use dwcp_hde::{
    Baseline, BaselineError, Choice, CoarseIndex, ContentId, EncodedDelta, Encoder, Index, MemoryBaseline,
    Own, Window,
};

use super::archive::Unpacked;
use super::notes::name;
use super::{FileBaseline, Shared, shelf};

/// What the chunks of one file are sent as differences to. Shared by the workers.
pub struct Against {
    kind: Kind,
    given_up: AtomicBool,
    pub(super) unpacked: Unpacked,
}

enum Kind {
    Whole {
        baseline: FileBaseline,
        /// As long as anybody else keeps it.
        index: Weak<Index>,
        /// Where to look in it part by part; made when there was no room for the whole.
        coarse: OnceLock<Option<CoarseIndex>>,
    },
    Large {
        baseline: FileBaseline,
        coarse: Arc<CoarseIndex>,
        /// As long as anybody else keeps it.
        index: Weak<Index>,
    },
    /// Only the receiver has it.
    There(Shared),
}

/// Where things are in a baseline; made once, whoever searches it.
#[derive(Clone)]
pub enum Map {
    /// Of one that is searched whole.
    Whole(Arc<Index>),
    /// Of one that is not, and its index where that is not too large itself.
    Large(Arc<CoarseIndex>, Option<Arc<Index>>),
}

impl Map {
    /// Reads a baseline; none where its content is not that of its name.
    ///
    /// # Errors
    /// It cannot be read.
    pub fn draw(baseline: &FileBaseline) -> io::Result<Option<Self>> {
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

    /// Bytes of memory that it takes.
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

/// Where in the baseline a worker is with one file.
pub struct Ground {
    window: Window,
    /// The last chunk was looked for where its samples stand: it is nowhere else.
    is_sampled: bool,
    /// From the place of a chunk in the object to that of its like in the baseline.
    shift: i64,
    /// What the last chunk had in common with it.
    common: Common,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Common {
    /// Most: the next one most likely follows it there, too.
    Much,
    Some,
    /// Next to nothing.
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

impl Ground {
    /// The start, with so much of a large baseline in memory at a time.
    #[must_use]
    pub const fn new(window_bytes: u64) -> Self {
        Self { window: Window::of(window_bytes), is_sampled: false, shift: 0, common: Common::Some }
    }

    /// Bytes of memory held.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        self.window.memory_bytes()
    }

    /// Lets go of the memory, not of the place.
    pub fn rest(&mut self, window_bytes: u64) {
        self.window = Window::of(window_bytes);
    }
}

/// A chunk is told by an eighth of it.
fn samples(plain: &[u8]) -> impl Iterator<Item = &[u8]> {
    let step = (plain.len() / SAMPLES).max(1);
    plain.chunks(step).map(move |part| &part[..part.len().min(step.div_ceil(8))])
}

const SAMPLES: usize = 4;

/// How many of a chunk's samples stand where they are expected. In disk images and databases most do, and what is there
/// often, such as zeros, says little about any other place.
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

/// Whether all of a chunk stands there.
fn stands_at(baseline: &FileBaseline, place: u64, plain: &[u8]) -> bool {
    let mut there = [0; PART_BYTES];
    (0_u64..).step_by(PART_BYTES).zip(plain.chunks(PART_BYTES)).all(|(offset, here)| {
        let there = &mut there[..here.len()];
        baseline.read(place.saturating_add(offset), there).is_ok() && here == there
    })
}

const PART_BYTES: usize = 32 * 1024;

/// Longest baseline that is held in memory while an object is sent. Its index takes an eighth more.
pub const WHOLE_BYTES_MAX: u64 = 30 << 20;

/// Longest baseline that is indexed as a whole, though it is read in parts. An index takes an eighth of it.
const INDEXED_BYTES_MAX: u64 = 96 << 20;

impl Against {
    /// A baseline with its map.
    #[must_use]
    pub fn new(baseline: FileBaseline, map: Map) -> Self {
        let kind = match map {
            Map::Whole(index) => {
                Kind::Whole { baseline, index: Arc::downgrade(&index), coarse: OnceLock::new() }
            }
            Map::Large(coarse, index) => {
                let index = index.as_ref().map_or_else(Weak::new, Arc::downgrade);
                Kind::Large { baseline, coarse, index }
            }
        };
        Self { kind, given_up: AtomicBool::new(false), unpacked: Unpacked::default() }
    }

    /// What only the receiver has, as far as the file is like it.
    #[must_use]
    pub fn there(shared: Shared) -> Self {
        Self { kind: Kind::There(shared), given_up: AtomicBool::new(false), unpacked: Unpacked::default() }
    }

    /// The version that is here; none where only the receiver has it.
    #[must_use]
    pub fn content(&self) -> Option<ContentId> {
        self.baseline().map(Baseline::id)
    }

    /// What its blocks name.
    pub(super) fn names(&self) -> ContentId {
        match &self.kind {
            Kind::Whole { baseline, .. } | Kind::Large { baseline, .. } => baseline.id(),
            Kind::There(shared) => shared.content,
        }
    }

    pub(super) const fn baseline(&self) -> Option<&FileBaseline> {
        match &self.kind {
            Kind::Whole { baseline, .. } | Kind::Large { baseline, .. } => Some(baseline),
            Kind::There(_) => None,
        }
    }

    /// The receiver cannot use it.
    pub fn give_up(&self) {
        self.given_up.store(true, Ordering::Relaxed);
    }

    /// Whether differences to it are still to be sent.
    #[must_use]
    pub fn is_of_use(&self) -> bool {
        !self.given_up.load(Ordering::Relaxed)
    }

    /// Writes a block that stands for the bytes of a file at `offset`; none where it is better sent without this.
    pub fn encode(
        &self,
        encoder: &mut Encoder,
        ground: &mut Ground,
        chunk: (u64, &[u8]),
        level: u8,
        out: &mut [u8],
    ) -> Option<EncodedDelta> {
        self.encode_in(encoder, ground, chunk, None, level, out)
    }

    /// The same for a chunk that may repeat others of its `own` file.
    pub(super) fn encode_in(
        &self,
        encoder: &mut Encoder,
        ground: &mut Ground,
        (offset, plain): (u64, &[u8]),
        mut own: Option<&mut Own<'_>>,
        level: u8,
        out: &mut [u8],
    ) -> Option<EncodedDelta> {
        if ZERO_CHUNK.get(..plain.len()) == Some(plain) {
            // They stand in many places: to look for the best one takes long, and would lead what follows astray.
            let encoded = encoder.encode(plain, Choice::ZSTD_3, out).ok()?;
            return Some(EncodedDelta { encoded, hint_next: 0, literals: 0 });
        }
        if let Kind::There(Shared { content, copied }) = &self.kind {
            let encoded = encoder.encode_copies((offset, plain), own, (*content, copied), level, out).ok()?;
            return Some(EncodedDelta { encoded, hint_next: 0, literals: 0 });
        }
        if ground.common == Common::Nothing && !self.has_any_of(&ground.window, plain) {
            return None;
        }
        let hint = offset.saturating_add_signed(ground.shift);
        let mut encoded = self.encode_at(encoder, ground, (hint, plain, own.as_deref_mut()), level, out);
        let common = |encoded: &Option<EncodedDelta>| {
            Common::of(plain.len(), encoded.as_ref().map_or(plain.len(), |encoded| encoded.literals))
        };
        if std::mem::replace(&mut ground.common, common(&encoded)) == Common::Much
            && ground.common != Common::Much
            && !ground.is_sampled
            && self.is_elsewhere(&ground.window, (hint, plain))
        {
            // It does not follow the last one.
            encoded = self.encode_at(encoder, ground, (hint, plain, own), level, out);
            ground.common = common(&encoded);
        }
        let encoded = encoded?;
        let end = offset + plain.len() as u64;
        ground.shift = (encoded.hint_next as i64).wrapping_sub(end as i64);
        Some(encoded)
    }

    /// Whether anything of these bytes stands in the baseline, as far as is quickly seen. Where a file is like a former
    /// one in a part only, the rest is not to be searched in vain.
    fn has_any_of(&self, window: &Window, plain: &[u8]) -> bool {
        let by_parts = |coarse: &CoarseIndex, index: &Weak<Index>| {
            let index = index.upgrade();
            samples(plain).any(|sample| window.has_any_of(index.as_deref(), sample))
                || coarse.has_any_of(plain)
        };
        match &self.kind {
            Kind::Whole { baseline, index, coarse } => {
                let draw = |bytes: &[u8]| index.upgrade().unwrap_or_else(|| Arc::new(Index::new(bytes)));
                match shelf::take(baseline, draw) {
                    Some(book) => book.content().is_none_or(|(all, index)| {
                        samples(plain).any(|sample| index.has_any_of(all, 0, sample))
                    }),
                    None => {
                        coarse.get().and_then(Option::as_ref).is_none_or(|coarse| by_parts(coarse, index))
                    }
                }
            }
            Kind::Large { coarse, index, .. } => by_parts(coarse, index),
            Kind::There(_) => true,
        }
    }

    /// Whether a chunk most likely belongs to another part of a large baseline than the one at hand.
    fn is_elsewhere(&self, window: &Window, (hint, plain): (u64, &[u8])) -> bool {
        let (baseline, coarse) = match &self.kind {
            Kind::Whole { baseline, coarse, .. } => (baseline, coarse.get().and_then(Option::as_ref)),
            Kind::Large { baseline, coarse, .. } => (baseline, Some(&**coarse)),
            Kind::There(_) => return false,
        };
        let length = baseline.length();
        let place = coarse.map(|coarse| coarse.locate(plain, hint).min(length));
        place.is_some_and(|place| !window.surrounds(place, plain.len() as u64, length))
    }

    fn encode_at(
        &self,
        encoder: &mut Encoder,
        ground: &mut Ground,
        (hint, plain, own): (u64, &[u8], Option<&mut Own<'_>>),
        level: u8,
        out: &mut [u8],
    ) -> Option<EncodedDelta> {
        match &self.kind {
            Kind::Whole { baseline, index, coarse } => {
                let draw = |bytes: &[u8]| index.upgrade().unwrap_or_else(|| Arc::new(Index::new(bytes)));
                if let Some(book) = shelf::take(baseline, draw) {
                    let (bytes, index) = book.content()?;
                    let whole = MemoryBaseline::named(baseline.id(), bytes);
                    let against = dwcp_hde::Against::whole(&whole, index)?;
                    return encoder.encode_delta_in((plain, own), &against, hint, level, out).ok();
                }
                let draw = || CoarseIndex::new(baseline).inspect_err(|error| self.lost(baseline, error)).ok();
                let part = (baseline, coarse.get_or_init(draw).as_ref()?, index);
                self.encode_by_parts(encoder, ground, part, (hint, plain, own), level, out)
            }
            Kind::Large { baseline, coarse, index } => self.encode_by_parts(
                encoder,
                ground,
                (baseline, coarse, index),
                (hint, plain, own),
                level,
                out,
            ),
            Kind::There(_) => None,
        }
    }

    fn encode_by_parts(
        &self,
        encoder: &mut Encoder,
        ground: &mut Ground,
        (baseline, coarse, index): (&FileBaseline, &CoarseIndex, &Weak<Index>),
        (hint, plain, own): (u64, &[u8], Option<&mut Own<'_>>),
        level: u8,
        out: &mut [u8],
    ) -> Option<EncodedDelta> {
        let samples = samples_at(baseline, hint, plain);
        if samples == SAMPLES && stands_at(baseline, hint, plain) {
            // Nothing is indexed for that.
            return encoder.encode_same(plain, (baseline.id(), hint), out).ok();
        }
        ground.is_sampled = samples * 2 >= SAMPLES;
        let is_there = ground.common == Common::Much || ground.is_sampled;
        let place = if is_there { hint } else { coarse.locate(plain, hint) };
        let index = index.upgrade();
        let found: Result<_, BaselineError> =
            ground.window.against(baseline, index.as_deref(), (place, plain.len() as u64));
        let against = found.inspect_err(|error| self.lost(baseline, error)).ok()?;
        encoder.encode_delta_in((plain, own), &against, hint, level, out).ok()
    }

    /// Whether a worker needs memory of its own to search it.
    #[must_use]
    pub fn needs_window(&self) -> bool {
        match &self.kind {
            Kind::Whole { coarse, .. } => coarse.get().is_some(),
            Kind::Large { .. } => true,
            Kind::There(_) => false,
        }
    }

    pub(super) fn lost(&self, baseline: &FileBaseline, error: &BaselineError) {
        let content = name(baseline.id());
        tracing::warn!(%content, %error, "a kept version cannot be searched: no more differences to it are sent");
        self.give_up();
    }
}

impl Drop for Against {
    fn drop(&mut self) {
        if let Kind::Whole { baseline, .. } = &self.kind {
            shelf::put_away(baseline.id());
        }
    }
}

#[cfg(test)]
mod tests {
    use dwcp_hde::BlockCodec;

    use super::*;

    const CHUNK: usize = 512 << 10;

    /// A baseline, and its map, which is of use as long as somebody has it.
    fn against(bytes: &[u8]) -> (Against, Map) {
        let file = tempfile::tempfile().unwrap();
        std::os::unix::fs::FileExt::write_all_at(&file, bytes, 0).unwrap();
        let baseline = FileBaseline::new(file.into(), dwcp_hde::content_id(bytes), bytes.len() as u64);
        let map = Map::draw(&baseline).unwrap().unwrap();
        (Against::new(baseline, map.clone()), map)
    }

    fn encode(against: &Against, ground: &mut Ground, offset: usize, plain: &[u8]) -> EncodedDelta {
        let mut encoder = Encoder::new(dwcp_hde::Limits::new(CHUNK as u32, 1000).unwrap());
        let mut out = vec![0; dwcp_hde::encoded_length_max(CHUNK)];
        against.encode(&mut encoder, ground, (offset as u64, plain), 3, &mut out).unwrap()
    }

    /// A chunk of a disk image has little but zeros, and what else it has stands in many places.
    #[test]
    fn what_is_where_it_was_is_looked_for_nowhere_else() {
        let mark = crate::node::noise(20_000, 5);
        let mut bytes = vec![0; 40 << 20];
        for start in (0..bytes.len()).step_by(1 << 20).chain((30 << 20..31 << 20).step_by(64 << 10)) {
            bytes[start..start + mark.len()].copy_from_slice(&mark);
        }
        let (against, _map) = against(&bytes);
        let coded = encode(&against, &mut Ground::new(4 << 20), 0, &bytes[..CHUNK]);
        assert_eq!((coded.encoded.codec, coded.hint_next), (BlockCodec::Same, CHUNK as u64));
    }

    #[test]
    fn zeros_are_looked_for_nowhere_and_new_content_once() {
        let bytes = crate::node::noise(40 << 20, 5);
        let (against, _map) = against(&bytes);
        let mut ground = Ground::new(4 << 20);
        let zeros = encode(&against, &mut ground, 0, &[0; CHUNK]).encoded;
        assert!(zeros.codec == BlockCodec::Zstd && zeros.length < 200, "{zeros:?}");
        assert_eq!((ground.shift, ground.memory_bytes()), (0, 0));
        let changed = [&b"changed"[..], &bytes[..CHUNK - 7]].concat();
        encode(&against, &mut ground, 0, &changed);
        let is_elsewhere = |plain: &[u8]| against.is_elsewhere(&ground.window, (CHUNK as u64, plain));
        assert!(!is_elsewhere(&crate::node::noise(CHUNK, 6)), "no other part has more of it");
        assert!(!is_elsewhere(&bytes[CHUNK..2 * CHUNK]) && is_elsewhere(&bytes[30 << 20..][..CHUNK]));
    }

    #[test]
    fn a_chunk_is_told_by_samples_from_all_over_it() {
        let plain: Vec<u8> = (0..=255).collect();
        let starts: Vec<u8> = samples(&plain).map(|sample| sample[0]).collect();
        assert_eq!(starts, [0, 64, 128, 192]);
        assert!(samples(&plain).all(|sample| sample.len() == 8));
        assert_eq!(samples(&[1, 2, 3]).flatten().count(), 3);
        assert_eq!(samples(&[]).count(), 0);
    }
}
