//! Metrics from control's own state: transfers, configuration, circuit breakers, tunnels, health, HTTP and the process.
use std::time::Duration;

use dwcp_abi::shm::WorkerCounter;
use dwcp_api::{ComponentState, PeerState, TunnelPeer, TunnelState, TunnelStats};
use dwcp_resilience::Component;

use super::page::Page;
use crate::metrics::MetricsHandle;
use crate::monitoring::stats::process::{ProcessStats, started_s};
use crate::monitoring::stats::{HostLimits, HttpTotals};
use crate::node::state::NodeState;
use crate::settings::Settings;
use crate::util::{Now, ToPolicy};

pub(super) fn configuration(page: &mut Page, state: &NodeState, settings: &Settings) {
    page.family("dwcp_mode_info");
    for mode in ["datacenter", "internet", "hybrid"] {
        page.sample(&[("mode", mode)], settings.config.mode.as_str() == mode);
    }
    page.one("dwcp_enabled", settings.config.enabled);
    page.one("dwcp_draining", state.jobs.is_draining());
    let is_loaded = state.faults.config_error().is_none();
    page.one("dwcp_config_loaded", is_loaded);
    page.one("dwcp_config_last_reload_successful", is_loaded);
    let loaded_s = settings.loaded_at.unix_ms() as f64 / 1000.0;
    page.one("dwcp_config_last_load_timestamp_seconds", loaded_s);
    page.one("dwcp_config_reload_success_timestamp_seconds", loaded_s);
}

/// Circuit breakers and recovery attempts.
pub(super) fn breakers(page: &mut Page, state: &mut NodeState, now: Now) {
    let breaker = state.jobs.breakers.node_stats(now);
    let peer_breakers = state.jobs.breakers.peer_stats(now);
    page.one("dwcp_manager_circuit_breaker_state", u64::from(breaker.state.code()));
    let failures = breaker.failures_total;
    page.one("dwcp_manager_circuit_breaker_failures_total", failures);
    page.one("dwcp_manager_circuit_breaker_failures", failures);
    page.family("dwcp_peer_circuit_breaker_state");
    for (peer, breaker) in &peer_breakers {
        page.sample(&[("peer", peer)], u64::from(breaker.state.code()));
    }
    page.family("dwcp_peer_circuit_breaker_failures_total");
    for (peer, breaker) in &peer_breakers {
        page.sample(&[("peer", peer)], breaker.failures_total);
    }
    let (tries, successes) = state.recoveries.totals();
    page.one("dwcp_manager_recovery_attempts_total", tries);
    page.one("dwcp_manager_recovery_success_total", successes);
}

pub(super) fn backup(page: &mut Page, state: &NodeState) {
    if let Some(backup) = state.last_backup {
        page.one("dwcp_backup_last_success_timestamp_seconds", backup.unix_ms as f64 / 1000.0);
        page.one("dwcp_backup_size_bytes", backup.bytes);
    }
}

/// The listeners and the network interfaces.
pub(super) fn network(page: &mut Page, handle: &MetricsHandle) {
    let certificates = handle.listeners.certificates();
    page.family("dwcp_tls_certificate_expiry_timestamp_seconds");
    for what in ["server", "ca"] {
        // Of several CAs, report the one that expires first.
        let named = certificates.iter().filter(|certificate| certificate.name == what);
        if let Some(expires_s) = named.map(|certificate| certificate.expires_s).min() {
            page.sample(&[("cert", what)], expires_s as f64);
        }
    }
    if let Some(listener) = handle.listeners.metrics() {
        page.family("dwcp_metrics_listener_up")
            .sample(&[("port", &listener.port.to_string())], listener.is_bound);
    }
    page.family("dwcp_link_capacity_bytes_per_second");
    for nic in handle.nic_speeds.list() {
        page.sample(&[("device", &nic.device)], nic.bytes_per_s);
    }
}

pub(super) fn tunnels(page: &mut Page, state: &NodeState, config: &dwcp_config::Config) {
    let mut tunnels = state.tunnels.stats(config);
    // Skip blocked tunnels: they are not meant to listen, and may share their address with another tunnel.
    tunnels.retain(|tunnel| tunnel.state != TunnelState::Waiting || tunnel.last_error.is_none());
    let mut family = |name: &str, value: &dyn Fn(&TunnelStats) -> u64| {
        page.family(name);
        for tunnel in &tunnels {
            page.sample(&[("listen", &tunnel.listen), ("peer", &tunnel.peer)], value(tunnel));
        }
    };
    family("dwcp_tunnel_up", &|tunnel| u64::from(tunnel.state == TunnelState::Listening));
    family("dwcp_tunnel_connections", &|tunnel| u64::from(tunnel.connections));
    family("dwcp_tunnel_connections_total", &|tunnel| tunnel.connections_total);
    family("dwcp_tunnel_refused_total", &|tunnel| tunnel.refused_total);
    family("dwcp_tunnel_bytes_sent_total", &|tunnel| tunnel.bytes_sent);
    family("dwcp_tunnel_bytes_received_total", &|tunnel| tunnel.bytes_received);
    let mut family = |name: &str, value: &dyn Fn(&TunnelPeer) -> u64| {
        page.family(name);
        for peer in state.tunnels.peers() {
            page.sample(&[("peer", &peer.peer)], value(peer));
        }
    };
    family("dwcp_tunnel_peer_lanes", &|peer| u64::from(peer.lanes));
    family("dwcp_tunnel_peer_lanes_lost_total", &|peer| peer.lanes_lost);
    family("dwcp_tunnel_peer_accepted_total", &|peer| peer.accepted_total);
    family("dwcp_tunnel_peer_refused_total", &|peer| peer.refused_total);
}

pub(super) fn transfers(page: &mut Page, state: &NodeState) {
    let stats = state.dataplane.stats();
    let sum = |counter| stats.sum(counter);
    let finished = state.jobs.finished();
    page.one("dwcp_requests_total", finished.all);
    page.one("dwcp_errors_total", finished.failed);
    page.one("dwcp_request_errors_total", state.jobs.request_errors());
    page.one("dwcp_error_rate", state.dataplane.rates().error_percent());
    page.one("dwcp_fault_rate", state.dataplane.rates().fault_percent());
    page.family("dwcp_errors_by_type_total");
    for (kind, count) in [
        ("job", finished.failed),
        ("lane", sum(WorkerCounter::LanesLost)),
        ("protocol", sum(WorkerCounter::ProtocolErrors)),
        ("checksum", sum(WorkerCounter::CrcFailures)),
        ("integrity", sum(WorkerCounter::IntegrityFailures)),
    ] {
        page.sample(&[("component", "amst"), ("type", kind)], count);
    }
    page.one("dwcp_throughput_bytes", state.dataplane.rates().goodput());
    let integrity = sum(WorkerCounter::IntegrityFailures).wrapping_add(sum(WorkerCounter::CrcFailures));
    page.one("dwcp_integrity_failures_total", integrity);
    page.one("dwcp_transfers_active", state.jobs.active() as u64);
    page.family("dwcp_peers");
    for peer_state in [PeerState::Up, PeerState::Idle, PeerState::Down] {
        page.sample(&[("state", peer_state.name())], state.peers.count(peer_state) as u64);
    }
}

pub(super) fn components(page: &mut Page, reports: &[(Component, ComponentState)]) {
    page.family("dwcp_component_health");
    for (component, state) in reports {
        page.sample(&[("component", component.metric_name())], *state != ComponentState::Unhealthy);
    }
    page.family("dwcp_component_state");
    for (component, state) in reports {
        for candidate in dwcp_resilience::ComponentState::ALL {
            let labels = [("component", component.metric_name()), ("state", candidate.name())];
            page.sample(&labels, state.policy() == candidate);
        }
    }
    page.family("dwcp_manager_component_healthy");
    for (component, state) in reports {
        let is_exported = *component != Component::Control && *state != ComponentState::Disabled;
        if is_exported {
            page.sample(&[("component", component.name())], *state == ComponentState::Healthy);
        }
    }
}

pub(super) fn requests(page: &mut Page, handle: &MetricsHandle) {
    let HttpTotals { requests, latency_by_route, latency, rate_limited } = handle.http.totals();
    page.one("dwcp_http_rate_limited_total", rate_limited);
    page.family("dwcp_http_requests_total");
    for (labels, count) in requests {
        let code = labels.status.to_string();
        page.sample(&[("route", &labels.route), ("method", labels.method), ("code", &code)], count);
    }
    page.family("dwcp_http_request_duration_seconds");
    for (route, latency) in latency_by_route {
        page.histogram(&[("route", &route)], latency.snapshot());
    }
    page.family("dwcp_latency_seconds").histogram(&[], latency.snapshot());
    page.one("dwcp_latency_p99_ms", handle.http.latency_ms(handle.node.now().uptime, 0.99));
}

pub(super) fn resources(
    page: &mut Page,
    handle: &MetricsHandle,
    config: &dwcp_config::Config,
    uptime: Duration,
) {
    page.one("dwcp_cpu_limit_cores", handle.host_limits.cores(&config.resources));
    page.one("dwcp_memory_limit_bytes", HostLimits::memory_bytes(&config.resources));
    page.one(
        "dwcp_metrics_age_seconds",
        uptime.as_secs().saturating_sub(handle.health.latest().full.health.uptime_seconds),
    );
}

pub(super) fn process(page: &mut Page, uptime: Duration, dialect: &str) {
    // `cargo xtask build` sets this variable.
    let rustc = option_env!("DWCP_RUSTC").unwrap_or("unknown");
    let version = env!("CARGO_PKG_VERSION");
    let revision = dwcp_version::COMMIT;
    let labels = [("version", version), ("revision", revision), ("rustc", rustc), ("dialect", dialect)];
    page.family("dwcp_build_info").sample(&labels, true);
    page.one("dwcp_manager_uptime_seconds", uptime.as_secs_f64());
    let process = ProcessStats::read();
    page.one("dwcp_memory_allocated_bytes", dwcp_sys::process::allocated_bytes());
    page.one("dwcp_memory_resident_bytes", process.resident_bytes);
    page.one("dwcp_memory_mapped_bytes", process.mapped_bytes);
    page.one("process_start_time_seconds", started_s(uptime));
    page.one("process_cpu_seconds_total", process.cpu_s);
    page.one("process_resident_memory_bytes", process.resident_bytes);
    page.one("process_open_fds", process.open_fds);
    page.one("process_threads", process.threads);
}
