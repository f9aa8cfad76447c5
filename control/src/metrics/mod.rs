//! Prometheus metrics. [`families`] declares every name once. [`collector`] reads the monitor's latest snapshot at each
//! scrape, so a scrape adds no load to the dataplane. The other modules each add the samples of one area to a [`page`].
mod cluster;
mod collector;
mod dataplane;
mod deadlines;
mod families;
mod gossip;
mod incoming;
mod models;
mod node;
mod orders;
mod page;
mod paths;
mod placement;
mod prediction;
mod rollout;
mod scheduler;
mod schedules;
mod selector;
mod swarm;
mod work;

use std::sync::Arc;

use axum::extract::{Extension, State};
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};

use crate::fleet::Fleet;
use crate::health::HealthHandle;
use crate::http::Audience;
use crate::http::listeners::ListenerStatus;
use crate::monitoring::nic_speed::NicSpeeds;
use crate::monitoring::stats::{HostLimits, HttpStats};
use crate::node::Node;
use crate::rollout::RolloutHandle;
use crate::scheduler::SchedulerHandle;
use crate::schedules::SchedulesHandle;
use crate::selector::SelectorHandle;

/// The features that a scrape reads.
pub(crate) struct MetricsHandle {
    pub(crate) node: Arc<Node>,
    pub(crate) fleet: Arc<Fleet>,
    pub(crate) scheduler: Arc<SchedulerHandle>,
    pub(crate) schedules: Arc<SchedulesHandle>,
    pub(crate) rollout: Arc<RolloutHandle>,
    pub(crate) selector: Arc<SelectorHandle>,
    pub(crate) health: Arc<HealthHandle>,
    pub(crate) http: Arc<HttpStats>,
    pub(crate) listeners: Arc<ListenerStatus>,
    pub(crate) nic_speeds: NicSpeeds,
    pub(crate) host_limits: HostLimits,
}

/// Returns Prometheus metrics in text format 0.0.4. For a caller without a role, the labels `destination` and `path` are numbers.
#[utoipa::path(get, path = dwcp_api::paths::METRICS, tag = "probes",
    responses((status = 200, content_type = "text/plain", body = String)))]
pub(crate) async fn metrics(
    State(handle): State<Arc<MetricsHandle>>,
    Extension(audience): Extension<Audience>,
    headers: HeaderMap,
) -> Response {
    // Prometheus and compatible agents send this header with every scrape, and other clients do not.
    if headers.contains_key("x-prometheus-scrape-timeout-seconds") {
        handle.listeners.note_scrape(std::time::SystemTime::now().into());
    }
    let fleet = handle.fleet.core.query(dwcp_member::fleet::reports::metrics).await;
    let blocked = crate::unattended::blocked(&handle.fleet).await;
    let (schedules, incoming_schedules) = handle.schedules.known().await;
    let text = collector::render(
        &handle,
        collector::Answers { fleet, blocked, schedules, incoming_schedules, audience },
    );
    ([(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], text).into_response()
}

/// Reads the interfaces' speeds once a minute, because they rarely change.
pub(crate) async fn poll_nics(handle: Arc<MetricsHandle>) {
    loop {
        handle.nic_speeds.refresh();
        tokio::time::sleep(std::time::Duration::from_secs(60)).await;
    }
}
