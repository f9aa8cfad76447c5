//! The configuration API: set, validate, reload, and persistence across restarts.
use std::sync::atomic::Ordering;

use dwcp_abi::ipc::{Event, LogLevel, PathDecision, PathLimit, TunnelPeerStats};
use dwcp_testkit::until;
use serde_json::Value;

use crate::support;
use crate::support::Site;
use crate::support::dataplane::{FakeDataplane, Received};

const CONFIG: &str = "/api/v1/dwcp/config";

#[test]
fn setting_applies_immediately_and_survives_a_restart() {
    let site = Site::new();
    let dataplane = FakeDataplane::start(site.dataplane_socket(), 1, 1);
    let mut control = site.start();
    assert_eq!(dataplane.runtime_configs.recv().unwrap(), ["paris"]);
    let before = control.get(CONFIG).json();
    let change = control.request(
        "PATCH",
        CONFIG,
        r#"{"transport.max_streams": 512, "hde.level": "high", "api.listen": ":1"}"#,
    );
    assert_eq!(change.status, 200, "{}", change.text());
    let change = change.json();
    assert_eq!(change["applied"], serde_json::json!(["transport.max_streams", "compression.level"]));
    assert_eq!(change["restart_required"], serde_json::json!(["api.listen"]));
    assert_eq!(
        change["changes"][0],
        serde_json::json!({"key": "transport.max_streams", "from": "256", "to": "512"})
    );
    assert_eq!(dataplane.runtime_configs.recv().unwrap(), ["paris"], "no new plan came");
    let shown = control.get(&format!("{CONFIG}?origin=true")).json();
    assert_eq!(
        (&shown["config"]["transport.max_streams"], &shown["config"]["compression.level"]),
        (&512.into(), &9.into())
    );
    assert!(
        shown["origins"]["transport.max_streams"].as_str().unwrap().ends_with("overrides.yaml"),
        "{shown}"
    );
    assert_ne!(shown["hash"], before["hash"]);
    let section = control.get("/api/v1/dwcp/hde/config").json();
    assert_eq!(section["config"]["compression.level"], 9);
    assert!(section["config"].get("transport.max_streams").is_none(), "{section}");
    control.kill();
    drop(control);

    let control = site.start();
    assert_eq!(control.get(CONFIG).json()["config"]["transport.max_streams"], 512);
    let back = control.request("PATCH", CONFIG, r#"{"transport.max_streams": null}"#).json();
    assert_eq!(back["changes"][0]["to"], "256", "{back}");
}

#[test]
fn added_peer_is_usable_immediately_and_after_a_restart() {
    let site = Site::new();
    let mut dataplane = FakeDataplane::start(site.dataplane_socket(), 1, 1);
    let mut control = site.start();
    assert_eq!(dataplane.runtime_configs.recv().unwrap(), ["paris"]);
    let [rome, paris] = ["rome", "paris"].map(|name| format!("/api/v1/dwcp/peers/{name}"));
    let identity = format!("sha256:{}", "ab".repeat(32));
    let entry = format!(r#"{{"address": "rome:9000", "identity": "{identity}", "stay_connected": null}}"#);
    let added = control.request("PUT", &rome, &entry);
    assert_eq!(added.status, 200, "{}", added.text());
    assert_eq!(added.json()["applied"], serde_json::json!(["peers.rome"]));
    assert_eq!(dataplane.runtime_configs.recv().unwrap(), ["paris", "rome"]);
    let again = control.request("PUT", &rome, &entry).json();
    assert_eq!(again["changes"], serde_json::json!([]), "{again}");
    let submit = support::TRANSFER.replace("paris", "rome");
    let ordered = control.request("POST", "/api/v1/dwcp/transfers", &submit);
    assert_eq!(ordered.status, 201, "{}", ordered.text());
    let received = dataplane.next();
    assert!(matches!(&received, Received::Start { peer, .. } if peer == "rome"), "{received:?}");

    let wrong = control.request("PUT", &rome, r#"{"adress": "rome:9000"}"#);
    let finding = "peers.rome.adress: unknown key, did you mean `address`?";
    assert!(wrong.status == 422 && wrong.text().contains(finding), "{}", wrong.text());
    for (method, body) in [("PUT", entry.as_str()), ("DELETE", "")] {
        let refused = control.request(method, &paris, body);
        assert!(refused.status == 409 && refused.text().contains("dwcp.yaml:1"), "{}", refused.text());
    }
    control.kill();
    drop((control, dataplane));

    let dataplane = FakeDataplane::start(site.dataplane_socket(), 2, 1);
    let control = site.start();
    assert_eq!(dataplane.runtime_configs.recv().unwrap(), ["paris", "rome"]);
    for changes in [1, 0] {
        let removed = control.request("DELETE", &rome, "").json();
        assert_eq!(removed["changes"].as_array().unwrap().len(), changes, "{removed}");
    }
    assert_eq!(dataplane.runtime_configs.recv().unwrap(), ["paris"]);
}

#[test]
fn startup_settings_apply_only_when_the_dataplane_restarts() {
    let site = Site::new();
    let dataplane = FakeDataplane::start(site.dataplane_socket(), 1, 1);
    let mut control = site.start();
    assert_eq!(dataplane.runtime_configs.recv().unwrap(), ["paris"]);
    let waiting = serde_json::json!(["dataplane.workers"]);
    let change = control.request("PATCH", CONFIG, r#"{"dataplane.workers": 2}"#).json();
    assert_eq!(change["restart_required"], waiting, "{change}");
    control.kill();
    drop(control);

    // This control started with the new value, but the dataplane did not.
    let control = site.start();
    until("the dataplane to be known again", || {
        (control.get(CONFIG).json()["restart_required"] == waiting).then_some(())
    });
    let back =
        control.request("PATCH", &format!("{CONFIG}?dry_run=true"), r#"{"dataplane.workers": null}"#).json();
    assert_eq!(back["restart_required"], serde_json::json!([]), "{back}");
    assert_eq!(control.request("PATCH", CONFIG, r#"{"dataplane.workers": 3}"#).status, 200);
    drop(dataplane);
    let dataplane = FakeDataplane::start(site.dataplane_socket(), 2, 3);
    assert_eq!(dataplane.runtime_configs.recv().unwrap(), ["paris"]);
    assert_eq!(dataplane.workers_requested.load(Ordering::Relaxed), 3);
    assert_eq!(control.get(CONFIG).json()["restart_required"], serde_json::json!([]));
}

#[test]
fn log_level_reaches_the_dataplane_immediately() {
    let site = Site::new();
    let dataplane = FakeDataplane::start(site.dataplane_socket(), 1, 1);
    let control = site.start();
    let wait_for_level = |level: LogLevel| {
        until("a plan", || (*dataplane.log_level.lock().unwrap() == Some(level)).then_some(()));
    };
    wait_for_level(LogLevel::Info);
    assert_eq!(control.request("PATCH", CONFIG, r#"{"monitoring.log_level": "debug"}"#).status, 200);
    wait_for_level(LogLevel::Debug);
}

#[test]
fn invalid_change_is_rejected_with_every_error() {
    let site = Site::new();
    let control = site.start();
    let before = control.get(CONFIG).json();
    for (body, status, part) in [
        (r#"{"transport.max_streams": 2, "mode": "fast"}"#, 422, "expected one of hybrid"),
        (r#"{"transport.max_strems": 20}"#, 422, "did you mean `transport.max_streams`?"),
        (r#"{"peers": "paris"}"#, 422, "is a list"),
        (r#"{"nonsense": null}"#, 422, "unknown key"),
        (r#"{"transport": {"max_streams": 20}}"#, 400, "use full dotted keys"),
        (r#"{"recovery.backoff": ["1s", ["2s"]]}"#, 400, "only scalar values"),
        ("{}", 400, "1 to 100 keys"),
        ("[]", 400, "not an object of keys"),
    ] {
        let response = control.request("PATCH", CONFIG, body);
        assert_eq!(response.status, status, "{body}: {}", response.text());
        assert!(response.text().contains(part), "{body}: {}", response.text());
    }
    let two = control.request("PATCH", CONFIG, r#"{"transport.max_streams": 0, "mode": "fast"}"#).json();
    assert_eq!(two["errors"].as_array().unwrap().len(), 2, "{two}");
    assert_eq!(two["type"], "urn:dwcp:problem:configuration");
    let stale = format!("{CONFIG}?dry_run=true");
    assert_eq!(control.request("PATCH", &stale, r#"{"mode": "internet"}"#).json()["dry_run"], true);
    assert_eq!(control.get(CONFIG).json(), before);
    assert!(!site.path("state/overrides.yaml").exists());
}

#[test]
fn change_with_a_stale_configuration_hash_is_rejected() {
    let site = Site::new();
    let control = site.start();
    let hash = control.get(CONFIG).json()["hash"].as_str().unwrap().to_owned();
    let patch = |tag: &str, mode: &str| {
        let headers = ["host: localhost", &format!("if-match: \"{tag}\"")];
        control.request_tcp("PATCH", CONFIG, &headers, &format!(r#"{{"mode": "{mode}"}}"#)).status
    };
    assert_eq!(patch(&hash, "internet"), 200);
    assert_eq!(patch(&hash, "datacenter"), 412);
    assert_eq!(control.get("/api/v1/dwcp/mode").json()["mode"], "internet");
    assert_eq!(control.request("PUT", "/api/v1/dwcp/mode", r#"{"mode": "datacenter"}"#).status, 200);
    assert_eq!(control.get("/api/v1/dwcp/status").json()["mode"], "datacenter");
    assert_eq!(control.request("PUT", "/api/v1/dwcp/mode", r#"{"mode": "fast"}"#).status, 400);
    assert_eq!(control.request("PUT", "/api/v1/dwcp/mode", r#"{"mode": "hybrid", "until": 1}"#).status, 400);
}

#[test]
fn files_are_validated_and_reloaded_over_http() {
    let site = Site::new();
    let control = site.start();
    let validate = |text: &str| {
        let body = serde_json::json!({ "text": text }).to_string();
        control.request("POST", "/api/v1/dwcp/config/validate", &body).json()
    };
    assert_eq!(validate("mode: internet\n")["valid"], true);
    let verdict = validate("mod: internet\n");
    assert_eq!(verdict["findings"][0], "config.yaml:1:1 mod: unknown key, did you mean `mode`?");
    site.configure("mode: internet\n");
    let diff = control.request("POST", "/api/v1/dwcp/config/reload?dry_run=true", "").json();
    assert_eq!((&diff["dry_run"], &diff["changes"][0]["key"]), (&true.into(), &"mode".into()));
    assert_eq!(control.get("/api/v1/dwcp/mode").json()["mode"], "hybrid");
    assert_eq!(control.request("POST", "/api/v1/dwcp/config/reload", "").status, 200);
    assert_eq!(control.get("/api/v1/dwcp/mode").json()["mode"], "internet");
    site.configure("mode: [\n");
    assert_eq!(control.request("POST", "/api/v1/dwcp/config/reload", "").status, 422);
    assert!(control.get("/metrics").text().contains("\ndwcp_config_loaded 0\n"));
    assert_eq!(control.get("/api/v1/dwcp/mode").json()["mode"], "internet");
}

#[test]
fn enabled_false_in_a_file_cannot_be_overridden() {
    let site = Site::new();
    site.configure("enabled: false\n");
    let control = site.start();
    let change = control.request("PATCH", CONFIG, r#"{"enabled": true}"#).json();
    assert_eq!(change["changes"], serde_json::json!([]), "{change}");
    assert!(change["warnings"][0].as_str().unwrap().contains("stays false"), "{change}");
    assert_eq!(control.get("/api/v1/dwcp/status").json()["enabled"], false);
}

#[test]
fn invalid_files_fall_back_to_the_last_good_configuration() {
    let site = Site::new();
    site.configure("mode: internet\n");
    let mut control = site.start();
    until("the node to run by it", || site.path("state/last-good.yaml").exists().then_some(()));
    control.kill();
    drop(control);
    site.configure("mode: datacenter\ntransport: {max_strems: 300}\n");
    assert_eq!(site.command().arg("--validate").output().unwrap().status.code(), Some(78));

    let control = site.start();
    assert_eq!(control.get("/api/v1/dwcp/mode").json()["mode"], "internet");
    let (status, detail) = control.part("configuration");
    assert!(status == "degraded" && detail.contains("dwcp.yaml:4:13 transport.max_strems"), "{detail}");
    assert!(detail.contains("dwcp config reload"), "{detail}");
    let health = control.get("/health").json();
    let error = health["error"].as_str().unwrap();
    assert!(error.contains("dwcp.yaml:4:13") && error.contains("`dwcp config reload`"), "{health}");
    let shown = control.get("/api/v1/dwcp/config?origin=true").json();
    assert!(shown["source"].as_str().unwrap().ends_with("/dwcp.yaml"), "{shown}");
    assert_eq!(shown["origins"]["mode"], "last good configuration");
    let refused = control.request("PATCH", CONFIG, r#"{"mode": "hybrid"}"#);
    assert!(refused.status == 422 && refused.text().contains("max_strems"), "{}", refused.text());

    site.configure("mode: datacenter\n");
    assert_eq!(control.request("POST", "/api/v1/dwcp/config/reload", "").status, 200);
    assert_eq!(control.get("/api/v1/dwcp/mode").json()["mode"], "datacenter");
    until("health to forget it", || {
        let health = control.get("/health?verbose=true").json();
        let is_part = |part: &Value| part["name"] == "configuration";
        (!health["parts"].as_array()?.iter().any(is_part)).then_some(())
    });
}

#[test]
fn corrupt_overrides_prevent_startup_and_are_reported() {
    let site = Site::new();
    std::fs::create_dir_all(site.path("state")).unwrap();
    std::fs::write(site.path("state/overrides.yaml"), "mode: [\n").unwrap();
    let output = site.command().output().unwrap();
    let text = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.code() == Some(78) && text.contains("overrides.yaml:"), "{text}");
    assert_eq!(serde_json::from_str::<serde_json::Value>(&text).unwrap()["level"], "error");
}

#[test]
fn drain_refuses_transfers_until_it_ends() {
    let site = Site::new();
    let mut dataplane = FakeDataplane::start(site.dataplane_socket(), 1, 1);
    let control = site.start();
    let id = control.submit();
    dataplane.next();
    assert_eq!(dataplane.runtime_configs.recv().unwrap(), ["paris"]);
    let draining = control.request("POST", "/api/v1/dwcp/drain", "").json();
    assert_eq!(draining["under_way"], 1);
    assert_eq!(draining["transfers"], serde_json::json!([{"id": id, "peer": "paris"}]));
    assert_eq!(dataplane.runtime_configs.recv().unwrap(), ["paris", "admission closed"]);
    assert_eq!(control.request("POST", "/api/v1/dwcp/transfers", support::TRANSFER).status, 503);
    let ready = control.get("/ready");
    assert!(ready.status == 503 && ready.text().contains("draining"), "{}", ready.text());
    dataplane.finish(id, 1, dwcp_abi::ipc::Outcome::Done);
    until("drained", || (control.get("/api/v1/dwcp/drain").json()["drained"] == true).then_some(()));
    assert_eq!(control.get("/api/v1/dwcp/status").json()["drained"], true);
    // A drain also waits for peers' transfers and connections, which a stop would cut off too.
    let connections = TunnelPeerStats {
        peer: b"paris",
        lanes: 2,
        rtt_us: 0,
        initiated_open: 0,
        accepted_open: 3,
        accepted: 3,
        refused: 0,
        bytes_sent: 0,
        bytes_received: 0,
        lanes_lost: 0,
    };
    dataplane.emit(0, &Event::TunnelPeer(connections));
    dataplane.jobs_of_peers.store(2, Ordering::Relaxed);
    until("what peers do", || {
        let status = control.get("/api/v1/dwcp/drain").json();
        let others = (status["peer_transfers"].as_u64(), status["connections"].as_u64());
        let is_reported = others == (Some(2), Some(3)) && status["peers"][0] == "paris";
        (status["drained"] == false && is_reported).then_some(())
    });
    assert_eq!(control.request("DELETE", "/api/v1/dwcp/drain", "").json()["draining"], false);
    assert_eq!(dataplane.runtime_configs.recv().unwrap(), ["paris"]);
    control.submit();
}

#[test]
fn drain_survives_a_crash_and_ends_with_a_clean_stop() {
    let site = Site::new();
    let control = site.start();
    assert_eq!(control.request("POST", "/api/v1/dwcp/drain", "").status, 202);
    // Dropping sends SIGKILL.
    drop(control);
    let dataplane = FakeDataplane::start(site.dataplane_socket(), 1, 1);
    let mut control = site.start();
    assert_eq!(control.get("/api/v1/dwcp/drain").json()["draining"], true);
    assert_eq!(dataplane.runtime_configs.recv().unwrap(), ["paris", "admission closed"]);
    until("the reason", || control.get("/ready").text().contains("draining").then_some(()));
    control.signal(nix::sys::signal::Signal::SIGTERM);
    assert!(control.child.exit_status().unwrap().success());
    drop(control);
    let control = site.start();
    assert_eq!(control.get("/api/v1/dwcp/drain").json()["draining"], false);
    assert_eq!(dataplane.runtime_configs.recv().unwrap(), ["paris"]);
}

#[test]
fn events_can_be_listed_and_awaited() {
    let site = Site::new();
    let control = site.start();
    let events = control.get("/api/v1/dwcp/events").json();
    let last = events["events"].as_array().unwrap().last().unwrap()["number"].as_u64().unwrap();
    let waiting = std::thread::scope(|scope| {
        let waiting = scope.spawn(|| {
            control.get(&format!("/api/v1/dwcp/events?after={last}&component=breaker&wait=20")).json()
        });
        control.request("POST", "/circuit-breaker/reset", "");
        waiting.join().unwrap()
    });
    assert_eq!(waiting["events"][0]["message"], "circuit breaker reset by an operator", "{waiting}");
    assert!(!control.get("/api/v1/dwcp/logs?limit=5").json()["lines"].as_array().unwrap().is_empty());
    for query in ["limit=0", "limit=2000", "wait=0", "wait=99", "colour=red", "after=-1"] {
        assert_eq!(control.get(&format!("/api/v1/dwcp/events?{query}")).status, 400, "{query}");
    }
    let components = control.get("/api/v1/dwcp/components").json();
    let ids: Vec<&str> =
        components["components"].as_array().unwrap().iter().map(|one| one["id"].as_str().unwrap()).collect();
    assert_eq!(ids, ["amst", "hde", "pba", "ass", "acp", "itp"]);
}

#[test]
fn path_decisions_are_events_with_a_reason() {
    let site = Site::new();
    let mut dataplane = FakeDataplane::start(site.dataplane_socket(), 1, 1);
    let control = site.start();
    dataplane.wait_for_snapshots(1);
    let long = PathDecision {
        peer: b"paris",
        internet: true,
        congestion: 1,
        active: 4,
        target: 16,
        limit: PathLimit::Startup,
        rtt_min_us: 50_000,
        rate_bytes_per_s: 0,
    };
    let (limit, rate_bytes_per_s) = (PathLimit::Queue, 12_500_000);
    let found = PathDecision { congestion: 2, active: 16, target: 6, limit, rate_bytes_per_s, ..long };
    // A repeated decision produces no event, and neither does one for an unknown peer.
    for decision in [long, found, found, PathDecision { peer: b"nowhere", ..long }] {
        dataplane.emit(0, &Event::Decision(decision));
    }
    let events_of = |component: &str, count| {
        until("its events", || {
            let list = control.get(&format!("/api/v1/dwcp/events?component={component}")).json();
            let events = list["events"].as_array().unwrap().clone();
            Some(events).filter(|events| events.len() >= count)
        })
    };
    let (path, scaling) = (events_of("path", 3), events_of("amst", 2));
    let received: Vec<&str> = path.iter().map(|event| event["message"].as_str().unwrap()).collect();
    assert_eq!(received, ["Path mode changed", "Congestion control changed", "Path rate changed"]);
    assert!(scaling.iter().all(|event| event["message"] == "Stream scaling triggered"), "{scaling:?}");
    let (rate, lanes) = (&path[2]["fields"], &scaling[1]["fields"]);
    assert_eq!((&rate["peer"], &rate["rate_bytes_per_s"]), (&"paris".into(), &12_500_000.into()));
    assert_eq!((&lanes["active_streams"], &lanes["target_streams"]), (&16.into(), &6.into()));
    assert!([rate, lanes].iter().all(|fields| fields["reason"].as_str().unwrap().contains("queue")));
}
