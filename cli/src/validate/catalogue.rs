//! The eight categories and the 52 checks. docs/guide/validation.md describes each of them.
use super::checks::{
    components, flags, health, infrastructure, integration, monitoring, performance, security,
};
use super::facts::Facts;
use crate::checks::finding::Outcome;

/// A group of checks, and its row of the decision matrix.
pub(super) struct Category {
    /// The first letter of its checks' IDs.
    pub(super) letter: char,
    pub(super) name: &'static str,
    pub(super) weight: &'static str,
    /// The share of its checks that must pass.
    pub(super) threshold_percent: usize,
    /// Whether the category affects the verdict.
    pub(super) is_blocking: bool,
}

pub(super) struct Check {
    pub(super) id: &'static str,
    pub(super) title: &'static str,
    pub(super) run: fn(&Facts<'_>) -> Outcome,
}

pub(super) const CATEGORIES: [Category; 8] = [
    category('I', "Infrastructure", "high", 100),
    category('H', "Component health", "critical", 100),
    category('C', "DWCP components", "critical", 100),
    category('P', "Performance", "high", 100),
    category('S', "Security", "high", 95),
    Category { is_blocking: false, ..category('M', "Monitoring", "medium", 90) },
    category('F', "Flags and configuration", "high", 100),
    category('N', "Integration", "high", 95),
];

/// No waiver covers this check, because its failure may mean data loss.
pub(super) const TRANSFER_CHECK: &str = "N4";

pub(super) const CHECKS: [Check; 52] = [
    check("I1", "Service account and cgroup", infrastructure::account),
    check("I2", "Services are managed", infrastructure::services),
    check("I3", "Ports are listening", infrastructure::ports),
    check("I4", "Configuration file", infrastructure::configuration),
    check("I5", "Keys and certificates", infrastructure::credentials),
    check("I6", "Versions match", infrastructure::versions),
    check("I7", "Directories and exports", infrastructure::directories),
    check("H1", "Dataplane is running", health::dataplane),
    check("H2", "Control is running", health::control),
    check("H3", "State database is intact", health::store),
    check("H4", "/health returns 200", health::health),
    check("H5", "/ready returns 200", health::ready),
    check("H6", "/metrics returns 200", health::metrics),
    check("H7", "No crash in 15 minutes", health::restarts),
    check("C1", "AMST (transport)", |facts| components::component(facts, "amst")),
    check("C2", "HDE (compression)", |facts| components::component(facts, "hde")),
    check("C3", "PBA (prediction)", |facts| components::component(facts, "pba")),
    check("C4", "ASS (gossip)", |facts| components::component(facts, "ass")),
    check("C5", "ACP (consensus)", |facts| components::component(facts, "acp")),
    check("C6", "ITP (placement)", |facts| components::component(facts, "itp")),
    check("C7", "No errors in 5 minutes", components::logged_errors),
    check("P1", "Throughput baseline", performance::throughput),
    check("P2", "Compression baseline", performance::compression),
    check("P3", "API latency (p99)", performance::p99),
    check("P4", "Transfer error rate", performance::error_rate),
    check("P5", "/health latency", performance::health_latency),
    check("P6", "Load test", performance::load),
    check("S1", "Not root", security::user),
    check("S2", "No secrets in variables", security::secrets),
    check("S3", "CPU limit", security::cpu_limit),
    check("S4", "Memory limit", security::memory_limit),
    check("S5", "Read-only system files", security::read_only_system),
    check("S6", "Capabilities", security::capabilities),
    check("S7", "TLS 1.2 is refused", security::tls),
    check("S8", "Sandbox", security::sandbox),
    check("M1", "Prometheus scrapes", monitoring::scraping),
    check("M2", "At least 10 metrics", monitoring::metric_count),
    check("M3", "Log has entries", monitoring::journal),
    check("M4", "Log files", monitoring::log_files),
    check("M5", "Dashboards", monitoring::dashboards),
    check("M6", "Alert rules", monitoring::rules),
    check("M7", "Required metrics", monitoring::required_metrics),
    check("F1", "Rollout percentage", flags::rollout),
    check("F2", "Mode", flags::mode),
    check("F3", "Environment", flags::environment),
    check("F4", "No configuration warnings", flags::warnings),
    check("F5", "Configuration is applied", flags::applied),
    check("N1", "Control reaches dataplane", integration::round_trip),
    check("N2", "Names resolve", integration::names),
    check("N3", "Peers answer", integration::echoes),
    check(TRANSFER_CHECK, "End-to-end transfer", integration::transfer),
    check("N5", "Firewall", integration::firewall),
];

const fn category(
    letter: char,
    name: &'static str,
    weight: &'static str,
    threshold_percent: usize,
) -> Category {
    Category { letter, name, weight, threshold_percent, is_blocking: true }
}

const fn check(id: &'static str, title: &'static str, run: fn(&Facts<'_>) -> Outcome) -> Check {
    Check { id, title, run }
}
