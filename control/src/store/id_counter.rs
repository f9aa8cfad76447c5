//! The last assigned transfer ID, kept in a file next to the store. If the store is lost or restored from a backup, the
//! running dataplane and its peers still know newer IDs, which must not be reused. The file is not flushed, because a
//! power failure clears their state too.
use std::fs::{File, OpenOptions};
use std::io::Read;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use super::open::Location;

/// The last ID and its file, which is `None` if it cannot be opened.
#[derive(Debug)]
pub(super) struct LastId {
    file: Option<File>,
    last: u64,
}

impl LastId {
    /// Opens and reads the file.
    pub(super) fn open(location: &Location) -> Self {
        let (Location::File(store_path) | Location::Server { backup_path: store_path, .. }) = location;
        match read(&store_path.with_extension("last")) {
            Ok((file, last)) => Self { file: Some(file), last },
            Err(error) => {
                tracing::warn!(component = "store", %error, "cannot open the file for the last transfer ID");
                Self { file: None, last: 0 }
            }
        }
    }

    /// The first unused ID, given that the store's next ID is `next`.
    pub(super) fn next(&self, next: u64) -> u64 {
        next.max(self.last + 1)
    }

    /// Records that an ID was assigned.
    pub(super) fn note(&mut self, number: u64) {
        if number <= self.last {
            return;
        }
        self.last = number;
        let written =
            self.file.as_ref().map(|file| file.write_all_at(format!("{number:016}\n").as_bytes(), 0));
        if let Some(Err(error)) = written {
            tracing::warn!(component = "store", %error, number, "cannot save the last transfer ID");
        }
    }
}

fn read(path: &Path) -> std::io::Result<(File, u64)> {
    let mut options = OpenOptions::new();
    let mut file = options.read(true).write(true).create(true).truncate(false).mode(0o600).open(path)?;
    let mut text = String::new();
    // Invalid content counts as no ID.
    let length = Read::by_ref(&mut file).take(32).read_to_string(&mut text).unwrap_or(0);
    let last = text[..length].trim().parse().ok().filter(|number| *number < NUMBER_MAX);
    Ok((file, last.unwrap_or(0)))
}

/// Fits in sixteen digits, and is exact in any JSON parser.
const NUMBER_MAX: u64 = 1 << 53;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_not_reused_after_the_store_is_lost() {
        let directory = tempfile::tempdir().unwrap();
        let location = Location::File(directory.path().join("control.db"));
        let mut last_id = LastId::open(&location);
        assert_eq!(last_id.next(1), 1);
        last_id.note(1234);
        last_id.note(7);
        assert_eq!(LastId::open(&location).next(1), 1235);
        assert_eq!(LastId::open(&location).next(2000), 2000);
        for invalid in ["", "x", "-1", "99999999999999999999", "\u{0}\u{0}", "9007199254740993 "] {
            std::fs::write(directory.path().join("control.last"), invalid).unwrap();
            assert_eq!(LastId::open(&location).next(5), 5, "{invalid:?}");
        }
    }
}
