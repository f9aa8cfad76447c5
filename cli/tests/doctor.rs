//! Tests the `dwcp doctor` checks of peers, tunnels and exports against a running node, and `dwcp report`.
use std::net::TcpListener;

use serde_json::{Value, json};

use crate::support::{Daemon, Ran, Request, answer, dwcp, fixture, run};

/// A healthy node that was started with this file and uses these values.
fn node(file: &str, config: &Value, origins: &Value) -> Daemon {
    let document = json!({
        "schema": "dwcp.config/1", "source": file, "loaded_at": "2026-01-02T03:04:05.000Z", "hash": "aa",
        "warnings": [], "restart_required": [], "config": config, "origins": origins,
    })
    .to_string();
    Daemon::start(move |request: &Request, stream| match request.line.as_str() {
        "GET /health" => answer(stream, "200 OK", &fixture("health.json")),
        "GET /api/v1/dwcp/status" => answer(stream, "200 OK", &fixture("status.json")),
        "GET /api/v1/dwcp/config?origin=true" => answer(stream, "200 OK", &document),
        _ => answer(stream, "404 Not Found", r#"{"status":404,"detail":"not here"}"#),
    })
}

/// One check of `dwcp doctor --json`, or null if none has that ID.
fn check(ran: &Ran, id: &str) -> Value {
    let report: Value = serde_json::from_str(&ran.stdout).unwrap();
    let checks = report["checks"].as_array().unwrap();
    checks.iter().find(|check| check["id"] == id).cloned().unwrap_or_default()
}

#[test]
fn a_peer_is_known_by_its_answer_and_an_export_by_its_directory() {
    // Accepts connections but never responds.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = silent.local_addr().unwrap();
    let directory = tempfile::tempdir().unwrap();
    let (folder, file) = (directory.path().display(), directory.path().join("config.yaml"));
    let peer = |name: &str, digit: &str| {
        format!("  - name: {name}\n    address: {address}\n    identity: sha256:{}\n", digit.repeat(64))
    };
    let exports = format!(
        "  - name: here\n    path: {folder}\n    access: write\n  - name: gone\n    path: {folder}/gone\n"
    );
    let text = format!("peers:\n{}{}exports:\n{exports}", peer("oslo", "1"), peer("rome", "2"));
    std::fs::write(&file, text).unwrap();
    let daemon = Daemon::start(|request: &Request, stream| {
        let document = match request.line.as_str() {
            "GET /health" => fixture("health.json"),
            "GET /api/v1/dwcp/status" => {
                fixture("status.json").replace("4711", &std::process::id().to_string())
            }
            "GET /api/v1/dwcp/drain" => {
                r#"{"schema":"dwcp.drain/1","draining":true,"drained":false,"under_way":1,"waiting":0}"#
                    .to_owned()
            }
            "GET /api/v1/dwcp/tunnels" => fixture("tunnels.json"),
            "POST /api/v1/dwcp/peers/oslo/ping" => {
                r#"{"schema":"dwcp.ping/1","peer":"oslo","rtt_ns":2000000,"error":null}"#.to_owned()
            }
            "POST /api/v1/dwcp/peers/rome/ping" => {
                r#"{"schema":"dwcp.ping/1","peer":"rome","rtt_ns":null,"error":"no greeting"}"#.to_owned()
            }
            _ => return answer(stream, "404 Not Found", r#"{"status":404,"detail":"not here"}"#),
        };
        answer(stream, "200 OK", &document);
    });
    let (file, state) = (file.to_str().unwrap(), folder.to_string());
    let ran = daemon.run(&["doctor", "--json", "--config", file, "--state-dir", &state]);
    assert_eq!(ran.code, 1, "{}", ran.stderr);
    for (id, verdict, evidence) in [
        ("transfers", "warn", "draining"),
        ("room", "skipped", "is unknown"),
        ("tunnel.127.0.0.1:16379", "warn", "does not listen: 127.0.0.1:16379 is taken"),
        ("peer.oslo", "ok", "answers in 2.0 ms"),
        ("peer.rome", "fail", "rome does not answer: no greeting"),
        ("export.here", "ok", "write"),
        ("export.gone", "fail", "gone: No such file"),
    ] {
        let check = check(&ran, id);
        assert_eq!(check["verdict"], verdict, "{id} {check}");
        assert!(check["evidence"].as_str().unwrap().contains(evidence), "{check}");
    }
}

/// An error in the file does not affect the node, which keeps its current configuration.
#[test]
fn checks_use_the_running_configuration_if_the_file_is_invalid() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("config.yaml");
    std::fs::write(&file, "mode: fastest\n").unwrap();
    let name = file.to_str().unwrap();
    // Nothing listens on port 1.
    let identity = format!("sha256:{}", "1".repeat(64));
    let oslo = json!({"name": "oslo", "address": "127.0.0.1:1", "identity": identity});
    let daemon = node(name, &json!({"api.listen": "127.0.0.1:1", "peers": [oslo]}), &Value::Null);
    let ran = daemon.run(&["doctor", "--json"]);
    assert_eq!(check(&ran, "config")["verdict"], "fail", "{}", ran.stdout);
    for (id, part) in [("port.api", "\"1: not listening"), ("peer.oslo", "127.0.0.1:1")] {
        let evidence = check(&ran, id)["evidence"].to_string();
        assert!(evidence.contains(part), "{id}: {}", ran.stdout);
    }
    assert_eq!(check(&ran, "peers"), Value::Null, "{}", ran.stdout);
    // Without a running node, the peers and ports are unknown.
    let mut alone = dwcp(&["doctor", "--json", "--config", name]);
    let ran = Ran::of(alone.env("DWCP_SOCKET", directory.path().join("nobody")));
    let peers = check(&ran, "peers");
    assert_eq!(peers["verdict"], "skipped", "{}", ran.stdout);
    assert_eq!(peers["evidence"], "the configuration cannot be read");
    assert_eq!(check(&ran, "port.api"), Value::Null, "{}", ran.stdout);
}

/// A peer that was added by command is known only when the node's own file is validated. For another file, the error
/// suggests the command.
#[test]
fn a_file_may_speak_of_a_peer_that_was_added_by_command() {
    let directory = tempfile::tempdir().unwrap();
    let paths = ["own.yaml", "other.yaml", "state"].map(|name| directory.path().join(name));
    let [own, other, state] = paths.each_ref().map(|path| path.to_str().unwrap());
    for file in [own, other] {
        std::fs::write(file, "exports: [{name: in, path: /srv/in, peers: [rome]}]\n").unwrap();
    }
    let identity = format!("sha256:{}", "1".repeat(64));
    let config = json!({"peers": [{"name": "rome", "identity": identity}]});
    let daemon = node(own, &config, &json!({"peers.rome": "/srv/state/overrides.yaml"}));
    for arguments in [&["config", "validate"][..], &["config", "validate", own], &["tune", "--only", "xps"]] {
        let ran = daemon.run(arguments);
        assert_eq!(ran.code, 0, "{arguments:?} {ran:?}");
    }
    let ran = daemon.run(&["doctor", "--json", "--config", own]);
    assert_eq!(check(&ran, "config")["verdict"], "ok", "{}", ran.stdout);
    let alone = daemon.run(&["config", "validate", other]);
    assert!(alone.code == 78 && alone.stdout.contains("`dwcp peers add`"), "{alone:?}");

    // While the node is stopped, the overrides come from its state directory.
    let validate = ["server", "--validate", "--config", own, "--state-dir", state];
    assert_eq!(run(&validate).code, 78);
    std::fs::create_dir(state).unwrap();
    let kept = format!("peers.rome: '{{identity: \"{identity}\"}}'\n");
    std::fs::write(paths[2].join("overrides.yaml"), kept).unwrap();
    let ran = run(&validate);
    assert_eq!(ran.code, 0, "{ran:?}");
}

#[test]
fn a_report_contains_responses_and_errors() {
    let daemon = Daemon::start(|request: &Request, stream| match request.line.as_str() {
        "GET /api/v1/dwcp/peers" => answer(
            stream,
            "200 OK",
            r#"{"schema":"dwcp.peers/1","peers":[{"name":"paris","address":"paris.example.net:9000","fingerprint":"sha256:ccdd","state":"idle","lanes":0,"encrypted":null,"changed_at":null,"last_error":"paris is gone"}]}"#,
        ),
        _ => answer(
            stream,
            "503 Service Unavailable",
            r#"{"type":"about:blank","title":"t","status":503,"detail":"not now, said paris"}"#,
        ),
    });
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("r.tar");
    let ran = daemon.run(&["report", "--redact", "-o", file.to_str().unwrap()]);
    assert_eq!(ran.code, 0, "{}", ran.stderr);
    let bytes = std::fs::read(&file).unwrap();
    let text = String::from_utf8_lossy(&bytes);
    assert!(
        text.contains("dwcp-report/peers.json")
            && text.contains("no answer: <")
            && text.contains(r#""state": "idle""#),
        "{text}"
    );
    assert!(!text.contains("paris") && !text.contains("ccdd"), "{text}");
}

#[test]
fn a_host_that_only_uses_sync_does_not_lack_a_daemon() {
    let state = tempfile::tempdir().unwrap();
    let verdict = |options: &[&str]| {
        let ran = Ran::of(dwcp(&["doctor", "--json"]).args(options).env("DWCP_STATE_DIR", state.path()));
        check(&ran, "daemon")["verdict"].take()
    };
    // An installed node may be running on this host.
    let expected = if run(&["status"]).code == 3 { "skipped" } else { "ok" };
    assert_eq!(verdict(&[]), expected);
    assert_eq!(verdict(&["--socket", "/nonexistent/control.sock"]), "fail");
}
