//! Finds blocks of deflate in bytes that begin anywhere, by their headers alone: hardly any other bits describe three
//! complete codes. So no container has to be understood. To miss a block, or to take other bits for one, costs bytes and
//! nothing else.
use super::bits::{Writer, low, peek};
use super::codes::Codes;
use super::tokens::{Record, is_cut, unpack};

/// Goes through bytes, record by record.
pub(super) struct Scan<'a> {
    bytes: &'a [u8],
    at: usize,
    /// A block has ended here that was not the last of its stream.
    follows: bool,
}

impl<'a> Scan<'a> {
    /// Begins at a bit.
    pub(super) const fn new(bytes: &'a [u8], at: usize) -> Self {
        Self { bytes, at, follows: false }
    }

    /// Appends the next record to `out`, which grows hardly beyond `length_max`, and says which bits it stands for.
    pub(super) fn next(&mut self, out: &mut Vec<u8>, length_max: usize) -> Option<Record> {
        let (start, all) = (self.at, 8 * self.bytes.len());
        if start >= all || out.len() >= length_max {
            return None;
        }
        let gap_end = all.min((start / 8 + GAP_BYTES_MAX) * 8);
        // Blocks with the fixed codes have a header of three bits: only their place tells them.
        let mut places =
            self.follows.then_some(start).into_iter().chain(candidates(self.bytes, start, gap_end));
        let found =
            places.find_map(|at| Some((at, Codes::read(self.bytes, at).filter(|codes| codes.end < all)?)));
        let (header, end) = found.as_ref().map_or((gap_end, gap_end), |(at, _)| (*at, all));
        let codes = found.as_ref().map(|(_, codes)| codes);
        self.at = unpack(self.bytes, Record { start, header, end }, codes, out, length_max);
        self.follows = codes.is_some_and(|codes| !codes.is_final);
        Some(Record { start, header, end: self.at })
    }
}

/// Where a block begins in `before` and goes on behind it: writes its header and what is there of its latest token to
/// `lead`, so that a scan finds the block's rest in whatever is appended.
pub(super) fn lead(before: &[u8], tokens: &mut Vec<u8>, lead: &mut Vec<u8>) -> Option<()> {
    let mut scan = Scan::new(before, 0);
    let mut last = None;
    while scan.at < 8 * before.len().saturating_sub(LONGEST_TOKEN_BYTES) {
        tokens.clear();
        last = scan.next(tokens, usize::MAX);
    }
    let last = last.filter(|last| last.header < last.end && is_cut(tokens))?;
    let parts = [last.header..Codes::read(before, last.header)?.end, last.end..8 * before.len()];
    let bits: usize = parts.iter().map(ExactSizeIterator::len).sum();
    lead.resize(bits.div_ceil(8), 0);
    let (first, mut writer) = (8 * lead.len() - bits, Writer::new(lead));
    writer.put(0, first)?;
    parts.into_iter().flatten().try_for_each(|at| writer.put(peek(before, at) & 1, 1))
}

/// Places that begin like the header of a block with codes of its own: one in some thousands.
fn candidates(bytes: &[u8], start: usize, end: usize) -> impl Iterator<Item = usize> {
    (start..end).step_by(32).flat_map(move |at| {
        let word = peek(bytes, at);
        // Its type, and no more than 286 and 30 symbols; for 32 places at once.
        let too_many =
            |from: u32| word >> from & word >> (from + 1) & word >> (from + 2) & word >> (from + 3);
        let mut places = (!(word >> 1) & word >> 2 & !too_many(4) & !too_many(9)) as u32;
        std::iter::from_fn(move || {
            while places != 0 {
                let place = places.trailing_zeros() as usize;
                places &= places - 1;
                if is_complete(peek(bytes, at + place + 17), low(word >> (place + 13), 4) + 4) {
                    return Some(at + place).filter(|place| *place < end);
                }
            }
            None
        })
    })
}

/// Whether so many lengths of three bits are those of a complete code.
#[inline]
fn is_complete(lengths: u64, count: usize) -> bool {
    let lengths = low(lengths, 3 * count) as u64;
    (0..5).map(|group| USED[low(lengths >> (12 * group), 12)]).sum::<u16>() == 128
}

/// Kraft's sum of four lengths of three bits, in 128ths.
static USED: [u16; 1 << 12] = {
    let mut table = [0; 1 << 12];
    let mut lengths = 1;
    while lengths < table.len() {
        table[lengths] = table[lengths >> 3] + if lengths % 8 == 0 { 0 } else { 128 >> (lengths % 8) };
        lengths += 1;
    }
    table
};

/// The longest token has 48 bits.
const LONGEST_TOKEN_BYTES: usize = 6;

/// Bytes without a block that make a record of their own.
const GAP_BYTES_MAX: usize = 64 << 10;
