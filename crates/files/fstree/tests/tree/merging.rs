//! Sources with the same names merge as in rsync, and every entry that is left out is reported.
use crate::filtering::list;
use crate::support::{Report, Setup, deliver, names, receiver, source};
use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

fn send(sources: &[PathBuf], rules: &[&str], to: &Path) -> Report {
    let sources = sources.iter().flat_map(source).collect();
    let setup = Setup::default().rules(&list(rules));
    deliver(setup.scanner(sources), receiver(to))
}

/// Names that were left out, sorted.
fn omitted(report: &Report) -> Vec<String> {
    assert!(report.failures.iter().all(|failure| failure.text().contains("left out, because")));
    let name = |path: &[u8]| String::from_utf8(path.to_vec()).unwrap();
    let mut names: Vec<_> = report.failures.iter().map(|failure| name(&failure.path)).collect();
    names.sort();
    names
}

fn write(path: &Path, content: &[u8]) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, content).unwrap();
}

#[test]
fn the_first_source_wins_however_large_each_is() {
    let space = tempfile::tempdir().unwrap();
    let (small, large) = (space.path().join("small/r"), space.path().join("large/r"));
    write(&small, b"little");
    write(&large, &[1; 300 << 10]);
    for (first, second) in [(&small, &large), (&large, &small)] {
        let contents = |path: &PathBuf| path.parent().unwrap().join("");
        for sources in [[first.clone(), second.clone()], [contents(first), contents(second)]] {
            let to = tempfile::tempdir().unwrap();
            assert_eq!(omitted(&send(&sources, &[], to.path())), ["r"]);
            assert!(fs::read(to.path().join("r")).unwrap() == fs::read(first).unwrap());
        }
    }
}

#[test]
fn directories_merge_and_nothing_else_does() {
    let space = tempfile::tempdir().unwrap();
    let (one, two, to) = (space.path().join("one"), space.path().join("two"), space.path().join("to"));
    for name in ["file", "both/x", "skipped/x"] {
        write(&one.join(name), b"one");
    }
    for name in ["file/deep/x", "both/x", "both/y", "skipped"] {
        write(&two.join(name), b"two");
    }
    fs::set_permissions(one.join("both"), Permissions::from_mode(0o750)).unwrap();
    fs::set_permissions(two.join("both"), Permissions::from_mode(0o700)).unwrap();
    let report = send(&[one.join(""), two.join("")], &["- skipped/"], &to);
    assert_eq!(omitted(&report), ["both/x", "file"]);
    assert_eq!(names(&to), ["both", "both/x", "both/y", "file", "file/deep", "file/deep/x", "skipped"]);
    let read = |name: &str| fs::read_to_string(to.join(name)).unwrap();
    assert_eq!(["both/x", "both/y", "file/deep/x", "skipped"].map(read), ["one", "two", "two", "two"]);
    assert_eq!(fs::metadata(to.join("both")).unwrap().permissions().mode() & 0o777, 0o750);
}

#[test]
fn a_directory_wins_over_other_types_in_any_order() {
    let space = tempfile::tempdir().unwrap();
    let mut sources = ["file", "link", "one", "two"].map(|name| space.path().join(name).join(""));
    write(&sources[0].join("x"), b"file");
    fs::create_dir(&sources[1]).unwrap();
    symlink("nowhere", sources[1].join("x")).unwrap();
    write(&sources[2].join("x/one"), b"1");
    write(&sources[3].join("x/two"), b"2");
    for _ in 0..sources.len() {
        let to = tempfile::tempdir().unwrap();
        let report = send(&sources, &[], to.path());
        assert_eq!(omitted(&report), ["x", "x"]);
        assert!(report.failures.iter().all(|failure| failure.text().contains("has a directory")));
        assert_eq!(names(to.path()), ["x", "x/one", "x/two"]);
        sources.rotate_left(1);
    }
}

/// A symlink is sent as a symlink, so the names below its target do not conflict.
#[test]
fn names_below_a_symlink_target_do_not_conflict() {
    let space = tempfile::tempdir().unwrap();
    let [one, two, three, to] = ["one", "two", "three", "to"].map(|name| space.path().join(name));
    fs::create_dir_all(one.join("d")).unwrap();
    fs::create_dir(&two).unwrap();
    write(&space.path().join("behind/z"), b"behind");
    symlink("../behind", two.join("d")).unwrap();
    write(&three.join("d/z"), b"three");
    let report = send(&[one.join("d"), two.join("d"), three.join("d")], &[], &to);
    assert_eq!(omitted(&report), ["d"]);
    assert_eq!(fs::read(to.join("d/z")).unwrap(), b"three");
}

#[test]
fn a_source_that_is_named_twice_loses_nothing() {
    let space = tempfile::tempdir().unwrap();
    let (from, to) = (space.path().join("from"), space.path().join("to"));
    write(&from.join("sub/x"), b"x");
    let report = send(&[from.clone(), from.clone(), from.join(""), from.join("sub")], &[], &to);
    assert!(report.failures.is_empty(), "{:?}", report.failures);
    assert_eq!(names(&to), ["from", "from/sub", "from/sub/x", "sub", "sub/x"]);
}
