//! SIGHUP reloads a node and never ends one of its processes, and all three processes write the same log format.
use std::collections::BTreeSet;
use std::time::Duration;

use dwcp_testkit::{Node, TIMEOUT, Wait, process};
use nix::sys::signal::Signal;
use serde_json::Value;
use tempfile::TempDir;

fn wait_for_line(node: &Node, text: &str) {
    node.until(text, || node.log().contains(text).then_some(()));
}

#[test]
fn sighup_reloads_control_and_restarts_nothing() {
    let home = TempDir::new().unwrap();
    let node = Node::start("oslo", home.path());
    let pids = [node.control(), node.dataplane()];
    process::signal(node.dataplane(), Signal::SIGHUP);
    wait_for_line(&node, "SIGHUP ignored");
    process::signal(node.supervisor(), Signal::SIGHUP);
    wait_for_line(&node, "configuration reloaded");
    assert_eq!([node.control(), node.dataplane()], pids);

    node.stop().unwrap();
    let mut components = BTreeSet::new();
    for line in node.log().lines() {
        let event: Value = serde_json::from_str(line).expect(line);
        assert!(event["timestamp"].is_string() && event["message"].is_string(), "{line}");
        assert!(matches!(event["level"].as_str(), Some("info" | "warn" | "error")), "{line}");
        components.insert(event["component"].as_str().expect(line).to_owned());
    }
    assert!(
        ["supervisor", "control", "dataplane"].iter().all(|name| components.contains(*name)),
        "{components:?}"
    );
}

#[test]
fn sighup_does_not_kill_a_control_that_is_starting() {
    let home = TempDir::new().unwrap();
    let node = Node::start("oslo", home.path());
    process::kill(node.control());
    wait_for_line(&node, "dwcp-control was ended by signal 9");
    // The signals must be frequent enough to hit each phase of the start.
    Wait::up_to(TIMEOUT).every(Duration::from_millis(5)).until("the next control has reloaded", || {
        process::signal(node.supervisor(), Signal::SIGHUP);
        node.log().contains("configuration reloaded").then_some(())
    });
    assert!(!node.log().contains("ended by signal 1"));
}
