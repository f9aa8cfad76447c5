//! Raw per-core, node and eBPF counters, named as in the statistics pages; tracked flows; and the state of the eBPF
//! programs.
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::SchemaName;
use crate::schema::documents;

documents!(Stats = "dwcp.stats/1", FlowList = "dwcp.flows/1", KernelReport = "dwcp.kernel/1");
documents!(TransportReport = "dwcp.transport/1");

/// Response of `GET /api/v1/dwcp/stats`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Stats {
    /// `dwcp.stats/1`.
    pub schema: SchemaName,
    /// One entry per worker, in order.
    pub cores: Vec<CoreStats>,
    /// Counters and gauges of the whole node. Units are in the names.
    pub node: BTreeMap<String, u64>,
    /// Statistics of the eBPF programs.
    pub bpf: BpfStats,
}

/// Counters of one worker.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct CoreStats {
    /// Number of the worker, from 0.
    pub worker: u16,
    /// The core that it is pinned to; null if it is not pinned.
    pub cpu: Option<u32>,
    /// Counters and gauges. Units are in the names.
    pub counters: BTreeMap<String, u64>,
}

/// Statistics of the eBPF programs.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct BpfStats {
    /// Whether the classifier is attached.
    pub loaded: bool,
    /// How it is attached, or why it is not.
    pub reason: String,
    /// Per class, direction and core.
    pub classes: Vec<BpfClass>,
}

/// Packets of one class in one direction on one core.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct BpfClass {
    /// bulk, tunnel, control, consensus, other.
    pub class: String,
    /// `egress` or `ingress`.
    pub direction: String,
    /// The core on which the packets were counted.
    pub cpu: u32,
    /// Packets.
    pub packets: u64,
    /// Bytes, headers included.
    pub bytes: u64,
}

/// Response of `GET /api/v1/dwcp/flows`: the connections that the eBPF programs track, busiest first.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct FlowList {
    /// `dwcp.flows/1`.
    pub schema: SchemaName,
    /// Whether connection tracking is active.
    pub followed: bool,
    /// Number of flows examined. The list holds at most 128.
    pub total: u64,
    /// The flows.
    pub flows: Vec<FlowStats>,
}

/// One flow.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(feature = "openapi", schema(as = FlowFigures))]
pub struct FlowStats {
    /// `tcp`, `udp`, or the number of the protocol.
    pub protocol: String,
    /// Local address and port.
    pub local: String,
    /// Remote address and port.
    pub remote: String,
    /// bulk, tunnel, control, consensus, other.
    pub class: String,
    /// `open`, `closed`, or `counted` for a connectionless protocol.
    pub state: String,
    /// Bytes acknowledged by the other end; for `counted` flows, bytes sent.
    pub bytes_sent: u64,
    /// Bytes received.
    pub bytes_received: u64,
    /// Packets sent.
    pub packets_sent: u64,
    /// Packets received.
    pub packets_received: u64,
    /// Recent rate of both directions together.
    pub rate_bytes_per_s: u64,
    /// Smoothed RTT in microseconds; null if unknown.
    pub rtt_us: Option<u64>,
    /// Recent minimum RTT in microseconds.
    pub rtt_min_us: Option<u64>,
    /// Packets retransmitted.
    pub retransmits: u64,
    /// Rate limit of its class; null if there is none.
    pub ceiling_bytes_per_s: Option<u64>,
    /// Milliseconds since its last activity.
    pub idle_ms: u64,
}

/// Response of `GET /api/v1/dwcp/kernel`: eBPF programs, maps and attachments, and deviations from the configuration.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct KernelReport {
    /// `dwcp.kernel/1`.
    pub schema: SchemaName,
    /// One entry per object or finding.
    pub entries: Vec<KernelEntry>,
}

/// A kernel object or finding.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct KernelEntry {
    /// program, map, attached, departure, guard, pins, programs, trouble or verifier.
    pub kind: String,
    /// Its name.
    pub name: String,
    /// Its details.
    pub detail: String,
}

/// A transport to check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum TransportMode {
    /// RDMA queue pairs.
    Rdma,
}

/// Response of `GET /api/v1/dwcp/debug/transport`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TransportReport {
    /// `dwcp.transport/1`.
    pub schema: SchemaName,
    /// The transport that was checked.
    pub mode: TransportMode,
    /// Whether lanes can use it.
    pub usable: bool,
    /// The device in use, or why the transport is unusable.
    pub why: String,
    /// One entry per item: configuration, lanes, port, gid, module, nodes or limit.
    pub entries: Vec<KernelEntry>,
}
