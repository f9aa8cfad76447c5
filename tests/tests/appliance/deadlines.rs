//! `dwcp send --by`: transfers share an uplink or a downlink, and the one with a deadline gets the rate that it needs.
use std::path::Path;
use std::time::Instant;

use dwcp_testkit::data::{seed_of, write_file};
use dwcp_testkit::{Host, Node, Setup, process};
use dwcp_wan::{Emulator, LinkSpec, unavailable};
use serde_json::{Value, json};
use tempfile::TempDir;

/// The uplink carries 40 MB in the 40 s until the deadline, which is slow enough for a busy machine. Fair sharing would
/// give the urgent transfer about a quarter of that, because it shares its path with another transfer.
const URGENT_BYTES: u64 = 16_000_000;
const BULK_BYTES: u64 = 40_000_000;

#[test]
fn a_deadline_is_met_under_the_nodes_bandwidth_limit() {
    let directory = TempDir::new().unwrap();
    let nodes = ["west", "north", "east"].map(|name| Node::start(name, directory.path()));
    limit_bandwidth(&nodes[0], "8Mbps");
    let urgent = race(directory.path(), &nodes);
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
        let host = Host::default().in_network(namespace);
        Node::start_with(Setup::for_test(name, directory.path()).on(host).listening_at(&listen))
    });
    let urgent = race(directory.path(), &nodes);
    assert_met(&nodes[0], &urgent);
}

/// The two senders are non-voters, so their summaries cross the congested link.
#[test]
fn a_backup_yields_to_the_deadline_of_a_neighbour() {
    if let Some(reason) = unavailable() {
        return println!("skipped: {reason}");
    }
    let emulator = Emulator::start(&LinkSpec::both_ways("rate=8500kbit,delay=10ms").unwrap()).unwrap();
    let (directory, [near, far]) = (TempDir::new().unwrap(), Emulator::ADDRESSES);
    let places = [("vault", far, 0), ("depot", far, 1), ("bulk", near, 0), ("urgent", near, 1)];
    let [vault, depot, bulk, urgent] = places.map(|(name, address, number)| {
        let host =
            Host::default().in_network(if address == far { emulator.second() } else { emulator.first() });
        let setup =
            Setup::for_test(name, directory.path()).on(host).listening_at(&format!("{address}:900{number}"));
        Node::start_with(setup.with(&json!({"consensus": {"listen": format!("{address}:600{number}")}})))
    });
    vault.ok(&["cluster", "init"]);
    for (node, site) in [(&depot, "depot"), (&bulk, "office"), (&urgent, "office")] {
        let token = vault.ok(&["cluster", "token", "--non-voter", "--site", site]);
        node.ok(&["cluster", "join", "--token", token.trim()]);
    }
    let send = |from: &Node, to: &Node, bytes, options: &[&str]| {
        std::fs::create_dir_all(to.incoming()).unwrap();
        let inbox = to.incoming().display().to_string();
        to.ok(&["exports", "add", "inbox", &inbox, "--access", "write", "--members", "all"]);
        let (source, destination) = (
            random_file(directory.path(), &format!("{}.bin", from.name), bytes),
            format!("{}:inbox/", to.name),
        );
        from.ok(&[&["send", "--detach", &source, &destination], options].concat());
    };
    let transfer = |node: &Node| node.get("/api/v1/dwcp/transfers/1");
    send(&bulk, &vault, BULK_BYTES, &[]);
    bulk.until("the backup runs", || {
        transfer(&bulk).filter(|it| it["counts"]["bytes_done"].as_u64() > Some(1 << 20))
    });
    // With an equal share, it would take 32 s.
    send(&urgent, &depot, URGENT_BYTES, &["--by=28s"]);
    bulk.until("both listings name the deadline", || {
        let names =
            |words: &[&str]| bulk.run(words).output().contains("transfer 1 yields to transfer 1 of urgent");
        names(&["transfers"]) && names(&["stats", "deadlines"])
    });
    let ended =
        urgent.until("the urgent transfer ends", || transfer(&urgent).filter(|it| it["state"] == "done"));
    assert_eq!(ended["deadline"]["state"], "met", "{ended}");
    bulk.until("the backup has the link again", || transfer(&bulk).filter(|it| it["yields"].is_null()));
}

/// A node never caps its only transfer, so the cap must come from the hub.
#[test]
fn a_hub_slows_one_sender_down_for_the_deadline_of_another() {
    let directory = TempDir::new().unwrap();
    let [hub, bulk, urgent] = ["hub", "bulk", "urgent"].map(|name| Node::start(name, directory.path()));
    hub.set_peers(&[(&bulk, bulk.listen()), (&urgent, urgent.listen())]).unwrap();
    let source = random_file(directory.path(), "source", 8_000_000);
    for (sender, options) in [(&bulk, &["hub:incoming/a"][..]), (&urgent, &["hub:incoming/b", "--by=80s"])] {
        limit_bandwidth(sender, "1Mbps");
        sender.set_peer(&hub, hub.listen());
        sender.ok(&[&["send", "--detach", &source], options].concat());
    }
    bulk.until("the hub has capped the transfer", || {
        let stats = bulk.get("/api/v1/dwcp/stats/placement")?;
        stats["transfers"][0]["cap_bytes_per_s"].as_u64()
    });
}

#[test]
fn a_deadline_is_judged_at_once_and_survives_a_restart() {
    let directory = TempDir::new().unwrap();
    let [west, east] = ["west", "east"].map(|name| Node::start(name, directory.path()));
    limit_bandwidth(&west, "1Mbps");
    west.set_peer(&east, east.listen());
    east.set_peer(&west, "");
    let source = random_file(directory.path(), "source", 20_000_000);
    let send = |by| {
        let finished = west.run(&["send", "--detach", "--by", by, &source, "east:incoming/"]);
        (finished.code, finished.output())
    };
    let (code, output) = send("whenever");
    assert!(code == 2 && output.contains("expected a time such as 06:00"), "{output}");
    let started = Instant::now();
    let (code, output) = send("in 2 minutes");
    let elapsed_s = started.elapsed().as_secs_f64();
    assert_eq!(code, 0, "{output}");
    if let Some((_, verdict)) = output.split_once("infeasible: it needs ") {
        let (needed, limit) = verdict.split_once(' ').unwrap();
        // The 160 Mbit must be sent in the time that remains at the verdict, and the figure is rounded to a tenth.
        let possible = 1.3..=160.0 / (120.0 - elapsed_s).max(1.0) + 0.06;
        assert!(possible.contains(&needed.parse().unwrap()), "after {elapsed_s} s: {output}");
        assert!(limit.starts_with("Mbit/s, but the bandwidth limits allow 1.0 Mbit/s"), "{output}");
    } else {
        // The command waits only two seconds for the sample of the source and for the scheduler.
        assert!(elapsed_s >= 2.0 && output.contains("unknown: "), "after {elapsed_s} s: {output}");
    }
    let before = west.until("the deadline is judged", || {
        west.transfer().filter(|transfer| transfer["deadline"]["state"] == "infeasible")
    });
    let control = west.control();
    process::kill(control);
    let after = west.until("the new control has judged the deadline", || {
        west.find("dwcp-control").filter(|pid| *pid != control)?;
        west.transfer().filter(|transfer| transfer["deadline"]["state"] == "infeasible")
    });
    assert_eq!(after["deadline"]["at"], before["deadline"]["at"]);
}

fn limit_bandwidth(node: &Node, rate: &str) {
    node.configure(&json!({"transport": {"bandwidth_limit": rate}}));
}

/// Starts two bulk transfers and then an urgent one, and returns the urgent one once its deadline is decided.
fn race(directory: &Path, nodes: &[Node; 3]) -> Value {
    let [west, north, east] = nodes;
    west.set_peers(&[(north, north.listen()), (east, east.listen())]).unwrap();
    north.set_peer(west, "");
    east.set_peer(west, "");
    let (bulk, urgent) =
        (random_file(directory, "bulk", BULK_BYTES), random_file(directory, "urgent", URGENT_BYTES));
    for arguments in [
        &[&bulk, "north:incoming/"][..],
        &[&bulk, "east:incoming/"],
        &["--by=40s", &urgent, "east:incoming/"],
    ] {
        west.ok(&[&["send", "--detach"], arguments].concat());
    }
    west.until("the deadline is decided", || {
        std::thread::park_timeout(std::time::Duration::from_millis(500));
        west.transfer()
            .filter(|transfer| ["met", "missed"].iter().any(|state| transfer["deadline"]["state"] == *state))
    })
}

fn assert_met(sender: &Node, urgent: &Value) {
    let document = |path| sender.get(path).unwrap();
    let stats = document("/api/v1/dwcp/stats/placement");
    assert_eq!(urgent["deadline"]["state"], "met", "{urgent}\n{stats}");
    assert!(sender.text("/metrics").unwrap().contains("dwcp_itp_deadlines_total{result=\"met\"} 1\n"));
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
    write_file(&path, bytes, seed_of(name)).unwrap();
    path.to_str().unwrap().to_owned()
}
