//! Control's side of the compression selector: the workers' trials and measurements, and the state of the REST service.
//! The workers make the decisions for transfers; `ipc::selector` connects them to the model and its gate.
pub(crate) mod routes;
pub(crate) mod service;
pub(crate) mod tasks;
pub(crate) mod training_log;

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use dwcp_compression::selector::CodecSelector;
use dwcp_inference::gate::SCORED_MIN;
use dwcp_inference::selector::log::{TOLERANCE, TrialRecord};
use tokio::sync::Notify;

use crate::models::Models;
use crate::node::Node;
use crate::util::{Histogram, lock};

/// What the selector's routes and tasks may use.
pub(crate) struct SelectorHandle {
    pub(crate) node: Arc<Node>,
    pub(crate) models: Arc<Models>,
    pub(crate) selector: Selector,
}

/// The selector's state. Its atomics are independent statistics, so their ordering is relaxed.
pub(crate) struct Selector {
    trials: Mutex<Trials>,
    has_unwritten: Notify,
    trial_count: AtomicU64,
    /// The latest report of any worker; 0 before the first.
    slowdown_thousandths: AtomicU32,
    /// The same selector that the workers use. This instance answers REST requests.
    service: Mutex<CodecSelector>,
    /// The duration of successful REST requests.
    pub(crate) latency: Histogram,
}

#[derive(Default)]
struct Trials {
    model_id: String,
    /// For each recent trial of that model, whether its choice was within the tolerance.
    hits: VecDeque<bool>,
    unwritten: Vec<TrialRecord>,
}

impl Selector {
    pub(crate) fn new() -> Self {
        Self {
            trials: Mutex::default(),
            has_unwritten: Notify::new(),
            trial_count: AtomicU64::new(0),
            slowdown_thousandths: AtomicU32::new(0),
            service: Mutex::default(),
            latency: Histogram::new(&[100, 250, 500, 1000, 2000, 5000, 10_000, 25_000, 100_000]),
        }
    }

    /// Scores a trial and queues it for the training log. It is not logged if the disk is too far behind.
    pub(crate) fn handle_trial(&self, model_id: &str, trial: TrialRecord) {
        self.trial_count.fetch_add(1, Ordering::Relaxed);
        let mut trials = lock(&self.trials);
        if trials.model_id != model_id {
            model_id.clone_into(&mut trials.model_id);
            trials.hits.clear();
        }
        if trials.hits.len() == ACCURACY_WINDOW {
            trials.hits.pop_front();
        }
        let losses = trial.losses();
        trials.hits.push_back(losses.model <= TOLERANCE * losses.heuristic);
        if trials.unwritten.len() < UNWRITTEN_MAX {
            trials.unwritten.push(trial);
            self.has_unwritten.notify_one();
        }
    }

    /// Waits for trials that are not in the log yet, and takes them.
    pub(crate) async fn take_unwritten(&self) -> Vec<TrialRecord> {
        self.has_unwritten.notified().await;
        std::mem::take(&mut lock(&self.trials).unwritten)
    }

    /// The number of trials since control started.
    pub(crate) fn trial_count(&self) -> u64 {
        self.trial_count.load(Ordering::Relaxed)
    }

    /// The fraction of a model's recent trials in which its choice cost at most 5 % more than the heuristic's.
    pub(crate) fn accuracy(&self, model_id: &str) -> Option<f64> {
        let trials = lock(&self.trials);
        let hits = trials.hits.iter().filter(|is_hit| **is_hit).count();
        (trials.model_id == model_id && trials.hits.len() >= SCORED_MIN)
            .then(|| hits as f64 / trials.hits.len() as f64)
    }

    pub(crate) fn set_slowdown(&self, thousandths: u32) {
        self.slowdown_thousandths.store(thousandths, Ordering::Relaxed);
    }

    /// This host's encoding time divided by the reference host's, if a worker has reported it.
    pub(crate) fn slowdown(&self) -> Option<f32> {
        let thousandths = self.slowdown_thousandths.load(Ordering::Relaxed);
        (thousandths > 0).then(|| thousandths as f32 / 1000.0)
    }
}

const ACCURACY_WINDOW: usize = 1000;
const UNWRITTEN_MAX: usize = 4096;

#[cfg(test)]
mod tests {
    use dwcp_inference::selector::log::Measurement;

    use super::*;

    /// A trial in which the heuristic sends 1000 bytes.
    pub(super) fn trial(model_bytes: u32) -> TrialRecord {
        let result = |coded_length| Measurement { candidate: Some(3), coded_length, encode_ns: 1 };
        TrialRecord {
            features: [0.5; 12],
            plain_length: 4000,
            link_bytes_per_s: 1000,
            cores_thousandths: 1000,
            slowdown: 1.0,
            heuristic: result(1000),
            model: result(model_bytes),
        }
    }

    #[test]
    fn accuracy_needs_100_trials_of_the_same_model() {
        let selector = Selector::new();
        for index in 0..100 {
            assert_eq!(selector.accuracy("a"), None);
            selector.handle_trial("a", trial(if index < 75 { 1040 } else { 1060 }));
        }
        assert_eq!([selector.accuracy("a"), selector.accuracy("b")], [Some(0.75), None]);
        (0..2 * UNWRITTEN_MAX).for_each(|_| selector.handle_trial("b", trial(900)));
        assert_eq!([selector.accuracy("a"), selector.accuracy("b")], [None, Some(1.0)]);
        assert_eq!(lock(&selector.trials).unwritten.len(), UNWRITTEN_MAX);
    }
}
