//! Encodes a chunk of an archive as a delta between its deflate tokens and those of selected baseline records. Called
//! by [`crate::Encoder`] and [`crate::Decoder`]; the layout is `dwcp_abi::wire::ArchiveHead`.
use dwcp_abi::codec::Reader;
use dwcp_abi::wire::{ARCHIVE_BYTES_MAX, ArchiveHead, BlockCodec, TOKEN_BYTES_MAX, checksum};
use zstd_safe::{CCtx, DCtx};

use super::ArchiveIndex;
use super::codes::Codes;
use super::scan::{LONGEST_TOKEN_BYTES, Scan, lead, lead_after};
use super::tokens::{RECORDS_MAX, Record, pack, unpack};
use crate::delta::apply::DeltaDecoder;
use crate::delta::encode::{DeltaEncoder, Target};
use crate::delta::{put, take};
use crate::{Baseline, DecodeError, Index, MatchContext, MemoryBaseline};

/// Encoder and decoder for archive blocks. Allocates its buffers on first use and keeps them: typically 3 MiB, at most
/// 14 MiB.
#[derive(Default)]
pub(crate) struct ArchiveCodec {
    /// Unpacked records of the chunk (this field) and of the baseline (the next).
    tokens: Vec<u8>,
    baseline_tokens: Vec<u8>,
    /// The chunk, preceded by its lead (see [`lead`]).
    with_lead: Vec<u8>,
    /// Scratch space: first for baseline bytes, then for the encoded output.
    bytes: Vec<u8>,
    /// The lead of the chunk that follows the last encoded one, so that the same bytes are not unpacked twice.
    next_lead: Vec<u8>,
    /// The offset of that chunk, and a checksum of the bytes just before it. A wrong lead only makes a delta larger.
    next_chunk: Option<(u64, u32)>,
}

/// A baseline that is an archive.
#[derive(Clone, Copy)]
pub struct ArchiveBaseline<'a> {
    /// The compressed archive.
    pub baseline: &'a dyn Baseline,
    /// The index of its records.
    pub index: &'a ArchiveIndex,
}

/// A chunk to encode; see [`crate::Encoder::encode_archive`].
#[derive(Clone, Copy)]
pub(crate) struct ArchiveRequest<'a> {
    pub(crate) plain: &'a [u8],
    pub(crate) before: Option<&'a dyn Baseline>,
    pub(crate) against: ArchiveBaseline<'a>,
    pub(crate) level: u8,
    pub(crate) length_max: usize,
}

impl ArchiveCodec {
    /// Encodes a chunk. Returns `None` if the result would be too long.
    pub(crate) fn encode(
        &mut self,
        delta: &mut DeltaEncoder,
        context: &mut CCtx<'static>,
        request: ArchiveRequest<'_>,
    ) -> Option<&[u8]> {
        let ArchiveRequest { plain, before, against, level, length_max } = request;
        let ArchiveBaseline { baseline, index: map } = against;
        if before.and_then(|before| self.find_lead(before)).is_none() {
            self.with_lead.clear();
        }
        let lead_length = self.with_lead.len() as u32;
        self.with_lead.extend_from_slice(plain);
        self.unpack_chunk()?;
        let end = before.map(|before| before.length() + plain.len() as u64);
        self.next_chunk = end.zip(plain.last_chunk::<TAIL_BYTES>().map(|tail| checksum(tail)));
        let records =
            map.similar_records(&self.tokens, ARCHIVE_BYTES_MAX.min(2 * plain.len() + MARGIN_BYTES));
        if records.is_empty() {
            return None;
        }
        let list = list_of(&records);
        self.unpack_baseline(&list, baseline).ok()?;
        let (baseline_tokens, index) = (
            MemoryBaseline::with_id(baseline.id(), &self.baseline_tokens),
            Index::new(&self.baseline_tokens),
        );
        let head = ArchiveHead {
            list_length: list.len() as u32,
            tokens_length: self.tokens.len() as u32,
            lead_length,
        };
        self.bytes.clear();
        self.bytes.extend(head.to_bytes().iter().chain(&list));
        let start = self.bytes.len();
        self.bytes.resize(length_max, 0);
        let (against, room) = (MatchContext::whole(&baseline_tokens, &index)?, self.bytes.get_mut(start..)?);
        let coded =
            delta.encode(context, Target { plain: &self.tokens, own: None }, &against, 0, level, room)?;
        // Identical tokens mean identical bits, which an ordinary delta finds without unpacking.
        (coded.codec == BlockCodec::Delta).then(|| &self.bytes[..start + coded.length])
    }

    /// Fills `plain` from `coded` and the baseline.
    pub(crate) fn decode(
        &mut self,
        delta: &mut DeltaDecoder,
        context: &mut DCtx<'static>,
        coded: &[u8],
        baseline: &dyn Baseline,
        plain: &mut [u8],
    ) -> Result<(), DecodeError> {
        let mut reader = Reader::new(coded);
        let head = ArchiveHead::read(&mut reader)?;
        self.unpack_baseline(reader.bytes(head.list_length as usize)?, baseline)?;
        self.tokens.resize(head.tokens_length as usize, 0);
        let baseline_tokens = MemoryBaseline::with_id(baseline.id(), &self.baseline_tokens);
        delta.apply(context, reader.rest(), &baseline_tokens, None, &mut self.tokens)?;
        self.with_lead.resize(head.lead_length as usize + plain.len(), 0);
        pack(&self.tokens, &mut self.with_lead).ok_or(DecodeError::Corrupt { field: "archive tokens" })?;
        plain.copy_from_slice(&self.with_lead[head.lead_length as usize..]);
        Ok(())
    }

    /// Unpacks the chunk and its lead into `tokens`, and derives the lead of the next chunk.
    fn unpack_chunk(&mut self) -> Option<()> {
        self.tokens.clear();
        self.next_lead.clear();
        let (mut scan, all) = (Scan::new(&self.with_lead, 0), 8 * self.with_lead.len());
        let near_end = all.saturating_sub(8 * LONGEST_TOKEN_BYTES);
        for _ in 0..RECORDS_MAX {
            let record = scan.next(&mut self.tokens, TOKEN_BYTES_MAX)?;
            if record.start < near_end
                && record.end >= near_end
                && lead_after(&self.with_lead, record, &self.tokens, &mut self.next_lead).is_none()
            {
                self.next_lead.clear();
            }
            if record.end >= all {
                return (self.tokens.len() <= TOKEN_BYTES_MAX).then_some(());
            }
        }
        None
    }

    fn find_lead(&mut self, before: &dyn Baseline) -> Option<()> {
        let (mut tail, expected) = ([0; TAIL_BYTES], self.next_chunk.take());
        before.read(before.length().checked_sub(TAIL_BYTES as u64)?, &mut tail).ok()?;
        if expected == Some((before.length(), checksum(&tail))) {
            self.with_lead.clone_from(&self.next_lead);
            return Some(());
        }
        let start = before.length().saturating_sub(LOOKBACK_BYTES);
        self.bytes.resize((before.length() - start) as usize, 0);
        before.read(start, &mut self.bytes).ok()?;
        lead(&self.bytes, &mut self.tokens, &mut self.with_lead)
    }

    /// Unpacks the baseline records that `list` references.
    fn unpack_baseline(&mut self, mut list: &[u8], baseline: &dyn Baseline) -> Result<(), DecodeError> {
        self.baseline_tokens.clear();
        let (mut at, mut bits_left) = (0_u64, 8 * ARCHIVE_BYTES_MAX as u64);
        for _ in 0..RECORDS_MAX {
            if list.is_empty() {
                break;
            }
            let mut number = || take(&mut list).ok_or(LIST);
            let (start, gap, block) = (at.checked_add(number()?).ok_or(LIST)?, number()?, number()?);
            // The list comes from the peer, so both the work and the reads from the baseline are bounded.
            bits_left = bits_left.checked_sub(gap).and_then(|left| left.checked_sub(block)).ok_or(LIST)?;
            at = start
                .checked_add(gap + block)
                .filter(|end| end.div_ceil(8) <= baseline.length())
                .ok_or(LIST)?;
            let first = (start % 8) as usize;
            let record =
                Record { start: first, header: first + gap as usize, end: first + (gap + block) as usize };
            self.bytes.resize(record.end.div_ceil(8), 0);
            baseline.read(start / 8, &mut self.bytes)?;
            // A record that is only a gap has no header.
            let codes = if block > 0 {
                let codes = Codes::read(&self.bytes, record.header);
                Some(codes.filter(|codes| codes.end <= record.end).ok_or(LIST)?)
            } else {
                None
            };
            unpack(&self.bytes, record, codes.as_ref(), &mut self.baseline_tokens, TOKEN_BYTES_MAX);
        }
        if list.is_empty() { Ok(()) } else { Err(LIST) }
    }

    pub(crate) const fn memory_bytes(&self) -> usize {
        self.tokens.capacity()
            + self.baseline_tokens.capacity()
            + self.with_lead.capacity()
            + self.bytes.capacity()
            + self.next_lead.capacity()
    }
}

fn list_of(records: &[Record]) -> Vec<u8> {
    let (mut list, mut at) = (Vec::new(), 0);
    for &Record { start, header, end } in records {
        [start - at, header - start, end - header].into_iter().for_each(|bits| put(&mut list, bits as u64));
        at = end;
    }
    list
}

/// The encoder unpacks twice the chunk's length of the baseline plus this margin, because chunk boundaries fall inside
/// records.
const MARGIN_BYTES: usize = 128 << 10;

/// How far to search before a chunk for the header of its first deflate block. zlib and gzip start a new block every 20
/// to 60 kB.
pub(super) const LOOKBACK_BYTES: u64 = 96 << 10;

/// Bytes before a chunk that identify it.
const TAIL_BYTES: usize = 32;

const LIST: DecodeError = DecodeError::Corrupt { field: "archive records" };
