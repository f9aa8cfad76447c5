//! The prediction task. Once a second it passes the node's traffic to the predictor, and the results to the job table and
//! the gate. It also stores the predictor's state.
use std::sync::Arc;
use std::time::Duration;

use dwcp_inference::gate::Source;
use dwcp_inference::model::Component;
use dwcp_member::fleet::deadlines::{order_rates, order_sends};
use dwcp_outcome::CauseKind;
use tokio::time::{Instant, MissedTickBehavior};

use crate::prediction::{ActiveModel, IncomingFlow, Observation, TickResult};
use crate::scheduler::SchedulerHandle;
use crate::work::Work;

/// Runs until the process ends.
pub(crate) async fn run(handle: Arc<SchedulerHandle>) {
    // Storing has its own loop, so that a stalled disk cannot delay the ETAs.
    tokio::join!(repeat(&handle, TICK, tick), repeat(&handle, SAVE_INTERVAL, save));
}

async fn repeat(handle: &Arc<SchedulerHandle>, period: Duration, work: fn(&SchedulerHandle)) {
    let mut interval = tokio::time::interval_at(Instant::now() + period, period);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        interval.tick().await;
        let handle = Arc::clone(handle);
        // The runtime is shutting down, or the work has panicked and the panic hook has logged it.
        if tokio::task::spawn_blocking(move || work(&handle)).await.is_err_and(|error| error.is_cancelled()) {
            return;
        }
    }
}

fn tick(handle: &SchedulerHandle) {
    let (mesh, choice) = (handle.node.mesh(), handle.models.predictor());
    let statuses = handle.fleet.swarms.statuses();
    let order_rates = order_rates(&handle.node.mesh(), &statuses);
    let order_sends = order_sends(&statuses);
    let backlogs = handle.scheduler.backlogs();
    let mut state = handle.node.lock();
    let now = handle.node.now();
    let observation = Observation {
        now,
        clock: &|| handle.node.now().uptime,
        config: &mesh.config,
        jobs: state.jobs.running(),
        completions: state.jobs.take_completions(),
        incoming: state.incoming.running().map(IncomingFlow::new).collect(),
        paths: state.peers.paths(),
        usage: state.peers.path_usage(&mesh.config),
        order_rates,
        order_sends,
        backlogs,
    };
    drop(state);
    let choice = choice.for_jobs(observation.jobs.iter().map(|job| job.id));
    let id = choice.loaded.as_ref().map(|loaded| loaded.file.id()).unwrap_or_default();
    let model = choice.loaded.as_ref().map(|loaded| ActiveModel {
        model: &loaded.model,
        id: &id,
        source: choice.source,
    });
    let result = handle.predictions.handle_tick(observation, model);
    handle.node.lock().jobs.set_etas(&result.etas, now);
    inform_gate(handle, &id, result);
}

fn inform_gate(handle: &SchedulerHandle, model_id: &str, result: TickResult) {
    for decision in result.decisions {
        handle.models.count_decisions(Component::Predictor, decision.unwrap_or(Source::Heuristic), 1);
        if let Err(reason) = decision {
            handle.models.count_fallbacks(Component::Predictor, reason, 1);
        }
    }
    for losses in result.losses {
        handle.models.record(Component::Predictor, model_id, losses);
    }
    if result.has_drifted {
        handle.models.record_drift(Component::Predictor);
    }
}

/// Stores the predictor's state. A failure is only reported, because transfers do not depend on it.
pub(crate) fn save(handle: &SchedulerHandle) {
    if let Err(error) = handle.predictions.save() {
        let directory = handle.node.files.state_dir.display();
        let message = format!("cannot store the bandwidth measurements in {directory}: {error}");
        tracing::warn!(component = "prediction", "{message}");
        handle.node.note_error("pba", "store", &message);
        handle.node.work.fail(Work::State.trouble(CauseKind::Io, message));
    }
}

const TICK: Duration = Duration::from_secs(1);
/// A crash loses the measurements of at most this period. A clean shutdown loses none.
const SAVE_INTERVAL: Duration = Duration::from_secs(300);
