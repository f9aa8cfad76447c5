//! Opens and lists the directory that a source has under a destination path, apart from the walk. The merging of sources
//! uses it.
use std::os::fd::OwnedFd;
use std::sync::Arc;

use nix::dir::{Dir, Type};
use nix::errno::Errno;
use nix::sys::stat::fstat;

use super::name_index::{Kind, Lister, Visit};
use super::roots::{OpenedSource, Source};
use crate::metadata::kind_of;
use crate::paths::beneath;
use crate::paths::beneath::Links;
use crate::paths::selection::Selection;
use crate::paths::temp_name::split;
use crate::storage::mount_point;

/// The directories of a job's sources.
pub(super) struct SourceDirectories<'a> {
    pub(super) sources: &'a [Source],
    pub(super) selections: &'a [Option<Arc<Selection>>],
    pub(super) stays_on_file_systems: bool,
}

impl SourceDirectories<'_> {
    /// Opens a source's directory if its contents are sent.
    pub(super) fn open(&self, source: usize, path: &[u8]) -> Option<OwnedFd> {
        let top = self.stays_on_file_systems.then(|| self.top_of(source, path));
        open(&self.sources[source], path, top)
    }

    /// The directory that the user has named in a source, at or above the directory `path`.
    fn top_of<'a>(&'a self, source: usize, path: &'a [u8]) -> &'a [u8] {
        match self.selection(source) {
            Some(selection) if selection.lists(path) => path,
            Some(selection) => selection.listed_ancestor(path).unwrap_or(path),
            None if path.is_empty() => path,
            None => self.sources[source].arrives_as(),
        }
    }

    fn selection(&self, source: usize) -> Option<&Selection> {
        self.selections.get(source)?.as_deref()
    }
}

impl Lister for SourceDirectories<'_> {
    fn list(&self, source: usize, path: &[u8], visit: &mut Visit<'_>) -> Option<()> {
        let name = self.sources[source].arrives_as();
        if path.is_empty() && !name.is_empty() {
            // Such a source has one top-level name. If its parent cannot be opened, the lookup decides.
            return match self.open(source, path) {
                Some(parent) => visit_inspected(&parent, name, visit),
                None => visit(name, Kind::Directory),
            };
        }
        let directory = self.open(source, path)?;
        if let Some(selection) = self.selection(source) {
            // A list may have names that the directory does not show.
            let mut below = selection.place(path).below;
            while let Some(child) = selection.next_child(&mut below, path.len()) {
                visit_inspected(&directory, &child, visit)?;
            }
            // The other names are sent only from a listed directory, or from one below it.
            if !selection.lists(path) && selection.listed_ancestor(path).is_none() {
                return Some(());
            }
        }
        let readable = beneath::open_directory(&directory, b".", Links::Refuse).ok()?;
        let separator: &[u8] = if path.is_empty() { b"" } else { b"/" };
        for entry in Dir::from_fd(readable).ok()? {
            let entry = entry.ok()?;
            let leaf = entry.file_name().to_bytes();
            if matches!(leaf, b"." | b"..") {
                continue;
            }
            let child = [path, separator, leaf].concat();
            match entry.file_type() {
                Some(Type::Directory) => visit(&child, Kind::Directory)?,
                Some(_) => visit(&child, Kind::Other)?,
                None => visit_inspected(&directory, &child, visit)?,
            }
        }
        Some(())
    }
}

/// Visits a path whose kind is unknown, if it exists.
fn visit_inspected(parent: &OwnedFd, path: &[u8], visit: &mut Visit<'_>) -> Option<()> {
    // The name may be a stalled mount that the job excludes, so its server is not asked.
    match mount_point::status(parent, split(path).1, true) {
        Ok(stat) if kind_of(&stat) != Some(Type::Directory) => visit(path, Kind::Other),
        Err(Errno::ENOENT) => Some(()),
        // Every search finds a directory, so this kind is safe for a name that cannot be inspected.
        Ok(_) | Err(_) => visit(path, Kind::Directory),
    }
}

/// Opens a source's directory if its contents are sent. They are not sent if the path contains a symlink, or if the
/// directory is on another file system than `top`.
pub(super) fn open(source: &Source, path: &[u8], top: Option<&[u8]>) -> Option<OwnedFd> {
    let (OpenedSource::Contents(from) | OpenedSource::Entry(from, _)) = source.open().ok()?;
    let walk = |path| beneath::walk(&from, &beneath::components(path, Links::Refuse)?, Links::Refuse).ok();
    let device = |directory: &OwnedFd| fstat(directory).ok().map(|stat| stat.st_dev);
    let directory = walk(path)?;
    let is_sent = top.is_none_or(|top| walk(top).is_some_and(|top| device(&top) == device(&directory)));
    is_sent.then_some(directory)
}
