//! What service managers and operators rely on: unattended start-up, and a validation that judges only the node.
use std::fs;
use std::process::{Child, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};

use super::harness::Fleet;
use super::member::Member;
use crate::node::{address, dwcp};

fn statuses<const N: usize>(node: &Member, ids: [&str; N]) -> [String; N] {
    let report: Value =
        serde_json::from_str(&node.run("--json --timeout 60s validate --no-report").stdout).unwrap();
    let checks = report["nodes"][0]["checks"].as_array().unwrap();
    ids.map(|id| {
        let check = checks.iter().find(|check| check["id"] == id).unwrap();
        println!("{check}");
        check["status"].as_str().unwrap().to_owned()
    })
}

#[test]
fn a_lost_export_fails_validation_but_a_typo_or_an_own_peer_entry_does_not() {
    let listen = address();
    let fleet = Fleet::start(1, |_| json!({"peer": {"listen": listen}}));
    let node = &fleet[0];
    node.ok(&format!("peers add paris {listen} {}", node.ok("identity")));
    let export = node.export("data", "--access write --peer paris");
    assert_ne!(node.run("send dwcp.yaml paris:no-such-export/").code, 0);
    node.until("the error rate includes the typo", || {
        let (_, metrics) = node.request("GET", "/metrics", None)?;
        metrics.contains("\ndwcp_error_rate 100\n").then_some(())
    });
    let hash = || node.get("/api/v1/dwcp/config").unwrap()["hash"].clone();
    let before = hash();
    assert_eq!(statuses(node, ["I7", "P1", "P4", "N3", "N4"]), ["pass"; 5]);
    assert_eq!(hash(), before);
    fs::remove_dir(export).unwrap();
    assert_eq!(statuses(node, ["I7"]), ["fail"]);
}

#[test]
fn a_disabled_node_has_started_but_is_not_ready() {
    let directory = tempfile::tempdir().unwrap();
    let node = Member::start("paris", directory.path(), &json!({"enabled": false}));
    node.ok("wait started --timeout 100s");
    assert_eq!(node.get("/health").unwrap()["enabled"], false);
    let ready = node.run("wait ready --timeout 1s");
    assert_eq!(ready.code, 4, "{ready:?}");
}

/// `dwcp server` with more arguments, in the directory of a member. It is killed on drop.
struct Server(Child);

impl Server {
    fn replacing(member: &Member, arguments: &[&str]) -> Self {
        member.kill();
        let log = fs::File::create(member.home.join("log")).unwrap();
        let mut command = dwcp();
        command.arg("server").args(arguments).current_dir(&member.home);
        command.args(["--config=dwcp.yaml", "--state-dir=state", "--runtime-dir=run"]);
        Self(command.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap())
    }

    /// Returns when both daemons have exited.
    fn stop(mut self) {
        kill(Pid::from_raw(self.0.id().cast_signed()), Signal::SIGTERM).unwrap();
        self.0.wait().unwrap();
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

#[test]
fn servers_form_a_cluster_in_the_background_whichever_starts_first() {
    let addresses = [address(), address()];
    let fleet = Fleet::start(
        2,
        |index| json!({"consensus": {"listen": addresses[index], "address": addresses[index]}}),
    );
    let start = |member: &Member, seeds: &str| {
        fs::write(member.home.join("owner.key"), "7".repeat(64)).unwrap();
        Server::replacing(member, &["--bootstrap", seeds, "--owner-key=owner.key"])
    };
    let has_logged = |member: &Member, text: &str| {
        member.until(text, || {
            fs::read_to_string(member.home.join("log")).unwrap().contains(text).then_some(())
        });
    };
    let _second = start(&fleet[1], &addresses[0]);
    has_logged(&fleet[1], "none of the listed members is reachable");
    // The node must be up before it can join, because a container runtime publishes its address only then.
    fleet[1].wait_until_ready();

    // With another seed in its list, the first one looks for an existing cluster before it creates one.
    let first = start(&fleet[0], &addresses.join(","));
    has_logged(&fleet[0], "no other seed answers");
    assert_eq!(fleet[0].get("/api/v1/dwcp/cluster/members"), None);
    first.stop();

    let _first = start(&fleet[0], &addresses[0]);
    fleet.wait_for_members(2);
}
