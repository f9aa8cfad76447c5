# promtool test rules configs/prometheus/dwcp.rules.day.test.yml
# These tests span days. promtool has one evaluation interval per file, and a longer one makes them much faster.
rule_files: [dwcp.rules.yml]
evaluation_interval: 5m
tests:
  - name: a copy of the state that is two days old
    interval: 4m
    input_series:
      - {series: 'dwcp_backup_last_success_timestamp_seconds{job="dwcp-manager",instance="a"}', values: '0x440'}
    promql_expr_test:
      - expr: 'sum by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 28h
        exp_samples:
          - {labels: '{alertname="DWCPBackupStale"}', value: 1}
  - name: a failed hook alerts once for all members, and an absent site only after a day
    interval: 4m
    input_series:
      - {series: 'dwcp_release_sites{job="dwcp-manager",instance="a",destination="app",state="hook_failed"}', values: '1x5 0x360'}
      - {series: 'dwcp_release_sites{job="dwcp-manager",instance="b",destination="app",state="hook_failed"}', values: '1x5 0x360'}
      - {series: 'dwcp_release_sites{job="dwcp-manager",instance="a",destination="app",state="current"}', values: '9x365'}
      - {series: 'dwcp_release_sites{job="dwcp-manager",instance="a",destination="app",state="ready"}', values: '5x365'}
      - {series: 'dwcp_release_sites{job="dwcp-manager",instance="a",destination="menu",state="absent"}', values: '2x365'}
    promql_expr_test:
      - expr: 'sum by (alertname, destination) (ALERTS{alertstate="firing",destination!=""})'
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="DWCPReleaseFailed", destination="app"}', value: 1}
      - expr: 'sum by (alertname, destination) (ALERTS{alertstate="firing",destination!=""})'
        eval_time: 24h5m
        exp_samples:
          - {labels: '{alertname="DWCPSitesBehind", destination="menu"}', value: 1}
  - name: a site that stays behind alerts after three days
    interval: 4m
    input_series:
      - {series: 'dwcp_release_sites_behind{job="dwcp-manager",instance="a",destination="app"}', values: '1x1085'}
      - {series: 'dwcp_release_sites_behind{job="dwcp-manager",instance="a",destination="menu"}', values: '0x300 2x785'}
    promql_expr_test:
      - expr: 'sum by (alertname, destination) (ALERTS{alertstate="firing",destination!=""})'
        eval_time: 72h5m
        exp_samples:
          - {labels: '{alertname="DWCPReleaseStalled", destination="app"}', value: 1}
