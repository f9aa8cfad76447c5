//! Gossip between two real cluster members. One member's count of sent bytes soon reaches the other member, and the
//! total survives a crash of either control.
use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::Value;
use tempfile::TempDir;

use crate::node::{Node, address};

const FILE_BYTES: usize = 3_000_000;
/// The `sync.convergence_timeout` of both nodes.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(20);

/// Runs `dwcp` against a node and returns its output.
pub(crate) fn run(node: &Node, words: &str) -> String {
    let line = format!("{} {words}", node.command_line());
    let output = Command::new("sh").args(["-c", &line]).output().unwrap();
    assert!(output.status.success(), "{words}: {output:?}\n{}", node.log());
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

fn state(node: &Node) -> Option<Value> {
    serde_json::from_str(&node.get("/api/v1/dwcp/cluster/state")?).ok()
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
    let (peers, members) = ([address(), address()], [address(), address()]);
    let more = members.each_ref().map(|member| {
        format!(
            "consensus: {{listen: \"{member}\"}}\n\
             sync: {{enabled: true, sync_interval: 100ms, max_staleness: 5s, convergence_timeout: 20s}}\n"
        )
    });
    let start = |at: usize, name| {
        Node::start_with(name, &directory.path().join(name), &peers[at], "100ms", &more[at])
    };
    let (west, east) = (start(0, "west"), start(1, "east"));
    west.add_peer_with(&east, &peers[1], &more[0]);
    east.add_peer_with(&west, "", &more[1]);
    run(&west, "cluster init");
    let token = run(&west, "cluster token");
    run(&east, &format!("cluster join --peer {} --token {token}", members[0]));
    agreed([&west, &east], 0);

    let file = directory.path().join("file");
    fs::write(&file, vec![7; FILE_BYTES]).unwrap();
    run(&west, &format!("send {} east:incoming/", file.display()));
    let begin = Instant::now();
    let known = agreed([&east, &west], FILE_BYTES as u64);
    let took = begin.elapsed();
    println!("{known} bytes known at the other node {took:?} after the transfer");
    assert!(took < CONVERGENCE_TIMEOUT, "{took:?}");

    // The total is not stored on disk. A restarted member learns it from the other, and counts nothing twice.
    for (killed, other) in [(&west, &east), (&east, &west)] {
        let control = killed.control();
        killed.kill(control);
        killed.until("control is back", || {
            (killed.find("dwcp-control").is_some_and(|now| now != control) && killed.is_ok("/ready"))
                .then_some(())
        });
        assert_eq!(agreed([killed, other], known), known);
    }
}
