//! Revoking access to an export in mid-transfer fails the jobs that use it, and reports the reason to the peer.
use std::fs;

use dwcp_abi::ipc::{Access, Outcome};
use dwcp_testkit::data::random_bytes;

use crate::pair::data::{files, is_temporary};
use crate::pair::node::{CLEAR, pair};

/// Slow enough that a file of [`SIZE`] bytes does not finish during the test.
const BYTES_PER_S: u64 = 5_000_000;
const SIZE: usize = 40_000_000;

#[test]
fn send_fails_when_the_export_becomes_read_only() {
    let (directory, mut sender, mut receiver) = pair(CLEAR);
    sender.transport.pacing_bytes_per_s = BYTES_PER_S;
    sender.know(&[receiver.named("peer", receiver.address())]);
    let source = directory.path().join("large");
    fs::write(&source, random_bytes(SIZE, 1)).unwrap();
    sender.send(1, &[&source], "data/");
    receiver.until("it arrives", |node| files(&node.export()).iter().any(|name| is_temporary(name)));
    // A reload that does not change the export does not affect the job.
    receiver.know(&[sender.named("peer", "")]);
    receiver.refresh_stats();
    receiver.refresh_stats();
    assert!(files(&receiver.export()).iter().any(|name| is_temporary(name)));
    receiver.access = Access::Read;
    receiver.know(&[sender.named("peer", "")]);
    sender
        .end_of(1)
        .assert_outcome(Outcome::Failed, &["may not write the export data", "during the transfer"]);
    receiver.until("nothing is left", |node| files(&node.export()).is_empty());
}

#[test]
fn fetch_fails_when_the_export_becomes_write_only() {
    let (directory, mut fetcher, mut holder) = pair(CLEAR);
    holder.transport.pacing_bytes_per_s = BYTES_PER_S;
    holder.know(&[fetcher.named("peer", "")]);
    fs::write(holder.export().join("large"), random_bytes(SIZE, 1)).unwrap();
    let arrived = directory.path().join("arrived");
    fs::create_dir(&arrived).unwrap();
    fetcher.fetch(1, &["data/large"], &arrived.join(""));
    fetcher.until("it arrives", |_| files(&arrived).iter().any(|name| is_temporary(name)));
    holder.access = Access::Write;
    holder.know(&[fetcher.named("peer", "")]);
    fetcher
        .end_of(1)
        .assert_outcome(Outcome::Failed, &["may not read the export data", "during the transfer"]);
}
