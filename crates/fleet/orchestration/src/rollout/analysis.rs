//! Compares the canary with the control group on errors, latency and goodput.
//!
//! A breach needs both a harmful size and strong evidence. The thresholds are far stricter than for a single test,
//! because a rollout repeats the analysis thousands of times.
use serde::{Deserialize, Serialize};

use super::profile::TRANSFERS_MIN;
use super::{Profile, Proportion, Rollout, Tally};

/// The two groups during one step.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct Comparison {
    /// The group with the change.
    pub canary: Tally,
    /// The group without it.
    pub control: Tally,
}

/// The result of one analysis, with its reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// There is enough data, and no sign of harm.
    Success,
    /// There is too little data, or weak evidence of harm.
    Inconclusive(String),
    /// There is strong evidence of harm.
    Breach(String),
}

impl Comparison {
    /// The canary's geometric mean goodput divided by the control group's, if both have enough samples.
    #[must_use]
    pub fn goodput_ratio(&self) -> Option<f64> {
        let (canary, control) = (self.canary.goodput, self.control.goodput);
        let ratio = (canary.mean() - control.mean()).exp();
        (canary.count.min(control.count) >= TRANSFERS_MIN && ratio.is_finite()).then_some(ratio)
    }

    /// At 100 % no control group is left, so the previous step's takes its place.
    #[must_use]
    pub fn at_step(self, rollout: &Rollout) -> Self {
        if rollout.percent() == 100 { Self { control: rollout.reference, ..self } } else { self }
    }

    /// Judges the canary.
    #[must_use]
    pub fn verdict(&self, profile: &Profile) -> Verdict {
        let Self { canary, control } = self;
        // Only the same problem in the control group excuses one of the canary, because it suggests a common cause.
        let problems = [
            (canary.silent, control.silent, "is silent"),
            (canary.alarms, control.alarms, "is not ready, keeps crashing or found corruption"),
            (canary.stalled, control.stalled, "has stalled transfers or an open circuit breaker"),
        ];
        if let Some((.., problem)) = problems.iter().find(|(ours, theirs, _)| *ours > 0 && *theirs == 0) {
            return Verdict::Breach(format!("a member with the change {problem}"));
        }
        let shares = |what: &str, ours: Proportion, theirs: Proportion| {
            format!("{} of {} transfers {what}, against {} of {}", ours.bad, ours.all, theirs.bad, theirs.all)
        };
        let slow = format!("had a latency above {} ms", profile.latency_max_ms);
        let percent = self.goodput_ratio().unwrap_or(1.0) * 100.0;
        let mut findings = [
            (
                excess(canary.errors, control.errors, canary.errors_before),
                shares("failed", canary.errors, control.errors),
            ),
            (excess(canary.slow, control.slow, canary.slow_before), shares(&slow, canary.slow, control.slow)),
            (self.goodput_loss(), format!("goodput is {percent:.0} % of the control group's")),
        ];
        findings.sort_by(|a, b| a.0.total_cmp(&b.0));
        let [(chance, reason), ..] = findings;
        if chance < BREACH {
            return Verdict::Breach(reason);
        }
        if canary.missing > 0 {
            return Verdict::Inconclusive("a member with the change does not report".into());
        }
        let needed = profile.min_transfers;
        for (what, ours, theirs) in [
            ("transfers", canary.errors.all, control.errors.all),
            ("goodput samples", canary.goodput.count, control.goodput.count),
        ] {
            if ours.min(theirs) < needed {
                return Verdict::Inconclusive(format!(
                    "too few {what}: {ours} and {theirs}, of {needed} in each group"
                ));
            }
        }
        if problems.iter().any(|(ours, ..)| *ours > 0) {
            return Verdict::Inconclusive("members of both groups have problems".into());
        }
        if chance < SUSPICION {
            Verdict::Inconclusive(format!("possible harm: {reason}"))
        } else {
            Verdict::Success
        }
    }

    /// The chance of goodput this low if the canary were no slower than the control group (Welch's test), or than it was
    /// itself before.
    fn goodput_loss(&self) -> f64 {
        let Some(ratio) = self.goodput_ratio() else { return 1.0 };
        let canary = self.canary.goodput;
        let control = self.control.goodput;
        let variance = canary.variance_of_mean() + control.variance_of_mean();
        let against_control =
            t_test(ratio.ln() - (1.0 - GOODPUT_LOSS_MAX).ln(), variance, canary.count.min(control.count));
        // In the scope of transfers, both groups run on the same members, so only the change can separate them.
        if !canary.is_relative() {
            return against_control;
        }
        // A member of the control group may get faster for a reason of its own, which lowers the ratio without any harm.
        let against_itself = t_test(canary.mean(), canary.variance_of_mean(), canary.count);
        against_control.max(against_itself)
    }
}

/// The one-sided p-value for a true mean below zero.
fn t_test(mean: f64, variance_of_mean: f64, samples: u64) -> f64 {
    let statistic = -mean / variance_of_mean.sqrt().max(1e-9);
    // Wallace's approximation of Student's t by the normal distribution.
    let freedom = (samples - 1) as f64;
    let score = (freedom * (statistic * statistic / freedom).ln_1p()).sqrt();
    if statistic > 0.0 { normal_tail(score * (8.0 * freedom + 1.0) / (8.0 * freedom + 3.0)) } else { 1.0 }
}

/// The chance of so many problems if the canary were no worse than the control group, or than it was itself before.
fn excess(canary: Proportion, control: Proportion, before: Proportion) -> f64 {
    if canary.rate() <= RATE_MAX || canary.all.min(control.all) < TRANSFERS_MIN {
        return 1.0;
    }
    let against_itself = if before.all < TRANSFERS_MIN { 0.0 } else { fisher(canary, before) };
    fisher(canary, control).max(against_itself)
}

/// Fisher's exact test: the one-sided p-value for `first` having a higher rate than `second`.
fn fisher(first: Proportion, second: Proportion) -> f64 {
    if first.rate() <= second.rate() || first.bad > first.all {
        return 1.0;
    }
    let [drawn, others] = [first.all, second.all].map(|count| count as f64);
    let (total, bad) = (drawn + others, first.bad as f64 + second.bad as f64);
    if bad > EXACT_MAX {
        let variance = bad / total * (1.0 - bad / total) * (1.0 / drawn + 1.0 / others);
        return normal_tail((first.rate() - second.rate()) / variance.sqrt());
    }
    // Hypergeometric terms, as logarithms relative to the one with the most problems in `first`.
    let (lowest, highest) = ((bad - others).max(0.0) as u64, bad.min(drawn) as u64);
    let mut logarithms = vec![0.0];
    for count in (lowest + 1..=highest).rev().map(|count| count as f64) {
        let ratio = count * (others - bad + count) / ((bad - count + 1.0) * (drawn - count + 1.0));
        logarithms.push(logarithms[logarithms.len() - 1] + ratio.ln());
    }
    let top = logarithms.iter().copied().fold(f64::MIN, f64::max);
    let sum = |terms: u64| logarithms.iter().take(terms as usize).map(|term| (term - top).exp()).sum::<f64>();
    sum(highest - first.bad + 1) / sum(u64::from(u32::MAX))
}

/// The upper tail of the standard normal distribution for `score` ≥ 0, within 0.3 % (Börjesson and Sundberg, 1979).
fn normal_tail(score: f64) -> f64 {
    let density = (-score * score / 2.0).exp() / std::f64::consts::TAU.sqrt();
    density / (0.661 * score + 0.339 * (score * score + 5.51).sqrt())
}

/// Errors and slow transfers are tolerated up to this share.
const RATE_MAX: f64 = 0.01;
const GOODPUT_LOSS_MAX: f64 = 0.05;
/// The p-values below which harm is taken as proven, and as possible.
const BREACH: f64 = 1e-4;
const SUSPICION: f64 = 0.025;
/// With more problems than this, the normal approximation replaces the exact test.
const EXACT_MAX: f64 = 1000.0;

#[cfg(test)]
mod tests {
    use super::*;

    fn tally(bad: u64, all: u64, bytes_per_s: f64) -> Tally {
        let mut tally = Tally { errors: Proportion { bad, all }, ..Tally::default() };
        (0..all).for_each(|number| tally.count_goodput(bytes_per_s * (1.0 + (number % 3) as f64 / 10.0)));
        tally
    }

    fn verdict(canary: Tally, control: Tally) -> String {
        format!("{:?}", Comparison { canary, control }.verdict(&Profile::named("v3").unwrap()))
    }

    #[test]
    fn the_tests_match_known_values() {
        // Fisher's tea tasting: three or all four of four cups, in 17 of 70 arrangements.
        let tea = fisher(Proportion { bad: 3, all: 4 }, Proportion { bad: 1, all: 4 });
        assert!((tea - 17.0 / 70.0).abs() < 1e-12, "{tea}");
        assert!((normal_tail(1.96) / 0.025 - 1.0).abs() < 0.005);
    }

    #[test]
    fn only_enough_data_without_harm_is_success() {
        let control = tally(0, 900, 1e6);
        let slow = Tally { slow: Proportion { bad: 9, all: 20 }, ..tally(0, 100, 1e6) };
        for (canary, control, expected) in [
            (tally(0, 100, 1e6), control, "Success"),
            (Tally::default(), Tally::default(), "Inconclusive(\"too few transfers"),
            (tally(0, 99, 1e6), control, "Inconclusive(\"too few transfers"),
            (tally(2, 100, 1e6), control, "Inconclusive(\"possible harm"),
            (tally(5, 10, 1e6), control, "Breach(\"5 of 10 transfers failed"),
            (tally(0, 20, 5e5), control, "Breach(\"goodput is 50 %"),
            (
                slow,
                Tally { slow: Proportion { bad: 1, all: 180 }, ..control },
                "Breach(\"9 of 20 transfers had",
            ),
            (Tally { alarms: 1, ..Tally::default() }, control, "Breach(\"a member"),
            // An outage that hits both groups is not the change's fault.
            (tally(30, 100, 1e5), tally(270, 900, 1e5), "Success"),
        ] {
            assert!(verdict(canary, control).starts_with(expected), "{}", verdict(canary, control));
        }
    }

    #[test]
    fn absurd_counts_from_a_member_cause_no_panic_and_no_long_loop() {
        let counts = [0, 1, 7, 900, u64::MAX];
        let tallies =
            counts.map(|bad| counts.map(|all| Tally { errors: Proportion { bad, all }, ..Tally::default() }));
        for canary in tallies.as_flattened() {
            for control in tallies.as_flattened() {
                assert_ne!(verdict(*canary + *canary, *control), "Success");
            }
        }
    }
}
