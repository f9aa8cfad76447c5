//! A growing set of piece numbers, which is read and sent 64 pieces at a time.
use std::ops::Range;

/// A set of piece numbers.
#[derive(Debug, Default, Clone)]
pub struct Bitmap {
    words: Vec<u64>,
    count: u32,
}

impl Bitmap {
    pub(crate) fn count(&self) -> u32 {
        self.count
    }

    /// The number of words that may have a bit set.
    pub(crate) fn word_count(&self) -> u32 {
        self.words.len() as u32
    }

    pub(crate) fn word(&self, word: u32) -> u64 {
        self.words.get(word as usize).copied().unwrap_or(0)
    }

    /// Whether the piece is in the set.
    #[must_use]
    pub fn contains(&self, piece: u32) -> bool {
        self.word(piece / 64) & bit(piece) != 0
    }

    /// The number of these pieces that are in the set.
    #[must_use]
    pub fn count_in(&self, pieces: &Range<u32>) -> u32 {
        words_of(pieces.start, pieces.end).map(|(word, mask)| (self.word(word) & mask).count_ones()).sum()
    }

    /// Adds a piece, and returns whether it was new.
    pub fn insert(&mut self, piece: u32) -> bool {
        let is_new = !self.contains(piece);
        self.insert_bits(piece / 64, bit(piece));
        is_new
    }

    /// Removes a piece, if it is in the set.
    pub fn remove(&mut self, piece: u32) {
        self.remove_bits(piece / 64, bit(piece));
    }

    pub(crate) fn insert_range(&mut self, first: u32, count: u32) {
        words_of(first, first.saturating_add(count)).for_each(|(word, bits)| self.insert_bits(word, bits));
    }

    pub(crate) fn insert_bits(&mut self, word: u32, bits: u64) {
        if bits == 0 {
            return;
        }
        if self.words.len() <= word as usize {
            self.words.resize(word as usize + 1, 0);
        }
        let stored = &mut self.words[word as usize];
        self.count += (bits & !*stored).count_ones();
        *stored |= bits;
    }

    pub(crate) fn remove_bits(&mut self, word: u32, bits: u64) {
        if let Some(stored) = self.words.get_mut(word as usize) {
            self.count -= (bits & *stored).count_ones();
            *stored &= !bits;
        }
    }

    /// The lowest piece from `start` on that is in this set and not in `except`.
    pub(crate) fn first_from(&self, start: u32, except: &Self) -> Option<u32> {
        words_of(start, self.word_count() * 64).find_map(|(word, mask)| {
            let bits = self.word(word) & mask & !except.word(word);
            (bits != 0).then(|| word * 64 + bits.trailing_zeros())
        })
    }
}

/// The bit of a piece within its word.
pub(crate) fn bit(piece: u32) -> u64 {
    1 << (piece % 64)
}

/// Each word that the pieces from `first` up to `end` touch, with the mask of those pieces.
pub(crate) fn words_of(first: u32, end: u32) -> impl Iterator<Item = (u32, u64)> {
    let words = if first < end { first / 64..end.div_ceil(64) } else { 0..0 };
    words.map(move |word| (word, mask_below(word, end) & !mask_below(word, first)))
}

/// The bits of `word` that stand for pieces below `end`.
pub(crate) fn mask_below(word: u32, end: u32) -> u64 {
    match u64::from(end).saturating_sub(u64::from(word) * 64) {
        64.. => u64::MAX,
        count => (1 << count) - 1,
    }
}

/// The pieces that the set bits of a word stand for.
pub(crate) fn pieces_of(word: u32, mut bits: u64) -> impl Iterator<Item = u32> {
    std::iter::from_fn(move || {
        let piece = (bits != 0).then(|| word * 64 + bits.trailing_zeros())?;
        bits &= bits - 1;
        Some(piece)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_cross_word_boundaries_and_are_counted_once() {
        let mut set = Bitmap::default();
        set.insert_range(60, 70);
        set.insert_range(128, 3);
        set.insert_range(500, 0);
        assert_eq!(set.count(), 71);
        assert_eq!([0..64, 63..129, 130..900, 70..70].map(|pieces| set.count_in(&pieces)), [4, 66, 1, 0]);
        assert!(!set.contains(59) && set.contains(60) && set.contains(130) && !set.contains(131));
        let mut except = Bitmap::default();
        except.insert_range(0, 129);
        assert_eq!(set.first_from(61, &Bitmap::default()), Some(61));
        assert_eq!(set.first_from(0, &except), Some(129));
        assert_eq!(set.first_from(131, &except), None);
        set.remove(64);
        set.remove(1000);
        assert_eq!(set.count(), 70);
        assert_eq!(pieces_of(2, set.word(2)).collect::<Vec<_>>(), [128, 129, 130]);
    }
}
