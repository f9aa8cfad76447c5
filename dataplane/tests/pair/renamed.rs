//! Files that were renamed or copied at the source cost little: the receiver has them under other names.
use std::fs;

use dwcp_abi::wire::TreeOptions;
use dwcp_testkit::data::random_bytes;

use crate::pair::data::assert_same;
use crate::pair::node::{CLEAR, pair};

const FILES: usize = 300;

#[test]
fn renamed_and_copied_directories_of_small_files_cost_less_than_a_tenth_of_them() {
    let (directory, mut sender, mut receiver) = pair(CLEAR);
    for node in [&mut sender, &mut receiver] {
        node.enable_deltas();
    }
    sender.know(&[receiver.named("peer", receiver.address())]);
    receiver.know(&[sender.named("peer", "")]);
    sender.tree = TreeOptions::SKIP_UNCHANGED.with(TreeOptions::DELETE, true);
    let (source, arrived) = (directory.path().join("source"), receiver.export().join("source"));
    let [old, new, copy] = ["old", "new", "copy"].map(|name| source.join(name));
    fs::create_dir_all(&old).unwrap();
    for number in 0..FILES {
        fs::write(old.join(number.to_string()), random_bytes(5000 + number, 2 * number as u64)).unwrap();
    }
    let mut sent = |job| {
        sender.send(job, &[&source], "data/");
        let end = sender.end_of(job);
        end.assert_done();
        assert_same(&source, &arrived);
        end.counts.bytes_wire
    };
    let first = sent(1);
    fs::rename(&old, &new).unwrap();
    let renamed = sent(2);
    // The copies have new mtimes, as with `cp -r`.
    fs::create_dir(&copy).unwrap();
    for number in 0..FILES {
        fs::copy(new.join(number.to_string()), copy.join(number.to_string())).unwrap();
    }
    let copied = sent(3);
    assert!(first > FILES as u64 * 5000, "{first} bytes for the first time");
    for again in [renamed, copied] {
        assert!(again * 10 < first, "{again} bytes, and {first} for the first time");
    }
}

/// Each night the logs are rotated and sent, and then the sender shuts down.
#[test]
fn rotated_logs_cost_next_to_nothing_night_after_night() {
    let (directory, mut sender, mut receiver) = pair(CLEAR);
    for node in [&mut sender, &mut receiver] {
        node.enable_deltas();
    }
    receiver.know(&[sender.named("peer", "")]);
    sender.tree = TreeOptions::SKIP_UNCHANGED;
    let (source, arrived) = (directory.path().join("source"), receiver.export().join("source"));
    fs::create_dir(&source).unwrap();
    for night in 0..4 {
        // One log is sent as an object, and one in a pack.
        for length in [400_000, 100_000] {
            let log = |number: u64| source.join(format!("{length}.{number}"));
            (0..night).rev().for_each(|number| fs::rename(log(number), log(number + 1)).unwrap());
            fs::write(log(0), random_bytes(length, length as u64 + 2 * night)).unwrap();
        }
        sender.know(&[receiver.named("peer", receiver.address())]);
        sender.send(night + 1, &[&source], "data/");
        let end = sender.end_of(night + 1);
        end.assert_done();
        assert_same(&source, &arrived);
        let wire = end.counts.bytes_wire - end.counts.bytes_resent;
        assert!(wire < 600_000, "{wire} bytes in night {night}");
        sender.stop_and_restart();
    }
}
