//! The recorded releases. Each is a directory in `release/` that is named after its version.
use std::fs;
use std::path::{Path, PathBuf};
use std::thread::Builder;

use dwcp_testkit::{Need, require};

use crate::compat::node::{SANDBOX_NEEDS, sandboxed};

pub(crate) struct Release {
    pub(crate) version: String,
}

impl Release {
    /// The releases from `first` on.
    pub(crate) fn since(first: &str) -> Vec<Self> {
        let entries = fs::read_dir(directory()).unwrap().map(Result::unwrap);
        let directories = entries.filter(|entry| entry.path().is_dir());
        let releases = directories.map(|entry| Self { version: entry.file_name().into_string().unwrap() });
        releases.filter(|release| numbers(&release.version) >= numbers(first)).collect()
    }

    pub(crate) fn fixture(&self, name: &str) -> PathBuf {
        directory().join(&self.version).join(name)
    }

    pub(crate) fn read(&self, name: &str) -> String {
        fs::read_to_string(self.fixture(name)).unwrap_or_else(|error| panic!("{name}: {error}"))
    }
}

/// Runs `check` for each release from `first` on, in its own sandbox. A failure names the release as its thread.
pub(crate) fn check_each_since(first: &str, check: impl Fn(&Release) + Sync) {
    run(&Release::since(first), check);
}

/// Like [`check_each_since`], for a check that restores a [disk image](crate::compat::disk).
pub(crate) fn check_each_image_since(first: &str, check: impl Fn(&Release) + Sync) {
    if require(&[Need::LoopDevices, Need::Program("xz")]) {
        check_each_since(first, check);
    }
}

pub(crate) fn directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/compat/release")
}

fn numbers(version: &str) -> Vec<u32> {
    version.split('.').map(|number| number.parse().unwrap()).collect()
}

fn run(releases: &[Release], check: impl Fn(&Release) + Sync) {
    assert!(!releases.is_empty(), "no release is recorded");
    // Each sandbox would otherwise report the same skip.
    if !require(SANDBOX_NEEDS) {
        return;
    }
    let check = &check;
    std::thread::scope(|scope| {
        for release in releases {
            let thread = Builder::new().name(format!("release {}", release.version));
            thread.spawn_scoped(scope, move || sandboxed(|| check(release))).unwrap();
        }
    });
}
