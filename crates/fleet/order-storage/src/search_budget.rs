//! Limits a search for existing content that may be futile for a whole order, as in a new tree that only has the file
//! names of an earlier one.
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

/// Permits the first attempts, then only a sample, and every attempt once one has matched. Relaxed is enough, because
/// the values guard no data.
#[derive(Debug, Default)]
pub(crate) struct SearchBudget<const FIRST_ATTEMPTS: u64> {
    candidates: AtomicU64,
    has_matched: AtomicBool,
}

impl<const FIRST_ATTEMPTS: u64> SearchBudget<FIRST_ATTEMPTS> {
    /// Calls `search` for the next candidate, unless that one is skipped.
    pub(crate) fn attempt<T>(&self, search: impl FnOnce() -> Option<T>) -> Option<T> {
        let number = self.candidates.fetch_add(1, Relaxed);
        let is_due = self.has_matched.load(Relaxed)
            || number < FIRST_ATTEMPTS
            || number.is_multiple_of(SAMPLE_INTERVAL);
        is_due.then(search).flatten().inspect(|_| self.note_match())
    }

    /// Records a match that needed no search.
    pub(crate) fn note_match(&self) {
        self.has_matched.store(true, Relaxed);
    }
}

/// It is prime, so that the sample covers all kinds of files if a few kinds alternate.
const SAMPLE_INTERVAL: u64 = 17;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_futile_search_is_sampled_until_its_first_match() {
        let budget = SearchBudget::<3>::default();
        let mut searched = Vec::new();
        for number in 0..38 {
            budget.attempt(|| {
                searched.push(number);
                (number == 34).then_some(())
            });
        }
        assert_eq!(searched, [0, 1, 2, 17, 34, 35, 36, 37]);
    }
}
