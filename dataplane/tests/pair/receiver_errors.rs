//! A job that fails for lack of a resource at the receiver is logged there once. If the disk is full, the data received
//! so far is kept.
use std::fs;

use dwcp_abi::ipc::Outcome;
use dwcp_testkit::data::random_bytes;
use dwcp_testkit::mount::Mount;

use crate::pair::data::{assert_same, tree};
use crate::pair::node::{CLEAR, Node, pair};

/// Counts the log lines that contain the peer, its destination and this reason.
fn lines(node: &Node, path: &str, reason: &str) -> usize {
    let text = node.daemon.log();
    let path = format!("\"path\":\"{path}\"");
    let named = |line: &&str| line.contains("\"peer\":\"peer\"") && line.contains(&path);
    text.lines().filter(named).filter(|line| line.contains(reason)).count()
}

#[test]
fn a_receiver_logs_once_why_a_job_of_a_peer_failed_there() {
    let (directory, mut sender, mut receiver) = pair(CLEAR);

    let source = directory.path().join("large");
    fs::write(&source, random_bytes(5_000_000, 1)).unwrap();

    fs::remove_dir(receiver.export()).unwrap();
    sender.send(1, &[&source], "data/gone/");
    sender.end_of(1).assert_outcome(Outcome::Failed, &["No such file"]);
    receiver.until("its log names the directory", |node| lines(node, "data/gone/", "No such file") == 1);

    fs::create_dir(receiver.export()).unwrap();
    let Some(_small) = Mount::tmpfs_or_skip(&receiver.export(), "size=3m") else { return };
    sender.send(2, &[&source], "data/");
    sender.end_of(2).assert_outcome(Outcome::NoSpace, &["No space left"]);
    receiver.until("its log names the disk", |node| lines(node, "data/", "No space left") == 1);
}

#[test]
fn partial_data_is_kept_until_space_is_available() {
    let (directory, mut sender, receiver) = pair(CLEAR);
    let Some(small) = Mount::tmpfs_or_skip(&receiver.export(), "size=3m") else { return };
    let source = directory.path().join("source");
    tree(&source, &[100, 100_000, 5_000_000]);
    for attempt in 1..=2 {
        sender.send_again((1, attempt), &[&source], "data/");
        sender.end_of(1).assert_outcome(Outcome::NoSpace, &["2-5000000", "No space left"]);
    }
    small.remount("size=20m");
    sender.send_again((1, 3), &[&source], "data/");
    let end = sender.end_of(1);
    end.assert_done();
    assert_same(&source, &receiver.export().join("source"));
    assert!(end.counts.bytes_resumed > 1_000_000, "{:?}", end.counts);
    assert_eq!(sender.ends_counted(), (1, 0), "who waits for room has not failed");
}
