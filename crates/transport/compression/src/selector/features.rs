//! The features of a chunk: the inputs of the cost model and of the trees. They come from an 8 KiB sample, gathered
//! from sixteen evenly spaced windows, so their cost does not depend on the chunk's length.
//!
//! A trained model depends on the order and the definition of these features. Changing either needs a new model schema.
use crate::codec::lz4::{Lz4Encoder, scratch_length};

/// The number of features.
pub const FEATURES: usize = FEATURE_NAMES.len();

/// The name of each feature, in order. All but the first are fractions between 0 and 1.
pub const FEATURE_NAMES: [&str; 12] = [
    "log2_length",
    "lz4_ratio",
    "entropy",
    "zeros",
    "printable",
    "distinct_bytes",
    "matches",
    "literals",
    "late_literals",
    "short_matches",
    "far_matches",
    "literal_spread",
];

/// The features of one chunk, in the order of [`FEATURE_NAMES`].
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Features(pub [f32; FEATURES]);

impl Features {
    /// The chunk's length in bytes.
    #[must_use]
    pub fn length(&self) -> f32 {
        self.0[0].exp2()
    }

    /// The sample's size under LZ4, as a fraction of its uncompressed size.
    #[must_use]
    pub const fn lz4_ratio(&self) -> f32 {
        self.0[1]
    }

    /// The entropy of the sample's bytes, as a fraction of eight bits.
    #[must_use]
    pub const fn entropy(&self) -> f32 {
        self.0[2]
    }

    /// Whether the sample is text that LZ4 more than halves, as JSON, XML and logs usually are. Such text also repeats at
    /// distances that the sample cannot show.
    #[must_use]
    pub const fn is_repetitive_text(&self) -> bool {
        let printable = self.0[4];
        printable >= 0.8 && self.lz4_ratio() < 0.45
    }

    /// Whether a probe could have returned these values.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        (0.0..=32.0).contains(&self.0[0]) && self.0[1..].iter().all(|value| (0.0..=1.0).contains(value))
    }

    /// The values as little-endian `f32`.
    #[must_use]
    pub fn to_bytes(&self) -> [u8; 4 * FEATURES] {
        std::array::from_fn(|index| self.0[index / 4].to_le_bytes()[index % 4])
    }

    /// Decodes the output of [`Self::to_bytes`]. Returns `None` if the values are not valid.
    #[must_use]
    pub fn from_bytes(bytes: &[u8; 4 * FEATURES]) -> Option<Self> {
        let (words, _) = bytes.as_chunks();
        Some(Self(std::array::from_fn(|index| f32::from_le_bytes(words[index])))).filter(Self::is_valid)
    }

    /// Replaces the length, for a sample that stands for a longer chunk.
    #[must_use]
    pub fn with_length(mut self, length: usize) -> Self {
        self.0[0] = (length.max(1) as f32).log2();
        self
    }
}

/// Computes features. It allocates only when it is created.
pub struct FeatureProbe {
    lz4: Lz4Encoder,
    sample: Box<[u8]>,
    scratch: Box<[u8]>,
}

impl FeatureProbe {
    /// Allocates the buffers and LZ4's table.
    #[must_use]
    pub fn new() -> Self {
        Self {
            lz4: Lz4Encoder::new(),
            sample: vec![0; SAMPLE_BYTES].into(),
            scratch: vec![0; scratch_length(SAMPLE_BYTES)].into(),
        }
    }

    /// Returns the features of `plain`.
    pub fn features(&mut self, plain: &[u8]) -> Features {
        let sample = gather(plain, &mut self.sample);
        let fraction = |count: usize| (count as f32 / sample.len().max(1) as f32).min(1.0);
        let lz4 = self.lz4.encode_to(sample, &mut self.scratch).unwrap_or(0);
        let sequences = Sequences::parse(&self.scratch[..lz4]);
        let bytes = Histogram::of(sample);
        let of_matches = |count: usize| count as f32 / sequences.matches.max(1) as f32;
        let windows = &sequences.literals[..sample.len().div_ceil(WINDOW_BYTES)];
        let spread = windows.iter().max().zip(windows.iter().min()).map_or(0, |(most, least)| most - least);
        let features = Features([
            0.0,
            fraction(lz4),
            bytes.entropy(),
            bytes.fraction(0..1),
            bytes.fraction(0x20..0x7f),
            bytes.distinct(),
            fraction(4 * sequences.matches),
            fraction(windows.iter().sum()),
            fraction(2 * windows[windows.len() / 2..].iter().sum::<usize>()),
            of_matches(sequences.short),
            of_matches(sequences.far),
            spread as f32 / WINDOW_BYTES as f32,
        ]);
        features.with_length(plain.len())
    }
}

impl Default for FeatureProbe {
    fn default() -> Self {
        Self::new()
    }
}

/// Returns a short chunk in full, and otherwise copies its windows to `sample`.
fn gather<'a>(plain: &'a [u8], sample: &'a mut [u8]) -> &'a [u8] {
    if plain.len() <= SAMPLE_BYTES {
        return plain;
    }
    // This step is not a power of two for a full chunk, so the windows start at different offsets of database pages.
    let step = (plain.len() - WINDOW_BYTES) / (WINDOWS - 1);
    for (index, window) in sample.chunks_exact_mut(WINDOW_BYTES).enumerate() {
        window.copy_from_slice(&plain[index * step..][..WINDOW_BYTES]);
    }
    sample
}

/// Statistics of the sequences of an LZ4 block.
#[derive(Default)]
struct Sequences {
    matches: usize,
    /// Matches of fewer than eight bytes.
    short: usize,
    /// Matches whose source is at least one window away.
    far: usize,
    /// Literal bytes in each window of the sample.
    literals: [usize; WINDOWS],
}

impl Sequences {
    fn parse(mut block: &[u8]) -> Self {
        let (mut sequences, mut position) = (Self::default(), 0);
        while let Some(token) = block.split_off_first().copied() {
            let literals = extended_length(token >> 4, &mut block);
            sequences.count_literals(position..position + literals);
            let Some([low, high, rest @ ..]) = block.get(literals..) else { break };
            block = rest;
            let length = 4 + extended_length(token & 15, &mut block);
            position += literals + length;
            sequences.matches += 1;
            sequences.short += usize::from(length < 8);
            sequences.far += usize::from(usize::from(u16::from_le_bytes([*low, *high])) >= WINDOW_BYTES);
        }
        sequences
    }

    fn count_literals(&mut self, mut run: std::ops::Range<usize>) {
        while !run.is_empty() {
            let window = run.start / WINDOW_BYTES;
            let end = run.end.min((window + 1) * WINDOW_BYTES);
            self.literals[window.min(WINDOWS - 1)] += end - run.start;
            run.start = end;
        }
    }
}

/// Reads an LZ4 length, which continues in further bytes if its nibble is 15.
fn extended_length(nibble: u8, block: &mut &[u8]) -> usize {
    let (mut length, mut continues) = (usize::from(nibble), nibble == 15);
    while continues && let Some(byte) = block.split_off_first() {
        length += usize::from(*byte);
        continues = *byte == 255;
    }
    length
}

/// Byte frequencies. A long sample contributes every third byte: an odd step visits every byte position of arrays of
/// numbers.
struct Histogram {
    counts: [u32; 256],
    total: f32,
}

impl Histogram {
    fn of(sample: &[u8]) -> Self {
        let mut counts = [0; 256];
        let step = if sample.len() > SAMPLE_BYTES / 2 { 3 } else { 1 };
        sample.iter().step_by(step).for_each(|byte| counts[usize::from(*byte)] += 1);
        Self { counts, total: sample.len().div_ceil(step).max(1) as f32 }
    }

    /// Shannon entropy as a fraction of eight bits, with the Miller-Madow correction for the sample's size.
    fn entropy(&self) -> f32 {
        let shares = self.counts.iter().filter(|count| **count > 0).map(|count| *count as f32 / self.total);
        let bits: f32 = shares.map(|share| -share * share.log2()).sum();
        let bias = (256.0 * self.distinct() - 1.0).max(0.0) / (2.0 * self.total * std::f32::consts::LN_2);
        ((bits + bias) / 8.0).abs().min(1.0)
    }

    fn fraction(&self, bytes: std::ops::Range<usize>) -> f32 {
        self.counts[bytes].iter().sum::<u32>() as f32 / self.total
    }

    fn distinct(&self) -> f32 {
        self.counts.iter().filter(|count| **count > 0).count() as f32 / 256.0
    }
}

const WINDOWS: usize = 16;
const WINDOW_BYTES: usize = 512;
const SAMPLE_BYTES: usize = WINDOWS * WINDOW_BYTES;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::noise;

    fn feature(plain: &[u8], name: &str) -> f32 {
        let index = FEATURE_NAMES.iter().position(|known| *known == name).unwrap();
        FeatureProbe::new().features(plain).0[index]
    }

    #[test]
    fn features_are_valid_at_any_length() {
        let mut probe = FeatureProbe::new();
        for length in (0..40).chain(500..530).chain(8180..8230).chain([100_000, 512 << 10]) {
            for plain in [noise(length, 3), vec![0; length], b"abcde".repeat(length / 5)] {
                let features = probe.features(&plain);
                assert_eq!(Features::from_bytes(&features.to_bytes()), Some(features), "{length}");
            }
        }
    }

    #[test]
    fn features_distinguish_random_zero_and_mixed_chunks() {
        let (random, zeros) = (noise(1 << 18, 1), vec![0; 1 << 18]);
        assert_eq!([feature(&random, "lz4_ratio"), feature(&random, "literals")], [1.0, 1.0]);
        assert!(feature(&zeros, "lz4_ratio") < 0.02 && feature(&zeros, "zeros") == 1.0);
        let mixed = [random, zeros].concat();
        assert!((0.45..0.55).contains(&feature(&mixed, "lz4_ratio")));
        assert!(feature(&mixed, "literal_spread") > 0.9 && feature(&mixed, "late_literals") < 0.1);
    }
}
