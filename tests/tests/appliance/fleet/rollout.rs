//! Rollouts on real nodes: a harmful change is rolled back, and a harmless one survives a restart of the node that
//! started it.
use dwcp_testkit::{Fleet, Node, address};
use serde_json::{Value, json};

use super::data::write_random;
use super::resources::collector;

const ROLLOUT: &str = "/api/v1/dwcp/rollout";
const KEY: &str = "resources.network.bandwidth_limit";

/// Sends a small file to the next node. `dwcp send` would cost more than the transfer.
fn send(from: &Node, to: &Node) {
    let request = json!({"direction": "send", "peer": to.name, "sources": [from.home.join("file")], "destination": "data/"});
    let (status, created) = from.request("POST", "/api/v1/dwcp/transfers", Some(&request)).unwrap();
    assert_eq!(status, 201, "{created}");
    let route = format!("/api/v1/dwcp/transfers/{}", serde_json::from_str::<Value>(&created).unwrap()["id"]);
    from.until("the transfer is done", || (from.get(&route)?["state"] == "done").then_some(()));
}

/// Keeps all of `nodes` sending until the first one's rollout ends or pauses, and returns it.
fn work_until_the_end(nodes: &[Node]) -> Value {
    let ended = |node: &Node| {
        let rollout = node.get(ROLLOUT)?["rollout"].take();
        ["complete", "rolled_back", "paused"].contains(&rollout["state"].as_str()?).then_some(rollout)
    };
    std::thread::scope(|scope| {
        for (index, node) in nodes.iter().enumerate() {
            scope.spawn(move || {
                node.until("the rollout ends", || {
                    send(node, &nodes[(index + 1) % nodes.len()]);
                    ended(node)
                })
            });
        }
    });
    ended(&nodes[0]).unwrap()
}

fn value(node: &Node, key: &str) -> String {
    node.ok(&format!("config get {key}")).trim().to_owned()
}

#[test]
fn a_harmful_change_is_rolled_back_and_a_harmless_one_completes() {
    let (url, messages) = collector();
    // The pacing rate keeps the usual goodput steady on a busy host.
    let fleet = Fleet::form_with(4, |index| {
        json!({"transport": {"pacing_rate": "4Mbps"}, "compression": {"enable_delta_encoding": false},
             "rollout": {"webhook": if index == 2 { &url } else { "" }}})
    });
    for node in fleet.iter() {
        node.export("data", "--access write --members all");
        write_random(&node.home.join("file"), 200 << 10, 1);
    }
    std::thread::scope(|scope| {
        for (index, node) in fleet.iter().enumerate() {
            let next = &fleet[(index + 1) % fleet.len()];
            scope.spawn(move || {
                node.until("the member is a peer", || {
                    (node.run(&format!("ping {}", next.name)).code == 0).then_some(())
                });
                (0..12).for_each(|_| send(node, next));
            });
        }
    });
    let refused = fleet[1].run("rollout start mode=internet");
    assert!(refused.code != 0 && refused.stderr.contains("owner key"), "{}", refused.stderr);

    fleet[0].ok(&format!("rollout start {KEY}=800kbps --steps 25:1h,100:1h --interval 1s"));
    let rollout = work_until_the_end(&fleet);
    assert_eq!((&rollout["state"], &rollout["percent"]), (&json!("rolled_back"), &json!(25)), "{rollout}");
    let message = messages.recv_timeout(std::time::Duration::from_secs(120)).unwrap();
    assert!(message["text"].as_str().unwrap().contains("rolled back from 25 %: goodput is"), "{message}");
    let report = fleet[3].until("the report", || fleet[3].get(&format!("{ROLLOUT}/reports/1")));
    assert_eq!(report["values"][KEY], "0");
    assert!(fleet.iter().all(|node| value(node, KEY) == "0"));

    fleet[0].ok("rollout start recovery.max_retries=4 --auto --steps 75:4s,100:4s --min-transfers 5");
    let started = |node: &Node| (node.get(ROLLOUT)?["rollout"]["id"] == 2).then_some(());
    fleet.iter().for_each(|node| node.until("it has started", || started(node)));
    fleet[0].restart();
    let rollout = work_until_the_end(&fleet);
    assert_eq!(rollout["state"], "complete", "{rollout}");
    for node in fleet.iter() {
        node.until("the report", || node.get(&format!("{ROLLOUT}/reports/2")));
        assert_eq!(value(node, "recovery.max_retries"), "4");
    }
}

/// Two nodes with a running rollout of `change`, and the index of the canary.
fn pair_with_rollout(change: &str) -> (Fleet, usize) {
    let fleet = Fleet::form(2);
    fleet[0].ok(&format!("rollout start {change} --steps 50:1h,100:1h --interval 1s"));
    let canary = fleet[1]
        .until("it has started", || fleet[1].get(ROLLOUT)?["rollout"]["canary_members"].get(0).cloned());
    let index = fleet.iter().position(|node| canary == node.name).unwrap();
    (fleet, index)
}

fn wait_for_rollback(node: &Node, reason: &str) {
    let rollout = node.until("the rollout is rolled back", || {
        Some(node.get(ROLLOUT)?["rollout"].take()).filter(|rollout| rollout["state"] == "rolled_back")
    });
    assert!(rollout["timeline"].to_string().contains(reason), "{rollout}");
}

#[test]
fn a_dead_canary_is_rolled_back_without_a_quorum() {
    let (fleet, canary) = pair_with_rollout("compression.level=4");
    fleet[canary].kill();
    wait_for_rollback(&fleet[1 - canary], "is silent");
}

#[test]
fn a_canary_whose_breaker_opens_is_rolled_back() {
    let (fleet, canary) = pair_with_rollout("circuit_breaker.failure_threshold=1");
    let node = &fleet[canary];
    let closed_port = address();
    node.ok(&format!("peers add absent {closed_port} sha256:{}", "ab".repeat(32)));
    write_random(&node.home.join("file"), 10, 1);
    node.ok("send --detach file absent:data/");
    wait_for_rollback(node, "stalled transfers or an open circuit breaker");
}

/// A node without a cluster, whose compression model decides only during a rollout.
fn single_node() -> Fleet {
    Fleet::start(1, |_| json!({"rollout": {"v3_percentage": 0}, "ml": {"compression": {"mode": "learned"}}}))
}

fn model_decides(node: &Node) -> bool {
    node.text("/metrics").unwrap().contains("deciding{component=\"compression\"} 1")
}

/// Runs a subcommand of `dwcp rollout`, and returns the percentage that it reports.
fn percentage_after(node: &Node, subcommand: &str) -> Value {
    node.json(&format!("rollout {subcommand}"))["percentage"].take()
}

#[test]
fn an_invalid_request_is_refused_and_starts_nothing() {
    let fleet = single_node();
    let node = &fleet[0];
    for (words, expected) in [
        ("start --steps 10:1h,ten", "PERCENT:DURATION"),
        ("start --steps 50:1h,10:1h", "percentages rise"),
        ("start mode=internet", "at least two members"),
        ("start peer.listen=127.0.0.1:1", "needs a restart"),
        ("start mood=internet", "mood: unknown key"),
        ("rollback", "no rollout is running"),
    ] {
        let refused = node.run(&format!("rollout {words}"));
        assert!(refused.code != 0 && refused.stderr.contains(expected), "{words}: {}", refused.stderr);
    }
    assert_eq!(percentage_after(node, "status"), 0);
}

#[test]
fn a_single_node_rolls_out_its_models() {
    let fleet = single_node();
    let node = &fleet[0];
    assert!(!model_decides(node));
    assert_eq!(percentage_after(node, "start"), 10);
    assert!(model_decides(node));

    let refused = node.run("rollout promote");
    assert!(refused.code != 0 && refused.stderr.contains("too few transfers"), "{refused:?}");
    assert_eq!(percentage_after(node, "pause"), 10);
    assert_eq!(percentage_after(node, "resume"), 10);
    assert_eq!(percentage_after(node, "promote --force"), 50);
}

#[test]
fn a_restarted_node_rolls_back_although_its_configuration_file_is_invalid() {
    let fleet = single_node();
    let node = &fleet[0];
    node.ok("rollout start");
    node.ok("rollout promote --force");
    node.restart();
    let file = node.home.join("dwcp.yaml");
    let valid = std::fs::read(&file).unwrap();
    std::fs::write(&file, "{").unwrap();

    assert_eq!(percentage_after(node, "status"), 50);
    assert_eq!(percentage_after(node, "rollback"), 0);
    assert!(!model_decides(node));
    node.until("the report", || node.get(&format!("{ROLLOUT}/reports/1")));
    assert!(node.ok("rollout report").contains("Trigger: rolled back from 50 %: requested by an operator"));

    std::fs::write(&file, valid).unwrap();
    node.ok("config reload");
    assert_eq!(percentage_after(node, "start"), 10, "a new rollout starts after the repair");
}

#[test]
fn two_restarts_during_a_step_cause_a_rollback() {
    let fleet = single_node();
    let node = &fleet[0];
    node.ok("rollout start --interval 1s");
    node.restart();
    node.restart();
    wait_for_rollback(node, "keeps crashing");
}

#[test]
fn a_start_of_control_counts_even_if_it_fails() {
    let fleet = Fleet::start(1, |_| json!({"rollout": {"v3_percentage": 0}}));
    let node = &fleet[0];
    node.ok("rollout start --interval 1s");
    node.stop().unwrap();
    let mut control = node.host.daemon("dwcp-control");
    control.args(node.path_arguments()).arg("--socket").arg(node.home.join("absent/control.sock"));
    let failed = control.output().unwrap();
    assert_eq!(failed.status.code(), Some(1), "{failed:?}");
    node.restart();
    wait_for_rollback(node, "keeps crashing");
}
