//! The cost model, which turns a [`Prediction`] into the codec with the shortest expected transfer time.
//!
//! Encoding and transmission are pipelined, so the slower of the two sets the rate. A tenth of the encoding time is added,
//! because the cores have other work. Decoding is faster than encoding for every candidate and is ignored.
//!
//! Two corrections are learned from the results of encoding: [`CostModel`] holds the speed of this host, and [`Feedback`]
//! holds the error of the recent predictions for one object.
use std::time::Duration;

use dwcp_abi::wire::BLOCK_HEADER_BYTES;

use super::prediction::{
    CANDIDATES, PerCandidate, Prediction, RATIO_MIN, candidate_index, reference_ns_per_byte,
};
use crate::{Choice, Encoded};

/// The resources that a stream of chunks has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Resources {
    /// The rate of the link.
    pub link_bytes_per_s: u64,
    /// The cores that encode, in thousandths.
    pub cores_thousandths: u32,
}

impl Resources {
    /// The cost in nanoseconds of sending `bytes` that took `encode_ns` to encode.
    #[must_use]
    pub fn cost_ns(&self, bytes: f64, encode_ns: f64) -> f64 {
        let encode_ns = encode_ns * 1000.0 / f64::from(self.cores_thousandths.max(1));
        encode_ns.max(bytes * 1e9 / self.link_bytes_per_s.max(1) as f64) + OTHER_WORK * encode_ns
    }
}

/// The measured result of encoding one block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Outcome {
    /// The codec that was tried.
    pub choice: Choice,
    /// Input bytes.
    pub plain_length: usize,
    /// Output bytes without the block header. Equal to `plain_length` if the block stayed raw.
    pub coded_length: usize,
    /// The encoding time; 0 if it was not measured.
    pub encode_ns: u64,
}

impl Outcome {
    /// The result of [`crate::Encoder::encode`].
    #[must_use]
    pub fn new(choice: Choice, plain_length: usize, encoded: Encoded, took: Duration) -> Self {
        let coded_length = encoded.length.saturating_sub(BLOCK_HEADER_BYTES);
        Self { choice, plain_length, coded_length, encode_ns: took.as_nanos() as u64 }
    }

    /// The result of not encoding.
    #[must_use]
    pub const fn raw(plain_length: usize) -> Self {
        Self { choice: Choice::RAW, plain_length, coded_length: plain_length, encode_ns: 0 }
    }

    /// The compressed size divided by the uncompressed size, between [`RATIO_MIN`] and 1.
    #[must_use]
    pub fn ratio(&self) -> f32 {
        (self.coded_length as f32 / self.plain_length.max(1) as f32).clamp(RATIO_MIN, 1.0)
    }

    /// The logarithm of the encoding time divided by the reference host's. `None` if the time says little about the codec's
    /// speed, because the block was short, almost empty or not compressed.
    #[must_use]
    pub fn log_time(&self) -> Option<f32> {
        let candidate = candidate_index(self.choice)?;
        let is_typical =
            self.plain_length >= TIMED_BYTES_MIN && (0.02..TIMED_RATIO_MAX).contains(&self.ratio());
        let reference_ns = reference_ns_per_byte(candidate, self.ratio()) * self.plain_length as f32;
        (is_typical && self.encode_ns > 0).then(|| (self.encode_ns as f32 / reference_ns).ln())
    }
}

/// The cheapest codec for a chunk.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Selection {
    /// The codec and level.
    pub choice: Choice,
    /// The expected compressed size divided by the uncompressed size.
    pub ratio: f32,
}

impl Selection {
    /// No compression.
    pub const RAW: Self = Self { choice: Choice::RAW, ratio: 1.0 };
}

/// Compares codecs by their expected time on this host.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct CostModel {
    /// The logarithm of this host's time divided by the reference host's (EWMA). All codecs share it, so that codecs that
    /// have not run yet are estimated correctly too.
    log_slowdown: f32,
    /// Each candidate's deviation from `log_slowdown` (EWMA).
    deviations: PerCandidate<f32>,
    samples: u32,
}

impl CostModel {
    /// Starts from a host that takes `slowdown` times as long as the reference host.
    #[must_use]
    pub fn with_slowdown(slowdown: f32) -> Self {
        Self {
            log_slowdown: slowdown.max(f32::MIN_POSITIVE).ln().clamp(-LOG_SLOWDOWN_MAX, LOG_SLOWDOWN_MAX),
            ..Self::default()
        }
    }

    /// This host's encoding time divided by the reference host's.
    #[must_use]
    pub fn slowdown(&self) -> f32 {
        self.log_slowdown.exp()
    }

    /// Returns the codec with the lowest expected cost.
    #[must_use]
    pub fn select(&self, prediction: &Prediction, feedback: &Feedback, resources: &Resources) -> Selection {
        let feedback = feedback.relevant_to(prediction);
        let (mut best, mut best_cost) = (Selection::RAW, resources.cost_ns(1.0, 0.0));
        for (index, choice) in CANDIDATES.into_iter().enumerate() {
            let ratio = (prediction.log_ratio[index] + feedback.log_ratio).exp().max(RATIO_MIN);
            let log_time = prediction.log_time[index] + feedback.log_time + self.log_slowdown_of(index);
            let encode_ns = reference_ns_per_byte(index, ratio) * log_time.exp();
            let cost = resources.cost_ns(ratio.into(), encode_ns.into());
            if ratio <= WORTHWHILE_RATIO_MAX && cost < best_cost {
                (best, best_cost) = (Selection { choice, ratio }, cost);
            }
        }
        best
    }

    /// Updates the speed of this host.
    pub fn record(&mut self, outcome: &Outcome) {
        let (Some(index), Some(error)) = (candidate_index(outcome.choice), self.log_time_error(outcome))
        else {
            return;
        };
        // The first samples are averaged, so that a few chunks replace the reference speed.
        self.samples = self.samples.saturating_add(1);
        let weight = (1.0 / (self.samples as f32 + 1.0)).max(HOST_WEIGHT);
        self.log_slowdown = (self.log_slowdown + weight * error).clamp(-LOG_SLOWDOWN_MAX, LOG_SLOWDOWN_MAX);
        // Deviations decay, so that a codec that once seemed slow is eventually tried again.
        self.deviations.iter_mut().for_each(|deviation| *deviation *= DEVIATION_DECAY);
        self.deviations[index] += DEVIATION_WEIGHT * (1.0 - weight) * error;
    }

    /// Records that a chunk was sent raw. If it was compressible, the host seemed too slow for any codec. Nothing is measured
    /// in that state, so the estimate moves towards the reference speed until a codec is tried again.
    pub fn record_raw(&mut self, prediction: &Prediction) {
        if prediction.log_ratio[ANCHOR_CANDIDATE].exp() < TIMED_RATIO_MAX {
            let estimates = self.deviations.iter_mut().chain([&mut self.log_slowdown]);
            estimates.filter(|estimate| **estimate > 0.0).for_each(|estimate| *estimate *= 1.0 - HOST_WEIGHT);
        }
    }

    /// The logarithm of the measured time divided by this host's usual time. It is bounded, because the thread may have
    /// been preempted.
    fn log_time_error(&self, outcome: &Outcome) -> Option<f32> {
        let expected = self.log_slowdown_of(candidate_index(outcome.choice)?);
        Some((outcome.log_time()? - expected).clamp(-LOG_TIME_ERROR_MAX, LOG_TIME_ERROR_MAX))
    }

    fn log_slowdown_of(&self, candidate: usize) -> f32 {
        self.log_slowdown + self.deviations[candidate]
    }
}

/// The errors of one rule's recent predictions for one object (EWMA of logarithms).
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Feedback {
    log_ratio: f32,
    log_time: f32,
    /// The uncorrected prediction for the last chunk that was recorded.
    anchor: f32,
}

impl Feedback {
    /// Records the result for a chunk. `host` must not have recorded it yet.
    pub fn record(&mut self, prediction: &Prediction, outcome: &Outcome, host: &CostModel) {
        let Some(index) = candidate_index(outcome.choice) else { return };
        *self = self.relevant_to(prediction);
        let ratio_error = outcome.ratio().ln() - prediction.log_ratio[index];
        self.log_ratio += OBJECT_WEIGHT * (ratio_error - self.log_ratio);
        if let Some(error) = host.log_time_error(outcome) {
            self.log_time += OBJECT_TIME_WEIGHT * (error - prediction.log_time[index] - self.log_time);
        }
    }

    /// The errors apply less to a chunk that looks different, such as the next member of an archive.
    fn relevant_to(&self, prediction: &Prediction) -> Self {
        let anchor = prediction.log_ratio[ANCHOR_CANDIDATE];
        let similarity = (-2.0 * (anchor - self.anchor).abs()).exp();
        Self { log_ratio: self.log_ratio * similarity, log_time: self.log_time * similarity, anchor }
    }
}

/// The fraction of the encoding time that is charged for delaying other work.
const OTHER_WORK: f64 = 0.1;
/// A codec is tried only if it is expected to save 2 %.
const WORTHWHILE_RATIO_MAX: f32 = 0.98;
/// Fixed costs dominate the time of shorter blocks.
const TIMED_BYTES_MIN: usize = 64 << 10;
const TIMED_RATIO_MAX: f32 = 0.9;
/// The host's speed reflects roughly the last 50 blocks.
const HOST_WEIGHT: f32 = 0.02;
/// A codec's own speed reflects roughly its last 10 blocks.
const DEVIATION_WEIGHT: f32 = 0.1;
const DEVIATION_DECAY: f32 = 0.999;
const OBJECT_WEIGHT: f32 = 0.7;
/// Times are noisier than sizes.
const OBJECT_TIME_WEIGHT: f32 = 0.4;
/// A factor of about 3.
const LOG_TIME_ERROR_MAX: f32 = 1.1;
/// A factor of about 55.
const LOG_SLOWDOWN_MAX: f32 = 4.0;
/// Zstandard level 3.
const ANCHOR_CANDIDATE: usize = 3;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::BlockCodec;
    use crate::selector::Features;

    const CHUNK: usize = 512 << 10;

    fn prediction(lz4_ratio: f32, entropy: f32) -> Prediction {
        let mut features = Features::default();
        features.0[1..3].copy_from_slice(&[lz4_ratio, entropy]);
        Prediction::heuristic(&features)
    }

    fn resources(mbit_per_s: u64) -> Resources {
        Resources { link_bytes_per_s: mbit_per_s * 125_000, cores_thousandths: 1000 }
    }

    fn choice(model: &CostModel, resources: Resources) -> Choice {
        model.select(&prediction(0.5, 0.6), &Feedback::default(), &resources).choice
    }

    /// Zstandard level 3 compresses a chunk to `ratio` on a host that is `slowdown` times slower than the reference.
    fn outcome(ratio: f32, slowdown: f32) -> Outcome {
        let encode_ns = (reference_ns_per_byte(3, ratio) * slowdown * CHUNK as f32) as u64;
        let coded_length = (ratio * CHUNK as f32) as usize;
        Outcome { choice: Choice::ZSTD_3, plain_length: CHUNK, coded_length, encode_ns }
    }

    #[test]
    fn more_cores_and_slower_links_raise_the_level() {
        let model = CostModel::default();
        let levels = [1, 10, 30, 100, 300, 1000].map(|rate| choice(&model, resources(rate)).level());
        assert!(levels.is_sorted_by(|slow, fast| slow >= fast) && levels[0] >= 9, "{levels:?}");
        assert!(choice(&model, Resources { cores_thousandths: 8000, ..resources(300) }).level() > levels[4]);
        assert_eq!(choice(&model, resources(20_000)), Choice::RAW);
        assert_ne!(choice(&model, resources(0)), Choice::RAW, "any codec is faster than a stalled link");
    }

    #[test]
    fn data_without_matches_needs_an_entropy_coder() {
        let model = CostModel::default();
        for rate in [10, 100, 1000, 2500, 10_000] {
            let select =
                |entropy| model.select(&prediction(1.0, entropy), &Feedback::default(), &resources(rate));
            assert!([BlockCodec::Zstd, BlockCodec::Raw].contains(&select(0.7).choice.codec()));
            assert_eq!(select(0.999), Selection::RAW);
        }
    }

    #[test]
    fn a_few_chunks_of_one_codec_reveal_a_slow_host() {
        let mut model = CostModel::default();
        let before = choice(&model, resources(50));
        (0..16).for_each(|_| model.record(&outcome(0.3, 4.0)));
        assert!((2.5..4.5).contains(&model.slowdown()), "{}", model.slowdown());
        assert!(choice(&model, resources(50)).level() < before.level());
    }

    #[test]
    fn preemption_and_invalid_measurements_barely_change_the_speed() {
        let mut model = CostModel::default();
        model.record(&Outcome {
            plain_length: 0,
            coded_length: usize::MAX,
            encode_ns: u64::MAX,
            ..outcome(0.3, 1.0)
        });
        assert_eq!(model, CostModel::default());
        (0..100).for_each(|_| model.record(&outcome(0.3, 1.0)));
        model.record(&outcome(0.3, 1000.0));
        assert!(model.slowdown() < 1.05);
    }

    #[test]
    fn feedback_corrects_similar_chunks_only() {
        let (model, mut feedback) = (CostModel::default(), Feedback::default());
        let (similar, different) = (prediction(0.6, 0.6), prediction(0.1, 0.3));
        (0..4).for_each(|_| feedback.record(&similar, &outcome(0.1, 1.0), &model));
        let ratio = |prediction, feedback| model.select(prediction, feedback, &resources(100)).ratio;
        let none = Feedback::default();
        assert!(ratio(&similar, &none) > 0.25 && ratio(&similar, &feedback) < 0.11);
        assert!(ratio(&different, &feedback) > 0.95 * ratio(&different, &none));
    }
}
