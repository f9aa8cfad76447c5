//! Bounds a directory of records about earlier orders: a source's histories and manifests, or a receiver's receipts.
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

pub(super) fn remove(path: &Path) {
    if let Err(error) = dwcp_sys::fs::remove_if_present(path) {
        tracing::debug!(%error, "cannot remove the record of an earlier order");
    }
}

/// Removes the oldest files beyond the limits. The newest file always stays.
pub fn evict(directory: &Path) -> io::Result<()> {
    let listed = fs::read_dir(directory)?.filter_map(|entry| {
        let entry = entry.ok()?;
        Some((entry.metadata().ok()?, entry.path()))
    });
    let mut files: Vec<_> = listed.collect();
    files.sort_by_key(|(found, _)| std::cmp::Reverse((found.mtime(), found.mtime_nsec(), found.ino())));
    let mut bytes = 0;
    for (index, links) in files.chunk_by(|one, other| one.0.ino() == other.0.ino()).enumerate() {
        bytes += links[0].0.len();
        if index >= FILES_MAX || index > 0 && bytes > BYTES_MAX {
            links.iter().for_each(|(_, path)| remove(path));
        }
    }
    Ok(())
}

const FILES_MAX: usize = 256;
const BYTES_MAX: u64 = 4 << 30;
