//! Draws random links from a seed. A link depends only on the seed and its number, so it can be measured again alone.
use std::fmt;

use anyhow::Result;
use dwcp_wan::LinkSpec;

/// An emulated link.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Case {
    pub(crate) number: u64,
    pub(crate) rate_bits_per_s: u64,
    pub(crate) rtt_ms: u64,
    /// The rate towards the sender.
    back_bits_per_s: u64,
    /// The loss in each direction, in the emulator's syntax.
    loss: String,
    /// The bottleneck's buffer, in bandwidth-delay products. The emulator's minimum is 256 KiB.
    buffer_bdp: f64,
}

impl Case {
    /// A long, fast link without loss.
    pub(crate) fn fat(number: u64) -> Self {
        let (rate_bits_per_s, loss) = (2_000_000_000, "0%".to_owned());
        Self { number, rate_bits_per_s, rtt_ms: 150, back_bits_per_s: rate_bits_per_s, loss, buffer_bdp: 1.0 }
    }

    /// The rate, the RTT, the loss and the buffer are log-uniform. Two links in five have no loss, two have random loss
    /// and one has bursts. One link in three is asymmetric.
    pub(crate) fn random(seed: u64, number: u64) -> Self {
        let mut draws = Draws::new(seed, number);
        let rate_bits_per_s = draws.log_uniform(1.0, 2000.0).round() as u64 * 1_000_000;
        let rtt_ms = draws.log_uniform(1.0, 600.0).round() as u64;
        let (kind, percent, burst) =
            (draws.uniform(), draws.log_uniform(0.01, 2.0), draws.log_uniform(3.0, 30.0).round());
        let loss = match kind {
            ..0.4 => "0%".to_owned(),
            ..0.8 => format!("{percent:.2}%"),
            _ => format!("{:.4}%x{burst}", percent / burst),
        };
        let buffer_bdp = (draws.log_uniform(0.05, 4.0) * 100.0).round() / 100.0;
        let (is_asymmetric, ratio) =
            (draws.uniform() < 1.0 / 3.0, draws.log_uniform(2.0, 20.0).round() as u64);
        let back_bits_per_s = rate_bits_per_s / if is_asymmetric { ratio } else { 1 };
        Self { number, rate_bits_per_s, rtt_ms, back_bits_per_s, loss, buffer_bdp }
    }

    pub(crate) fn link(&self) -> Result<LinkSpec> {
        let Self { rtt_ms, loss, buffer_bdp, .. } = self;
        let spec =
            |rate: u64| format!("rate={rate}bit,delay={}us,loss={loss},buffer={buffer_bdp}bdp", rtt_ms * 500);
        let back = spec(self.back_bits_per_s).parse()?;
        Ok(LinkSpec { back, seed: self.number, ..LinkSpec::both_ways(&spec(self.rate_bits_per_s))? })
    }

    /// How long iperf3 runs: long enough that slow start is a small part of it.
    pub(crate) fn seconds(&self) -> u64 {
        7 + (self.rtt_ms * 40).div_ceil(1000)
    }
}

impl fmt::Display for Case {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { number, rtt_ms, loss, buffer_bdp, .. } = self;
        let (there, back) = (self.rate_bits_per_s / 1_000_000, self.back_bits_per_s as f64 / 1e6);
        write!(formatter, "{number}: {there}/{back:.1} Mbit/s, {rtt_ms} ms, {loss}, {buffer_bdp} BDP")
    }
}

struct Draws(blake3::OutputReader);

impl Draws {
    fn new(seed: u64, number: u64) -> Self {
        Self(blake3::Hasher::new().update(&seed.to_le_bytes()).update(&number.to_le_bytes()).finalize_xof())
    }

    fn uniform(&mut self) -> f64 {
        let mut bytes = [0; 4];
        self.0.fill(&mut bytes);
        f64::from(u32::from_le_bytes(bytes)) / (f64::from(u32::MAX) + 1.0)
    }

    fn log_uniform(&mut self, low: f64, high: f64) -> f64 {
        low * (high / low).powf(self.uniform())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_repeat_and_cover_the_ranges() {
        let cases: Vec<Case> = (1..=200).map(|number| Case::random(1, number)).collect();
        assert_eq!(cases[6], Case::random(1, 7));
        assert_ne!(cases[6], Case::random(2, 7));
        assert!(cases.iter().all(|case| case.link().is_ok()));
        let has = |is: fn(&Case) -> bool| cases.iter().any(is);
        assert!(
            has(|case| case.rate_bits_per_s == 1_000_000) && has(|case| case.rate_bits_per_s > 1_500_000_000)
        );
        assert!(has(|case| case.rtt_ms == 1) && has(|case| case.rtt_ms > 500));
        assert!(
            has(|case| case.loss.contains('x')) && has(|case| case.back_bits_per_s < case.rate_bits_per_s)
        );
    }
}
