//! The tunnels API: a tunnel is added durably or not at all, is part of every runtime configuration, and is listed with
//! the dataplane's statistics.
use dwcp_abi::ipc::{Event, TunnelPeerStats, TunnelState, TunnelStats};
use dwcp_testkit::until;

use crate::support::dataplane::FakeDataplane;
use crate::support::{Control, Response, Site};

const TUNNELS: &str = "/api/v1/dwcp/tunnels";
const DATABASE: &str = r#"{"listen":"15432","peer":"paris","target":"127.0.0.1:5432"}"#;

fn stats<'a>(state: TunnelState, text: &'a [u8]) -> Event<'a> {
    Event::Tunnel(TunnelStats {
        listen: b"127.0.0.1:15432",
        peer: b"paris",
        target: b"127.0.0.1:5432",
        state,
        open: 3,
        opened: 5,
        refused: 2,
        bytes_sent: 10,
        bytes_received: 20,
        text,
    })
}

#[test]
fn added_tunnel_persists_and_reaches_the_dataplane() {
    let site = Site::new();
    site.configure("tunnels: {listen: ['9000 paris:web:80']}\n");
    let mut control = site.start();
    let added = control.request("POST", TUNNELS, DATABASE);
    assert_eq!(added.status, 201, "{}", added.text());
    assert_eq!(added.json()["state"], "waiting", "there is no dataplane: {}", added.text());
    // Adding is idempotent, even for a tunnel from the configuration, so provisioning can run twice.
    let configured = r#"{"listen":"9000","peer":"paris","target":"web:80"}"#;
    for (body, origin) in [(DATABASE, "operator"), (configured, "configuration")] {
        let again = control.request("POST", TUNNELS, body);
        assert_eq!((again.status, &again.json()["origin"]), (200, &origin.into()), "{}", again.text());
    }
    assert_eq!(control.request("POST", TUNNELS, &DATABASE.replace("5432\"}", "5433\"}")).status, 409);
    control.kill();
    drop(control);

    let mut dataplane = FakeDataplane::start(site.dataplane_socket(), 1, 1);
    let control = site.start();
    let runtime_config = dataplane.runtime_configs.recv().unwrap();
    assert_eq!(
        runtime_config,
        ["paris", "127.0.0.1:9000 paris:web:80", "127.0.0.1:15432 paris:127.0.0.1:5432"]
    );
    dataplane.emit(0, &stats(TunnelState::Listening, b""));
    dataplane.emit(
        0,
        &Event::TunnelPeer(TunnelPeerStats {
            peer: b"paris",
            lanes: 2,
            rtt_us: 50_000,
            initiated_open: 3,
            accepted_open: 1,
            accepted: 7,
            refused: 4,
            bytes_sent: 1,
            bytes_received: 2,
            lanes_lost: 6,
        }),
    );
    let list = until("the dataplane's statistics", || {
        let list = control.get(TUNNELS).json();
        (list["peers"][0]["lanes"] == 2).then_some(list)
    });
    let (database, web) = (&list["tunnels"][0], &list["tunnels"][1]);
    assert_eq!((&database["listen"], &database["origin"]), (&"127.0.0.1:15432".into(), &"operator".into()));
    assert_eq!((&database["state"], &database["connections"]), (&"listening".into(), &3.into()));
    assert_eq!((&web["state"], &web["origin"]), (&"waiting".into(), &"configuration".into()));
    let metrics = control.get("/metrics").text();
    for line in [
        r#"dwcp_tunnel_connections{listen="127.0.0.1:15432",peer="paris"} 3"#,
        r#"dwcp_tunnel_up{listen="127.0.0.1:9000",peer="paris"} 0"#,
        r#"dwcp_tunnel_peer_lanes_lost_total{peer="paris"} 6"#,
    ] {
        assert!(metrics.contains(line), "{line}\n{metrics}");
    }

    let removed = control.request("DELETE", &format!("{TUNNELS}?listen=15432"), "");
    assert_eq!(removed.status, 200, "{}", removed.text());
    assert_eq!(dataplane.runtime_configs.recv().unwrap(), ["paris", "127.0.0.1:9000 paris:web:80"]);
    // Its connections stay open, and a drain waits for them.
    assert_eq!(control.get("/api/v1/dwcp/drain").json()["connections"], 4);
    assert_eq!(control.request("DELETE", &format!("{TUNNELS}?listen=15432"), "").status, 404);
    let configured = control.request("DELETE", &format!("{TUNNELS}?listen=9000"), "");
    assert_eq!(configured.status, 409);
    assert!(configured.text().contains("tunnels.listen"), "{}", configured.text());
}

/// Adds a tunnel whose address the dataplane finds in use, and returns the error response.
fn add_with_address_in_use(control: &Control, dataplane: &mut FakeDataplane) -> Response {
    assert_eq!(dataplane.runtime_configs.recv().unwrap(), ["paris"]);
    let response = std::thread::scope(|scope| {
        let requester = scope.spawn(|| control.request("POST", TUNNELS, DATABASE));
        assert_eq!(dataplane.runtime_configs.recv().unwrap().len(), 2);
        dataplane.emit(0, &stats(TunnelState::Failed, b"127.0.0.1:15432 is taken by another program"));
        requester.join().unwrap()
    });
    assert_eq!(response.status, 409, "{}", response.text());
    response
}

#[test]
fn tunnel_on_an_address_in_use_is_rejected_and_removed() {
    let site = Site::new();
    let mut dataplane = FakeDataplane::start(site.dataplane_socket(), 1, 1);
    let control = site.start();
    let response = add_with_address_in_use(&control, &mut dataplane);
    assert!(response.text().contains("127.0.0.1:15432 is taken"), "{}", response.text());
    assert_eq!(dataplane.runtime_configs.recv().unwrap(), ["paris"]);
    assert_eq!(control.get(TUNNELS).json()["tunnels"], serde_json::json!([]));
}

#[test]
fn conflict_with_the_nodes_own_port_is_reported() {
    let site = Site::new();
    site.configure("api: {listen: '127.0.0.1:15432'}\n");
    let mut dataplane = FakeDataplane::start(site.dataplane_socket(), 1, 1);
    let control = site.start();
    let response = add_with_address_in_use(&control, &mut dataplane);
    assert!(response.text().contains("used by this node's `api.listen`"), "{}", response.text());
}

/// Duplicate series would make every scrape fail.
#[test]
fn port_both_added_and_configured_is_listed_twice_and_counted_once() {
    let site = Site::new();
    let control = site.start();
    assert_eq!(control.request("POST", TUNNELS, DATABASE).status, 201);
    site.configure("tunnels: {listen: ['15432 paris:127.0.0.1:5432']}\n");
    assert_eq!(control.request("POST", "/api/v1/dwcp/config/reload", "").status, 200);
    let origins = |list: serde_json::Value| {
        let tunnels = list["tunnels"].as_array().unwrap().clone();
        tunnels.iter().map(|tunnel| tunnel["origin"].as_str().unwrap().to_owned()).collect::<Vec<_>>()
    };
    assert_eq!(origins(control.get(TUNNELS).json()), ["configuration", "operator"]);
    let metrics = control.get("/metrics").text();
    assert_eq!(metrics.matches("\ndwcp_tunnel_up{").count(), 1, "{metrics}");
    let removed = control.request("DELETE", &format!("{TUNNELS}?listen=15432"), "");
    assert_eq!((removed.status, origins(removed.json())), (200, vec!["configuration".to_owned()]));
}

#[test]
fn ping_reports_the_rtt_or_an_error() {
    let site = Site::new();
    let control = site.start();
    let ping = |peer: &str| control.request("POST", &format!("/api/v1/dwcp/peers/{peer}/ping"), "");
    assert_eq!(ping("pari").status, 404);
    assert_eq!(ping("paris").status, 503, "there is no dataplane");
    let mut dataplane = FakeDataplane::start(site.dataplane_socket(), 1, 1);
    dataplane.runtime_configs.recv().unwrap();
    // Retry pings that time out.
    let is_answer = |response: &Response| response.status == 200 && response.json()["rtt_ns"].is_u64();
    let response = std::thread::scope(|scope| {
        let requester = scope.spawn(|| until("a dataplane", || Some(ping("paris")).filter(is_answer)));
        while !requester.is_finished() {
            dataplane.answer_some();
        }
        requester.join().unwrap().json()
    });
    assert_eq!(
        (&response["rtt_ns"], &response["error"]),
        (&1_500_000.into(), &serde_json::Value::Null),
        "{response}"
    );
}

#[test]
fn invalid_tunnel_is_rejected_with_a_hint() {
    let site = Site::new();
    site.configure("tunnels: {listen: ['9000 paris:web:80']}\n");
    let control = site.start();
    let request = |listen: &str, peer: &str, target: &str| {
        format!(r#"{{"listen":"{listen}","peer":"{peer}","target":"{target}"}}"#)
    };
    for (body, status, part) in [
        (request("80", "pari", "x:1"), 422, "paris"),
        (request("80", "paris", "x"), 422, "PEER:HOST:PORT"),
        (request("nowhere:80", "paris", "x:1"), 422, "expected a port"),
        (request("0.0.0.0:80", "paris", "x:1"), 422, "tunnels.listen_beyond_loopback"),
        (request("127.0.0.1:9000", "paris", "x:1"), 409, "tunnels.listen of the configuration"),
        (r#"{"listen":"80"}"#.to_owned(), 400, "missing field"),
        (r#"{"listen":"80","peer":"paris","target":"x:1","udp":true}"#.to_owned(), 400, "unknown field"),
    ] {
        let response = control.request("POST", TUNNELS, &body);
        assert_eq!(response.status, status, "{body}: {}", response.text());
        assert!(response.text().contains(part), "{body}: {}", response.text());
    }
    assert_eq!(control.request("DELETE", &format!("{TUNNELS}?listen=x"), "").status, 400);
    assert_eq!(control.request("DELETE", TUNNELS, "").status, 400);
}

#[test]
fn added_tunnel_does_not_lead_to_another_machine_with_its_peers_name() {
    let site = Site::new();
    let mut control = site.start();
    assert_eq!(control.request("POST", TUNNELS, DATABASE).status, 201);
    control.kill();
    drop(control);
    let file = site.path("dwcp.yaml");
    let other = format!("sha256:{}", "ab".repeat(32));
    let replaced = std::fs::read_to_string(&file).unwrap().replace(crate::support::IDENTITY, &other);
    std::fs::write(file, replaced).unwrap();

    let dataplane = FakeDataplane::start(site.dataplane_socket(), 1, 1);
    let control = site.start();
    assert_eq!(dataplane.runtime_configs.recv().unwrap(), ["paris"]);
    let listed = control.get(TUNNELS).text();
    assert!(listed.contains("the peer paris is now another machine"), "{listed}");
    drop(dataplane);
    let again = control.request("POST", TUNNELS, DATABASE);
    assert_eq!((again.status, again.json()["last_error"].as_str()), (200, None), "{}", again.text());
}
