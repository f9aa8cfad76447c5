//! A peer of a release before 0.6.0 gets one refusal, and the jobs for it wait until it is upgraded.
//!
//! The first tests play the handshake of release 0.5.0. `cargo xtask test --all` also runs that release's programs.
use std::net::TcpListener;

use dwcp_abi::wire::hello::{HandshakeMessage, REFUSE_VERSION};
use dwcp_sys::identity::Identity;
use dwcp_testkit::{OutputInTime as _, until};
use serde_json::Value;

use crate::compat::node::{Node, RELAY, exists, read, sandboxed, write};
use crate::compat::ssh_startup::sync_through;
use crate::compat::tls_peer::Lane;
use crate::compat::{binaries_in, current_binaries};

pub(crate) const FEATURES_OF_0_5: u64 = 0x0500_f100_480f_0fb8;
const HELLO_OF_0_5: &str =
    "4457435027000101000100b80f0f4800f100057f41c521a5633b4f000000000000000000000008000000000000";
const WELCOME_OF_0_5: &str = "445743501d00020100b80f0f4800f100052b7c5045ebe47a8d00000008000000000000";
const VARIABLE: &str = "DWCP_OUTDATED_WITH";

/// The peer has no address, so the node learns its version only from the handshakes that it refuses.
#[test]
fn an_outdated_dialler_is_refused_and_the_jobs_for_it_wait() {
    sandboxed(|| {
        let identity = Identity::generate().unwrap();
        let a = Node::start('a', &current_binaries());
        a.configure(&format!("peers add b {}", identity.fingerprint()));
        let id = queue(&a, 'b');
        let mut lane = Lane::connect(&identity, "127.0.0.1:9000").unwrap();
        lane.send(&hex::decode(HELLO_OF_0_5).unwrap());
        let answer = lane.receive().unwrap();
        let Ok(Some((HandshakeMessage::Refuse(refuse), _))) = HandshakeMessage::decode_framed(&answer) else {
            panic!("{answer:02x?}");
        };
        assert_eq!(refuse.code, REFUSE_VERSION);
        assert_eq!(refuse.text, b"it needs DWCP 0.6.0 or later at both ends: upgrade this node, `b`");
        assert_waits_for_upgrade(&a, &id);
        let output = a.output("sync --timeout=5 file b:data/");
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(30) && errors.contains("upgrade `b`"), "{errors}");
    });
}

#[test]
fn a_job_for_an_outdated_acceptor_waits() {
    sandboxed(|| {
        let identity = Identity::generate().unwrap();
        let listener = TcpListener::bind(RELAY).unwrap();
        let a = Node::start('a', &current_binaries());
        a.configure(&format!("peers add b {RELAY} {}", identity.fingerprint()));
        let id = queue(&a, 'b');
        let mut lane = Lane::accept(&identity, &listener).unwrap();
        lane.receive().unwrap();
        lane.send(&hex::decode(WELCOME_OF_0_5).unwrap());
        assert!(lane.receive().is_err(), "the node sends no frame");
        assert_waits_for_upgrade(&a, &id);
    });
}

#[test]
fn the_jobs_of_both_nodes_run_once_the_outdated_release_is_upgraded() {
    let Some(outdated) = binaries_in(VARIABLE) else { return };
    sandboxed(|| {
        let [a, b] = Node::pair(&outdated);
        drop(a);
        let a = Node::start('a', &current_binaries());
        let (of_a, of_b) = (queue(&a, 'b'), queue(&b, 'a'));
        assert_waits_for_upgrade(&a, &of_a);
        until("the outdated node shows the refusal", || {
            b.run(&format!("transfers show {of_b}")).contains("upgrade this node, `b`")
        });
        drop(b);
        let b = Node::start('b', &current_binaries());
        a.run(&format!("transfers follow {of_a}"));
        b.run(&format!("transfers follow {of_b}"));
        assert_eq!([read("a/data/file"), read("b/data/file")], [b"content"; 2]);
    });
}

#[test]
fn sync_with_the_outdated_release_at_either_end_names_the_host_to_upgrade() {
    let Some(outdated) = binaries_in(VARIABLE) else { return };
    sandboxed(|| {
        write("file", "content");
        let current = current_binaries();
        for (near, far, fix) in
            [(&current, &outdated, "127.0.0.1"), (&outdated, &current, "the host that runs")]
        {
            let mut command = sync_through(near, "shift; exec \"$@\"");
            let output = command
                .arg("--dwcp-path")
                .arg(far.join("dwcp"))
                .args(["file", "127.0.0.1:copy"])
                .output_in_time();
            let errors = String::from_utf8_lossy(&output.stderr);
            assert!(
                !output.status.success() && errors.contains(&format!("upgrade dwcp on {fix}")),
                "{errors}"
            );
            assert!(!exists("copy"));
        }
    });
}

fn queue(node: &Node, peer: char) -> Value {
    write("file", "content");
    node.json(&format!("send --detach file {peer}:data/"))["id"].take()
}

/// The node stays healthy, because `dwcp upgrade` would roll it back otherwise.
fn assert_waits_for_upgrade(node: &Node, id: &Value) {
    let transfer = until("the transfer waits for the upgrade", || {
        let transfer = node.json(&format!("transfers show {id}"));
        (transfer["cause"]["kind"] == "needs_upgrade").then_some(transfer)
    });
    assert_eq!(transfer["error"], "the peer `b` runs a version of DWCP before 0.6.0: upgrade `b`");
    assert!(transfer["finished_at"].is_null(), "{transfer}");
    let health: Value = serde_json::from_str(&node.get("/health")).unwrap();
    assert_eq!(health["status"], "healthy", "{health}");
}
