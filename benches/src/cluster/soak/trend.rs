//! Tells a leak from a pool that grows and shrinks with its load.
//!
//! A pool returns to its idle size again and again, whereas a leak raises that size. The trend is therefore taken from
//! the lower envelope of the samples, with the Theil-Sen estimator (Sen, JASA 63, 1968), which ignores a few busy cycles.
use crate::runner::statistics::median;

/// The growth in half of the run, as a percentage of the typical level. `cycles` has the samples of each cycle, from the
/// start of the run.
pub(super) fn growth_percent(cycles: &[Vec<f64>]) -> f64 {
    // The pools are still filling in the first sixth of the run.
    let settled = &cycles[cycles.len() / 6..];
    let envelope: Vec<f64> = settled.iter().map(|samples| lower_level(samples)).collect();
    let mut slopes = Vec::new();
    for (first, earlier) in envelope.iter().enumerate() {
        for (distance, later) in (1..).zip(&envelope[first + 1..]) {
            slopes.push((later - earlier) / f64::from(distance));
        }
    }
    let growth = median(slopes) * cycles.len() as f64 / 2.0;
    100.0 * growth / median(envelope)
}

/// The mean of the lowest fifth. The minimum would depend on one sample, such as the first after a restart.
fn lower_level(samples: &[f64]) -> f64 {
    let mut sorted = samples.to_vec();
    sorted.sort_by(f64::total_cmp);
    sorted.truncate(samples.len().div_ceil(5));
    sorted.iter().sum::<f64>() / sorted.len() as f64
}

#[cfg(test)]
mod tests {
    use dwcp_testkit::data::Random;

    use super::super::samples::GROWTH_PERCENT_MAX;
    use super::*;

    /// An hour of a node with 24 threads, and a pool of up to 8 more that keeps each size for about half a minute.
    fn threads(seed: u64, leaked_per_hour: u64) -> Vec<Vec<f64>> {
        let mut random = Random::new(seed);
        let mut pooled = 0;
        let mut samples = Vec::new();
        for index in 0..SAMPLES {
            if random.next_u64().is_multiple_of(3) {
                // The smaller of two numbers makes a small pool the usual case.
                pooled = (random.next_u64() % 9).min(random.next_u64() % 9);
            }
            samples.push((24 + pooled + leaked_per_hour * index / SAMPLES) as f64);
        }
        samples.chunks(30).map(<[f64]>::to_vec).collect()
    }

    #[test]
    fn a_noisy_pool_without_a_leak_passes() {
        for seed in SEEDS {
            let percent = growth_percent(&threads(seed, 0));
            assert!(percent <= GROWTH_PERCENT_MAX, "seed {seed}: {percent} %");
        }
    }

    #[test]
    fn a_leak_of_one_thread_in_ten_minutes_fails() {
        for seed in SEEDS {
            let percent = growth_percent(&threads(seed, 6));
            assert!(percent > GROWTH_PERCENT_MAX, "seed {seed}: {percent} %");
        }
    }

    #[test]
    fn the_warm_up_and_a_busy_last_cycle_are_no_trend() {
        let levels = [12.0, 18.0, 24.0, 24.0, 24.0, 24.0, 24.0, 24.0, 24.0, 24.0, 24.0, 32.0];
        assert_eq!(growth_percent(&levels.map(|level| vec![level; 30])), 0.0);
    }

    const SAMPLES: u64 = 360;
    const SEEDS: std::ops::Range<u64> = 1..51;
}
