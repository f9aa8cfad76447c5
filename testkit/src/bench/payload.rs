//! The incompressible data of the trials, and the digest that verifies a copy.
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};

/// Writes one file, and returns its size.
pub(crate) fn write_file(path: &Path, bytes: u64) -> Result<u64> {
    Ok(io::copy(&mut random("file").take(bytes), &mut File::create(path)?)?)
}

/// Writes a tree, and returns its size. Half of the bytes are in small files, and the others in 16 large ones.
pub(crate) fn write_tree(root: &Path, bytes: u64) -> Result<u64> {
    let mut content = random("tree");
    let mut write = |name: String, bytes: u64| {
        let path = root.join(name);
        fs::create_dir_all(path.parent().unwrap_or(root))?;
        io::copy(&mut content.by_ref().take(bytes), &mut File::create(path)?)
    };
    let (mut total, mut files) = (0, 0_u64);
    while total < bytes / 2 {
        // The cube of an evenly spread number gives a mean of 32 KiB and a median of 16 KiB.
        let share = (files * 617 % 1_000) as f64 / 1e3;
        total +=
            write(format!("small/{:03}/{files:05}", files / 100), 1 + (131_072.0 * share.powi(3)) as u64)?;
        files += 1;
    }
    let each = bytes.saturating_sub(total) / LARGE_FILES;
    for number in 0..LARGE_FILES {
        total += write(format!("large/{number:02}"), each)?;
    }
    Ok(total)
}

/// Writes files of 1 byte to 8 KiB, a hundred per directory, and returns their total size.
pub(crate) fn write_small_files(root: &Path, files: u64) -> Result<u64> {
    let mut content = random("small files");
    let mut total = 0;
    for number in 0..files {
        let directory = root.join(format!("{:03}", number / 100));
        fs::create_dir_all(&directory)?;
        let mut file = File::create(directory.join(format!("{number:05}")))?;
        total += io::copy(&mut content.by_ref().take(1 + number * 617 % 8_192), &mut file)?;
    }
    Ok(total)
}

/// Replaces a file by its next version, and returns the new size. A twentieth of the bytes are overwritten, and a few
/// are inserted in the middle, which shifts the second half.
pub(crate) fn write_next_version(path: &Path) -> Result<u64> {
    let (mut content, mut new) = (fs::read(path)?, random("next version"));
    let stride = content.len() / CHANGED_REGIONS;
    for region in content.chunks_exact_mut(stride) {
        new.fill(&mut region[stride / 3..][..stride / 20]);
    }
    let (mut inserted, middle) = ([0; INSERTED_BYTES], content.len() / 2);
    new.fill(&mut inserted);
    content.splice(middle..middle, inserted);
    // A new inode leaves the old version intact for a tool that still has it open.
    fs::remove_file(path)?;
    fs::write(path, &content)?;
    Ok(content.len() as u64)
}

/// The BLAKE3 digest of the names and the content of a file or tree.
pub(crate) fn digest(root: &Path) -> Result<blake3::Hash> {
    let mut all = blake3::Hasher::new();
    for path in files(root)? {
        let mut content = blake3::Hasher::new();
        content.update_reader(File::open(&path)?)?;
        all.update(path.strip_prefix(root)?.as_os_str().as_bytes()).update(content.finalize().as_bytes());
    }
    Ok(all.finalize())
}

/// The paths of all files at or below `root`, sorted.
pub(crate) fn files(root: &Path) -> Result<Vec<PathBuf>> {
    let (mut found, mut pending) = (Vec::new(), vec![root.to_owned()]);
    while let Some(path) = pending.pop() {
        if fs::symlink_metadata(&path).with_context(|| path.display().to_string())?.is_dir() {
            for entry in fs::read_dir(&path)? {
                pending.push(entry?.path());
            }
        } else {
            found.push(path);
        }
    }
    found.sort();
    Ok(found)
}

fn random(seed: &str) -> blake3::OutputReader {
    blake3::Hasher::new().update(seed.as_bytes()).finalize_xof()
}

const LARGE_FILES: u64 = 16;
const CHANGED_REGIONS: usize = 64;
const INSERTED_BYTES: usize = 1_000;
