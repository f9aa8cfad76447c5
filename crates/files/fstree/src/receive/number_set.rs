//! A bounded set of the numbers of objects or packs.
use std::collections::BTreeMap;

/// The numbers, stored as half-open ranges.
#[derive(Debug, Default)]
pub(crate) struct NumberSet {
    ranges: BTreeMap<u64, u64>,
}

impl NumberSet {
    /// The lowest number that is not in the set.
    pub(crate) fn first_missing(&self) -> u64 {
        self.ranges.get(&0).copied().unwrap_or(0)
    }

    pub(crate) fn contains(&self, number: u64) -> bool {
        self.ranges.range(..=number).next_back().is_some_and(|(_, end)| number < *end)
    }

    pub(crate) fn insert(&mut self, number: u64) {
        if self.contains(number) {
            return;
        }
        let mut start = number;
        if let Some((before, end)) = self.ranges.range(..number).next_back()
            && *end == number
        {
            start = *before;
        }
        let end = number.saturating_add(1);
        let end = self.ranges.remove(&end).unwrap_or(end);
        self.ranges.insert(start, end);
        if self.ranges.len() > RANGES_MAX {
            self.join_lowest();
        }
    }

    /// Closes the lowest gap. A well-behaved sender uses its numbers roughly in order.
    fn join_lowest(&mut self) {
        let Some((lowest, _)) = self.ranges.pop_first() else { return };
        let Some((_, end)) = self.ranges.pop_first() else { return };
        self.ranges.insert(lowest, end);
    }
}

const RANGES_MAX: usize = 65_536;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settled_numbers_join_to_ranges() {
        let mut settled = NumberSet::default();
        for number in [5, 3, 4, 9, 1, 3, u64::MAX] {
            settled.insert(number);
        }
        assert_eq!(settled.ranges, BTreeMap::from([(1, 2), (3, 6), (9, 10), (u64::MAX, u64::MAX)]));
        assert!(settled.contains(3) && settled.contains(5) && !settled.contains(6) && !settled.contains(2));
    }
}
