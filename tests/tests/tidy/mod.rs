//! Repository rules, checked over every file that git tracks. Each rule is a function from files to violations, and has
//! a test that shows that it can fail.
mod cycles;
mod documents;
mod edges;
mod harnesses;
mod layout;
mod parameters;
mod source;
mod tokens;
mod vocabulary;

use std::{
    path::{Path, PathBuf},
    process::Command,
};

/// A tracked file.
struct File {
    /// Relative to the workspace root, with `/` as the separator.
    path: String,
    bytes: Vec<u8>,
}

impl File {
    fn new(path: &str, text: &str) -> Self {
        Self { path: path.into(), bytes: text.into() }
    }

    /// The content, or `None` if it is not UTF-8.
    fn text(&self) -> Option<&str> {
        std::str::from_utf8(&self.bytes).ok()
    }

    fn is_rust(&self) -> bool {
        self.path.ends_with(".rs")
    }
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// All tracked files that exist. Prints a skip message and returns `None` outside a git checkout.
fn tracked() -> Option<Vec<File>> {
    let listing = Command::new("git").args(["ls-files", "-z"]).current_dir(root()).output();
    let listing = listing.ok().filter(|output| output.status.success());
    let Some(listing) = listing else {
        println!("skipped: this is no git checkout");
        return None;
    };
    let names = listing.stdout.split(|&byte| byte == 0).filter(|name| !name.is_empty());
    let names = names.map(|name| String::from_utf8_lossy(name).into_owned());
    let files = names.filter_map(|path| {
        let full_path = root().join(&path);
        // Skip symbolic links, and files whose deletion is not committed yet.
        if !full_path.is_file() || full_path.is_symlink() {
            return None;
        }
        let bytes = std::fs::read(&full_path).expect("tracked file is readable");
        Some(File { path, bytes })
    });
    Some(files.collect())
}

/// Applies a rule to the repository, and fails with all of its violations.
fn holds(rule: fn(&[File]) -> Vec<String>) {
    let Some(files) = tracked() else { return };
    assert!(!files.is_empty(), "git tracks nothing");
    let complaints = rule(&files);
    assert!(complaints.is_empty(), "\n{}\n", complaints.join("\n"));
}
