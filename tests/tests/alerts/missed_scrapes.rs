//! Every alert stays pending or firing while single scrapes fail. Each alert has a node of its own, whose problem lasts.
use serde_json::{Value, json};

use super::{rules, run_promtool};
use Course::{Constant, Rising, Step};

/// The values of a series, which is scraped once a minute.
#[derive(Clone, Copy)]
enum Course {
    Constant(f64),
    /// It grows by this much in each minute.
    Rising(f64),
    /// It changes from the first value to the second shortly before the observed minutes.
    Step(f64, f64),
}

const ERRORS: &str = "dwcp_errors_total";
const REQUESTS: (&str, Course) = ("dwcp_requests_total", Rising(1000.0));
const CONNECTED: &str = "dwcp_dataplane_connected";
const BACKLOGGED: (&str, Course) = ("dwcp_transport_backlogged", Constant(1.0));
const SLOW: (&str, Course) = ("dwcp_throughput_bytes", Constant(1.0));
const CAPACITY: (&str, Course) = ("dwcp_link_capacity_bytes_per_second", Constant(100.0));
const EXPIRY: &str = "dwcp_tls_certificate_expiry_timestamp_seconds";

/// An alert, and series that raise it. An alert with several causes has several rows.
#[rustfmt::skip]
const PROBLEMS: &[(&str, &[(&str, Course)])] = &[
    ("DWCPPeerHeldBack", &[("dwcp_peer_circuit_breaker_state", Constant(2.0))]),
    ("DWCPPeerHeldBack", &[("dwcp_peer_circuit_breaker_state", Constant(1.0)), ("dwcp_peer_circuit_breaker_failures_total", Rising(1.0))]),
    ("DWCPTransportFailed", &[("dwcp_manager_component_healthy,component='transport'", Constant(0.0)), (CONNECTED, Constant(0.0))]),
    ("DWCPComponentUnhealthy", &[("dwcp_component_health", Constant(0.0))]),
    ("DWCPHighErrorRate", &[(ERRORS, Rising(100.0)), REQUESTS]),
    ("DWCPErrorRatioCritical", &[(ERRORS, Rising(20.0)), REQUESTS]),
    ("DWCPErrorRatioWarning", &[(ERRORS, Rising(7.0)), REQUESTS]),
    ("DWCPHighLatencyCritical", &[("dwcp_latency_p99_ms", Constant(900.0))]),
    ("DWCPHighLatency", &[("dwcp_latency_p99_ms", Constant(200.0))]),
    ("DWCPHighDataLatency", &[("dwcp_data_latency_p99_ms", Constant(200.0))]),
    ("DWCPNoActiveStreams", &[("dwcp_amst_active_streams", Constant(0.0)), BACKLOGGED]),
    ("DWCPLowCompressionRatio", &[("dwcp_hde_compression_ratio", Constant(1.0))]),
    ("DWCPLowSavings", &[("dwcp_compression_ratio", Constant(1.0)), ("dwcp_mode_info,mode='internet'", Constant(1.0))]),
    ("DWCPLowDatacenterThroughput", &[SLOW, CAPACITY, BACKLOGGED, ("dwcp_mode_info,mode='datacenter'", Constant(1.0))]),
    ("DWCPLowThroughput", &[SLOW, CAPACITY, BACKLOGGED]),
    ("DWCPModeFlapping", &[("dwcp_amst_mode_transitions_total", Rising(2.0))]),
    ("DWCPPathDown", &[("dwcp_path_up,path='a'", Constant(0.0)), ("dwcp_path_failures_total,path='a'", Constant(1.0)), ("dwcp_path_up,path='b'", Constant(1.0))]),
    ("DWCPTunnelDown", &[("dwcp_tunnel_up", Constant(0.0)), (CONNECTED, Constant(1.0))]),
    ("DWCPRecoveryStorm", &[("dwcp_manager_recovery_attempts_total", Rising(30.0))]),
    ("DWCPRestarting", &[("process_start_time_seconds", Rising(60.0))]),
    ("DWCPPodCrashLoop", &[("kube_pod_container_status_restarts_total,container='dwcp-v3'", Rising(1.0))]),
    ("DWCPDataplaneRestarting", &[("dwcp_dataplane_restarts_total", Rising(1.0))]),
    ("DWCPDataplaneStuck", &[("dwcp_dataplane_heartbeat_age_seconds", Constant(9.0))]),
    ("DWCPCircuitBreakerOpen", &[("dwcp_manager_circuit_breaker_state", Constant(2.0))]),
    ("DWCPRecoveryInProgress", &[("dwcp_manager_recovery_attempts_total", Rising(1.0))]),
    ("DWCPCircuitBreakerHalfOpen", &[("dwcp_manager_circuit_breaker_state", Constant(1.0))]),
    ("DWCPMetricsDelayed", &[("dwcp_metrics_age_seconds", Constant(30.0))]),
    ("DWCPMetricsDelayed", &[("scrape_duration_seconds", Constant(7.0))]),
    ("DWCPConsensusDegraded", &[("dwcp_manager_component_healthy,component='consensus'", Constant(0.0))]),
    ("DWCPConsensusFailures", &[("dwcp_acp_consensus_failures_total", Rising(5.0))]),
    ("DWCPHighSyncLatency", &[("dwcp_ass_sync_latency_seconds,quantile='0.99'", Constant(2.0))]),
    ("DWCPConfigReloadFailed", &[("dwcp_config_last_reload_successful", Constant(0.0))]),
    ("DWCPCertExpired", &[(EXPIRY, Constant(0.0))]),
    ("DWCPCertExpiring", &[(EXPIRY, Constant(86400.0))]),
    ("DWCPAuthFailures", &[("dwcp_http_requests_total,code='401'", Rising(100.0))]),
    ("DWCPRolloutRolledBack", &[("dwcp_rollout_state,state='rolled_back'", Step(0.0, 1.0))]),
    ("DWCPModelUnusable", &[("dwcp_ml_model_unusable", Constant(1.0))]),
    ("DWCPBackupStale", &[("dwcp_backup_last_success_timestamp_seconds", Constant(-200_000.0))]),
    ("DWCPLowPredictionAccuracy", &[("dwcp_pba_prediction_skill", Constant(-1.0)), ("dwcp_pba_internet_predictions_total", Rising(1.0)), ("dwcp_pba_datacenter_predictions_total", Constant(0.0))]),
    ("DWCPScheduleOverdue", &[("dwcp_schedule_overdue", Constant(1.0))]),
    ("DWCPScheduleOverdue", &[("dwcp_incoming_schedule_overdue", Constant(1.0))]),
    ("DWCPScheduleFailed", &[("dwcp_schedule_failed", Constant(1.0))]),
    ("DWCPPromiseAtRisk", &[("dwcp_order_promises_at_risk", Constant(1.0))]),
    ("DWCPReleaseFailed", &[("dwcp_release_sites,state='failed'", Constant(1.0))]),
    ("DWCPSitesBehind", &[("dwcp_release_sites,state='absent'", Constant(1.0))]),
    ("DWCPReleaseStalled", &[("dwcp_release_sites_behind", Constant(1.0))]),
    ("DWCPCopiesMissing", &[("dwcp_itp_missing_copies", Constant(1.0))]),
    ("DWCPDataSetUnavailable", &[("dwcp_itp_unavailable_datasets", Constant(1.0))]),
    ("DWCPDataCorruption", &[("dwcp_integrity_failures_total", Rising(1.0))]),
    ("DWCPLeftDraining", &[("dwcp_draining", Constant(1.0))]),
    ("DWCPWorkBlocked", &[("dwcp_work_blocked,kind='transfer'", Constant(1.0))]),
    ("DWCPWorkFailed", &[("dwcp_work_failed_total,kind='order'", Step(1.0, 2.0))]),
    ("DWCPWorkFailed", &[("dwcp_work_failed_total,kind='order'", Constant(1.0)), ("dwcp_manager_uptime_seconds", Rising(40.0))]),
    ("DWCPComponentDegraded", &[("dwcp_component_state,state='degraded',component='amst'", Constant(1.0))]),
    ("DWCPComponentDegraded", &[("dwcp_component_state,state='degraded',component='ass'", Constant(1.0))]),
    ("DWCPRdmaDown", &[("dwcp_rdma_up", Step(1.0, 0.0))]),
    ("DWCPByzantineMember", &[("dwcp_acp_byzantine_suspects", Constant(1.0))]),
    ("DWCPCpuHigh", &[("process_cpu_seconds_total", Rising(1.0)), ("dwcp_dataplane_cpu_seconds_total", Rising(59.0)), ("dwcp_cpu_limit_cores", Constant(1.0))]),
    ("DWCPMemoryHigh", &[("process_resident_memory_bytes", Constant(1.0)), ("dwcp_dataplane_resident_memory_bytes", Constant(9.0)), ("dwcp_memory_limit_bytes", Constant(10.0))]),
];

/// The minutes whose scrapes fail. The test observes minutes 10 to 20.
const MISSED: [u32; 3] = [12, 16, 17];
const STEP_MINUTE: u32 = 8;

#[test]
fn every_alert_survives_missed_scrapes() {
    let file = rules().join("dwcp.rules.yml");
    let text = std::fs::read_to_string(&file).unwrap();
    for alert in text.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")) {
        // That alert is about the failed scrapes themselves.
        let is_covered = alert == "DWCPDown" || PROBLEMS.iter().any(|problem| problem.0 == alert);
        assert!(is_covered, "{alert} needs a row in PROBLEMS");
    }
    let (mut inputs, mut checks) = (Vec::new(), Vec::new());
    for (index, (alert, series)) in PROBLEMS.iter().enumerate() {
        let node = format!("job='dwcp{index}',instance='a'");
        inputs.push(input("up", &node, Constant(1.0), "0"));
        inputs.extend(series.iter().map(|(name, course)| input(name, &node, *course, "stale")));
        // The window has 20 evaluations, and none on its open end, which differs between versions of Prometheus.
        checks.push(json!({
            "expr": format!("sum(count_over_time(ALERTS{{alertname='{alert}',job='dwcp{index}'}}[9m45s]))"),
            "eval_time": "20m",
            "exp_samples": [{"labels": "{}", "value": 20}],
        }));
    }
    let test = json!({"interval": "1m", "input_series": inputs, "promql_expr_test": checks});
    let directory = tempfile::tempdir().unwrap();
    let tests = directory.path().join("tests.yml");
    let document = json!({"rule_files": [file], "evaluation_interval": "30s", "tests": [test]});
    std::fs::write(&tests, document.to_string()).unwrap();
    let Some((succeeded, text)) = run_promtool(&["test", "rules"], &tests) else { return };
    assert!(succeeded, "{text}");
}

/// `series` is a metric's name, which a comma and labels may follow.
fn input(series: &str, node: &str, course: Course, missed: &str) -> Value {
    let (name, labels) = series.split_once(',').unwrap_or((series, ""));
    let value = |minute: u32| match course {
        _ if MISSED.contains(&minute) => missed.to_owned(),
        Constant(value) => value.to_string(),
        Rising(rate) => (rate * f64::from(minute)).to_string(),
        Step(before, after) => (if minute < STEP_MINUTE { before } else { after }).to_string(),
    };
    json!({"series": format!("{name}{{{node},{labels}}}"), "values": Vec::from_iter((0..=20).map(value)).join(" ")})
}
