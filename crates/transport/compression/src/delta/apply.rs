//! Decodes delta blocks. Called by [`crate::Decoder`]; every number in a block is untrusted.
use dwcp_abi::codec::Reader;
use dwcp_abi::wire::{DeltaHead, DeltaKind, Stream};
use zstd_safe::DCtx;

use super::baseline_reader::read_ranges;
use super::self_match::Pages;
use super::streams::{take, unzigzag};
use super::{literal_context, stream_frames, word_diff};
use crate::{Baseline, DecodeError};

/// A segment whose range has been checked against the baseline's length.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CopyRange {
    pub(crate) target: usize,
    pub(crate) base: u64,
    pub(crate) length: usize,
}

impl CopyRange {
    pub(crate) const fn target_end(&self) -> usize {
        self.target + self.length
    }

    pub(crate) const fn base_end(&self) -> u64 {
        self.base + self.length as u64
    }
}

/// Decodes delta blocks. Its reusable buffers total at most four times the longest block plus 3 MiB.
#[derive(Debug, Default)]
pub(crate) struct DeltaDecoder {
    streams: [Vec<u8>; dwcp_abi::wire::STREAMS],
    places: Vec<CopyRange>,
    literal_context: Vec<u8>,
    pages: Pages,
    /// Content of the earlier pages that the block references.
    repeated: Vec<u8>,
}

impl DeltaDecoder {
    /// Fills `plain` from `coded`, the baseline, and the preceding part of the object (`before`).
    pub(crate) fn apply(
        &mut self,
        context: &mut DCtx<'static>,
        coded: &[u8],
        baseline: &dyn Baseline,
        before: Option<&dyn Baseline>,
        plain: &mut [u8],
    ) -> Result<(), DecodeError> {
        let mut reader = Reader::new(coded);
        let head = DeltaHead::read(&mut reader, plain.len() as u32)?;
        self.repeated.clear();
        if head.has_pages {
            self.pages.read(&mut reader, before, &mut self.repeated)?;
        }
        for (stream, length) in self.streams.iter_mut().zip(head.lengths).take(Stream::Literals as usize) {
            stream_frames::read(context, &mut reader, length as usize, stream)?;
        }
        self.parse_segments(&head, plain.len(), baseline.length())?;
        let literals = head.lengths[Stream::Literals as usize] as usize;
        self.read_context(head.kind, baseline, plain.len(), literals)?;
        self.literal_context.extend_from_slice(&self.repeated);
        let stream = &mut self.streams[Stream::Literals as usize];
        stream_frames::read_literals(context, &mut reader, &self.literal_context, literals, stream)?;
        reader.finish()?;
        self.fill(head.kind, baseline, plain)
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        let streams: usize = self.streams.iter().map(Vec::capacity).sum();
        let pages = self.pages.memory_bytes() + self.repeated.capacity();
        streams + pages + self.literal_context.capacity() + self.places.capacity() * size_of::<CopyRange>()
    }

    /// Parses the segments and checks that they are in target order and within the target and the baseline.
    fn parse_segments(
        &mut self,
        head: &DeltaHead,
        plain: usize,
        base_length: u64,
    ) -> Result<(), DecodeError> {
        let [gaps, lengths, seeks, ..] = &self.streams;
        let (mut gaps, mut lengths, mut seeks) = (&gaps[..], &lengths[..], &seeks[..]);
        // Each segment takes at least a byte of every stream, so the received size bounds the allocation.
        if head.segments as usize > gaps.len().min(lengths.len()).min(seeks.len()) {
            return Err(SEGMENTS);
        }
        self.places.clear();
        let (mut at, mut expected) = (0_u64, 0_u64);
        for _ in 0..head.segments {
            let number = |stream: &mut &[u8]| take(stream).ok_or(SEGMENTS);
            let (gap, length) = (number(&mut gaps)?, number(&mut lengths)?);
            let seek = unzigzag(number(&mut seeks)?);
            let target = at.checked_add(gap).ok_or(SEGMENTS)?;
            let end = target.checked_add(length).filter(|end| *end <= plain as u64).ok_or(SEGMENTS)?;
            let base =
                expected.checked_add(gap).and_then(|at| at.checked_add_signed(seek)).ok_or(SEGMENTS)?;
            expected = base.checked_add(length).filter(|end| *end <= base_length).ok_or(SEGMENTS)?;
            self.places.push(CopyRange { target: target as usize, base, length: length as usize });
            at = end;
        }
        if gaps.is_empty() && lengths.is_empty() && seeks.is_empty() { Ok(()) } else { Err(SEGMENTS) }
    }

    fn read_context(
        &mut self,
        kind: DeltaKind,
        baseline: &dyn Baseline,
        plain: usize,
        literals: usize,
    ) -> Result<(), DecodeError> {
        self.literal_context.clear();
        if literals == 0 {
            return Ok(());
        }
        if kind != DeltaKind::Copies {
            return gather_context(&mut self.literal_context, &self.places, plain, literals, baseline);
        }
        let copied = literal_context::copied(&self.places, plain, literals);
        gather(&mut self.literal_context, copied.iter().map(|part| (part.base, part.length)), baseline)
    }

    fn fill(
        &mut self,
        kind: DeltaKind,
        baseline: &dyn Baseline,
        plain: &mut [u8],
    ) -> Result<(), DecodeError> {
        read_ranges(baseline, &mut self.places, plain)?;
        let [.., values, literals] = &self.streams;
        let mut fill = Fill { kind, runs: self.runs(), values: &values[..], literals: &literals[..] };
        let mut at = 0;
        for place in &self.places {
            fill.literals(&mut plain[at..place.target])?;
            at = place.target_end();
            let target = &mut plain[place.target..at];
            match kind {
                DeltaKind::Difference | DeltaKind::Exact => fill.differences(target)?,
                // This kind has no runs. If the block contains any, `finish` reports them as an error.
                DeltaKind::Copies => {}
                DeltaKind::Words => fill.words(target)?,
            }
        }
        fill.literals(&mut plain[at..])?;
        fill.finish()
    }

    fn runs(&self) -> Runs<'_> {
        let [_, _, _, skips, runs, ..] = &self.streams;
        Runs { skips: &skips[..], lengths: &runs[..], pending: None }
    }
}

/// Reads the literal context (the baseline ranges near `places`) into `near`.
pub(crate) fn gather_context(
    near: &mut Vec<u8>,
    places: &[CopyRange],
    plain: usize,
    literals: usize,
    baseline: &dyn Baseline,
) -> Result<(), DecodeError> {
    let parts = literal_context::parts(places, plain, baseline.length(), literals);
    gather(near, parts.iter().map(|part| (part.start, (part.end - part.start) as usize)), baseline)
}

/// Concatenates baseline ranges into `near`. A leading zero byte keeps Zstandard from interpreting the result as a
/// trained dictionary.
fn gather(
    near: &mut Vec<u8>,
    parts: impl Iterator<Item = (u64, usize)>,
    baseline: &dyn Baseline,
) -> Result<(), DecodeError> {
    let mut end = 1_usize;
    let follow = |(base, length): (u64, usize)| {
        let target = end;
        end += length;
        CopyRange { target, base, length }
    };
    let mut places: Vec<CopyRange> = parts.map(follow).collect();
    near.clear();
    near.resize(end, 0);
    read_ranges(baseline, &mut places, near)
}

/// The unconsumed parts of the streams during decoding.
struct Fill<'a> {
    kind: DeltaKind,
    runs: Runs<'a>,
    values: &'a [u8],
    literals: &'a [u8],
}

impl Fill<'_> {
    fn literals(&mut self, out: &mut [u8]) -> Result<(), DecodeError> {
        let (bytes, rest) = self.literals.split_at_checked(out.len()).ok_or(LITERALS)?;
        out.copy_from_slice(bytes);
        self.literals = rest;
        Ok(())
    }

    /// Applies the runs that start in this segment. `target` already holds the segment's baseline bytes.
    fn differences(&mut self, target: &mut [u8]) -> Result<(), DecodeError> {
        let mut at = 0;
        while let Some(run) = self.runs.within(target.len() - at)? {
            let start = at + run.skip;
            let out = target.get_mut(start..start + run.length).ok_or(RUNS)?;
            at = start + run.length;
            if self.kind == DeltaKind::Exact {
                self.literals(out)?;
                continue;
            }
            let (values, rest) = self.values.split_at_checked(run.length).ok_or(RUNS)?;
            out.iter_mut().zip(values).for_each(|(byte, value)| *byte = byte.wrapping_add(*value));
            self.values = rest;
        }
        Ok(())
    }

    fn words(&mut self, target: &mut [u8]) -> Result<(), DecodeError> {
        let whole = target.len() / word_diff::WORD * word_diff::WORD;
        let (planes, rest) = self.values.split_at_checked(target.len()).ok_or(VALUES)?;
        let (planes, tail) = planes.split_at(whole);
        word_diff::join(planes, &mut target[..whole]);
        target[whole..].copy_from_slice(tail);
        self.values = rest;
        Ok(())
    }

    fn finish(self) -> Result<(), DecodeError> {
        if !self.values.is_empty() {
            return Err(VALUES);
        }
        if !self.literals.is_empty() {
            return Err(LITERALS);
        }
        self.runs.finish()
    }
}

/// The remaining runs. A skip may span several segments.
struct Runs<'a> {
    skips: &'a [u8],
    lengths: &'a [u8],
    /// Equal bytes before the next run.
    pending: Option<u64>,
}

struct NextRun {
    skip: usize,
    length: usize,
}

impl Runs<'_> {
    /// Returns the next run if it starts within `left` bytes; otherwise consumes that many bytes of the skip.
    #[inline]
    fn within(&mut self, left: usize) -> Result<Option<NextRun>, DecodeError> {
        let skip = match self.pending.take() {
            Some(skip) => skip,
            None if self.skips.is_empty() => return Ok(None),
            None => take(&mut self.skips).ok_or(RUNS)?,
        };
        if skip >= left as u64 {
            self.pending = Some(skip - left as u64);
            return Ok(None);
        }
        let length = take(&mut self.lengths).filter(|length| *length <= left as u64 - skip).ok_or(RUNS)?;
        Ok(Some(NextRun { skip: skip as usize, length: length as usize }))
    }

    fn finish(self) -> Result<(), DecodeError> {
        let done = self.skips.is_empty() && self.lengths.is_empty() && self.pending.is_none();
        if done { Ok(()) } else { Err(RUNS) }
    }
}

const SEGMENTS: DecodeError = DecodeError::Corrupt { field: "delta segments" };
const RUNS: DecodeError = DecodeError::Corrupt { field: "delta runs" };
const VALUES: DecodeError = DecodeError::Corrupt { field: "delta values" };
const LITERALS: DecodeError = DecodeError::Corrupt { field: "delta literals" };
