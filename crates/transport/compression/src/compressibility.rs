//! A cheap estimate of whether a block is compressible, for a codec that the configuration fixes. It samples only 8
//! KiB, so it does not detect long-distance matches.
use crate::codec::lz4::{Lz4Encoder, scratch_length};

/// Samples blocks. Holds LZ4's tables and a buffer for one sample.
pub struct CompressibilityProbe {
    lz4: Lz4Encoder,
    scratch: Box<[u8]>,
}

/// The expected compressed size in thousandths of the input, for two kinds of redundancy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Estimate {
    /// From repeated strings, measured by compressing the samples with LZ4. Every codec benefits from these.
    pub matches_thousandths: u32,
    /// From skewed byte frequencies, measured as collision entropy. Only zstd benefits from these.
    pub entropy_thousandths: u32,
}

impl CompressibilityProbe {
    /// Allocates the probe's buffers.
    #[must_use]
    pub fn new() -> Self {
        Self { lz4: Lz4Encoder::new(), scratch: vec![0; scratch_length(SAMPLE_BYTES)].into() }
    }

    /// Estimates compressibility from two samples of `plain`.
    #[must_use]
    pub fn estimate(&mut self, plain: &[u8]) -> Estimate {
        let samples = samples(plain);
        Estimate {
            matches_thousandths: self.matches_thousandths(samples),
            entropy_thousandths: entropy_thousandths(samples),
        }
    }

    fn matches_thousandths(&mut self, samples: [&[u8]; 2]) -> u32 {
        let plain: usize = samples.iter().map(|sample| sample.len()).sum();
        let coded: usize = samples.iter().map(|sample| self.coded_length(sample)).sum();
        (coded * 1000).checked_div(plain).map_or(INCOMPRESSIBLE, |ratio| ratio as u32).min(INCOMPRESSIBLE)
    }

    fn coded_length(&mut self, sample: &[u8]) -> usize {
        self.lz4.encode_to(sample, &mut self.scratch).unwrap_or(sample.len())
    }
}

impl Default for CompressibilityProbe {
    fn default() -> Self {
        Self::new()
    }
}

impl Estimate {
    /// Whether zstd is likely to save more than 2 %.
    #[must_use]
    pub fn is_compressible(self) -> bool {
        self.matches_thousandths.min(self.entropy_thousandths) <= COMPRESSIBLE_THOUSANDTHS
    }

    /// Whether LZ4 and Snappy are likely to save more than 2 %.
    #[must_use]
    pub fn has_matches(self) -> bool {
        self.matches_thousandths <= COMPRESSIBLE_THOUSANDTHS
    }
}

/// Returns a small block whole; otherwise, samples at one third and two thirds of the possible offsets.
fn samples(plain: &[u8]) -> [&[u8]; 2] {
    let Some(last) = plain.len().checked_sub(SAMPLE_BYTES) else { return [plain, &[]] };
    [last / 3, last * 2 / 3].map(|start| &plain[start..start + SAMPLE_BYTES])
}

/// Rényi entropy of order 2 of the first bytes of each sample, in thousandths of 8 bits. It needs only one logarithm
/// and is a lower bound on the Shannon entropy. For 2048 random bytes it is within 1 % of 1000.
fn entropy_thousandths(samples: [&[u8]; 2]) -> u32 {
    let mut counts = [0_u32; 256];
    let heads = samples.map(|sample| &sample[..sample.len().min(HISTOGRAM_BYTES)]);
    heads.iter().copied().flatten().for_each(|byte| counts[usize::from(*byte)] += 1);
    let total: u32 = counts.iter().sum();
    let collisions: u32 = counts.iter().map(|count| count * count.saturating_sub(1)).sum();
    if collisions == 0 {
        return INCOMPRESSIBLE;
    }
    let chance = f64::from(collisions) / (f64::from(total) * f64::from(total - 1));
    ((-chance.log2() / 8.0 * 1000.0) as u32).min(INCOMPRESSIBLE)
}

const SAMPLE_BYTES: usize = 4096;
const HISTOGRAM_BYTES: usize = 1024;
const COMPRESSIBLE_THOUSANDTHS: u32 = 980;
const INCOMPRESSIBLE: u32 = 1000;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::noise;

    #[test]
    fn random_data_is_not_compressible() {
        let mut probe = CompressibilityProbe::new();
        for seed in 1..=500 {
            let plain = noise(64 * 1024, seed);
            let estimate = probe.estimate(&plain);
            assert!(!estimate.is_compressible(), "seed {seed}: {estimate:?}");
        }
    }

    #[test]
    fn text_and_zeros_are_compressible() {
        let mut probe = CompressibilityProbe::new();
        let text = "A peer, disk or configuration may be wrong. ".repeat(2000).into_bytes();
        for plain in [text, vec![0; 1 << 20], vec![7; 100]] {
            let estimate = probe.estimate(&plain);
            assert!(estimate.has_matches() && estimate.is_compressible(), "{estimate:?}");
        }
    }

    #[test]
    fn uneven_bytes_without_matches_are_for_zstd_alone() {
        let alphabet = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
        let plain: Vec<u8> = noise(1 << 16, 5).iter().map(|byte| alphabet[usize::from(byte & 63)]).collect();
        let estimate = CompressibilityProbe::new().estimate(&plain);
        assert!(estimate.is_compressible() && !estimate.has_matches(), "{estimate:?}");
        assert!((700..=800).contains(&estimate.entropy_thousandths), "{estimate:?}");
    }

    #[test]
    fn any_length_has_an_estimate() {
        let mut probe = CompressibilityProbe::new();
        for length in (0..300).chain(4000..4200).chain(8190..8200) {
            let estimate = probe.estimate(&noise(length, 9));
            assert!(estimate.matches_thousandths <= 1000 && estimate.entropy_thousandths <= 1000);
        }
    }
}
