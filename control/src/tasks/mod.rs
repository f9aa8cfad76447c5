//! Control's background work. Each task takes the `App` and drives state that other modules define. No task calls the
//! HTTP layer.
mod allocator;
mod cluster;
mod fleet;
mod gossip;
mod hooks;
pub(crate) mod ipc;
mod models;
pub(crate) mod monitor;
pub(crate) mod prediction;
mod rollout;
mod selector_log;
mod source_samples;
mod swarm;
mod ticks;
mod trace_export;
mod traffic;
pub(crate) mod training;
mod watches;
mod yielding;

use std::sync::Arc;

use dwcp_sys::service::Notifier;

use crate::app::App;

/// Spawns the tasks that run on the async runtime until the process exits. The IPC thread is started separately.
pub(crate) async fn start(app: &Arc<App>, notifier: &Arc<Notifier>) {
    cluster::rejoin::start(app).await;
    tokio::spawn(cluster::protocol_switch::run(Arc::clone(app)));
    tokio::spawn(cluster::config_sync::run(Arc::clone(app)));
    tokio::spawn(cluster::address::run(Arc::clone(app)));
    tokio::spawn(cluster::announce::run(Arc::clone(app)));
    tokio::spawn(cluster::mesh::run(Arc::clone(app)));
    tokio::spawn(cluster::audit::run(Arc::clone(app)));
    tokio::spawn(cluster::expect::run(Arc::clone(app)));
    tokio::spawn(cluster::auto_approve::run(Arc::clone(app)));
    tokio::spawn(cluster::validation::run(Arc::clone(app)));
    tokio::spawn(allocator::run(Arc::clone(app)));
    tokio::spawn(source_samples::run(Arc::clone(app)));
    tokio::spawn(selector_log::run(Arc::clone(app)));
    tokio::spawn(rollout::run(Arc::clone(app)));
    tokio::spawn(trace_export::run(Arc::clone(app)));
    tokio::spawn(traffic::run(Arc::clone(app)));
    tokio::spawn(swarm::run(Arc::clone(app)));
    tokio::spawn(watches::run(Arc::clone(app)));
    tokio::spawn(hooks::run(Arc::clone(app)));
    tokio::spawn(gossip::run(Arc::clone(app)));
    tokio::spawn(fleet::orders::run(Arc::clone(app)));
    tokio::spawn(fleet::deadlines::run(Arc::clone(app)));
    tokio::spawn(fleet::placement::run(Arc::clone(app)));
    tokio::spawn(models::run(Arc::clone(app)));
    tokio::spawn(prediction::run(Arc::clone(app)));
    tokio::spawn(monitor::run(Arc::clone(app), Arc::clone(notifier)));
}
