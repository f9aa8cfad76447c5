//! This build takes over what only the records of releases say: holds, failure budgets and the sites' reports of their
//! trees. It also serves a release from the copy that the hub has stored.
//!
//! The fixture has the same members and backup as that of [`crate::compat::release_state`], and no source files either.
use std::fs;
use std::path::Path;

use dwcp_testkit::until;
use serde_json::{Value, json};

use crate::compat::builds::Build;
use crate::compat::node::{Node, path, read, write};
use crate::compat::release_state::{
    back_up, enrol, hook_calls, listed, replace_hub, send, wait_for_journals, wait_for_site,
    wait_until_current,
};
use crate::compat::releases::{Release, check_each_image_since};
use crate::compat::state::{assert_contains, pick};
use crate::compat::{current_binaries, disk};

pub(crate) const FIXTURE: &str = "release-records.tar.xz";

/// v2 is stable, but `c` is held on v1.
const HELD_SITE: &str = "apps/held-site";
/// The canary `b` has the candidate v2, whose waves are held.
const HELD_WAVES: &str = "apps/held-waves";
/// The hook of `c` has failed for v2, within the budget of failures, and `c` has returned to v1 by itself.
const RETURNED: &str = "apps/returned";

#[test]
fn holds_and_tree_reports_survive_an_upgrade() {
    check_each_image_since("0.5.0", |release| {
        disk::restore(&release.fixture(FIXTURE));
        let [a, b, c] = ['a', 'b', 'c'].map(|name| Node::start(name, &current_binaries()));
        check(&a, &b, &c);
    });
}

#[test]
fn holds_and_tree_reports_survive_the_loss_of_the_hub() {
    check_each_image_since("0.5.0", |release| {
        disk::restore(&release.fixture(FIXTURE));
        replace_hub();
        let [a, b, c] = ['a', 'b', 'c'].map(|name| Node::start(name, &current_binaries()));
        a.run("cluster restore");
        check(&a, &b, &c);
    });
}

#[test]
fn a_new_site_gets_its_releases_from_the_hubs_copies() {
    check_each_image_since("0.5.0", |release| {
        disk::restore(&release.fixture(FIXTURE));
        // The other sites stay off, so that they cannot supply the trees.
        let [a, d] = ['a', 'd'].map(|name| Node::start(name, &current_binaries()));
        a.wait_until_caught_up();
        enrol(&d, &a);
        Build { destination: HELD_SITE, version: "v2" }.wait_at(&d);
        Build { destination: HELD_WAVES, version: "v1" }.wait_at(&d);
    });
}

fn check(hub: &Node, canary: &Node, other: &Node) {
    for node in [hub, canary, other] {
        node.wait_until_caught_up();
    }
    // While a whole release passes through its waves, the held ones have every chance to advance wrongly.
    hub.run(&format!("{} --canaries b", Build { destination: "apps/unrelated", version: "v1" }.prepare()));
    assert_contains(&records(hub), &serde_json::from_slice(&read("expected.json")).unwrap(), "records");
    assert_eq!(hook_calls(other, HELD_SITE), ["order v1"]);
    assert_eq!(hook_calls(other, HELD_WAVES), ["order v1"]);

    fs::remove_file(path("c/rejected")).unwrap();
    hub.run(&format!("releases unhold {HELD_WAVES}"));
    for (destination, command) in
        [(HELD_SITE, "unhold --sites c"), (HELD_WAVES, "promote"), (RETURNED, "rerun-hook")]
    {
        Build { destination, version: "v1" }.assert_at(other);
        hub.run(&format!("releases {command} {destination}"));
        wait_until_current(hub, &[canary, other], Build { destination, version: "v2" });
    }
}

pub(crate) fn record(release: &Release, binaries: &Path) {
    disk::create();
    let [a, b, c] = ['a', 'b', 'c'].map(|name| Node::start(name, binaries));
    Node::form_cluster(&[&a]);
    enrol(&b, &a);
    enrol(&c, &a);
    for destination in [HELD_SITE, HELD_WAVES, RETURNED] {
        let build = Build { destination, version: "v1" };
        send(&a, build);
        wait_until_current(&a, &[&b, &c], build);
    }
    a.run(&format!("releases hold {HELD_SITE} --sites c"));
    write("c/rejected", path(&format!("c/{RETURNED}")));
    for (destination, options) in [
        (HELD_SITE, "--detach"),
        (HELD_WAVES, "--detach --canaries b --steps 50:1m,100"),
        (RETURNED, "--detach --max-failures 1 --auto-rollback"),
    ] {
        let build = Build { destination, version: "v2" };
        a.run(&format!("{} --name v2 {options}", build.prepare()));
        wait_until_current(&a, &[&b], build);
    }
    a.run(&format!("releases hold {HELD_WAVES}"));
    wait_for_site(&a, HELD_WAVES, &json!({"name": "c", "state": "ready"}));
    wait_for_site(&a, RETURNED, &json!({"name": "c", "state": "hook_failed", "has": "v1"}));
    until("v2 is stable", || listed(&a, RETURNED)["stable"]["name"] == "v2");
    fs::remove_dir_all(path("a/shared/builds")).unwrap();
    wait_for_journals();
    back_up(&a);
    write("expected.json", records(&a).to_string());
    drop((c, b, a));
    disk::save(&release.fixture(FIXTURE));
}

/// The part of the hub's listing that comes from its records and from the sites' reports.
fn records(hub: &Node) -> Value {
    let of = |destination| {
        let entry = listed(hub, destination);
        let record = json!({
            "stable": entry["stable"],
            "desired": entry["desired"],
            "history": entry["history"],
            "wave": entry["candidate"]["wave"],
            "held_at": entry["candidate"]["held_at"],
            "sites": pick(&entry["sites"], "name has held keeps"),
        });
        (destination, record)
    };
    [HELD_SITE, HELD_WAVES, RETURNED].into_iter().map(of).collect()
}
