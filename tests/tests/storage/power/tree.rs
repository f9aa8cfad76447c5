//! The expected and the actual files of a directory.
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use dwcp_testkit::data::{random_bytes, seed_of};

use crate::storage::disk::files;

#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct Tree(pub(super) BTreeMap<PathBuf, Version>);

#[derive(Clone, PartialEq, Eq)]
pub(super) struct Version {
    pub(super) content: Vec<u8>,
    pub(super) mtime_s: u64,
}

impl Tree {
    /// Reads all files except partial ones.
    pub(super) fn read(directory: &Path) -> Self {
        let read = |name: PathBuf| {
            let path = directory.join(&name);
            let mtime_s = path.metadata().unwrap().mtime().unsigned_abs();
            (name, Version { content: fs::read(path).unwrap(), mtime_s })
        };
        let names =
            files(directory).into_iter().filter(|name| name.extension().is_none_or(|it| it != "part"));
        Self(names.map(read).collect())
    }

    /// Replaces a directory with this tree.
    pub(super) fn write(&self, directory: &Path) {
        if directory.exists() {
            fs::remove_dir_all(directory).unwrap();
        }
        for (name, version) in &self.0 {
            let path = directory.join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, &version.content).unwrap();
            File::open(path)
                .unwrap()
                .set_modified(UNIX_EPOCH + Duration::from_secs(version.mtime_s))
                .unwrap();
        }
    }

    /// Adds `count` files in up to four directories. Their content is unique to the name and the generation.
    pub(super) fn with(mut self, prefix: &str, count: usize, bytes: usize, generation: u64) -> Self {
        for number in 0..count {
            let name = format!("{prefix}/{}/{number}", number % 4);
            let content = random_bytes(bytes + number, seed_of(&format!("{name} {generation}")));
            self.0.insert(name.into(), Version { content, mtime_s: 1_600_000_000 + 1000 * generation });
        }
        self
    }

    pub(super) fn content(&self, name: &Path) -> Option<&[u8]> {
        self.0.get(name).map(|version| &version.content[..])
    }

    pub(super) fn has_content(&self, content: &[u8]) -> bool {
        self.0.values().any(|version| version.content == content)
    }

    /// Compares names, contents and mtimes.
    pub(super) fn check_equal(&self, expected: &Self, fault: &str) -> Result<(), String> {
        let added = self.0.keys().filter(|name| !expected.0.contains_key(*name));
        let changed = expected.0.keys().filter(|name| self.0.get(*name) != expected.0.get(*name));
        check_none(changed.chain(added), fault)
    }
}

pub(super) fn check_none<'a>(
    mut names: impl Iterator<Item = &'a PathBuf>,
    fault: &str,
) -> Result<(), String> {
    let Some(first) = names.next() else { return Ok(()) };
    Err(format!("{} files {fault}, such as {}", names.count() + 1, first.display()))
}
