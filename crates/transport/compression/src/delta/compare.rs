//! Similarity of byte strings: the inner loops of the delta search, written to be auto-vectorised.

/// Counts the positions at which the bytes are equal.
#[inline]
pub(crate) fn equal_count(left: &[u8], right: &[u8]) -> usize {
    debug_assert_eq!(left.len(), right.len());
    let (left_chunks, left_rest) = left.as_chunks::<STRIDE>();
    let (right_chunks, right_rest) = right.as_chunks::<STRIDE>();
    let chunks: usize =
        left_chunks.iter().zip(right_chunks).map(|(left, right)| equal_in_stride(left, right)).sum();
    chunks + left_rest.iter().zip(right_rest).filter(|(left, right)| left == right).count()
}

/// [`equal_count`] of one stride.
#[inline]
pub(crate) fn equal_in_stride(left: &[u8; STRIDE], right: &[u8; STRIDE]) -> usize {
    let equal: u8 = left.iter().zip(right).map(|(left, right)| u8::from(left == right)).sum();
    usize::from(equal)
}

/// Length of the common prefix.
#[inline]
pub(crate) fn equal_prefix(left: &[u8], right: &[u8]) -> usize {
    let length = left.len().min(right.len());
    let (left, right) = (&left[..length], &right[..length]);
    let (left_chunks, _) = left.as_chunks::<64>();
    let (right_chunks, _) = right.as_chunks::<64>();
    let same = left_chunks.iter().zip(right_chunks).take_while(|(left, right)| same_64(left, right)).count();
    let mut at = same * 64;
    while let (Some(left), Some(right)) = (left[at..].first_chunk(), right[at..].first_chunk()) {
        let different = u64::from_le_bytes(*left) ^ u64::from_le_bytes(*right);
        if different != 0 {
            return at + different.trailing_zeros() as usize / 8;
        }
        at += 8;
    }
    at + left[at..].iter().zip(&right[at..]).take_while(|(left, right)| left == right).count()
}

#[inline]
fn same_64(left: &[u8; 64], right: &[u8; 64]) -> bool {
    let different = left.iter().zip(right).fold(0, |different, (left, right)| different | (left ^ right));
    different == 0
}

/// Length of the prefix that maximises equal minus differing bytes. This is bsdiff's forward extension (Percival,
/// "Naive differences of executable code", 2003). The search stops when the score falls `drop` below its best.
pub(crate) fn worthwhile_prefix(left: &[u8], right: &[u8], drop: i32) -> usize {
    let length = left.len().min(right.len());
    let mut score = Score::new(drop);
    let (left, left_rest) = left[..length].as_chunks::<8>();
    let (right, right_rest) = right[..length].as_chunks::<8>();
    for (left, right) in left.iter().zip(right) {
        let different = u64::from_le_bytes(*left) ^ u64::from_le_bytes(*right);
        if !score.take(different) {
            return score.best_length;
        }
    }
    score.take_rest(left_rest.iter().zip(right_rest));
    score.best_length
}

/// [`worthwhile_prefix`] of the reversed strings, which may have different lengths.
pub(crate) fn worthwhile_suffix(left: &[u8], right: &[u8], drop: i32) -> usize {
    let length = left.len().min(right.len());
    let mut score = Score::new(drop);
    let (left_rest, left) = left[left.len() - length..].as_rchunks::<8>();
    let (right_rest, right) = right[right.len() - length..].as_rchunks::<8>();
    for (left, right) in left.iter().rev().zip(right.iter().rev()) {
        let different = u64::from_be_bytes(*left) ^ u64::from_be_bytes(*right);
        if !score.take(different) {
            return score.best_length;
        }
    }
    score.take_rest(left_rest.iter().rev().zip(right_rest.iter().rev()));
    score.best_length
}

/// The running score (equal minus differing bytes) and the length at which it peaked.
struct Score {
    drop: i32,
    score: i32,
    best: i32,
    length: usize,
    best_length: usize,
}

impl Score {
    const fn new(drop: i32) -> Self {
        Self { drop, score: 0, best: 0, length: 0, best_length: 0 }
    }

    /// Scores the XOR of eight bytes, lowest byte first. Returns false when the search should stop.
    #[inline]
    fn take(&mut self, different: u64) -> bool {
        if different == 0 {
            self.score += 8;
            self.length += 8;
            if self.score > self.best {
                (self.best, self.best_length) = (self.score, self.length);
            }
            return true;
        }
        for byte in different.to_le_bytes() {
            self.count(byte == 0);
        }
        self.score >= self.best - self.drop
    }

    fn take_rest<'a>(&mut self, rest: impl Iterator<Item = (&'a u8, &'a u8)>) {
        rest.for_each(|(left, right)| self.count(left == right));
    }

    #[inline]
    fn count(&mut self, equal: bool) {
        self.score += if equal { 1 } else { -1 };
        self.length += 1;
        if self.score > self.best {
            (self.best, self.best_length) = (self.score, self.length);
        }
    }
}

/// Finds the best point to switch alignments: the prefix length at which `first` leads `second` the most in matching
/// `target`. All three have the same length.
pub(crate) fn best_split(target: &[u8], first: &[u8], second: &[u8]) -> usize {
    let (mut lead, mut best, mut split) = (0_i32, 0, 0);
    for (at, ((target, first), second)) in target.iter().zip(first).zip(second).enumerate() {
        lead += i32::from(target == first) - i32::from(target == second);
        if lead > best {
            (best, split) = (lead, at + 1);
        }
    }
    split
}

/// Bytes compared per step.
pub(crate) const STRIDE: usize = 32;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_and_prefixes_match_naive_results() {
        let left: Vec<u8> = (0..300_u32).map(|at| (at * 7 % 251) as u8).collect();
        for length in 0..=300 {
            assert_eq!(equal_count(&left[..length], &left[..length]), length);
            assert_eq!(equal_prefix(&left[..length], &left), length);
            for at in 0..length {
                let mut right = left[..length].to_vec();
                right[at] ^= 1;
                assert_eq!(equal_prefix(&left, &right), at);
                assert_eq!(equal_count(&left[..length], &right), length - 1);
            }
        }
    }

    #[test]
    fn extensions_bridge_a_few_differences_and_stop_at_many() {
        assert_eq!(worthwhile_prefix(b"abcdeXfghijk", b"abcdeYfghijk", 8), 12);
        assert_eq!(worthwhile_prefix(b"abcdeXXXXXXXXXXf", b"abcdeYYYYYYYYYYf", 8), 5);
        assert_eq!(worthwhile_suffix(b"...kjihgXfedcba", b"kjihgYfedcba", 8), 12);
        assert_eq!(worthwhile_prefix(b"", b"", 8), 0);
    }

    #[test]
    fn split_uses_better_alignment_on_each_side() {
        assert_eq!(best_split(b"aaaabbbb", b"aaaaaaaa", b"bbbbbbbb"), 4);
        assert_eq!(best_split(b"aaaa", b"bbbb", b"aaaa"), 0);
        assert_eq!(best_split(b"aaaa", b"aaaa", b"bbbb"), 4);
    }
}
