//! Parses a deflate block header and builds its Huffman codes (RFC 1951, 3.2.2, 3.2.6 and 3.2.7).
use super::bits::{low, peek};

/// The codes of one block.
pub(super) struct Codes {
    /// The literal/length code, which includes the end-of-block symbol.
    pub(super) main: Code<288, { 1 << 11 }>,
    pub(super) distances: Code<32, { 1 << 8 }>,
    /// Bit position of the end of the header.
    pub(super) end: usize,
    /// The BFINAL flag: this is the last block of its stream.
    pub(super) is_final: bool,
}

/// A Huffman code with `SYMBOLS` symbols and a lookup table of `TABLE` entries.
pub(super) struct Code<const SYMBOLS: usize, const TABLE: usize> {
    /// Each symbol's codeword in output bit order, and its length; 0 if the symbol is unused.
    words: [(u16, u8); SYMBOLS],
    /// Lookup table for short codewords, indexed by the next input bits.
    table: [Entry; TABLE],
    symbol_range: SymbolRange,
    /// Symbols sorted by codeword length; `counts` has the number of each length.
    sorted: [u16; SYMBOLS],
    counts: [u16; 16],
}

/// Maps a symbol to its base value and number of extra bits, or to `None` if the symbol is invalid.
type SymbolRange = fn(usize) -> Option<(usize, usize)>;

/// A decoded symbol packed into one register: base value, codeword length, and length including the extra bits.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Entry(u32);

impl Entry {
    /// An invalid symbol, or one that is not in the table. It consumes no bits and its value is out of range.
    pub(super) const NONE: Self = Self(0xffff_0000);

    #[inline]
    pub(super) const fn base(self) -> usize {
        (self.0 >> 16) as usize
    }

    #[inline]
    pub(super) const fn bits(self) -> usize {
        self.0 as u8 as usize
    }

    /// The symbol's value, including the extra bits in `word`.
    #[inline]
    pub(super) const fn number(self, word: u64) -> usize {
        self.base() + (low(word, self.bits()) >> (self.0 >> 8) as u8)
    }
}

impl Codes {
    /// Parses the header at bit `at`. Returns `None` for an invalid header or a stored block.
    pub(super) fn read(bytes: &[u8], at: usize) -> Option<Self> {
        let word = peek(bytes, at);
        let mut lengths = [0; 288 + 32];
        let (main, end) = match low(word >> 1, 2) {
            FIXED => {
                for (symbols, length) in [(0..288, 8), (144..256, 9), (256..280, 7), (288..320, 5)] {
                    lengths[symbols].fill(length);
                }
                (288, at + 3)
            }
            DYNAMIC => {
                let (main, distances) = (low(word >> 3, 5) + 257, low(word >> 8, 5) + 1);
                (main, read_lengths(bytes, at + 13, &mut lengths[..main + distances])?)
            }
            _ => return None,
        };
        let (main, distances) = (&lengths[..main], &lengths[main..main + 32]);
        // The distance code may be incomplete if the block uses at most one distance.
        let has_few = distances.iter().all(|length| *length <= 1) && kraft_sum(distances) <= KRAFT_COMPLETE;
        let is_valid = main[END] > 0
            && kraft_sum(main) == KRAFT_COMPLETE
            && (kraft_sum(distances) == KRAFT_COMPLETE || has_few);
        let is_final = word & 1 == 1;
        is_valid.then(|| Self {
            main: Code::new(main, literal_length_range),
            distances: Code::new(distances, distance_range),
            end,
            is_final,
        })
    }
}

/// Reads the code length code, whose count (HCLEN) is at `at`, and then the code lengths. Returns the end position.
fn read_lengths(bytes: &[u8], at: usize, lengths: &mut [u8]) -> Option<usize> {
    let (count, word) = (low(peek(bytes, at), 4) + 4, peek(bytes, at + 4));
    let mut own = [0; ORDER.len()];
    for (place, symbol) in ORDER.into_iter().take(count).enumerate() {
        own[symbol] = low(word >> (3 * place), 3) as u8;
    }
    let code = (kraft_sum(&own) == KRAFT_COMPLETE)
        .then(|| Code::<19, { 1 << 7 }>::new(&own, |symbol| Some((symbol, 0))))?;
    let (mut at, mut filled) = (at + 4 + 3 * count, 0_usize);
    while filled < lengths.len() {
        let word = peek(bytes, at);
        let entry = code.decode(word);
        let (symbol, bits) = (entry.base(), entry.bits());
        let (length, least, extra) = match symbol {
            0..16 => (symbol as u8, 1, 0),
            16 => (lengths[filled.checked_sub(1)?], 3, 2),
            17 => (0, 3, 3),
            18 => (0, 11, 7),
            _ => return None,
        };
        let times = least + low(word >> bits, extra);
        lengths.get_mut(filled..filled + times)?.fill(length);
        (at, filled) = (at + bits + extra, filled + times);
    }
    Some(at)
}

/// The Kraft sum of these code lengths. It equals [`KRAFT_COMPLETE`] for a complete code.
fn kraft_sum(lengths: &[u8]) -> u32 {
    lengths.iter().filter(|length| **length > 0).map(|length| KRAFT_COMPLETE >> length).sum()
}

impl<const SYMBOLS: usize, const TABLE: usize> Code<SYMBOLS, TABLE> {
    /// Builds the canonical code for these lengths, which must not be over-subscribed.
    fn new(lengths: &[u8], symbol_range: SymbolRange) -> Self {
        let mut code = Self {
            words: [(0, 0); SYMBOLS],
            table: [Entry::NONE; TABLE],
            symbol_range,
            sorted: [0; SYMBOLS],
            counts: [0; 16],
        };
        let present = || (0_u16..).zip(lengths).filter(|(_, length)| **length > 0);
        present().for_each(|(_, length)| code.counts[usize::from(*length)] += 1);
        // For each length, the next codeword and the next index into `sorted`.
        let mut next = [(0_u32, 0_u16); 16];
        for length in 1..15 {
            let ((word, place), count) = (next[length], code.counts[length]);
            next[length + 1] = ((word + u32::from(count)) << 1, place + count);
        }
        for (symbol, &length) in present() {
            let (word, place) = &mut next[usize::from(length)];
            let written = (word.reverse_bits() >> (32 - length)) as u16;
            code.words[usize::from(symbol)] = (written, length);
            code.sorted[usize::from(*place)] = symbol;
            (*word, *place) = (*word + 1, *place + 1);
            if 1 << length <= TABLE {
                let entry = code.entry(symbol, usize::from(length));
                (usize::from(written)..TABLE).step_by(1 << length).for_each(|bits| code.table[bits] = entry);
            }
        }
        code
    }

    fn entry(&self, symbol: u16, bits: usize) -> Entry {
        let entry = |(least, extra)| Entry((least << 16 | bits << 8 | (bits + extra)) as u32);
        (self.symbol_range)(usize::from(symbol)).map_or(Entry::NONE, entry)
    }

    /// Decodes the symbol at the start of `bits`.
    #[inline]
    pub(super) fn decode(&self, bits: u64) -> Entry {
        match self.table[bits as usize % TABLE] {
            Entry::NONE => self.decode_long(bits),
            entry => entry,
        }
    }

    #[cold]
    fn decode_long(&self, bits: u64) -> Entry {
        // `word` is the codeword so far minus the first codeword of its length. `shorter` counts the symbols with
        // shorter codewords.
        let (mut word, mut shorter) = (0, 0);
        for length in 1..16 {
            let count = usize::from(self.counts[length]);
            word = word << 1 | low(bits >> (length - 1), 1);
            if word < count {
                return self.entry(self.sorted[shorter + word], length);
            }
            (word, shorter) = (word - count, shorter + count);
        }
        Entry::NONE
    }

    /// Returns a symbol's codeword, or `None` if the symbol is unused.
    #[inline]
    pub(super) fn encode(&self, symbol: usize) -> Option<Codeword> {
        let (bits, count) = *self.words.get(symbol)?;
        (count > 0).then_some(Codeword { bits: u64::from(bits), count: usize::from(count) })
    }
}

/// The lowest `count` bits of `bits`, which are written from the least significant one.
#[derive(Clone, Copy, Default)]
pub(super) struct Codeword {
    pub(super) bits: u64,
    pub(super) count: usize,
}

impl Codeword {
    #[inline]
    pub(super) const fn followed_by(self, next: Self) -> Self {
        Self { bits: self.bits | next.bits << self.count, count: self.count + next.count }
    }
}

/// Literals and end-of-block map to themselves. Lengths are offset by [`SHORTEST`], so that the two encodings of the
/// longest match get distinct values.
fn literal_length_range(symbol: usize) -> Option<(usize, usize)> {
    match symbol {
        0..=END => Some((symbol, 0)),
        SHORTEST..LONGEST => {
            let (least, extra) = first_of(symbol - SHORTEST, 2);
            Some((SHORTEST + least, extra))
        }
        LONGEST => Some((SHORTEST + 256, 0)),
        _ => None,
    }
}

fn distance_range(symbol: usize) -> Option<(usize, usize)> {
    (symbol < 30).then(|| first_of(symbol, 1))
}

/// Returns the base value and number of extra bits of a length or distance code. Each power of two is divided into `1
/// << fine` codes.
const fn first_of(step: usize, fine: usize) -> (usize, usize) {
    let extra = (step >> fine).saturating_sub(1);
    ((step - (extra << fine)) << extra, extra)
}

/// The inverse of [`first_of`]: returns the code for a value, and its extra bits with their count.
#[inline]
pub(super) const fn step_of(number: usize, fine: usize) -> (usize, Codeword) {
    let extra = ((number | 1).ilog2() as usize).saturating_sub(fine);
    ((extra << fine) + (number >> extra), Codeword { bits: low(number as u64, extra) as u64, count: extra })
}

/// The end-of-block symbol, followed by the first and last length symbols.
pub(super) const END: usize = 256;
pub(super) const SHORTEST: usize = 257;
pub(super) const LONGEST: usize = 285;

const FIXED: usize = 1;
const DYNAMIC: usize = 2;
const KRAFT_COMPLETE: u32 = 1 << 15;
/// The order in which a header lists the lengths of the code length code.
const ORDER: [usize; 19] = [16, 17, 18, 0, 8, 7, 9, 6, 10, 5, 11, 4, 12, 3, 13, 2, 14, 1, 15];
