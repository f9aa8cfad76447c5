//! Estimates the compressed size of the rest of a source from a stratified sample of it. It reads no files.

/// The compressed size over the plain size at evenly spread places, in the order in which the source is sent.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SizeSample {
    /// The ratios in thousandths. Without any, the source counts as incompressible.
    pub thousandths: Vec<u16>,
}

/// Wire bytes per byte of data.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct WireRatio {
    /// The expected ratio.
    pub expected: f64,
    /// Twice the standard error of `expected`.
    pub error: f64,
    /// The pessimistic ratio, on which a deadline can be promised.
    pub high: f64,
}

impl SizeSample {
    /// The ratio of the data that remains after the share `done`. `observed` is the ratio of the data sent so far.
    #[must_use]
    pub fn ratio_after(&self, done: f64, observed: Option<f64>) -> WireRatio {
        let ratios: Vec<f64> =
            self.thousandths.iter().map(|&it| f64::from(it.clamp(1, 1000)) / 1000.0).collect();
        let Some(last) = ratios.len().checked_sub(1) else { return WireRatio::unsampled(observed) };
        let position = ((done.max(0.0) * ratios.len() as f64) as usize).min(last);
        let rest = &ratios[position..];
        let count = rest.len() as f64;
        let sampled = mean(rest);
        // Differences between neighbours estimate the variance of a stratified sample without counting a trend as noise
        // (Wolter, "Introduction to Variance Estimation", chapter 8).
        let squares: f64 = rest.windows(2).map(|pair| (pair[1] - pair[0]).powi(2)).sum();
        let error = 2.0 * (squares / 2.0).sqrt() / count;
        // An incompressible stretch between two places goes unseen.
        let unseen = (1.0 - sampled) / count.max(ratios.len() as f64 / 4.0);
        let expected = observed.map_or(sampled, |observed| corrected(&ratios[..=position], rest, observed));
        let high = (sampled * CODEC_MARGIN + error + unseen).min(1.0).max(expected);
        WireRatio { expected, error: error * expected / sampled, high }
    }
}

impl WireRatio {
    /// The ratio without a sample. The data sent so far says nothing certain about the rest, so it lowers no promise.
    #[must_use]
    pub fn unsampled(observed: Option<f64>) -> Self {
        let expected = observed.unwrap_or(1.0).min(RATIO_MAX);
        Self { expected, error: 0.0, high: expected.max(1.0) }
    }
}

/// The mean of `rest`, corrected by how the data at the places `sent` really compressed. The sample knows neither deltas
/// nor the codecs that the workers choose.
fn corrected(sent: &[f64], rest: &[f64], observed: f64) -> f64 {
    let lowest = sent.iter().copied().fold(1.0, f64::min) / SIMILAR_FACTOR;
    let highest = sent.iter().copied().fold(0.0, f64::max) * SIMILAR_FACTOR;
    // A better ratio on text says nothing about images, so only similar places are corrected.
    let is_similar = |ratio: &f64| (lowest..=highest).contains(ratio);
    // A few places represent the data sent so far only if the whole source is alike.
    if sent.len() < SENT_PLACES_MIN && !rest.iter().all(is_similar) {
        return mean(rest);
    }
    let factor = observed / mean(sent);
    let correct = |ratio: &f64| if is_similar(ratio) { (ratio * factor).min(RATIO_MAX) } else { *ratio };
    rest.iter().map(correct).sum::<f64>() / rest.len() as f64
}

fn mean(ratios: &[f64]) -> f64 {
    ratios.iter().sum::<f64>() / ratios.len() as f64
}

/// The selector may choose a faster codec than the sample's.
const CODEC_MARGIN: f64 = 1.05;
const SIMILAR_FACTOR: f64 = 1.5;
const SENT_PLACES_MIN: usize = 5;
/// Framing makes incompressible data slightly larger.
const RATIO_MAX: f64 = 1.1;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_compressible_start_does_not_shrink_an_incompressible_rest() {
        let sample = SizeSample { thousandths: [[30; 100], [1000; 100]].concat() };
        let whole = sample.ratio_after(0.0, None);
        assert!((whole.expected - 0.515).abs() < 0.001 && whole.high < 0.56, "{whole:?}");
        let later = sample.ratio_after(0.45, Some(0.01));
        assert!(later.expected > 0.9 && later.high >= later.expected, "{later:?}");
    }

    #[test]
    fn the_data_sent_corrects_the_estimate_but_only_raises_the_pessimistic_end() {
        let sample = SizeSample { thousandths: vec![500; 200] };
        let [deltas, uncompressed] = [0.01, 1.0].map(|observed| sample.ratio_after(0.001, Some(observed)));
        assert!(deltas.expected < 0.011 && deltas.high > 0.5, "{deltas:?}");
        assert!(uncompressed.expected > 0.99 && uncompressed.high > 0.99, "{uncompressed:?}");
        assert!(SizeSample::default().ratio_after(0.5, Some(0.1)).high >= 1.0);
    }

    #[test]
    fn a_mixed_source_has_a_wider_margin_than_a_uniform_one() {
        let margin = |pair: [u16; 2]| {
            let ratio = SizeSample { thousandths: pair.repeat(100) }.ratio_after(0.0, None);
            ratio.high - ratio.expected
        };
        assert!(margin([100, 900]) > 3.0 * margin([500, 500]));
    }
}
