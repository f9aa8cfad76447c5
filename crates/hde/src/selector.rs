//! Per-block codec selection. Before it encodes a block, the dataplane calls a [`CodecSelector`] with the object's
//! [`ProbeBackoff`] and the current [`Conditions`]. A [`Selector`] maps features to a choice, and the [`CostModel`] is
//! the fallback. This module reads no clock and never blocks; the caller supplies all measurements.
use dwcp_abi::wire::BlockCodec;

use crate::{Choice, CostModel, Encoded, Estimate, Outcome, Probe};

/// The configured compression (`compression.algorithm` and `compression.level`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Configured {
    /// Use this codec for all compressible data.
    Fixed(Choice),
    /// Minimise the transfer time.
    Auto,
}

/// Session-wide inputs to codec selection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Conditions {
    /// The link rate available to this session, if known.
    pub link_bytes_per_s: Option<u64>,
    /// Cores available for encoding this session's blocks, in thousandths.
    pub cores_thousandths: u32,
    /// The configured compression.
    pub configured: Configured,
}

/// A selector's inputs for one block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Features {
    /// The probe's compressibility estimate.
    pub estimate: Estimate,
    /// Uncompressed length of the block.
    pub plain_length: usize,
    /// Session-wide inputs.
    pub conditions: Conditions,
}

/// A codec selection policy. It must be deterministic and must not block. The owner updates any learned state between
/// blocks.
pub trait Selector {
    /// Returns the codec for a block, or `None` to defer to the cost model. A choice that the estimate rules out is not
    /// tried.
    fn select(&self, features: &Features) -> Option<Choice>;
}

/// A selector that always defers to the cost model.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CostModelOnly;

impl Selector for CostModelOnly {
    fn select(&self, _features: &Features) -> Option<Choice> {
        None
    }
}

/// Selects a codec for each block.
pub struct CodecSelector<S = CostModelOnly> {
    probe: Probe,
    selector: S,
    model: CostModel,
}

impl CodecSelector<CostModelOnly> {
    /// Uses only the cost model.
    #[must_use]
    pub fn new() -> Self {
        Self::with_selector(CostModelOnly)
    }
}

impl Default for CodecSelector<CostModelOnly> {
    fn default() -> Self {
        Self::new()
    }
}

impl<S: Selector> CodecSelector<S> {
    /// Consults `selector` before the cost model.
    #[must_use]
    pub fn with_selector(selector: S) -> Self {
        Self { probe: Probe::new(), selector, model: CostModel::new() }
    }

    /// The selector, for updating it between blocks.
    pub const fn selector_mut(&mut self) -> &mut S {
        &mut self.selector
    }

    /// Records the cost and result of encoding a block with these features.
    pub fn record(&mut self, choice: Choice, features: &Features, outcome: Outcome) {
        self.model.record(choice, features, outcome);
    }

    /// Probes a block and returns its features.
    pub fn features(&mut self, plain: &[u8], conditions: &Conditions) -> Features {
        let estimate = self.probe.estimate(plain);
        Features { estimate, plain_length: plain.len(), conditions: *conditions }
    }

    /// Selects the codec for a block of the object that `memory` tracks. Returns raw without probing while `memory` is
    /// backing off. Report the result to [`ProbeBackoff::record`].
    pub fn choose(&mut self, plain: &[u8], conditions: &Conditions, memory: &mut ProbeBackoff) -> Choice {
        if conditions.configured == Configured::Fixed(Choice::RAW) || memory.skips() {
            return Choice::RAW;
        }
        let features = self.features(plain, conditions);
        let choice = match conditions.configured {
            Configured::Fixed(choice) => choice,
            Configured::Auto => {
                self.selector.select(&features).unwrap_or_else(|| self.model.select(&features))
            }
        };
        if is_worthwhile(choice.codec(), features.estimate) {
            return choice;
        }
        memory.miss(skip_limit(plain.len(), conditions.link_bytes_per_s));
        Choice::RAW
    }
}

/// Maximum number of blocks to send unprobed after an incompressible one: what the link carries in the time of 200
/// probes. On a slow link this is less than one block, so every block is probed, because sending zeros uncompressed
/// would cost far more.
fn skip_limit(plain_length: usize, link_bytes_per_s: Option<u64>) -> u8 {
    let Some(rate) = link_bytes_per_s else { return SKIP_BLOCKS_MAX };
    let blocks = rate / (PROBES_PER_S / 200) / plain_length.max(1) as u64;
    u8::try_from(blocks).unwrap_or(u8::MAX).min(SKIP_BLOCKS_MAX)
}

/// Probes per second on one core, as measured by `cargo xtask bench codecs`.
const PROBES_PER_S: u64 = 50_000;

fn is_worthwhile(codec: BlockCodec, estimate: Estimate) -> bool {
    match codec {
        BlockCodec::Raw
        | BlockCodec::Same
        | BlockCodec::Delta
        | BlockCodec::Reference
        | BlockCodec::Archive => false,
        BlockCodec::Lz4 | BlockCodec::Snappy => estimate.has_matches(),
        BlockCodec::Zstd => estimate.is_compressible(),
    }
}

/// Per-object exponential backoff for incompressible data. After one incompressible block the next is not probed. Each
/// further one in a row doubles the number skipped, up to a limit that depends on the link rate.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ProbeBackoff {
    skips_left: u8,
    skips_next: u8,
}

/// Maximum number of consecutive blocks that are not probed.
pub const SKIP_BLOCKS_MAX: u8 = 32;

impl ProbeBackoff {
    /// Records the result of encoding a block with `choice`.
    pub fn record(&mut self, choice: Choice, encoded: Encoded) {
        match (choice.codec(), encoded.codec) {
            (BlockCodec::Raw, _) => {}
            // A wasted encoding costs far more than a probe.
            (_, BlockCodec::Raw) => self.miss(SKIP_BLOCKS_MAX),
            (
                _,
                BlockCodec::Lz4
                | BlockCodec::Snappy
                | BlockCodec::Zstd
                | BlockCodec::Same
                | BlockCodec::Delta
                | BlockCodec::Reference
                | BlockCodec::Archive,
            ) => *self = Self::default(),
        }
    }

    fn skips(&mut self) -> bool {
        let skips = self.skips_left > 0;
        self.skips_left = self.skips_left.saturating_sub(1);
        skips
    }

    fn miss(&mut self, skips_max: u8) {
        self.skips_next = (self.skips_next * 2).clamp(skips_max.min(1), skips_max);
        self.skips_left = self.skips_next;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &[u8] = &[b'x'; 8192];

    fn conditions(mbit_per_s: u64, cores_thousandths: u32) -> Conditions {
        let link_bytes_per_s = Some(mbit_per_s * 125_000);
        Conditions { link_bytes_per_s, cores_thousandths, configured: Configured::Auto }
    }

    fn choose(conditions: Conditions) -> Choice {
        CodecSelector::new().choose(TEXT, &conditions, &mut ProbeBackoff::default())
    }

    #[test]
    fn unknown_link_rate_selects_default_level() {
        assert_eq!(choose(Conditions { link_bytes_per_s: None, ..conditions(1, 1) }), Choice::ZSTD_3);
    }

    #[test]
    fn configuration_wins_over_the_cost_model() {
        let fixed = |choice| Conditions { configured: Configured::Fixed(choice), ..conditions(10_000, 1000) };
        for choice in [Choice::RAW, Choice::LZ4, Choice::SNAPPY, Choice::zstd(22)] {
            assert_eq!(choose(fixed(choice)), choice);
        }
    }

    fn raw() -> Encoded {
        Encoded { length: 1, codec: BlockCodec::Raw }
    }

    /// Returns the indices of the blocks that are probed, out of `count`. Only the block `compressed` gets smaller.
    fn probed(count: usize, compressed: Option<usize>) -> Vec<usize> {
        let (mut chooser, mut memory) = (CodecSelector::new(), ProbeBackoff::default());
        let mut probed = Vec::new();
        for block in 0..count {
            let choice = chooser.choose(TEXT, &conditions(100, 1000), &mut memory);
            let smaller = compressed == Some(block);
            let encoded = if smaller { Encoded { codec: choice.codec(), ..raw() } } else { raw() };
            memory.record(choice, encoded);
            if choice != Choice::RAW {
                probed.push(block);
            }
        }
        probed
    }

    #[test]
    fn incompressible_blocks_back_off_exponentially() {
        assert_eq!(probed(170, None), [0, 2, 5, 10, 19, 36, 69, 102, 135, 168]);
    }

    #[test]
    fn compressible_block_resets_backoff() {
        assert_eq!(probed(30, Some(19)), [0, 2, 5, 10, 19, 20, 22, 25]);
    }

    /// Incompressible data may be followed by zeros, as in a disk image.
    #[test]
    fn random_data_goes_raw_and_backoff_scales_with_link_rate() {
        let noise = crate::noise(64 * 1024, 1);
        let skipped = |link_bytes_per_s| {
            let conditions = Conditions { link_bytes_per_s, ..conditions(1, 1000) };
            let (mut chooser, mut memory) = (CodecSelector::new(), ProbeBackoff::default());
            for _ in 0..100 {
                assert_eq!(chooser.choose(&noise, &conditions, &mut memory), Choice::RAW);
            }
            memory.skips_next
        };
        let rates = [Some(0), Some(12_500_000), Some(125_000_000), Some(1_250_000_000), None];
        assert_eq!(rates.map(skipped), [0, 0, 7, 32, 32]);
    }

    struct Learned(Option<Choice>);

    impl Selector for Learned {
        fn select(&self, features: &Features) -> Option<Choice> {
            assert_eq!(features.plain_length, TEXT.len());
            self.0
        }
    }

    #[test]
    fn selector_can_defer_to_cost_model() {
        let mut chooser = CodecSelector::with_selector(Learned(None));
        for mbit_per_s in [1, 100, 1000, 100_000] {
            let conditions = conditions(mbit_per_s, 1000);
            let expected = CostModel::new().select(&chooser.features(TEXT, &conditions));
            let choice = chooser.choose(TEXT, &conditions, &mut ProbeBackoff::default());
            assert_eq!(choice, expected, "{mbit_per_s} Mbit/s");
        }
    }

    #[test]
    fn selector_overrides_cost_model() {
        let mut chooser = CodecSelector::with_selector(Learned(None));
        chooser.selector_mut().0 = Some(Choice::SNAPPY);
        assert_eq!(chooser.choose(TEXT, &conditions(1, 1), &mut ProbeBackoff::default()), Choice::SNAPPY);
    }
}
