//! The candidate codecs, their speeds on the reference host, and the prediction of their results for one chunk.
use super::features::Features;
use crate::Choice;

/// The codecs that adaptive compression chooses from, in addition to sending a chunk raw.
pub const CANDIDATES: [Choice; 8] = [
    Choice::LZ4,
    Choice::SNAPPY,
    Choice::zstd(1),
    Choice::zstd(3),
    Choice::zstd(6),
    Choice::zstd(9),
    Choice::zstd(12),
    Choice::zstd(15),
];

/// One value for each of the [`CANDIDATES`].
pub type PerCandidate<T> = [T; CANDIDATES.len()];

/// Smaller ratios are rounded up to this value. A chunk that compresses so well costs only its encoding time.
pub const RATIO_MIN: f32 = 0.001;

/// The position of `choice` in [`CANDIDATES`].
#[must_use]
pub fn candidate_index(choice: Choice) -> Option<usize> {
    CANDIDATES.iter().position(|candidate| *candidate == choice)
}

/// The expected result of each candidate for one chunk. It does not depend on the host or the link.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Prediction {
    /// The natural logarithm of the compressed size divided by the uncompressed size.
    pub log_ratio: PerCandidate<f32>,
    /// The natural logarithm of the encoding time divided by [`reference_ns_per_byte`].
    pub log_time: PerCandidate<f32>,
}

impl Prediction {
    /// The prediction without a model. A whole chunk offers more matches than its sample, so the sample's ratio is
    /// raised to a power. Only Zstandard has an entropy coder.
    #[must_use]
    pub fn heuristic(features: &Features) -> Self {
        let matches = features.lz4_ratio().max(RATIO_MIN).ln();
        let entropy = (0.5 + 0.5 * features.entropy()).ln();
        let log_ratio = std::array::from_fn(|index| {
            let has_entropy_coder = CANDIDATES[index].level() > 0;
            let sample = if has_entropy_coder { matches + entropy } else { matches };
            (EXPONENTS[index] * sample).max(RATIO_MIN.ln())
        });
        Self { log_ratio, log_time: PerCandidate::default() }
    }

    /// Adjusts the heuristic for a pack. Neighbouring files resemble each other at distances that a sample does not show,
    /// and the higher levels find more of those matches.
    pub(super) fn for_pack(mut self) -> Self {
        let level_1 = self.log_ratio[LEVEL_1];
        for (log_ratio, gain) in self.log_ratio[LEVEL_1..].iter_mut().zip(PACK_GAINS) {
            *log_ratio = (gain * level_1).max(RATIO_MIN.ln());
        }
        self
    }
}

/// The time that a candidate takes on the reference host for each input byte of a chunk that it compresses to `ratio`.
/// Codecs are fast both on long matches and on data without any, and slowest on many short matches.
///
/// # Panics
/// If `candidate` is not an index into [`CANDIDATES`].
#[must_use]
pub fn reference_ns_per_byte(candidate: usize, ratio: f32) -> f32 {
    let (row, ratio) = (&NS_PER_BYTE[candidate], ratio.clamp(0.0, 1.0));
    let above = RATIOS.partition_point(|knot| *knot < ratio).clamp(1, RATIOS.len() - 1);
    let position = (ratio - RATIOS[above - 1]) / (RATIOS[above] - RATIOS[above - 1]);
    row[above - 1] + position * (row[above] - row[above - 1])
}

/// Least-squares fits on the shipped model's training data.
const EXPONENTS: PerCandidate<f32> = [1.27, 1.16, 1.47, 1.48, 1.52, 1.56, 1.56, 1.57];

/// The first candidate that is Zstandard.
const LEVEL_1: usize = 2;
/// The logarithm of each level's ratio, relative to level 1. These are the means for 512 KiB of small files from six
/// trees: Python, Perl and two sets of Rust sources, message catalogs, and shared libraries.
const PACK_GAINS: [f32; CANDIDATES.len() - LEVEL_1] = [1.0, 1.08, 1.15, 1.165, 1.17, 1.18];

/// The ratios of the columns of [`NS_PER_BYTE`].
const RATIOS: [f32; 7] = [0.0, 0.06, 0.15, 0.3, 0.5, 0.8, 1.0];

/// CPU time on one core of an AMD EPYC, fitted to the shipped model's training data in chunks of 512 KiB.
/// `cargo xtask bench codecs` compares a host with this table. A model's times are relative to it, so a change needs a new
/// model schema.
const NS_PER_BYTE: PerCandidate<[f32; RATIOS.len()]> = [
    [0.16, 0.38, 0.92, 1.9, 2.2, 2.4, 0.2],
    [0.12, 0.2, 0.55, 1.7, 2.25, 3.2, 0.35],
    [0.24, 0.88, 2.2, 3.3, 3.3, 3.2, 0.6],
    [0.39, 1.1, 3.2, 5.1, 7.5, 5.8, 0.8],
    [5.0, 7.2, 12.3, 15.0, 19.0, 8.6, 1.8],
    [5.4, 10.0, 17.0, 21.0, 24.0, 9.2, 1.9],
    [5.5, 17.0, 28.0, 38.0, 38.0, 13.0, 2.1],
    [5.6, 29.0, 88.0, 92.0, 101.0, 41.0, 10.5],
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reference_times_are_interpolated_and_clamped() {
        let row = NS_PER_BYTE[3];
        let time = |ratio| reference_ns_per_byte(3, ratio);
        assert!((time(0.4) - (row[3] + row[4]) / 2.0).abs() < 1e-4);
        assert!((time(7.0) - row[6]).abs() < 1e-4);
        assert_eq!(time(-1.0), row[0]);
    }
}
