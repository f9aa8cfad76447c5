//! Finds deflate blocks in an arbitrary byte range by their headers alone: other data very rarely describes three
//! complete Huffman codes. No container format has to be parsed. A missed block or a false positive only makes the
//! delta larger.
use super::bits::{Writer, low, peek};
use super::codes::Codes;
use super::tokens::{Record, is_cut, unpack};

/// Splits bytes into records.
pub(super) struct Scan<'a> {
    bytes: &'a [u8],
    at: usize,
    /// A non-final deflate block ended at `at`, so another is expected there.
    follows: bool,
}

impl<'a> Scan<'a> {
    /// Starts scanning at bit `at`.
    pub(super) const fn new(bytes: &'a [u8], at: usize) -> Self {
        Self { bytes, at, follows: false }
    }

    /// Appends the next record to `out` and returns its bit range. `out` may slightly exceed `length_max`.
    pub(super) fn next(&mut self, out: &mut Vec<u8>, length_max: usize) -> Option<Record> {
        let (start, all) = (self.at, 8 * self.bytes.len());
        if start >= all || out.len() >= length_max {
            return None;
        }
        let gap_end = all.min((start / 8 + GAP_BYTES_MAX) * 8);
        // A block with fixed codes has only a three-bit header, so it is recognised only directly after another block.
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

/// If a deflate block starts in `before` and continues past its end, writes the block's header and its trailing partial
/// token to `lead`. A scan can then parse the rest of the block in the bytes appended to `lead`.
pub(super) fn lead(before: &[u8], tokens: &mut Vec<u8>, lead: &mut Vec<u8>) -> Option<()> {
    let mut scan = Scan::new(before, 0);
    let mut last = None;
    while scan.at < 8 * before.len().saturating_sub(LONGEST_TOKEN_BYTES) {
        tokens.clear();
        last = scan.next(tokens, usize::MAX);
    }
    lead_after(before, last?, tokens, lead)
}

/// Like [`lead`], if `before` is already unpacked. `tokens` ends with the record `last`.
pub(super) fn lead_after(before: &[u8], last: Record, tokens: &[u8], lead: &mut Vec<u8>) -> Option<()> {
    // Only a deflate block that is cut off continues in the following bytes.
    if last.header >= last.end || !is_cut(tokens) {
        return None;
    }
    let parts = [last.header..Codes::read(before, last.header)?.end, last.end..8 * before.len()];
    let bits: usize = parts.iter().map(ExactSizeIterator::len).sum();
    lead.resize(bits.div_ceil(8), 0);
    let (first, mut writer) = (8 * lead.len() - bits, Writer::new(lead));
    writer.put(0, first)?;
    parts.into_iter().flatten().try_for_each(|at| writer.put(peek(before, at) & 1, 1))
}

/// Bit positions that may start a dynamic Huffman block header. About one in a few thousand qualifies.
fn candidates(bytes: &[u8], start: usize, end: usize) -> impl Iterator<Item = usize> {
    (start..end).step_by(32).flat_map(move |at| {
        let word = peek(bytes, at);
        // Check 32 positions at once for the block type, at most 286 literal/length symbols and at most 30 distance
        // symbols.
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

/// Whether `count` three-bit lengths form a complete code.
#[inline]
fn is_complete(lengths: u64, count: usize) -> bool {
    let lengths = low(lengths, 3 * count) as u64;
    (0..5).map(|group| KRAFT_SUMS[low(lengths >> (12 * group), 12)]).sum::<u16>() == 128
}

/// The Kraft sum of four three-bit lengths, in 128ths.
static KRAFT_SUMS: [u16; 1 << 12] = {
    let mut table = [0; 1 << 12];
    let mut lengths = 1;
    while lengths < table.len() {
        table[lengths] = table[lengths >> 3] + if lengths % 8 == 0 { 0 } else { 128 >> (lengths % 8) };
        lengths += 1;
    }
    table
};

/// The longest token has 48 bits.
pub(super) const LONGEST_TOKEN_BYTES: usize = 6;

/// After this many bytes without a deflate block, the gap becomes a separate record.
const GAP_BYTES_MAX: usize = 64 << 10;
