//! The emulator's random number generator: SplitMix64 (Steele, Lea, Flood: Fast Splittable Pseudorandom Number
//! Generators, OOPSLA 2014). It is not cryptographically secure.
use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng as _, SeedableRng as _};

/// A seeded stream of numbers.
#[derive(Debug, Clone)]
pub(crate) struct Rng(SplitMix64);

impl Rng {
    /// Creates an independent stream for each purpose, so that draws for one do not affect the others.
    pub(crate) fn new(seed: u64, purpose: u64) -> Self {
        let mut mixer = SplitMix64::seed_from_u64(seed ^ purpose.wrapping_mul(0xd1b5_4a32_d192_ed03));
        Self(SplitMix64::seed_from_u64(mixer.next_u64()))
    }

    /// A uniform value in 0.0..1.0.
    pub(crate) fn share(&mut self) -> f64 {
        (self.0.next_u64() >> 11) as f64 / (1_u64 << 53) as f64
    }

    /// Returns true with this probability. Always consumes one value from the stream.
    pub(crate) fn happens(&mut self, probability: f64) -> bool {
        self.share() < probability
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_and_purposes_differ_and_repeat() {
        let first = |seed, purpose| Rng::new(seed, purpose).0.next_u64();
        assert_eq!(first(1, 2), first(1, 2));
        assert_ne!(first(1, 2), first(2, 1));
        assert_ne!(first(1, 2), first(1, 3));
    }

    #[test]
    fn frequency_matches_probability() {
        let mut rng = Rng::new(7, 0);
        let hits = (0..100_000).filter(|_| rng.happens(0.25)).count();
        assert!((24_000..26_000).contains(&hits), "{hits}");
        assert!(!(0..1_000).any(|_| rng.happens(0.0)) && (0..1_000).all(|_| rng.happens(1.0)));
    }
}
