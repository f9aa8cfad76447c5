//! Bits of an archive as bytes that can be compared, and back. Any bits come back as they were. They are cut into records:
//!
//! ```text
//!  ┌──────────┬─────────────┬────────────────────────┬─ ─ ─ ─ ─┬─ ─ ─ ─ ─┐
//!  │ gap bits │ header bits │ the bytes that have    │ tokens  │ 0x7f, 0 │   the block has ended, or
//!  │  LEB128  │   LEB128    │ these bits, as they are│         │ 0x7f, 1 │   it is cut off
//!  └──────────┴─────────────┴────────────────────────┴─ ─ ─ ─ ─┴─ ─ ─ ─ ─┘   (neither where there is no header)
//!  tokens:   n < 0x7f, then n + 1 literals
//!            0x80 + the upper bits of distance − 1, its lower eight, length − 3
//! ```
//! A gap is what is no block with Huffman codes: names, checksums, what is stored, the rest of a block that began before.
use super::bits::{Writer, low, peek};
use super::codes::Codes;
use crate::delta::{put, take};

/// Which bits a record stands for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) start: usize,
    /// Where the gap ends; at `end` where no block follows.
    pub(super) header: usize,
    pub(super) end: usize,
}

/// Appends a record whose header has these codes, as far as it goes: to the end of its block or of the record, to bits
/// that would not come back as they are, or to `length_max` bytes in `out`. Says where that is.
pub(super) fn unpack(
    bytes: &[u8],
    record: Record,
    codes: Option<&Codes>,
    out: &mut Vec<u8>,
    length_max: usize,
) -> usize {
    let mut at = codes.map_or(record.header, |codes| codes.end);
    put(out, (record.header - record.start) as u64);
    put(out, (at - record.header) as u64);
    out.extend_from_slice(&bytes[record.start / 8..at.div_ceil(8)]);
    let Some(codes) = codes else { return at };
    // Where the count of the latest literals stands, while more may follow.
    let mut run: Option<usize> = None;
    let mut last = CUT;
    while out.len() < length_max {
        let token = Token::read(codes, peek(bytes, at));
        let Some((token, bits)) = token.filter(|(_, bits)| at + bits <= record.end) else { break };
        at += bits;
        match (token, run) {
            (Token::Literal(byte), Some(count)) if out[count] < MARK - 1 => {
                out[count] += 1;
                out.push(byte);
            }
            (Token::Literal(byte), _) => {
                run = Some(out.len());
                out.extend_from_slice(&[0, byte]);
            }
            (Token::Match { length, distance }, _) => {
                run = None;
                out.extend_from_slice(&[0x80 | (distance >> 8) as u8, distance as u8, length]);
            }
            (Token::End, _) => {
                last = ENDED;
                break;
            }
        }
    }
    out.extend_from_slice(&[MARK, last]);
    at
}

/// Whether the last of these records, which has a header, stops before the end of its block.
pub(super) fn is_cut(records: &[u8]) -> bool {
    records.last() == Some(&CUT)
}

/// Fills `out` with the bits that records stand for. None where they are none, or not as many.
pub(super) fn pack(mut records: &[u8], out: &mut [u8]) -> Option<()> {
    let (all, mut writer) = (8 * out.len(), Writer::new(out));
    // A header takes microseconds, however short it is.
    for _ in 0..RECORDS_MAX {
        if records.is_empty() {
            break;
        }
        let mut bits = || usize::try_from(take(&mut records)?).ok();
        let (gap, header) = (bits()?, bits()?);
        writer.copy(&mut records, gap.checked_add(header)?)?;
        if header > 0 {
            let codes = Codes::read(writer.bytes(), writer.at() - header)?;
            (codes.end == writer.at()).then_some(())?;
            pack_tokens(&mut records, &codes, &mut writer)?;
        }
    }
    (records.is_empty() && writer.at() == all).then_some(())
}

fn pack_tokens(tokens: &mut &[u8], codes: &Codes, writer: &mut Writer<'_>) -> Option<()> {
    let mut write = |token: Token| token.bits(codes).and_then(|(bits, count)| writer.put(bits, count));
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
    /// Both less the least that they can be.
    Match {
        length: u8,
        distance: u16,
    },
    End,
}

impl Token {
    /// The one that these bits begin with, and how many it takes.
    #[inline]
    fn read(codes: &Codes, word: u64) -> Option<(Self, usize)> {
        let (symbol, mut bits) = codes.main.decode(word)?;
        let length = match symbol {
            0..END => return Some((Self::Literal(symbol as u8), bits)),
            END => return Some((Self::End, bits)),
            // The longest can be written in two ways, of which only the usual one comes back.
            FIRST_LENGTH..LONGEST => {
                let (least, extra) = first_of(symbol - FIRST_LENGTH, 2);
                let length = least + low(word >> bits, extra);
                bits += extra;
                (length < 255).then_some(length)?
            }
            LONGEST => 255,
            _ => return None,
        };
        let (step, taken) = codes.distances.decode(word >> bits).filter(|(step, _)| *step < 30)?;
        let (least, extra) = first_of(step, 1);
        let distance = least + low(word >> (bits + taken), extra);
        Some((Self::Match { length: length as u8, distance: distance as u16 }, bits + taken + extra))
    }

    /// Its bits, and how many they are. None where the codes do not have it.
    #[inline]
    fn bits(self, codes: &Codes) -> Option<(u64, usize)> {
        let (length, distance) = match self {
            Self::Literal(byte) => return codes.main.encode(usize::from(byte)),
            Self::End => return codes.main.encode(END),
            Self::Match { length, distance } => (usize::from(length), usize::from(distance)),
        };
        let (step, rest) = if length == 255 { (LONGEST - FIRST_LENGTH, (0, 0)) } else { step_of(length, 2) };
        let length = joined(codes.main.encode(FIRST_LENGTH + step)?, rest);
        let (step, rest) = step_of(distance, 1);
        Some(joined(length, joined(codes.distances.encode(step)?, rest)))
    }
}

/// Lengths and distances grow in steps, `1 << fine` of them to each power of two. The least number of a step, and how
/// many bits say the rest.
#[inline]
const fn first_of(step: usize, fine: usize) -> (usize, usize) {
    let extra = (step >> fine).saturating_sub(1);
    ((step - (extra << fine)) << extra, extra)
}

/// The step of a number, and those bits.
#[inline]
const fn step_of(number: usize, fine: usize) -> (usize, (u64, usize)) {
    let extra = ((number | 1).ilog2() as usize).saturating_sub(fine);
    ((extra << fine) + (number >> extra), (low(number as u64, extra) as u64, extra))
}

#[inline]
const fn joined((first, count): (u64, usize), (second, more): (u64, usize)) -> (u64, usize) {
    (first | second << count, count + more)
}

/// Most records of a block, and of what it names of its baseline.
pub(super) const RECORDS_MAX: usize = 4096;

const END: usize = 256;
const FIRST_LENGTH: usize = 257;
const LONGEST: usize = 285;

const MARK: u8 = 0x7f;
const ENDED: u8 = 0;
const CUT: u8 = 1;
