//! Plain bytes to the coded bytes of `Same` and `Delta` blocks. Called by [`crate::Encoder`], which writes the header
//! and sends plain what does not fit.
use dwcp_abi::wire::{BlockCodec, DELTA_SEGMENT_BYTES_MIN, DeltaHead, DeltaKind, STREAMS};
use zstd_safe::CCtx;

use super::apply::{Place, gather_near};
use super::matcher::{Segment, find};
use super::pieces::{self, Out};
use super::repeats::{Own, Pages};
use super::streams::{Run, Streams, find_runs};
use super::tables::Tables;
use super::{Index, near, words};
use crate::Baseline;

/// What a block is coded against: a baseline, and the part of it that is searched, which must be in memory.
#[derive(Clone, Copy)]
pub struct Against<'a> {
    /// The whole.
    pub baseline: &'a dyn Baseline,
    /// The part that is searched.
    pub window: &'a [u8],
    /// Where that begins in the whole.
    pub window_offset: u64,
    /// Made from the window, or from more of the baseline.
    pub index: &'a Index,
    /// Where what it was made from begins in the whole.
    pub index_offset: u64,
}

impl<'a> Against<'a> {
    /// The whole of a baseline that is in memory.
    #[must_use]
    pub fn whole(baseline: &'a dyn Baseline, index: &'a Index) -> Option<Self> {
        let window = baseline.bytes()?;
        Some(Self { baseline, window, window_offset: 0, index, index_offset: 0 })
    }
}

/// What became of a block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Coded {
    pub(crate) codec: BlockCodec,
    pub(crate) length: usize,
    pub(crate) hint_next: u64,
    pub(crate) literals: usize,
}

/// Codes blocks against baselines. Keeps its buffers: at most three times the longest block, 2 MiB, and what Zstandard
/// takes.
#[derive(Default)]
pub(crate) struct DeltaEncoder {
    segments: Vec<Segment>,
    places: Vec<Place>,
    runs: Vec<Run>,
    tables: Tables,
    /// Tables had more in common with the baseline than anchors had found.
    is_improved: bool,
    streams: Streams,
    near: Vec<u8>,
    pages: Pages,
    trial: Vec<u8>,
}

impl DeltaEncoder {
    /// Codes `plain`, whose first byte is expected at `hint` of the baseline, into `out`. None where it does not fit.
    pub(crate) fn encode(
        &mut self,
        context: &mut CCtx<'static>,
        (plain, own): (&[u8], Option<&mut Own<'_>>),
        against: &Against<'_>,
        hint: u64,
        level: u8,
        out: &mut [u8],
    ) -> Option<Coded> {
        let Against { window, window_offset, index, .. } = *against;
        let before = usize::try_from(window_offset.checked_sub(against.index_offset)?).ok()?;
        let window = &window[..window.len().min(index.covered_bytes().saturating_sub(before))];
        let start = hint.saturating_sub(window_offset).min(window.len() as u64) as usize;
        find(plain, window, (index, before), start, &mut self.segments);
        self.runs.clear();
        find_runs(plain, window, &self.segments, &mut self.runs);
        self.streams.clear();
        let covered = self.segments.iter().map(|segment| segment.length).sum();
        self.is_improved = self.tables.improve(plain, window, start, &mut self.segments, &mut self.runs);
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
        let kind = self.choose_kind(context, plain, window, (start, covered));
        self.place(window_offset);
        self.write_numbers(plain, kind, window_offset);
        let baseline = against.baseline;
        let near = |near: &mut Vec<u8>, places: &[Place], literals| {
            gather_near(near, places, plain.len(), literals, baseline).ok()
        };
        let object = self.find_pages(plain, own);
        let length = self.write(context, (plain, object), (kind, level), near, out)?;
        let literals = self.streams.literals.len();
        Some(Coded { codec: BlockCodec::Delta, length, hint_next, literals })
    }

    /// Codes `plain` as what of it is in a baseline that is not here: `copied` are those parts, in their order and
    /// without overlap. None where it does not fit.
    pub(crate) fn encode_copies(
        &mut self,
        context: &mut CCtx<'static>,
        (plain, own): (&[u8], Option<&mut Own<'_>>),
        copied: impl Iterator<Item = Segment>,
        level: u8,
        out: &mut [u8],
    ) -> Option<Coded> {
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
        let near = |near: &mut Vec<u8>, places: &[Place], literals| {
            near.clear();
            near.push(0);
            for part in near::copied(places, plain.len(), literals) {
                near.extend_from_slice(&plain[part.target..part.target_end()]);
            }
            Some(())
        };
        let length = self.write(context, (plain, object), (DeltaKind::Copies, level), near, out)?;
        let literals = self.streams.literals.len();
        Some(Coded { codec: BlockCodec::Delta, length, hint_next: 0, literals })
    }

    /// How differences are written. `covered` bytes were found by anchors. Numbers get one segment of their own.
    fn choose_kind(
        &mut self,
        context: &mut CCtx<'static>,
        plain: &[u8],
        window: &[u8],
        (start, covered): (usize, usize),
    ) -> DeltaKind {
        let there = &window[start..];
        if covered < plain.len() / 2 && there.len() >= plain.len() && self.words_pay(context, plain, there) {
            let length = plain.len() / words::WORD * words::WORD;
            self.segments.clear();
            self.segments.push(Segment { target: 0, base: start, length });
            self.runs.clear();
            self.streams.values.resize(length, 0);
            words::split(plain, there, &mut self.streams.values);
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

    /// Whether nearly all samples are a tenth smaller as differences of words. One may be so because anchors follow it.
    fn words_pay(&mut self, context: &mut CCtx<'static>, plain: &[u8], there: &[u8]) -> bool {
        if plain.len() < 4 * WORDS_SAMPLE_BYTES {
            return false;
        }
        let mut planes = [0; WORDS_SAMPLE_BYTES];
        let mut room = [0; 2 * WORDS_SAMPLE_BYTES];
        let pays = |quarter: &usize| {
            let at = *quarter * (plain.len() / 4) / words::WORD * words::WORD;
            let sample = &plain[at..at + WORDS_SAMPLE_BYTES];
            words::split(sample, &there[at..at + WORDS_SAMPLE_BYTES], &mut planes);
            let mut length =
                |bytes: &[u8]| context.compress(&mut room[..], bytes, 1).unwrap_or(usize::MAX / 8);
            let as_words: usize = planes.chunks(WORDS_SAMPLE_BYTES / words::WORD).map(&mut length).sum();
            as_words * 10 < length(sample) * 9
        };
        (0..4).filter(pays).count() >= 3
    }

    /// Looks for what the segments leave of `plain` among what came before it. Its object, where pages of that are of use.
    fn find_pages<'a>(&mut self, plain: &[u8], own: Option<&mut Own<'a>>) -> Option<&'a dyn Baseline> {
        let own = own?;
        let starts = [0].into_iter().chain(self.segments.iter().map(|segment| segment.target_end()));
        let ends = self.segments.iter().map(|segment| segment.target).chain([plain.len()]);
        self.pages.find(own, starts.zip(ends).map(|(start, end)| (start, &plain[start..end])));
        (!self.pages.is_empty()).then_some(own.before)
    }

    /// Where the segments are in the whole baseline.
    fn place(&mut self, window_offset: u64) {
        self.places.clear();
        self.places.extend(self.segments.iter().map(|segment| Place {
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

    /// Writes the streams. `gather` finds what literals are compressed with, beside the pages of the `object`.
    fn write(
        &mut self,
        context: &mut CCtx<'static>,
        (plain, object): (&[u8], Option<&dyn Baseline>),
        (kind, level): (DeltaKind, u8),
        gather: impl FnOnce(&mut Vec<u8>, &[Place], usize) -> Option<()>,
        out: &mut [u8],
    ) -> Option<usize> {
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
        plain_streams.iter().try_for_each(|stream| pieces::write(context, stream, level, &mut out))?;
        if !literals.is_empty() {
            // Behind each other in memory, both are searched by Zstandard as one, which is faster.
            let end = self.near.len();
            self.near.extend_from_slice(literals);
            let (near, literals) = self.near.split_at(end);
            pieces::write_near(context, literals, near, level, &mut out)?;
        }
        Some(out.written())
    }

    /// What of the latest block, which was this, anchors did not find in the baseline.
    pub(crate) fn literals(&mut self, plain: &[u8]) -> &[u8] {
        if self.is_improved {
            self.streams.literals.clear();
            self.streams.write_literals(plain, DeltaKind::Difference, self.tables.replaced(), &[]);
        }
        &self.streams.literals
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        let Streams { gaps, lengths, seeks, skips, runs, values, literals } = &self.streams;
        let streams = [gaps, lengths, seeks, skips, runs, values, literals];
        streams.iter().map(|stream| stream.capacity()).sum::<usize>()
            + self.segments.capacity() * size_of::<Segment>()
            + self.places.capacity() * size_of::<Place>()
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
