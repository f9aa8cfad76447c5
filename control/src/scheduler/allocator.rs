//! Chooses how much an outranked path yields, with the MADDPG actor or the heuristic, and gives the gate its evidence.
//! The shield in `dwcp_scheduler::site` bounds either choice.
use std::time::Duration;

use dwcp_inference::allocator::{Model, Observation, YieldRule};
use dwcp_inference::gate::{Fallback, Mode, Source};
use dwcp_inference::model::Component;
use dwcp_scheduler::site::Trials;

use super::SchedulerHandle;
use crate::models::Choice;
use crate::util::Clock;

/// What a round needs in order to choose factors.
pub(crate) trait Chooser {
    /// The factor for a path on which the local transfers `jobs` yield, and who has chosen it.
    fn factor(&mut self, jobs: &[u64], observation: &Observation) -> (f64, Source);

    /// Takes the loss that the node has measured during the last `elapsed_s`.
    fn record(&mut self, elapsed_s: f64, loss: f64);
}

/// The state that lasts from round to round.
#[derive(Default)]
pub(super) struct Allocator {
    trials: Trials,
    /// The model to which the trials belong.
    model_id: String,
    /// Who made the last decision, unless the model was barred from it.
    decided_by: Option<Source>,
}

/// The allocator during one round.
pub(super) struct Turn<'a> {
    pub(super) allocator: &'a mut Allocator,
    pub(super) handle: &'a SchedulerHandle,
    pub(super) clock: Clock<'a>,
}

impl Chooser for Turn<'_> {
    fn factor(&mut self, jobs: &[u64], observation: &Observation) -> (f64, Source) {
        let choice = self.handle.models.allocator();
        let usable = choice.loaded.clone().filter(|loaded| !loaded.model.is_obsolete());
        let is_in_auto = choice.mode == Mode::Auto;
        let wanted = if is_in_auto { self.allocator.trials.source(choice.source) } else { choice.source };
        let may_act = Choice { source: Source::Model, ..choice }.for_jobs(jobs.iter().copied()).source;
        // The model also runs if it does not decide, so that its time and its fallbacks are known before it does.
        let learned = usable.as_ref().and_then(|loaded| self.infer(&loaded.model, observation));
        let decision = match learned.filter(|_| wanted == Source::Model && may_act == Source::Model) {
            Some(factor) => (factor, Source::Model),
            None => (YieldRule::HEURISTIC.factor(observation), Source::Heuristic),
        };
        self.handle.models.count_decisions(Component::Allocator, decision.1, 1);
        let model_id = usable.map(|loaded| loaded.file.id()).unwrap_or_default();
        if model_id != self.allocator.model_id {
            *self.allocator = Allocator { model_id, ..Allocator::default() };
        }
        // A fallback counts for the model, because it is a part of how the model performs.
        let is_comparable = is_in_auto && may_act == Source::Model && !self.allocator.model_id.is_empty();
        self.allocator.decided_by = is_comparable.then_some(wanted);
        decision
    }

    fn record(&mut self, elapsed_s: f64, loss: f64) {
        let Allocator { trials, model_id, decided_by } = &mut *self.allocator;
        if let Some(losses) = decided_by.and_then(|source| trials.record(source, elapsed_s, loss)) {
            self.handle.models.record(Component::Allocator, model_id, losses);
        }
    }
}

impl Turn<'_> {
    fn infer(&self, model: &Model, observation: &Observation) -> Option<f64> {
        let start = (self.clock)();
        let factor = model.factor(observation);
        let took = (self.clock)().saturating_sub(start);
        self.handle.scheduler.inference_times.observe(took);
        let factor = if took > INFERENCE_TIME_MAX { Err(Fallback::Overrun) } else { factor };
        factor.inspect_err(|reason| self.handle.models.count_fallbacks(Component::Allocator, *reason, 1)).ok()
    }
}

pub(super) const INFERENCE_TIME_MAX: Duration = Duration::from_millis(50);
