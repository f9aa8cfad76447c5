//! Configured limits of encoders and decoders.
use dwcp_abi::wire::BLOCK_PLAIN_MAX;

/// Validated limits for an encoder or decoder.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    plain_length_max: u32,
    ratio_min_thousandths: u32,
}

/// A limit is out of range.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum LimitsError {
    /// The block size is out of range.
    #[error("block size {plain_length_max} must be between 1 and {BLOCK_PLAIN_MAX} bytes")]
    PlainLength {
        /// The requested size in bytes.
        plain_length_max: u32,
    },
    /// The ratio would accept blocks that grow, or would accept none.
    #[error(
        "compression ratio {ratio_min_thousandths}/1000 must be between 1000 and {RATIO_MAX_THOUSANDTHS} thousandths"
    )]
    Ratio {
        /// The requested ratio in thousandths.
        ratio_min_thousandths: u32,
    },
}

impl Limits {
    /// Limits blocks to `plain_length_max` bytes. A block stays compressed only if its compression ratio exceeds
    /// `ratio_min_thousandths` (`compression.min_compression_ratio`; 1.1 is 1100).
    ///
    /// # Errors
    /// Fails if the length is 0 or above [`BLOCK_PLAIN_MAX`], or if the ratio is below 1 or above a million.
    pub const fn new(plain_length_max: u32, ratio_min_thousandths: u32) -> Result<Self, LimitsError> {
        if plain_length_max == 0 || plain_length_max > BLOCK_PLAIN_MAX {
            return Err(LimitsError::PlainLength { plain_length_max });
        }
        if ratio_min_thousandths < 1000 || ratio_min_thousandths > RATIO_MAX_THOUSANDTHS {
            return Err(LimitsError::Ratio { ratio_min_thousandths });
        }
        Ok(Self { plain_length_max, ratio_min_thousandths })
    }

    /// Maximum decoded length of a block.
    #[must_use]
    pub const fn plain_length_max(self) -> usize {
        self.plain_length_max as usize
    }

    /// Largest compressed size that still beats the minimum ratio.
    #[must_use]
    pub(crate) const fn coded_length_max(self, plain_length: usize) -> usize {
        let below = (plain_length as u64 * 1000).saturating_sub(1);
        (below / self.ratio_min_thousandths as u64) as usize
    }
}

const RATIO_MAX_THOUSANDTHS: u32 = 1_000_000_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn coded_length_stays_below_the_ratio() {
        let limits = Limits::new(1 << 20, 1100).unwrap();
        assert_eq!([0, 1, 2, 11, 1100].map(|plain| limits.coded_length_max(plain)), [0, 0, 1, 9, 999]);
        let any = Limits::new(1 << 20, 1000).unwrap();
        assert_eq!([0, 1, 2, 1000].map(|plain| any.coded_length_max(plain)), [0, 0, 1, 999]);
    }

    #[test]
    fn out_of_range_limits_are_rejected() {
        assert!(Limits::new(0, 1100).is_err());
        assert!(Limits::new(BLOCK_PLAIN_MAX + 1, 1100).is_err());
        assert!(Limits::new(1, 999).is_err());
        assert!(Limits::new(1, u32::MAX).is_err());
        assert!(Limits::new(BLOCK_PLAIN_MAX, 1000).is_ok());
    }
}
