//! Trees of regular files, as the campaign expects them and as it finds them on a disk.
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use dwcp_testkit::data::{random_bytes, seed_of};

/// The content of each file, by its relative path.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct Tree {
    files: BTreeMap<PathBuf, Vec<u8>>,
}

impl Tree {
    /// Adds a file of incompressible bytes. Files with different names or labels share no content.
    pub(super) fn add_random(&mut self, name: &str, bytes: usize, label: &str) {
        let content = random_bytes(bytes, seed_of(&format!("{label}/{name}")));
        self.files.insert(name.into(), content);
    }

    /// Reads the files below `root`, except the daemons' temporary files. An entry that vanishes meanwhile is left out.
    pub(super) fn read(root: &Path) -> Self {
        let mut tree = Self::default();
        let mut directories = vec![root.to_owned()];
        while let Some(directory) = directories.pop() {
            for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
                let path = entry.path();
                if entry.file_name().as_encoded_bytes().starts_with(b".dwcp.") {
                    continue;
                }
                if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                    directories.push(path);
                } else if let Ok(content) = fs::read(&path) {
                    tree.files.insert(path.strip_prefix(root).unwrap().to_owned(), content);
                }
            }
        }
        tree
    }

    pub(super) fn write(&self, root: &Path) {
        for (name, content) in &self.files {
            let path = root.join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        }
    }

    pub(super) fn remove_below(&mut self, directory: &str) {
        self.files.retain(|name, _| !name.starts_with(directory));
    }

    /// Adds the files of `source` below `directory`, and replaces those that have the same name.
    pub(super) fn insert_below(&mut self, directory: &str, source: &Self) {
        for (name, content) in &source.files {
            self.files.insert(Path::new(directory).join(name), content.clone());
        }
    }

    /// Describes each file in which this tree differs from `expected`.
    pub(super) fn differences(&self, expected: &Self) -> Vec<String> {
        let mut differences = Vec::new();
        for (name, content) in &expected.files {
            match self.files.get(name) {
                None => differences.push(format!("{} is missing", name.display())),
                Some(found) if found != content => differences.push(format!("{} differs", name.display())),
                Some(_) => {}
            }
        }
        let extra = self.files.keys().filter(|name| !expected.files.contains_key(*name));
        differences.extend(extra.map(|name| format!("{} should not exist", name.display())));
        differences
    }
}
