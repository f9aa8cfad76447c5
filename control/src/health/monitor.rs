//! The periodic task. Once a second it reads the dataplane's statistics, ticks the jobs, checks health and feeds the
//! watchdog. Between ticks it runs recovery attempts that are due.
use std::sync::Arc;
use std::time::Duration;

use dwcp_abi::shm::WorkerCounter;
use dwcp_sys::service::Notifier;

use crate::health::{HEARTBEAT_POLL_INTERVAL, HealthHandle, Round};
use crate::monitoring::history::Retention;
use crate::util::affinity::Cores;

/// Runs until the process ends.
pub(crate) async fn run(handle: Arc<HealthHandle>, notifier: Arc<Notifier>) {
    let mut tick = tokio::time::interval(TICK);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut heartbeats = tokio::time::interval(HEARTBEAT_POLL_INTERVAL);
    heartbeats.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut watchdog = tokio::time::interval(notifier.feed_interval(TICK));
    watchdog.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut retention = Retention::default();
    let mut cores = Cores::new();
    loop {
        tokio::select! {
            _ = tick.tick() => {
                handle.node.change(|state, now| state.handle_tick(now));
                handle.check(Round::Scheduled);
                handle.node.store_history();
                update_affinity(&handle, &mut cores);
                if let Some(horizon) = retention.poll(handle.node.now(), &handle.node.settings().config.state) {
                    handle.node.store.prune(horizon, handle.node.work.clone());
                    handle.node.prune_attachments();
                }
            }
            _ = heartbeats.tick() => {
                handle.check_heartbeats();
                continue;
            }
            _ = watchdog.tick() => {
                if handle.node.ipc.heartbeat_age() < IPC_IDLE_MAX {
                    notifier.send("WATCHDOG=1");
                }
                continue;
            }
            () = due(&handle) => {}
            // A component may have failed, which also changes the recovery timeout.
            () = handle.node.condition.wake.notified() => {
                handle.check_if_changed();
                continue;
            }
        }
        handle.recover();
    }
}

fn update_affinity(handle: &HealthHandle, cores: &mut Cores) {
    let state = handle.node.lock();
    let workers = state.dataplane.stats().cores();
    let cpu_time = Duration::from_nanos(state.dataplane.stats().sum(WorkerCounter::BusyNs));
    drop(state);
    cores.handle_workers(handle.node.now().uptime, workers, cpu_time);
}

/// Sleeps until the next recovery attempt is due.
async fn due(handle: &HealthHandle) {
    let until = handle.node.lock().recoveries.poll_timeout();
    match until {
        Some(until) => tokio::time::sleep(until.saturating_sub(handle.node.now().uptime)).await,
        None => std::future::pending().await,
    }
}

const TICK: Duration = Duration::from_secs(1);
/// The IPC thread loops at least once a second, except while it waits for the dataplane to respond.
const IPC_IDLE_MAX: Duration = Duration::from_secs(15);
