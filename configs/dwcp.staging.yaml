# Sample overlay for staging nodes. It is applied on top of dwcp.yaml, if that file is in the same directory.
# Select it with --config or DWCP_CONFIG, or copy it to /etc/dwcp/config.yaml.

enabled: true
environment: staging

transport:
  initial_streams: 16
  max_streams: 128

monitoring:
  log_level: debug

rollout:
  v3_percentage: 0 # every transfer uses the fixed rules until `dwcp rollout start` raises the share
