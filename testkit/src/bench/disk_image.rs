//! An ext4 disk image with the data set's packages, before and after an upgrade. Changed files get new blocks, as with
//! a package manager. The images are built with e2fsprogs, which needs no mount.
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};

use crate::Need;

/// The pair's name in tables.
pub(crate) const NAME: &str = "disk-ext4.b.img";
const BEFORE: &str = "disk-ext4.a.img";
const INSTALLED: [&str; 4] = ["tar-libc6", "tar-numpy", "tar-modules", "src-crates"];
const SIZE: &str = "84m";
/// A fixed UUID and time keep images built on different days nearly identical.
const ID: &str = "6f1c1a52-5c1e-4d62-9d0c-6a1f0e3c7b11";
const TIME: &str = "1767225600";

/// Returns the images after and before the upgrade, building them if `data_dir` has none. Returns `None` without
/// e2fsprogs or the packages.
pub(crate) fn images(data_dir: &Path) -> Result<Option<[Vec<u8>; 2]>> {
    let [after, before] = [NAME, BEFORE].map(|name| data_dir.join(name));
    if !after.is_file() {
        let tars = INSTALLED.iter().flat_map(|name| ["a", "b"].map(|version| tar(data_dir, name, version)));
        if !Need::Program("mke2fs").is_met()
            || !Need::Program("debugfs").is_met()
            || !tars.into_iter().all(|tar| tar.is_file())
        {
            return Ok(None);
        }
        make(data_dir, &before, &after)?;
    }
    Ok(Some([fs::read(after)?, fs::read(before)?]))
}

fn tar(data_dir: &Path, name: &str, version: &str) -> PathBuf {
    data_dir.join(format!("{name}.{version}.tar"))
}

fn make(data_dir: &Path, before: &Path, after: &Path) -> Result<()> {
    let roots = ["a", "b"].map(|version| data_dir.join("disk").join(version));
    for (root, version) in roots.iter().zip(["a", "b"]) {
        for name in INSTALLED {
            let location = root.join(name);
            fs::create_dir_all(&location)?;
            run(Command::new("tar").arg("-C").arg(&location).arg("-xf").arg(tar(data_dir, name, version)))?;
        }
    }
    let mut format = Command::new("mke2fs");
    format.args(["-q", "-F", "-t", "ext4", "-m", "0", "-U", ID, "-E", &format!("hash_seed={ID}"), "-d"]);
    run(format.arg(&roots[0]).arg(before).arg(SIZE))?;
    let unfinished = after.with_extension("part");
    fs::copy(before, &unfinished)?;
    let script = data_dir.join("disk/upgrade");
    fs::write(&script, upgrade(&roots[0], &roots[1])?)?;
    run(Command::new("debugfs").arg("-w").arg("-f").arg(&script).arg(&unfinished))?;
    fs::remove_dir_all(data_dir.join("disk"))?;
    Ok(fs::rename(unfinished, after)?)
}

/// Builds a debugfs(8) script that writes the second tree over the first. Removed files are left in place.
fn upgrade(before: &Path, after: &Path) -> Result<String> {
    let mut script = String::new();
    let mut directories = vec![PathBuf::new()];
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(after.join(&directory))? {
            let entry = entry?;
            let (path, name) = (directory.join(entry.file_name()), entry.file_name());
            let (name, within) = (name.display(), directory.display());
            let exists = before.join(&path).symlink_metadata().is_ok();
            if entry.file_type()?.is_dir() {
                if !exists {
                    writeln!(script, "mkdir \"/{}\"", path.display())?;
                }
                directories.push(path);
            } else if entry.file_type()?.is_file()
                && fs::read(before.join(&path)).ok() != Some(fs::read(entry.path())?)
            {
                if exists {
                    writeln!(script, "rm \"/{}\"", path.display())?;
                }
                writeln!(script, "cd \"/{within}\"\nwrite \"{}\" \"{name}\"", entry.path().display())?;
            }
        }
    }
    Ok(script)
}

fn run(command: &mut Command) -> Result<()> {
    let output = command.env("E2FSPROGS_FAKE_TIME", TIME).output()?;
    ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(())
}
