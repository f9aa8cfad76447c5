//! A growable set of piece numbers, with one bit each.
use std::ops::Range;

/// A set of piece numbers.
#[derive(Debug, Default)]
pub(crate) struct Bitmap(Vec<u64>);

impl Bitmap {
    pub(crate) fn contains(&self, number: u32) -> bool {
        self.word(number / 64) >> (number % 64) & 1 == 1
    }

    /// Adds a number, and returns whether it was new.
    pub(crate) fn insert(&mut self, number: u32) -> bool {
        let (is_new, index) = (!self.contains(number), number as usize / 64);
        if self.0.len() <= index {
            self.0.resize(index + 1, 0);
        }
        self.0[index] |= 1 << (number % 64);
        is_new
    }

    pub(crate) fn remove(&mut self, number: u32) {
        if let Some(word) = self.0.get_mut(number as usize / 64) {
            *word &= !(1 << (number % 64));
        }
    }

    /// The number of members in a range.
    pub(crate) fn count(&self, range: &Range<u32>) -> u32 {
        let below = |end: u32| (self.word(end / 64) & ((1 << (end % 64)) - 1)).count_ones();
        let words: u32 = (range.start / 64..range.end / 64).map(|index| self.word(index).count_ones()).sum();
        words + below(range.end) - below(range.start)
    }

    fn word(&self, index: u32) -> u64 {
        self.0.get(index as usize).copied().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn count_matches_membership_for_every_range() {
        let mut bitmap = Bitmap::default();
        for number in [0, 5, 63, 64, 65, 127, 128, 150] {
            assert!(bitmap.insert(number) && !bitmap.insert(number));
        }
        bitmap.remove(5);
        assert!(!bitmap.contains(5) && bitmap.contains(150));
        for start in 0..200 {
            for end in start..200 {
                let expected = (start..end).filter(|number| bitmap.contains(*number)).count();
                assert_eq!(bitmap.count(&(start..end)) as usize, expected, "{start}..{end}");
            }
        }
    }
}
