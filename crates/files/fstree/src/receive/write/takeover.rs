//! Continues a large file from the partial file of another run. That run's tag differs if its host or its destination had
//! another name, or if it is still running because it has not noticed that its line is dead.
//!
//! An unused file is renamed. A file that may be in use is copied, because its writer must not reach the final file. In both
//! cases, the object's digest is the final check.
use std::os::fd::OwnedFd;

use dwcp_abi::disk::PartialLayout;
use dwcp_sys::lease::has_writer;
use nix::errno::Errno;
use nix::fcntl::{RenameFlags, renameat, renameat2};
use nix::sys::stat::fstat;

use super::partial_file::{FileNames, Request, make};
use crate::destination::dir_cache::Directory;
use crate::destination::files::remove;
use crate::destination::orphans::{Leftover, Outdated};
use crate::destination::running::is_running;
use crate::paths::regular::{is_unchanged, regular_file};
use crate::paths::temp_name::{Escaped, key_of, map_name_of, object_key, tag_of};
use crate::storage::copy::copy_range;
use crate::storage::file_system::is_remote;
use crate::storage::resume_map::{MapFile, Partial};

/// An open partial file of this user.
struct Candidate<'a> {
    name: &'a [u8],
    file: OwnedFd,
    has_separate_map: bool,
    /// It has this job's tag, under which no other job runs.
    is_of_this_job: bool,
    /// The ranges that it has of the wanted version; `None` if it belongs to another one.
    held: Option<Vec<(u64, u64)>>,
}

/// Gives the job's own temporary name the most complete of the `leftovers` for the requested version. Returns the other
/// files for the same name that may be in use, and removes those that are not.
pub(super) fn take_over(request: &Request<'_>, own: FileNames<'_>, leftovers: &[Leftover]) -> Vec<Outdated> {
    let Request { entry, holder, leaf, .. } = request;
    let key = object_key(entry.name, leaf).0;
    let Some(layout) = PartialLayout::of(entry.header.size) else { return Vec::new() };
    let has_key = |name: &[u8]| key_of(name) == Some(key);
    // The length rules out most files without opening them.
    let similar = leftovers
        .iter()
        .filter(|other| other.name != own.data && (has_key(&other.name) || other.length == layout.end));
    let mut others: Vec<_> = similar.filter_map(|other| Candidate::open(request, &other.name, own)).collect();
    others.retain(|other| other.held.is_some() || has_key(other.name));
    others.sort_by_key(Candidate::bytes);

    let own_bytes = || Candidate::open(request, own.data, own).map_or(0, |own| own.bytes());
    if let Some(best) = others.last().filter(|best| best.bytes() > own_bytes()) {
        let bytes = best.bytes();
        if best.rename(holder, own) {
            others.pop();
        } else if let Err(errno) = best.copy(request, own) {
            tracing::debug!(%errno, "cannot copy the partial file of another run");
        }
        tracing::info!(path = %Escaped(entry.name), bytes, "found the partial file of another run");
    }
    let (unused, in_use): (Vec<_>, Vec<_>) = others.into_iter().partition(|other| other.is_unused(holder));
    for Candidate { name, file, .. } in unused {
        drop(file);
        map_name_of(name).into_iter().for_each(|map| remove(holder, &map));
        remove(holder, name);
    }
    let outdated =
        |other: Candidate<'_>| Outdated::new(holder, other.name, other.bytes() > 0, leaf, &entry.header);
    in_use.into_iter().filter_map(outdated).collect()
}

impl<'a> Candidate<'a> {
    fn open(request: &Request<'_>, name: &'a [u8], own: FileNames<'_>) -> Option<Self> {
        let Request { entry, holder, leaf, .. } = request;
        let (key, identity) = object_key(entry.name, leaf);
        let file = regular_file(holder, name)?;
        // Another user, or another name, could change the file after it has been verified.
        let stat = fstat(&file).ok().filter(|stat| holder.is_own(stat) && stat.st_nlink == 1)?;
        let map = regular_file(holder, &map_name_of(name)?);
        let has_separate_map = map.is_some();
        let held = if key_of(name) == Some(key) && is_unchanged(&stat, &entry.header) {
            // The file was complete and about to be renamed.
            Some(vec![(0, entry.header.size)])
        } else {
            Partial::peek(&file, &map.map_or(MapFile::Trailer, MapFile::separate), &entry.header, identity)
        };
        Some(Self { name, file, has_separate_map, is_of_this_job: tag_of(name) == tag_of(own.data), held })
    }

    fn bytes(&self) -> u64 {
        self.held.iter().flatten().map(|(start, end)| end - start).sum()
    }

    /// A complete file that waits for its rename has no writer, and a job on another host cannot be seen at all.
    fn is_unused(&self, holder: &Directory) -> bool {
        let is_shared = is_remote(holder.capabilities.kind) && nix::sys::stat::major(holder.inode.0) == 0;
        !is_shared
            && has_writer(&self.file) == Ok(false)
            && tag_of(self.name).is_some_and(|tag| self.is_of_this_job || !is_running(holder, tag))
    }

    /// Returns false if the file must be copied instead.
    fn rename(&self, holder: &Directory, own: FileNames<'_>) -> bool {
        if !self.is_unused(holder) || self.has_separate_map && own.map.is_none() {
            return false;
        }
        // An old map must be gone first, or it would describe data that the file lacks.
        own.map.into_iter().for_each(|map| remove(holder, map));
        if renameat(holder, self.name, holder, own.data).is_err() {
            return false;
        }
        if !self.is_unused(holder) {
            // Its job has started meanwhile, and may have opened it.
            if renameat2(holder, own.data, holder, self.name, RenameFlags::RENAME_NOREPLACE).is_err() {
                remove(holder, own.data);
            }
            return false;
        }
        if let Some((from, to)) = map_name_of(self.name).zip(own.map)
            && self.has_separate_map
            && let Err(errno) = renameat(holder, &from[..], holder, to)
        {
            tracing::debug!(%errno, "cannot rename the resume map of another run");
        }
        true
    }

    fn copy(&self, request: &Request<'_>, own: FileNames<'_>) -> Result<(), Errno> {
        let Request { entry, holder, leaf, mode, .. } = request;
        let copy = make(holder, own, *mode, &entry.header, object_key(entry.name, leaf).1)?;
        let partial = copy.partial.ok_or(Errno::EOPNOTSUPP)?;
        for &(start, end) in self.held.iter().flatten() {
            copy_range(&self.file, &copy.file, start..end)?;
            if partial.begin() {
                partial.mark_hole(start, end - start);
            }
        }
        partial.flush();
        if partial.has_failed_flush() {
            remove(holder, own.data);
            return Err(Errno::EIO);
        }
        Ok(())
    }
}
