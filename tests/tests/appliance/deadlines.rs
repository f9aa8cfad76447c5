//! `dwcp send --by`: transfers share an uplink or a downlink, and the one with a deadline gets the rate that it needs.
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;

use dwcp_wan::{Emulator, LinkSpec, unavailable};
use serde_json::Value;
use tempfile::TempDir;

use crate::node::{Node, address};

/// The uplink carries 40 MB in the 40 s until the deadline, which is slow enough for a busy machine. Fair sharing would
/// give the urgent transfer about a quarter of that, because it shares its path with another transfer.
const URGENT_BYTES: u64 = 16_000_000;
const BULK_BYTES: u64 = 40_000_000;

#[test]
fn a_deadline_is_met_under_the_nodes_bandwidth_limit() {
    let directory = TempDir::new().unwrap();
    let nodes =
        ["west", "north", "east"].map(|name| Node::start(name, &directory.path().join(name), &address()));
    let urgent = race(directory.path(), &nodes, "transport: {bandwidth_limit: 8Mbps}\n");
    assert_met(&nodes[0], &urgent);
}

/// The node has to find out that both paths have the same bottleneck.
#[test]
fn a_deadline_is_met_on_a_shared_link() {
    if let Some(reason) = unavailable() {
        return println!("skipped: {reason}");
    }
    let emulator = Emulator::start(&LinkSpec::both_ways("rate=8500kbit,delay=10ms").unwrap()).unwrap();
    let (directory, [near, far]) = (TempDir::new().unwrap(), Emulator::ADDRESSES);
    let places = [
        ("west", emulator.first(), format!("{near}:9000")),
        ("north", emulator.second(), format!("{far}:9000")),
        ("east", emulator.second(), format!("{far}:9001")),
    ];
    let nodes = places.map(|(name, namespace, listen)| {
        namespace
            .run(|| Ok::<_, io::Error>(Node::start(name, &directory.path().join(name), &listen)))
            .unwrap()
    });
    let urgent = race(directory.path(), &nodes, "");
    assert_met(&nodes[0], &urgent);
}

/// A node never caps its only transfer, so the cap must come from the hub.
#[test]
fn a_hub_slows_one_sender_down_for_the_deadline_of_another() {
    let directory = TempDir::new().unwrap();
    let [hub, bulk, urgent] =
        ["hub", "bulk", "urgent"].map(|name| Node::start(name, &directory.path().join(name), &address()));
    hub.add_peers(&[(&bulk, bulk.listen()), (&urgent, urgent.listen())], "");
    let source = random_file(directory.path(), "source", 8_000_000);
    for (sender, options) in [(&bulk, &["hub:incoming/a"][..]), (&urgent, &["hub:incoming/b", "--by=80s"])] {
        sender.add_peer_with(&hub, hub.listen(), "transport: {bandwidth_limit: 1Mbps}\n");
        let status = sender.spawn(&[&["send", "--detach", &source], options].concat()).wait().unwrap();
        assert!(status.success(), "{}", sender.log());
    }
    bulk.until("the hub has capped the transfer", || {
        let stats: Value = serde_json::from_str(&bulk.get("/api/v1/dwcp/stats/placement")?).ok()?;
        stats["transfers"][0]["cap_bytes_per_s"].as_u64()
    });
}

#[test]
fn a_deadline_is_judged_at_once_and_survives_a_restart() {
    let directory = TempDir::new().unwrap();
    let [west, east] =
        ["west", "east"].map(|name| Node::start(name, &directory.path().join(name), &address()));
    west.add_peer_with(&east, east.listen(), "transport: {bandwidth_limit: 1Mbps}\n");
    east.add_peer(&west, "");
    let source = random_file(directory.path(), "source", 20_000_000);
    let send = |by| {
        let status = west.spawn(&["send", "--detach", "--by", by, &source, "east:incoming/"]).wait().unwrap();
        (status.code(), fs::read_to_string(directory.path().join("west/command.log")).unwrap())
    };
    let (code, output) = send("whenever");
    assert!(code == Some(2) && output.contains("expected a time such as 06:00"), "{output}");
    let (code, output) = send("in 2 minutes");
    let verdict = "infeasible: it needs 1.3 Mbit/s, but the bandwidth limits allow 1.0 Mbit/s";
    assert!(code == Some(0) && output.contains(verdict), "{output}");
    let (before, control) = (west.transfer().unwrap(), west.control());
    west.kill(control);
    let after = west.until("the new control has judged the deadline", || {
        west.find("dwcp-control").filter(|pid| *pid != control)?;
        west.transfer().filter(|transfer| transfer["deadline"]["state"] == "infeasible")
    });
    assert_eq!(after["deadline"]["at"], before["deadline"]["at"]);
}

/// Starts two bulk transfers and then an urgent one, and returns the urgent one once its deadline is decided.
fn race(directory: &Path, nodes: &[Node; 3], configuration: &str) -> Value {
    let [west, north, east] = nodes;
    west.add_peers(&[(north, north.listen()), (east, east.listen())], configuration);
    north.add_peer(west, "");
    east.add_peer(west, "");
    let (bulk, urgent) =
        (random_file(directory, "bulk", BULK_BYTES), random_file(directory, "urgent", URGENT_BYTES));
    for arguments in [
        &[&bulk, "north:incoming/"][..],
        &[&bulk, "east:incoming/"],
        &["--by=40s", &urgent, "east:incoming/"],
    ] {
        let status = west.spawn(&[&["send", "--detach"], arguments].concat()).wait().unwrap();
        assert!(status.success(), "{}", west.log());
    }
    west.until("the deadline is decided", || {
        std::thread::park_timeout(std::time::Duration::from_millis(500));
        west.transfer()
            .filter(|transfer| ["met", "missed"].iter().any(|state| transfer["deadline"]["state"] == *state))
    })
}

fn assert_met(sender: &Node, urgent: &Value) {
    let document = |path| serde_json::from_str::<Value>(&sender.get(path).unwrap()).unwrap();
    let stats = document("/api/v1/dwcp/stats/placement");
    assert_eq!(urgent["deadline"]["state"], "met", "{urgent}\n{stats}");
    assert!(sender.get("/metrics").unwrap().contains("dwcp_itp_deadlines_total{result=\"met\"} 1\n"));
    for path in ["/api/v1/dwcp/transfers/1", "/api/v1/dwcp/transfers/2"] {
        let bulk = document(path);
        assert_eq!(bulk["state"], "running", "{bulk}");
    }
    sender.until("the bulk transfers are no longer held back", || {
        let stats = document("/api/v1/dwcp/stats/placement");
        let is_free =
            |transfer: &Value| transfer["weight"].is_null() && transfer["cap_bytes_per_s"].is_null();
        stats["transfers"].as_array()?.iter().all(is_free).then_some(())
    });
}

/// Random content cannot be compressed.
fn random_file(directory: &Path, name: &str, bytes: u64) -> String {
    let path = directory.join(name);
    io::copy(&mut File::open("/dev/urandom").unwrap().take(bytes), &mut File::create(&path).unwrap())
        .unwrap();
    path.to_str().unwrap().to_owned()
}
