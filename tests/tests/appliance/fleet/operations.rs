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

#[test]
fn servers_form_a_cluster_in_the_background_whichever_starts_first() {
    let addresses = [address(), address()];
    let fleet = Fleet::start(
        2,
        |index| json!({"consensus": {"listen": addresses[index], "address": addresses[index]}}),
    );
    let start = |member: &Node, seeds: &str| {
        fs::write(member.home.join("owner.key"), "7".repeat(64)).unwrap();
        let mut server = member.server();
        server.args(["--bootstrap", seeds, "--owner-key=owner.key"]).current_dir(&member.home);
        member.launch(&mut server).unwrap();
    };
    let has_logged = |member: &Node, text: &str| {
        member.until(text, || member.log().contains(text).then_some(()));
    };
    start(&fleet[1], &addresses[0]);
    has_logged(&fleet[1], "none of the listed members is reachable");
    // The node must be up before it can join, because a container runtime publishes its address only then.
    fleet[1].wait_until_ready();

    // With another seed in its list, the first one looks for an existing cluster before it creates one.
    start(&fleet[0], &addresses.join(","));
    has_logged(&fleet[0], "no other seed answers");
    assert_eq!(fleet[0].get("/api/v1/dwcp/cluster/members"), None);
    fleet[0].stop().unwrap();

    start(&fleet[0], &addresses[0]);
    fleet.wait_for_members(2);
}
