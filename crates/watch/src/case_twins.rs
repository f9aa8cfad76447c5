//! Finds the entries of the sources whose names differ from a batch's paths only in case.
//!
//! On a destination that folds case, such *twins* are one entry. A receiver can protect only the names of its own
//! transfer. If a twin were not listed, deleting `readme` would delete the mirror's `README`, and sending `readme` would
//! overwrite it without an error.
use std::collections::{BTreeMap, HashSet};
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;

use dwcp_abi::ipc::BatchKind;

use crate::change_set::Change;
use crate::recheck::CLOCK_ERROR_S;
use crate::schedule::{Batch, Cause};
use crate::sources::{Source, Sources, join};

/// The listed names of one directory.
#[derive(Default)]
struct Names<'a> {
    exact: HashSet<&'a [u8]>,
    folded: HashSet<Vec<u8>>,
    has_removal: bool,
}

/// The twins that a batch does not list itself. Every change before `checkpoint_s` has been delivered.
pub(crate) fn find(sources: &Sources, batch: &Batch, checkpoint_s: i64) -> Vec<Vec<u8>> {
    if batch.kind != BatchKind::Paths {
        return Vec::new();
    }
    let mut directories: BTreeMap<&[u8], Names<'_>> = BTreeMap::new();
    for (path, change) in &batch.paths {
        let slash = path.iter().rposition(|byte| *byte == b'/');
        let name = &path[slash.map_or(0, |slash| slash + 1)..];
        let names = directories.entry(&path[..slash.unwrap_or(0)]).or_default();
        names.exact.insert(name);
        names.folded.insert(fold(name));
        names.has_removal |= *change == Change::Removed;
    }
    let mut twins = Vec::new();
    for (directory, names) in &directories {
        for source in sources.roots.iter().filter(|source| source.contains(directory)) {
            let Ok(status) = source.locate(directory).symlink_metadata() else { continue };
            // If the directory has no new names, an earlier batch has reported any collision. Appending to a file in a
            // huge directory then costs no listing. Removals and retries may be older than the checkpoint.
            let has_new_names = status.ctime() >= checkpoint_s - CLOCK_ERROR_S;
            if status.is_dir() && (has_new_names || names.has_removal || batch.cause == Cause::Retry) {
                twins.extend(in_directory(sources, source, directory, names).take(TWINS_MAX - twins.len()));
            }
        }
    }
    twins
}

fn in_directory(
    sources: &Sources,
    source: &Source,
    directory: &[u8],
    names: &Names<'_>,
) -> impl Iterator<Item = Vec<u8>> {
    // The transfer reports a directory that cannot be read.
    let entries = fs::read_dir(source.locate(directory)).into_iter().flatten().flatten();
    entries.filter_map(move |entry| {
        let name = entry.file_name();
        if names.exact.contains(name.as_bytes()) || !names.folded.contains(&fold(name.as_bytes())) {
            return None;
        }
        let path = join(directory, name.as_bytes());
        let is_directory = entry.file_type().is_ok_and(|kind| kind.is_dir());
        // A batch of paths would enter the mount points below a listed directory.
        let may_have_skipped_mounts = is_directory && sources.one_file_system;
        (!may_have_skipped_mounts && !sources.filters.exclude(&path, || is_directory)).then_some(path)
    })
}

/// Listing too many names is harmless, so this merges the names that either of Unicode's case mappings merges.
fn fold(name: &[u8]) -> Vec<u8> {
    match str::from_utf8(name) {
        Ok(text) if !text.is_ascii() => text.to_uppercase().to_lowercase().into_bytes(),
        Ok(_) | Err(_) => name.to_ascii_lowercase(),
    }
}

/// With paths of the maximum length, the twins take an eighth of a message.
const TWINS_MAX: usize = 2048;
