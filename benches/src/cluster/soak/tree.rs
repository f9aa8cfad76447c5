//! Changes the source trees from round to round, and compares them with their copies.
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use dwcp_testkit::bench::payload;

/// Returns different bytes at each call, so that an old copy never passes a comparison.
pub(crate) fn unique_bytes(length: usize) -> Vec<u8> {
    payload::unique().next_bytes(length)
}

/// Adds a small file with a new name, and deletes the oldest one.
pub(crate) fn rotate(directory: &Path, round: u32) -> Result<()> {
    fs::write(directory.join(round.to_string()), unique_bytes(SMALL_BYTES))?;
    if let Some(oldest) = round.checked_sub(SMALL_FILES) {
        fs::remove_file(directory.join(oldest.to_string()))?;
    }
    Ok(())
}

/// Creates the large file, or changes a few of its bytes.
pub(crate) fn edit_large(directory: &Path, round: u32) -> Result<()> {
    let path = directory.join("large");
    if !path.exists() {
        return Ok(fs::write(path, unique_bytes(LARGE_BYTES))?);
    }
    let offset = round as usize * SMALL_BYTES % (LARGE_BYTES - SMALL_BYTES);
    Ok(File::options().write(true).open(path)?.write_all_at(&unique_bytes(SMALL_BYTES), offset as u64)?)
}

/// Verifies that two directories have the same files with the same content.
pub(crate) fn verify(source: &Path, copy: &Path) -> Result<()> {
    let expected = names(source)?;
    let found = names(copy)?;
    ensure!(found == expected, "{} has {found:?} instead of {expected:?}", copy.display());
    expected.iter().try_for_each(|name| verify_file(&copy.join(name), &fs::read(source.join(name))?))
}

pub(crate) fn verify_file(copy: &Path, expected: &[u8]) -> Result<()> {
    let found = fs::read(copy).with_context(|| copy.display().to_string())?;
    ensure!(found == expected, "{} differs from its source", copy.display());
    Ok(())
}

/// Verifies that a directory has no entry, not even a partial file.
pub(crate) fn verify_empty(directory: &Path) -> Result<()> {
    let found = names(directory)?;
    ensure!(found.is_empty(), "{} has {found:?}", directory.display());
    Ok(())
}

fn names(directory: &Path) -> Result<BTreeSet<OsString>> {
    let entries = fs::read_dir(directory).with_context(|| directory.display().to_string())?;
    entries.map(|entry| Ok(entry?.file_name())).collect()
}

pub(crate) const SMALL_BYTES: usize = 3000;
const SMALL_FILES: u32 = 3;
/// A file of this size is sent in chunks, and stored as a baseline.
const LARGE_BYTES: usize = 600_000;
