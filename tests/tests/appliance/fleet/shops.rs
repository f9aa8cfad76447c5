//! A hub that is the only voter, and shops with write-only exports whose hooks reject any release called `bad…`, and
//! those in the shop's file `rejects`.
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use dwcp_testkit::{Finished, Fleet, Node};
use serde_json::{Value, json};

use super::data::write_random;
use super::releases::write_hook;

/// Starts the hub and `count` shops.
pub(super) fn start(count: usize) -> Fleet {
    enrol(Fleet::start(count + 1, |_| json!({})))
}

pub(super) fn enrol(fleet: Fleet) -> Fleet {
    let fleet = fleet.into_cluster("--non-voter --label tier=edge").unwrap();
    add_exports(&fleet);
    fleet
}

pub(super) fn add_exports(fleet: &Fleet) {
    fleet[0].export("builds", "--members all");
    for shop in &fleet[1..] {
        let hook = write_hook(
            shop,
            "if [ -e fail ] || grep -q bad data/live/VERSION || grep -qsxFf data/live/VERSION rejects; \
             then echo till is locked >&2; exit 3; fi",
        );
        shop.export("data", &format!("--access write --members paris --hook {}", hook.display()));
    }
}

/// Sends a release, which is built first unless it exists.
pub(super) fn release(hub: &Node, version: &str, flags: &str) -> Finished {
    let build = build(hub, version);
    if !build.exists() {
        write_random(&build.join("bin/app"), 300_000, version.bytes().map(u64::from).sum());
        fs::write(build.join("VERSION"), version).unwrap();
    }
    let command = format!(
        "releases create paris:builds/{version} --to tier=edge --into data/live --name {version} {flags}"
    );
    hub.run(command.trim())
}

/// Restarts a node without root's right to read any file, if it could read `forbidden` in spite of that file's mode.
pub(super) fn obey_modes(node: &Node, forbidden: &Path) {
    if fs::read(forbidden).is_err() {
        return;
    }
    let server = node.server();
    let mut confined = Command::new("setpriv");
    confined.arg("--bounding-set=-dac_override,-dac_read_search");
    confined.arg(server.get_program()).args(server.get_args());
    confined.envs(server.get_envs().filter_map(|(name, value)| Some((name, value?))));
    node.launch(&mut confined).unwrap();
    node.wait_until_ready();
}

#[track_caller]
pub(super) fn assert_code(finished: &Finished, code: i32) {
    assert_eq!(finished.code, code, "{finished:?}");
}

pub(super) fn build(hub: &Node, version: &str) -> PathBuf {
    hub.home.join("builds").join(version)
}

pub(super) fn live(shop: &Node) -> PathBuf {
    shop.home.join("data/live")
}

pub(super) fn version(shop: &Node) -> String {
    fs::read_to_string(live(shop).join("VERSION")).unwrap_or_default()
}

pub(super) fn destination(member: &Node) -> Value {
    member.get("/api/v1/dwcp/releases").unwrap_or_default()["destinations"][0].clone()
}

/// What the hub lists for a shop.
pub(super) fn listed(hub: &Node, shop: &Node) -> Option<Value> {
    destination(hub)["sites"].as_array()?.iter().find(|site| site["name"] == shop.name).cloned()
}

/// Waits until a field of the candidate is set.
pub(super) fn wait_for(hub: &Node, field: &str) -> Value {
    hub.until(&format!("the candidate has {field}"), || {
        Some(destination(hub)["candidate"][field].take()).filter(|it| !it.is_null())
    })
}

/// Runs the command that the hub suggests for a shop.
pub(super) fn run_advice(hub: &Node, shop: &Node) {
    let command =
        hub.until("a command is suggested", || Some(listed(hub, shop)?["command"].as_str()?.to_owned()));
    hub.ok(command.strip_prefix("dwcp ").unwrap());
}

pub(super) fn wait_until_current(hub: &Node, shops: &[Node], wanted: &str) {
    for shop in shops {
        let is_current = || {
            version(shop) == wanted
                && listed(hub, shop).is_some_and(|it| it["state"] == "current" && it["has"] == wanted)
        };
        let result = shop.try_until(&format!("it has {wanted}"), || is_current().then_some(()));
        result.unwrap_or_else(|error| panic!("{error:#}\n{}", destination(hub)));
    }
}

/// Replaces a directory with a copy of another, which has new inode numbers.
pub(super) fn replace(from: &Path, to: &Path) {
    if to.exists() {
        fs::remove_dir_all(to).unwrap();
    }
    assert!(Command::new("cp").arg("-a").args([from, to]).status().unwrap().success());
}
