//! What service managers and operators rely on: unattended start-up, and a validation that judges only the node.
use std::fs;

use dwcp_testkit::{Fleet, Node, Setup, address};
use serde_json::{Value, json};

fn statuses<const N: usize>(node: &Node, ids: [&str; N]) -> [String; N] {
    let report: Value =
        serde_json::from_str(&node.run("--json --timeout 60s validate --no-report").stdout).unwrap();
    let checks = report["nodes"][0]["checks"].as_array().unwrap();
    ids.map(|id| {
        let check = checks.iter().find(|check| check["id"] == id).unwrap();
        println!("{check}");
        check["status"].as_str().unwrap().to_owned()
    })
}

#[test]
fn a_lost_export_fails_validation_but_a_typo_or_an_own_peer_entry_does_not() {
    let listen = address();
    let fleet = Fleet::start(1, |_| json!({"peer": {"listen": listen}}));
    let node = &fleet[0];
    node.ok(&format!("peers add paris {listen} {}", node.ok("identity")));
    let export = node.export("data", "--access write --peer paris");
    assert_ne!(node.run("send dwcp.yaml paris:no-such-export/").code, 0);
    node.until("the error rate includes the typo", || {
        let (_, metrics) = node.request("GET", "/metrics", None)?;
        metrics.contains("\ndwcp_error_rate 100\n").then_some(())
    });
    let hash = || node.get("/api/v1/dwcp/config").unwrap()["hash"].clone();
    let before = hash();
    assert_eq!(statuses(node, ["I7", "P1", "P4", "N3", "N4"]), ["pass"; 5]);
    assert_eq!(hash(), before);
    fs::remove_dir(export).unwrap();
    assert_eq!(statuses(node, ["I7"]), ["fail"]);
}

#[test]
fn a_disabled_node_has_started_but_is_not_ready() {
    let directory = tempfile::tempdir().unwrap();
    let node =
        Node::create(Setup::for_test("paris", directory.path()).with(&json!({"enabled": false}))).unwrap();
    node.launch(&mut node.server()).unwrap();
    node.ok("wait started --timeout 100s");
    assert_eq!(node.get("/health").unwrap()["enabled"], false);
    let ready = node.run("wait ready --timeout 1s");
    assert_eq!(ready.code, 4, "{ready:?}");
}
