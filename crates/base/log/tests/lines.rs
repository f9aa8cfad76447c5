//! Events, start-up errors and panics of a real process all have the same JSON form.
use std::process::Command;

use serde_json::{Value, json};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

/// Set in the child process that writes the log.
const CHILD: &str = "DWCP_TEST_LOG_CHILD";

fn write_log() {
    dwcp_log::report_panics("process");
    dwcp_log::report_error("process", "two\nlines", &[("hint", "a \"quote\"")]);
    tracing_subscriber::registry().with(dwcp_log::layer("process", dwcp_log::Stream::Stderr)).init();
    tracing::warn!(count = 3, is_new = true, level = 9, "plain");
    tracing::info!(component = "part", "named");
    let thread = std::thread::Builder::new().name("worker".into()).spawn(|| panic!("broken {}", 7));
    assert!(thread.unwrap().join().is_err());
}

#[test]
fn every_line_is_json_with_the_same_leading_fields() {
    if std::env::var_os(CHILD).is_some() {
        return write_log();
    }
    let mut child = Command::new(std::env::current_exe().unwrap());
    let output = child.env(CHILD, "1").env("RUST_BACKTRACE", "0").output().unwrap();
    let log = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success(), "{log}");
    let mut lines: Vec<Value> = log.lines().map(|line| serde_json::from_str(line).expect(line)).collect();
    for line in &mut lines {
        let line = line.as_object_mut().unwrap();
        let timestamp = line.remove("timestamp").unwrap();
        let shape = timestamp.as_str().unwrap().replace(|digit: char| digit.is_ascii_digit(), "0");
        assert_eq!(shape, "0000-00-00T00:00:00.000Z");
        if let Some(location) = line.remove("location") {
            assert!(location.as_str().unwrap().contains("lines.rs:"), "{location}");
        }
    }
    let expected = [
        json!({"level": "error", "component": "process", "message": "two\nlines", "hint": "a \"quote\""}),
        json!({"level": "warn", "component": "process", "message": "plain", "count": 3, "is_new": true, "field_level": 9}),
        json!({"level": "info", "component": "part", "message": "named"}),
        json!({"level": "error", "component": "process", "message": "panicked: broken 7", "thread": "worker"}),
    ];
    assert_eq!(lines, expected);
}
