//! Starts control's background work. Each task receives only the handle of its feature.
use std::sync::Arc;

use dwcp_sys::service::Notifier;

use crate::app::App;
use crate::{
    admin, cluster, fleet, health, hooks, metrics, models, pairing, rollout, scheduler, schedules, selector,
    traces, transfers, validation, watches,
};

/// Spawns the tasks that run on the async runtime until the process exits. The IPC thread is started separately.
pub(crate) async fn start(app: &App, notifier: &Arc<Notifier>) {
    app.node.publish_peer_names();
    pairing::listener::start(&app.pairing);
    let fleet = Arc::clone(&app.fleet);
    let is_busy = move || {
        let has_order = fleet.core.summary().ledgers.values().any(|ledger| !ledger.state().is_final());
        has_order || fleet.gossip.publishes(rollout::tasks::TOPIC)
    };
    cluster::tasks::start(&app.cluster, is_busy).await;
    tokio::spawn(validation::tasks::run(Arc::clone(&app.validation)));
    tokio::spawn(scheduler::tasks::run(Arc::clone(&app.scheduler)));
    tokio::spawn(transfers::tasks::run(Arc::clone(&app.transfers)));
    tokio::spawn(selector::tasks::run(Arc::clone(&app.selector)));
    tokio::spawn(rollout::tasks::run(Arc::clone(&app.rollout)));
    tokio::spawn(traces::export::run(Arc::clone(&app.node), Arc::clone(&app.traces)));
    tokio::spawn(metrics::poll_nics(Arc::clone(&app.metrics)));
    fleet::start(&app.fleet);
    tokio::spawn(watches::tasks::run(Arc::clone(&app.watches)));
    tokio::spawn(schedules::tasks::run(Arc::clone(&app.schedules)));
    tokio::spawn(admin::contacts::run(Arc::clone(&app.cluster), Arc::clone(&app.watches)));
    tokio::spawn(hooks::tasks::run(Arc::clone(&app.node), Arc::clone(&app.arrivals)));
    tokio::spawn(models::tasks::run(Arc::clone(&app.models)));
    tokio::spawn(scheduler::tasks::summaries::run(Arc::clone(&app.scheduler)));
    tokio::spawn(scheduler::tasks::forecasts::run(Arc::clone(&app.scheduler)));
    tokio::spawn(health::monitor::run(Arc::clone(&app.health), Arc::clone(notifier)));
}
