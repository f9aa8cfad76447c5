//! Checks how a node lists, logs, audits and counts the transfers that its peer starts.
use std::fs;
use std::process::{Command, Output};

use dwcp_testkit::{Node, OutputInTime as _, process};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::appliance::Fixture;

/// Starts the nodes west and east as each other's peers.
pub(crate) fn pair() -> (TempDir, Node, Node) {
    let directory = TempDir::new().unwrap();
    let west = Node::start("west", directory.path());
    let east = Node::start("east", directory.path());
    west.set_peer(&east, east.listen());
    east.set_peer(&west, "");
    (directory, west, east)
}

/// Runs a shell script in the test's directory; `$DWCP` is the command for this node.
pub(crate) fn shell(directory: &TempDir, node: &Node, script: &str) -> Output {
    let mut shell = Command::new("sh");
    shell.args(["-ec", script]).env("DWCP", node.command_line()).current_dir(directory);
    shell.output_in_time()
}

#[track_caller]
pub(crate) fn succeed(directory: &TempDir, node: &Node, script: &str) -> String {
    let output = shell(directory, node, script);
    assert!(output.status.success(), "{script}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

pub(crate) fn document(node: &Node, path: &str) -> Value {
    node.until(path, || node.get(path))
}

/// Waits until the attempt with this number has ended.
fn ended(node: &Node, number: u32) -> Value {
    node.until("the attempt has ended", || {
        let transfer = document(node, &format!("/api/v1/dwcp/incoming/in-{number}"));
        transfer["finished_at"].is_string().then_some(transfer)
    })
}

fn summary(transfer: &Value) -> Value {
    let fields = ["/state", "/direction", "/export", "/paths/0", "/counts/bytes_done", "/deleted"];
    fields.into_iter().map(|field| transfer.pointer(field).unwrap().clone()).collect()
}

#[test]
fn sends_fetches_streams_and_refusals_are_recorded() {
    let (directory, west, east) = pair();
    fs::create_dir_all(east.incoming().join("tree")).unwrap();
    fs::write(east.incoming().join("tree/old"), "gone").unwrap();
    succeed(&directory, &west, "mkdir tree back; printf 12345 > tree/new");
    let scripts = [
        ("send --delete --dry-run tree east:incoming/", None),
        (
            "send --delete tree east:incoming/",
            Some(json!(["done", "receive", "incoming", "incoming/", 5, 1])),
        ),
        ("fetch east:incoming/tree back/", Some(json!(["done", "serve", "incoming", "incoming/tree", 5, 0]))),
        (
            "send - east:incoming/s < tree/new",
            Some(json!(["done", "receive", "incoming", "incoming/s", 5, 0])),
        ),
        (
            "fetch east:incoming/s - > /dev/null",
            Some(json!(["done", "serve", "incoming", "incoming/s", 5, 0])),
        ),
        ("send tree east:nowhere/ || true", Some(json!(["failed", "receive", null, "nowhere/", 0, 0]))),
    ];
    for (number, (script, expected)) in (1..).zip(scripts) {
        succeed(&directory, &west, &format!("$DWCP {script}"));
        let transfer = ended(&east, number);
        assert_eq!((&transfer["peer"], &transfer["peer_transfer"]), (&json!("west"), &json!(number)));
        match expected {
            Some(expected) => assert_eq!(summary(&transfer), expected, "{script}"),
            None => assert_eq!((&transfer["dry_run"], &transfer["deleted"]), (&json!(true), &json!(0))),
        }
    }
    assert_eq!(ended(&east, 2)["deleted_paths"], json!(["tree/old"]));
    let audit = succeed(&directory, &east, "$DWCP audit");
    assert!(audit.contains("outcome=done direction=receive bytes=5 entries=2 deleted=1 "), "{audit}");
    let log = east.log();
    let lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let deletions: Vec<_> =
        lines.filter(|line| line["component"] == "incoming" && line["deleted"] == 1).collect();
    assert!(
        matches!(&deletions[..], [line] if line["peer"] == "west" && line["export"] == "incoming"),
        "{log}"
    );
    let metrics = east.text("/metrics").unwrap();
    assert!(
        metrics.contains("dwcp_incoming_bytes_total{peer=\"west\",direction=\"serve\"} 10\n"),
        "{metrics}"
    );
    let list: Value = serde_json::from_str(&succeed(&directory, &east, "$DWCP transfers --json")).unwrap();
    assert_eq!((&list["transfers"], &list["incoming"][0]["id"]), (&json!([]), &json!("in-6")));
    assert_eq!(document(&west, "/api/v1/dwcp/incoming")["transfers"], json!([]));
}

#[test]
fn a_transfer_that_ends_while_control_is_down_is_recorded() {
    let (directory, west, east) = pair();
    let control = east.control();
    process::signal(control, Signal::SIGSTOP);
    let sent = shell(&directory, &west, "printf 123 > file; $DWCP send file east:incoming/");
    process::kill(control);
    assert!(sent.status.success(), "{sent:?}");
    assert_eq!(summary(&ended(&east, 1)), json!(["done", "receive", "incoming", "incoming/", 3, 0]));
    assert_eq!(document(&east, "/api/v1/dwcp/audit")["entries"].as_array().unwrap().len(), 1);
}

#[test]
fn a_running_transfer_is_listed_and_its_interruption_is_recorded() {
    let fixture = Fixture::new();
    let receiver = &fixture.receiver;
    receiver.until("the transfer is listed", || {
        let transfer = document(receiver, "/api/v1/dwcp/incoming/in-1");
        (transfer["state"] == "running" && transfer["counts"]["bytes_done"] != 0).then_some(())
    });
    assert!(succeed(&fixture.directory, receiver, "$DWCP status || true").contains("0 active, 1 incoming"));
    assert!(succeed(&fixture.directory, receiver, "$DWCP top --count 1").contains("in-1  running"));
    process::kill(receiver.dataplane());
    assert_eq!(ended(receiver, 1)["state"], "interrupted");
    fixture.proxy.open();
    let finished = fixture.command.wait();
    assert_eq!(finished.code, 0, "{finished:?}");
    let list = document(receiver, "/api/v1/dwcp/incoming");
    assert_eq!(list["transfers"][0]["peer_transfer"], 1, "{list}");
    assert_ne!(list["transfers"][0]["attempt"], 1, "{list}");
}

/// Control recognises request errors by the dataplane's messages, so this test runs both daemons.
#[test]
fn typing_errors_count_as_request_errors_and_dry_runs_do_not_count() {
    let (directory, west, _east) = pair();
    succeed(&directory, &west, "mkdir pipes; mkfifo pipes/fifo; echo x > file");
    let mistakes = [
        "send tpyo east:incoming/",
        "send file tpyo east:incoming/",
        "send pipes east:incoming/",
        "send file east:icnoming/",
        "fetch east:incoming/tpyo .",
        "send --dry-run pipes east:incoming/",
    ];
    for mistake in mistakes {
        assert!(!shell(&directory, &west, &format!("$DWCP {mistake}")).status.success(), "{mistake}");
    }
    let transfers = document(&west, "/api/v1/dwcp/transfers");
    let metrics = west.text("/metrics").unwrap();
    let failed = transfers["transfers"].as_array().unwrap().len() - 1;
    assert!(failed >= 3, "{transfers}");
    for name in ["dwcp_requests_total", "dwcp_errors_total", "dwcp_request_errors_total"] {
        assert!(metrics.contains(&format!("\n{name} {failed}\n")), "{name}: {transfers}");
    }
}
