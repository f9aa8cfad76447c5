//! Slow transfers and unreachable peers do not hold up an urgent transfer or one to a healthy peer.
use std::net::TcpListener;

use dwcp_testkit::{Node, Setup};
use serde_json::json;
use tempfile::TempDir;

use crate::appliance::incoming::{document, pair, succeed};

/// Each of these transfers would take more than half an hour.
const SLOW: &str = "head -c 16M /dev/urandom > slow; for i in $(seq 50); do \
    $DWCP send slow east:incoming/$i --detach --priority low --bwlimit 64kbps; done";

fn count(node: &Node, state: &str) -> usize {
    let list = document(node, &format!("/api/v1/dwcp/transfers?limit=500&state={state}"));
    list["transfers"].as_array().unwrap().len()
}

#[test]
fn an_urgent_transfer_passes_slow_ones_that_fill_its_own_node() {
    let (directory, west, _east) = pair();
    succeed(&directory, &west, SLOW);
    west.until("the worker is full", || (count(&west, "running") == 44).then_some(()));
    succeed(&directory, &west, "echo x > urgent; $DWCP send urgent east:incoming/ --priority high");
    let queued = succeed(&directory, &west, "$DWCP transfers show 50");
    assert!(queued.contains("at most 48 transfers with one peer per worker"), "{queued}");
}

/// The sender has two workers and the receiver one, so only the receiver is full.
#[test]
fn an_urgent_transfer_passes_slow_ones_that_fill_the_receiver() {
    let directory = TempDir::new().unwrap();
    let west = Node::start_with(
        Setup::for_test("west", directory.path()).with(&json!({"dataplane": {"workers": 2}})),
    );
    let east = Node::start("east", directory.path());
    west.set_peer(&east, east.listen());
    east.set_peer(&west, "");
    succeed(&directory, &west, SLOW);
    west.until("the receiver is full", || (count(&west, "running") == 44).then_some(()));
    succeed(&directory, &west, "echo x > urgent; $DWCP send urgent east:incoming/ --priority high");
    succeed(&directory, &west, "$DWCP fetch east:incoming/urgent back --priority high");
    succeed(&directory, &west, "$DWCP fetch east:incoming/urgent later --detach");
    for id in [50, 53] {
        west.until("the refusal says that the transfer is queued", || {
            document(&west, &format!("/api/v1/dwcp/transfers/{id}"))["cause"]["kind"] == "queued"
        });
    }
    assert!(document(&west, "/api/v1/dwcp/status")["blocked"].is_null());
    assert_eq!(count(&west, "running"), 44);
}

#[test]
fn unreachable_peers_leave_the_slots_to_a_healthy_one() {
    let (directory, west, _east) = pair();
    // This listener completes TCP handshakes and never answers.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = silent.local_addr().unwrap();
    let script = format!(
        "$DWCP config set transport.connect_timeout=10m; echo x > file
        for peer in 1 2; do
            $DWCP peers add down$peer {address} sha256:$(printf %064d $peer)
            for i in $(seq 27); do $DWCP send file down$peer:in/ --detach; done
        done"
    );
    succeed(&directory, &west, &script);
    west.until("the jobs wait for lanes", || (count(&west, "connecting") == 52).then_some(()));
    succeed(&directory, &west, "$DWCP send file east:incoming/");
    assert_eq!(count(&west, "connecting"), 52);
}
