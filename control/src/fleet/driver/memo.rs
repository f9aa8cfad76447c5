//! Remembers the results of Ed25519 operations. The core signs this node's ends and verifies those of others in every
//! round, until they are recorded.
use std::cell::RefCell;
use std::collections::HashMap;

/// The results of a pure function, by the hash of its arguments.
pub(super) struct Memo<T>(RefCell<HashMap<blake3::Hash, T>>);

impl<T: Copy> Memo<T> {
    pub(super) fn new() -> Self {
        Self(RefCell::default())
    }

    /// Returns the known result for `arguments`, or computes it.
    pub(super) fn get(&self, arguments: &[&[u8]], compute: impl FnOnce() -> T) -> T {
        let mut hasher = blake3::Hasher::new();
        for argument in arguments {
            hasher.update(&(argument.len() as u64).to_le_bytes()).update(argument);
        }
        let key = hasher.finalize();
        let mut results = self.0.borrow_mut();
        if results.len() >= RESULTS_MAX && !results.contains_key(&key) {
            results.clear();
        }
        *results.entry(key).or_insert_with(compute)
    }
}

/// Enough for the ends of two orders in the largest fleet.
const RESULTS_MAX: usize = 7000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_equal_arguments_share_a_result() {
        let memo = Memo::new();
        assert!(memo.get(&[b"ab", b"c"], || true));
        assert!(memo.get(&[b"ab", b"c"], || false));
        assert!(!memo.get(&[b"a", b"bc"], || false));
    }

    #[test]
    fn a_member_that_sends_ever_new_signatures_cannot_fill_the_memory() {
        let memo = Memo::new();
        for number in 0..2 * RESULTS_MAX {
            memo.get(&[&number.to_le_bytes()], || false);
        }
        assert!(memo.0.borrow().len() <= RESULTS_MAX);
    }
}
