//! RDMA diagnostics: ports, GIDs, kernel modules, limits and the dataplane's status.
use std::fs;
use std::path::Path;
use std::sync::Arc;

use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::Response;
use dwcp_abi::shm::WorkerCounter;
use dwcp_api::{FeatureState, KernelEntry, Problem, TransportMode, TransportReport, paths};
use dwcp_sys::rdma::{PortInfo, ports};
use serde::Deserialize;
use utoipa::IntoParams;

use crate::http::{ApiError, json};
use crate::node::Node;

/// Selects the transport to diagnose.
#[derive(Debug, Deserialize, IntoParams)]
pub(crate) struct TransportQuery {
    /// Only `rdma`.
    #[param(inline)]
    mode: TransportMode,
}

/// Reports whether lanes can use RDMA and, if not, why. Also lists the host's RDMA devices and limits.
#[utoipa::path(
    get, path = paths::DEBUG_TRANSPORT, tag = "node", params(TransportQuery),
    responses((status = 200, body = TransportReport), (status = 400, body = Problem))
)]
pub(crate) async fn transport(
    State(node): State<Arc<Node>>,
    query: Result<Query<TransportQuery>, QueryRejection>,
) -> Result<Response, ApiError> {
    let Query(TransportQuery { mode: TransportMode::Rdma }) =
        query.map_err(|rejection| ApiError::invalid(rejection.body_text()))?;
    let state = node.lock();
    let stats = state.dataplane.stats().clone();
    let pid = state.dataplane.attachment().map(|dataplane| dataplane.attached.pid);
    drop(state);
    let settings = node.settings();
    let transport = &settings.config.transport;
    let rdma = stats.features.iter().find(|feature| feature.name == "rdma").filter(|_| pid.is_some());
    let mut entries = vec![
        entry("configuration", "transport.enable_rdma", transport.enable_rdma.to_string()),
        entry("configuration", "transport.rdma_device", device_text(&transport.rdma_device)),
        entry("configuration", "transport.rdma_port", port(transport.rdma_port)),
    ];
    if pid.is_some() {
        let sum = |counter| stats.sum(counter);
        let bytes = |counter| format!("{} bytes", sum(counter));
        entries.extend([
            entry("lanes", "standing", sum(WorkerCounter::RdmaLanes).to_string()),
            entry("lanes", "lost by an error", sum(WorkerCounter::RdmaLanesLost).to_string()),
            entry("lanes", "sent", bytes(WorkerCounter::RdmaBytesSent)),
            entry("lanes", "received", bytes(WorkerCounter::RdmaBytesReceived)),
        ]);
    }
    entries.extend(host(pid));
    let report = TransportReport {
        schema: TransportReport::SCHEMA,
        mode: TransportMode::Rdma,
        usable: rdma.is_some_and(|feature| feature.state == FeatureState::On),
        why: rdma.map_or("the dataplane is not attached".into(), |feature| feature.reason.clone()),
        entries,
    };
    Ok(json(StatusCode::OK, &report))
}

/// Collects RDMA information from sysfs and procfs. `pid` is the dataplane's.
fn host(pid: Option<u32>) -> Vec<KernelEntry> {
    let mut entries = Vec::new();
    let found = ports();
    if found.is_empty() {
        entries.push(entry("port", "none", "this host has no RDMA device (`rdma link`)".into()));
    }
    for port in &found {
        entries.extend(port_entries(port));
    }
    for name in MODULES {
        let loaded = Path::new("/sys/module").join(name).exists();
        // The required driver depends on the NIC, so absent drivers are not reported.
        if loaded || name == "ib_uverbs" {
            let detail = if loaded { "loaded" } else { "not loaded: `modprobe ib_uverbs`" };
            entries.push(entry("module", name, detail.into()));
        }
    }
    let nodes = names(Path::new("/dev/infiniband")).into_iter().filter(|name| name.starts_with("uverbs"));
    let nodes: Vec<String> = nodes.collect();
    let nodes = if nodes.is_empty() { "none".to_owned() } else { nodes.join(", ") };
    entries.push(entry("nodes", "/dev/infiniband", nodes));
    if let Some(pid) = pid {
        entries.push(entry("limit", "locked memory", locked_memory(pid)));
    }
    entries
}

fn port_entries(port: &PortInfo) -> Vec<KernelEntry> {
    let name = format!("{}/{}", port.device, port.port);
    let mut entries = vec![entry("port", &name, format!("{}, {}", port.state, port.link_layer))];
    entries.extend(port.gids.iter().map(|gid| {
        let mtu = fs::read_to_string(format!("/sys/class/net/{}/mtu", gid.interface)).unwrap_or_default();
        let mut detail = format!("{}, {}", gid.address(), gid.kind);
        if !gid.interface.is_empty() {
            detail += &format!(", {} with an MTU of {}", gid.interface, mtu.trim());
        }
        entry("gid", &format!("{name} {}", gid.index), detail)
    }));
    entries
}

/// Describes the dataplane's `RLIMIT_MEMLOCK` and whether it applies.
fn locked_memory(pid: u32) -> String {
    let read = |name: &str| fs::read_to_string(format!("/proc/{pid}/{name}")).unwrap_or_default();
    let limits = read("limits");
    let limit = limits
        .lines()
        .find_map(|line| line.strip_prefix("Max locked memory"))
        .and_then(|line| line.split_whitespace().next());
    let status = read("status");
    let capabilities = status
        .lines()
        .find_map(|line| line.strip_prefix("CapEff:"))
        .and_then(|text| u64::from_str_radix(text.trim(), 16).ok());
    match (limit, capabilities) {
        (_, Some(capabilities)) if capabilities & CAP_IPC_LOCK != 0 => "not limited (CAP_IPC_LOCK)".into(),
        (Some("unlimited"), _) => "not limited".into(),
        (Some(limit), _) => {
            format!("{limit} bytes; must cover a worker's buffers plus 2 MiB per lane")
        }
        (None, _) => "unknown".into(),
    }
}

fn entry(kind: &str, name: &str, detail: String) -> KernelEntry {
    KernelEntry { kind: kind.into(), name: name.into(), detail }
}

fn device_text(device: &str) -> String {
    if device.is_empty() { "any with an active port".into() } else { device.into() }
}

fn port(number: u16) -> String {
    if number == 0 { "any active port".into() } else { number.to_string() }
}

fn names(directory: &Path) -> Vec<String> {
    let Ok(entries) = fs::read_dir(directory) else { return Vec::new() };
    let mut names: Vec<String> =
        entries.flatten().filter_map(|entry| entry.file_name().into_string().ok()).collect();
    names.sort();
    names
}

/// `CAP_IPC_LOCK` (include/uapi/linux/capability.h).
const CAP_IPC_LOCK: u64 = 1 << 14;
/// The RDMA core, the userspace verbs interface, and drivers.
const MODULES: [&str; 10] =
    ["ib_core", "ib_uverbs", "mlx5_ib", "mlx4_ib", "irdma", "bnxt_re", "qedr", "efa", "siw", "rdma_rxe"];
