//! Every way to validate a configuration names the settings that have no effect.
use std::process::Command;

use serde_json::{Value, json};

use crate::support::{Daemon, Ran, Request, answer, place_command, run};

#[test]
fn every_spelling_of_validate_names_keys_without_effect() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name).to_str().unwrap().to_owned();
    let file = path("config.yaml");
    std::fs::write(&file, "cache:\n  redis_url: a\n").unwrap();
    for (name, arguments) in [
        ("dwcp", &["config", "validate", &file][..]),
        ("dwcp-manager", &["--config", &file, "--validate"]),
        ("dwcp-config-validator", &[&file]),
    ] {
        place_command(path(name).as_ref());
        let mut command = Command::new(path(name));
        command
            .args(arguments)
            .env_clear()
            .env("DWCP_SOCKET", path("none"))
            .env("DWCP_STATE_DIR", path("none"));
        let ran = Ran::from(command.output().unwrap());
        assert_eq!((ran.code, ran.stdout), (0, format!("{file}: valid\n")), "{name}");
        assert!(ran.stderr.contains("config.yaml:1:1 cache: has no effect"), "{name}: {}", ran.stderr);

        let verdict: Value = serde_json::from_slice(&command.arg("--json").output().unwrap().stdout).unwrap();
        assert_eq!((&verdict["valid"], &verdict["findings"]), (&json!(true), &json!([])));
        assert_eq!(
            (&verdict["warnings"][0]["key"], &verdict["warnings"][0]["line"]),
            (&json!("cache"), &json!(1))
        );
    }
}

#[test]
fn the_file_of_a_running_node_is_validated_with_its_overrides() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("config.yaml");
    std::fs::write(&file, "transport: {enable_pacing: false}\n").unwrap();
    let document = json!({
        "schema": "dwcp.config/1", "source": file, "hash": "", "loaded_at": "2026-01-01T00:00:00.000Z",
        "warnings": [], "restart_required": [],
        "config": {"transport.pacing_rate": 8_000_000, "tunnels.allow": ["*:*:22", "*:db:5432"]},
        "origins": {"transport.pacing_rate": "/state/overrides.yaml", "tunnels.allow": "/state/overrides.yaml"},
    });
    let daemon = Daemon::start(move |_: &Request, stream| answer(stream, "200 OK", &document.to_string()));
    let ran = daemon.run(&["config", "validate"]);
    assert!(ran.code == 0 && ran.stderr.contains("transport.pacing_rate: has no effect"), "{ran:?}");
}

#[test]
fn unset_without_a_daemon_names_the_file_to_edit() {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("none.sock");
    let ran = run(&["--socket", socket.to_str().unwrap(), "config", "unset", "state.backend"]);
    assert!(ran.code == 3 && ran.stderr.contains("overrides.yaml"), "{ran:?}");
}
