//! How `dwcp path`, `peers`, `top` and `doctor` show a peer with several paths.
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use serde_json::{Value, json};

use crate::support::{Daemon, Request, answer, assert_golden, fixture};

/// A node whose second path to berlin is idle until a ping, and then fails after a delay.
fn node() -> Daemon {
    let is_pinged = AtomicBool::new(false);
    let polls = AtomicU32::new(0);
    Daemon::start(move |request: &Request, stream| {
        let document = match request.line.as_str() {
            "GET /health" => fixture("health.json"),
            "GET /api/v1/dwcp/status" => fixture("status.json"),
            "GET /api/v1/dwcp/stats" => fixture("stats.json"),
            "POST /api/v1/dwcp/peers/berlin/ping" => {
                is_pinged.store(true, Ordering::Relaxed);
                json!({"schema": "dwcp.ping/1", "peer": "berlin", "rtt_ns": 1}).to_string()
            }
            "GET /api/v1/dwcp/peers" if !is_pinged.load(Ordering::Relaxed) => peers("idle"),
            "GET /api/v1/dwcp/peers" if polls.fetch_add(1, Ordering::Relaxed) == 0 => peers("connecting"),
            "GET /api/v1/dwcp/peers" => peers("down"),
            line if line.starts_with("GET /api/v1/dwcp/transfers") => {
                json!({"schema": "dwcp.transfers/1", "transfers": []}).to_string()
            }
            line if line.starts_with("GET /api/v1/dwcp/incoming") => {
                json!({"schema": "dwcp.incoming-transfers/1", "transfers": []}).to_string()
            }
            _ => return answer(stream, "404 Not Found", r#"{"status":404,"detail":"not here"}"#),
        };
        answer(stream, "200 OK", &document);
    })
}

fn peers(second_state: &str) -> String {
    let path = |name: &str, state: &str, lanes: u64| {
        let measured = |value: u64| (lanes > 0).then_some(value);
        json!({
            "name": name, "route": "direct", "state": state, "failures": 0, "lanes": lanes, "rtt_us": measured(20_000),
            "sent_bytes": 0, "received_bytes": 0, "send_bytes_per_s": lanes * 3_000_000, "receive_bytes_per_s": 0,
            "capacity_bytes_per_s": measured(25_000_000), "limit": "queue", "resent_share": 0, "shares_bottleneck": false,
        })
    };
    let mut second = path("to 192.0.2.2:9000", second_state, 0);
    if second_state == "down" {
        second["fault"] = "wrong_node".into();
        second["error"] = "another node answers".into();
    }
    let mut list: Value = serde_json::from_str(&fixture("peers.json")).unwrap();
    list["peers"][0]["addresses"] = json!(["192.0.2.2:9000"]);
    list["peers"][0]["paths"] = json!([path("to 192.0.2.1:9000", "active", 8), second]);
    list.to_string()
}

#[test]
fn path_waits_for_the_probes_and_names_the_fault() {
    assert_golden("paths.txt", &node().run(&["path", "berlin"]).stdout);
    let list: Value = serde_json::from_str(&node().run(&["path", "berlin", "--json"]).stdout).unwrap();
    assert_eq!(list["peers"][0]["paths"][1]["fault"], "wrong_node");
}

#[test]
fn peers_lists_each_address_and_top_each_path() {
    for (command, expected) in [("peers", ",192.0.2.2:9000 "), ("top -n 1", "  to 192.0.2.2:9000  idle")] {
        let ran = node().run(&command.split_whitespace().collect::<Vec<_>>());
        assert!(ran.stdout.contains(expected), "{}{}", ran.stdout, ran.stderr);
    }
}

#[test]
fn doctor_only_warns_while_another_path_or_uplink_works() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let closed = tokio::net::TcpSocket::new_v4().unwrap();
    closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let addresses = [closed.local_addr().unwrap(), listener.local_addr().unwrap()];
    let config = json!({
        "transport": {"uplinks": [{"interface": "lo", "source": "127.0.0.2"}, "absent0", "203.0.113.77"]},
        "peers": [{"name": "lima", "identity": "ab".repeat(32), "addresses": addresses}],
    });
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, config.to_string()).unwrap();
    let ran = node().run(&["doctor", "--json", "--config", file.path().to_str().unwrap()]);
    let report: Value = serde_json::from_str(&ran.stdout).unwrap();
    for (id, verdict, evidence) in [
        ("uplink.lo", "ok", "interface lo is up, address 127.0.0.2 is up"),
        ("uplink.absent0", "warn", "this host has no interface absent0"),
        ("uplink.203.0.113.77", "warn", "this host has no address 203.0.113.77"),
        ("peer.berlin", "warn", "path to 192.0.2.2:9000 is down: another node answers"),
        ("peer.lima", "warn", "accepts connections"),
    ] {
        let check = report["checks"].as_array().unwrap().iter().find(|check| check["id"] == id).expect(id);
        assert!(
            check["verdict"] == verdict && check["evidence"].as_str().unwrap().contains(evidence),
            "{check}"
        );
    }
}
