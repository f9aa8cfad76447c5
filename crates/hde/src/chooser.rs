//! Which codec a block gets. The dataplane asks a [`Chooser`] before it encodes a block, with an [`ObjectMemory`] per
//! object and the [`Conditions`] of the moment. What decides is a [`Selector`], features in, choice out, and where that
//! has no answer the [`CostModel`]. Nothing here reads a clock, waits, or knows where figures come from.
use dwcp_abi::wire::BlockCodec;

use crate::{Choice, CostModel, Encoded, Estimate, Outcome, Probe};

/// What the configuration says (`compression.algorithm` and `compression.level`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Configured {
    /// This codec for everything that compresses.
    Fixed(Choice),
    /// Whatever makes the transfer end soonest.
    Auto,
}

/// What holds for the session, whatever the block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Conditions {
    /// What the link carries for this session, where it is known.
    pub link_bytes_per_s: Option<u64>,
    /// Cores that may encode for this session at once, in thousandths.
    pub cores_thousandths: u32,
    /// What the configuration says.
    pub configured: Configured,
}

/// All that a selector knows of a block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Features {
    /// What the probe saw.
    pub estimate: Estimate,
    /// Bytes of the block.
    pub plain_length: usize,
    /// What holds for the session.
    pub conditions: Conditions,
}

/// Decides on a codec. Must answer at once and the same for the same features: what it has learned is replaced from
/// outside, between blocks.
pub trait Selector {
    /// The codec for a block with these features; none where it has no answer. A choice that the estimate rules out is
    /// not tried.
    fn select(&self, features: &Features) -> Option<Choice>;
}

/// Nothing was learned: the cost model decides.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Unlearned;

impl Selector for Unlearned {
    fn select(&self, _features: &Features) -> Option<Choice> {
        None
    }
}

/// Chooses for one block after another.
pub struct Chooser<S = Unlearned> {
    probe: Probe,
    selector: S,
    model: CostModel,
}

impl Chooser<Unlearned> {
    /// A chooser that goes by the cost model alone.
    #[must_use]
    pub fn new() -> Self {
        Self::with_selector(Unlearned)
    }
}

impl Default for Chooser<Unlearned> {
    fn default() -> Self {
        Self::new()
    }
}

impl<S: Selector> Chooser<S> {
    /// A chooser that asks `selector` first.
    #[must_use]
    pub fn with_selector(selector: S) -> Self {
        Self { probe: Probe::new(), selector, model: CostModel::new() }
    }

    /// What is asked first, to be replaced between blocks.
    pub const fn selector_mut(&mut self) -> &mut S {
        &mut self.selector
    }

    /// Takes note of what encoding a block with these features took.
    pub fn record(&mut self, choice: Choice, features: &Features, outcome: Outcome) {
        self.model.record(choice, features, outcome);
    }

    /// What the selector is asked about a block.
    pub fn features(&mut self, plain: &[u8], conditions: &Conditions) -> Features {
        let estimate = self.probe.estimate(plain);
        Features { estimate, plain_length: plain.len(), conditions: *conditions }
    }

    /// The choice for a block of the object that `memory` stands for. Raw at no cost while that says to skip; tell
    /// [`ObjectMemory::record`] what came of it.
    pub fn choose(&mut self, plain: &[u8], conditions: &Conditions, memory: &mut ObjectMemory) -> Choice {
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
        if pays(choice.codec(), features.estimate) {
            return choice;
        }
        memory.miss(unseen_max(plain.len(), conditions.link_bytes_per_s));
        Choice::RAW
    }
}

/// Most blocks of that length that go out unseen after a look: what the link carries in the time of two hundred looks.
/// On a slow one that is less than a block, and each is looked at: zeros that go out as they are cost far more.
fn unseen_max(plain_length: usize, link_bytes_per_s: Option<u64>) -> u8 {
    let Some(rate) = link_bytes_per_s else { return SKIP_BLOCKS_MAX };
    let blocks = rate / (LOOKS_PER_S / 200) / plain_length.max(1) as u64;
    u8::try_from(blocks).unwrap_or(u8::MAX).min(SKIP_BLOCKS_MAX)
}

/// Of one core, by what choosing costs in `cargo xtask bench codecs`.
const LOOKS_PER_S: u64 = 50_000;

fn pays(codec: BlockCodec, estimate: Estimate) -> bool {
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

/// What is remembered of an object: whether its latest blocks compressed. After one that did not, the next is not
/// looked at; after each further one in a row, twice as many, as far as the link is fast enough.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ObjectMemory {
    skips_left: u8,
    skips_next: u8,
}

/// Most blocks in a row that are not looked at.
pub const SKIP_BLOCKS_MAX: u8 = 32;

impl ObjectMemory {
    /// Takes note of a block that was encoded as `choice` said.
    pub fn record(&mut self, choice: Choice, encoded: Encoded) {
        match (choice.codec(), encoded.codec) {
            (BlockCodec::Raw, _) => {}
            // It was encoded in vain, which costs far more than a look.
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
        Chooser::new().choose(TEXT, &conditions, &mut ObjectMemory::default())
    }

    #[test]
    fn an_unknown_link_gets_the_balanced_level() {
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

    /// Blocks that are looked at among `count` blocks that never compress.
    fn looked_at(count: usize, compressed: Option<usize>) -> Vec<usize> {
        let (mut chooser, mut memory) = (Chooser::new(), ObjectMemory::default());
        let mut looked_at = Vec::new();
        for block in 0..count {
            let choice = chooser.choose(TEXT, &conditions(100, 1000), &mut memory);
            let smaller = compressed == Some(block);
            let encoded = if smaller { Encoded { codec: choice.codec(), ..raw() } } else { raw() };
            memory.record(choice, encoded);
            if choice != Choice::RAW {
                looked_at.push(block);
            }
        }
        looked_at
    }

    #[test]
    fn blocks_that_do_not_compress_are_looked_at_ever_more_rarely() {
        assert_eq!(looked_at(170, None), [0, 2, 5, 10, 19, 36, 69, 102, 135, 168]);
    }

    #[test]
    fn one_that_compresses_ends_the_skipping() {
        assert_eq!(looked_at(30, Some(19)), [0, 2, 5, 10, 19, 20, 22, 25]);
    }

    /// Behind it may be a disk image's zeros.
    #[test]
    fn noise_is_not_encoded_and_lets_as_much_out_unseen_as_a_look_is_worth() {
        let noise = crate::noise(64 * 1024, 1);
        let unseen = |link_bytes_per_s| {
            let conditions = Conditions { link_bytes_per_s, ..conditions(1, 1000) };
            let (mut chooser, mut memory) = (Chooser::new(), ObjectMemory::default());
            for _ in 0..100 {
                assert_eq!(chooser.choose(&noise, &conditions, &mut memory), Choice::RAW);
            }
            memory.skips_next
        };
        let rates = [Some(0), Some(12_500_000), Some(125_000_000), Some(1_250_000_000), None];
        assert_eq!(rates.map(unseen), [0, 0, 7, 32, 32]);
    }

    struct Learned(Option<Choice>);

    impl Selector for Learned {
        fn select(&self, features: &Features) -> Option<Choice> {
            assert_eq!(features.plain_length, TEXT.len());
            self.0
        }
    }

    #[test]
    fn a_selector_without_an_answer_changes_nothing() {
        let mut chooser = Chooser::with_selector(Learned(None));
        for mbit_per_s in [1, 100, 1000, 100_000] {
            let conditions = conditions(mbit_per_s, 1000);
            let expected = CostModel::new().select(&chooser.features(TEXT, &conditions));
            let choice = chooser.choose(TEXT, &conditions, &mut ObjectMemory::default());
            assert_eq!(choice, expected, "{mbit_per_s} Mbit/s");
        }
    }

    #[test]
    fn what_was_learned_goes_before_the_cost_model() {
        let mut chooser = Chooser::with_selector(Learned(None));
        chooser.selector_mut().0 = Some(Choice::SNAPPY);
        assert_eq!(chooser.choose(TEXT, &conditions(1, 1), &mut ObjectMemory::default()), Choice::SNAPPY);
    }
}
