//! This build takes over a release's cluster with a relay, non-voters, a standing order and an atomic release.
//!
//! The fixture holds three stopped members. `a` is the only voter and the relay, and `b` and `c` are non-voters that
//! dial out. `b` has sent each order to `c`. Their keys were made for this test only.
use std::fs;
use std::path::Path;

use dwcp_testkit::until;
use serde_json::{Value, json};

use crate::compat::node::{Node, path, random_bytes, read, write};
use crate::compat::releases::{Release, check_each_image_since};
use crate::compat::state::{assert_contains, pick};
use crate::compat::{current_binaries, disk};

pub(crate) const FIXTURE: &str = "relay.tar.xz";

#[test]
fn this_build_takes_over_non_voters_a_relay_and_their_orders() {
    check_each_image_since("0.3.0", |release| {
        let expected = restore(release);
        let [a, b, c] = ['a', 'b', 'c'].map(|name| Node::start(name, &current_binaries()));
        for node in [&a, &b, &c] {
            node.wait_until_caught_up();
            assert_contains(&stored_state(node), &expected["state"], &node.name.to_string());
        }
        assert_order_is_relayed(&b, &a, &c, "relayed");
        check_revert(&b, &expected["atomic"]);
        check_standing_order(&a);
    });
}

/// Restores the members' files, and returns the values that were recorded with them.
pub(crate) fn restore(release: &Release) -> Value {
    disk::restore(&release.fixture(FIXTURE));
    serde_json::from_slice(&read("expected.json")).unwrap()
}

/// Joins `node` to the cluster of `voter` as a non-voter that dials out, with the export `shared`.
pub(crate) fn join_dialling_out(node: &Node, voter: &Node) {
    node.run("config set fleet.dial_out=true");
    let invitation = voter.run("cluster token --non-voter");
    node.run(&format!("cluster join --token {}", invitation.trim()));
    node.add_export("shared", "--access read-write --members all");
}

/// Copies a new file with an order, and checks that `relay` has passed it on.
pub(crate) fn assert_order_is_relayed(source: &Node, relay: &Node, receiver: &Node, name: &str) {
    wait_for_relay(&[source, receiver]);
    let content = random_bytes(name, 300_000);
    write(&format!("{}/shared/{name}", source.name), &content);
    let before = relayed_bytes(relay);
    let order =
        source.json(&format!("copy {}:shared/{name} {}:shared/ --detach", source.name, receiver.name));
    wait_until_done(receiver, &order["id"]);
    assert!(read(&format!("{}/shared/{name}", receiver.name)) == content, "{name}");
    until("the relay has counted the file", || relayed_bytes(relay) >= before + content.len() as f64);
}

/// Waits until each node lists all three members, and the first of them as a relay.
fn wait_for_relay(nodes: &[&Node]) {
    for node in nodes {
        until("the member knows the relay and reaches the others", || {
            let members = node.json("cluster status")["members"].take();
            let members = members.as_array().unwrap();
            let reached = members.iter().filter(|member| member["reached"] == true);
            reached.count() == 2 && members[0]["relay"] == true
        });
    }
}

pub(crate) fn wait_until_done(node: &Node, id: &Value) {
    until(&format!("{} shows order {id} as done", node.name), || {
        node.try_json(&format!("orders show {id}")).is_some_and(|order| order["state"] == "done")
    });
}

fn relayed_bytes(relay: &Node) -> f64 {
    let metrics = relay.get("/metrics");
    let line = metrics.lines().find(|line| line.starts_with("dwcp_relay_bytes_total")).unwrap();
    line.rsplit(' ').next().unwrap().parse().unwrap()
}

/// A revert sends no data, so it needs the stored marker and the previous tree.
fn check_revert(author: &Node, id: &Value) {
    assert_eq!(read("c/shared/live/version"), b"second");
    author.run(&format!("orders revert {id}"));
    assert_eq!(read("c/shared/live/version"), b"first");
    assert_eq!(read("c/shared/live/only/first"), b"first");
    assert!(!Path::new(&path("c/shared/live/only/second")).exists());
}

fn check_standing_order(late: &Node) {
    // The late member can now get the order's version only from the part that `c` has stored.
    write("b/shared/site/index", "changed at the source");
    let has_arrived = || Path::new(&path("a/shared/site/index")).exists();
    assert!(!has_arrived());
    late.run("cluster label a tier=edge");
    until("the standing order reaches the newly selected member", has_arrived);
    assert_eq!(read("a/shared/site/index"), b"index");
}

pub(crate) fn record(release: &Release, binaries: &Path) {
    disk::create();
    let [a, b, c] = ['a', 'b', 'c'].map(|name| Node::start(name, binaries));
    Node::form_cluster(&[&a]);
    a.run("config set fleet.relay=1Gbps");
    join_dialling_out(&b, &a);
    join_dialling_out(&c, &a);
    a.run("cluster label c tier=edge");
    wait_for_relay(&[&b, &c]);

    let [_, atomic] = ["first", "second"].map(|version| {
        write(&format!("b/shared/{version}/version"), version);
        write(&format!("b/shared/{version}/only/{version}"), version);
        b.json(&format!("copy b:shared/{version}/ c:shared/live/ --atomic"))["id"].take()
    });
    let entries = fs::read_dir(path("c/shared")).unwrap();
    assert_eq!(entries.count(), 3, "the current tree, the previous tree and the marker");
    write("b/shared/site/index", "index");
    let standing = b.json("replicate b:shared/site --to tier=edge --into shared/ --keep")["id"].take();
    for node in [&a, &b, &c] {
        wait_until_done(node, &standing);
    }
    // No command shows when the members have parked their parts and written their journals.
    std::thread::sleep(std::time::Duration::from_secs(5));

    let state = stored_state(&a);
    assert_contains(&state["members"], &json!([{"name": "c", "non_voter": true}]), "members");
    assert_contains(&state["orders"], &json!([{"in_force_for": "tier=edge"}]), "orders");
    write("expected.json", json!({"state": state, "atomic": atomic}).to_string());
    drop((c, b, a));
    disk::save(&release.fixture(FIXTURE));
}

/// The part of the cluster's state that a restart must not change. It is the same at each member.
fn stored_state(node: &Node) -> Value {
    json!({
        "members": pick(&node.json("cluster status")["members"], "name identity labels non_voter data_address"),
        "orders": pick(&node.json("orders")["orders"], "id author path into state in_force_for created_at"),
    })
}
