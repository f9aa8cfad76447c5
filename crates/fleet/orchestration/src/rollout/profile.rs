//! The steps and thresholds of a rollout.
use serde::{Deserialize, Serialize};

use super::steps::{SOAK_S_MAX, Step, rise_to_all};

/// How a rollout proceeds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Profile {
    /// The built-in profile that this one started from.
    pub name: String,
    /// The steps, with rising percentages that end at 100.
    pub steps: Vec<Step>,
    /// Whether a step that has passed leads to the next one without an operator.
    pub is_automatic: bool,
    /// Time between two analyses.
    pub interval_s: u64,
    /// A step cannot pass with fewer transfers in either group.
    pub min_transfers: u64,
    /// A transfer counts as slow if one of its timed chunks took longer.
    pub latency_max_ms: u64,
}

impl Profile {
    /// A built-in profile.
    ///
    /// # Errors
    /// There is no profile of that name.
    pub fn named(name: &str) -> Result<Self, String> {
        let step = |percent, days: u64| Step { percent, soak_s: days * 86_400 };
        let (steps, is_automatic, latency_max_ms) = match name {
            "v3" => (vec![step(10, 1), step(50, 1), step(100, 3)], false, 100),
            "master" => (vec![step(10, 3), step(25, 4), step(50, 5), step(100, 2)], true, 500),
            _ => return Err("unknown profile; use v3 or master".into()),
        };
        Ok(Self {
            name: name.into(),
            steps,
            is_automatic,
            interval_s: 30,
            min_transfers: 100,
            latency_max_ms,
        })
    }

    /// Checks a profile from an operator or from another member.
    ///
    /// # Errors
    /// The rule that it breaks.
    pub fn validate(&self) -> Result<(), &'static str> {
        if self.steps.len() < 2 || !rise_to_all(&self.steps) {
            return Err(
                "there must be 2 to 10 steps whose percentages rise from at least 1 to 100, such as 10:1h,100:1h",
            );
        }
        if !(1..=INTERVAL_S_MAX).contains(&self.interval_s) {
            return Err(
                "the interval must be from 1s to 30s, so that a breach is rolled back within 2 minutes",
            );
        }
        let soak_s = self.interval_s * u64::from(BREACHES_MAX)..=SOAK_S_MAX;
        if !self.steps.iter().all(|step| soak_s.contains(&step.soak_s)) {
            return Err("each step must last at least three intervals and at most 90 days");
        }
        if !(TRANSFERS_MIN..=1_000_000).contains(&self.min_transfers) {
            return Err("the minimum number of transfers must be from 5 to 1000000");
        }
        Ok(())
    }
}

/// Consecutive analyses that must find a breach.
pub(super) const BREACHES_MAX: u32 = 3;
/// Fewer samples than this support no verdict at all.
pub(super) const TRANSFERS_MIN: u64 = 5;
const INTERVAL_S_MAX: u64 = 30;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_profiles_are_refused() {
        let v3 = Profile::named("v3").unwrap();
        assert_eq!((v3.validate(), Profile::named("master").unwrap().validate()), (Ok(()), Ok(())));
        for percents in [&[][..], &[100], &[0, 100], &[10, 50], &[50, 50, 100], &[10, 100, 101]] {
            let steps = percents.iter().map(|&percent| Step { percent, soak_s: 600 }).collect();
            assert!(Profile { steps, ..v3.clone() }.validate().unwrap_err().contains("rise"), "{percents:?}");
        }
        let short = vec![Step { percent: 10, soak_s: 89 }, Step { percent: 100, soak_s: 90 }];
        assert!(Profile { steps: short, ..v3.clone() }.validate().unwrap_err().contains("three intervals"));
        assert!(Profile { interval_s: u64::MAX, ..v3.clone() }.validate().is_err());
        assert!(Profile { min_transfers: 0, ..v3 }.validate().is_err());
    }
}
