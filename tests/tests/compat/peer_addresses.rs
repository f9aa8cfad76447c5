//! This build reaches a peer at both addresses that a release has stored for it.
//!
//! The fixture holds the stopped nodes `a` and `b`. Only `a` dials. Their keys were made for this test only.
use std::path::Path;

use dwcp_testkit::until;

use crate::compat::node::{Node, random_bytes, read, write};
use crate::compat::releases::{Release, check_each_image_since};
use crate::compat::{current_binaries, disk};

pub(crate) const FIXTURE: &str = "addresses.tar.xz";

const ADDRESSES: [&str; 2] = ["127.0.0.2:9002", "127.0.0.4:9002"];

#[test]
fn this_build_sends_to_each_stored_address_of_a_peer() {
    check_each_image_since("0.4.0", |release| {
        disk::restore(&release.fixture(FIXTURE));
        let binaries = current_binaries();
        let [a, mut b] = ['a', 'b'].map(|name| Node::start(name, &binaries));
        send(&a, "both");
        wait_for_both_paths(&a);
        for (index, address) in ADDRESSES.iter().enumerate() {
            b = listen_at(b, address, &binaries);
            send(&a, &format!("only-{index}"));
        }
    });
}

pub(crate) fn record(release: &Release, binaries: &Path) {
    disk::create();
    let [a, b] = ['a', 'b'].map(|name| Node::start(name, binaries));
    let b = listen_at(b, "0.0.0.0:9002", binaries);
    b.run(&format!("peers add a {}", a.identity()));
    a.run(&format!("peers add b {} {}", ADDRESSES.join(","), b.identity()));
    send(&a, "recorded");
    wait_for_both_paths(&a);
    drop((a, b));
    disk::save(&release.fixture(FIXTURE));
}

/// Restarts a node with another address for its peer port.
fn listen_at(node: Node, address: &str, binaries: &Path) -> Node {
    node.run(&format!("config set peer.listen={address}"));
    let name = node.name;
    drop(node);
    Node::start(name, binaries)
}

fn send(sender: &Node, name: &str) {
    write(name, random_bytes(name, 1000));
    sender.run(&format!("send {name} b:data/"));
    assert!(read(&format!("b/data/{name}")) == read(name), "{name}");
}

fn wait_for_both_paths(sender: &Node) {
    until("the node lists a path to each address", || {
        let paths = sender.json("peers")["peers"][0]["paths"].take();
        let remotes = paths.as_array().into_iter().flatten().map(|path| path["remote"].as_str());
        let has_both = remotes.eq(ADDRESSES.map(Some));
        has_both.then_some(()).ok_or(paths)
    });
}
