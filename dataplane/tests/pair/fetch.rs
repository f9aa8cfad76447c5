//! Fetching: the receiver owns the job, and the sender's exports control access.
use std::fs;

use dwcp_abi::ipc::Outcome;

use crate::pair::data::{assert_same, files, tree};
use crate::pair::node::{CLEAR, Shape, pair};

#[test]
fn a_tree_is_fetched() {
    let shape = Shape { workers: 2, encrypt: true, ..CLEAR };
    let (directory, mut fetcher, holder) = pair(shape);
    let source = holder.export().join("source");
    tree(&source, &[0, 1, 5_000, 200_000, 2_000_000, 2_000_001]);
    let into = directory.path().join("into");
    fs::create_dir(&into).unwrap();
    fetcher.fetch(3, &["data/source"], &into);
    fetcher.end_of(3).assert_done();
    assert_same(&source, &into.join("source"));
}

#[test]
fn a_fetch_counts_what_crossed_the_wire() {
    let (directory, mut fetcher, mut holder) = pair(Shape { workers: 2, ..CLEAR });
    (holder.transport.codec, holder.transport.codec_level) = (3, 3);
    holder.transport.codec_adaptive = false;
    holder.know(&[fetcher.named("peer", "")]);
    let into = directory.path().join("into");
    fs::create_dir(&into).unwrap();
    // The first file travels in a pack, and the second in chunks.
    for (job, lines) in [(1, 2_000), (2, 50_000)] {
        let source = holder.export().join("text");
        fs::write(&source, "a line that comes again and again, as lines do\n".repeat(lines)).unwrap();
        fetcher.fetch(job, &["data/text"], &into);
        let end = fetcher.end_of(job);
        end.assert_done();
        assert_eq!(fs::read(into.join("text")).unwrap(), fs::read(&source).unwrap());
        let counts = end.counts;
        assert!(counts.bytes_wire > 0 && counts.bytes_wire < counts.bytes_total / 3, "{counts:?}");
    }
}

#[test]
fn unexported_and_missing_paths_are_reported() {
    let (directory, mut fetcher, _holder) = pair(CLEAR);
    let into = directory.path().join("into");
    fs::create_dir(&into).unwrap();
    fetcher.fetch(1, &["/etc/passwd"], &into);
    fetcher.end_of(1).assert_outcome(Outcome::Failed, &["/etc/passwd", "exports"]);
    fetcher.fetch(2, &["data/../state/node.key"], &into);
    let end = fetcher.end_of(2);
    assert_ne!(end.outcome, Outcome::Done);
    assert!(!end.text.is_empty());
    fetcher.fetch(3, &["data/missing"], &into);
    let end = fetcher.end_of(3);
    assert_ne!(end.outcome, Outcome::Done);
    assert!(end.text.contains("missing"), "{end:?}");
    assert!(files(&into).is_empty());
}

#[test]
fn missing_source_is_counted_once() {
    let (directory, mut fetcher, holder) = pair(CLEAR);
    tree(&holder.export(), &[100, 2_000_000]);
    let into = directory.path().join("into");
    fs::create_dir(&into).unwrap();
    fetcher.fetch(1, &["data/missing", "data/0-100", "data/1-2000000"], &into);
    let end = fetcher.end_of(1);
    end.assert_outcome(Outcome::Partial, &["missing"]);
    assert_eq!((end.counts.entries_done, end.counts.entries_total, end.counts.failures), (2, 3, 1));
    assert_eq!(files(&into).len(), 2);
}
