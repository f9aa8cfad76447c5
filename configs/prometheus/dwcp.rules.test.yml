# promtool test rules configs/prometheus/dwcp.rules.test.yml
rule_files: [dwcp.rules.yml]
evaluation_interval: 30s
tests:
  - name: an idle node raises nothing
    interval: 30s
    input_series:
      - {series: 'up{job="dwcp-manager",instance="a"}', values: '1x60'}
      - {series: 'dwcp_manager_circuit_breaker_state{job="dwcp-manager",instance="a"}', values: '0x60'}
      - {series: 'dwcp_peer_circuit_breaker_state{job="dwcp-manager",instance="a",peer="b"}', values: '0x60'}
      - {series: 'dwcp_manager_component_healthy{job="dwcp-manager",instance="a",component="transport"}', values: '1x60'}
      - {series: 'dwcp_manager_component_healthy{job="dwcp-manager",instance="a",component="consensus"}', values: '1x60'}
      - {series: 'dwcp_component_health{job="dwcp-manager",instance="a",component="amst"}', values: '1x60'}
      - {series: 'dwcp_component_health{job="dwcp-manager",instance="a",component="control"}', values: '1x60'}
      - {series: 'dwcp_errors_total{job="dwcp-manager",instance="a"}', values: '0x60'}
      - {series: 'dwcp_requests_total{job="dwcp-manager",instance="a"}', values: '0x60'}
      - {series: 'dwcp_amst_active_streams{job="dwcp-manager",instance="a"}', values: '0x60'}
      - {series: 'dwcp_transport_backlogged{job="dwcp-manager",instance="a"}', values: '0x60'}
      - {series: 'dwcp_hde_compression_ratio{job="dwcp-manager",instance="a"}', values: 'NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN'}
      - {series: 'dwcp_throughput_bytes{job="dwcp-manager",instance="a"}', values: 'NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN'}
      - {series: 'dwcp_link_capacity_bytes_per_second{job="dwcp-manager",instance="a",device="eth0"}', values: '1250000000x60'}
      - {series: 'dwcp_amst_mode_transitions_total{job="dwcp-manager",instance="a"}', values: '0x60'}
      - {series: 'dwcp_manager_recovery_attempts_total{job="dwcp-manager",instance="a"}', values: '0x60'}
      - {series: 'process_start_time_seconds{job="dwcp-manager",instance="a"}', values: '1000x60'}
      - {series: 'dwcp_dataplane_restarts_total{job="dwcp-manager",instance="a"}', values: '0x60'}
      - {series: 'dwcp_dataplane_connected{job="dwcp-manager",instance="a"}', values: '1x60'}
      - {series: 'dwcp_dataplane_heartbeat_age_seconds{job="dwcp-manager",instance="a"}', values: '0.1x60'}
      - {series: 'dwcp_config_last_reload_successful{job="dwcp-manager",instance="a"}', values: '1x60'}
      - {series: 'dwcp_integrity_failures_total{job="dwcp-manager",instance="a"}', values: '0x60'}
      - {series: 'dwcp_dataplane_resident_memory_bytes{job="dwcp-manager",instance="a"}', values: '100000000x60'}
      - {series: 'dwcp_latency_p99_ms{job="dwcp-manager",instance="a"}', values: '5x60'}
      - {series: 'dwcp_http_requests_total{job="dwcp-manager",instance="a",route="/health",method="GET",code="200"}', values: '0+30x60'}
      - {series: 'dwcp_http_requests_total{job="dwcp-manager",instance="a",route="/metrics",method="GET",code="401"}', values: '0+1x60'}
      - {series: 'dwcp_backup_last_success_timestamp_seconds{job="dwcp-manager",instance="a"}', values: '0x60'}
      - {series: 'process_cpu_seconds_total{job="dwcp-manager",instance="a"}', values: '0+1x60'}
      - {series: 'dwcp_tls_certificate_expiry_timestamp_seconds{job="dwcp-manager",instance="a",cert="server"}', values: '7776000x60'}
      - {series: 'dwcp_tunnel_up{job="dwcp-manager",instance="a",listen="127.0.0.1:5433",peer="b"}', values: '1x60'}
    promql_expr_test:
      - {expr: 'count(ALERTS) or vector(0)', eval_time: 29m, exp_samples: [{labels: '{}', value: 0}]}
  - name: a disabled node raises nothing
    interval: 30s
    input_series:
      - {series: 'up{job="dwcp-manager",instance="a"}', values: '1x60'}
      - {series: 'dwcp_enabled{job="dwcp-manager",instance="a"}', values: '0x60'}
      - {series: 'dwcp_manager_circuit_breaker_state{job="dwcp-manager",instance="a"}', values: '0x60'}
      - {series: 'dwcp_transport_backlogged{job="dwcp-manager",instance="a"}', values: '0x60'}
      - {series: 'dwcp_dataplane_connected{job="dwcp-manager",instance="a"}', values: '1x60'}
    promql_expr_test:
      - {expr: 'count(ALERTS) or vector(0)', eval_time: 29m, exp_samples: [{labels: '{}', value: 0}]}
  - name: a node that is gone, and one whose breakers are open
    interval: 30s
    input_series:
      - {series: 'up{job="dwcp-manager",instance="a"}', values: '1 0x60'}
      - {series: 'dwcp_manager_circuit_breaker_state{job="dwcp-manager",instance="b"}', values: '0 2x60'}
      - {series: 'dwcp_manager_circuit_breaker_state{job="dwcp-manager",instance="c"}', values: '1x60'}
      - {series: 'dwcp_peer_circuit_breaker_state{job="dwcp-manager",instance="b",peer="paris"}', values: '2x60'}
      - {series: 'dwcp_manager_component_healthy{job="dwcp-manager",instance="b",component="transport"}', values: '0x60'}
      - {series: 'dwcp_dataplane_connected{job="dwcp-manager",instance="b"}', values: '0x60'}
      - {series: 'dwcp_component_health{job="dwcp-manager",instance="b",component="amst"}', values: '0x60'}
      - {series: 'process_start_time_seconds{job="dwcp-manager",instance="b"}', values: '1x20 2x20 3x20'}
      - {series: 'dwcp_dataplane_heartbeat_age_seconds{job="dwcp-manager",instance="b"}', values: '9x60'}
    promql_expr_test:
      - expr: 'sum by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="DWCPDown", instance="a"}', value: 1}
          - {labels: '{alertname="DWCPCircuitBreakerHalfOpen", instance="c"}', value: 1}
          - {labels: '{alertname="DWCPPeerHeldBack", instance="b"}', value: 1}
          - {labels: '{alertname="DWCPTransportFailed", instance="b"}', value: 1}
          - {labels: '{alertname="DWCPComponentUnhealthy", instance="b"}', value: 1}
          - {labels: '{alertname="DWCPDataplaneStuck", instance="b"}', value: 1}
  - name: failures, corruption, storms, restarts
    interval: 30s
    input_series:
      - {series: 'dwcp_errors_total{job="dwcp-manager",instance="a"}', values: '0+2x60'}
      - {series: 'dwcp_requests_total{job="dwcp-manager",instance="a"}', values: '0+10x60'}
      - {series: 'dwcp_integrity_failures_total{job="dwcp-manager",instance="b"}', values: '0+1x60'}
      - {series: 'dwcp_manager_recovery_attempts_total{job="dwcp-manager",instance="b"}', values: '0+10x60'}
      - {series: 'dwcp_dataplane_restarts_total{job="dwcp-manager",instance="b"}', values: '0+1x60'}
      - {series: 'dwcp_config_last_reload_successful{job="dwcp-manager",instance="b"}', values: '0x60'}
      - {series: 'dwcp_amst_mode_transitions_total{job="dwcp-manager",instance="b"}', values: '0+1x60'}
      - {series: 'dwcp_dataplane_resident_memory_bytes{job="dwcp-manager",instance="b"}', values: '900000000x60'}
      - {series: 'dwcp_hde_compression_ratio{job="dwcp-manager",instance="b"}', values: '1.5x60'}
    promql_expr_test:
      - expr: 'sum by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 25m
        exp_samples:
          - {labels: '{alertname="DWCPHighErrorRate", instance="a"}', value: 1}
          - {labels: '{alertname="DWCPDataCorruption", instance="b"}', value: 1}
          - {labels: '{alertname="DWCPRecoveryStorm", instance="b"}', value: 1}
          - {labels: '{alertname="DWCPDataplaneRestarting", instance="b"}', value: 1}
          - {labels: '{alertname="DWCPConfigReloadFailed", instance="b"}', value: 1}
          - {labels: '{alertname="DWCPModeFlapping", instance="b"}', value: 1}
          - {labels: '{alertname="DWCPMemoryHigh", instance="b"}', value: 1}
          - {labels: '{alertname="DWCPLowCompressionRatio", instance="b"}', value: 1}
  - name: a cluster that is stuck, requests that are slow or not allowed, a processor in use
    interval: 30s
    input_series:
      - {series: 'dwcp_ass_sync_latency_seconds{job="dwcp-manager",instance="a",quantile="0.99"}', values: '2x60'}
      - {series: 'dwcp_acp_consensus_failures_total{job="dwcp-manager",instance="a",group="cluster"}', values: '0+1x60'}
      - {series: 'dwcp_latency_p99_ms{job="dwcp-manager",instance="a"}', values: '200x60'}
      - {series: 'dwcp_latency_p99_ms{job="dwcp-manager",instance="b"}', values: '1000x60'}
      - {series: 'dwcp_http_requests_total{job="dwcp-manager",instance="b",route="/api/v1/dwcp/status",method="GET",code="401"}', values: '0+20x60'}
      - {series: 'process_cpu_seconds_total{job="dwcp-manager",instance="b"}', values: '0+29x60'}
      - {series: 'dwcp_errors_total{job="dwcp-manager",instance="b"}', values: '0+2x60'}
      - {series: 'dwcp_requests_total{job="dwcp-manager",instance="b"}', values: '0+10x60'}
      - {series: 'dwcp_compression_ratio{job="dwcp-manager",instance="a"}', values: '50x60'}
      - {series: 'dwcp_compression_ratio{job="dwcp-manager",instance="b"}', values: '50x60'}
      - {series: 'dwcp_mode_info{job="dwcp-manager",instance="a",mode="internet"}', values: '1x60'}
      - {series: 'dwcp_mode_info{job="dwcp-manager",instance="b",mode="internet"}', values: '0x60'}
    promql_expr_test:
      - expr: 'sum by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 25m
        exp_samples:
          - {labels: '{alertname="DWCPHighSyncLatency", instance="a"}', value: 1}
          - {labels: '{alertname="DWCPConsensusFailures", instance="a"}', value: 1}
          - {labels: '{alertname="DWCPHighLatency", instance="a"}', value: 1}
          - {labels: '{alertname="DWCPHighLatencyCritical", instance="b"}', value: 1}
          - {labels: '{alertname="DWCPAuthFailures", instance="b"}', value: 1}
          - {labels: '{alertname="DWCPCpuHigh", instance="b"}', value: 1}
          - {labels: '{alertname="DWCPHighErrorRate", instance="b"}', value: 1}
          - {labels: '{alertname="DWCPLowSavings", instance="a"}', value: 1}
  - name: resources count against their limits, and late metrics, a slow data path and a single recovery are reported
    interval: 30s
    input_series:
      - {series: 'process_cpu_seconds_total{job="dwcp-manager",instance="a"}', values: '0+3x60'}
      - {series: 'dwcp_dataplane_cpu_seconds_total{job="dwcp-manager",instance="a"}', values: '0+105x60'}
      - {series: 'dwcp_cpu_limit_cores{job="dwcp-manager",instance="a"}', values: '4x60'}
      - {series: 'process_resident_memory_bytes{job="dwcp-manager",instance="a"}', values: '100000000x60'}
      - {series: 'dwcp_dataplane_resident_memory_bytes{job="dwcp-manager",instance="a"}', values: '800000000x60'}
      - {series: 'dwcp_memory_limit_bytes{job="dwcp-manager",instance="a"}', values: '1000000000x60'}
      - {series: 'process_cpu_seconds_total{job="dwcp-manager",instance="b"}', values: '0+3x60'}
      - {series: 'dwcp_dataplane_cpu_seconds_total{job="dwcp-manager",instance="b"}', values: '0+105x60'}
      - {series: 'dwcp_cpu_limit_cores{job="dwcp-manager",instance="b"}', values: '16x60'}
      - {series: 'process_resident_memory_bytes{job="dwcp-manager",instance="b"}', values: '100000000x60'}
      - {series: 'dwcp_dataplane_resident_memory_bytes{job="dwcp-manager",instance="b"}', values: '800000000x60'}
      - {series: 'dwcp_memory_limit_bytes{job="dwcp-manager",instance="b"}', values: '4000000000x60'}
      - {series: 'dwcp_metrics_age_seconds{job="dwcp-manager",instance="a"}', values: '30x60'}
      - {series: 'dwcp_metrics_age_seconds{job="dwcp-manager",instance="b"}', values: '1x60'}
      - {series: 'scrape_duration_seconds{job="dwcp-manager",instance="c"}', values: '7x60'}
      - {series: 'up{job="dwcp-manager",instance="c"}', values: '1x60'}
      - {series: 'dwcp_data_latency_p99_ms{job="dwcp-manager",instance="a"}', values: '250x60'}
      - {series: 'dwcp_data_latency_p99_ms{job="dwcp-manager",instance="b"}', values: '50x60'}
      - {series: 'dwcp_manager_recovery_attempts_total{job="dwcp-manager",instance="c"}', values: '0x48 1x12'}
      - {series: 'dwcp_throughput_bytes{job="dwcp-manager",instance="d"}', values: '900000000x60'}
      - {series: 'dwcp_link_capacity_bytes_per_second{job="dwcp-manager",instance="d",device="eth0"}', values: '1250000000x60'}
      - {series: 'dwcp_transport_backlogged{job="dwcp-manager",instance="d"}', values: '1x60'}
      - {series: 'dwcp_mode_info{job="dwcp-manager",instance="d",mode="datacenter"}', values: '1x60'}
      - {series: 'dwcp_throughput_bytes{job="dwcp-manager",instance="e"}', values: '1100000000x60'}
      - {series: 'dwcp_link_capacity_bytes_per_second{job="dwcp-manager",instance="e",device="eth0"}', values: '1250000000x60'}
      - {series: 'dwcp_transport_backlogged{job="dwcp-manager",instance="e"}', values: '1x60'}
      - {series: 'dwcp_mode_info{job="dwcp-manager",instance="e",mode="datacenter"}', values: '1x60'}
      - {series: 'dwcp_throughput_bytes{job="dwcp-manager",instance="f"}', values: '1000000x60'}
      - {series: 'dwcp_link_capacity_bytes_per_second{job="dwcp-manager",instance="f",device="eth0"}', values: '1250000000x60'}
      - {series: 'dwcp_transport_backlogged{job="dwcp-manager",instance="f"}', values: '1x60'}
      - {series: 'dwcp_mode_info{job="dwcp-manager",instance="f",mode="datacenter"}', values: '1x60'}
      - {series: 'dwcp_rollout_state{job="dwcp-manager",instance="a",state="rolled_back"}', values: '0x30 1x30'}
      - {series: 'dwcp_rollout_state{job="dwcp-manager",instance="b",state="rolled_back"}', values: '1x60'}
      - {series: 'kube_pod_container_status_restarts_total{instance="k",pod="dwcp-0",container="dwcp-v3"}', values: '0x30 1x5 2x25'}
      - {series: 'kube_pod_container_status_restarts_total{instance="l",pod="dwcp-1",container="dwcp-v3"}', values: '0x30 1x30'}
    promql_expr_test:
      - expr: 'sum by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 25m
        exp_samples:
          - {labels: '{alertname="DWCPCpuHigh", instance="a"}', value: 1}
          - {labels: '{alertname="DWCPMemoryHigh", instance="a"}', value: 1}
          - {labels: '{alertname="DWCPMetricsDelayed", instance="a"}', value: 1}
          - {labels: '{alertname="DWCPMetricsDelayed", instance="c"}', value: 1}
          - {labels: '{alertname="DWCPHighDataLatency", instance="a"}', value: 1}
          - {labels: '{alertname="DWCPRecoveryInProgress", instance="c"}', value: 1}
          - {labels: '{alertname="DWCPLowDatacenterThroughput", instance="d"}', value: 1}
          - {labels: '{alertname="DWCPLowDatacenterThroughput", instance="f"}', value: 1}
          - {labels: '{alertname="DWCPRolloutRolledBack", instance="a"}', value: 1}
          - {labels: '{alertname="DWCPPodCrashLoop", instance="k"}', value: 1}
  - name: a member of a cluster whose port is taken, and one that has just been started
    interval: 30s
    input_series:
      - {series: 'dwcp_manager_component_healthy{job="dwcp-manager",instance="a",component="consensus"}', values: '0x20'}
      - {series: 'dwcp_component_health{job="dwcp-manager",instance="a",component="acp"}', values: '1x20'}
      - {series: 'dwcp_manager_component_healthy{job="dwcp-manager",instance="b",component="consensus"}', values: '0 0 1x18'}
    promql_expr_test:
      - expr: 'sum by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="DWCPConsensusDegraded", instance="a"}', value: 1}
  - name: a tunnel whose port is taken, and one that has no dataplane
    interval: 30s
    input_series:
      - {series: 'dwcp_tunnel_up{job="dwcp-manager",instance="a",listen="127.0.0.1:5433",peer="b"}', values: '0x60'}
      - {series: 'dwcp_tunnel_up{job="dwcp-manager",instance="a",listen="127.0.0.1:5434",peer="b"}', values: '1x60'}
      - {series: 'dwcp_tunnel_up{job="dwcp-manager",instance="b",listen="127.0.0.1:5433",peer="a"}', values: '0x60'}
      - {series: 'dwcp_dataplane_connected{job="dwcp-manager",instance="a"}', values: '1x60'}
      - {series: 'dwcp_dataplane_connected{job="dwcp-manager",instance="b"}', values: '0x60'}
    promql_expr_test:
      - expr: 'sum by (alertname, instance, listen) (ALERTS{alertstate="firing"})'
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="DWCPTunnelDown", instance="a", listen="127.0.0.1:5433"}', value: 1}
  - name: an unusable model
    interval: 30s
    input_series:
      - {series: 'dwcp_ml_model_unusable{job="dwcp-manager",instance="a",component="predictor"}', values: '1x20'}
      - {series: 'dwcp_ml_model_unusable{job="dwcp-manager",instance="a",component="allocator"}', values: '0x20'}
    promql_expr_test:
      - expr: 'sum by (alertname, component) (ALERTS{alertstate="firing"})'
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="DWCPModelUnusable", component="predictor"}', value: 1}
  - name: forecasts that are poor, poorly calibrated, good, and poor but idle
    interval: 30s
    input_series:
      - {series: 'dwcp_pba_prediction_skill{job="dwcp-manager",instance="a"}', values: '-0.2+0x80'}
      - {series: 'dwcp_pba_prediction_coverage{job="dwcp-manager",instance="a"}', values: '0.95+0x80'}
      - {series: 'dwcp_pba_internet_predictions_total{job="dwcp-manager",instance="a"}', values: '0+1x80'}
      - {series: 'dwcp_pba_datacenter_predictions_total{job="dwcp-manager",instance="a"}', values: '0x80'}
      - {series: 'dwcp_pba_prediction_skill{job="dwcp-manager",instance="b"}', values: '0.3+0x80'}
      - {series: 'dwcp_pba_prediction_coverage{job="dwcp-manager",instance="b"}', values: '0.7+0x80'}
      - {series: 'dwcp_pba_internet_predictions_total{job="dwcp-manager",instance="b"}', values: '0+1x80'}
      - {series: 'dwcp_pba_datacenter_predictions_total{job="dwcp-manager",instance="b"}', values: '0x80'}
      - {series: 'dwcp_pba_prediction_skill{job="dwcp-manager",instance="c"}', values: '0.3+0x80'}
      - {series: 'dwcp_pba_prediction_coverage{job="dwcp-manager",instance="c"}', values: '0.95+0x80'}
      - {series: 'dwcp_pba_internet_predictions_total{job="dwcp-manager",instance="c"}', values: '0+1x80'}
      - {series: 'dwcp_pba_datacenter_predictions_total{job="dwcp-manager",instance="c"}', values: '0x80'}
      - {series: 'dwcp_pba_prediction_skill{job="dwcp-manager",instance="d"}', values: '-0.2+0x80'}
      - {series: 'dwcp_pba_prediction_coverage{job="dwcp-manager",instance="d"}', values: '0.7+0x80'}
      - {series: 'dwcp_pba_internet_predictions_total{job="dwcp-manager",instance="d"}', values: '500x80'}
      - {series: 'dwcp_pba_datacenter_predictions_total{job="dwcp-manager",instance="d"}', values: '0x80'}
    promql_expr_test:
      - expr: 'sum by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="DWCPLowPredictionAccuracy", instance="a"}', value: 1}
          - {labels: '{alertname="DWCPLowPredictionAccuracy", instance="b"}', value: 1}
  - name: transfers that do not move
    interval: 30s
    input_series:
      - {series: 'dwcp_amst_active_streams{job="dwcp-manager",instance="a"}', values: '0x60'}
      - {series: 'dwcp_transport_backlogged{job="dwcp-manager",instance="a"}', values: '1x60'}
      - {series: 'dwcp_throughput_bytes{job="dwcp-manager",instance="a"}', values: '1000000x60'}
      - {series: 'dwcp_link_capacity_bytes_per_second{job="dwcp-manager",instance="a",device="eth0"}', values: '1250000000x60'}
    promql_expr_test:
      - expr: 'sum by (alertname, severity) (ALERTS{alertstate="firing"})'
        eval_time: 25m
        exp_samples:
          - {labels: '{alertname="DWCPNoActiveStreams", severity="warning"}', value: 1}
          - {labels: '{alertname="DWCPLowThroughput", severity="info"}', value: 1}
  - name: a peer that is dead all night, and a dataplane that does not come back, scraped every 15 s
    interval: 15s
    input_series:
      - {series: 'dwcp_peer_circuit_breaker_state{job="dwcp-manager",instance="a",peer="c"}', values: '2 2 1 1 2 2 1 1 2 2 1 1 2 2 1 1 2 2 1 1 2 2 1 1 2 2 1 1 2 2 1 1 2 2 1 1 2 2 1 1 2 2 1 1 2 2 1 1 2 2 1 1 2 2 1 1 2 2 1 1 2 2 1 1'}
      - {series: 'dwcp_peer_circuit_breaker_failures_total{job="dwcp-manager",instance="a",peer="c"}', values: '5x3 6x3 7x3 8x3 9x3 10x3 11x3 12x3 13x3 14x3 15x3 16x3 17x3 18x3 19x3 20x3'}
      - {series: 'dwcp_transport_backlogged{job="dwcp-manager",instance="a"}', values: '0 0 1 1 0 0 1 1 0 0 1 1 0 0 1 1 0 0 1 1 0 0 1 1 0 0 1 1 0 0 1 1 0 0 1 1 0 0 1 1 0 0 1 1 0 0 1 1 0 0 1 1 0 0 1 1 0 0 1 1 0 0 1 1'}
      - {series: 'dwcp_amst_active_streams{job="dwcp-manager",instance="a"}', values: '0x63'}
      - {series: 'dwcp_transport_backlogged{job="dwcp-manager",instance="d"}', values: '0 0 1 1 0 0 1 1 0 0 1 1 0 0 1 1 0 0 1 1 0 0 1 1 0 0 1 1 0 0 1 1 0 0 1 1 0 0 1 1 0 0 1 1 0 0 1 1 0 0 1 1 0 0 1 1 0 0 1 1 0 0 1 1'}
      - {series: 'dwcp_amst_active_streams{job="dwcp-manager",instance="d"}', values: '0x63'}
      - {series: 'dwcp_errors_total{job="dwcp-manager",instance="a"}', values: '0x63'}
      - {series: 'dwcp_requests_total{job="dwcp-manager",instance="a"}', values: '0x63'}
      - {series: 'dwcp_manager_circuit_breaker_state{job="dwcp-manager",instance="b"}', values: '2 2 1 2 2 1 2 2 1 2 2 1 2 2 1 2 2 1 2 2 1 2 2 1 2 2 1 2 2 1 2 2 1 2 2 1 2 2 1 2 2 1 2 2 1 2 2 1 2 2 1 2 2 1 2 2 1 2 2 1 2 2 1'}
    promql_expr_test:
      - expr: 'sum by (alertname, instance, peer) (ALERTS{alertstate="firing"})'
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="DWCPPeerHeldBack", instance="a", peer="c"}', value: 1}
          - {labels: '{alertname="DWCPNoActiveStreams", instance="d"}', value: 1}
          - {labels: '{alertname="DWCPCircuitBreakerOpen", instance="b"}', value: 1}
  - name: scraped once a minute, a peer of which only probes are seen, and one that is back
    interval: 1m
    input_series:
      - {series: 'dwcp_peer_circuit_breaker_state{job="dwcp-manager",instance="a",peer="c"}', values: '1x20'}
      - {series: 'dwcp_peer_circuit_breaker_failures_total{job="dwcp-manager",instance="a",peer="c"}', values: '5+1x20'}
      - {series: 'dwcp_peer_circuit_breaker_state{job="dwcp-manager",instance="a",peer="d"}', values: '1x20'}
      - {series: 'dwcp_peer_circuit_breaker_failures_total{job="dwcp-manager",instance="a",peer="d"}', values: '5x20'}
    promql_expr_test:
      - expr: 'sum by (alertname, peer) (ALERTS{alertstate="firing"})'
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="DWCPPeerHeldBack", peer="c"}', value: 1}
  - name: a lost copy that is repaired in time, and a data set without a reachable copy
    interval: 1m
    input_series:
      - {series: 'dwcp_itp_missing_copies{job="dwcp-manager",instance="a"}', values: '0x25 1x40 0x10'}
      - {series: 'dwcp_itp_missing_copies{job="dwcp-manager",instance="b"}', values: '2x70'}
      - {series: 'dwcp_itp_unavailable_datasets{job="dwcp-manager",instance="b"}', values: '1x70'}
    promql_expr_test:
      - expr: 'sum by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 65m
        exp_samples:
          - {labels: '{alertname="DWCPCopiesMissing", instance="b"}', value: 1}
          - {labels: '{alertname="DWCPDataSetUnavailable", instance="b"}', value: 1}
  - name: a path that fails, one that has never worked, and a peer that fails
    interval: 1m
    input_series:
      - {series: 'dwcp_path_up{job="dwcp-manager",instance="a",peer="b",path="fibre",uplink="wan0"}', values: '0x10'}
      - {series: 'dwcp_path_failures_total{job="dwcp-manager",instance="a",peer="b",path="fibre",uplink="wan0"}', values: '1x10'}
      - {series: 'dwcp_path_up{job="dwcp-manager",instance="a",peer="b",path="dsl",uplink="wan0"}', values: '1x10'}
      - {series: 'dwcp_path_failures_total{job="dwcp-manager",instance="a",peer="b",path="dsl",uplink="wan0"}', values: '1x10'}
      - {series: 'dwcp_path_up{job="dwcp-manager",instance="a",peer="b",path="lan",uplink="wan0"}', values: '0x10'}
      - {series: 'dwcp_path_failures_total{job="dwcp-manager",instance="a",peer="b",path="lan",uplink="wan0"}', values: '0x10'}
      - {series: 'dwcp_path_up{job="dwcp-manager",instance="a",peer="c",path="fibre",uplink="wan0"}', values: '0x10'}
      - {series: 'dwcp_path_failures_total{job="dwcp-manager",instance="a",peer="c",path="fibre",uplink="wan0"}', values: '1x10'}
    promql_expr_test:
      - expr: 'sum by (alertname, peer, path) (ALERTS{alertstate="firing",path!=""})'
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="DWCPPathDown", peer="b", path="fibre"}', value: 1}
  - name: one transfer a night, which fails
    interval: 30s
    input_series:
      - {series: 'dwcp_errors_total{job="dwcp-manager",instance="a"}', values: '0x20 1x40'}
      - {series: 'dwcp_requests_total{job="dwcp-manager",instance="a"}', values: '5x20 6x40'}
    promql_expr_test:
      - expr: 'sum by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="DWCPErrorRatioWarning"}', value: 1}
  - name: a restart of control
    interval: 30s
    input_series:
      - {series: 'process_start_time_seconds{job="dwcp-manager",instance="a"}', values: '1x5 2x5 3x10'}
    promql_expr_test:
      - expr: 'sum by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="DWCPRestarting"}', value: 1}
  - name: certificates that expire, a week and ten minutes after the start
    interval: 30s
    input_series:
      - {series: 'dwcp_tls_certificate_expiry_timestamp_seconds{job="dwcp-manager",instance="a",cert="server"}', values: '604800x60'}
      - {series: 'dwcp_tls_certificate_expiry_timestamp_seconds{job="dwcp-manager",instance="a",cert="ca"}', values: '600x60'}
    promql_expr_test:
      - expr: 'sum by (alertname, cert) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="DWCPCertExpiring", cert="server"}', value: 1}
          - {labels: '{alertname="DWCPCertExpired", cert="ca"}', value: 1}
  - name: one restart of the dataplane raises nothing, two page
    interval: 15s
    input_series:
      - {series: 'dwcp_dataplane_restarts_total{job="dwcp-manager",instance="a"}', values: '0x100 1x100'}
      - {series: 'dwcp_dataplane_restarts_total{job="dwcp-manager",instance="b"}', values: '0x100 1x10 2x90'}
    promql_expr_test:
      - expr: 'max by (alertname, instance) (max_over_time(ALERTS{alertstate="firing"}[1h]))'
        eval_time: 45m
        exp_samples:
          - {labels: '{alertname="DWCPDataplaneRestarting", instance="b"}', value: 1}
  - name: five typos only warn, five faults page once, and typos hide no faults
    interval: 30s
    input_series:
      - {series: 'dwcp_errors_total{job="dwcp-manager",instance="a"}', values: '0x40 5x40'}
      - {series: 'dwcp_request_errors_total{job="dwcp-manager",instance="a"}', values: '0x40 5x40'}
      - {series: 'dwcp_requests_total{job="dwcp-manager",instance="a"}', values: '0x40 5x40'}
      - {series: 'dwcp_errors_total{job="dwcp-manager",instance="b"}', values: '0x40 5x40'}
      - {series: 'dwcp_request_errors_total{job="dwcp-manager",instance="b"}', values: '0x80'}
      - {series: 'dwcp_requests_total{job="dwcp-manager",instance="b"}', values: '0x40 5x40'}
      - {series: 'dwcp_errors_total{job="dwcp-manager",instance="c"}', values: '0x40 7x40'}
      - {series: 'dwcp_request_errors_total{job="dwcp-manager",instance="c"}', values: '0x40 5x40'}
      - {series: 'dwcp_requests_total{job="dwcp-manager",instance="c"}', values: '0x40 7x40'}
    promql_expr_test:
      - expr: 'max by (alertname, instance) (max_over_time(ALERTS{alertstate="firing"}[1h]))'
        eval_time: 40m
        exp_samples:
          - {labels: '{alertname="DWCPErrorRatioWarning", instance="a"}', value: 1}
          - {labels: '{alertname="DWCPHighErrorRate", instance="b"}', value: 1}
          - {labels: '{alertname="DWCPHighErrorRate", instance="c"}', value: 1}
  - name: a steady 2 % of faults pages once; a ratio that falls from 10 % to 2 % pages once and then warns
    interval: 30s
    input_series:
      - {series: 'dwcp_errors_total{job="dwcp-manager",instance="a"}', values: '0+2x70'}
      - {series: 'dwcp_request_errors_total{job="dwcp-manager",instance="a"}', values: '0x70'}
      - {series: 'dwcp_requests_total{job="dwcp-manager",instance="a"}', values: '0+100x70'}
      - {series: 'dwcp_errors_total{job="dwcp-manager",instance="b"}', values: '0+10x30 302+2x39'}
      - {series: 'dwcp_request_errors_total{job="dwcp-manager",instance="b"}', values: '0x70'}
      - {series: 'dwcp_requests_total{job="dwcp-manager",instance="b"}', values: '0+100x70'}
    promql_expr_test:
      - expr: 'max by (alertname, instance) (max_over_time(ALERTS{alertstate="firing"}[1h]))'
        eval_time: 35m
        exp_samples:
          - {labels: '{alertname="DWCPErrorRatioCritical", instance="a"}', value: 1}
          - {labels: '{alertname="DWCPHighErrorRate", instance="b"}', value: 1}
          - {labels: '{alertname="DWCPErrorRatioWarning", instance="b"}', value: 1}
  - name: a promise at risk alerts immediately, once for all members, and only while it is at risk
    interval: 30s
    input_series:
      - {series: 'dwcp_order_promises_at_risk{job="dwcp-manager",instance="a"}', values: '0 0 1 1 0'}
      - {series: 'dwcp_order_promises_at_risk{job="dwcp-manager",instance="b"}', values: '0 0 1 1 0'}
    alert_rule_test:
      - {eval_time: 30s, alertname: DWCPPromiseAtRisk, exp_alerts: []}
      - eval_time: 1m
        alertname: DWCPPromiseAtRisk
        exp_alerts:
          - exp_labels: {job: dwcp-manager, severity: warning, priority: P1}
            exp_annotations:
              summary: "Orders that may miss their promised deadline: 1"
              runbook_url: docs/runbook.md#dwcppromiseatrisk
      - {eval_time: 2m, alertname: DWCPPromiseAtRisk, exp_alerts: []}
  - name: blocked work raises one alert, also across a retry
    interval: 30s
    input_series:
      - {series: 'dwcp_work_blocked{job="dwcp",instance="full",kind="transfer",cause="no_space"}', values: '1x10 stale 1x15 stale'}
      - {series: 'dwcp_work_blocked{job="dwcp",instance="brief",kind="transfer",cause="unreachable"}', values: '_x14 1x10 stale'}
      - {series: 'dwcp_work_blocked{job="dwcp",instance="drained",kind="watch",cause="postponed"}', values: '1x26 stale'}
      - {series: 'dwcp_draining{job="dwcp",instance="drained"}', values: '1x26 0x30'}
      - {series: 'dwcp_work_blocked{job="dwcp",instance="frozen",kind="storage",cause="timeout"}', values: '1x26 stale'}
      - {series: 'dwcp_component_state{job="dwcp",instance="frozen",component="amst",state="degraded"}', values: '1x26 0x30'}
    promql_expr_test:
      - expr: 'sum by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 12m
        exp_samples:
          - {labels: '{alertname="DWCPWorkBlocked", instance="full"}', value: 1}
          - {labels: '{alertname="DWCPLeftDraining", instance="drained"}', value: 1}
          - {labels: '{alertname="DWCPWorkBlocked", instance="frozen"}', value: 1}
      - expr: 'sum by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 16m
        exp_samples: []
  - name: the first failure of its kind is seen, and an old one is not
    interval: 30s
    input_series:
      - {series: 'dwcp_manager_uptime_seconds{job="dwcp",instance="first"}', values: '5000+30x60'}
      - {series: 'dwcp_work_failed_total{job="dwcp",instance="first",kind="order",cause="hook_failed"}', values: '_x4 1x56'}
      - {series: 'dwcp_manager_uptime_seconds{job="dwcp",instance="second"}', values: '5000+30x60'}
      - {series: 'dwcp_work_failed_total{job="dwcp",instance="second",kind="order",cause="hook_failed"}', values: '1x3 2x56'}
      - {series: 'dwcp_manager_uptime_seconds{job="dwcp",instance="old"}', values: '5000+30x60'}
      - {series: 'dwcp_work_failed_total{job="dwcp",instance="old",kind="order",cause="hook_failed"}', values: '3x60'}
      - {series: 'dwcp_manager_uptime_seconds{job="dwcp",instance="restarted"}', values: '5000+30x3 10+30x56'}
      - {series: 'dwcp_work_failed_total{job="dwcp",instance="restarted",kind="order",cause="hook_failed"}', values: '1x60'}
      - {series: 'dwcp_manager_uptime_seconds{job="dwcp",instance="mistyped"}', values: '5000+30x60'}
      - {series: 'dwcp_work_failed_total{job="dwcp",instance="mistyped",kind="incoming",cause="no_export"}', values: '1+1x60'}
    promql_expr_test:
      - expr: 'sum by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="DWCPWorkFailed", instance="first"}', value: 1}
          - {labels: '{alertname="DWCPWorkFailed", instance="second"}', value: 1}
          - {labels: '{alertname="DWCPWorkFailed", instance="restarted"}', value: 1}
      - expr: 'sum by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 18m
        exp_samples: []
  - name: one slow request in five minutes does not page
    interval: 30s
    input_series:
      - {series: 'dwcp_latency_p99_ms{job="dwcp",instance="one"}', values: '2000x60'}
      - {series: 'dwcp_latency_seconds_count{job="dwcp",instance="one"}', values: '0+2x60'}
      - {series: 'dwcp_latency_seconds_bucket{job="dwcp",instance="one",le="0.1"}', values: '0+1.9x60'}
      - {series: 'dwcp_latency_seconds_bucket{job="dwcp",instance="one",le="0.5"}', values: '0+1.9x60'}
      - {series: 'dwcp_latency_p99_ms{job="dwcp",instance="many"}', values: '2000x60'}
      - {series: 'dwcp_latency_seconds_count{job="dwcp",instance="many"}', values: '0+2x60'}
      - {series: 'dwcp_latency_seconds_bucket{job="dwcp",instance="many",le="0.1"}', values: '0+1x60'}
      - {series: 'dwcp_latency_seconds_bucket{job="dwcp",instance="many",le="0.5"}', values: '0+1x60'}
    promql_expr_test:
      - expr: 'sum by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="DWCPHighLatencyCritical", instance="many"}', value: 1}
  - name: a wrong clock, a lost RDMA port and a Byzantine member
    interval: 30s
    input_series:
      - {series: 'dwcp_component_state{job="dwcp",instance="a",component="ass",state="degraded"}', values: '1x60'}
      - {series: 'dwcp_rdma_up{job="dwcp",instance="b",device="mlx5_0",port="1"}', values: '1 0x60'}
      - {series: 'dwcp_rdma_up{job="dwcp",instance="without",device="",port="1"}', values: '0x60'}
      - {series: 'dwcp_acp_byzantine_suspects{job="dwcp",instance="a"}', values: '1x60'}
    promql_expr_test:
      - expr: 'sum by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 12m
        exp_samples:
          - {labels: '{alertname="DWCPComponentDegraded", instance="a"}', value: 1}
          - {labels: '{alertname="DWCPRdmaDown", instance="b"}', value: 1}
          - {labels: '{alertname="DWCPByzantineMember"}', value: 1}
  - name: a failure during an outage of the scrapes is seen afterwards
    interval: 30s
    input_series:
      - {series: 'dwcp_manager_uptime_seconds{job="dwcp",instance="first"}', values: '5000x3 _x40 7000x40'}
      - {series: 'dwcp_work_failed_total{job="dwcp",instance="first",kind="order",cause="hook_failed"}', values: '_x44 1x40'}
      - {series: 'dwcp_manager_uptime_seconds{job="dwcp",instance="second"}', values: '5000x3 _x40 7000x40'}
      - {series: 'dwcp_work_failed_total{job="dwcp",instance="second",kind="order",cause="hook_failed"}', values: '1x3 _x40 2x40'}
      - {series: 'dwcp_manager_uptime_seconds{job="dwcp",instance="old"}', values: '5000x3 _x40 7000x40'}
      - {series: 'dwcp_work_failed_total{job="dwcp",instance="old",kind="order",cause="hook_failed"}', values: '1x3 _x40 1x40'}
    promql_expr_test:
      - expr: 'sum by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 25m
        exp_samples:
          - {labels: '{alertname="DWCPWorkFailed", instance="first"}', value: 1}
          - {labels: '{alertname="DWCPWorkFailed", instance="second"}', value: 1}
      - expr: 'sum by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 40m
        exp_samples: []
  - name: a schedule fails, becomes overdue and is removed, and a receiver misses its sender
    interval: 30s
    input_series:
      - {series: 'dwcp_schedule_failed{job="dwcp",instance="paris",schedule="nightly"}', values: '0x9 1x29 stale'}
      - {series: 'dwcp_schedule_overdue{job="dwcp",instance="paris",schedule="nightly"}', values: '0x19 1x19 stale'}
      - {series: 'dwcp_incoming_schedule_overdue{job="dwcp",instance="berlin",peer="oslo",schedule="mail"}', values: '0x29 1x29'}
    promql_expr_test:
      - expr: 'sum by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 4m
        exp_samples: []
      - expr: 'sum by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="DWCPScheduleFailed", instance="paris"}', value: 1}
      - expr: 'sum by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 11m
        exp_samples:
          - {labels: '{alertname="DWCPScheduleOverdue", instance="paris"}', value: 1}
    alert_rule_test:
      - eval_time: 21m
        alertname: DWCPScheduleOverdue
        exp_alerts:
          - exp_labels: {severity: warning, priority: P1, job: dwcp, instance: berlin, peer: oslo, schedule: mail}
            exp_annotations:
              summary: The schedule mail of oslo is overdue
              runbook_url: docs/runbook.md#dwcpscheduleoverdue
