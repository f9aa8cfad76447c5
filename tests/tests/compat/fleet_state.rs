//! This build takes over a release's cluster: the owner key, ended, paused and running orders, a data set with its copy,
//! a stored watch, a model and rollouts.
//!
//! The fixture holds the stopped members `a` and `b`. Their keys were made for this test only.
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use dwcp_testkit::until;
use serde_json::{Value, json};

use crate::compat::node::{Node, RELAY, path, random_bytes, read, write};
use crate::compat::releases::{Release, check_each_image_since};
use crate::compat::state::{assert_contains, pick};
use crate::compat::{current_binaries, disk};

pub(crate) const FIXTURE: &str = "fleet.tar.xz";

#[test]
fn this_build_takes_over_the_cluster_of_each_release() {
    check_each_image_since("0.2.0", |release| {
        let expected = restore(release);
        let [a, b] = ['a', 'b'].map(|name| Node::start(name, &current_binaries()));
        // A member can agree on a change only after it has caught up with its records.
        a.wait_until_caught_up();
        b.wait_until_caught_up();
        until("both members have the value", || a.output("cluster get upgraded").stdout == b"yes\n");
        assert_contains(&stored_state(&a), &expected["a"], "a");
        assert_contains(&stored_state(&b), &expected["b"], "b");
        check_orders(&a, &b, &expected);
        check_data_set(&a);
        check_watch();
        check_rollout(&a, &b);
        a.run("ml verify");
        a.run("ml rollback --component=allocator");
    });
}

/// Restores the members' files, and returns the values that were recorded with them.
pub(crate) fn restore(release: &Release) -> Value {
    disk::restore(&release.fixture(FIXTURE));
    serde_json::from_slice(&read("expected.json")).unwrap()
}

/// The files of the running order, below the export `shared`. One is packed and incompressible, and the other has
/// its own, compressed pieces.
pub(crate) fn running_files() -> [(&'static str, Vec<u8>); 2] {
    [("running/small", random_bytes("small", 200)), ("running/large", b"0123456789".repeat(5_000))]
}

fn check_orders(a: &Node, b: &Node, expected: &Value) {
    a.run("config unset fleet.data_address");
    b.run(&format!("orders follow {}", expected["running"]));
    for (name, content) in running_files() {
        assert!(read(&format!("b/shared/{name}")) == content, "{name}");
    }

    // The author is `b`, so this change needs the stored owner key.
    a.run(&format!("orders resume {}", expected["paused"]));
    a.run(&format!("orders follow {}", expected["paused"]));
    assert!(read("b/shared/paused") == read("a/shared/paused"));
    let inode = fs::metadata(path("b/shared/paused")).unwrap().ino();
    assert_eq!(inode, expected["partial_inode"], "the order did not continue its partial file");

    write("a/shared/ended/file", "next version");
    let next = a.json("copy a:shared/ended b:shared/");
    assert!(next["id"].as_u64() > expected["running"].as_u64(), "{next}");
    assert_eq!(read("b/shared/ended/file"), b"next version");
}

fn check_data_set(a: &Node) {
    until("the data set is healthy", || a.json("datasets show scan")["state"] == "healthy");
    a.run("fetch @scan fetched/");
    assert!(read("fetched/scan/image") == random_bytes("scan", SCAN_BYTES));
    assert_eq!(read("fetched/scan/notes/text"), b"notes");
}

fn check_watch() {
    write("site/added", "after the upgrade");
    until("the watch sends a new file", || Path::new(&path("b/shared/site/added")).exists());
}

fn check_rollout(a: &Node, b: &Node) {
    let canaries = || [a, b].iter().filter(|node| node.run("config get compression.level") == "9\n").count();
    until("one member has the rollout's setting", || canaries() == 1);
    a.run("rollout rollback");
    until("the setting is reverted", || canaries() == 0);
}

pub(crate) fn record(release: &Release, binaries: &Path) {
    disk::create();
    let [a, b] = ['a', 'b'].map(|name| Node::start(name, binaries));
    Node::form_cluster(&[&a, &b]);
    b.add_export("pool", "--pool 10MB --members all");

    write("a/shared/ended/file", "first version");
    a.run("copy a:shared/ended b:shared/ --delete --idempotency-key nightly");
    write("scan/image", random_bytes("scan", SCAN_BYTES));
    write("scan/notes/text", "notes");
    a.wait_for_pools(1);
    a.run("store scan --name scan --copies 1 --where tier=edge --readers all");
    write("site/index", "index");
    a.run("sync -a --delete --watch --detach site/ b:shared/site/");
    until("the watch has sent the site", || Path::new(&path("b/shared/site/index")).exists());
    a.run("ml export --component=allocator model.safetensors");
    a.run("ml import model.safetensors --promote");
    record_rollouts(&a, &b);
    let mut expected = record_unfinished_orders(&a, &b);
    expected["a"] = stored_state(&a);
    expected["b"] = stored_state(&b);
    write("expected.json", expected.to_string());
    drop((a, b));
    disk::save(&release.fixture(FIXTURE));
}

/// Leaves the report of one rollout, and another rollout in its first step.
fn record_rollouts(a: &Node, b: &Node) {
    a.run("rollout start compression.level=5 --steps 50:1d,100:1d");
    a.run("rollout rollback");
    until("both members have a report", || {
        [a, b].iter().all(|node| node.output("rollout report 1").status.success())
    });
    a.run("rollout start compression.level=9 --steps 50:1d,100:1d");
    until("the canary has the setting", || {
        [a, b].iter().any(|node| node.run("config get compression.level") == "9\n")
    });
}

/// Leaves a cancelled order, a paused one with a partial file, and a running one that has not moved any data.
fn record_unfinished_orders(a: &Node, b: &Node) -> Value {
    a.run("config set transport.pacing_rate=128kbps");
    // The file must outlast the pieces that are in flight when the order is paused.
    write("a/shared/paused", random_bytes("paused", 1 << 20));
    let cancelled = a.json("copy a:shared/paused b:shared/cancelled --detach")["id"].take();
    a.run(&format!("orders cancel {cancelled}"));
    let paused = b.json("copy a:shared/paused b:shared/ --detach")["id"].take();
    b.run(&format!("orders change {paused} --priority low"));
    until("a piece has arrived", || {
        b.json(&format!("orders show {paused}"))["bytes_done"].as_u64() >= Some(32 << 10)
    });
    a.run(&format!("orders pause {paused}"));
    until("the receiver has paused", || {
        b.json(&format!("orders show {paused}"))["receivers"][0]["state"] == "paused"
    });
    a.run("config unset transport.pacing_rate");
    let entries = fs::read_dir(path("b/shared")).unwrap().map(Result::unwrap);
    let partial_files: Vec<_> =
        entries.filter(|entry| entry.file_name().to_string_lossy().ends_with(".part")).collect();
    assert_eq!(partial_files.len(), 1);
    let partial_inode = partial_files[0].metadata().unwrap().ino();

    // Nothing listens at this address, so the next order stays at its start.
    a.run(&format!("config set fleet.data_address={RELAY}"));
    until("the receiver dials that address", || b.json("peers")["peers"][0]["address"] == RELAY);
    for (name, content) in running_files() {
        write(&format!("a/shared/{name}"), content);
    }
    let running = a.json("copy a:shared/running b:shared/ --detach")["id"].take();
    until("both parts have started", || {
        let order = b.json(&format!("orders show {running}"));
        order["sources"][0]["state"] == "running" && order["receivers"][0]["state"] != "pending"
    });
    // No command shows when the source has flushed its manifest and both members have written their journals.
    std::thread::sleep(std::time::Duration::from_secs(5));
    json!({"paused": paused, "partial_inode": partial_inode, "running": running})
}

/// The part of a member's state that a restart must not change.
fn stored_state(node: &Node) -> Value {
    let orders = node.json("orders")["orders"].take();
    let mut settled = orders.as_array().unwrap().clone();
    settled.retain(|order| ["done", "cancelled", "paused"].iter().any(|state| order["state"] == *state));
    let datasets = node.json("datasets")["datasets"].take();
    let components = node.json("ml list")["components"].take();
    let models = components
        .as_array()
        .unwrap()
        .iter()
        .flat_map(|component| pick(&component["models"], "role id path"));
    // The built-in models have no path, and a later release may replace them.
    let stored_models: Vec<Value> = models.filter(|model| model["path"].is_string()).collect();
    let report = node.json("rollout report 1")["rollout"].take();
    let rollout = node.json("rollout status")["rollout"].take();
    json!({
        "owner_key": node.run("cluster owner-key show"),
        "members": pick(&node.json("cluster status")["members"], "name identity region labels"),
        "orders": pick(&orders, "id purpose author path into dataset delete priority bytes_total created_at"),
        "order_states": pick(&json!(settled), "id state ended_at"),
        "datasets": pick(&datasets, "name id author bytes files holders copies_wanted readers created_at"),
        "watches": pick(&node.json("watches")["watches"], "id peer sources destination options"),
        "models": stored_models,
        "reports": pick(&json!([report]), "id changes state"),
        "rollouts": pick(&json!([rollout]), "id changes steps percent canary_members"),
    })
}

const SCAN_BYTES: usize = 40_000;
