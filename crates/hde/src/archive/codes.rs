//! The header of a block of deflate, and the Huffman codes that it describes (RFC 1951, 3.2.2, 3.2.6 and 3.2.7).
use super::bits::{low, peek};

/// The codes of one block.
pub(super) struct Codes {
    /// Of literals, lengths and the block's end.
    pub(super) main: Code<288, { 1 << 11 }>,
    pub(super) distances: Code<32, { 1 << 8 }>,
    /// Where the header ends.
    pub(super) end: usize,
    /// Its stream ends with it.
    pub(super) is_final: bool,
}

/// A code for so many symbols, with a table of so many entries.
pub(super) struct Code<const SYMBOLS: usize, const TABLE: usize> {
    /// Bits of each symbol as they are written, and their number; 0 = it has none.
    words: [(u16, u8); SYMBOLS],
    /// By the next bits, where a symbol has no more than these.
    table: [Entry; TABLE],
    meaning: Meaning,
    /// Symbols by length, and how many there are of each length.
    sorted: [u16; SYMBOLS],
    counts: [u16; 16],
}

/// The least number that a symbol stands for, and how many bits behind it say the rest. None where it is never used.
type Meaning = fn(usize) -> Option<(usize, usize)>;

/// A symbol that was read, in one register: its least number, its own bits, and those with the ones behind it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Entry(u32);

impl Entry {
    /// No symbol, or not in the table. It takes no bits, and stands for no number that a code has.
    pub(super) const NONE: Self = Self(0xffff_0000);

    #[inline]
    pub(super) const fn least(self) -> usize {
        (self.0 >> 16) as usize
    }

    #[inline]
    pub(super) const fn bits(self) -> usize {
        self.0 as u8 as usize
    }

    /// Its number, by the bits that it was read from.
    #[inline]
    pub(super) const fn number(self, word: u64) -> usize {
        self.least() + (low(word, self.bits()) >> (self.0 >> 8) as u8)
    }
}

impl Codes {
    /// Reads the header that begins at `at`. None where it is none, or that of a stored block.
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
        // A block with one distance, or none, has no complete code for them.
        let has_few = distances.iter().all(|length| *length <= 1) && used(distances) <= WHOLE;
        let is_sound = main[END] > 0 && used(main) == WHOLE && (used(distances) == WHOLE || has_few);
        let is_final = word & 1 == 1;
        is_sound.then(|| Self {
            main: Code::new(main, of_main),
            distances: Code::new(distances, of_distance),
            end,
            is_final,
        })
    }
}

/// Reads the code for lengths from its count at `at` on, and the lengths in it. Where they end.
fn read_lengths(bytes: &[u8], at: usize, lengths: &mut [u8]) -> Option<usize> {
    let (count, word) = (low(peek(bytes, at), 4) + 4, peek(bytes, at + 4));
    let mut own = [0; ORDER.len()];
    for (place, symbol) in ORDER.into_iter().take(count).enumerate() {
        own[symbol] = low(word >> (3 * place), 3) as u8;
    }
    let code =
        (used(&own) == WHOLE).then(|| Code::<19, { 1 << 7 }>::new(&own, |symbol| Some((symbol, 0))))?;
    let (mut at, mut filled) = (at + 4 + 3 * count, 0_usize);
    while filled < lengths.len() {
        let word = peek(bytes, at);
        let entry = code.decode(word);
        let (symbol, bits) = (entry.least(), entry.bits());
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

/// How much of all words a code with these lengths takes (Kraft's sum).
fn used(lengths: &[u8]) -> u32 {
    lengths.iter().filter(|length| **length > 0).map(|length| WHOLE >> length).sum()
}

impl<const SYMBOLS: usize, const TABLE: usize> Code<SYMBOLS, TABLE> {
    /// The canonical code with these lengths, which take no more words than there are.
    fn new(lengths: &[u8], meaning: Meaning) -> Self {
        let mut code = Self {
            words: [(0, 0); SYMBOLS],
            table: [Entry::NONE; TABLE],
            meaning,
            sorted: [0; SYMBOLS],
            counts: [0; 16],
        };
        let present = || (0_u16..).zip(lengths).filter(|(_, length)| **length > 0);
        present().for_each(|(_, length)| code.counts[usize::from(*length)] += 1);
        // Of each length the next word, and the next place among the sorted ones.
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
        (self.meaning)(usize::from(symbol)).map_or(Entry::NONE, entry)
    }

    /// The symbol that these bits begin with.
    #[inline]
    pub(super) fn decode(&self, bits: u64) -> Entry {
        match self.table[bits as usize % TABLE] {
            Entry::NONE => self.decode_long(bits),
            entry => entry,
        }
    }

    #[cold]
    fn decode_long(&self, bits: u64) -> Entry {
        // The word so far, less the first one of its length; and the symbols with shorter ones.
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

    /// The bits of a symbol, and how many they are. None where it has none.
    #[inline]
    pub(super) fn encode(&self, symbol: usize) -> Option<(u64, usize)> {
        let (bits, count) = *self.words.get(symbol)?;
        (count > 0).then_some((u64::from(bits), usize::from(count)))
    }
}

/// Literals and the end are themselves; lengths count from [`SHORTEST`] on, so that the longest, which can be written in two
/// ways, is two numbers.
fn of_main(symbol: usize) -> Option<(usize, usize)> {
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

fn of_distance(symbol: usize) -> Option<(usize, usize)> {
    (symbol < 30).then(|| first_of(symbol, 1))
}

/// Lengths and distances grow in steps, `1 << fine` of them to each power of two. The least number of a step, and how
/// many bits say the rest.
const fn first_of(step: usize, fine: usize) -> (usize, usize) {
    let extra = (step >> fine).saturating_sub(1);
    ((step - (extra << fine)) << extra, extra)
}

/// The step of a number, and those bits.
#[inline]
pub(super) const fn step_of(number: usize, fine: usize) -> (usize, (u64, usize)) {
    let extra = ((number | 1).ilog2() as usize).saturating_sub(fine);
    ((extra << fine) + (number >> extra), (low(number as u64, extra) as u64, extra))
}

/// Symbols of a block's end, and of matches.
pub(super) const END: usize = 256;
pub(super) const SHORTEST: usize = 257;
pub(super) const LONGEST: usize = 285;

const FIXED: usize = 1;
const DYNAMIC: usize = 2;
const WHOLE: u32 = 1 << 15;
/// The order in which a header has the lengths of the code for lengths.
const ORDER: [usize; 19] = [16, 17, 18, 0, 8, 7, 9, 6, 10, 5, 11, 4, 12, 3, 13, 2, 14, 1, 15];
