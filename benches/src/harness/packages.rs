//! The default data set: two versions each of some Debian 12 packages, as uncompressed tar files. `apt-get` downloads
//! them once into the target directory.
use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use dwcp_testkit::bench::corpus::{Object, Versions};

use crate::runner::tool;

/// The updates of the packages whose name contains `only`.
pub(crate) fn pairs(only: &str) -> Result<Vec<Versions>> {
    let pair = |&[name, old, new]: &[&str; 3]| {
        Ok(Versions { name: name.to_owned(), baseline: content(name, old)?, target: content(name, new)? })
    };
    UPDATES.iter().filter(|[name, ..]| name.contains(only)).map(pair).collect()
}

/// The new versions of those packages.
pub(crate) fn objects(only: &str) -> Result<Vec<Object>> {
    Ok(pairs(only)?.into_iter().map(|pair| (pair.name, pair.target)).collect())
}

fn content(name: &str, version: &str) -> Result<Vec<u8>> {
    fs::create_dir_all(DIRECTORY)?;
    let directory = Path::new(DIRECTORY).canonicalize()?;
    // apt writes the colon of an epoch as `%3a`.
    let prefix = format!("{name}_{}_", version.replace(':', "%3a"));
    let find = || {
        let mut entries = fs::read_dir(&directory).ok()?.flatten();
        entries.find(|entry| entry.file_name().to_string_lossy().starts_with(&prefix))
    };
    if find().is_none() {
        // apt prints its own error, and the missing file is reported below.
        tool("apt-get")?
            .args(["download", "-qq", &format!("{name}={version}")])
            .current_dir(&directory)
            .status()?;
    }
    let package = find().with_context(|| {
        format!(
            "apt has no {name} {version}; download it from snapshot.debian.org into {}",
            directory.display()
        )
    })?;
    let unpacked = tool("dpkg-deb")?.arg("--fsys-tarfile").arg(package.path()).output()?;
    ensure!(unpacked.status.success(), "{} is damaged; delete it", package.path().display());
    Ok(unpacked.stdout)
}

const DIRECTORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/bench-data");
/// Each package, with its old and its new version.
const UPDATES: [[&str; 3]; 7] = [
    ["git", "1:2.39.5-0+deb12u2", "1:2.39.5-0+deb12u3"],
    ["libc6", "2.36-9+deb12u14", "2.36-9+deb12u15"],
    ["libpython3.11-stdlib", "3.11.2-6+deb12u8", "3.11.2-6+deb12u9"],
    ["linux-libc-dev", "6.1.176-1", "6.1.197-1"],
    ["openssl", "3.0.20-1~deb12u2", "3.0.22-1~deb12u2"],
    ["perl-modules-5.36", "5.36.0-7+deb12u3", "5.36.0-7+deb12u4"],
    ["postgresql-15", "15.18-0+deb12u1", "15.20-0+deb12u1"],
];
