//! Metrics from the dataplane's statistics pages: transport, compression, workers, RDMA and eBPF.
use dwcp_abi::bpf::{Class, Direction};
use dwcp_abi::shm::{
    Algorithm, FLOW_CORES_MAX, LATENCY_BOUNDS_US, LATENCY_BUCKETS, NodeCounter, ProgramFlag, WorkerCounter,
    WorkerSnapshot,
};
use dwcp_api::FeatureState;

use super::page::{Buckets, Page};
use crate::monitoring::stats::{DataplaneStats, monotonic_ns, pinned};
use crate::node::state::NodeState;

pub(super) fn transport(page: &mut Page, state: &NodeState, is_enabled: bool) {
    let stats = state.dataplane.stats();
    for name in ["dwcp_amst_active_streams", "dwcp_transport_active_streams"] {
        page.family(name);
        if is_enabled {
            page.sample(&[], state.dataplane.lanes());
        }
    }
    for (counter, names) in [
        (
            WorkerCounter::BytesSent,
            ["dwcp_amst_bytes_sent_total", "dwcp_amst_bytes_sent", "dwcp_transport_bytes_sent_total"]
                .as_slice(),
        ),
        (
            WorkerCounter::BytesReceived,
            &[
                "dwcp_amst_bytes_received_total",
                "dwcp_amst_bytes_received",
                "dwcp_transport_bytes_received_total",
            ],
        ),
        (WorkerCounter::LanesLost, &["dwcp_amst_stream_errors_total", "dwcp_amst_stream_errors"]),
        (WorkerCounter::BytesResent, &["dwcp_amst_bytes_resent_total"]),
    ] {
        for name in names {
            page.one(name, stats.sum(counter));
        }
    }
    page.family("dwcp_amst_connection_duration_seconds")
        .histogram(&[], state.dataplane.totals().lane_lifetimes.snapshot());
    page.one("dwcp_amst_mode_transitions_total", state.peers.mode_transitions());
    let mut buckets = [0_u64; LATENCY_BUCKETS];
    let (mut count, mut sum_ns) = (0_u64, 0_u64);
    for worker in &stats.workers {
        let latency = worker.send_latency();
        for (total, bucket) in buckets.iter_mut().zip(latency.buckets) {
            *total = total.saturating_add(*bucket);
        }
        (count, sum_ns) = (count.saturating_add(latency.count), sum_ns.saturating_add(latency.sum_ns));
    }
    let bounds = LATENCY_BOUNDS_US.map(|us| us as f64 / 1e6);
    let latency = Buckets { bounds: &bounds, counts: &buckets, count, sum: sum_ns as f64 / 1e9 };
    page.family("dwcp_amst_send_latency_seconds").histogram(&[], latency);
    page.one("dwcp_transport_latency_milliseconds", median_ms(&buckets));
    page.one("dwcp_transport_backlogged", state.jobs.in_progress() > 0);
}

/// Upper bound of the bucket that holds the median.
fn median_ms(buckets: &[u64; LATENCY_BUCKETS]) -> Option<f64> {
    let all = buckets.iter().fold(0_u64, |sum, count| sum.saturating_add(*count));
    let mut seen = 0_u64;
    let half = buckets.iter().position(|count| {
        seen = seen.saturating_add(*count);
        all > 0 && seen.saturating_mul(2) >= all
    })?;
    LATENCY_BOUNDS_US.get(half).map(|us| *us as f64 / 1000.0)
}

pub(super) fn compression(page: &mut Page, state: &NodeState) {
    page.one("dwcp_hde_bytes_original_total", state.dataplane.stats().sum(WorkerCounter::CompressBytesIn));
    page.one("dwcp_hde_bytes_compressed_total", state.dataplane.stats().sum(WorkerCounter::CompressBytesOut));
    let deltas = state.dataplane.stats().deltas();
    page.one("dwcp_hde_baselines_synced", deltas.baselines);
    page.one("dwcp_hde_dictionary_size_bytes", deltas.dictionary_bytes);
    page.one(
        "dwcp_hde_tunnel_memory_bytes",
        state.dataplane.stats().node.value(NodeCounter::TunnelMemoryBytes),
    );
    let chosen =
        Algorithm::ALL.iter().map(|each| (each.name(), state.dataplane.stats().algorithm(*each).blocks));
    let all = chosen.clone().fold(0_u64, |sum, (_, blocks)| sum.saturating_add(blocks)).max(1);
    page.family("dwcp_hde_ml_algorithm_usage");
    for (name, blocks) in chosen {
        page.sample(&[("algorithm", name)], blocks as f64 / all as f64);
    }
    page.one("dwcp_hde_baseline_bytes", deltas.baseline_bytes);
    page.one("dwcp_hde_delta_encoding_ratio", deltas.saved());
    page.one("dwcp_hde_delta_hit_rate", deltas.hit_rate());
    page.one("dwcp_hde_delta_chunks_unmade_total", deltas.chunks_unmade);
    page.one("dwcp_hde_reused_bytes_total", deltas.bytes_reused);
    page.one("dwcp_hde_matched_bytes_total", deltas.bytes_matched);
    let ratio = state.dataplane.rates().compression_ratio();
    page.one("dwcp_hde_compression_ratio", ratio);
    page.one("dwcp_compression_ratio", ratio.map(|ratio| 100.0 * (1.0 - 1.0 / ratio)));
}

pub(super) fn process(page: &mut Page, state: &NodeState) {
    let (stats, node) = (state.dataplane.stats(), &state.dataplane.stats().node);
    let is_connected = state.dataplane.is_attached();
    page.one("dwcp_dataplane_connected", is_connected);
    page.one("dwcp_dataplane_restarts_total", state.dataplane.totals().restarts);
    let age = if is_connected { stats.heartbeat_age(monotonic_ns()) } else { None };
    page.one("dwcp_dataplane_heartbeat_age_seconds", age.map(|age| age.as_secs_f64()));
    page.one("dwcp_dataplane_events_garbage_total", state.dataplane.totals().invalid_events);
    page.one("dwcp_dataplane_resident_memory_bytes", node.value(NodeCounter::ResidentBytes));
    page.one("dwcp_dataplane_cpu_seconds_total", node.value(NodeCounter::CpuNs) as f64 / 1e9);
    page.one("dwcp_dataplane_copied_bytes_total", node.value(NodeCounter::CopiedBytes));
    page.one("dwcp_dataplane_direct_read_bytes_total", node.value(NodeCounter::DirectReadBytes));
    page.one("dwcp_dataplane_direct_written_bytes_total", node.value(NodeCounter::DirectWrittenBytes));
    page.one("dwcp_dataplane_zero_copy_sent_bytes_total", stats.sum(WorkerCounter::ZeroCopyBytesSent));
    page.family("dwcp_dataplane_handshakes_total");
    for (result, counter) in [
        ("ok", NodeCounter::HandshakesOk),
        ("failed", NodeCounter::HandshakesFailed),
        ("timed_out", NodeCounter::HandshakesTimedOut),
        ("refused", NodeCounter::HandshakesRefused),
    ] {
        page.sample(&[("result", result)], node.value(counter));
    }
    page.one("dwcp_relay_bytes_total", node.value(NodeCounter::RelayBytes));
    page.one("dwcp_relay_connections", node.value(NodeCounter::RelayConnections));
    page.one("dwcp_relayed_peers", node.value(NodeCounter::RelayedPeers));
    page.family("dwcp_dataplane_io_backend");
    if let Some(feature) = stats.features.iter().find(|feature| feature.name == "io backend") {
        let is_io_uring = feature.reason.contains("io_uring");
        page.sample(&[("backend", "io_uring")], is_io_uring).sample(&[("backend", "epoll")], !is_io_uring);
    }
}

pub(super) fn cores(page: &mut Page, stats: &DataplaneStats) {
    // Prometheus treats an empty label as absent, which here means that the worker is not pinned.
    let core = |worker: &WorkerSnapshot| pinned(worker).map_or_else(String::new, |core| core.to_string());
    let workers = stats.workers.iter().enumerate();
    let workers: Vec<_> = workers.map(|(index, worker)| (core(worker), index.to_string(), worker)).collect();
    for (name, counter) in [
        ("dwcp_dataplane_core_streams", WorkerCounter::Lanes),
        ("dwcp_dataplane_core_bytes_sent_total", WorkerCounter::BytesSent),
        ("dwcp_dataplane_core_bytes_received_total", WorkerCounter::BytesReceived),
        ("dwcp_dataplane_core_cqe_total", WorkerCounter::Completions),
        ("dwcp_dataplane_core_sqe_full_total", WorkerCounter::QueueFull),
    ] {
        page.family(name);
        for (core, index, worker) in &workers {
            page.sample(&[("core", core), ("worker", index)], worker.value(counter));
        }
    }
    page.family("dwcp_dataplane_core_busy_seconds_total");
    for (core, index, worker) in &workers {
        page.sample(&[("core", core), ("worker", index)], worker.value(WorkerCounter::BusyNs) as f64 / 1e9);
    }
}

/// Reports the port in use, or the configured port if it is unusable. `dwcp_rdma_up` has no sample if RDMA is disabled.
pub(super) fn rdma(page: &mut Page, state: &NodeState, transport: &dwcp_config::Transport) {
    let stats = state.dataplane.stats();
    for (name, counter) in [
        ("dwcp_rdma_lanes", WorkerCounter::RdmaLanes),
        ("dwcp_rdma_bytes_sent_total", WorkerCounter::RdmaBytesSent),
        ("dwcp_rdma_bytes_received_total", WorkerCounter::RdmaBytesReceived),
        ("dwcp_rdma_lanes_lost_total", WorkerCounter::RdmaLanesLost),
    ] {
        page.one(name, stats.sum(counter));
    }
    page.family("dwcp_rdma_up");
    let feature_status = stats.features.iter().find(|feature| feature.name == "rdma");
    if transport.enable_rdma
        && let Some(feature_status) = feature_status
    {
        let is_up = feature_status.state == FeatureState::On;
        // The reason starts with "DEVICE port NUMBER,". If the device and port were selected automatically, this text
        // is the only place that names them.
        let mut words = feature_status.reason.split([' ', ',']);
        let (device, port) = if is_up { (words.next(), words.nth(1)) } else { (None, None) };
        let port = port.map_or_else(|| transport.rdma_port.to_string(), str::to_owned);
        page.sample(&[("device", device.unwrap_or(&transport.rdma_device)), ("port", &port)], is_up);
    }
}

pub(super) fn ebpf(page: &mut Page, stats: &DataplaneStats) {
    page.family("dwcp_ebpf_program_loaded");
    for program in ProgramFlag::ALL {
        page.sample(&[("program", program.name())], stats.node.has_program(*program));
    }
    let mut flows = Vec::new();
    for core in 0..FLOW_CORES_MAX {
        for class in Class::ALL {
            for direction in Direction::ALL {
                let flow = stats.node.flow(core, direction, class);
                if flow.packets > 0 {
                    flows.push((class.name(), direction.name(), core.to_string(), flow));
                }
            }
        }
    }
    page.family("dwcp_ebpf_class_packets_total");
    for (class, direction, core, flow) in &flows {
        page.sample(&[("class", class), ("direction", direction), ("core", core)], flow.packets);
    }
    page.family("dwcp_ebpf_class_bytes_total");
    for (class, direction, core, flow) in &flows {
        page.sample(&[("class", class), ("direction", direction), ("core", core)], flow.bytes);
    }
    page.family("dwcp_ebpf_unread_packets_total");
    for (reason, counter) in
        [("fragment", NodeCounter::Fragments), ("damaged", NodeCounter::MalformedPackets)]
    {
        page.sample(&[("reason", reason)], stats.node.value(counter));
    }
    page.family("dwcp_ebpf_guard_packets_total");
    for (verdict, counter) in [("passed", NodeCounter::GuardPassed), ("dropped", NodeCounter::GuardDropped)] {
        page.sample(&[("verdict", verdict)], stats.node.value(counter));
    }
    page.family("dwcp_ebpf_departures_total");
    for (outcome, counter) in
        [("delayed", NodeCounter::DeparturesDelayed), ("dropped", NodeCounter::DeparturesDropped)]
    {
        page.sample(&[("outcome", outcome)], stats.node.value(counter));
    }
}
