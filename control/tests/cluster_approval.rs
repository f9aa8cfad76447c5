//! Cluster-wide changes: a single member cannot make one, even if it is compromised, but operators can.
use std::io::Write as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use dwcp_consensus::ByzantineBehaviour;
use dwcp_testkit::until;
use serde_json::{Value, json};

use crate::support;
use crate::support::nodes::{GROUP, MEMBERS, Node, cluster, unite};

fn members(node: &Node) -> usize {
    node.request("GET", MEMBERS, &Value::Null).1["members"].as_array().map_or(0, Vec::len)
}

/// A node's effective value of a setting, and its origin.
fn setting(node: &Node, key: &str) -> (Value, Value) {
    let document = node.request("GET", "/api/v1/dwcp/config?origin=true", &Value::Null).1;
    (document["config"][key].clone(), document["origins"][key].clone())
}

/// A compromised control follows the protocol, but proposes to remove members, to switch to Raft and to disable nodes.
#[test]
fn one_member_cannot_change_the_cluster_alone() {
    let mut nodes = cluster(4);
    nodes[3].kill();
    let state = nodes[3].site.path("state");
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let behaviour = scope
            .spawn(|| support::byzantine::run_byzantine(&state, ByzantineBehaviour::default(), &is_over));
        // By then it has submitted each proposal several times.
        let received =
            || nodes[0].value(support::byzantine::TRACE)?.parse::<u32>().ok().filter(|count| *count > 35);
        until("the Byzantine member's commands", received);
        for node in &nodes[..3] {
            assert_eq!(members(node), 4, "it had a member removed");
            let consensus = node.consensus();
            assert_eq!((&consensus["algorithm"], &consensus["epoch"]), (&json!("pbft"), &json!(3)));
            assert_eq!(setting(node, "enabled").0, true);
        }
        is_over.store(true, Ordering::Relaxed);
        behaviour.join().expect("no panic").expect("it could speak");
    });
    // Only the first member stores the owner key.
    for (member, expected) in [(1, 422), (2, 422), (0, 200)] {
        let (status, response) =
            nodes[member].request("DELETE", &format!("{MEMBERS}?node=node-4"), &Value::Null);
        assert_eq!(status, expected, "{response}");
        let is_gone = response["members"].as_array().is_some_and(|members| members.len() == 3);
        assert_eq!(is_gone, status == 200, "{response}");
    }
    until("the member to go", || (members(&nodes[2]) == 3).then_some(()));
    // The removed member was down, and learns of its removal when it reconnects.
    nodes[3].start();
    until("it to know", || {
        let health = nodes[3].request("GET", "/health", &Value::Null).1;
        let detail = health["components"]["acp_consensus"]["detail"].as_str().unwrap_or_default().to_owned();
        detail.contains("was removed from the cluster").then_some(())
    });
    until("commands to report it", || {
        let (headers, put) = (["host: localhost", "prefer: wait=1"], r#"{"value": "1"}"#);
        let path = "/api/v1/dwcp/cluster/values/late";
        let response = nodes[3].control().request_tcp("PUT", path, &headers, put).json();
        let list = nodes[3].request("GET", MEMBERS, &Value::Null).1;
        let is_reported =
            response["detail"].as_str()?.contains("was removed from the cluster") && list["let_go"] == true;
        is_reported.then_some(())
    });
    // The removed member reconnects periodically. During each attempt it does not know that it was removed, so retry.
    until("it to be alone", || (nodes[3].request("DELETE", MEMBERS, &Value::Null).0 == 200).then_some(()));
    assert_eq!(nodes[3].request("GET", MEMBERS, &Value::Null).0, 404);
}

#[test]
fn cluster_settings_need_two_of_four_approvals() {
    let mut nodes = cluster(4);
    let set = |node: &Node, key: &str, value: &str| {
        node.request("PUT", &format!("/api/v1/dwcp/cluster/values/config/{key}"), &json!({ "value": value }))
    };
    for (key, value) in
        [("transport.max_streams", "none"), ("transport.max_streems", "1"), ("api.listen", ":1")]
    {
        let (status, response) = set(&nodes[0], key, value);
        assert_eq!(status, 422, "{key}: {response}");
    }
    let (status, response) = set(&nodes[0], "transport.max_streams", "300");
    assert_eq!(status, 409, "{response}");
    let (status, response) = set(&nodes[1], "transport.max_streams", "300");
    assert_eq!(status, 200, "{response}");
    let is_used = |node: &Node| setting(node, "transport.max_streams") == (json!(300), json!("cluster"));
    for node in &nodes {
        until("the setting everywhere", || is_used(node).then_some(()));
    }
    // A restarted node applies the cached setting before it reaches any member.
    nodes[3].kill();
    nodes[3].start();
    assert!(is_used(&nodes[3]));

    let percent = "/api/v1/dwcp/cluster/values/rollout/percent";
    assert_eq!(nodes[0].request("PUT", percent, &json!({ "value": "101" })).0, 400);
    for (member, expected) in [(0, 409), (2, 200)] {
        assert_eq!(nodes[member].request("PUT", percent, &json!({ "value": "25" })).0, expected);
    }
    let shown = |node: &Node| node.request("GET", "/api/v1/dwcp/status", &Value::Null).1;
    until("the percentage", || (shown(&nodes[1])["rollout_percentage"] == 25).then_some(()));
}

/// Datacenter mode assumes crash faults only, so the policy chooses Raft after a few samples.
#[test]
fn adaptive_policy_switches_the_protocol() {
    let more = "mode: datacenter\nconsensus.adaptive_mode: true\n";
    let nodes: Vec<Node> = (1..=4).map(|number| Node::with(number, more)).collect();
    unite(&nodes);
    nodes[0].put("before", "pbft").expect("decided");
    let begin = Instant::now();
    until("the protocol is Raft", || nodes[3].consensus()["algorithm"] == "raft");
    println!("changed after {:?}", begin.elapsed());
    assert_eq!(until("the next epoch", || nodes[3].value("before")), "pbft");
    // In this mode the others approve automatically.
    assert_eq!(nodes[1].request("PUT", GROUP, &json!({ "algorithm": "bullshark" })).0, 200);
}

#[test]
fn member_with_a_full_disk_stops_until_space_is_freed() {
    let mut nodes: Vec<Node> = (1..=3).map(Node::new).collect();
    // This disk is too small for a reserve.
    let Some(last) = Node::behind(4, "mount -t tmpfs -o size=16m none \"$state\"") else { return };
    nodes.push(last);
    unite(&nodes);
    nodes[3].put("before", "yes").expect("decided");

    let filler = nodes[3].control().sees(&nodes[3].site.path("state/filler"));
    let mut file = std::fs::File::create(&filler).unwrap();
    while file.write_all(&[1; 4096]).is_ok() {}
    let long = "x".repeat(8000);
    let health = || {
        let health = nodes[3].request("GET", "/health", &Value::Null).1;
        health["components"]["acp_consensus"]["status"].as_str().unwrap_or_default().to_owned()
    };
    let detail = until("the member to notice", || {
        until("the others to continue", || nodes[0].put("more", &long));
        nodes[3].consensus()["trouble"].as_str().map(str::to_owned)
    });
    assert!(detail.contains("Free disk space"), "{detail}");
    until("health to report it", || (health() == "degraded").then_some(()));
    assert_eq!(nodes[3].consensus()["deciding"], false);
    nodes[0].put("without", "the fourth").expect("decided");

    std::fs::remove_file(&filler).unwrap();
    drop(file);
    assert_eq!(until("the member to be back", || nodes[3].value("without")), "the fourth");
    until("health to be back", || (health() == "healthy").then_some(()));
    // Its vote counts again: with another member down, the quorum needs it.
    nodes[2].kill();
    until("a decision with it", || nodes[0].put("with", "the fourth"));
}
