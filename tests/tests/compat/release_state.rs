//! This build takes over the atomic releases of an earlier version, and restores that version's cluster from a backup.
//! The checks use only commands, hooks and the delivered trees, so they do not depend on how a node stores releases.
//!
//! The fixture holds the stopped hub `a`, which is the only voter, its backup, and the stopped sites `b` and `c`. Their
//! keys were made for this test only. The hub no longer has the source files of any release.
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;

use dwcp_testkit::until;
use serde_json::{Value, json};

use crate::compat::builds::Build;
use crate::compat::node::{Node, path, read, write};
use crate::compat::releases::{Release, check_each_image_since};
use crate::compat::state::{assert_contains, pick};
use crate::compat::{current_binaries, disk};

pub(crate) const FIXTURE: &str = "releases.tar.xz";

/// Both sites have v3, and keep the trees of v1 and v2.
const KEPT: &str = "apps/kept";
/// The hook of the canary `b` has failed for v2. `c` has loaded v2, but still has v1.
const HALTED: &str = "apps/halted";
/// A rollback from v2 to v1 is in force. `b` has followed it, but `c` was absent and still has v2.
const ROLLED_BACK: &str = "apps/rolled-back";

#[test]
fn a_halted_release_stays_halted_until_its_hook_succeeds() {
    check_each_image_since("0.4.0", |release| {
        let [a, b, c] = take_over(release);
        check_halt(&a, &b, &c);
    });
}

#[test]
fn a_rollback_stays_in_force_for_an_absent_site_and_a_new_one() {
    check_each_image_since("0.4.0", |release| {
        let [a, b, c] = take_over(release);
        let d = Node::start('d', &current_binaries());
        enrol(&d, &a);
        wait_until_current(&a, &[&b, &c, &d], Build { destination: ROLLED_BACK, version: "v1" });
        for site in [&b, &c] {
            assert_eq!(hook_calls(site, ROLLED_BACK), ["order v1", "order v2", "revert v1"], "{}", site.name);
        }
        assert_eq!(hook_calls(&d, ROLLED_BACK), ["revert v1"]);
        let repeated = a.output(&format!("releases rollback {ROLLED_BACK}"));
        assert_eq!(repeated.status.code(), Some(5), "a second rollback must name its release: {repeated:?}");

        let next = Build { destination: ROLLED_BACK, version: "v3" };
        send(&a, next);
        wait_until_current(&a, &[&b, &c, &d], next);
    });
}

#[test]
fn sites_repair_their_release_and_roll_back_to_each_kept_tree() {
    check_each_image_since("0.4.0", |release| {
        let [a, b, c] = take_over(release);
        let current = Build { destination: KEPT, version: "v3" };
        wait_until_current(&a, &[&b, &c], current);
        let verify = format!("releases verify {KEPT}");
        a.run(&verify);
        assert_eq!(hook_calls(&b, KEPT), ["order v1", "order v2", "order v3"], "an upgrade runs no hook");

        write(&format!("b/{KEPT}/version"), "v9");
        assert_eq!(a.output(&verify).status.code(), Some(6));
        wait_for_site(&a, KEPT, &json!({"name": "b", "state": "edited"}));
        a.run(&format!("releases repair {KEPT}"));
        wait_until_current(&a, &[&b, &c], current);

        for version in ["v1", "v2"] {
            a.run(&format!("releases rollback {KEPT} {version}"));
            wait_until_current(&a, &[&b, &c], Build { destination: KEPT, version });
        }
    });
}

#[test]
fn a_lost_hub_is_restored_from_its_backup_and_its_sites() {
    check_each_image_since("0.4.0", |release| {
        let expected = restore(release);
        replace_hub();
        let [a, b, c] = ['a', 'b', 'c'].map(|name| Node::start(name, &current_binaries()));
        // Only the records of `b` contain the rollback.
        assert_contains(
            &a.json("cluster restore"),
            &json!({"source": "b", "answered": ["b", "c"]}),
            "restore",
        );
        wait_until_current(&a, &[&b, &c], Build { destination: ROLLED_BACK, version: "v1" });
        assert_contains(&stored_state(&a), &expected["state"], "a");
        check_halt(&a, &b, &c);
        let next = Build { destination: KEPT, version: "v4" };
        send(&a, next);
        wait_until_current(&a, &[&b, &c], next);
    });
}

/// Halts a release with the programs of an earlier version, and upgrades the members in this sequence. With `holds`, an
/// operator also holds the waves and the site that has not switched.
pub(crate) fn check_upgrade_during_halt(
    binaries: &Path,
    sequence: [usize; 3],
    holds: bool,
    upgrade: fn(Node) -> Node,
) {
    let mut nodes = Vec::from(['a', 'b', 'c'].map(|name| Node::start(name, binaries)));
    Node::form_cluster(&[&nodes[0]]);
    nodes[1..].iter().for_each(|site| enrol(site, &nodes[0]));
    let [stable, candidate] = ["v1", "v2"].map(|version| Build { destination: HALTED, version });
    send(&nodes[0], stable);
    write("b/rejected", path(&format!("b/{HALTED}")));
    nodes[0].run(&format!("{} --name v2 --canaries b --detach", candidate.prepare()));
    wait_for_halt(&nodes[0]);
    if holds {
        nodes[0].run(&format!("releases hold {HALTED}"));
        nodes[0].run(&format!("releases hold {HALTED} --sites c"));
    }
    wait_for_journals();
    let inodes = || ['b', 'c'].map(|name| fs::metadata(path(&format!("{name}/{HALTED}"))).unwrap().ino());
    let before = inodes();
    for (index, version) in sequence.into_iter().zip(["v1", "v2", "v3"]) {
        let upgraded = upgrade(nodes.remove(index));
        nodes.insert(index, upgraded);
        let [hub, canary, other] = &nodes[..] else { unreachable!() };
        // While a whole release passes through its waves, the halted one has every chance to advance wrongly.
        hub.run(&format!("{} --canaries b", Build { destination: "apps/unrelated", version }.prepare()));
        if holds {
            wait_for_site(hub, HALTED, &json!({"name": "c", "held": true}));
            assert!(listed(hub, HALTED)["candidate"]["held_at"].is_string());
        } else {
            wait_for_halt(hub);
        }
        assert_eq!(listed(hub, HALTED)["desired"]["halted"], true);
        candidate.assert_at(canary);
        stable.assert_at(other);
        assert_eq!(inodes(), before);
        assert_eq!([canary, other].map(|site| hook_calls(site, HALTED).len()), [2, 1]);
    }
    fs::remove_file(path("b/rejected")).unwrap();
    nodes[0].run(&format!("releases abort {HALTED}"));
    wait_until_current(&nodes[0], &[&nodes[1], &nodes[2]], stable);
}

/// Starts the three members with this build, and checks that the hub lists everything that was recorded.
fn take_over(release: &Release) -> [Node; 3] {
    let expected = restore(release);
    let nodes = ['a', 'b', 'c'].map(|name| Node::start(name, &current_binaries()));
    for node in &nodes {
        node.wait_until_caught_up();
    }
    assert_contains(&stored_state(&nodes[0]), &expected["state"], "a");
    assert_contains(&history(&nodes[0]), &expected["history"], "history");
    nodes
}

/// Restores the members' files, and returns the values that were recorded with them.
fn restore(release: &Release) -> Value {
    disk::restore(&release.fixture(FIXTURE));
    serde_json::from_slice(&read("expected.json")).unwrap()
}

fn check_halt(hub: &Node, canary: &Node, other: &Node) {
    wait_for_halt(hub);
    // While a whole release passes through its waves, the halted one has every chance to advance wrongly.
    let unrelated = Build { destination: "apps/unrelated", version: "v1" };
    hub.run(&format!("{} --canaries b", unrelated.prepare()));
    assert_eq!(listed(hub, HALTED)["desired"]["halted"], true);
    Build { destination: HALTED, version: "v1" }.assert_at(other);
    assert_eq!(hook_calls(other, HALTED), ["order v1"]);

    fs::remove_file(path("b/rejected")).unwrap();
    hub.run(&format!("releases rerun-hook {HALTED}"));
    wait_until_current(hub, &[canary, other], Build { destination: HALTED, version: "v2" });
}

fn wait_for_halt(hub: &Node) {
    let canary = json!({"name": "b", "state": "hook_failed", "has": "v2", "hook_output": "rejected"});
    wait_for_site(hub, HALTED, &canary);
    wait_for_site(hub, HALTED, &json!({"name": "c", "state": "ready"}));
}

pub(crate) fn record(release: &Release, binaries: &Path) {
    disk::create();
    let [a, b, c] = ['a', 'b', 'c'].map(|name| Node::start(name, binaries));
    Node::form_cluster(&[&a]);
    enrol(&b, &a);
    enrol(&c, &a);
    a.run("auth key create --name nightly --role operate");
    for (destination, count) in [(KEPT, 3), (ROLLED_BACK, 2), (HALTED, 1)] {
        for version in &["v1", "v2", "v3"][..count] {
            let build = Build { destination, version };
            send(&a, build);
            wait_until_current(&a, &[&b, &c], build);
        }
    }
    write("b/rejected", path(&format!("b/{HALTED}")));
    let halted = Build { destination: HALTED, version: "v2" };
    a.run(&format!("{} --name v2 --canaries b --detach", halted.prepare()));
    wait_for_halt(&a);
    wait_for_journals();
    drop(c);

    fs::remove_dir_all(path("a/shared/builds")).unwrap();
    a.run(&format!("releases rollback {ROLLED_BACK} --detach"));
    wait_until_current(&a, &[&b], Build { destination: ROLLED_BACK, version: "v1" });
    wait_for_journals();
    back_up(&a);
    write("expected.json", json!({"state": stored_state(&a), "history": history(&a)}).to_string());
    drop((b, a));
    disk::save(&release.fixture(FIXTURE));
}

/// No command shows when the members have parked their parts and written their journals.
pub(crate) fn wait_for_journals() {
    std::thread::sleep(std::time::Duration::from_secs(5));
}

/// Saves the database and the files that the backup guide lists.
pub(crate) fn back_up(hub: &Node) {
    fs::create_dir_all(path("backup/state")).unwrap();
    fs::set_permissions(path("backup/state"), Permissions::from_mode(0o700)).unwrap();
    hub.run("backup state --output backup/database");
    for entry in fs::read_dir(path("a/state")).unwrap().map(Result::unwrap) {
        let name = entry.file_name().into_string().unwrap();
        if name == "identity.pem" || name == "overrides.yaml" || name.starts_with("owner-") {
            fs::copy(entry.path(), path(&format!("backup/state/{name}"))).unwrap();
        }
    }
}

/// Gives the stopped hub only the files of [`back_up`].
pub(crate) fn replace_hub() {
    fs::remove_dir_all(path("a/state")).unwrap();
    fs::rename(path("backup/state"), path("a/state")).unwrap();
    let a = Node::start('a', &current_binaries());
    a.run("backup verify backup/database");
    a.run("drain");
    a.run("restore state --input backup/database");
}

/// Joins a site as a non-voter, with the write-only export `apps` and its hook.
pub(crate) fn enrol(site: &Node, hub: &Node) {
    site.run("config set fleet.previous_releases=2");
    let invitation = hub.run("cluster token --non-voter --label tier=edge");
    site.run(&format!("cluster join --token {}", invitation.trim()));
    let hook = path(&format!("{}/hook", site.name));
    fs::write(&hook, HOOK).unwrap();
    fs::set_permissions(&hook, Permissions::from_mode(0o755)).unwrap();
    site.add_export("apps", &format!("--access write --members a --hook {hook}"));
}

pub(crate) fn send(hub: &Node, build: Build) {
    hub.run(&format!("{} --name {}", build.prepare(), build.version));
}

#[track_caller]
pub(crate) fn wait_until_current(hub: &Node, sites: &[&Node], build: Build) {
    for site in sites {
        wait_for_site(
            hub,
            build.destination,
            &json!({"name": site.name, "state": "current", "has": build.version}),
        );
        build.assert_at(site);
    }
}

/// Waits until the hub lists a site with all the fields of `expected`.
#[track_caller]
pub(crate) fn wait_for_site(hub: &Node, destination: &str, expected: &Value) {
    let matches =
        |site: &Value| expected.as_object().unwrap().iter().all(|(field, value)| site[field] == *value);
    until(&format!("{destination} has the site {expected}"), || {
        let listed = listed(hub, destination);
        let is_listed = listed["sites"].as_array().is_some_and(|sites| sites.iter().any(matches));
        is_listed.then_some(()).ok_or(listed)
    });
}

/// The entry of `dwcp releases` for one destination, or null.
pub(crate) fn listed(hub: &Node, destination: &str) -> Value {
    hub.try_json(&format!("releases {destination}")).unwrap_or_default()["destinations"][0].clone()
}

/// The event and the version of each call of a site's hook for one destination.
pub(crate) fn hook_calls(site: &Node, destination: &str) -> Vec<String> {
    let calls = fs::read_to_string(path(&format!("{}/calls", site.name))).unwrap();
    let prefix = path(&format!("{}/{destination} ", site.name));
    calls.lines().filter_map(|call| call.strip_prefix(&prefix)).map(str::to_owned).collect()
}

/// The part of the hub's state that neither a restart nor a restore may change.
fn stored_state(hub: &Node) -> Value {
    json!({
        "identity": hub.identity(),
        "owner_key": hub.run("cluster owner-key show"),
        "keys": hub.json("auth key list")["keys"],
        "members": pick(&hub.json("cluster status")["members"], "name identity labels non_voter"),
        "destinations": pick(&hub.json("releases")["destinations"], "path selector desired sites_total"),
    })
}

/// The earlier releases at each destination. A restore of the cluster may lose them.
fn history(hub: &Node) -> Value {
    json!(pick(&hub.json("releases")["destinations"], "path history"))
}

/// Logs each call, waits while the file `blocked` exists, and fails for the destination that the file `rejected` names.
const HOOK: &str = r#"#!/bin/sh
cd "$(dirname "$0")" || exit
destination=${DWCP_HOOK_DESTINATION%/}
echo "$destination $DWCP_HOOK_EVENT $(cat "$destination/version")" >>calls
while [ -e blocked ]; do sleep 0.1; done
if grep -qsxF "$destination" rejected; then
    echo rejected >&2
    exit 1
fi
"#;
