//! Reads from a destination directory how much a later attempt can reuse.
use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use dwcp_abi::disk::{PartialLayout, written_runs};
use dwcp_abi::wire::CHUNK_BYTES;

/// The bytes that the files in `directory` hold of objects with these `sizes`. It counts complete files and the chunks
/// that resume maps mark, but no object that is too small to have a map.
pub(crate) fn resumable_bytes(directory: &Path, sizes: &[u64]) -> u64 {
    // The receiver may not have created the directory yet, and may rename a file at any time.
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let files = entries.filter_map(|entry| File::open(entry.path()).ok());
    files.filter_map(|file| sizes.iter().find_map(|size| held_bytes(&file, *size))).sum()
}

/// What `file` holds of an object of `size` bytes, or `None` if it belongs to another object.
fn held_bytes(file: &File, size: u64) -> Option<u64> {
    let layout = PartialLayout::of(size)?;
    let length = file.metadata().unwrap().len();
    if length == size {
        // The map is truncated away only when the object is complete.
        return Some(size);
    }
    if length != layout.end {
        return None;
    }
    let mut map = vec![0; layout.chunks as usize];
    file.read_exact_at(&mut map, layout.written_at).ok()?;
    let chunk = u64::from(CHUNK_BYTES);
    Some(written_runs(&map).map(|(first, end)| (end * chunk).min(size) - first * chunk).sum())
}
