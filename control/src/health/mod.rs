//! Node health. The monitor evaluates and renders it once a second and after changes, and HTTP serves the
//! cached result. The rules are in `dwcp_resilience`.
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
        let ready = evaluate::readiness(config.enabled, &evaluation);
        let health = evaluation.document(&config.version, config.enabled, uptime);
        let rendered = Arc::new(HealthSnapshot::new(health, ready, evaluation));
        let mut latest = lock(&self.0);
        if latest.health.status != rendered.health.status {
            let (status, error) = (rendered.health.status.name(), rendered.health.error.as_deref());
            tracing::info!(component = "health", status, error, "health changed");
        }
        *latest = rendered;
        Verdict {
            status: latest.health.status,
            breaker: latest.health.circuit_breaker,
            is_ready: latest.ready.ready,
        }
    }
}

/// The result of a health check.
#[derive(Debug, Clone)]
pub(crate) struct HealthSnapshot {
    /// The fixed-length response body.
    pub(crate) body: axum::body::Bytes,
    pub(crate) health: Health,
    /// `health.error` before it was truncated, for the verbose response.
    pub(crate) reason: Option<String>,
    pub(crate) ready: Ready,
    pub(crate) reports: Vec<(Component, ComponentState)>,
    pub(crate) parts: Vec<PartHealth>,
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
        let ready = Ready { ready: false, reasons: vec!["control is starting".into()] };
        Self::new(evaluation.document("", true, Duration::ZERO), ready, evaluation)
    }

    fn new(health: Health, ready: Ready, evaluation: Evaluation) -> Self {
        let reports = evaluation.reports.iter().map(|(component, state, _)| (*component, *state)).collect();
        Self {
            body: padded(&health).into(),
            health,
            reason: evaluation.reason(),
            ready,
            reports,
            parts: evaluation.parts,
        }
    }
}
