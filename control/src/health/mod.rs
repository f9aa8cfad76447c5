//! Node health. The monitor evaluates and renders it once a second and after changes, and HTTP serves the
//! cached result. The rules are in `dwcp_resilience`.
mod detail;
mod evaluate;
pub(crate) mod monitor;
pub(crate) mod operations;
mod response;
pub(crate) mod routes;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use dwcp_api::{BreakerState, ComponentState, Health, PartHealth, Ready};
use dwcp_cluster::Cluster;
use dwcp_config::Config;
use dwcp_resilience::{Component, Overall};

use crate::cluster::gossip::Gossip;
use crate::http::Audience;
use crate::models::Models;
use crate::monitoring::stats::HttpStats;
use crate::node::Node;
use crate::node::condition::Verdict;
use crate::util::lock;
use evaluate::{Evaluation, Features};
pub(crate) use evaluate::{HEARTBEAT_POLL_INTERVAL, Round, evaluate, is_stuck, worker_health_changed};
use response::padded;

/// The features that a health check asks, and its last result.
pub(crate) struct HealthHandle {
    pub(crate) node: Arc<Node>,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) gossip: Arc<Gossip>,
    pub(crate) models: Arc<Models>,
    pub(crate) http: Arc<HttpStats>,
    pub(crate) cache: HealthCache,
}

/// Holds the result of the last health check.
pub(crate) struct HealthCache(Mutex<Arc<HealthSnapshot>>);

impl Default for HealthCache {
    fn default() -> Self {
        Self(Mutex::new(Arc::new(HealthSnapshot::starting())))
    }
}

impl HealthCache {
    pub(crate) fn latest(&self) -> Arc<HealthSnapshot> {
        Arc::clone(&lock(&self.0))
    }

    /// Renders and caches an evaluation, and logs a change of the overall status.
    pub(crate) fn update(&self, evaluation: Evaluation, config: &Config, uptime: Duration) -> Verdict {
        let snapshot = Arc::new(HealthSnapshot::new(&evaluation, |audience| {
            let ready = evaluate::readiness(config.enabled, &evaluation, audience);
            (evaluation.document(&config.version, config.enabled, uptime, audience), ready)
        }));
        let Responses { health, ready, .. } = &snapshot.full;
        let verdict =
            Verdict { status: health.status, breaker: health.circuit_breaker, is_ready: ready.ready };
        let mut latest = lock(&self.0);
        if latest.full.health.status != health.status {
            let (status, error) = (health.status.name(), health.error.as_deref());
            tracing::info!(component = "health", status, error, "health changed");
        }
        *latest = snapshot;
        verdict
    }
}

/// The result of a health check.
#[derive(Debug, Clone)]
pub(crate) struct HealthSnapshot {
    pub(crate) reports: Vec<(Component, ComponentState)>,
    /// For callers with a role.
    pub(crate) full: Responses,
    public: Responses,
}

/// What the probes answer to one audience.
#[derive(Debug, Clone)]
pub(crate) struct Responses {
    /// The fixed-length response body.
    body: axum::body::Bytes,
    pub(crate) health: Health,
    /// `health.error` before it was truncated, for the verbose response.
    reason: Option<String>,
    ready: Ready,
    parts: Vec<PartHealth>,
}

impl HealthSnapshot {
    /// The state before the first check.
    pub(crate) fn starting() -> Self {
        let reports = Component::ALL.map(|component| (component, ComponentState::Starting, None)).to_vec();
        let evaluation = Evaluation {
            overall: Overall::Degraded,
            breaker: BreakerState::Closed,
            reports,
            is_draining: false,
            membership_error: None,
            parts: Vec::new(),
        };
        Self::new(&evaluation, |audience| {
            let ready = Ready { ready: false, reasons: vec!["control is starting".into()] };
            (evaluation.document("", true, Duration::ZERO, audience), ready)
        })
    }

    fn new(evaluation: &Evaluation, documents: impl Fn(Audience) -> (Health, Ready)) -> Self {
        let responses = |audience| {
            let (health, ready) = documents(audience);
            let (reason, parts) = (evaluation.reason(audience), evaluation.parts(audience));
            Responses { body: padded(&health).into(), health, reason, ready, parts }
        };
        let reports = evaluation.reports.iter().map(|(component, state, _)| (*component, *state)).collect();
        Self { reports, full: responses(Audience::Reader), public: responses(Audience::Public) }
    }

    fn responses(&self, audience: Audience) -> &Responses {
        match audience {
            Audience::Public => &self.public,
            Audience::Reader => &self.full,
        }
    }
}
