//! The merging of many sources: its result, and the number of lookups that it takes.
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use super::Walk;
use crate::plan::{Request, ScanPlan};
use crate::source::entry::Subject;
use crate::source::roots::{Base, Source};

const SOURCES: usize = 100;

/// A walk over `top/0/suffix`, `top/1/suffix` and so on.
fn walk_of(top: &Path, suffix: &str) -> Walk {
    let source = |number: usize| {
        let path = top.join(format!("{number}/{suffix}"));
        Source { base: Base::Local, path: path.as_os_str().as_bytes().to_vec() }
    };
    let plan = ScanPlan::resolve(&Request::default(), SOURCES, 1).unwrap();
    Walk::new((0..SOURCES).map(source).collect(), plan, 16)
}

fn create(top: &Path, source: usize, path: &str) {
    let path = top.join(format!("{source}/{path}"));
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, "").unwrap();
}

/// What the rest of a walk yields.
#[derive(Default)]
struct Yield {
    entries: usize,
    /// The source and the path of each file that is sent.
    files: Vec<(usize, String)>,
    omitted: usize,
}

fn finish(walk: &mut Walk) -> Yield {
    let mut found = Yield::default();
    while let Some(entry) = walk.next_entry() {
        found.entries += 1;
        found.omitted += usize::from(matches!(entry.subject, Subject::Broken(_)));
        if let Some(name) = entry.name() {
            found.files.push((name.source_index, String::from_utf8(entry.path.clone()).unwrap()));
        }
    }
    found
}

/// `#` stands for the number of the source.
#[test]
fn an_entry_takes_one_lookup_however_many_sources_share_its_directory() {
    for (suffix, file, sent) in [
        ("log", "log/file#", SOURCES),
        ("", "log/file#", SOURCES),
        ("", "var/log/daily/file#", SOURCES),
        ("", "log/host#/file", SOURCES),
        ("log", "log/file", 1),
        ("file", "file", 1),
    ] {
        let top = tempfile::tempdir().unwrap();
        (0..SOURCES).for_each(|source| create(top.path(), source, &file.replace('#', &source.to_string())));
        let mut walk = walk_of(top.path(), suffix);
        let Yield { entries, files, omitted } = finish(&mut walk);
        assert_eq!((files.len(), omitted), (sent, SOURCES - sent), "{file}");
        assert_eq!(files[0].0, 0, "{file}");
        assert!(walk.sources.lookups <= entries, "{file}: {} lookups", walk.sources.lookups);
    }
}

#[test]
fn a_directory_in_the_last_source_wins_over_the_files_of_all_others() {
    let top = tempfile::tempdir().unwrap();
    (0..SOURCES - 1).for_each(|source| create(top.path(), source, "log/name"));
    create(top.path(), SOURCES - 1, "log/name/inner");
    let mut walk = walk_of(top.path(), "log");
    let Yield { entries, files, omitted } = finish(&mut walk);
    assert_eq!((files, omitted), (vec![(SOURCES - 1, "log/name/inner".to_owned())], SOURCES - 1));
    assert!(walk.sources.lookups <= 2 * entries, "{} lookups", walk.sources.lookups);
}

/// Otherwise both files would be sent under one name, and a move would lose one of them.
#[test]
fn a_later_source_yields_to_a_name_that_is_newer_than_the_index() {
    let top = tempfile::tempdir().unwrap();
    (0..SOURCES).for_each(|source| create(top.path(), source, &format!("log/file{source}")));
    let mut walk = walk_of(top.path(), "log");
    while walk.next_entry().unwrap().path != b"log/file0" {}
    for source in [5, 9] {
        create(top.path(), source, "log/new");
        create(top.path(), source, "log/new-directory/new");
    }
    let Yield { mut files, omitted, .. } = finish(&mut walk);
    files.retain(|(_, path)| path.ends_with("new"));
    files.sort();
    assert_eq!(files, [(5, "log/new".to_owned()), (5, "log/new-directory/new".to_owned())]);
    assert_eq!(omitted, 2);
}
