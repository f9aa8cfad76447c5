//! Routes for components, compression statistics, draining, events and logs.
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::rejection::QueryRejection;
use axum::extract::{Extension, Path, Query, State};
use axum::http::StatusCode;
use axum::response::Response;
use dwcp_abi::shm::{Algorithm, WorkerCounter};
use dwcp_api::{
    ActiveTransfer, AlgorithmStats, ComponentHealth, ComponentList, ComponentStats, Components,
    CompressionStats, DrainStatus, EventList, EventQuery, LogLines, NodeEvent, Problem, Role, TransferId,
    paths,
};
use dwcp_resilience::Component;

use crate::cluster::routes::membership;
use crate::health::HealthHandle;
use crate::http::{ApiError, Caller, json};
use crate::monitoring::log_buffer::{Buffer, LogBuffer};
use crate::monitoring::stats::DataplaneStats;
use crate::node::Node;
use crate::node::state::ActiveCounts;

/// Lists the six components and their health.
#[utoipa::path(get, path = paths::COMPONENTS, tag = "node", responses((status = 200, body = ComponentList)))]
pub(crate) async fn components(State(health): State<Arc<HealthHandle>>) -> Response {
    let health = health.latest().full.health.components.clone();
    let one = |(component, name, function): &(Component, &str, &str)| {
        let ComponentHealth { status, detail } = of_component(&health, *component);
        ComponentStats {
            id: component.metric_name().into(),
            name: (*name).into(),
            function: (*function).into(),
            state: status,
            detail,
        }
    };
    let components = COMPONENTS.iter().map(one).collect();
    json(StatusCode::OK, &ComponentList { schema: ComponentList::SCHEMA, components })
}

fn of_component(health: &Components, component: Component) -> ComponentHealth {
    match component {
        Component::Control | Component::Transport => &health.amst_transport,
        Component::Compression => &health.hde_compression,
        Component::Prediction => &health.pba_prediction,
        Component::Sync => &health.ass_sync,
        Component::Consensus => &health.acp_consensus,
        Component::Placement => &health.itp_placement,
    }
    .clone()
}

/// Returns compression and delta encoding statistics.
#[utoipa::path(get, path = paths::HDE_STATS, tag = "node", responses((status = 200, body = CompressionStats)))]
pub(crate) async fn compression(State(node): State<Arc<Node>>) -> Response {
    let settings = node.settings();
    let state = node.lock();
    let ratio = state.dataplane.rates().compression_ratio();
    let deltas = state.dataplane.stats().deltas();
    let document = CompressionStats {
        schema: CompressionStats::SCHEMA,
        enabled: settings.config.compression.enabled,
        algorithm: settings.config.compression.algorithm.as_str().into(),
        ratio,
        savings_percent: ratio.map(|ratio| 100.0 * (1.0 - 1.0 / ratio)),
        bytes_original: state.dataplane.stats().sum(WorkerCounter::CompressBytesIn),
        bytes_compressed: state.dataplane.stats().sum(WorkerCounter::CompressBytesOut),
        delta_bytes_original: deltas.bytes_original,
        delta_bytes_sent: deltas.bytes_sent,
        delta_hit_rate: deltas.hit_rate(),
        delta_chunks_unmade: deltas.chunks_unmade,
        baselines_synced: deltas.baselines,
        baseline_bytes: deltas.baseline_bytes,
        dictionary_size_bytes: deltas.dictionary_bytes,
        algorithms: algorithms(state.dataplane.stats()),
    };
    drop(state);
    json(StatusCode::OK, &document)
}

/// Statistics of the algorithms that have been used.
fn algorithms(stats: &DataplaneStats) -> BTreeMap<String, AlgorithmStats> {
    let each = Algorithm::ALL.iter().map(|algorithm| (algorithm.name(), stats.algorithm(*algorithm)));
    let named = each.filter(|(_, stats)| stats.bytes_in > 0).map(|(name, stats)| {
        let stats = AlgorithmStats {
            blocks: stats.blocks,
            bytes_in: stats.bytes_in,
            bytes_out: stats.bytes_out,
            ratio: stats.bytes_in as f64 / stats.bytes_out.max(1) as f64,
            ns_per_byte: stats.ns as f64 / stats.bytes_in as f64,
        };
        (name.to_owned(), stats)
    });
    named.collect()
}

/// Returns one component's statistics, in the same format as its own route.
#[utoipa::path(get, path = paths::STATS_PATTERN, tag = "node",
    params(("component" = String, Path, description = "`transport`, `compression`, `prediction`, `sync` or `consensus`")),
    responses((status = 200, content_type = "application/json"), (status = 404, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn stats_of(
    node: State<Arc<Node>>,
    cluster: State<Arc<crate::cluster::ClusterHandle>>,
    State(predictions): State<Arc<crate::prediction::Predictions>>,
    Path(component): Path<String>,
) -> Result<Response, ApiError> {
    match component.as_str() {
        "transport" => Ok(super::status::stats(node).await),
        "compression" => Ok(compression(node).await),
        "prediction" => Ok(crate::prediction::routes::stats(&predictions, node.now())),
        "sync" => membership::state(cluster).await,
        "consensus" => membership::consensus(cluster, Path(membership::GROUP.into())).await,
        _ => {
            let detail =
                "statistics exist only for transport, compression, prediction, sync, consensus and placement";
            Err(ApiError::new(StatusCode::NOT_FOUND, Problem::UNKNOWN_ENDPOINT, "Unknown component", detail))
        }
    }
}

/// Returns the drain status.
#[utoipa::path(get, path = paths::DRAIN, tag = "node", responses((status = 200, body = DrainStatus)))]
pub(crate) async fn drain_status(State(node): State<Arc<Node>>) -> Response {
    json(StatusCode::OK, &drain_response(&node))
}

/// Starts draining: the node accepts and starts no new transfers, and running ones finish. The drain lasts until it is
/// cancelled with `DELETE` or control shuts down cleanly.
#[utoipa::path(post, path = paths::DRAIN, tag = "node", responses((status = 202, body = DrainStatus)))]
pub(crate) async fn drain(State(node): State<Arc<Node>>) -> Response {
    set_draining(&node, true);
    json(StatusCode::ACCEPTED, &drain_response(&node))
}

/// Cancels the drain. Also deletes a staged backup, because restoring it would lose the transfers that the node accepts
/// from now on.
#[utoipa::path(delete, path = paths::DRAIN, tag = "node",
    responses((status = 200, body = DrainStatus), (status = 503, body = Problem), (status = 507, body = Problem)))]
pub(crate) async fn undrain(State(node): State<Arc<Node>>) -> Result<Response, ApiError> {
    if node.lock().jobs.is_stopping() {
        return Err(ApiError::refused(
            "the node is stopping; it accepts transfers again after its next start",
        ));
    }
    set_draining(&node, false);
    let restore_given_up = crate::admin::backup::cancel_restore(&node).await?;
    Ok(json(StatusCode::OK, &DrainStatus { restore_given_up, ..drain_response(&node) }))
}

fn set_draining(node: &Arc<Node>, is_draining: bool) {
    node.files.drain_mark.set(is_draining);
    node.change(|state, now| state.jobs.set_draining(is_draining, now));
    tracing::warn!(component = "control", is_draining, "draining changed");
    node.announce_drain_change();
}

fn drain_response(node: &Node) -> DrainStatus {
    let state = node.lock();
    let (draining, in_progress) = (state.jobs.is_draining(), state.active_counts());
    let ActiveCounts { transfers, peer_transfers, connections } = in_progress;
    let named = |(id, peer): (u64, &str)| ActiveTransfer { id: TransferId(id), peer: peer.to_owned() };
    let is_with_peers = peer_transfers + connections > 0;
    DrainStatus {
        schema: DrainStatus::SCHEMA,
        draining,
        drained: draining && in_progress.is_empty(),
        under_way: transfers,
        peer_transfers,
        connections,
        transfers: state.jobs.each_in_progress().take(NAMED_MAX).map(named).collect(),
        peers: state.peers.up().filter(|_| is_with_peers).map(str::to_owned).collect(),
        waiting: state.jobs.active() as u64 - transfers,
        restore_given_up: false,
    }
}

/// Lists node events: log records of level info, warn and error. Only the role `admin` gets the component `audit`.
#[utoipa::path(get, path = paths::EVENTS, tag = "node", params(EventQuery),
    responses((status = 200, body = EventList), (status = 400, body = Problem)))]
pub(crate) async fn events(
    State(log_buffer): State<Arc<LogBuffer>>,
    Extension(caller): Extension<Caller>,
    query: Result<Query<EventQuery>, QueryRejection>,
) -> Result<Response, ApiError> {
    let events = read(&log_buffer, &caller, Buffer::Events, query).await?;
    Ok(json(StatusCode::OK, &EventList { schema: EventList::SCHEMA, events }))
}

/// Lists control's recent log records. Only the role `admin` gets the component `audit`.
#[utoipa::path(get, path = paths::LOGS, tag = "node", params(EventQuery),
    responses((status = 200, body = LogLines), (status = 400, body = Problem)))]
pub(crate) async fn logs(
    State(log_buffer): State<Arc<LogBuffer>>,
    Extension(caller): Extension<Caller>,
    query: Result<Query<EventQuery>, QueryRejection>,
) -> Result<Response, ApiError> {
    let lines = read(&log_buffer, &caller, Buffer::Lines, query).await?;
    Ok(json(StatusCode::OK, &LogLines { schema: LogLines::SCHEMA, lines }))
}

async fn read(
    log_buffer: &LogBuffer,
    caller: &Caller,
    buffer: Buffer,
    query: Result<Query<EventQuery>, QueryRejection>,
) -> Result<Vec<NodeEvent>, ApiError> {
    let Query(query) = query.map_err(|rejection| ApiError::invalid(rejection.body_text()))?;
    let limit = query.limit.unwrap_or(EventQuery::LIMIT_DEFAULT);
    if limit == 0 || limit > EventQuery::LIMIT_MAX {
        return Err(ApiError::invalid(format!("limit must be from 1 to {}", EventQuery::LIMIT_MAX)));
    }
    if query.wait.is_some_and(|wait| wait == 0 || wait > EventQuery::WAIT_MAX) {
        return Err(ApiError::invalid(format!("wait must be from 1 to {} seconds", EventQuery::WAIT_MAX)));
    }
    let is_wanted = |event: &NodeEvent| {
        let may_read = event.component != "audit" || caller.role == Some(Role::Admin);
        may_read && query.component.as_ref().is_none_or(|component| event.component == *component)
    };
    let poll = || log_buffer.read(buffer, query.after, is_wanted, usize::from(limit));
    let Some(wait) = query.wait else { return Ok(poll()) };
    crate::http::mark_waiting();
    let until = tokio::time::Instant::now() + Duration::from_secs(wait.into());
    loop {
        let appended = log_buffer.wait_for_record();
        let found = poll();
        if !found.is_empty() || tokio::time::timeout_at(until, appended).await.is_err() {
            return Ok(found);
        }
    }
}

/// Maximum number of transfers listed in the drain status. The count includes all.
const NAMED_MAX: usize = 10;
/// The expansion of each component's acronym, and what the component does.
const COMPONENTS: [(Component, &str, &str); 6] = [
    (
        Component::Transport,
        "Adaptive Multi-Stream Transport",
        "transfers over parallel lanes, with rate control",
    ),
    (Component::Compression, "Hybrid Delta Encoding", "deltas, compression and the selection of codecs"),
    (Component::Prediction, "Predictive Bandwidth Allocation", "bandwidth forecasts and ETAs"),
    (Component::Sync, "Asynchronous State Synchronization", "gossip between cluster members"),
    (Component::Consensus, "Adaptive Consensus Protocol", "agreement on the cluster's members and settings"),
    (Component::Placement, "Intelligent Task Placement", "allocation of the uplink by deadline and priority"),
];
