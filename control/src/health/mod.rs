//! Node health. The monitor evaluates and renders it once a second, and HTTP serves the cached result. The rules are in
//! `dwcp_policy`.
mod convert;
mod evaluate;
mod response;

use std::sync::Arc;
use std::time::Duration;

use dwcp_abi::shm::WorkerCounter;
use dwcp_api::{BreakerState, ComponentState, Health, LatencyMs, PartHealth, Performance, Ready};
use dwcp_policy::{Component, Overall};

use crate::app::{App, Shared};
pub(crate) use convert::{FromPolicy, Translate};
use evaluate::Evaluation;
pub(crate) use evaluate::{Round, is_stuck};
use response::padded;

/// The result of the last health check.
#[derive(Debug, Clone)]
pub(crate) struct Rendered {
    /// The fixed-length response body.
    pub(crate) body: axum::body::Bytes,
    pub(crate) health: Health,
    pub(crate) ready: Ready,
    pub(crate) reports: Vec<(Component, ComponentState)>,
    parts: Vec<PartHealth>,
}

impl Rendered {
    /// The state before the first check.
    pub(crate) fn starting() -> Self {
        let reports = Component::ALL.map(|component| (component, ComponentState::Starting, None)).to_vec();
        let verdict = Evaluation {
            overall: Overall::Degraded,
            breaker: BreakerState::Closed,
            reports,
            is_draining: false,
            parts: Vec::new(),
        };
        let ready = Ready { ready: false, reasons: vec!["control is starting".into()] };
        Self::new(verdict.document("", true, Duration::ZERO), ready, verdict)
    }

    fn new(health: Health, ready: Ready, verdict: Evaluation) -> Self {
        let reports = verdict.reports.iter().map(|(component, state, _)| (*component, *state)).collect();
        Self { body: padded(&health).into(), health, ready, reports, parts: verdict.parts }
    }
}

/// Runs a health check and caches the result.
pub(crate) fn check(app: &Arc<App>, round: Round) {
    let settings = app.settings();
    let (verdict, has_failed) = app.change(|shared, now| {
        let before = shared.recoveries.poll_timeout();
        let verdict = evaluate::evaluate(shared, &settings.config, round, now);
        (verdict, shared.recoveries.poll_timeout() != before)
    });
    let ready = evaluate::readiness(settings.config.enabled, &verdict);
    let health = verdict.document(&settings.config.version, settings.config.enabled, app.now().uptime);
    let rendered = Arc::new(Rendered::new(health, ready, verdict));
    let mut slot = app.health.write().unwrap_or_else(std::sync::PoisonError::into_inner);
    if slot.health.status != rendered.health.status {
        let (status, error) = (rendered.health.status.name(), rendered.health.error.as_deref());
        tracing::info!(component = "health", status, error, "health changed");
    }
    *slot = rendered;
    drop(slot);
    if has_failed {
        app.monitor_wake.notify_one();
    }
}

/// Runs an extra check between ticks if a worker became unresponsive or recovered.
pub(crate) fn check_heartbeats(app: &Arc<App>) {
    let known = Arc::clone(&app.health.read().unwrap_or_else(std::sync::PoisonError::into_inner));
    let has_news = evaluate::worker_health_changed(&app.lock(), &known.parts);
    if has_news {
        check(app, Round::Changed);
    }
}

/// The variable-length response for `?verbose=true`.
pub(crate) fn verbose(app: &App) -> Health {
    let rendered = Arc::clone(&app.health.read().unwrap_or_else(std::sync::PoisonError::into_inner));
    let mut health = rendered.health.clone();
    health.parts = Some(rendered.parts.clone());
    let settings = app.settings();
    health.configuration = Some(settings.status(app.restart_required(&settings.config)));
    let shared = app.lock();
    health.recent_errors = Some(shared.recent_errors.iter().cloned().collect());
    let ends = shared.jobs.ends();
    let [p50, p95, p99] = app.http.latency_ms(app.now().uptime);
    health.performance = Some(Performance {
        throughput_bytes: shared.rates.goodput().unwrap_or(0.0) as u64,
        latency_ms: LatencyMs { p50, p95, p99 },
        error_rate: if ends.all == 0 { 0.0 } else { ends.failed as f64 / ends.all as f64 },
        compression_ratio: shared.rates.compression_ratio(),
        active_streams: u32::try_from(shared.streams()).unwrap_or(u32::MAX),
        cpu_percent: shared.rates.cpu_percent(),
        memory_bytes: crate::metrics::resident_bytes()
            + shared.figures.node.value(dwcp_abi::shm::NodeCounter::ResidentBytes),
    });
    health
}

impl Shared {
    /// Number of open lanes.
    pub(crate) fn streams(&self) -> u64 {
        if self.dataplane.is_some() { self.figures.sum(WorkerCounter::Lanes) } else { 0 }
    }
}
