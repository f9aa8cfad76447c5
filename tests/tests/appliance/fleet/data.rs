//! Generates incompressible test data, and compares copies with their source.
use std::fs;
use std::path::{Path, PathBuf};

use dwcp_testkit::data::write_file;

/// Writes a file of incompressible bytes, and creates its directory. Files with different seeds share no content.
pub(super) fn write_random(path: &Path, bytes: usize, seed: u64) {
    write_file(path, bytes as u64, seed).unwrap();
}

/// Writes a tree with `large` of `large_bytes`, forty small files in `small/`, an empty file, an empty directory and a
/// symbolic link.
pub(super) fn write_tree(root: &Path, large_bytes: usize, seed: u64) {
    write_random(&root.join("large"), large_bytes, seed);
    for number in 1..=40 {
        let path = root.join(format!("small/{}/{number}", number % 4));
        write_random(&path, number * 211, (seed << 8) | number as u64);
    }
    fs::write(root.join("empty"), "").unwrap();
    fs::create_dir_all(root.join("nothing")).unwrap();
    std::os::unix::fs::symlink("large", root.join("link")).unwrap();
}

/// Asserts that two files or trees have the same names, types, content and link targets.
pub(super) fn assert_same(source: &Path, copy: &Path) {
    let kind = |path: &Path| {
        fs::symlink_metadata(path).unwrap_or_else(|error| panic!("{}: {error}", path.display())).file_type()
    };
    assert_eq!(kind(source), kind(copy), "the type of {}", copy.display());
    if kind(source).is_dir() {
        assert_eq!(names(source), names(copy), "the entries of {}", copy.display());
        names(source).iter().for_each(|name| assert_same(&source.join(name), &copy.join(name)));
    } else if kind(source).is_symlink() {
        assert_eq!(fs::read_link(source).unwrap(), fs::read_link(copy).unwrap(), "{}", copy.display());
    } else {
        assert!(fs::read(source).unwrap() == fs::read(copy).unwrap(), "{} differs", copy.display());
    }
}

/// The sorted names in a directory.
pub(super) fn names(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).unwrap();
    let mut names: Vec<PathBuf> = entries.map(|entry| entry.unwrap().file_name().into()).collect();
    names.sort();
    names
}
