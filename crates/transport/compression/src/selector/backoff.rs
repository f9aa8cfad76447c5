//! Exponential backoff for probing an object whose data is not compressible.

/// After one incompressible block the next is not probed. Each further one in a row doubles the number skipped, up to a
/// limit that depends on the link rate.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct ProbeBackoff {
    skips_left: u8,
    skips_next: u8,
}

/// Maximum number of consecutive blocks that are not probed.
pub const SKIP_BLOCKS_MAX: u8 = 32;

impl ProbeBackoff {
    /// Whether to send the next block raw without probing it.
    pub(super) fn skips(&mut self) -> bool {
        let skips = self.skips_left > 0;
        self.skips_left = self.skips_left.saturating_sub(1);
        skips
    }

    pub(super) fn miss(&mut self, skips_max: u8) {
        self.skips_next = (self.skips_next * 2).clamp(skips_max.min(1), skips_max);
        self.skips_left = self.skips_next;
    }
}

/// Maximum number of blocks to send unprobed after an incompressible one. It equals the data that the link carries
/// while 200 probes run. On a slow link this is less than one block, so every block is probed, because sending zeros
/// uncompressed would cost far more.
pub(super) fn skip_limit(plain_length: usize, link_bytes_per_s: Option<u64>) -> u8 {
    let Some(rate) = link_bytes_per_s else { return SKIP_BLOCKS_MAX };
    let blocks = rate / (PROBES_PER_S / 200) / plain_length.max(1) as u64;
    u8::try_from(blocks).unwrap_or(u8::MAX).min(SKIP_BLOCKS_MAX)
}

/// Probes per second on one core, as measured by `cargo xtask bench codecs`.
const PROBES_PER_S: u64 = 50_000;

#[cfg(test)]
mod tests {
    use super::*;

    /// Incompressible data may be followed by zeros, as in a disk image.
    #[test]
    fn backoff_scales_with_link_rate() {
        let rates = [Some(0), Some(12_500_000), Some(125_000_000), Some(1_250_000_000), None];
        assert_eq!(rates.map(|rate| skip_limit(64 << 10, rate)), [0, 0, 7, 32, 32]);
    }
}
