//! Resolves the source or destination path of a job. In a peer's path, a symlink is followed only if it stays inside
//! the export.
//!
//! The kernel never follows a symlink or `..` for a peer. Each component is opened with `O_NOFOLLOW`; a link's target
//! is read and resolved here; `..` removes the last name, and the remaining names are opened again from the export's
//! directory. A concurrent rename can therefore make the resolution fail, but cannot lead it out of the export.
//!
//! The part of a target that lies outside the export (an absolute path, or a leading `..`) is only compared as text
//! with the export's own path. Nothing outside is looked up, so the result tells a peer nothing about what exists
//! there. `openat2` with `RESOLVE_BENEATH` cannot be used instead, because it rejects all absolute symlinks.
use super::beneath::{self, Links};
use super::regular::is_same;
use crate::own_files::OwnFiles;
use dwcp_sys::directory_path::directory_path;
use nix::errno::Errno;
use nix::fcntl::{OFlag, openat, readlinkat};
use nix::sys::stat::{Mode, fstat};
use std::ffi::OsStr;
use std::fs::File;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::Path;

/// The open directory of an export.
#[derive(Debug)]
pub struct ExportDirectory {
    descriptor: OwnedFd,
    /// The path in the configuration, which may contain symlinks.
    configured: Option<Vec<u8>>,
    own_files: OwnFiles,
}

impl ExportDirectory {
    /// Wraps an export's directory. An absolute symlink may refer to the export by the path `configured` or by the
    /// directory's canonical path.
    #[must_use]
    pub fn new(descriptor: OwnedFd, configured: &[u8]) -> Self {
        Self { descriptor, configured: Some(configured.to_vec()), own_files: OwnFiles::default() }
    }

    /// Keeps the jobs that use this export away from these files.
    #[must_use]
    pub fn without(self, own_files: OwnFiles) -> Self {
        Self { own_files, ..self }
    }

    pub(crate) fn own_files(&self) -> &OwnFiles {
        &self.own_files
    }

    /// A second descriptor of the same export.
    pub fn try_clone(&self) -> Result<Self, Errno> {
        let descriptor = self.descriptor.try_clone().map_err(|_| Errno::EMFILE)?;
        Ok(Self { descriptor, configured: self.configured.clone(), own_files: self.own_files.clone() })
    }

    /// Whether `directory` is the export's own directory.
    pub(crate) fn is(&self, directory: &OwnedFd) -> bool {
        matches!((fstat(self), fstat(directory)), (Ok(own), Ok(other)) if is_same(&own, &other))
    }

    fn canonical(&self) -> Option<Vec<u8>> {
        let configured = self.configured.as_deref().map(|path| Path::new(OsStr::from_bytes(path)));
        let path = directory_path(self, configured).ok()?;
        path.is_absolute().then(|| path.into_os_string().into_vec())
    }

    /// Consumes the export's own path from the start of an absolute target. `pending` holds components in reverse.
    fn enter_absolute(&self, pending: &mut Vec<Vec<u8>>) -> Result<(), Errno> {
        let mut paths = self.configured.clone().into_iter().chain(self.canonical());
        let mut enters = |path: Vec<u8>| {
            beneath::components(&path, Links::Refuse).is_some_and(|path| strip_prefix(pending, &path))
        };
        if paths.any(&mut enters) { Ok(()) } else { Err(Errno::EXDEV) }
    }

    /// Consumes the components that lead from the export's parent back into it, such as `data` in `../data/file`.
    fn enter_from_parent(&self, pending: &mut Vec<Vec<u8>>) -> Result<(), Errno> {
        let mut levels = 1;
        while pending.pop_if(|name| name == b"..").is_some() {
            levels += 1;
        }
        let canonical = self.canonical().ok_or(Errno::EXDEV)?;
        let path = beneath::components(&canonical, Links::Refuse).ok_or(Errno::EXDEV)?;
        if strip_prefix(pending, &path[path.len().saturating_sub(levels)..]) {
            Ok(())
        } else {
            Err(Errno::EXDEV)
        }
    }
}

impl From<OwnedFd> for ExportDirectory {
    fn from(descriptor: OwnedFd) -> Self {
        Self { descriptor, configured: None, own_files: OwnFiles::default() }
    }
}

impl From<File> for ExportDirectory {
    fn from(directory: File) -> Self {
        OwnedFd::from(directory).into()
    }
}

impl dwcp_sys::roots::Confined for ExportDirectory {
    fn open_directory(&self, components: &[&[u8]]) -> Result<OwnedFd, Errno> {
        Cursor::new(Some(self))?.walk(components)
    }
}

impl AsFd for ExportDirectory {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.descriptor.as_fd()
    }
}

/// A position on the way to a source or destination.
pub(crate) struct Cursor<'a> {
    /// None for a path of the local operator, in which the kernel follows all symlinks.
    export: Option<&'a ExportDirectory>,
    /// Opened with `O_PATH`.
    directory: OwnedFd,
    /// The path of `directory` below the export, without symlinks.
    names: Vec<Vec<u8>>,
    symlinks_left: u32,
    steps_left: usize,
}

impl<'a> Cursor<'a> {
    /// Starts at an export's directory, or at `/` if there is none.
    pub(crate) fn new(export: Option<&'a ExportDirectory>) -> Result<Self, Errno> {
        let directory =
            export.map_or_else(beneath::slash, |export| beneath::walk(export, &[], Links::Refuse))?;
        Ok(Self { export, directory, names: Vec::new(), symlinks_left: SYMLINKS_MAX, steps_left: STEPS_MAX })
    }

    /// The current directory.
    pub(crate) fn directory(&self) -> &OwnedFd {
        &self.directory
    }

    /// Enters all components and returns the directory at their end.
    pub(crate) fn walk(mut self, components: &[&[u8]]) -> Result<OwnedFd, Errno> {
        components.iter().try_for_each(|component| self.enter(component))?;
        Ok(self.directory)
    }

    /// Returns the directory that holds the last component, and that component. With [`Links::Follow`], a symlink there
    /// is resolved too; if it leads to a directory, the result is that directory and `.`.
    pub(crate) fn locate(mut self, components: &[&[u8]], last: Links) -> Result<(OwnedFd, Vec<u8>), Errno> {
        let (leaf, parents) = components.split_last().ok_or(Errno::ENOENT)?;
        parents.iter().try_for_each(|component| self.enter(component))?;
        let mut leaf = leaf.to_vec();
        if last == Links::Refuse {
            return Ok((self.directory, leaf));
        }
        loop {
            let target = match readlinkat(&self.directory, &leaf[..]) {
                Err(Errno::EINVAL) => break,
                target => target?.into_vec(),
            };
            self.symlinks_left = self.symlinks_left.checked_sub(1).ok_or(Errno::ELOOP)?;
            let mut components = beneath::components(&target, Links::Follow).ok_or(Errno::EINVAL)?;
            let name = components.pop_if(|_| !beneath::names_directory(&target));
            leaf = name.unwrap_or(b".").to_vec();
            let is_absolute = target.starts_with(b"/");
            if self.enter_path(&components, is_absolute).is_err() {
                // The target's parent may lie outside the export although the target is the export itself.
                components.push(&leaf);
                self.enter_path(&components, is_absolute)?;
                leaf = b".".to_vec();
            }
        }
        Ok((self.directory, leaf))
    }

    /// Enters a directory, or the directory that a symlink leads to. The position stays the same after an error.
    /// `EXDEV` means that a symlink leaves the export.
    pub(crate) fn enter(&mut self, component: &[u8]) -> Result<(), Errno> {
        self.enter_path(&[component], false)
    }

    fn enter_path(&mut self, components: &[&[u8]], is_absolute: bool) -> Result<(), Errno> {
        let Some(export) = self.export else {
            let slash = is_absolute.then(beneath::slash).transpose()?;
            self.directory =
                beneath::walk(slash.as_ref().unwrap_or(&self.directory), components, Links::Follow)?;
            return Ok(());
        };
        let mut names = self.names.clone();
        let mut directory = self.directory.try_clone().map_err(|_| Errno::EMFILE)?;
        let mut pending: Vec<Vec<u8>> = components.iter().rev().map(|component| component.to_vec()).collect();
        if is_absolute {
            export.enter_absolute(&mut pending)?;
            names.clear();
            directory = beneath::walk(export, &[], Links::Refuse)?;
        }
        while let Some(name) = pending.pop() {
            self.steps_left = self.steps_left.checked_sub(1).ok_or(Errno::ELOOP)?;
            if name == b".." {
                if names.pop().is_none() {
                    export.enter_from_parent(&mut pending)?;
                }
                self.steps_left = self.steps_left.saturating_sub(names.len());
                let parents: Vec<&[u8]> = names.iter().map(Vec::as_slice).collect();
                directory = beneath::walk(export, &parents, Links::Refuse)?;
                continue;
            }
            match openat(&directory, name.as_slice(), NO_FOLLOW, Mode::empty()) {
                Ok(child) => {
                    directory = child;
                    names.push(name);
                }
                Err(Errno::ENOTDIR | Errno::ELOOP) => {
                    let target =
                        readlinkat(&directory, name.as_slice()).map_err(|_| Errno::ENOTDIR)?.into_vec();
                    self.symlinks_left = self.symlinks_left.checked_sub(1).ok_or(Errno::ELOOP)?;
                    let components = beneath::components(&target, Links::Follow).ok_or(Errno::EINVAL)?;
                    pending.extend(components.into_iter().rev().map(<[u8]>::to_vec));
                    if target.starts_with(b"/") {
                        export.enter_absolute(&mut pending)?;
                        names.clear();
                        directory = beneath::walk(export, &[], Links::Refuse)?;
                    }
                }
                Err(errno) => return Err(errno),
            }
        }
        (self.directory, self.names) = (directory, names);
        Ok(())
    }
}

/// Removes `prefix` from components that are stored in reverse, if they start with it.
fn strip_prefix(reversed: &mut Vec<Vec<u8>>, prefix: &[&[u8]]) -> bool {
    let matches = reversed.iter().rev().take(prefix.len()).map(Vec::as_slice).eq(prefix.iter().copied());
    if matches {
        reversed.truncate(reversed.len() - prefix.len());
    }
    matches
}

const NO_FOLLOW: OFlag =
    OFlag::O_PATH.union(OFlag::O_DIRECTORY).union(OFlag::O_NOFOLLOW).union(OFlag::O_CLOEXEC);
/// The kernel's limit (path_resolution(7)).
const SYMLINKS_MAX: u32 = 40;
/// Directories that are opened for one path. A path of `PATH_MAX` bytes has at most a quarter of this many components.
const STEPS_MAX: usize = 8192;
