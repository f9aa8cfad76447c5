//! Checks the shipped alert rules with promtool: their syntax, and their unit tests, which include idle and disabled
//! nodes. Skipped if promtool is missing; `cargo xtask setup --for test` installs it.
mod missed_scrapes;

use std::path::{Path, PathBuf};
use std::process::Command;

fn promtool() -> Option<Command> {
    let target = std::env::current_exe().ok()?.ancestors().nth(3)?.join("tools/promtool");
    let found = [target, PathBuf::from("promtool")].into_iter().find(|program| {
        Command::new(program).arg("--version").output().is_ok_and(|output| output.status.success())
    });
    if found.is_none() {
        println!("skipped: promtool is not installed (cargo xtask setup --for test)");
    }
    found.map(Command::new)
}

fn rules() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../configs/prometheus")
}

/// Runs promtool, and returns whether it succeeded and all of its output.
fn run_promtool(arguments: &[&str], file: &Path) -> Option<(bool, String)> {
    let output = promtool()?.args(arguments).arg(file).output().unwrap();
    let text = [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    Some((output.status.success(), text.concat()))
}

#[test]
fn prometheus_accepts_the_rules() {
    let Some((succeeded, text)) =
        run_promtool(&["check", "rules", "--lint=all", "--lint-fatal"], &rules().join("dwcp.rules.yml"))
    else {
        return;
    };
    assert!(succeeded, "{text}");
}

#[test]
fn every_alert_fires_when_it_should_and_not_on_idle_nodes() {
    let mut tests = String::new();
    for name in ["dwcp.rules.test.yml", "dwcp.rules.day.test.yml"] {
        let file = rules().join(name);
        let Some((succeeded, text)) = run_promtool(&["test", "rules"], &file) else { return };
        assert!(succeeded, "{name}: {text}");
        tests += &std::fs::read_to_string(file).unwrap();
    }
    let alerts = std::fs::read_to_string(rules().join("dwcp.rules.yml")).unwrap();
    for name in alerts.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")) {
        let forms = [format!("alertname=\"{name}\""), format!("alertname: {name}\n        exp_alerts:\n")];
        assert!(forms.iter().any(|form| tests.contains(form)), "{name} is never seen firing");
    }
}

#[test]
fn an_invalid_rule_is_detected() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("wrong.yml");
    std::fs::write(&file, "groups: [{name: a, rules: [{alert: B, expr: 'sum('}]}]\n").unwrap();
    let Some((succeeded, text)) = run_promtool(&["check", "rules"], &file) else { return };
    assert!(!succeeded, "{text}");
}

#[test]
fn prometheus_accepts_every_query_of_the_dashboards() {
    let mut queries = Vec::new();
    for entry in std::fs::read_dir(rules().join("../grafana")).unwrap() {
        let file: serde_json::Value =
            serde_json::from_slice(&std::fs::read(entry.unwrap().path()).unwrap()).unwrap();
        for panel in file.get("dashboard").unwrap_or(&file)["panels"].as_array().unwrap() {
            for target in panel["targets"].as_array().unwrap() {
                let query = target["expr"].as_str().unwrap();
                let query = query.replace("$__rate_interval", "5m").replace("$before", "1d");
                queries.push(serde_json::json!({"record": format!("query{}", queries.len()), "expr": query}));
            }
        }
    }
    assert!(queries.len() > 80, "{}", queries.len());
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("queries.yml");
    std::fs::write(&file, serde_json::json!({"groups": [{"name": "a", "rules": queries}]}).to_string())
        .unwrap();
    let Some((succeeded, text)) = run_promtool(&["check", "rules"], &file) else { return };
    assert!(succeeded, "{text}");
}
