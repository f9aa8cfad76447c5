//! The connector when the process runs out of descriptors. The test has its own binary because the limit is
//! process-wide.
#[expect(dead_code, reason = "shared with the other connector tests")]
#[path = "connector/support.rs"]
mod support;

use std::io::Write as _;

use nix::errno::Errno;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use support::{Node, Seen, peer_config};

#[test]
fn connector_pauses_and_recovers_when_out_of_descriptors() {
    let far = Node::open();
    far.set_config(peer_config(&[]));
    let mut client = far.connect();
    far.until(|seen: Seen| seen.stats.half_open == 1);

    // Create the client's socket before the shortage, so that only `accept` fails.
    let socket = support::unconnected();
    let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE).expect("limit");
    setrlimit(Resource::RLIMIT_NOFILE, soft.min(128), hard).expect("limit");
    let mut hoard = Vec::new();
    let full = loop {
        match nix::unistd::dup(&client) {
            Ok(descriptor) => hoard.push(descriptor),
            Err(error) => break error,
        }
    };
    assert_eq!(full, Errno::EMFILE);
    let mut late = support::connect(socket, far.address());
    far.until(|seen: Seen| seen.stats.pauses >= 2);

    // Existing connections are still served, and new ones as soon as descriptors are free.
    client.write_all(b"GET / HTTP/1.1\r\n\r\n").expect("sent");
    far.until(|seen: Seen| seen.stats.failed == 1);
    drop(hoard);
    setrlimit(Resource::RLIMIT_NOFILE, soft, hard).expect("limit");
    late.write_all(b"GET / HTTP/1.1\r\n\r\n").expect("sent");
    far.until(|seen: Seen| seen.stats.failed == 2);
}
