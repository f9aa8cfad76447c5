//! Read-only routes: status, statistics, peers and version.
use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::{Extension, State};
use axum::http::StatusCode;
use axum::response::Response;
use dwcp_abi::bpf::{Class, Direction};
use dwcp_abi::shm::{FLOW_CORES_MAX, NodeCounter, NodeStats, ProgramFlag, WorkerCounter};
use dwcp_api::{
    BpfClass, BpfStats, CoreStats, CoreStatus, DataplaneStatus, Mode, PeerList, PeerState, PeersTotal, Stats,
    Status, WorkReport, paths,
};

use crate::fleet::Fleet;
use crate::http::{Audience, json};
use crate::monitoring::stats::pinned;
use crate::node::Node;
use crate::node::state::NodeState;
use crate::prediction::{ForecastLink, Predictions};
use crate::unattended;

/// Returns a summary of the node's status. For a local user without a role, it has no paths and no messages.
#[utoipa::path(get, path = paths::STATUS, tag = "node", responses((status = 200, body = Status)))]
pub(crate) async fn status(
    State(node): State<Arc<Node>>,
    State(fleet): State<Arc<Fleet>>,
    Extension(audience): Extension<Audience>,
) -> Response {
    let settings = node.settings();
    let config = &settings.config;
    let uptime = node.now().uptime;
    let is_member = fleet.cluster.member().is_ok();
    let member_name = node.mesh().local().map(|member| member.name.clone());
    let store = std::path::absolute(&node.files.store).unwrap_or_default();
    let blocked = unattended::blocked(&fleet).await;
    let failed = unattended::failed(&node);
    let state = node.lock();
    let document = Status {
        schema: Status::SCHEMA,
        enabled: config.enabled,
        version: config.version.clone(),
        phase: if is_member { "phase3" } else { "phase1" }.into(),
        mode: mode_in_use(config),
        node_id: node.node_id.clone(),
        member_name: member_name.filter(|name| *name != node.node_id),
        fingerprint: state.dataplane.fingerprint().map(|bytes| dwcp_config::Identity(bytes).to_string()),
        environment: config.environment.as_str().into(),
        build_version: env!("CARGO_PKG_VERSION").into(),
        state_directory: store.parent().map(|directory| directory.to_string_lossy().into_owned()),
        uptime_seconds: uptime.as_secs(),
        rollout_percentage: config.rollout.percent(),
        drained: state.jobs.is_draining() && state.active_counts().is_empty(),
        peers: PeersTotal {
            total: bounded(state.peers.names().count()),
            up: bounded(state.peers.count(PeerState::Up)),
        },
        dataplane: dataplane(&state),
        streams: bounded(usize::try_from(state.dataplane.lanes()).unwrap_or(usize::MAX)),
        transfers_active: state.jobs.active() as u64,
        incoming_active: state.incoming.running().count() as u64,
        blocked,
        failed,
        cores: cores(&state),
    };
    drop(state);
    match audience {
        Audience::Reader => json(StatusCode::OK, &document),
        Audience::Public => json(StatusCode::OK, &without_text(document)),
    }
}

/// Removes the paths from a status, and replaces each message with the name of a state or of a kind of cause.
fn without_text(mut status: Status) -> Status {
    status.state_directory = None;
    for feature in &mut status.dataplane.features {
        feature.reason = feature.state.name().to_owned();
    }
    for WorkReport { cause, message, kind: _, count: _, failed_at: _ } in
        status.blocked.iter_mut().chain(&mut status.failed)
    {
        *message = cause.kind.name().to_owned();
        *cause = cause.kind.into();
    }
    status
}

/// Converts the configured mode to the API type.
pub(crate) fn mode_in_use(config: &dwcp_config::Config) -> Mode {
    match config.mode {
        dwcp_config::Mode::Hybrid => Mode::Hybrid,
        dwcp_config::Mode::Datacenter => Mode::Datacenter,
        dwcp_config::Mode::Internet => Mode::Internet,
    }
}

fn dataplane(state: &NodeState) -> DataplaneStatus {
    let attached = state.dataplane.attachment().map(|dataplane| dataplane.attached);
    DataplaneStatus {
        connected: attached.is_some(),
        pid: attached.map(|attached| attached.pid),
        restarts: state.dataplane.totals().restarts,
        workers: attached.map_or(0, |attached| attached.workers),
        features: state.dataplane.stats().features.clone(),
    }
}

fn cores(state: &NodeState) -> Vec<CoreStatus> {
    if !state.dataplane.is_attached() {
        return Vec::new();
    }
    let stats = state.dataplane.stats().workers.iter().enumerate().map(|(index, worker)| {
        let rates = state.dataplane.rates().core(index);
        let rate = |meter: Option<f64>| meter.unwrap_or(0.0) as u64;
        CoreStatus {
            worker: index as u16,
            cpu: pinned(worker),
            lanes: bounded(usize::try_from(worker.value(WorkerCounter::Lanes)).unwrap_or(usize::MAX)),
            bytes_sent: worker.value(WorkerCounter::BytesSent),
            bytes_received: worker.value(WorkerCounter::BytesReceived),
            send_rate_bytes_per_s: rate(rates.and_then(|rates| rates.sent.per_second())),
            receive_rate_bytes_per_s: rate(rates.and_then(|rates| rates.received.per_second())),
            busy_ratio: rates
                .and_then(|rates| rates.busy_ns.per_second())
                .map(|ns| (ns / 1e9).clamp(0.0, 1.0)),
        }
    });
    stats.collect()
}

/// Returns all dataplane counters.
#[utoipa::path(get, path = paths::STATS, tag = "node", responses((status = 200, body = Stats)))]
pub(crate) async fn stats(State(node): State<Arc<Node>>) -> Response {
    let state = node.lock();
    let stats = state.dataplane.stats().clone();
    drop(state);
    let core = |(index, worker): (usize, &dwcp_abi::shm::WorkerSnapshot)| CoreStats {
        worker: index as u16,
        cpu: pinned(worker),
        counters: WorkerCounter::ALL
            .iter()
            .map(|counter| (counter.name().into(), worker.value(*counter)))
            .collect(),
    };
    let node: BTreeMap<String, u64> =
        NodeCounter::ALL.iter().map(|counter| (counter.name().into(), stats.node.value(*counter))).collect();
    let document = Stats {
        schema: Stats::SCHEMA,
        cores: stats.workers.iter().enumerate().map(core).collect(),
        node,
        bpf: bpf(&stats.node, &stats.features),
    };
    json(StatusCode::OK, &document)
}

fn bpf(node: &NodeStats, features: &[dwcp_api::Feature]) -> BpfStats {
    let programs = [ProgramFlag::ClassifyEgress, ProgramFlag::ClassifyIngress];
    let loaded = programs.into_iter().any(|program| node.has_program(program));
    let reported = features.iter().find(|feature| feature.name.contains("bpf"));
    let fallback = if loaded { "attached" } else { "not loaded" };
    let reason = reported.map_or_else(|| fallback.to_owned(), |feature| feature.reason.clone());
    BpfStats { loaded, reason, classes: classes(node) }
}

fn classes(node: &NodeStats) -> Vec<BpfClass> {
    let mut classes = Vec::new();
    for core in 0..FLOW_CORES_MAX {
        for class in Class::ALL {
            for direction in Direction::ALL {
                let flow = node.flow(core, direction, class);
                if flow.packets > 0 {
                    let (class, direction) = (class.name().into(), direction.name().into());
                    let cpu = core as u32;
                    classes.push(BpfClass {
                        class,
                        direction,
                        cpu,
                        packets: flow.packets,
                        bytes: flow.bytes,
                    });
                }
            }
        }
    }
    classes
}

/// Lists the configured peers.
#[utoipa::path(get, path = paths::PEERS, tag = "node", responses((status = 200, body = PeerList)))]
pub(crate) async fn peers(
    State(node): State<Arc<Node>>,
    State(predictions): State<Arc<Predictions>>,
) -> Response {
    let now = node.now();
    let mut state = node.lock();
    let breakers = state.jobs.breakers.peer_stats(now);
    let mut peers = state.peers.stats(&breakers);
    drop(state);
    let horizon = node.settings().config.prediction.prediction_horizon;
    for peer in &mut peers {
        peer.forecast = predictions.forecast(&ForecastLink::ToPeer(peer.name.clone()), horizon, now);
    }
    json(StatusCode::OK, &PeerList { schema: PeerList::SCHEMA, peers })
}

/// Returns the name and version of the daemon.
#[utoipa::path(get, path = paths::VERSION, tag = "node", responses((status = 200, content_type = "application/json")))]
pub(crate) async fn version() -> Response {
    json(StatusCode::OK, &serde_json::json!({ "name": "dwcp-control", "version": env!("CARGO_PKG_VERSION") }))
}

fn bounded(value: usize) -> u32 {
    u32::try_from(value).unwrap_or(u32::MAX)
}
