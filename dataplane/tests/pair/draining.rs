//! A draining node accepts no new jobs from peers, but finishes the running ones.
use std::fs;

use dwcp_abi::ipc::Outcome;
use dwcp_testkit::{FaultProxy, address};

use crate::pair::data::{assert_same, tree};
use crate::pair::node::{CLEAR, pair_over};

#[test]
fn draining_node_postpones_new_jobs_and_finishes_running_ones() {
    let listen = address();
    let proxy = FaultProxy::stalling_after(&listen, 4_000_000);
    let (directory, mut sender, mut receiver) = pair_over(CLEAR, &listen, &proxy.address);
    let (source, into) = (directory.path().join("source"), directory.path().join("into"));
    tree(&source, &[100, 12_000_000]);
    fs::create_dir(&into).unwrap();
    sender.send(1, &[&source], "data/");
    sender.progress_of(1);
    receiver.draining = true;
    receiver.know(&[sender.named("peer", "")]);
    proxy.open();
    sender.send(2, &[&source], "data/later/");
    sender.fetch(3, &["data/source"], &into);
    for job in [2, 3] {
        sender.end_of(job).assert_outcome(Outcome::Postponed, &["the peer is draining"]);
    }
    sender.end_of(1).assert_done();
    assert_same(&source, &receiver.export().join("source"));
    assert_eq!(sender.ends_counted(), (1, 0), "what is put off has not failed");
    receiver.draining = false;
    receiver.know(&[sender.named("peer", "")]);
    sender.send_again((2, 2), &[&source], "data/later/");
    sender.end_of(2).assert_done();
    assert_same(&source, &receiver.export().join("later/source"));
}
