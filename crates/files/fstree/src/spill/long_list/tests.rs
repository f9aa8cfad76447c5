//! Builds long lists from many small runs, and compares them with the same paths in a job's lists.
use std::io::Write as _;
use std::sync::Arc;

use dwcp_abi::codec::Encoded as _;
use dwcp_abi::wire::{ListRecord, ListedPath};

use super::*;
use crate::long_list::LongList;
use crate::paths::selection::{Naming, Selection};
use crate::sync_spec::SyncSpec;

/// Unsorted paths with duplicates, and with the bytes that sort next to a separator.
fn paths() -> Vec<String> {
    const NAMES: [&str; 8] =
        ["a", "a\u{1}", "a-", "a.b", "a0", ".", "", "a-rather-long-name-that-fills-a-block"];
    let path = |number: usize| {
        let mixed = number.wrapping_mul(2_654_435_761) >> 5;
        Vec::from_iter((0..2 + number % 4).map(|depth| NAMES[mixed >> (3 * depth) & 7])).join("/")
    };
    (0..20_000).map(path).collect()
}

fn record(spec: &mut SyncSpec, record: ListRecord<'_>) {
    let mut buffer = [0; 512];
    let length = record.encode(&mut buffer).unwrap();
    spec.lists.extend_from_slice(&buffer[..length]);
}

/// The options of a job with these paths in its lists, those of a job with a long list, and that list's file.
fn jobs(sources: u16) -> (SyncSpec, SyncSpec, File) {
    let (mut short, mut long) = (SyncSpec::default(), SyncSpec::default());
    let mut builder = LongListBuilder::with_runs_of(8192);
    for (source, path) in (0..sources).cycle().zip(paths()) {
        record(&mut short, ListRecord::Path(ListedPath { source, path: path.as_bytes() }));
        builder.push(source, path.as_bytes()).unwrap();
    }
    let (file, id) = builder.finish().unwrap();
    record(&mut long, ListRecord::LongList(id));
    long.long_list = Some(Arc::new(LongList::with_index_of(600, file.try_clone().unwrap(), id).unwrap()));
    (short, long, file)
}

/// Every path that a walk visits, in its order.
fn walk(selection: &Selection, path: &[u8], visited: &mut Vec<(Vec<u8>, Naming, usize)>) {
    let mut place = selection.place(path);
    visited.push((path.to_vec(), place.naming, place.below.len()));
    while let Some(child) = selection.next_child(&mut place.below, path.len()) {
        walk(selection, &child, visited);
    }
}

#[test]
fn a_long_list_selects_what_a_short_one_selects() {
    for sources in [1, 3] {
        let (short, long, _) = jobs(sources);
        let describe = |spec: &SyncSpec| {
            let selections = Selection::parse(spec, sources.into()).unwrap().into_iter().flatten();
            let described = selections.chain([Selection::of_job(spec).unwrap()]).map(|selection| {
                let mut visited = Vec::new();
                walk(&selection, b"", &mut visited);
                assert!(visited.len() > 1000 && selection.place(b"a/none").naming == Naming::Found);
                (visited, selection.names_root())
            });
            (described.collect::<Vec<_>>(), spec.lists_root())
        };
        assert!(describe(&short) == describe(&long), "{sources} sources");
        assert!(Selection::parse(&long, usize::from(sources) + 1).is_err());
        long.long_list.unwrap().check().unwrap();
    }
}

#[test]
fn a_read_error_ends_the_walk_and_is_reported() {
    let (_, long, file) = jobs(1);
    let selection = Selection::of_job(&long).unwrap();
    file.set_len(file.metadata().unwrap().len() / 2).unwrap();
    walk(&selection, b"", &mut Vec::new());
    assert!(selection.is_unreadable() && long.long_list.unwrap().check().is_err());
}

#[test]
fn a_job_without_its_long_list_is_refused() {
    let (_, mut long, _) = jobs(1);
    long.long_list = None;
    assert!(Selection::parse(&long, 1).is_err() && Selection::of_job(&long).is_err());
}

#[test]
fn invalid_lists_are_refused() {
    let open = |paths: &[&[u8]], tail: &[u8]| {
        let (mut spool, mut writer) = (Spool::temporary(), KeyWriter::new());
        paths.iter().for_each(|path| writer.write(&[b"\0\0", *path].concat(), 0, &mut spool).unwrap());
        spool.write_all(tail).unwrap();
        let file = spool.finish().unwrap();
        let id = identify(&file).unwrap();
        assert!(LongList::open(file.try_clone().unwrap(), LongListId { digest: [0; 32], ..id }).is_err());
        LongList::open(file, id)
    };
    assert!(open(&[b"", b"a", b"a\0...", b"b"], b"").is_ok());
    let invalid: [&[&[u8]]; 7] = [
        &[b"b", b"a"],
        &[b"a", b"a"],
        &[b"a\0.-", b"a\0.."],
        &[b"..\0a"],
        &[b"a/../b"],
        &[b"\0etc"],
        &[b"a\0"],
    ];
    for paths in invalid {
        assert!(open(paths, b"").is_err(), "{paths:?}");
    }
    for tail in [&b"\0"[..], b"\0\x09\0\x01\0z", b"\x80\x02\0\x01\0z"] {
        assert!(open(&[b"a"], tail).is_err(), "{tail:?}");
    }
    assert!(LongListBuilder::default().push(0, b"a/../b").is_err());
}
