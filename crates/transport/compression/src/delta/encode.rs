//! Encodes the payload of `Same` and `Delta` blocks. [`crate::Encoder`] writes the header, and falls back to plain
//! compression if the delta does not fit.
use dwcp_abi::wire::{BlockCodec, DELTA_SEGMENT_BYTES_MIN, DeltaHead, DeltaKind, STREAMS};
use zstd_safe::CCtx;

use super::apply::{CopyRange, gather_context};
use super::matcher::{Segment, find};
use super::self_match::{ObjectHistory, Pages};
use super::stream_frames::{self, Out};
use super::streams::{Run, Streams, find_runs};
use super::table_match::Tables;
use super::{Index, literal_context, word_diff};
use crate::Baseline;

/// A baseline prepared for matching: the baseline, the in-memory window that is searched, and an index.
#[derive(Clone, Copy)]
pub struct MatchContext<'a> {
    /// The whole baseline.
    pub baseline: &'a dyn Baseline,
    /// The part that is searched.
    pub window: &'a [u8],
    /// Offset of the window in the baseline.
    pub window_offset: u64,
    /// An index of the window, or of a larger part of the baseline.
    pub index: &'a Index,
    /// Offset of the indexed part in the baseline.
    pub index_offset: u64,
}

impl<'a> MatchContext<'a> {
    /// Uses a whole baseline as the window. Returns `None` if it is not in memory.
    #[must_use]
    pub fn whole(baseline: &'a dyn Baseline, index: &'a Index) -> Option<Self> {
        let window = baseline.bytes()?;
        Some(Self { baseline, window, window_offset: 0, index, index_offset: 0 })
    }
}

/// A block to encode.
pub(crate) struct Target<'a, 'b> {
    pub(crate) plain: &'a [u8],
    /// The earlier part of the block's object, if the block may copy from it.
    pub(crate) own: Option<&'a mut ObjectHistory<'b>>,
}

/// What [`DeltaEncoder::write`] needs besides the streams.
#[derive(Clone, Copy)]
struct Payload<'a> {
    plain: &'a [u8],
    /// The earlier part of the object, if the block references pages of it.
    object: Option<&'a dyn Baseline>,
    kind: DeltaKind,
    level: u8,
}

/// The result of encoding a block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Coded {
    pub(crate) codec: BlockCodec,
    pub(crate) length: usize,
    pub(crate) hint_next: u64,
    pub(crate) literals: usize,
}

/// Encodes blocks against baselines. Its reusable buffers total at most three times the longest block plus 2 MiB, not
/// counting Zstandard's.
#[derive(Default)]
pub(crate) struct DeltaEncoder {
    segments: Vec<Segment>,
    places: Vec<CopyRange>,
    runs: Vec<Run>,
    tables: Tables,
    streams: Streams,
    near: Vec<u8>,
    pages: Pages,
    trial: Vec<u8>,
}

impl DeltaEncoder {
    /// Encodes `plain`, whose first byte is expected at baseline offset `hint`. Returns `None` if the result does not
    /// fit in `out`.
    pub(crate) fn encode(
        &mut self,
        context: &mut CCtx<'static>,
        target: Target<'_, '_>,
        against: &MatchContext<'_>,
        hint: u64,
        level: u8,
        out: &mut [u8],
    ) -> Option<Coded> {
        let Target { plain, own } = target;
        let MatchContext { window, window_offset, index, .. } = *against;
        let before = usize::try_from(window_offset.checked_sub(against.index_offset)?).ok()?;
        let window = &window[..window.len().min(index.covered_bytes().saturating_sub(before))];
        let start = hint.saturating_sub(window_offset).min(window.len() as u64) as usize;
        find(plain, window, index, before, start, &mut self.segments);
        self.runs.clear();
        find_runs(plain, window, &self.segments, &mut self.runs);
        self.streams.clear();
        let covered = self.segments.iter().map(|segment| segment.length).sum();
        self.tables.improve(plain, window, start, &mut self.segments, &mut self.runs);
        let last = self.segments.last();
        let hint_next = last.map_or(hint.saturating_add(plain.len() as u64), |last| {
            window_offset + (last.base_end() + plain.len() - last.target_end()) as u64
        });
        if let ([whole], []) = (&self.segments[..], &self.runs[..])
            && whole.length == plain.len()
        {
            out.get_mut(..8)?.copy_from_slice(&(window_offset + whole.base as u64).to_le_bytes());
            return Some(Coded { codec: BlockCodec::Same, length: 8, hint_next, literals: 0 });
        }
        let kind = self.choose_kind(context, plain, window, start, covered);
        self.place(window_offset);
        self.write_numbers(plain, kind, window_offset);
        let baseline = against.baseline;
        let near = |near: &mut Vec<u8>, places: &[CopyRange], literals| {
            gather_context(near, places, plain.len(), literals, baseline).ok()
        };
        let object = self.find_pages(plain, own);
        let length = self.write(context, Payload { plain, object, kind, level }, near, out)?;
        let literals = self.streams.literals.len();
        Some(Coded { codec: BlockCodec::Delta, length, hint_next, literals })
    }

    /// Encodes `plain` against a baseline that only the receiver has. `copied` lists the matching ranges, in order and
    /// without overlap. Returns `None` if the result does not fit.
    pub(crate) fn encode_copies(
        &mut self,
        context: &mut CCtx<'static>,
        target: Target<'_, '_>,
        copied: impl Iterator<Item = Segment>,
        level: u8,
        out: &mut [u8],
    ) -> Option<Coded> {
        let Target { plain, own } = target;
        self.segments.clear();
        self.segments.extend(copied.filter(|segment| segment.length >= DELTA_SEGMENT_BYTES_MIN as usize));
        self.runs.clear();
        self.streams.clear();
        if let [whole] = &self.segments[..]
            && whole.length == plain.len()
        {
            out.get_mut(..8)?.copy_from_slice(&(whole.base as u64).to_le_bytes());
            return Some(Coded { codec: BlockCodec::Same, length: 8, hint_next: 0, literals: 0 });
        }
        let object = self.find_pages(plain, own);
        if self.segments.is_empty() && object.is_none() {
            return None;
        }
        self.place(0);
        self.write_numbers(plain, DeltaKind::Copies, 0);
        let near = |near: &mut Vec<u8>, places: &[CopyRange], literals| {
            near.clear();
            near.push(0);
            for part in literal_context::copied(places, plain.len(), literals) {
                near.extend_from_slice(&plain[part.target..part.target_end()]);
            }
            Some(())
        };
        let length =
            self.write(context, Payload { plain, object, kind: DeltaKind::Copies, level }, near, out)?;
        let literals = self.streams.literals.len();
        Some(Coded { codec: BlockCodec::Delta, length, hint_next: 0, literals })
    }

    /// Selects how differences are encoded. `covered` is the number of bytes matched by anchors. An array of numbers
    /// becomes a single segment.
    fn choose_kind(
        &mut self,
        context: &mut CCtx<'static>,
        plain: &[u8],
        window: &[u8],
        start: usize,
        covered: usize,
    ) -> DeltaKind {
        let base_bytes = &window[start..];
        if covered < plain.len() / 2
            && base_bytes.len() >= plain.len()
            && self.word_diff_is_smaller(context, plain, base_bytes)
        {
            let length = plain.len() / word_diff::WORD * word_diff::WORD;
            self.segments.clear();
            self.segments.push(Segment { target: 0, base: start, length });
            self.runs.clear();
            self.streams.values.resize(length, 0);
            word_diff::split(plain, base_bytes, &mut self.streams.values);
            return DeltaKind::Words;
        }
        self.streams.write_values(plain, window, &self.runs);
        let sample_runs = sample(&self.runs);
        self.trial.clear();
        for run in sample_runs {
            self.trial.extend_from_slice(&plain[run.target()]);
        }
        let values = &self.streams.values[..self.trial.len()];
        let mut room = vec![0; zstd_safe::compress_bound(values.len())];
        let mut length = |bytes: &[u8]| context.compress(&mut room[..], bytes, 1).unwrap_or(usize::MAX);
        if length(&self.trial) < length(values) {
            self.streams.values.clear();
            return DeltaKind::Exact;
        }
        DeltaKind::Difference
    }

    /// Whether at least three of four samples are 10 % smaller as word differences. One sample is not enough, because
    /// it may be smaller only because anchors follow it.
    fn word_diff_is_smaller(&mut self, context: &mut CCtx<'static>, plain: &[u8], base_bytes: &[u8]) -> bool {
        if plain.len() < 4 * WORDS_SAMPLE_BYTES {
            return false;
        }
        let mut planes = [0; WORDS_SAMPLE_BYTES];
        let mut room = [0; 2 * WORDS_SAMPLE_BYTES];
        let is_smaller = |quarter: &usize| {
            let at = *quarter * (plain.len() / 4) / word_diff::WORD * word_diff::WORD;
            let sample = &plain[at..at + WORDS_SAMPLE_BYTES];
            word_diff::split(sample, &base_bytes[at..at + WORDS_SAMPLE_BYTES], &mut planes);
            let mut length =
                |bytes: &[u8]| context.compress(&mut room[..], bytes, 1).unwrap_or(usize::MAX / 8);
            let as_words: usize = planes.chunks(WORDS_SAMPLE_BYTES / word_diff::WORD).map(&mut length).sum();
            as_words * 10 < length(sample) * 9
        };
        (0..4).filter(is_smaller).count() >= 3
    }

    /// Searches the earlier part of the object for the bytes that no segment covers. Returns the object if any of its
    /// pages are useful.
    fn find_pages<'a>(
        &mut self,
        plain: &[u8],
        own: Option<&mut ObjectHistory<'a>>,
    ) -> Option<&'a dyn Baseline> {
        let own = own?;
        let starts = [0].into_iter().chain(self.segments.iter().map(|segment| segment.target_end()));
        let ends = self.segments.iter().map(|segment| segment.target).chain([plain.len()]);
        self.pages.find(own, starts.zip(ends).map(|(start, end)| (start, &plain[start..end])));
        (!self.pages.is_empty()).then_some(own.before)
    }

    /// Converts the segments from window offsets to baseline offsets.
    fn place(&mut self, window_offset: u64) {
        self.places.clear();
        self.places.extend(self.segments.iter().map(|segment| CopyRange {
            target: segment.target,
            base: window_offset + segment.base as u64,
            length: segment.length,
        }));
    }

    fn write_numbers(&mut self, plain: &[u8], kind: DeltaKind, window_offset: u64) {
        self.streams.write_segments(window_offset, &self.segments);
        self.streams.write_runs(&self.segments, &self.runs);
        self.streams.write_literals(plain, kind, &self.segments, &self.runs);
    }

    /// Writes the streams. The literals' compression context is the output of `gather` plus the referenced pages of
    /// `object`.
    fn write(
        &mut self,
        context: &mut CCtx<'static>,
        payload: Payload<'_>,
        gather: impl FnOnce(&mut Vec<u8>, &[CopyRange], usize) -> Option<()>,
        out: &mut [u8],
    ) -> Option<usize> {
        let Payload { plain, object, kind, level } = payload;
        let Streams { gaps, lengths, seeks, skips, runs, values, literals } = &self.streams;
        let plain_streams = [gaps, lengths, seeks, skips, runs, values];
        let mut all = [0; STREAMS];
        for (length, stream) in all.iter_mut().zip(plain_streams.iter().copied().chain([literals])) {
            *length = u32::try_from(stream.len()).ok()?;
        }
        if all.iter().map(|length| *length as usize).sum::<usize>() > 2 * plain.len() {
            return None;
        }
        if !literals.is_empty() {
            gather(&mut self.near, &self.places, literals.len())?;
        }
        let mut out = Out::new(out);
        let (has_pages, segments) = (object.is_some(), self.segments.len() as u32);
        out.bytes(&DeltaHead { kind, has_pages, segments, lengths: all }.to_bytes())?;
        if let Some(object) = object {
            let (head, list) = self.pages.write(object, &mut self.near)?;
            out.bytes(&head.to_bytes())?;
            out.bytes(list)?;
        }
        plain_streams.iter().try_for_each(|stream| stream_frames::write(context, stream, level, &mut out))?;
        if !literals.is_empty() {
            // Zstandard is faster if the context and the literals are contiguous in memory.
            let end = self.near.len();
            self.near.extend_from_slice(literals);
            let (near, literals) = self.near.split_at(end);
            stream_frames::write_literals(context, literals, near, level, &mut out)?;
        }
        Some(out.written())
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        let Streams { gaps, lengths, seeks, skips, runs, values, literals } = &self.streams;
        let streams = [gaps, lengths, seeks, skips, runs, values, literals];
        streams.iter().map(|stream| stream.capacity()).sum::<usize>()
            + self.segments.capacity() * size_of::<Segment>()
            + self.places.capacity() * size_of::<CopyRange>()
            + self.runs.capacity() * size_of::<Run>()
            + self.near.capacity()
            + self.pages.memory_bytes()
            + self.trial.capacity()
            + self.tables.memory_bytes()
    }
}

/// The first runs, up to 16 KiB of them.
fn sample(runs: &[Run]) -> &[Run] {
    let mut bytes = 0;
    let within = runs.iter().take_while(|run| {
        bytes += run.length();
        bytes <= KIND_SAMPLE_BYTES
    });
    &runs[..within.count()]
}

const KIND_SAMPLE_BYTES: usize = 16 * 1024;
const WORDS_SAMPLE_BYTES: usize = 8 * 1024;
