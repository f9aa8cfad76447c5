//! The commands under test. `:8080`, `:9090` and `/etc/dwcp` are replaced by the node's ports and directory; the rest
//! is copied from the runbooks. Each row names its source: S0 deployment guide, S1 manager runbook, S2 master guide, S3
//! operational runbooks.

/// A command and its expected result.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Command {
    #[expect(dead_code, reason = "documents where a command comes from")]
    pub(crate) source: &'static str,
    pub(crate) line: &'static str,
    pub(crate) expected: Expected,
}

/// The expected result of a command.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Expected {
    /// It succeeds, and its output contains this text.
    Text(&'static str),
    /// It succeeds, and prints only this text.
    Only(&'static str),
    /// It exits with this code, and its output contains this text.
    Status(i32, &'static str),
}
use Expected::{Only, Status, Text};

impl Command {
    /// The external tools that the command needs.
    pub(crate) fn programs(&self) -> impl Iterator<Item = &'static str> + use<> {
        let line = self.line;
        ["curl", "jq", "ab", "pgrep", "ss", "yamllint"].into_iter().filter(move |program| {
            line.split(|c: char| !c.is_ascii_alphanumeric()).any(|word| word == *program)
        })
    }
}

const fn row(source: &'static str, line: &'static str, expected: Expected) -> Command {
    Command { source, line, expected }
}

/// The commands run in this order.
pub(crate) const COMMANDS: &[Command] = &[
    // The configuration.
    row("S0", "yamllint -d relaxed /etc/dwcp/config.yaml", Text("")),
    row("S0", "dwcp-config-validator /etc/dwcp/config.yaml", Text("valid")),
    row("S1", "dwcp-manager --config /etc/dwcp/config.yaml --validate", Text("valid")),
    row("S0", "DWCP_CONFIG=/etc/dwcp/config.yaml dwcp-api-server --validate", Text("valid")),
    row("S1", "dwcp-manager --config /etc/dwcp/wrong.yaml --validate", Status(78, "did you mean")),
    row("P", "dwcp config migrate /etc/dwcp/old.yaml", Text("max_streams: 512")),
    // Health.
    row("S0", "curl -s http://localhost:8080/health", Text(r#""amst_transport":{"status":"healthy""#)),
    row("S0", "curl -s 'http://localhost:8080/health?verbose=true'", Text(r#""recent_errors""#)),
    row("S1", "curl -s http://localhost:8080/health | jq '.components.transport'", Only("\"healthy\"")),
    row("S1", "curl -s http://localhost:8080/health | jq -r .status", Only("healthy")),
    row("S4", "curl -s -o /dev/null -w '%{http_code}' http://localhost:8080/ready", Only("200")),
    row("S0", "ab -q -n 1000 -c 10 http://localhost:8080/health", Text("Failed requests:        0")),
    // API routes.
    row("S0", "curl -s http://localhost:8080/api/v1/dwcp/status | jq .enabled", Only("true")),
    row("S0", "curl -s http://localhost:8080/api/v1/dwcp/status | jq -r .version", Only("1.0.0")),
    row("S0", "curl -s http://localhost:8080/api/v1/dwcp/amst/config", Text("transport.max_streams")),
    row("S0", "curl -s http://localhost:8080/api/v1/dwcp/hde/config", Text("compression.algorithm")),
    row("S0", "curl -s http://localhost:8080/api/v1/dwcp/hde/stats", Text("ratio")),
    row("S4", "curl -s http://localhost:8080/api/v1/dwcp/components", Text("amst")),
    row("P", "curl -s http://localhost:8080/openapi.json | jq -r .openapi", Text("3.1")),
    // Metrics, on both ports.
    row("S0", "curl -s http://localhost:9090/metrics | grep dwcp_amst_active_streams", Text("streams 0")),
    row("S0", "curl -s http://localhost:9090/metrics | grep dwcp_hde_compression_ratio", Text("ratio")),
    row("S0", "curl -s http://localhost:8080/metrics | grep amst_stream_errors", Text("errors")),
    row(
        "S0",
        "curl -s http://localhost:8080/metrics | grep baselines_synced",
        Text("dwcp_hde_baselines_synced"),
    ),
    row("S0", "curl -s http://localhost:8080/metrics | grep dwcp_errors", Text("dwcp_errors_total 0")),
    row("S1", "curl -s http://localhost:8080/metrics | grep dwcp_ | wc -l | grep -v '^0$'", Text("")),
    row("S1", "curl -s http://localhost:8080/metrics | grep circuit_breaker_failures", Text("dwcp_manager")),
    row("S1", "curl -s http://localhost:8080/metrics | grep -E '(latency|throughput|errors)'", Text("dwcp_")),
    row(
        "S0",
        "curl -s http://localhost:8080/metrics | grep -E 'dwcp_(errors|requests)_total'",
        Text("requests"),
    ),
    // The circuit breaker.
    row("S1", "curl -s http://localhost:8080/circuit-breaker/state", Only("\"closed\"")),
    row("S1", "curl -s -X POST http://localhost:8080/circuit-breaker/reset | jq -r .state", Only("closed")),
    // Ports and processes.
    row("S1", "ss -tuln | grep :8080", Text("LISTEN")),
    row("S1", "pgrep dwcp-manager", Text("")),
    // The `dwcp` command.
    row("S3", "dwcp status", Text("Mode:")),
    row("S3", "dwcp status | grep Mode", Text("hybrid")),
    row("S3", "dwcp config set mode=datacenter", Text("mode: hybrid -> datacenter")),
    row("S3", "dwcp status | grep Mode", Text("datacenter")),
    row("S3", "dwcp config set hde.algorithm=zstd-max", Text("zstd -> zstd-max")),
    row("P", "dwcp config unset compression.algorithm", Text("zstd-max -> zstd")),
    row("S3", "dwcp config set resources.cpu.limit=32", Text("0 -> 32")),
    row("P", "dwcp config unset resources.cpu.limit", Text("")),
    row("S3", "dwcp config set resources.memory.limit=64GB", Text("0 -> ")),
    row("S3", "dwcp config set hde.ml_enabled=true", Text("")),
    row("P", "dwcp config unset resources.memory.limit hde.ml_enabled", Text("")),
    row("P", "dwcp config get mode", Only("datacenter")),
    row("P", "dwcp config unset mode", Text("datacenter -> hybrid")),
    row("S3", "dwcp config set no.such=1", Status(78, "unknown key")),
    row("P", "dwcp config preset constrained --dry-run", Text("transport.max_streams: 256 -> 16")),
    row("P", "dwcp config show --origin", Text("(default)")),
    row("S3", "dwcp stats compression --detailed", Text("")),
    row("P", "dwcp baseline list", Text("no baselines")),
    row("P", "dwcp baseline list --json | jq -r .schema", Only("dwcp.baselines/1")),
    row("P", "dwcp baseline prune --unused 720h", Text("0 versions deleted")),
    row("P", "dwcp baseline prune", Status(2, "--all")),
    row("P", "dwcp history --since 24h", Text("")),
    row("P", "dwcp history allocations", Text("class bulk")),
    row("P", "dwcp cert check", Text("HTTPS is off")),
    row("P", "dwcp auth token --name ci --role read", Text("eyJ")),
    row("P", "dwcp auth rotate", Text("")),
    row("P", "dwcp circuit-breaker state", Text("closed")),
    row("S3", "dwcp debug latency --trace", Text("Sent")),
    row("S3", "dwcp debug transport --mode=rdma", Status(1, "rdma: ")),
    row("P", "dwcp flows --json | jq -r .schema", Only("dwcp.flows/1")),
    row("P", "dwcp flows | grep -cE ' of [0-9]+ flows$|^connections are not tracked: '", Only("1")),
    row("P", "dwcp debug ebpf", Text("WHAT")),
    row(
        "P",
        "dwcp tune --plan --config /etc/dwcp/config.yaml | grep -cE '^nothing to do|steps; .dwcp tune --apply'",
        Only("1"),
    ),
    // Disable the node as the deployment guide's rollback does, then enable it. No other setting may change.
    row("S0", "grep -c 'enabled: true' /etc/dwcp/config.yaml", Only("1")),
    row(
        "S0",
        "sed -i 's/enabled: true/enabled: false/' /etc/dwcp/config.yaml && dwcp config reload",
        Text("enabled"),
    ),
    row("S0", "curl -s http://localhost:8080/api/v1/dwcp/status | jq .enabled", Only("false")),
    row("S0", "curl -s http://localhost:8080/metrics | grep '^dwcp_enabled '", Only("dwcp_enabled 0")),
    row("P", "dwcp config get compression.enabled", Only("true")),
    row("P", "grep -c 'enabled: false' /etc/dwcp/config.yaml", Only("1")),
    row(
        "P",
        "sed -i 's/enabled: false/enabled: true/' /etc/dwcp/config.yaml && dwcp config reload",
        Text("enabled"),
    ),
    row("P", "dwcp wait ready", Text("")),
    // Back up, verify, drain and restore.
    row("S3", "dwcp backup state --output=/etc/dwcp/state.db", Text("")),
    row("P", "dwcp backup verify /etc/dwcp/state.db", Text("")),
    row("S3", "dwcp restore state --input=/etc/dwcp/state.db", Status(5, "drain")),
    row("S3", "dwcp shutdown --drain --timeout=5m", Text("")),
    row("S3", "dwcp restore state --input=/etc/dwcp/state.db --dry-run", Text("")),
    row("P", "curl -s -o /dev/null -w '%{http_code}' http://localhost:8080/ready", Only("503")),
    row("P", "dwcp undrain", Text("")),
    row("P", "dwcp wait ready", Text("")),
];
