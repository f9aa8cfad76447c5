//! The periodic task. Once a second it reads the dataplane's statistics, ticks the jobs, checks health and feeds the
//! watchdog. Between ticks it runs recovery attempts that are due.
use std::sync::Arc;
use std::time::Duration;

use dwcp_sys::service::Notifier;

use crate::affinity::Cores;
use crate::app::App;
use crate::history::Retention;
use crate::stats::Figures;

/// Runs until the process ends.
pub(crate) async fn run(app: Arc<App>, notifier: Arc<Notifier>) {
    let mut tick = tokio::time::interval(TICK);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut glance = tokio::time::interval(HEARTBEAT_POLL_INTERVAL);
    glance.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut links = tokio::time::interval(LINKS_INTERVAL);
    let mut aging = Retention::default();
    let mut cores = Cores::new();
    loop {
        tokio::select! {
            _ = tick.tick() => {
                turn(&app);
                store_history(&app);
                let workers = app.lock().figures.cores();
                cores.handle_workers(workers);
                if let Some(horizon) = aging.poll(app.now(), &app.settings().config.state) {
                    app.store.prune(horizon);
                }
            }
            _ = glance.tick() => {
                crate::health::check_heartbeats(&app);
                continue;
            }
            _ = links.tick() => {
                let found = crate::nic_speed::read(std::path::Path::new(crate::nic_speed::ROOT));
                app.lock().links = found;
            }
            () = due(&app) => {}
            // A component has just failed: recompute the recovery timeout.
            () = app.monitor_wake.notified() => continue,
        }
        app.recover();
        if app.link_idle() < LINK_IDLE_MAX {
            notifier.send("WATCHDOG=1");
        }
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
pub(crate) fn turn(app: &Arc<App>) {
    let agreement = app.cluster.agreement();
    let news = app.sync.news();
    app.change(|shared, now| {
        (shared.agreement, shared.news) = (agreement, news);
        shared.jobs.handle_tick(now);
        shared.incoming.handle_tick();
        if let Some(dataplane) = shared.dataplane.clone() {
            shared.figures = Figures::read(&dataplane, &shared.figures);
            let ends = shared.jobs.ends();
            let crate::app::Shared { rates, sampler, figures, .. } = shared;
            rates.observe(now.uptime, figures, ends);
            sampler.observe(figures, ends);
        }
        let pid = shared.dataplane.as_ref().map(|dataplane| dataplane.attached.pid);
        shared.rates.observe_cpu(now.uptime, crate::metrics::cpu_ns(pid));
    });
    crate::health::check(app, crate::health::Round::Scheduled);
}

/// Writes pending history to the store. Failed writes are retried later.
pub(crate) fn store_history(app: &Arc<App>) {
    let now = app.now();
    let mut shared = app.lock();
    let (sample, given) = (shared.sampler.poll(now), shared.given.take());
    drop(shared);
    if let Some(sample) = sample {
        let owner = Arc::clone(app);
        app.store.record_performance(sample, move |result| {
            owner.lock().sampler.handle_written(result.as_ref().err());
        });
    }
    if let Some(given) = given {
        let owner = Arc::clone(app);
        app.store.record_allocations(now.unix_ms, given, move |result| {
            if let Err(given) = result {
                // Do not overwrite a newer allocation.
                owner.lock().given.get_or_insert(given);
            }
        });
    }
}

/// Interface speeds rarely change.
const LINKS_INTERVAL: Duration = Duration::from_secs(60);
const TICK: Duration = Duration::from_secs(1);
/// Interval between checks of the workers' heartbeats.
pub(crate) const HEARTBEAT_POLL_INTERVAL: Duration = Duration::from_millis(300);
/// The IPC thread loops at least once a second, except while it waits for the dataplane to respond.
const LINK_IDLE_MAX: Duration = Duration::from_secs(15);
