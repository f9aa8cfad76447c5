//! Converts archive bits to comparable bytes and back, losslessly for any input. The bits are split into records:
//!
//! ```text
//!  ┌──────────┬─────────────┬────────────────────────┬─ ─ ─ ─ ─┬─ ─ ─ ─ ─┐
//!  │ gap bits │ header bits │ the bytes that have    │ tokens  │ 0x7f, 0 │   the block has ended, or
//!  │  LEB128  │   LEB128    │ these bits, as they are│         │ 0x7f, 1 │   it is cut off
//!  └──────────┴─────────────┴────────────────────────┴─ ─ ─ ─ ─┴─ ─ ─ ─ ─┘   (neither where there is no header)
//!  tokens:   n < 0x7f, then n + 1 literals
//!            0x80 + the upper bits of distance − 1, its lower eight, length − 3
//! ```
//! A gap is anything other than a Huffman-coded block: names, checksums, stored blocks, or the rest of a block that
//! started earlier.
use super::bits::{Writer, peek};
use super::codes::{Codes, Codeword, END, Entry, LONGEST, SHORTEST, step_of};
use crate::delta::{put, take};

/// The bit range that a record represents.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) start: usize,
    /// End of the gap; equal to `end` if no deflate block follows.
    pub(super) header: usize,
    pub(super) end: usize,
}

/// Appends a record whose header has these codes, and returns the bit position reached. Stops at the end of the block
/// or record, at bits that would not round-trip, or when `out` holds `length_max` bytes.
pub(super) fn unpack(
    bytes: &[u8],
    record: Record,
    codes: Option<&Codes>,
    out: &mut Vec<u8>,
    length_max: usize,
) -> usize {
    let at = codes.map_or(record.header, |codes| codes.end);
    put(out, (record.header - record.start) as u64);
    put(out, (at - record.header) as u64);
    out.extend_from_slice(&bytes[record.start / 8..at.div_ceil(8)]);
    let Some(codes) = codes else { return at };
    let mut tokens = Tokens { at, run: 0, length: out.len() };
    let last = loop {
        let room = length_max.saturating_sub(tokens.length).min(GROWTH_BYTES);
        out.resize(tokens.length + room + TOKEN_BYTES, 0);
        match tokens.fill(bytes, record.end, codes, out) {
            None if room > 0 => {}
            last => break last.unwrap_or(CUT),
        }
    };
    out.truncate(tokens.length);
    out.extend_from_slice(&[MARK, last]);
    tokens.at
}

/// Progress in unpacking a deflate block.
#[derive(Clone, Copy)]
struct Tokens {
    /// Input position in bits.
    at: usize,
    /// Length of the current literal run.
    run: u8,
    /// Output position in bytes.
    length: usize,
}

impl Tokens {
    /// Unpacks tokens. Returns `None` when `out` is full, otherwise [`ENDED`] or [`CUT`].
    fn fill(&mut self, bytes: &[u8], end: usize, codes: &Codes, out: &mut [u8]) -> Option<u8> {
        let Self { mut at, mut run, mut length } = *self;
        let last = loop {
            // The next token may not fit. The caller enlarges `out`, or cuts the block here.
            if length + TOKEN_BYTES >= out.len() {
                break None;
            }
            let word = peek(bytes, at);
            let entry = codes.main.decode(word);
            // Symbols below `END` are literals (RFC 1951, 3.2.5).
            if entry.base() < END && at + entry.bits() <= end {
                // The first literal of a run reserves a byte for the run's length.
                length += usize::from(run == 0);
                (out[length - 1 - usize::from(run)], out[length]) = (run, entry.base() as u8);
                (at, length, run) =
                    (at + entry.bits(), length + 1, if run + 1 == MARK { 0 } else { run + 1 });
                continue;
            }
            if entry.base() <= END {
                // The record ends inside this code, so its bits are left to the next record's gap.
                if at + entry.bits() > end {
                    break Some(CUT);
                }
                at += entry.bits();
                break Some(ENDED);
            }
            // Any other symbol is the length of a match, and the code of its distance follows.
            let (matched, far) =
                (entry.number(word) - SHORTEST, codes.distances.decode(word >> entry.bits()));
            let behind = at + entry.bits() + far.bits();
            // The block is cut at an invalid or incomplete code, and at the unusual one of the two encodings of the
            // longest match. None of these would round-trip.
            if entry == Entry::NONE || far == Entry::NONE || matched == 255 || behind > end {
                break Some(CUT);
            }
            let [upper, lower] = (far.number(word >> entry.bits()) as u16).to_be_bytes();
            out[length..length + TOKEN_BYTES].copy_from_slice(&[0x80 | upper, lower, matched.min(255) as u8]);
            (at, length, run) = (behind, length + TOKEN_BYTES, 0);
        };
        *self = Self { at, run, length };
        last
    }
}

/// Whether the last record, which must have a header, stops before the end of its deflate block.
pub(super) fn is_cut(records: &[u8]) -> bool {
    records.last() == Some(&CUT)
}

/// Converts records back to bits. Returns `None` if they are invalid or do not fill `out` exactly.
pub(super) fn pack(mut records: &[u8], out: &mut [u8]) -> Option<()> {
    let (all, mut writer) = (8 * out.len(), Writer::new(out));
    // Limit the number of records, because even a short header takes microseconds to parse.
    for _ in 0..RECORDS_MAX {
        if records.is_empty() {
            break;
        }
        let mut bits = || usize::try_from(take(&mut records)?).ok();
        let (gap, header) = (bits()?, bits()?);
        writer.copy(&mut records, gap.checked_add(header)?)?;
        if header > 0 {
            let codes = Codes::read(writer.bytes(), writer.at() - header)?;
            // The record claims a different length for its header than the header has.
            if codes.end != writer.at() {
                return None;
            }
            pack_tokens(&mut records, &codes, &mut writer)?;
        }
    }
    (records.is_empty() && writer.at() == all).then_some(())
}

fn pack_tokens(tokens: &mut &[u8], codes: &Codes, writer: &mut Writer<'_>) -> Option<()> {
    let mut write = |token: Token| token.bits(codes).and_then(|word| writer.put(word.bits, word.count));
    loop {
        match *tokens.split_off_first()? {
            count @ ..MARK => {
                let literals = tokens.split_off(..usize::from(count) + 1)?;
                literals.iter().try_for_each(|byte| write(Token::Literal(*byte)))?;
            }
            MARK => {
                return match *tokens.split_off_first()? {
                    ENDED => write(Token::End),
                    last => (last == CUT).then_some(()),
                };
            }
            upper => {
                let &[lower, length] = tokens.split_off(..2)? else { return None };
                write(Token::Match { length, distance: u16::from_be_bytes([upper & 0x7f, lower]) })?;
            }
        }
    }
}

/// RFC 1951, 3.2.5.
#[derive(Clone, Copy)]
enum Token {
    Literal(u8),
    /// Length minus 3 and distance minus 1.
    Match {
        length: u8,
        distance: u16,
    },
    End,
}

impl Token {
    /// Returns the token's bits, or `None` if the codes cannot represent it.
    #[inline]
    fn bits(self, codes: &Codes) -> Option<Codeword> {
        let (length, distance) = match self {
            Self::Literal(byte) => return codes.main.encode(usize::from(byte)),
            Self::End => return codes.main.encode(END),
            Self::Match { length, distance } => (usize::from(length), usize::from(distance)),
        };
        let (step, rest) =
            if length == 255 { (LONGEST - SHORTEST, Codeword::default()) } else { step_of(length, 2) };
        let length = codes.main.encode(SHORTEST + step)?.followed_by(rest);
        let (step, rest) = step_of(distance, 1);
        Some(length.followed_by(codes.distances.encode(step)?.followed_by(rest)))
    }
}

/// Maximum number of records in a block, and of baseline records that it references.
pub(super) const RECORDS_MAX: usize = 4096;

/// Size of the longest token. The output grows by `GROWTH_BYTES` at a time.
const TOKEN_BYTES: usize = 3;
const GROWTH_BYTES: usize = 4096;

const MARK: u8 = 0x7f;
const ENDED: u8 = 0;
const CUT: u8 = 1;
