//! One component's active model, gate and counters. Every change of the model or of the deciding rule is logged, and so
//! appears in the node's events.
use std::time::Duration;

use dwcp_inference::catalog::{self, AnyModel};
use dwcp_inference::gate::{Change, Fallback, Gate, Losses, Mode, Prior, SCORED_MIN, Source};
use dwcp_inference::model::Component;
use dwcp_models::Stored;

use super::evidence::StoredEvidence;

/// The shortest time between two log records about fallbacks with the same reason.
const FALLBACK_LOG_INTERVAL: Duration = Duration::from_secs(3600);

pub(super) struct Slot {
    /// The rollout percentage. At 0, the heuristic decides whatever the gate says.
    pub(super) percent: u8,
    component: Component,
    active: Stored,
    gate: Gate,
    last_change: Option<Change>,
    has_unstored_evidence: bool,
    counters: Counters,
    fallback_logged_at: [Option<Duration>; Fallback::ALL.len()],
}

/// Decisions since control started.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Counters {
    pub(crate) by_heuristic: u64,
    pub(crate) by_model: u64,
    /// In the order of [`Fallback::ALL`].
    pub(crate) fallbacks: [u64; Fallback::ALL.len()],
}

/// A snapshot of one component.
#[derive(Debug, Clone)]
pub(crate) struct Status {
    pub(crate) mode: Mode,
    pub(crate) source: Source,
    /// Why `source` decides.
    pub(crate) reason: String,
    /// The active model's ID, if it is valid.
    pub(crate) model_id: Option<String>,
    /// Whether the mode needs a model and the active one is invalid.
    pub(crate) is_degraded: bool,
    pub(crate) scored: u64,
    pub(crate) gain: Option<f64>,
    pub(crate) counters: Counters,
}

impl Slot {
    pub(super) fn new(
        component: Component,
        mode: Mode,
        active: Stored,
        stored: Option<StoredEvidence>,
    ) -> Self {
        log_if_invalid(component, &active);
        let stored = stored.filter(|stored| active.id().is_some_and(|id| id == stored.model));
        let gate = stored.map_or_else(|| Gate::new(mode), |stored| Gate::restore(mode, stored.evidence));
        Self {
            percent: 100,
            component,
            gate: gate.with_prior(prior(&active)),
            active,
            last_change: None,
            has_unstored_evidence: false,
            counters: Counters::default(),
            fallback_logged_at: Default::default(),
        }
    }

    pub(super) fn active(&self) -> &Stored {
        &self.active
    }

    /// Replaces the model. If the new model differs, the gate is reset, because its scores were for the old one.
    pub(super) fn set_active(&mut self, active: Stored) {
        let id = active.id();
        if id != self.active.id() {
            self.gate = Gate::new(self.gate.mode()).with_prior(prior(&active));
            self.last_change = None;
            if let Some(model) = id {
                tracing::info!(component = "ml", part = self.component.name(), model, "model changed");
            }
        }
        if active.model.as_ref().err() != self.active.model.as_ref().err() {
            log_if_invalid(self.component, &active);
        }
        self.active = active;
    }

    pub(super) fn mode(&self) -> Mode {
        self.gate.mode()
    }

    pub(super) fn set_mode(&mut self, mode: Mode) {
        if mode != self.gate.mode() {
            self.gate.set_mode(mode);
            self.last_change = None;
            tracing::info!(
                component = "ml",
                part = self.component.name(),
                mode = mode.name(),
                "mode changed"
            );
        }
    }

    pub(super) fn source(&self) -> Source {
        let can_act = self.active.model.as_ref().is_ok_and(|model| !model.is_obsolete());
        if can_act && self.percent > 0 { self.gate.source() } else { Source::Heuristic }
    }

    /// The model, if it is valid and the mode lets it run.
    pub(super) fn runnable(&self) -> Option<AnyModel> {
        self.active.model.as_ref().ok().filter(|_| self.mode() != Mode::Heuristic).cloned()
    }

    fn is_degraded(&self) -> bool {
        self.active.model.is_err() && self.mode() != Mode::Heuristic
    }

    pub(super) fn record(&mut self, now: Duration, model_id: &str, losses: Losses) {
        if self.active.id().is_some_and(|id| id == model_id) {
            let change = self.gate.record(now, losses);
            self.has_unstored_evidence = true;
            self.handle_change(change);
        }
    }

    pub(super) fn record_drift(&mut self, now: Duration) {
        let change = self.gate.record_drift(now);
        self.handle_change(change);
    }

    /// The gate's evidence, if it has changed since the last call.
    pub(super) fn poll_evidence(&mut self, now: Duration) -> Option<StoredEvidence> {
        let model = self.active.id().filter(|_| std::mem::take(&mut self.has_unstored_evidence))?;
        Some(StoredEvidence { model, evidence: self.gate.evidence(now) })
    }

    fn handle_change(&mut self, change: Option<Change>) {
        if change.is_some() {
            (self.last_change, self.has_unstored_evidence) = (change, true);
            let (part, source, reason) = (self.component.name(), self.source().name(), self.reason());
            tracing::info!(component = "ml", part, source, model = self.active.id(), reason, "gate changed");
        }
    }

    pub(super) fn count_decisions(&mut self, source: Source, count: u64) {
        let total = match source {
            Source::Heuristic => &mut self.counters.by_heuristic,
            Source::Model => &mut self.counters.by_model,
        };
        // Some counts come from the dataplane, which is untrusted.
        *total = total.saturating_add(count);
        if source == Source::Heuristic && self.is_degraded() {
            self.add_fallbacks(Fallback::Missing, count);
        }
    }

    pub(super) fn count_fallbacks(&mut self, now: Duration, reason: Fallback, count: u64) {
        self.add_fallbacks(reason, count);
        let logged_at = &mut self.fallback_logged_at[reason as usize];
        if count > 0 && logged_at.is_none_or(|at| now >= at + FALLBACK_LOG_INTERVAL) {
            *logged_at = Some(now);
            let (part, reason) = (self.component.name(), reason.name());
            tracing::info!(
                component = "ml",
                part,
                reason,
                "the model could not decide, so the heuristic did"
            );
        }
    }

    fn add_fallbacks(&mut self, reason: Fallback, count: u64) {
        let total = &mut self.counters.fallbacks[reason as usize];
        *total = total.saturating_add(count);
    }

    pub(super) fn status(&self) -> Status {
        Status {
            mode: self.mode(),
            source: self.source(),
            reason: self.reason(),
            model_id: self.active.id(),
            is_degraded: self.is_degraded(),
            scored: self.gate.scored(),
            gain: self.gate.gain(),
            counters: self.counters,
        }
    }

    fn reason(&self) -> String {
        if let (Err(error), true) = (&self.active.model, self.is_degraded()) {
            // Health responses truncate this text, so the fix comes before the cause.
            return format!(
                "the model is unusable (`dwcp ml rollback --component={}`): {error}",
                self.component
            );
        }
        let scored = self.gate.scored();
        let reason = match (self.mode(), self.last_change) {
            (Mode::Heuristic, _) => "the configuration turns the model off",
            _ if self.active.model.as_ref().is_ok_and(AnyModel::is_obsolete) => {
                "the model is from an earlier release and has no effect (`dwcp ml rollback --component=allocator`)"
            }
            (Mode::Shadow, _) => "in shadow mode, the model never decides",
            _ if self.percent == 0 => "rollout.v3_percentage is 0",
            (Mode::Learned, _) => "the configuration selects the model",
            (Mode::Auto, _) if self.gate.source() == Source::Model => match self.gate.prior() {
                Prior::Trusted => "the built-in model is not measurably worse on this node",
                Prior::Unproven => "the model is measurably better on this node",
            },
            (Mode::Auto, Some(Change::DemotedForLoss)) => "the model was demoted because it did worse",
            (Mode::Auto, Some(Change::DemotedForDrift)) => "the model was demoted because its inputs drifted",
            (Mode::Auto, _) if self.gate.is_demoted() => "the model was demoted, and has not recovered yet",
            (Mode::Auto, _) if scored < SCORED_MIN as u64 => {
                return format!("the model has been scored on {scored} of the {SCORED_MIN} decisions needed");
            }
            (Mode::Auto, _) => "the model is not measurably better on this node",
        };
        reason.to_owned()
    }
}

fn prior(active: &Stored) -> Prior {
    active.model.as_ref().map_or(Prior::Unproven, |model| catalog::prior(model.file()))
}

fn log_if_invalid(component: Component, active: &Stored) {
    if let Err(error) = &active.model {
        let (part, path) = (component.name(), active.path.as_ref().map(|path| path.display().to_string()));
        tracing::warn!(
            component = "ml",
            part,
            path,
            error,
            "the model is unusable, so the heuristic decides"
        );
    }
}
