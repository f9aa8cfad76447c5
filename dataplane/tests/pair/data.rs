//! Test files, and assertions about their copies.
use std::fs;
use std::path::{Path, PathBuf};

use dwcp_testkit::data::random_bytes;

/// A directory with files of these sizes, named after them.
pub(crate) fn tree(directory: &Path, sizes: &[usize]) {
    fs::create_dir_all(directory).unwrap();
    for (index, &size) in sizes.iter().enumerate() {
        fs::write(directory.join(format!("{index}-{size}")), random_bytes(size, index as u64)).unwrap();
    }
}

/// All files below a directory, relative to it.
pub(crate) fn files(directory: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut left = vec![directory.to_owned()];
    while let Some(next) = left.pop() {
        for entry in fs::read_dir(next).unwrap().map(Result::unwrap) {
            if entry.file_type().unwrap().is_dir() {
                left.push(entry.path());
            } else {
                found.push(entry.path().strip_prefix(directory).unwrap().to_owned());
            }
        }
    }
    found.sort();
    found
}

/// Asserts that both directories have the same files and content, and no temporary files.
#[track_caller]
pub(crate) fn assert_same(source: &Path, arrived: &Path) {
    assert_eq!(files(source), files(arrived));
    assert_no_corrupt_file(source, arrived);
}

/// Asserts that every file with its final name is complete and correct.
#[track_caller]
pub(crate) fn assert_no_corrupt_file(source: &Path, arrived: &Path) {
    for name in files(arrived).iter().filter(|name| !is_temporary(name)) {
        assert!(fs::read(source.join(name)).unwrap() == fs::read(arrived.join(name)).unwrap(), "{name:?}");
    }
}

/// Whether the path has a temporary name.
pub(crate) fn is_temporary(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b".dwcp."))
}
