//! Gossip between two real cluster members. One member's count of sent bytes soon reaches the other member, and the
//! total survives a crash of either control.
use std::fs;
use std::time::{Duration, Instant};

use dwcp_testkit::{Node, Setup, address, process};
use serde_json::{Value, json};
use tempfile::TempDir;

const FILE_BYTES: usize = 3_000_000;
/// The `sync.convergence_timeout` of both nodes.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(20);

fn state(node: &Node) -> Option<Value> {
    node.get("/api/v1/dwcp/cluster/state")
}

/// The cluster's total of sent bytes as this node sees it, if all members are fresh.
fn carried(node: &Node) -> Option<u64> {
    let state = state(node)?;
    let nodes = state["nodes"].as_array()?;
    let all_fresh = nodes.len() == 2 && nodes.iter().all(|node| node["freshness"] == "fresh");
    state["carried_bytes"].as_u64().filter(|_| all_fresh)
}

/// Waits until both nodes report the same total, of at least `at_least`.
fn agreed(nodes: [&Node; 2], at_least: u64) -> u64 {
    nodes[0].until("both know what was sent", || {
        let [one, other] = nodes.map(carried);
        one.filter(|carried| one == other && *carried >= at_least)
    })
}

#[test]
fn sent_bytes_reach_the_other_member_and_are_counted_once() {
    let directory = TempDir::new().unwrap();
    let members = [address(), address()];
    let start = |name, listen: &str| {
        let sync = json!({"enabled": true, "sync_interval": "100ms", "max_staleness": "5s", "convergence_timeout": "20s"});
        let settings = json!({"consensus": {"listen": listen}, "sync": sync});
        Node::start_with(Setup::for_test(name, directory.path()).with(&settings))
    };
    let west = start("west", &members[0]);
    let east = start("east", &members[1]);
    west.set_peer(&east, east.listen());
    east.set_peer(&west, "");
    west.ok("cluster init");
    let token = west.ok("cluster token");
    east.ok(&format!("cluster join --peer {} --token {token}", members[0]));
    agreed([&west, &east], 0);

    let file = directory.path().join("file");
    fs::write(&file, vec![7; FILE_BYTES]).unwrap();
    west.ok(&format!("send {} east:incoming/", file.display()));
    let begin = Instant::now();
    let known = agreed([&east, &west], FILE_BYTES as u64);
    let took = begin.elapsed();
    println!("{known} bytes known at the other node {took:?} after the transfer");
    assert!(took < CONVERGENCE_TIMEOUT, "{took:?}");

    // The total is not stored on disk. A restarted member learns it from the other, and counts nothing twice.
    for (killed, other) in [(&west, &east), (&east, &west)] {
        let control = killed.control();
        process::kill(control);
        killed.until("control is back", || {
            (killed.find("dwcp-control").is_some_and(|now| now != control) && killed.is_ok("/ready"))
                .then_some(())
        });
        assert_eq!(agreed([killed, other], known), known);
    }
}
