//! Detects the reuse of sequence numbers and invitations in bounded space and without a clock.
use std::collections::BTreeSet;

/// The `N` greatest values that have been used. Once the set is full, every smaller value counts as used, as in the
/// anti-replay window of IPsec (RFC 4303 section 3.4.3).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct UsedSet<T, const N: usize>(BTreeSet<T>);

impl<T: Ord + Copy, const N: usize> UsedSet<T, N> {
    pub(crate) fn contains(&self, value: &T) -> bool {
        self.0.contains(value) || self.0.len() >= N && self.0.first().is_some_and(|least| value < least)
    }

    /// Marks a value as used. Returns false if it already was.
    pub(crate) fn insert(&mut self, value: T) -> bool {
        if self.contains(&value) {
            return false;
        }
        self.0.insert(value);
        if self.0.len() > N {
            self.0.pop_first();
        }
        true
    }

    /// The stored values in ascending order.
    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = T> {
        self.0.iter().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_accepted_once_in_any_order_within_the_window() {
        let mut used = UsedSet::<u64, 3>::default();
        let accepted = [20, 10, 10, 30, 5, 15, 10, 15, 40, 15].map(|value| used.insert(value));
        assert_eq!(accepted, [true, true, false, true, false, true, false, false, true, false]);
        assert_eq!(used.iter().collect::<Vec<_>>(), [20, 30, 40]);
    }
}
