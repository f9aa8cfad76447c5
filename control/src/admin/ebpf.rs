//! Routes for eBPF flows and program status, read from the node's shared memory.
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use dwcp_abi::bpf::{Class, FlowState, address_bytes};
use dwcp_abi::shm::{FlowRecord, ProgramFlag};
use dwcp_api::{FlowList, FlowStats, KernelEntry, KernelReport, paths};

use crate::http::json;
use crate::monitoring::stats::monotonic_ns;
use crate::node::Node;
use crate::util::clean;

/// Lists the connections that the eBPF programs track, busiest first.
#[utoipa::path(get, path = paths::FLOWS, tag = "node", responses((status = 200, body = FlowList)))]
pub(crate) async fn flows(State(node): State<Arc<Node>>) -> Response {
    let state = node.lock();
    let followed = state.dataplane.stats().node.has_program(ProgramFlag::SocketOperations);
    let page = state.dataplane.attachment().and_then(|dataplane| dataplane.node.flows().ok());
    drop(state);
    let now_ns = monotonic_ns();
    let document = FlowList {
        schema: FlowList::SCHEMA,
        followed,
        total: page.as_ref().map_or(0, |page| page.total()),
        flows: page.iter().flat_map(|page| page.iter()).map(|record| stats(&record, now_ns)).collect(),
    };
    json(StatusCode::OK, &document)
}

/// Lists the eBPF programs, maps and attachments, and any deviations from the configuration.
#[utoipa::path(get, path = paths::KERNEL, tag = "node", responses((status = 200, body = KernelReport)))]
pub(crate) async fn kernel(State(node): State<Arc<Node>>) -> Response {
    let text = node.lock().dataplane.attachment().and_then(|dataplane| dataplane.node.kernel().ok());
    let entry = |line: dwcp_abi::shm::Feature<'_>| KernelEntry {
        kind: clean(line.name.as_bytes()),
        name: clean(line.state.as_bytes()),
        detail: clean(line.reason.as_bytes()),
    };
    let entries = match &text {
        Some(text) => text.lines().map(entry).collect(),
        None => vec![KernelEntry {
            kind: "trouble".into(),
            name: "dataplane".into(),
            detail: "it is not attached, so the eBPF status is unknown".into(),
        }],
    };
    json(StatusCode::OK, &KernelReport { schema: KernelReport::SCHEMA, entries })
}

fn stats(record: &FlowRecord, now_ns: u64) -> FlowStats {
    let (key, flow) = (&record.key, &record.flow);
    let end =
        |words, port| SocketAddr::new(IpAddr::from(address_bytes(words)).to_canonical(), port).to_string();
    let class = u32::try_from(flow.class).ok().and_then(Class::from_number).unwrap_or(Class::Other);
    let known = |value: u64| (value > 0).then_some(value);
    FlowStats {
        protocol: match key.protocol {
            6 => "tcp".into(),
            17 => "udp".into(),
            number => number.to_string(),
        },
        local: end(key.local, key.local_port()),
        remote: end(key.remote, key.remote_port()),
        class: class.name().into(),
        state: match FlowState::from_number(flow.state) {
            FlowState::Counted => "counted",
            FlowState::Open => "open",
            FlowState::Closed => "closed",
        }
        .into(),
        bytes_sent: flow.bytes_sent,
        bytes_received: flow.bytes_received,
        packets_sent: flow.packets_sent,
        packets_received: flow.packets_received,
        rate_bytes_per_s: record.bytes_per_s,
        rtt_us: known(flow.rtt_us),
        rtt_min_us: known(flow.rtt_min_us),
        retransmits: flow.retransmits,
        ceiling_bytes_per_s: known(flow.rate_bytes_per_s),
        idle_ms: now_ns.saturating_sub(flow.last_ns) / 1_000_000,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dwcp_abi::bpf::{Flow, FlowKey, mapped};

    #[test]
    fn flow_record_converts_to_the_api_type() {
        let key = FlowKey {
            local: mapped(u32::from_ne_bytes([10, 0, 0, 1])),
            remote: [0, 0, 0, 1_u32.to_be()],
            ports: FlowKey::join_ports(5000, 80),
            protocol: 6,
        };
        let flow = Flow { class: 99, state: 1, last_ns: 5_000_000, rtt_us: 7, ..Flow::default() };
        let stats = stats(&FlowRecord { key, flow, bytes_per_s: 3 }, 8_000_000);
        assert_eq!((stats.local.as_str(), stats.remote.as_str()), ("10.0.0.1:5000", "[::1]:80"));
        assert_eq!((stats.class.as_str(), stats.state.as_str(), stats.idle_ms), ("other", "open", 3));
        assert_eq!((stats.rtt_us, stats.rtt_min_us, stats.ceiling_bytes_per_s), (Some(7), None, None));
    }
}
