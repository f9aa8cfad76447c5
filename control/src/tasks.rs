//! Starts control's background work. Each feature has its tasks in its module `tasks`. A task takes the `App` and
//! drives state that other modules define. No task calls the HTTP layer.
use std::sync::Arc;

use dwcp_sys::service::Notifier;

use crate::app::App;
use crate::{
    cluster, fleet, hooks, models, monitoring, prediction, rollout, scheduler, selector, transfers, watches,
};

/// Spawns the tasks that run on the async runtime until the process exits. The IPC thread is started separately.
pub(crate) async fn start(app: &Arc<App>, notifier: &Arc<Notifier>) {
    cluster::tasks::start(app).await;
    tokio::spawn(scheduler::tasks::run(Arc::clone(app)));
    tokio::spawn(transfers::tasks::run(Arc::clone(app)));
    tokio::spawn(selector::tasks::run(Arc::clone(app)));
    tokio::spawn(rollout::tasks::run(Arc::clone(app)));
    tokio::spawn(monitoring::tasks::trace_export::run(Arc::clone(app)));
    tokio::spawn(monitoring::tasks::traffic::run(Arc::clone(app)));
    fleet::tasks::start(app);
    tokio::spawn(watches::tasks::run(Arc::clone(app)));
    tokio::spawn(hooks::tasks::run(Arc::clone(app)));
    tokio::spawn(models::tasks::run(Arc::clone(app)));
    tokio::spawn(prediction::tasks::run(Arc::clone(app)));
    tokio::spawn(monitoring::tasks::monitor::run(Arc::clone(app), Arc::clone(notifier)));
}
