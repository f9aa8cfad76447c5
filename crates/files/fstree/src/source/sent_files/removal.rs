//! Removes a batch of sources concurrently, and opens each of their directories only once.
use std::os::fd::OwnedFd;

use nix::errno::Errno;
use nix::sys::stat::{UtimensatFlags, utimensat};
use nix::sys::time::TimeSpec;

use super::receipt::Receipt;
use super::sent_file::{Fate, SentFile};
use crate::paths::beneath::Links;
use crate::paths::temp_name::split;
use crate::source::roots::Source;
use crate::storage::caches::fresh_stat;
use crate::window::{Operation, Window};

/// What a removal does to the mtime of the file's directory, which a later scan would send.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DirectoryTime {
    Updated,
    /// The file stays if the time cannot be restored.
    Kept,
    KeptIfPossible,
}

/// A directory, with the mtime that it must get back.
struct Directory {
    descriptor: OwnedFd,
    mtime: Option<TimeSpec>,
}

/// Returns the fates in the order of the files.
pub(super) fn remove(
    files: &[&SentFile<'_>],
    sources: &[Source],
    receipt: &Receipt,
    time: DirectoryTime,
) -> Vec<Fate> {
    let are_neighbours = |one: &&SentFile<'_>, other: &&SentFile<'_>| {
        (one.source, split(one.path).0) == (other.source, split(other.path).0)
    };
    let runs: Vec<_> = files.chunk_by(are_neighbours).collect();
    let mut fates = Vec::with_capacity(files.len());
    for runs in runs.chunks(dwcp_sys::limits::descriptors(DIRECTORIES_MAX).max(1)) {
        let window = Window::of(runs[0][0].device());
        let directories =
            window.map(Operation::Delete, runs.to_vec(), |run| Directory::open(run[0], sources, time));
        let located: Vec<_> = runs
            .iter()
            .zip(&directories)
            .flat_map(|(run, directory)| run.iter().map(move |file| (*file, directory)))
            .collect();
        let remove = |(file, directory): (&SentFile<'_>, &Result<Directory, Fate>)| {
            file.reported_fate(receipt).unwrap_or_else(|| match directory {
                Ok(directory) => file.remove(&directory.descriptor, sources, receipt),
                Err(fate) => *fate,
            })
        };
        if located.iter().any(|(file, _)| file.has_other_names() || file.is_followed) {
            // Each check must see the removal of another name either completely or not at all.
            fates.extend(located.into_iter().map(remove));
        } else {
            fates.extend(window.map(Operation::Delete, located, remove));
        }
        for directory in directories.iter().flatten() {
            if let Err(errno) = directory.restore_mtime() {
                tracing::warn!(%errno, "a source directory keeps the time of a move");
            }
        }
    }
    fates
}

impl Directory {
    fn open(file: &SentFile<'_>, sources: &[Source], time: DirectoryTime) -> Result<Self, Fate> {
        let source = &sources[file.source as usize];
        let mut directory = Self { descriptor: source.locate(file.path, Links::Refuse)?.0, mtime: None };
        // The directory of a file that is itself a source is not sent.
        if time == DirectoryTime::Updated || file.path == source.arrives_as() {
            return Ok(directory);
        }
        let status = fresh_stat(&directory.descriptor, b".")?;
        directory.mtime = Some(TimeSpec::new(status.st_mtime, status.st_mtime_nsec));
        // Only the directory's owner can restore its time, so this is tried before anything changes.
        match directory.restore_mtime() {
            Ok(()) => Ok(directory),
            Err(_) if time == DirectoryTime::KeptIfPossible => Ok(Self { mtime: None, ..directory }),
            Err(_) => Err(Fate::Kept(
                "cannot keep the time of its directory, which only the directory's owner may set",
            )),
        }
    }

    fn restore_mtime(&self) -> Result<(), Errno> {
        let Some(mtime) = &self.mtime else { return Ok(()) };
        utimensat(&self.descriptor, c".", &TimeSpec::UTIME_OMIT, mtime, UtimensatFlags::NoFollowSymlink)
    }
}

const DIRECTORIES_MAX: usize = 32;
