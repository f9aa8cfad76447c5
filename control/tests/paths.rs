//! Several paths per peer: what control passes to the dataplane, and what it does with the dataplane's reports.
use dwcp_abi::ipc::{Event, LaneChange, PathFault, PathLimit, PathReport, PathRoute, PathState};
use dwcp_testkit::{TIMEOUT, until};
use serde_json::{Value, json};

use crate::support::dataplane::FakeDataplane;
use crate::support::nodes::{Node, unite};
use crate::support::{Control, Site};

const CONFIG: &str = "/api/v1/dwcp/config";

pub(crate) const FIBRE: PathReport<'static> = PathReport {
    peer: b"paris",
    index: 0,
    count: 1,
    route: PathRoute::Direct,
    uplink: b"fibre",
    remote: b"paris:9000",
    state: PathState::Idle,
    fault: PathFault::None,
    text: b"",
    failures: 0,
    lanes: 0,
    rtt_us: 20_000,
    sent_bytes: 7,
    received_bytes: 0,
    send_bytes_per_s: 0,
    receive_bytes_per_s: 0,
    capacity_bytes_per_s: 0,
    limit: PathLimit::Unknown,
    resent_millionths: 0,
    shares_bottleneck: false,
};
pub(crate) const DSL: PathReport<'static> = PathReport { uplink: b"dsl", ..FIBRE };

fn down(path: PathReport<'static>) -> PathReport<'static> {
    PathReport {
        state: PathState::Down,
        fault: PathFault::Silent,
        text: b"no\x1banswer",
        failures: 1,
        ..path
    }
}

pub(crate) fn report(dataplane: &mut FakeDataplane, paths: &[PathReport<'_>]) {
    for (path, index) in paths.iter().zip(0..) {
        dataplane.emit(0, &Event::PathReport(PathReport { index, count: paths.len() as u8, ..*path }));
    }
}

/// Waits for a peer that meets `condition`, and returns it.
#[track_caller]
fn peer(control: &Control, condition: impl Fn(&Value) -> bool) -> Value {
    until("the peer's status", || {
        let list = control.get("/api/v1/dwcp/peers").json();
        list["peers"].as_array().unwrap().iter().find(|peer| condition(peer)).cloned()
    })
}

#[test]
fn uplinks_and_addresses_reach_the_dataplane_and_survive_a_restart() {
    let site = Site::new();
    let dataplane = FakeDataplane::start(site.dataplane_socket(), 1, 1);
    let mut control = site.start();
    let lte = json!({"name": "lte", "source": "192.0.2.1", "bandwidth_limit": "8Mbps", "standby": true});
    let rome = json!({"identity": "cd".repeat(32), "addresses": ["a", "b:7"]});
    for (method, route, body) in [
        ("PATCH", CONFIG.to_owned(), json!({"transport.uplinks": ["wan0", lte]})),
        ("PUT", dwcp_api::paths::PEER_PATTERN.replace("{name}", "rome"), rome),
    ] {
        let response = control.request(method, &route, &body.to_string());
        assert_eq!(response.status, 200, "{}", response.text());
    }
    let expected =
        ["uplink wan0,wan0,,0,false", "uplink lte,,192.0.2.1,1000000,true", "paris", "rome", "also at b:7"];
    while dataplane.runtime_configs.recv_timeout(TIMEOUT).unwrap() != expected {}
    control.kill();
    let control = site.start();
    assert_eq!(dataplane.runtime_configs.recv_timeout(TIMEOUT).unwrap(), expected);
    peer(&control, |peer| peer["address"] == "a:9000" && peer["addresses"] == json!(["b:7"]));
}

#[test]
fn a_members_addresses_are_published_and_remembered() {
    let mut nodes = [Node::new(1), Node::with(2, "fleet: {data_addresses: ['b:1']}")];
    unite(&nodes);
    peer(nodes[0].control(), |peer| peer["addresses"] == json!(["b:1"]));
    for (addresses, expected) in [("", Value::Null), ("c:1", json!(["c:1"]))] {
        assert_eq!(nodes[1].request("PATCH", CONFIG, &json!({"fleet.data_addresses": addresses})).0, 200);
        peer(nodes[0].control(), |peer| peer["name"] == "node-2" && peer["addresses"] == expected);
    }
    until("the membership is stored", || {
        std::fs::read_to_string(nodes[0].site.path("state/members.json")).unwrap().find("c:1")
    });
    nodes.iter_mut().for_each(Node::kill);
    nodes[0].start();
    peer(nodes[0].control(), |peer| peer["addresses"] == json!(["c:1"]));
}

#[test]
fn a_peer_is_down_only_if_all_its_paths_are() {
    let site = Site::new();
    let mut dataplane = FakeDataplane::start(site.dataplane_socket(), 1, 1);
    let control = site.start();
    dataplane.wait_for_snapshots(1);
    let relay = PathReport { route: PathRoute::Relayed, state: PathState::Standby, ..FIBRE };
    let lost =
        LaneChange { peer: b"paris", up: false, lanes: 0, encrypted: false, lifetime_ms: 9, text: b"reset" };
    for _ in 0..20 {
        dataplane.emit(0, &Event::Lane(lost));
    }
    report(&mut dataplane, &[FIBRE, down(DSL), relay]);
    let paris = peer(&control, |peer| peer["paths"][1]["fault"] == "silent");
    assert_eq!(
        [&paris["state"], &paris["circuit_breaker"], &paris["paths"][1]["error"]],
        ["idle", "closed", "no answer"]
    );
    assert!(paris["paths"][2].is_null(), "{paris}");

    // A probe does not show that the path works again.
    report(&mut dataplane, &[FIBRE, PathReport { state: PathState::Connecting, ..DSL }]);
    peer(&control, |peer| peer["paths"][1]["state"] == "connecting");
    let metrics = control.get("/metrics").text();
    let values = ["fibre to paris:9000", "dsl to paris:9000"].map(|path| {
        let line = metrics.lines().find(|line| line.starts_with("dwcp_path_up{") && line.contains(path));
        line.unwrap().rsplit(' ').next().unwrap()
    });
    assert_eq!(values, ["1", "0"]);

    report(&mut dataplane, &[down(FIBRE), down(DSL), relay]);
    peer(&control, |peer| peer["state"] == "down");
    report(&mut dataplane, &[FIBRE; 60]);
    peer(&control, |peer| {
        peer["paths"][47]["name"] == "fibre to paris:9000 #48" && peer["paths"][48].is_null()
    });
    report(&mut dataplane, &[FIBRE, relay]);
    peer(&control, |peer| peer["paths"][1].is_null());
    assert!(!control.get("/metrics").text().contains("dwcp_path_up{"));
    drop(dataplane);
    peer(&control, |peer| peer["paths"].is_null());
}

#[test]
fn a_deadline_is_judged_by_the_limits_of_the_uplinks_in_use() {
    let site = Site::new();
    site.configure(
"transport: {uplinks: [{interface: fibre, bandwidth_limit: 40Mbps}, {interface: dsl, bandwidth_limit: 16Mbps}, \
         {interface: lte, bandwidth_limit: 24Mbps, standby: true}]}");
    let mut dataplane = FakeDataplane::start(site.dataplane_socket(), 1, 1);
    let control = site.start();
    let mut request: Value = serde_json::from_str(crate::support::TRANSFER).unwrap();
    request["deadline"] = "10m".into();
    request["expected_bytes"] = 100_000_000_000_u64.into();
    let response = control.request("POST", "/api/v1/dwcp/transfers", &request.to_string());
    assert_eq!(response.status, 201, "{}", response.text());
    let id = response.json()["id"].as_u64().unwrap();
    dataplane.next();

    let lte = PathReport { uplink: b"lte", state: PathState::Standby, ..FIBRE };
    for (paths, megabits) in [
        ([down(FIBRE), DSL, lte], 16),
        ([down(FIBRE), down(DSL), PathReport { state: PathState::Active, ..lte }], 24),
        ([FIBRE, DSL, lte], 56),
    ] {
        report(&mut dataplane, &paths);
        let reason = format!("limits allow {megabits}");
        until(&reason, || control.transfer(id).to_string().find(&reason));
    }
}
