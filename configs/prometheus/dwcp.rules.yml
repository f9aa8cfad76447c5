# Alerts for DWCP nodes. An idle or disabled node raises none of them; dwcp.rules.test.yml checks this.
# Copy to Prometheus's rule directory. Severities: critical = page now, warning = handle within a day, info = no action.
# Some rules require the name of the scrape job to start with `dwcp`. In prometheus.yml:
#   scrape_configs:
#     - job_name: dwcp
#       static_configs: [{targets: ["berlin.example.net:9090", "paris.example.net:9090"]}]
# The file in `runbook_url` is installed under share/doc/dwcp on every node.
# An open circuit breaker periodically allows a probe, so for a dead peer its state alternates: 2, 2, 1, 1 … Rules on
# breakers therefore use a window that is longer than a probe.
# One cause raises one alert: a rule stays silent while the alert that explains or exceeds it fires. Rules are evaluated
# in order, so that alert comes first. `increase` extrapolates, so a count is compared with the half between two integers.
# A failed scrape makes all series of a node stale, which would restart `for` and resolve firing alerts. A rule therefore
# reads a gauge through `last_over_time`. A series that also disappears when its problem ends must not linger like that,
# so a recording rule holds its value only while scrapes fail.
groups:
  - name: dwcp_alerts
    interval: 30s
    rules:
      # The latest scrape has failed, and the node has answered within five minutes.
      - record: dwcp:scrape_missed
        expr: up == 0 and max_over_time(up[5m]) == 1
      - record: dwcp:peer_circuit_breaker_state:held
        expr: dwcp_peer_circuit_breaker_state or (dwcp:peer_circuit_breaker_state:held and on (instance, job) dwcp:scrape_missed)
      - record: dwcp:path_up:held
        expr: dwcp_path_up or (dwcp:path_up:held and on (instance, job) dwcp:scrape_missed)
      - record: dwcp:tunnel_up:held
        expr: dwcp_tunnel_up or (dwcp:tunnel_up:held and on (instance, job) dwcp:scrape_missed)
      - record: dwcp:dataplane_heartbeat_age_seconds:held
        expr: dwcp_dataplane_heartbeat_age_seconds or (dwcp:dataplane_heartbeat_age_seconds:held and on (instance, job) dwcp:scrape_missed)
      - record: dwcp:release_sites:held
        expr: dwcp_release_sites or (dwcp:release_sites:held and on (instance, job) dwcp:scrape_missed)
      - record: dwcp:schedule_overdue:held
        expr: dwcp_schedule_overdue or (dwcp:schedule_overdue:held and on (instance, job) dwcp:scrape_missed)
      - record: dwcp:schedule_failed:held
        expr: dwcp_schedule_failed or (dwcp:schedule_failed:held and on (instance, job) dwcp:scrape_missed)
      - record: dwcp:incoming_schedule_overdue:held
        expr: dwcp_incoming_schedule_overdue or (dwcp:incoming_schedule_overdue:held and on (instance, job) dwcp:scrape_missed)
      - record: dwcp:scrape_duration_seconds:held
        expr: (scrape_duration_seconds{job=~"dwcp.*"} and up == 1) or (dwcp:scrape_duration_seconds:held and dwcp:scrape_missed)
      - alert: DWCPDown
        expr: up{job=~"dwcp.*"} == 0
        for: 30s
        labels: {severity: critical, priority: P0}
        annotations:
          summary: "{{ $labels.instance }} does not respond to scrapes"
          runbook_url: docs/runbook.md#dwcpdown
      - alert: DWCPPeerHeldBack
        # Scrapes once a minute may see only the half-open state for half an hour, so failed probes count too.
        expr: >-
          (max_over_time(dwcp_peer_circuit_breaker_state[2m]) or dwcp:peer_circuit_breaker_state:held) == 2
          or (dwcp:peer_circuit_breaker_state:held == 1 and increase(dwcp_peer_circuit_breaker_failures_total[4m]) > 0)
        for: 5m
        labels: {severity: warning, priority: P1}
        annotations:
          summary: "Transfers to {{ $labels.peer }} are delayed because attempts are repeatedly interrupted"
          runbook_url: docs/runbook.md#dwcppeerheldback
      - alert: DWCPTransportFailed
        expr: last_over_time(dwcp_manager_component_healthy{component="transport"}[5m]) == 0 and on (instance, job) last_over_time(dwcp_dataplane_connected[5m]) == 0
        for: 1m
        labels: {severity: critical, priority: P0}
        annotations:
          summary: "{{ $labels.instance }} has no dataplane"
          runbook_url: docs/runbook.md#dwcptransportfailed
      - alert: DWCPComponentUnhealthy
        expr: last_over_time(dwcp_component_health[5m]) == 0
        for: 2m
        labels: {severity: warning, priority: P1}
        annotations:
          summary: "Component {{ $labels.component }} of {{ $labels.instance }} is unhealthy"
          runbook_url: docs/runbook.md#dwcpcomponentunhealthy
      # Failed transfers, without those that a wrong path or a missing permission explains. Older nodes do not export
      # dwcp_request_errors_total, so all of their failures count.
      - record: dwcp:transfer_faults:increase15m
        expr: increase(dwcp_errors_total[15m]) - increase(dwcp_request_errors_total[15m]) or increase(dwcp_errors_total[15m])
      - alert: DWCPHighErrorRate
        # A single fault is only a warning.
        expr: (dwcp:transfer_faults:increase15m > 1.5) / (increase(dwcp_requests_total[15m]) > 0) > 0.05
        for: 5m
        labels: {severity: critical, priority: P0}
        annotations:
          summary: "More than 5 % of the transfers of {{ $labels.instance }} fail"
          runbook_url: docs/runbook.md#dwcperrorratio
      - alert: DWCPErrorRatioCritical
        # It looks back so that a ratio that falls from above 5 % does not page again.
        expr: >-
          (dwcp:transfer_faults:increase15m > 1.5) / (increase(dwcp_requests_total[15m]) > 0) > 0.01
          unless on (instance, job) max_over_time(ALERTS{alertstate="firing", alertname="DWCPHighErrorRate"}[15m])
        for: 5m
        labels: {severity: critical, priority: P0}
        annotations:
          summary: "More than 1 % of the transfers of {{ $labels.instance }} fail"
          runbook_url: docs/runbook.md#dwcperrorratio
      - alert: DWCPErrorRatioWarning
        expr: >-
          increase(dwcp_errors_total[15m]) / (increase(dwcp_requests_total[15m]) > 0) > 0.005
          unless on (instance, job) ALERTS{alertstate="firing", alertname=~"DWCPHighErrorRate|DWCPErrorRatioCritical"}
        for: 5m
        labels: {severity: warning, priority: P1}
        annotations:
          summary: "More than 0.5 % of the transfers of {{ $labels.instance }} fail"
          runbook_url: docs/runbook.md#dwcperrorratio
      - alert: DWCPHighLatencyCritical
        # Below 100 requests, the p99 is the slowest one. Both rules therefore need three slow requests, in a window
        # that is too short for one burst to last through their delay.
        expr: >-
          last_over_time(dwcp_latency_p99_ms[5m]) > 500
          unless increase(dwcp_latency_seconds_count[3m]) - ignoring (le) increase(dwcp_latency_seconds_bucket{le="0.5"}[3m]) < 2.5
        for: 5m
        labels: {severity: critical, priority: P0}
        annotations:
          summary: "The p99 API latency of {{ $labels.instance }} exceeds 500 ms"
          runbook_url: docs/runbook.md#dwcphighlatency
      - alert: DWCPHighLatency
        expr: >-
          last_over_time(dwcp_latency_p99_ms[5m]) > 100
          unless increase(dwcp_latency_seconds_count[3m]) - ignoring (le) increase(dwcp_latency_seconds_bucket{le="0.1"}[3m]) < 2.5
          unless on (instance, job) ALERTS{alertstate="firing", alertname="DWCPHighLatencyCritical"}
        for: 10m
        labels: {severity: warning, priority: P1}
        annotations:
          summary: "The p99 API latency of {{ $labels.instance }} exceeds 100 ms"
          runbook_url: docs/runbook.md#dwcphighlatency
      - alert: DWCPHighDataLatency
        expr: last_over_time(dwcp_data_latency_p99_ms[5m]) > 100
        for: 10m
        labels: {severity: warning, priority: P1}
        annotations:
          summary: "The p99 latency of the data path of {{ $labels.instance }} exceeds 100 ms"
          runbook_url: docs/runbook.md#dwcphighdatalatency
      - alert: DWCPNoActiveStreams
        expr: >-
          last_over_time(dwcp_amst_active_streams[5m]) == 0 and on (instance, job) (max_over_time(dwcp_transport_backlogged[2m]) or last_over_time(dwcp_transport_backlogged[5m])) == 1
          unless on (instance, job) ALERTS{alertstate="firing", alertname="DWCPPeerHeldBack"}
        for: 3m
        labels: {severity: warning, priority: P1}
        annotations:
          summary: "{{ $labels.instance }} has transfers in progress but no open lane"
          runbook_url: docs/runbook.md#dwcpnoactivestreams
      - alert: DWCPLowCompressionRatio
        expr: last_over_time(dwcp_hde_compression_ratio[5m]) < 2.0
        for: 10m
        labels: {severity: info, priority: P2}
        annotations:
          summary: "The compression ratio of {{ $labels.instance }} is below 2:1; the data may already be compressed"
          runbook_url: docs/runbook.md#dwcplowcompressionratio
      - alert: DWCPLowSavings
        expr: last_over_time(dwcp_compression_ratio[5m]) < 75 and on (instance, job) last_over_time(dwcp_mode_info{mode="internet"}[5m]) == 1
        for: 10m
        labels: {severity: info, priority: P2}
        annotations:
          summary: "Compression on {{ $labels.instance }} saves less than 75 % in internet mode"
          runbook_url: docs/runbook.md#dwcplowcompressionratio
      - alert: DWCPLowDatacenterThroughput
        expr: >-
          last_over_time(dwcp_throughput_bytes[5m]) < on (instance, job) (0.8 * max by (instance, job) (last_over_time(dwcp_link_capacity_bytes_per_second[5m])))
          and on (instance, job) last_over_time(dwcp_transport_backlogged[5m]) == 1 and on (instance, job) last_over_time(dwcp_mode_info{mode="datacenter"}[5m]) == 1
        for: 15m
        labels: {severity: warning, priority: P1}
        annotations:
          summary: "Transfers of {{ $labels.instance }} use less than 80 % of its interface speed in datacenter mode"
          runbook_url: docs/runbook.md#dwcplowthroughput
      - alert: DWCPLowThroughput
        expr: >-
          last_over_time(dwcp_throughput_bytes[5m]) < on (instance, job) (0.1 * max by (instance, job) (last_over_time(dwcp_link_capacity_bytes_per_second[5m])))
          and on (instance, job) last_over_time(dwcp_transport_backlogged[5m]) == 1 unless on (instance, job) last_over_time(dwcp_mode_info{mode="datacenter"}[5m]) == 1
        for: 15m
        labels: {severity: info, priority: P2}
        annotations:
          summary: "Transfers of {{ $labels.instance }} use less than 10 % of its interface speed; this is normal if the path is slower"
          runbook_url: docs/runbook.md#dwcplowthroughput
      - alert: DWCPModeFlapping
        expr: increase(dwcp_amst_mode_transitions_total[10m]) > 5.5
        for: 1m
        labels: {severity: warning, priority: P1}
        annotations:
          summary: "{{ $labels.instance }} keeps changing between datacenter and internet mode"
          runbook_url: docs/runbook.md#dwcpmodeflapping
      - alert: DWCPPathDown
        # Not every uplink can reach every address, so a path that has never worked does not count.
        expr: dwcp:path_up:held == 0 and last_over_time(dwcp_path_failures_total[5m]) > 0 and on (job, instance, peer) dwcp:path_up:held == 1
        for: 5m
        labels: {severity: warning, priority: P1}
        annotations:
          summary: "{{ $labels.instance }} has lost one of its paths to {{ $labels.peer }}: {{ $labels.path }}"
          runbook_url: docs/runbook.md#dwcppathdown
      - alert: DWCPTunnelDown
        # Without a dataplane no tunnel listens, which DWCPTransportFailed already reports.
        expr: dwcp:tunnel_up:held == 0 and on (instance, job) last_over_time(dwcp_dataplane_connected[5m]) == 1
        for: 2m
        labels: {severity: warning, priority: P1}
        annotations:
          summary: "The tunnel at {{ $labels.listen }} of {{ $labels.instance }} is not listening"
          runbook_url: docs/runbook.md#dwcptunneldown
      - alert: DWCPRecoveryStorm
        # After a failed scrape, the last minute may have too few samples for `rate`.
        expr: (rate(dwcp_manager_recovery_attempts_total[1m]) or irate(dwcp_manager_recovery_attempts_total[5m])) * 60 > 10
        for: 1m
        labels: {severity: warning, priority: P1}
        annotations:
          summary: "{{ $labels.instance }} tries to recover more than ten times a minute"
          runbook_url: docs/runbook.md#dwcprecoverystorm
      - alert: DWCPRestarting
        expr: changes(process_start_time_seconds{job=~"dwcp.*"}[15m]) > 1
        labels: {severity: critical, priority: P0}
        annotations:
          summary: "Control of {{ $labels.instance }} was started more than once within 15 minutes"
          runbook_url: docs/runbook.md#dwcprestarting
      - alert: DWCPPodCrashLoop
        # The metric comes from kube-state-metrics, and also covers a pod that fails before its first scrape.
        expr: increase(kube_pod_container_status_restarts_total{container="dwcp-v3"}[15m]) > 1.5
        labels: {severity: critical, priority: P0}
        annotations:
          summary: "Pod {{ $labels.pod }} was restarted more than once within 15 minutes"
          runbook_url: docs/runbook.md#dwcprestarting
      - alert: DWCPDataplaneRestarting
        expr: increase(dwcp_dataplane_restarts_total[15m]) > 1.5
        labels: {severity: critical, priority: P0}
        annotations:
          summary: "The dataplane of {{ $labels.instance }} was started more than once within 15 minutes"
          runbook_url: docs/runbook.md#dwcprestarting
      - alert: DWCPDataplaneStuck
        expr: dwcp:dataplane_heartbeat_age_seconds:held > 5
        for: 1m
        labels: {severity: critical, priority: P0}
        annotations:
          summary: "A worker of {{ $labels.instance }} is unresponsive"
          runbook_url: docs/runbook.md#dwcpdataplanestuck
      - alert: DWCPCircuitBreakerOpen
        expr: >-
          (max_over_time(dwcp_manager_circuit_breaker_state[2m]) or last_over_time(dwcp_manager_circuit_breaker_state[5m])) == 2
          unless on (instance, job) ALERTS{alertstate="firing", alertname=~"DWCPTransportFailed|DWCPDataplaneRestarting|DWCPDataplaneStuck"}
        for: 5m
        labels: {severity: critical, priority: P0}
        annotations:
          summary: "The circuit breaker of {{ $labels.instance }} is open: its dataplane keeps failing and transfers are waiting"
          runbook_url: docs/runbook.md#dwcpcircuitbreakeropen
      - alert: DWCPRecoveryInProgress
        expr: >-
          increase(dwcp_manager_recovery_attempts_total[4m]) > 0
          unless on (instance, job) ALERTS{alertstate="firing", alertname=~"DWCPTransportFailed|DWCPComponentUnhealthy|DWCPRecoveryStorm|DWCPDataplaneRestarting|DWCPDataplaneStuck|DWCPCircuitBreakerOpen"}
        labels: {severity: info, priority: P2}
        annotations:
          summary: "{{ $labels.instance }} is recovering a component, or has just done so"
          runbook_url: docs/runbook.md#dwcprecoverystorm
      - alert: DWCPCircuitBreakerHalfOpen
        expr: last_over_time(dwcp_manager_circuit_breaker_state[5m]) == 1
        for: 1m
        labels: {severity: info, priority: P2}
        annotations:
          summary: "The circuit breaker of {{ $labels.instance }} is half-open"
          runbook_url: docs/runbook.md#dwcpcircuitbreakeropen
      - alert: DWCPMetricsDelayed
        expr: last_over_time(dwcp_metrics_age_seconds[5m]) > 10 or on (instance, job) dwcp:scrape_duration_seconds:held > 5
        for: 2m
        labels: {severity: info, priority: P2}
        annotations:
          summary: "The metrics of {{ $labels.instance }} are sampled or served late"
          runbook_url: docs/runbook.md#dwcpmetricsdelayed
      - alert: DWCPConsensusDegraded
        # A member that cannot start exports no consensus metrics, so this rule uses component health.
        expr: last_over_time(dwcp_manager_component_healthy{component="consensus"}[5m]) == 0
        for: 2m
        labels: {severity: warning, priority: P1}
        annotations:
          summary: "{{ $labels.instance }} is not participating in its cluster, or the cluster cannot reach consensus"
          runbook_url: docs/runbook.md#dwcpconsensusdegraded
      - alert: DWCPConsensusFailures
        expr: increase(dwcp_acp_consensus_failures_total[5m]) > 3.5
        labels: {severity: critical, priority: P0}
        annotations:
          summary: "The cluster of {{ $labels.instance }} cannot reach consensus"
          runbook_url: docs/runbook.md#dwcpconsensusfailures
      - alert: DWCPHighSyncLatency
        expr: last_over_time(dwcp_ass_sync_latency_seconds{quantile="0.99"}[5m]) > 1
        for: 5m
        labels: {severity: critical, priority: P0}
        annotations:
          summary: "Gossip responses to {{ $labels.instance }} are slow; its view of other members is stale"
          runbook_url: docs/runbook.md#dwcphighsynclatency
      - alert: DWCPConfigReloadFailed
        expr: last_over_time(dwcp_config_last_reload_successful[5m]) == 0
        for: 1m
        labels: {severity: warning, priority: P1}
        annotations:
          summary: "The configuration of {{ $labels.instance }} could not be reloaded; the previous one is in use"
          runbook_url: docs/runbook.md#dwcpconfigreloadfailed
      - alert: DWCPCertExpired
        expr: last_over_time(dwcp_tls_certificate_expiry_timestamp_seconds[5m]) - time() <= 0
        labels: {severity: critical, priority: P0}
        annotations:
          summary: "The certificate {{ $labels.cert }} of {{ $labels.instance }} has expired: HTTPS fails"
          runbook_url: docs/runbook.md#dwcpcertexpiring
      - alert: DWCPCertExpiring
        expr: >-
          last_over_time(dwcp_tls_certificate_expiry_timestamp_seconds[5m]) - time() < 14 * 86400
          unless on (instance, job, cert) ALERTS{alertstate="firing", alertname="DWCPCertExpired"}
        for: 10m
        labels: {severity: warning, priority: P1}
        annotations:
          summary: "The certificate {{ $labels.cert }} of {{ $labels.instance }} expires within two weeks"
          runbook_url: docs/runbook.md#dwcpcertexpiring
      - alert: DWCPAuthFailures
        expr: sum by (instance, job) (increase(dwcp_http_requests_total{code=~"401|403"}[5m])) > 50
        labels: {severity: critical, priority: P0}
        annotations:
          summary: "{{ $labels.instance }} is rejecting many unauthenticated or unauthorized requests"
          runbook_url: docs/runbook.md#dwcpauthfailures
      - alert: DWCPRolloutRolledBack
        expr: last_over_time(dwcp_rollout_state{state="rolled_back"}[5m]) == 1 and changes(dwcp_rollout_state[1h]) > 0
        labels: {severity: warning, priority: P1}
        annotations:
          summary: "A rollout on {{ $labels.instance }} was rolled back within the last hour"
          runbook_url: docs/runbook.md#dwcprolloutrolledback
      - alert: DWCPModelUnusable
        expr: last_over_time(dwcp_ml_model_unusable[5m]) == 1
        for: 5m
        labels: {severity: info, priority: P2}
        annotations:
          summary: "The {{ $labels.component }} model of {{ $labels.instance }} is unusable, so the heuristic decides"
          runbook_url: docs/runbook.md#dwcpmodelunusable
      - alert: DWCPBackupStale
        expr: time() - last_over_time(dwcp_backup_last_success_timestamp_seconds[5m]) > 26 * 3600
        for: 10m
        labels: {severity: info, priority: P2}
        annotations:
          summary: "The last state backup of {{ $labels.instance }} is older than a day"
          runbook_url: docs/runbook.md#dwcpbackupstale
      - alert: DWCPLowPredictionAccuracy
        # Accuracy depends more on the link than on the predictor, so the rule compares with the last value instead.
        expr: >-
          (last_over_time(dwcp_pba_prediction_skill[5m]) < -0.05 or last_over_time(dwcp_pba_prediction_coverage[5m]) < 0.85)
          and increase(dwcp_pba_internet_predictions_total[15m]) + increase(dwcp_pba_datacenter_predictions_total[15m]) > 0
        for: 15m
        labels: {severity: warning, priority: P1}
        annotations:
          summary: "The bandwidth forecasts of {{ $labels.instance }} are worse than the last value, or miss their intervals"
          runbook_url: docs/runbook.md#dwcplowpredictionaccuracy
      - alert: DWCPScheduleOverdue
        # The node has already waited until the schedule's deadline. A sender that has vanished exports nothing, so its
        # receiver reports it, with the label `peer`.
        expr: dwcp:schedule_overdue:held == 1 or dwcp:incoming_schedule_overdue:held == 1
        labels: {severity: warning, priority: P1}
        annotations:
          summary: "The schedule {{ $labels.schedule }} of {{ or $labels.peer $labels.instance }} is overdue"
          runbook_url: docs/runbook.md#dwcpscheduleoverdue
      - alert: DWCPScheduleFailed
        expr: >-
          dwcp:schedule_failed:held == 1
          unless on (instance, job, schedule) ALERTS{alertstate="firing", alertname="DWCPScheduleOverdue", peer=""}
        labels: {severity: warning, priority: P1}
        annotations:
          summary: "The last run of the schedule {{ $labels.schedule }} of {{ $labels.instance }} has failed"
          runbook_url: docs/runbook.md#dwcpscheduleoverdue
      - alert: DWCPPromiseAtRisk
        # Every member reports on all orders, so one alert stands for all of them. Control has already debounced it.
        expr: max by (job) (last_over_time(dwcp_order_promises_at_risk[5m])) > 0
        labels: {severity: warning, priority: P1}
        annotations:
          summary: "Orders that may miss their promised deadline: {{ $value }}"
          runbook_url: docs/runbook.md#dwcppromiseatrisk
      - alert: DWCPReleaseFailed
        # Every member reports on all sites, so one alert stands for all of them.
        expr: max by (job, destination) (sum without (state) (dwcp:release_sites:held{state=~"hook_failed|failed|edited|blocked"})) > 0
        for: 5m
        labels: {severity: warning, priority: P1}
        annotations:
          summary: "Sites whose release at {{ $labels.destination }} needs an operator: {{ $value }}"
          runbook_url: docs/runbook.md#dwcpreleasefailed
      - alert: DWCPSitesBehind
        # A site may be switched off for a night. A site that is ready waits for its turn, as it was told to.
        expr: max by (job, destination) (sum without (state) (last_over_time(dwcp_release_sites{state=~"absent|loading"}[15m]))) > 0
        for: 1d
        labels: {severity: warning, priority: P1}
        annotations:
          summary: "Sites that still lack their release at {{ $labels.destination }}: {{ $value }}"
          runbook_url: docs/runbook.md#dwcpsitesbehind
      - alert: DWCPReleaseStalled
        # A hold or a halt may last for a weekend.
        expr: max by (job, destination) (last_over_time(dwcp_release_sites_behind[15m])) > 0
        for: 3d
        labels: {severity: warning, priority: P1}
        annotations:
          summary: "Sites that stay behind the latest release at {{ $labels.destination }}: {{ $value }}"
          runbook_url: docs/runbook.md#dwcpreleasestalled
      - alert: DWCPCopiesMissing
        # A repair starts after fleet.repair_after, which is 30 minutes by default.
        expr: last_over_time(dwcp_itp_missing_copies[15m]) > 0
        for: 1h
        labels: {severity: warning, priority: P1}
        annotations:
          summary: "{{ $labels.instance }} sees data sets with fewer copies than their rules ask for"
          runbook_url: docs/runbook.md#dwcpcopiesmissing
      - alert: DWCPDataSetUnavailable
        expr: last_over_time(dwcp_itp_unavailable_datasets[5m]) > 0
        for: 5m
        labels: {severity: critical, priority: P0}
        annotations:
          summary: "{{ $labels.instance }} sees data sets of which no reachable member has a copy"
          runbook_url: docs/runbook.md#dwcpdatasetunavailable
      - alert: DWCPDataCorruption
        expr: increase(dwcp_integrity_failures_total[5m]) > 0
        labels: {severity: critical, priority: P0}
        annotations:
          summary: "{{ $labels.instance }} detected digest or checksum mismatches; the affected data was discarded"
          runbook_url: docs/runbook.md#dwcpdatacorruption
      - alert: DWCPLeftDraining
        expr: last_over_time(dwcp_draining[5m]) == 1
        for: 10m
        labels: {severity: warning, priority: P1}
        annotations:
          summary: "{{ $labels.instance }} has been draining for ten minutes, and accepts no work"
          runbook_url: docs/runbook.md#dwcpleftdraining
      # The window bridges the moments in which blocked work makes another attempt.
      - record: dwcp:work_blocked:max1m
        expr: max_over_time(dwcp_work_blocked[1m]) or dwcp_work_blocked or (dwcp:work_blocked:max1m and on (instance, job) dwcp:scrape_missed)
      - alert: DWCPWorkBlocked
        expr: >-
          dwcp:work_blocked:max1m
          unless (dwcp:work_blocked:max1m{cause="postponed"} and on (instance, job) (last_over_time(dwcp_draining[5m]) == 1 or last_over_time(dwcp_enabled[5m]) == 0))
          unless (dwcp:work_blocked:max1m{kind="transfer", cause="unreachable"} and on (instance, job) ALERTS{alertstate="firing", alertname=~"DWCPPeerHeldBack|DWCPNoActiveStreams"})
          unless (dwcp:work_blocked:max1m{kind="tunnel", cause="io"} and on (instance, job) ALERTS{alertstate="firing", alertname="DWCPTunnelDown"})
          unless (dwcp:work_blocked:max1m{kind="release", cause=~"hook_failed|release_differs|cancelled|source_ended"} and on (job) ALERTS{alertstate="firing", alertname="DWCPReleaseFailed"})
          unless on (instance, job) ALERTS{alertstate="firing", alertname=~"DWCPTransportFailed|DWCPCircuitBreakerOpen"}
        for: 10m
        labels: {severity: warning, priority: P1}
        annotations:
          summary: "Work of {{ $labels.instance }} is blocked: {{ $labels.kind }}, {{ $labels.cause }}"
          runbook_url: docs/runbook.md#dwcpworkblocked
      # A series starts with its first failure, which `increase` cannot see. All its failures are recent if a scrape in
      # the window lacked the series, or if control is younger than the window. The two lines with `offset` find the
      # failures that happened while the node could not be scraped.
      - record: dwcp:work_failed:increase15m
        expr: >-
          (dwcp_work_failed_total and count_over_time(dwcp_work_failed_total[15m]) < on (instance, job) group_left () count_over_time(dwcp_manager_uptime_seconds[15m]))
          or (dwcp_work_failed_total and on (instance, job) dwcp_manager_uptime_seconds < 900)
          or increase(dwcp_work_failed_total[15m]) > 0
          or dwcp_work_failed_total - last_over_time(dwcp_work_failed_total[1d] offset 15m) > 0
          or ((dwcp_work_failed_total unless last_over_time(dwcp_work_failed_total[1d] offset 15m)) and on (instance, job) last_over_time(dwcp_manager_uptime_seconds[1d] offset 15m))
          or (dwcp:work_failed:increase15m and on (instance, job) dwcp:scrape_missed)
      - alert: DWCPWorkFailed
        # The peer that has started a transfer reports its failure, so only faults of storage count for incoming ones.
        expr: >-
          dwcp:work_failed:increase15m
          unless dwcp:work_failed:increase15m{kind="incoming", cause!~"no_space|io"}
          unless dwcp:work_failed:increase15m{kind=~"tunnel|traces"} < 2.5
          unless (dwcp:work_failed:increase15m{kind="transfer", cause!="deadline_missed"} and on (instance, job) ALERTS{alertname=~"DWCPHighErrorRate|DWCPErrorRatio.*"})
          unless (dwcp:work_failed:increase15m{kind="release", cause="hook_failed"} and on (job) ALERTS{alertname="DWCPReleaseFailed"})
        for: 1m
        labels: {severity: warning, priority: P1}
        annotations:
          summary: "Work of {{ $labels.instance }} has failed: {{ $labels.kind }}, {{ $labels.cause }}"
          runbook_url: docs/runbook.md#dwcpworkblocked
      - alert: DWCPComponentDegraded
        # Each cause that degrades one of the other components has an alert of its own.
        expr: >-
          (last_over_time(dwcp_component_state{state="degraded", component="amst"}[5m]) == 1
            unless on (instance, job) (dwcp:work_blocked:max1m{kind="storage"} or dwcp:peer_circuit_breaker_state:held > 0))
          or (last_over_time(dwcp_component_state{state="degraded", component="ass"}[5m]) == 1
            unless on (instance, job) ALERTS{alertstate="firing", alertname="DWCPConsensusDegraded"})
        for: 10m
        labels: {severity: warning, priority: P1}
        annotations:
          summary: "Component {{ $labels.component }} of {{ $labels.instance }} is degraded"
          runbook_url: docs/runbook.md#dwcpcomponentunhealthy
      - alert: DWCPRdmaDown
        # One configuration may enable RDMA on hosts with and without a device, so the port must have worked.
        expr: last_over_time(dwcp_rdma_up[5m]) == 0 and on (instance, job) max_over_time(dwcp_rdma_up[7d]) == 1
        for: 5m
        labels: {severity: warning, priority: P1}
        annotations:
          summary: "{{ $labels.instance }} has lost its RDMA port, and uses TCP"
          runbook_url: docs/runbook.md#dwcprdmadown
      - alert: DWCPByzantineMember
        # The members share the proof, so one alert stands for all of them.
        expr: max by (job) (last_over_time(dwcp_acp_byzantine_suspects[5m])) > 0
        labels: {severity: critical, priority: P0}
        annotations:
          summary: "Members that have signed conflicting messages: {{ $value }}"
          runbook_url: docs/runbook.md#dwcpbyzantinemember
      - alert: DWCPCpuHigh
        # `rate` falls short if the sample at either end of its window is missing, and `deriv` does not.
        expr: >-
          (deriv(process_cpu_seconds_total[5m]) + deriv(dwcp_dataplane_cpu_seconds_total[5m])) / last_over_time(dwcp_cpu_limit_cores[5m]) > 0.8
          or deriv(process_cpu_seconds_total{job=~"dwcp.*"}[5m]) > 0.8
        for: 5m
        labels: {severity: warning, priority: P1}
        annotations:
          summary: "{{ $labels.instance }} uses more than 80 % of its CPUs, or its control more than 80 % of one"
          runbook_url: docs/runbook.md#dwcpcpuhigh
      - alert: DWCPMemoryHigh
        # Older nodes do not export their limit, so 512 MiB applies to their dataplane.
        expr: >-
          (last_over_time(dwcp_dataplane_resident_memory_bytes[5m]) + last_over_time(process_resident_memory_bytes[5m])) / last_over_time(dwcp_memory_limit_bytes[5m]) > 0.85
          or (last_over_time(dwcp_dataplane_resident_memory_bytes[5m]) > 512 * 1024 * 1024 unless last_over_time(dwcp_memory_limit_bytes[5m]))
        for: 5m
        labels: {severity: warning, priority: P1}
        annotations:
          summary: "{{ $labels.instance }} is close to its memory limit"
          runbook_url: docs/runbook.md#dwcpmemoryhigh
