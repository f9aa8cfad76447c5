//! One writer's part of the causal context: the timestamp ranges that have been seen. There is usually one range. A
//! node that loses its state starts another, because it does not know its earlier writes.
use alloc::vec::Vec;

use crate::Stamp;

/// Sorted, non-adjacent ranges, each with an exclusive start and an inclusive end.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Spans(Vec<(Stamp, Stamp)>);

impl Spans {
    /// Maximum number of ranges per node. Above it, the oldest gap is closed, and any write in that gap counts as
    /// removed.
    pub const MAX: usize = 8;

    /// Validates decoded pairs. Returns `None` if they are not sorted, separate and non-empty, or if there are too
    /// many.
    #[must_use]
    pub fn from_pairs(pairs: Vec<(Stamp, Stamp)>) -> Option<Self> {
        let is_sound = pairs.iter().all(|(from, to)| from < to)
            && pairs.windows(2).all(|two| two[0].1 < two[1].0)
            && pairs.len() <= Self::MAX;
        is_sound.then_some(Self(pairs))
    }

    /// All ranges.
    #[must_use]
    pub fn pairs(&self) -> &[(Stamp, Stamp)] {
        &self.0
    }

    /// Whether a stamp was seen.
    #[must_use]
    pub fn contains(&self, stamp: Stamp) -> bool {
        self.0.iter().any(|(from, to)| *from < stamp && stamp <= *to)
    }

    /// The highest timestamp, or zero if there are no ranges.
    #[must_use]
    pub fn end(&self) -> Stamp {
        self.0.last().map_or(Stamp(0), |(_, to)| *to)
    }

    /// Marks `(from, to]` as seen.
    pub fn insert(&mut self, from: Stamp, to: Stamp) {
        if from >= to {
            return;
        }
        let mut joined = (from, to);
        self.0.retain(|span| {
            let touches = span.0 <= joined.1 && joined.0 <= span.1;
            if touches {
                joined = (joined.0.min(span.0), joined.1.max(span.1));
            }
            !touches
        });
        let index = self.0.partition_point(|span| span.0 < joined.0);
        self.0.insert(index, joined);
        if self.0.len() > Self::MAX {
            let (from, _) = self.0.remove(0);
            self.0[0].0 = from;
        }
    }

    /// The ranges in `self` that are not in `other`.
    #[must_use]
    pub fn without(&self, other: &Self) -> Vec<(Stamp, Stamp)> {
        let mut left = Vec::new();
        for (from, to) in &self.0 {
            let mut from = *from;
            for (begin, end) in &other.0 {
                if *end <= from || *begin >= *to {
                    continue;
                }
                if from < *begin {
                    left.push((from, *begin));
                }
                from = from.max(*end);
            }
            if from < *to {
                left.push((from, *to));
            }
        }
        left
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spans(pairs: &[(u64, u64)]) -> Spans {
        let mut spans = Spans::default();
        pairs.iter().for_each(|(from, to)| spans.insert(Stamp(*from), Stamp(*to)));
        spans
    }

    #[test]
    fn adjacent_ranges_merge() {
        assert_eq!(spans(&[(0, 5), (5, 9)]), spans(&[(0, 9)]));
        assert_eq!(spans(&[(7, 9), (0, 5), (4, 8)]), spans(&[(0, 9)]));
        let apart = spans(&[(7, 9), (0, 5)]);
        assert!(apart.contains(Stamp(5)) && !apart.contains(Stamp(7)) && apart.contains(Stamp(8)));
        assert_eq!(apart.end(), Stamp(9));
    }

    #[test]
    fn without_computes_the_set_difference() {
        let ours = spans(&[(0, 10), (20, 30)]);
        let theirs = spans(&[(2, 4), (8, 22)]);
        let pairs =
            |pairs: &[(u64, u64)]| pairs.iter().map(|(a, b)| (Stamp(*a), Stamp(*b))).collect::<Vec<_>>();
        assert_eq!(ours.without(&theirs), pairs(&[(0, 2), (4, 8), (22, 30)]));
        assert_eq!(ours.without(&ours), []);
        assert_eq!(ours.without(&Spans::default()), ours.pairs());
    }

    #[test]
    fn range_count_is_bounded() {
        let mut many = Spans::default();
        for number in 0..100 {
            many.insert(Stamp(10 * number), Stamp(10 * number + 5));
            assert!(Spans::from_pairs(many.pairs().to_vec()).is_some());
        }
        assert!(many.contains(Stamp(7)) && !many.contains(Stamp(987)));
    }
}
