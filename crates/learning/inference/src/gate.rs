//! The gate decides whether a component's model or its heuristic acts.
//!
//! The component scores both on the same decisions and passes the two losses to [`Gate::record`]. In `auto` mode, the
//! [`Prior`] decides until this node has evidence against it. In every mode the component itself uses the heuristic for
//! a single decision that the model cannot make, and counts the [`Fallback`].
use std::{collections::VecDeque, time::Duration};

use serde::{Deserialize, Serialize};

/// The number of scored decisions that promotion needs, and over which demotion is judged.
pub const SCORED_MIN: usize = 100;
/// How long the gate waits after a demotion before it promotes again.
pub const HOLD: Duration = Duration::from_secs(3600);

const WINDOW: usize = 1000;
/// Consecutive decisions are correlated, so the test uses the means of this many batches (the batch means method).
const BATCHES: usize = 10;
/// The one-sided 99.9 % quantile of Student's t with `BATCHES - 1` degrees of freedom. The level is strict because the
/// test is repeated for every batch.
const T_CRITICAL: f64 = 4.297;
/// A trusted model whose loss is this many times the heuristic's is demoted without the t-test, which rare but large
/// losses would never pass.
const LOSS_RATIO_MAX: f64 = 1.25;

/// The operator's setting for one component.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Mode {
    /// The model does not run.
    Heuristic,
    /// Both are scored, and the heuristic acts.
    Shadow,
    /// The model acts.
    Learned,
    /// The [`Prior`] and this node's evidence decide.
    #[default]
    Auto,
}

impl Mode {
    /// All modes.
    pub const ALL: [Self; 4] = [Self::Heuristic, Self::Shadow, Self::Learned, Self::Auto];

    /// The name in settings, metrics and the API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Heuristic => "heuristic",
            Self::Shadow => "shadow",
            Self::Learned => "learned",
            Self::Auto => "auto",
        }
    }
}

/// What is known about a model before this node has scored it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Prior {
    /// The model acts only after it has been better with confidence, and only until it is worse.
    #[default]
    Unproven,
    /// The model was no worse than the heuristic on unseen data. It acts until it is worse with confidence.
    Trusted,
}

/// The rule that makes a decision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// The fixed rule.
    Heuristic,
    /// The model.
    Model,
}

impl Source {
    /// The name in metrics and the API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Heuristic => "heuristic",
            Self::Model => "model",
        }
    }
}

/// The reason why the heuristic made a decision in the model's place.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fallback {
    /// No valid model is loaded.
    Missing,
    /// The model's output was NaN or infinite.
    NotFinite,
    /// An input was outside the model's training range.
    OutOfRange,
    /// The model exceeded its time limit.
    Overrun,
}

impl Fallback {
    /// All reasons, in the order of their discriminants.
    pub const ALL: [Self; 4] = [Self::Missing, Self::NotFinite, Self::OutOfRange, Self::Overrun];

    /// The name in metrics and the API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Missing => "missing",
            Self::NotFinite => "not_finite",
            Self::OutOfRange => "out_of_range",
            Self::Overrun => "overrun",
        }
    }
}

/// The losses of both rules on one decision. They are not negative, and lower is better.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Losses {
    /// The heuristic's loss.
    pub heuristic: f64,
    /// The model's loss.
    pub model: f64,
}

impl Losses {
    fn gain(&self) -> f64 {
        self.heuristic - self.model
    }
}

/// A change of the acting rule in `auto` mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// The model now acts, because it is better with confidence or, if it is trusted, no longer worse.
    Promoted,
    /// The model was worse than its [`Prior`] tolerates.
    DemotedForLoss,
    /// The inputs drifted.
    DemotedForDrift,
}

/// What a gate has learned about one model, in a form that can be stored.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Evidence {
    is_promoted: bool,
    /// Release 0.2.0 does not store this.
    #[serde(default)]
    is_demoted: bool,
    /// The time until the model may be promoted again.
    hold_s: u64,
    recent: Vec<Losses>,
    scored: u64,
}

/// The state of one component's gate.
#[derive(Debug, Clone, Default)]
pub struct Gate {
    mode: Mode,
    prior: Prior,
    verdict: Option<Verdict>,
    held_until: Duration,
    recent: VecDeque<Losses>,
    scored: u64,
}

/// The last conclusion from this node's evidence.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Promoted,
    Demoted,
}

impl Gate {
    /// A gate without evidence, for an unproven model.
    pub fn new(mode: Mode) -> Self {
        Self { mode, ..Self::default() }
    }

    /// Sets what is known about the model beforehand.
    #[must_use]
    pub fn with_prior(self, prior: Prior) -> Self {
        Self { prior, ..self }
    }

    /// A gate that continues from untrusted stored evidence, on a clock that starts at zero.
    pub fn restore(mode: Mode, evidence: Evidence) -> Self {
        let is_valid = |losses: &Losses| losses.heuristic.is_finite() && losses.model.is_finite();
        let recent: VecDeque<Losses> = evidence.recent.into_iter().filter(is_valid).take(WINDOW).collect();
        // In a file of release 0.2.0, only the remaining hold shows a demotion.
        let verdict = if evidence.is_demoted || evidence.hold_s > 0 {
            Some(Verdict::Demoted)
        } else {
            (evidence.is_promoted && mode == Mode::Auto && recent.len() >= SCORED_MIN)
                .then_some(Verdict::Promoted)
        };
        Self {
            mode,
            prior: Prior::Unproven,
            verdict,
            held_until: Duration::from_secs(evidence.hold_s).min(HOLD),
            recent,
            scored: evidence.scored.min(u64::MAX / 2),
        }
    }

    /// The evidence at the monotonic time `now`.
    pub fn evidence(&self, now: Duration) -> Evidence {
        Evidence {
            is_promoted: self.verdict == Some(Verdict::Promoted),
            is_demoted: self.verdict == Some(Verdict::Demoted),
            hold_s: self.held_until.saturating_sub(now).as_secs(),
            recent: self.recent.iter().copied().collect(),
            scored: self.scored,
        }
    }

    /// The operator's setting.
    pub fn mode(&self) -> Mode {
        self.mode
    }

    /// Changes the setting and keeps the evidence.
    pub fn set_mode(&mut self, mode: Mode) {
        self.verdict.take_if(|verdict| *verdict == Verdict::Promoted && mode != self.mode);
        self.mode = mode;
    }

    /// What was known about the model beforehand.
    pub fn prior(&self) -> Prior {
        self.prior
    }

    /// Whether the model was demoted, and has not been promoted since.
    pub fn is_demoted(&self) -> bool {
        self.verdict == Some(Verdict::Demoted)
    }

    /// The rule that acts, provided that a model is loaded.
    pub fn source(&self) -> Source {
        match self.mode {
            Mode::Learned => Source::Model,
            Mode::Auto if self.is_admitted() => Source::Model,
            Mode::Heuristic | Mode::Shadow | Mode::Auto => Source::Heuristic,
        }
    }

    /// The number of decisions that were scored.
    pub fn scored(&self) -> u64 {
        self.scored
    }

    /// The share of the heuristic's loss that the model saved recently. `None` before [`SCORED_MIN`] decisions.
    pub fn gain(&self) -> Option<f64> {
        if self.recent.len() < SCORED_MIN {
            return None;
        }
        let heuristic: f64 = self.recent.iter().map(|losses| losses.heuristic).sum();
        let gain: f64 = self.recent.iter().map(Losses::gain).sum();
        Some(if gain == 0.0 { 0.0 } else { (gain / heuristic).max(-1.0) })
    }

    /// Records one paired decision at the monotonic time `now`. A pair that is not finite is ignored.
    pub fn record(&mut self, now: Duration, losses: Losses) -> Option<Change> {
        if !(losses.heuristic.is_finite() && losses.model.is_finite()) {
            return None;
        }
        if self.recent.len() == WINDOW {
            self.recent.pop_front();
        }
        self.recent.push_back(losses);
        self.scored += 1;
        if self.mode != Mode::Auto || self.recent.len() < SCORED_MIN || !self.scored.is_multiple_of(10) {
            return None;
        }
        if self.is_admitted() {
            return self.is_worse().then(|| self.demote(now, Change::DemotedForLoss));
        }
        (now >= self.held_until && self.deserves_promotion()).then(|| {
            self.verdict = Some(Verdict::Promoted);
            Change::Promoted
        })
    }

    /// Reports that the inputs have drifted, so that the evidence for an acting model no longer holds.
    pub fn record_drift(&mut self, now: Duration) -> Option<Change> {
        (self.mode == Mode::Auto && self.is_admitted()).then(|| self.demote(now, Change::DemotedForDrift))
    }

    /// Whether the model acts in `auto` mode.
    fn is_admitted(&self) -> bool {
        self.verdict.map_or(self.prior == Prior::Trusted, |verdict| verdict == Verdict::Promoted)
    }

    fn demote(&mut self, now: Duration, change: Change) -> Change {
        self.verdict = Some(Verdict::Demoted);
        self.held_until = now.saturating_add(HOLD);
        self.recent.clear();
        change
    }

    fn is_worse(&self) -> bool {
        let last = self.total(SCORED_MIN);
        match self.prior {
            Prior::Unproven => last.gain() < 0.0,
            // The gain of a trusted model is smaller than the noise of 100 decisions, so a plain comparison would soon
            // demote it. The short window finds a sudden loss, and the long one a small loss that lasts.
            Prior::Trusted => {
                last.model > LOSS_RATIO_MAX * last.heuristic
                    || [SCORED_MIN, WINDOW].into_iter().any(|count| self.t_statistic(count) < -T_CRITICAL)
            }
        }
    }

    fn deserves_promotion(&self) -> bool {
        let is_convincing = match self.prior {
            Prior::Unproven => self.t_statistic(WINDOW) > T_CRITICAL,
            Prior::Trusted => self.total(WINDOW).gain() >= 0.0,
        };
        is_convincing && self.total(SCORED_MIN).gain() >= 0.0
    }

    /// The sum of the losses of the last `count` decisions.
    fn total(&self, count: usize) -> Losses {
        let last = || self.recent.iter().rev().take(count);
        Losses {
            heuristic: last().map(|losses| losses.heuristic).sum(),
            model: last().map(|losses| losses.model).sum(),
        }
    }

    /// The mean gain over the last `count` decisions, in standard errors. It is NaN if both rules always tied.
    fn t_statistic(&self, count: usize) -> f64 {
        let batch_length = self.recent.len().min(count) / BATCHES;
        let mut means = [0.0; BATCHES];
        for (index, losses) in self.recent.iter().rev().take(batch_length * BATCHES).enumerate() {
            means[index / batch_length] += losses.gain() / batch_length as f64;
        }
        let batches = BATCHES as f64;
        let mean = means.iter().sum::<f64>() / batches;
        let variance = means.iter().map(|batch| (batch - mean).powi(2)).sum::<f64>() / (batches - 1.0);
        mean / (variance / batches).sqrt()
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng, rngs::StdRng};

    use super::*;

    /// Records `count` noisy decisions on which the model's mean loss is `ratio` times the heuristic's.
    fn feed(gate: &mut Gate, now: Duration, count: usize, ratio: f64, seed: u64) -> Vec<Change> {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut noisy =
            || Losses { heuristic: rng.random_range(0.5..1.5), model: ratio * rng.random_range(0.5..1.5) };
        (0..count).filter_map(|_| gate.record(now, noisy())).collect()
    }

    #[test]
    fn auto_promotes_a_better_model_only_after_enough_evidence() {
        let mut gate = Gate::new(Mode::Auto);
        assert_eq!(feed(&mut gate, Duration::ZERO, SCORED_MIN - 1, 0.5, 1), []);
        assert_eq!((gate.source(), gate.gain()), (Source::Heuristic, None));
        assert_eq!(feed(&mut gate, Duration::ZERO, 50, 0.5, 2), [Change::Promoted]);
        assert_eq!(gate.source(), Source::Model);
        assert!((0.4..0.6).contains(&gate.gain().unwrap()));
    }

    #[test]
    fn auto_rarely_promotes_an_equal_model() {
        let is_promoted =
            |&seed: &u64| !feed(&mut Gate::new(Mode::Auto), Duration::ZERO, 500, 1.0, seed).is_empty();
        let promoted = (0..100).filter(is_promoted).count();
        assert!(promoted <= 5, "{promoted} of 100");
    }

    #[test]
    fn a_demoted_model_waits_an_hour() {
        let mut gate = Gate::new(Mode::Auto);
        feed(&mut gate, Duration::ZERO, 200, 0.5, 1);
        assert_eq!(feed(&mut gate, Duration::ZERO, 100, 2.0, 2), [Change::DemotedForLoss]);
        assert_eq!(feed(&mut gate, HOLD / 2, WINDOW, 0.5, 3), []);
        assert_eq!(feed(&mut gate, HOLD, 10, 0.5, 4), [Change::Promoted]);
        assert_eq!(gate.record_drift(HOLD), Some(Change::DemotedForDrift));
        assert_eq!(gate.source(), Source::Heuristic);
    }

    fn trusted() -> Gate {
        Gate::new(Mode::Auto).with_prior(Prior::Trusted)
    }

    #[test]
    fn a_trusted_model_acts_at_once_and_noise_rarely_demotes_it() {
        assert_eq!(trusted().source(), Source::Model);
        let is_demoted = |&seed: &u64| !feed(&mut trusted(), Duration::ZERO, 500, 1.0, seed).is_empty();
        let demoted = (0..100).filter(is_demoted).count();
        assert!(demoted <= 10, "{demoted} of 100");
    }

    #[test]
    fn a_trusted_model_is_demoted_for_a_small_lasting_loss_and_returns_once_it_is_no_worse() {
        let mut gate = trusted();
        assert_eq!(feed(&mut gate, Duration::ZERO, 2 * WINDOW, 1.1, 1), [Change::DemotedForLoss]);
        assert_eq!(feed(&mut gate, HOLD, WINDOW, 1.1, 2), []);
        assert_eq!(feed(&mut gate, HOLD, WINDOW, 0.95, 3), [Change::Promoted]);
    }

    #[test]
    fn rare_large_losses_demote_a_trusted_model() {
        let mut gate = trusted();
        let losses = |index| Losses { heuristic: 1.0, model: if index == 7 { 50.0 } else { 1.0 } };
        let changes: Vec<_> =
            (0..100).filter_map(|index| gate.record(Duration::ZERO, losses(index))).collect();
        assert_eq!(changes, [Change::DemotedForLoss]);
    }

    #[test]
    fn evidence_of_release_0_2_holds_back_a_trusted_model_only_after_a_demotion() {
        for (hold_s, source) in [(0, Source::Model), (60, Source::Heuristic)] {
            let stored = format!(r#"{{"is_promoted":false,"hold_s":{hold_s},"recent":[],"scored":7}}"#);
            let gate =
                Gate::restore(Mode::Auto, serde_json::from_str(&stored).unwrap()).with_prior(Prior::Trusted);
            assert_eq!((gate.source(), gate.scored()), (source, 7));
            let later = Gate::restore(Mode::Auto, gate.evidence(2 * HOLD)).with_prior(Prior::Trusted);
            assert_eq!(later.source(), source, "a demotion outlasts its hold and a restart");
        }
    }

    #[test]
    fn fixed_modes_ignore_the_evidence() {
        for (mode, ratio, source) in [
            (Mode::Heuristic, 0.5, Source::Heuristic),
            (Mode::Shadow, 0.5, Source::Heuristic),
            (Mode::Learned, 2.0, Source::Model),
        ] {
            let mut gate = Gate::new(mode);
            assert_eq!(feed(&mut gate, Duration::ZERO, 300, ratio, 1), []);
            assert_eq!(gate.source(), source);
        }
    }
}
