//! Loses or damages the files that the ends keep from one run for the next. No rule of the oracle depends on them.
use std::fs;
use std::path::{Path, PathBuf};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CacheFault {
    Deleted,
    Truncated,
    /// Its bytes are shifted, as they would be in the list of another run.
    Stale,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    Near,
    Far,
}

impl CacheFault {
    /// Applies the fault to all caches below a directory, and returns their number.
    pub(super) fn apply(self, directory: &Path) -> usize {
        let files = cache_files(directory);
        for path in &files {
            let mut bytes = fs::read(path).unwrap();
            let half = bytes.len() / 2;
            match self {
                Self::Deleted => fs::remove_file(path).unwrap(),
                Self::Truncated => fs::write(path, &bytes[..half]).unwrap(),
                Self::Stale => {
                    bytes[half..].rotate_left(half.min(8));
                    fs::write(path, bytes).unwrap();
                }
            }
        }
        files.len()
    }
}

fn cache_files(directory: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(directory).into_iter().flatten().map(|entry| entry.unwrap().path());
    if directory.ends_with("cache") {
        paths.collect()
    } else {
        paths.flat_map(|path| cache_files(&path)).collect()
    }
}
