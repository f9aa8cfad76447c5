//! Runs the binaries of the last release together with this build. A recording cannot show that members of two
//! versions agree, or that the release accepts what this build sends. `cargo xtask test --mixed` runs the tests with
//! the last release, and CI runs those that `xtask/src/test/last_release.rs` selects. For other programs, run:
//!
//! ```sh
//! DWCP_MIXED_WITH=DIR cargo test -p dwcp-tests compat::mixed::
//! ```
mod jobs;
mod rolling;
mod shops;

use std::fs;
use std::path::Path;
use std::process::Command;

use dwcp_testkit::{OutputInTime as _, until};

use crate::compat::builds::Build;
use crate::compat::node::{Node, path, random_bytes, read, sandboxed, write};
use crate::compat::relay_state::{assert_order_is_relayed, join_dialling_out, wait_until_done};
use crate::compat::release_state::check_upgrade_during_halt;
use crate::compat::ssh_startup::sync_through;
use crate::compat::{binaries_in, current_binaries};

const VARIABLE: &str = "DWCP_MIXED_WITH";
/// The destination of the standing releases.
const LIVE: &str = "shared/live";

/// The release forms the cluster, and the members are upgraded one at a time. `a` stores the owner key.
#[test]
fn a_cluster_works_at_each_step_of_a_rolling_upgrade() {
    let Some(released) = binaries_in(VARIABLE) else { return };
    sandboxed(|| {
        let [a, b, c] = ['a', 'b', 'c'].map(|name| Node::start(name, &released));
        Node::form_cluster(&[&a, &b, &c]);
        for node in [&a, &b, &c] {
            node.add_export("pool", "--pool 100MB --members all");
        }

        let b = upgrade(b);
        let members = [&a, &b, &c];
        replicate(&b, &members, "from-upgraded");
        replicate(&c, &members, "from-released");
        store(&b, &members, "by-upgraded");
        b.run("replicate b:shared/from-upgraded --to all --into shared/ --keep");
        b.run("datasets change by-upgraded --copies 3");
        store(&c, &members, "by-released");

        // Now this build signs with the owner key, and the release verifies those signatures.
        let a = upgrade(a);
        let members = [&a, &b, &c];
        replicate(&c, &members, "signed-by-upgraded");
        for name in ["by-upgraded", "by-released"] {
            a.run(&format!("datasets remove {name}"));
        }
        until("every holder deletes its copies", || members.iter().all(|member| copies_at(member) == 0));

        a.run("cluster demote c");
        until("c follows a voter", || {
            let own = c.try_json("cluster list").map(|list| list["members"][2]["votes"].clone());
            own == Some(false.into()) && c.output("cluster set demoted yes").status.success()
        });
        replicate(&c, &[&a, &b, &c], "from-non-voter");
    });
}

#[test]
fn a_standing_release_stays_in_force_during_a_rolling_upgrade() {
    let Some(released) = binaries_in(VARIABLE) else { return };
    sandboxed(|| check_standing_release(&released));
}

/// `a` is the author and the source, and `b` and `c` are the sites.
fn check_standing_release(released: &Path) {
    let [a, b, c] = ['a', 'b', 'c'].map(|name| Node::start(name, released));
    Node::form_cluster(&[&a, &b, &c]);
    let [first, second, third] = ["v1", "v2", "v3"].map(|version| Build { destination: LIVE, version });
    a.run(&first.prepare());

    // One site and then the author are upgraded while the sites load a release. At this rate, that would take minutes.
    a.run("config set transport.pacing_rate=64kbps");
    let large = random_bytes("large", 8 << 20);
    write(&format!("a/{}/large", second.source()), &large);
    // With waves, the upgraded author must accept the report of a canary that is not upgraded.
    let id = a.json(&format!("{} --detach --name v2 --canaries c", second.prepare()))["id"].take();
    until("a piece has arrived", || a.json(&format!("orders show {id}"))["bytes_done"].as_u64() > Some(0));
    let b = upgrade(b);
    let a = upgrade(a);
    first.assert_at(&b);
    first.assert_at(&c);
    a.run("config unset transport.pacing_rate");
    wait_until_done(&a, &id);
    for site in [&b, &c] {
        second.assert_at(site);
        assert!(read(&format!("{}/{LIVE}/large", site.name)) == large, "{}", site.name);
    }

    // Without the source files, the sites of both versions must return to the trees that they have kept.
    fs::remove_dir_all(path(&format!("a/{}", first.source()))).unwrap();
    a.run(&format!("orders revert {id}"));
    first.assert_at(&b);
    first.assert_at(&c);

    // The last site misses a release while it is down for its upgrade.
    drop(c);
    until("the other members decide", || a.output("cluster set absent c").status.success());
    let id = a.json(&format!("{} --detach", third.prepare()))["id"].take();
    third.wait_at(&b);
    let c = Node::start('c', &current_binaries());
    wait_until_done(&a, &id);
    third.assert_at(&c);
    a.run(&format!("releases verify {LIVE}"));
}

#[test]
fn no_site_changes_its_tree_if_the_members_are_upgraded_during_a_halt() {
    let Some(released) = binaries_in(VARIABLE) else { return };
    // The indexes are those of the hub, the canary and the other site.
    for sequence in [[0, 1, 2], [2, 1, 0]] {
        for holds in [false, true] {
            sandboxed(|| check_upgrade_during_halt(&released, sequence, holds, upgrade));
        }
    }
}

#[test]
fn relays_work_with_the_release() {
    let Some(released) = binaries_in(VARIABLE) else { return };
    sandboxed(|| check_relay_in_each_role(&released));
}

/// `b` runs this build and `c` the release. Both are non-voters that dial out, and `a` is their voter and their relay.
fn check_relay_in_each_role(released: &Path) {
    let [a, c] = ['a', 'c'].map(|name| Node::start(name, released));
    let b = Node::start('b', &current_binaries());
    Node::form_cluster(&[&a]);
    a.run("config set fleet.relay=1Gbps");
    join_dialling_out(&b, &a);
    join_dialling_out(&c, &a);
    assert_order_is_relayed(&b, &a, &c, "first");
    assert_order_is_relayed(&c, &a, &b, "second");

    let a = upgrade(a);
    for member in [&b, &c] {
        until("the non-voter has reconnected", || {
            member.output("cluster set relay upgraded").status.success()
        });
    }
    assert_order_is_relayed(&b, &a, &c, "third");
    assert_order_is_relayed(&c, &a, &b, "fourth");
}

#[test]
fn sync_pushes_and_pulls_with_the_release_at_either_end() {
    let Some(released) = binaries_in(VARIABLE) else { return };
    sandboxed(|| {
        write_tree("tree");
        let current = current_binaries();
        for (near, far) in [(&current, &released), (&released, &current)] {
            // The lanes go directly to a port of the far node, and then inside the remote shell.
            for ports in ["50000-50010", "none"] {
                write("copy/stale", "");
                sync(near, far, ports, ["tree/", "127.0.0.1:copy/"]);
                assert!(!Path::new(&path("copy/stale")).exists());
                sync(near, far, ports, ["127.0.0.1:copy/", "pulled/"]);
                assert_same_tree("tree", "pulled");
                fs::remove_dir_all(path("copy")).unwrap();
                fs::remove_dir_all(path("pulled")).unwrap();
            }
        }
    });
}

/// Upgrades a node without waiting for a cluster.
fn upgrade_alone(node: Node) -> Node {
    let name = node.name;
    drop(node);
    Node::start(name, &current_binaries())
}

/// Stops a node, converts its database as `dwcp upgrade --rollback` does, and starts the release.
fn roll_back(node: Node, released: &Path) -> Node {
    let name = node.name;
    drop(node);
    write("empty.yaml", "");
    let mut control = Command::new(current_binaries().join("dwcp-control"));
    control.args(["--downgrade", "22", "--config", &path("empty.yaml")]);
    let output = control.args(["--state-dir", &path(&format!("{name}/state"))]).output_in_time();
    assert!(output.status.success(), "{output:?}");
    Node::start(name, released)
}

fn upgrade(node: Node) -> Node {
    let node = upgrade_alone(node);
    until("the upgraded member takes part", || node.output("cluster set upgraded yes").status.success());
    node
}

/// Sends a tree from `author` to all other members. Meanwhile, the author and then the owner key change the order.
fn replicate(author: &Node, members: &[&Node], name: &str) {
    let source = format!("{}/shared/{name}", author.name);
    write_tree(&source);
    // At this rate, the order would take minutes.
    author.run("config set transport.pacing_rate=64kbps");
    let order = format!("replicate {}:shared/{name} --to all --into shared/ --delete --detach", author.name);
    let id = author.json(&order)["id"].take();
    let wait_for = |field: &str, value: &str| {
        for member in members {
            until(&format!("{} shows the {field} {value}", member.name), || {
                member.try_json(&format!("orders show {id}")).is_some_and(|order| order[field] == value)
            });
        }
    };
    author.run(&format!("orders change {id} --priority high"));
    wait_for("priority", "high");
    members[0].run(&format!("orders pause {id}"));
    wait_for("state", "paused");
    author.run(&format!("orders resume {id}"));
    author.run("config unset transport.pacing_rate");
    wait_for("state", "done");
    for member in members {
        assert_same_tree(&source, &format!("{}/shared/{name}", member.name));
    }
}

/// Stores a data set on the two other members, and fetches it at every member.
fn store(author: &Node, members: &[&Node], name: &str) {
    write_tree(name);
    author.wait_for_pools(members.len());
    author.run(&format!("store {name} --name {name} --copies 2 --where all --readers all"));
    for member in members {
        until(&format!("{} shows a healthy data set", member.name), || {
            member.try_json(&format!("datasets show {name}")).is_some_and(|set| set["state"] == "healthy")
        });
        member.run(&format!("fetch @{name} {}/fetched/", member.name));
        assert_same_tree(name, &format!("{}/fetched/{name}", member.name));
    }
}

fn copies_at(member: &Node) -> usize {
    let entries = fs::read_dir(path(&format!("{}/pool", member.name))).unwrap();
    entries.filter(|entry| entry.as_ref().unwrap().path().join("rule").exists()).count()
}

fn sync(near: &Path, far: &Path, ports: &str, paths: [&str; 2]) {
    let mut command = sync_through(near, "shift; exec \"$@\"");
    command.arg("--dwcp-path").arg(far.join("dwcp")).env("DWCP_SYNC_PORTS", ports);
    let output = command.args(["-a", "--delete"]).args(paths).output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
}

fn write_tree(root: &str) {
    write(&format!("{root}/random"), random_bytes(root, 2 << 20));
    write(&format!("{root}/directory/text"), root.repeat(10_000));
    write(&format!("{root}/directory/small"), root);
}

fn assert_same_tree(source: &str, copy: &str) {
    for name in ["random", "directory/text", "directory/small"] {
        assert!(read(&format!("{source}/{name}")) == read(&format!("{copy}/{name}")), "{copy}/{name}");
    }
}
