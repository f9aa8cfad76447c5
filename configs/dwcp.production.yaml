# Sample overlay for production nodes. It is applied on top of dwcp.yaml, if that file is in the same directory.
# Select it with --config or DWCP_CONFIG, or copy it to /etc/dwcp/config.yaml.
# It needs the three files of security.tls in /etc/dwcp/certs; until they exist, `dwcp validate` reports NO-GO.

enabled: true
environment: production

transport:
  initial_streams: 64
  max_streams: 256

monitoring:
  log_level: info

security:
  enable_tls: true
  enable_mtls: true # HTTPS clients need a certificate from the authority in security.tls.ca_file

rollout:
  v3_percentage: 0 # every transfer uses the fixed rules until `dwcp rollout start` raises the share
