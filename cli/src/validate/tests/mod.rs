//! Tests of whole validations: intact nodes, checks that cannot run, the loopback test's footprint, and `--quick`.
mod breaks;
mod control;
mod node;
mod reports;

use dwcp_api::paths::{self, VALIDATION_INSTALLATION as INSTALLATION};
use dwcp_api::{NodeValidation, ValidationStatus};
use serde_json::json;

use super::quick;
use node::{DATAPLANE, LOG, Node};

/// The IDs of the checks that have `status`.
fn ids(results: &NodeValidation, status: ValidationStatus) -> Vec<&str> {
    results.checks.iter().filter(|check| check.status == status).map(|check| check.id.as_str()).collect()
}

async fn assert_only_skips(node: &Node, skipped: &[&str]) {
    if !node.require_service_user() {
        return;
    }
    let results = node.validate().await;
    let others: Vec<_> =
        results.checks.iter().filter(|check| check.status != ValidationStatus::Pass).collect();
    assert_eq!(ids(&results, ValidationStatus::Skip), skipped, "{others:#?}");
    assert_eq!(others.len(), skipped.len(), "{others:#?}");
    assert!(others.iter().all(|check| check.fix.is_some()));
}

#[tokio::test]
async fn every_check_passes_on_an_intact_node() {
    for node in [Node::packaged(), Node::sandboxed(), Node::container()] {
        assert_only_skips(&node, &[]).await;
    }
}

#[tokio::test]
async fn a_new_standalone_node_passes() {
    let node = Node::container();
    node.set(paths::PEERS, "/peers", json!([]));
    node.refuse(paths::CLUSTER_MEMBERS, 404);
    node.set(paths::COMPONENTS, "/components/4/state", json!("disabled"));
    node.set(paths::HDE_STATS, "/bytes_original", json!(0));
    node.set(paths::CERTIFICATES, "/serving", json!(false));
    node.set(INSTALLATION, "/https_address", json!(null));
    node.set(INSTALLATION, "/scraped_at", json!(null));
    node.write("etc/prometheus/prometheus.yml", "scrape_configs:\n  - job_name: 'dwcp-manager'\n");
    node.remove("sys/fs/cgroup/cpu.max");
    node.write("sys/fs/cgroup/cpuset.cpus", "0-3\n");
    node.edit_metrics("p99_ms 1\n", "p99_ms NaN\n");
    assert_only_skips(&node, &[]).await;
}

#[tokio::test]
async fn grants_and_mistyped_requests_are_not_faults_of_the_node() {
    let node = Node::packaged();
    node.grant_owners("2.8");
    node.edit_metrics("dwcp_error_rate 0\n", "dwcp_error_rate 50\n");
    assert_only_skips(&node, &[]).await;
    assert!(!quick_lines(&node).await.contains('✗'));
}

#[tokio::test]
async fn an_export_that_only_the_sandbox_hides_does_not_fail() {
    let node = Node::sandboxed();
    node.export("/home/ann");
    // The stand-in has no dataplane that could be asked instead.
    assert_only_skips(&node, &["I7"]).await;
}

#[tokio::test]
async fn the_loopback_entries_are_removed_even_if_transfers_cannot_be_listed() {
    let node = Node::packaged();
    node.refuse(paths::TRANSFERS, 503);
    node.validate().await;
    let mut state = node.control.state();
    let config = &state.document(paths::CONFIG)["config"];
    assert_eq!([&config["peers"], &config["exports"]], [&json!([]); 2]);
}

#[tokio::test]
async fn a_crash_counts_for_15_minutes() {
    let mut node = Node::packaged();
    node.edit_output(DATAPLANE, "NRestarts=0", "NRestarts=3");
    node.system.uptime = std::time::Duration::from_secs(1800);
    assert_only_skips(&node, &[]).await;
}

#[tokio::test]
async fn a_subject_that_cannot_be_inspected_is_skipped() {
    let node = Node::packaged();
    node.uninstall("promtool");
    node.remove("sys/fs/cgroup/cgroup.controllers");
    node.program("systemd-analyze dwcp-manager.service", "! Failed to connect to bus");
    node.refuse(paths::VALIDATION_STORE, 403);
    assert_only_skips(&node, &["H3", "S3", "S4", "S8", "M6"]).await;

    // The unit of a hidden process does not describe it if another process runs under that unit.
    let node = Node::sandboxed();
    node.edit_output(DATAPLANE, "MainPID=11", "MainPID=12");
    assert_only_skips(&node, &["I6", "H7", "S1", "S2", "S3", "S4", "S5", "S6", "F3"]).await;

    let node = Node::packaged();
    node.remove(LOG);
    std::os::unix::fs::symlink(node.path("etc/passwd"), node.path(LOG)).unwrap();
    node.program("journalctl", "! No journal files were opened");
    assert_only_skips(&node, &["C7", "M3", "M4"]).await;
}

#[tokio::test]
async fn only_the_check_of_the_rule_files_passes_without_a_node() {
    let node = Node::container();
    node.refuse(paths::STATUS, 500);
    let results = node.validate().await;
    assert_eq!(ids(&results, ValidationStatus::Fail), ["H2"]);
    assert_eq!(ids(&results, ValidationStatus::Pass), ["M6"]);
}

#[tokio::test]
async fn no_value_of_a_variable_is_reported() {
    let node = Node::packaged();
    if !node.require_service_user() {
        return;
    }
    node.write("proc/10/environ", "API_TOKEN=hunter2\0DWCP_ENV=hunter2\0");
    let results = node.validate().await;
    assert_eq!(ids(&results, ValidationStatus::Fail), ["S2", "F3"]);
    assert!(!serde_json::to_string(&results).unwrap().contains("hunter2"));
}

#[tokio::test]
async fn the_loopback_test_admits_only_the_node_itself_and_leaves_nothing() {
    let node = Node::packaged();
    if !node.require_service_user() {
        return;
    }
    node.control.state().in_transit = Vec::clear;
    node.write("run/dwcp/validate/source", "left by a killed run");
    assert_eq!(ids(&node.validate().await, ValidationStatus::Fail), ["P1", "N4"]);
    let mut state = node.control.state();
    let identity = state.document(paths::STATUS)["fingerprint"].to_string();
    let added: Vec<&String> = state.changes.iter().filter(|change| change.starts_with("PUT")).collect();
    assert!(added.len() == 2 && added[0].contains(&identity), "{added:?}");
    assert!(added[1].contains(r#""peers":["dwcp-validate"]"#) && added[1].contains(r#""access":"write""#));
    let config = &state.document(paths::CONFIG)["config"];
    assert_eq!([&config["peers"], &config["exports"]], [&json!([]); 2]);
    assert_eq!(node.path("run/dwcp/validate").read_dir().unwrap().count(), 0);
}

#[tokio::test]
async fn the_loopback_test_neither_applies_edits_nor_touches_another_peer() {
    let (edited, taken) = (Node::packaged(), Node::packaged());
    edited.set(INSTALLATION, "/disk_hash", json!("other"));
    let identity = format!("sha256:{}", "7".repeat(64));
    taken.set(paths::CONFIG, "/config/peers", json!([{"name": "dwcp-validate", "identity": identity}]));
    for node in [edited, taken] {
        assert_eq!(ids(&node.validate().await, ValidationStatus::Skip), ["P1", "N3", "N4"]);
        assert!(node.control.state().changes.iter().all(|change| change.starts_with("POST")));
    }
}

async fn quick_lines(node: &Node) -> String {
    quick::lines(&quick::run(Some(&node.system), &node.client()).await)
}

#[tokio::test]
async fn quick_prints_seven_lines_for_a_busy_an_idle_and_a_standalone_node() {
    let lines = "✓ API Health: PASSED\n✓ DWCP Enabled: PASSED\n✓ AMST Streams: PASSED\n✓ HDE Compression: PASSED\n\
                 ✓ Baseline Sync: PASSED\n✓ Error Rate: PASSED\n✓ Prometheus Metrics: PASSED\n";
    let node = Node::packaged();
    assert_eq!(quick_lines(&node).await, lines);
    node.edit_metrics("streams 32", "streams 0");
    assert_eq!(quick_lines(&node).await, lines);
    node.set(paths::PEERS, "/peers", json!([]));
    assert_eq!(quick_lines(&node).await, lines);
    node.control.state().silent_peers.push("dwcp-validate");
    assert!(quick_lines(&node).await.contains("✗ AMST Streams: FAILED"));
}

#[tokio::test]
async fn each_quick_check_fails_when_its_subject_is_broken() {
    type Damage = fn(&Node);
    let cases: [(&str, Damage); 8] = [
        ("API Health", |node| node.set(paths::HEALTH, "/status", json!("degraded"))),
        ("DWCP Enabled", |node| node.set(paths::HEALTH, "/enabled", json!(false))),
        ("AMST Streams", |node| {
            node.edit_metrics("streams 32", "streams 0");
            node.edit_metrics("backlogged 0", "backlogged 1");
        }),
        ("AMST Streams", |node| {
            node.edit_metrics("streams 32", "streams 0");
            node.control.state().silent_peers.push("berlin");
        }),
        ("HDE Compression", |node| node.edit_metrics("ratio NaN", "ratio 2")),
        ("Baseline Sync", |node| node.set(paths::HEALTH, "/components/compression", json!("unhealthy"))),
        ("Error Rate", |node| node.edit_metrics("fault_rate 0", "fault_rate 5")),
        ("Prometheus Metrics", |node| node.edit_metrics("TYPE dwcp_", "TYPE other_")),
    ];
    for (name, damage) in cases {
        let node = Node::packaged();
        damage(&node);
        let lines = quick_lines(&node).await;
        let failed: Vec<&str> = lines.lines().filter(|line| !line.starts_with('✓')).collect();
        assert_eq!(failed, [format!("✗ {name}: FAILED")]);
    }
}
