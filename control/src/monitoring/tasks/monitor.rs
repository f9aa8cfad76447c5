//! The periodic task. Once a second it reads the dataplane's statistics, ticks the jobs, checks health and feeds the
//! watchdog. Between ticks it runs recovery attempts that are due.
use std::sync::Arc;
use std::time::Duration;

use dwcp_sys::service::Notifier;

use crate::app::App;
use crate::health::{HEARTBEAT_POLL_INTERVAL, Round};
use crate::monitoring::history::Retention;
use crate::util::affinity::Cores;

/// Runs until the process ends.
pub(crate) async fn run(app: Arc<App>, notifier: Arc<Notifier>) {
    let mut tick = tokio::time::interval(TICK);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut heartbeats = tokio::time::interval(HEARTBEAT_POLL_INTERVAL);
    heartbeats.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut nics = tokio::time::interval(NIC_POLL_INTERVAL);
    let mut watchdog = tokio::time::interval(notifier.feed_interval(TICK));
    watchdog.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut retention = Retention::default();
    let mut cores = Cores::new();
    loop {
        tokio::select! {
            _ = tick.tick() => {
                run_tick(&app);
                store_history(&app);
                let workers = app.lock().dataplane.stats().cores();
                cores.handle_workers(workers);
                if let Some(horizon) = retention.poll(app.now(), &app.settings().config.state) {
                    app.store.prune(horizon);
                }
            }
            _ = heartbeats.tick() => {
                app.check_heartbeats();
                continue;
            }
            _ = watchdog.tick() => {
                if app.ipc.heartbeat_age() < IPC_IDLE_MAX {
                    notifier.send("WATCHDOG=1");
                }
                continue;
            }
            _ = nics.tick() => app.nic_speeds.refresh(),
            () = due(&app) => {}
            // A component has just failed: recompute the recovery timeout.
            () = app.monitor_wake.notified() => continue,
        }
        app.recover();
    }
}

/// Sleeps until the next recovery attempt is due.
async fn due(app: &App) {
    let until = app.lock().recoveries.poll_timeout();
    match until {
        Some(until) => tokio::time::sleep(until.saturating_sub(app.now().uptime)).await,
        None => std::future::pending().await,
    }
}

/// Runs one tick.
pub(crate) fn run_tick(app: &Arc<App>) {
    let (cluster, gossip) = (app.cluster.health(), app.gossip.health());
    app.change(|state, now| {
        state.faults.set_cluster_health(cluster, gossip);
        state.handle_tick(now);
    });
    app.check_health(Round::Scheduled);
}

/// Writes pending history to the store. Failed writes are retried later.
pub(crate) fn store_history(app: &Arc<App>) {
    let now = app.now();
    let mut state = app.lock();
    let (sample, allocations) = (state.history.sampler.poll(now), state.history.take_allocations());
    drop(state);
    if let Some(sample) = sample {
        let owner = Arc::clone(app);
        app.store.record_performance(sample, move |result| {
            owner.lock().history.sampler.handle_written(result.as_ref().err());
        });
    }
    if let Some(allocations) = allocations {
        let owner = Arc::clone(app);
        app.store.record_allocations(now.unix_ms, allocations, move |result| {
            if let Err(allocations) = result {
                owner.lock().history.retry_allocations(allocations);
            }
        });
    }
}

/// Interface speeds rarely change.
const NIC_POLL_INTERVAL: Duration = Duration::from_secs(60);
const TICK: Duration = Duration::from_secs(1);
/// The IPC thread loops at least once a second, except while it waits for the dataplane to respond.
const IPC_IDLE_MAX: Duration = Duration::from_secs(15);
