//! The sources of a scan: the paths that the operator or a peer specified.
use std::fmt::Debug;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use dwcp_abi::wire::{EntryHeader, EntryKind, ErrorCode};
use dwcp_outcome::Cause;
use nix::dir::Type;
use nix::errno::Errno;
use nix::sys::stat::fstat;
use nix::sys::uio::pread;

use super::provided::provided_header;
use super::source_file;
use super::source_file::SIZELESS;
use crate::error::EntryError;
use crate::metadata::{header, kind_of};
use crate::own_files::OwnFiles;
use crate::paths::beneath;
use crate::paths::beneath::Links;
use crate::paths::export::{Cursor, ExportDirectory};
use crate::paths::regular::regular_file;
use crate::paths::temp_name::{Escaped, split};
use crate::plan::ScanPlan;
use crate::storage::content::Content;
use crate::storage::provider::Provider;
use crate::storage::stamp::FileStamp;
use crate::tree_reader::TreeReader;

/// What a source's path is relative to.
#[derive(Debug, Clone)]
pub enum Base {
    /// The root of the local file system. The path is the operator's, so symlinks in it are followed.
    Local,
    /// The same for a caller who must not touch the node's own files.
    Restricted(OwnFiles),
    /// An export's directory: the path is a peer's, and symlinks on the way are followed only inside the export.
    Export(Arc<ExportDirectory>),
    /// The same for a `privileged` export, whose `trusted.*` attributes a peer may read.
    PrivilegedExport(Arc<ExportDirectory>),
    /// No file system: the source is one regular file with this provider's content, and the path only names it.
    Provided(Arc<dyn Provider>),
}

/// One path to send. `/a/b` arrives as `b`, `/a/b/` as the contents of `b`.
#[derive(Debug, Clone)]
pub struct Source {
    /// What `path` starts from.
    pub base: Base,
    /// Path of any bytes but NUL.
    pub path: Vec<u8>,
}

/// An opened source.
pub(crate) enum OpenedSource {
    /// The contents of this directory are sent.
    Contents(OwnedFd),
    /// This name in this directory is sent.
    Entry(OwnedFd, Vec<u8>),
}

impl Source {
    /// Opens the source for reading if it is a regular file.
    #[must_use]
    pub fn open_if_file(&self) -> Option<OwnedFd> {
        match self.open() {
            Ok(OpenedSource::Entry(directory, leaf)) => regular_file(&directory, &leaf),
            Ok(OpenedSource::Contents(_)) | Err(_) => None,
        }
    }

    /// Creates a reader for the files that a scan of this source lists with this plan.
    ///
    /// # Errors
    /// The code and message for the requester.
    pub fn reader(&self, plan: &ScanPlan) -> Result<TreeReader, Cause> {
        if let Base::Provided(provider) = &self.base {
            return Ok(TreeReader::of_provider(Arc::clone(provider), self.path.clone()));
        }
        let (OpenedSource::Contents(directory) | OpenedSource::Entry(directory, _)) =
            self.open().map_err(|entry_error| entry_error.cause)?;
        // The scan also follows the symlinks on the way to a listed path.
        let has_list = plan.selections.iter().any(Option::is_some);
        if !has_list && !plan.policies.walk.follows_directory_links {
            return Ok(TreeReader::of_source(directory, self.own_files()));
        }
        let export = match &self.base {
            Base::Local | Base::Restricted(_) | Base::Provided(_) => None,
            Base::Export(export) | Base::PrivilegedExport(export) => Some(Arc::clone(export)),
        };
        let path = if self.arrives_as().is_empty() { &self.path[..] } else { split(&self.path).0 };
        let last = if plan.policies.walk.follows_all_links { Links::Follow } else { Links::Refuse };
        Ok(TreeReader::of_linked_source(export, path.to_vec(), last, self.own_files()))
    }

    /// Opens the source's parent directory, or the source itself if its contents are meant.
    pub(crate) fn open(&self) -> Result<OpenedSource, EntryError> {
        let (from, links) = match &self.base {
            Base::Local | Base::Restricted(_) => (Cursor::new(None), Links::Follow),
            Base::Export(export) | Base::PrivilegedExport(export) => {
                (Cursor::new(Some(export)), Links::Refuse)
            }
            Base::Provided(_) => return Err(self.entry_error(Errno::ENOTDIR)),
        };
        let from = from.map_err(|errno| self.entry_error(errno))?;
        let Some(components) = beneath::components(&self.path, links) else {
            return Err(EntryError::new(
                ErrorCode::Forbidden,
                self.shown(),
                "a path below an export may not contain `..`",
            ));
        };
        match components.split_last() {
            Some((leaf, parents)) if !beneath::names_directory(&self.path) => {
                let parent = from.walk(parents).map_err(|errno| self.entry_error(errno))?;
                self.own_files().check_entry(&parent, leaf).map_err(|errno| self.entry_error(errno))?;
                Ok(OpenedSource::Entry(parent, leaf.to_vec()))
            }
            _ => from
                .walk(&components)
                .and_then(|directory| self.own_files().check_directory(&directory).map(|()| directory))
                .and_then(|directory| beneath::open_directory(directory, b".", Links::Refuse))
                .map(OpenedSource::Contents)
                .map_err(|errno| self.entry_error(errno)),
        }
    }

    /// Returns the directory and the name of the entry that arrives under `path`. Symlinks on the way are followed, in
    /// an export only inside it; `last` decides about the entry itself.
    pub(crate) fn locate(&self, path: &[u8], last: Links) -> Result<(OwnedFd, Vec<u8>), Errno> {
        let (export, links) = match &self.base {
            Base::Local | Base::Restricted(_) => (None, Links::Follow),
            Base::Export(export) | Base::PrivilegedExport(export) => (Some(&**export), Links::Refuse),
            Base::Provided(_) => return Err(Errno::ENOTDIR),
        };
        let mut components = beneath::components(&self.path, links).ok_or(Errno::EINVAL)?;
        components.pop_if(|_| !self.arrives_as().is_empty());
        components.extend(beneath::components(path, Links::Refuse).ok_or(Errno::EINVAL)?);
        let (parent, leaf) = Cursor::new(export)?.locate(&components, last)?;
        self.own_files().check_entry(&parent, &leaf)?;
        Ok((parent, leaf))
    }

    /// The files that must not be sent.
    pub(crate) fn own_files(&self) -> OwnFiles {
        match &self.base {
            Base::Local | Base::Provided(_) => OwnFiles::default(),
            Base::Restricted(own_files) => own_files.clone(),
            Base::Export(export) | Base::PrivilegedExport(export) => export.own_files().clone(),
        }
    }

    /// Opens the current version of the source if it is a provider.
    pub(crate) fn open_provided(&self) -> Option<Result<Content, EntryError>> {
        let Base::Provided(provider) = &self.base else { return None };
        Some(Content::of_provider(Arc::clone(provider), &self.path).map_err(|errno| self.entry_error(errno)))
    }

    /// Opens the source as a single regular file for a stream. Returns its content, and a header with its size, mode and
    /// mtime.
    ///
    /// # Errors
    /// The code and message for the requester.
    pub fn open_file(&self) -> Result<(Content, EntryHeader), Cause> {
        let refuse = |entry_error: EntryError| entry_error.cause;
        if let Some(content) = self.open_provided().transpose().map_err(refuse)? {
            let header = provided_header(EntryKind::StreamEnd, &content);
            return Ok((content, header));
        }
        let not_a_file = || {
            let text = "is not a regular file: only one file at a time can be written to a stream";
            refuse(EntryError::new(ErrorCode::Forbidden, self.shown(), text))
        };
        let (parent, name) = match self.open().map_err(refuse)? {
            OpenedSource::Entry(parent, name) => (parent, name),
            OpenedSource::Contents(_) => return Err(not_a_file()),
        };
        let failed = |errno| refuse(self.entry_error(errno));
        let file = source_file::open(&parent, &name).map_err(|errno| match errno {
            Errno::ELOOP | Errno::ENXIO => not_a_file(),
            errno => failed(errno),
        })?;
        let stat = fstat(&file).map_err(failed)?;
        if kind_of(&stat) != Some(Type::File) {
            return Err(not_a_file());
        }
        // Read the last byte, or verify that an empty file has none, because the size determines the parts of a stream.
        let last = pread(&file, &mut [0], (stat.st_size - 1).max(0)).map_err(failed)?;
        if (last > 0) != (stat.st_size > 0) {
            return Err(refuse(EntryError::new(ErrorCode::Io, self.shown(), SIZELESS)));
        }
        let size = u64::try_from(stat.st_size).unwrap_or(0);
        let header = EntryHeader { size, ..header(EntryKind::StreamEnd, &stat) };
        Ok((Content::with_stamp(file, FileStamp::of(&stat)), header))
    }

    /// Whether attributes that only root can read may be sent.
    pub(crate) fn is_privileged(&self) -> bool {
        matches!(self.base, Base::Local | Base::Restricted(_) | Base::PrivilegedExport(_) | Base::Provided(_))
    }

    /// The name under which it arrives; empty if its contents are sent.
    #[must_use]
    pub fn arrives_as(&self) -> &[u8] {
        if beneath::names_directory(&self.path) { b"" } else { split(&self.path).1 }
    }

    /// The source's last component. A failure of the whole source is reported under this name.
    #[must_use]
    pub fn name(&self) -> Vec<u8> {
        let components = beneath::components(&self.path, Links::Follow).unwrap_or_default();
        match components.last() {
            Some(&name) if dwcp_abi::wire::check_name(name).is_ok() => name.to_vec(),
            _ => b"source".to_vec(),
        }
    }

    fn entry_error(&self, errno: Errno) -> EntryError {
        tracing::debug!(path = %Escaped(&self.path), %errno, "source cannot be opened");
        self.refused(errno, "open it to read")
    }

    /// The error of a system call that tried to `action` the source.
    pub(crate) fn refused(&self, errno: Errno, action: &str) -> EntryError {
        let mut entry_error = EntryError::resolving(errno, action, self.shown());
        if errno == Errno::ENOENT && self.path.iter().any(|byte| b"*?[".contains(byte)) {
            entry_error.cause.reason.push_str(NO_PATTERN);
        }
        entry_error
    }

    /// Its name in messages. A peer's path is relative to an export, and empty for the export itself.
    #[must_use]
    pub fn shown(&self) -> &[u8] {
        if self.path.is_empty() { b"the export" } else { &self.path }
    }
}

/// A shell cannot expand a pattern at the peer and passes it on unchanged.
const NO_PATTERN: &str = "; a source cannot contain wildcards: name its directory and select files with filters, as in \
    --include '*.tar' --exclude '*' PEER:DIR/";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_names_the_export_if_it_is_requested_as_a_file() {
        let export = tempfile::tempdir().unwrap();
        let directory = OwnedFd::from(std::fs::File::open(export.path()).unwrap());
        let source = Source { base: Base::Export(Arc::new(directory.into())), path: Vec::new() };
        let cause = source.open_file().unwrap_err();
        let text = cause.to_string();
        assert_eq!(cause.code(), ErrorCode::Forbidden);
        assert!(text.starts_with("the export: is not a regular file"), "{text}");
    }

    #[test]
    fn file_with_a_false_size_is_not_streamed_as_empty() {
        let open = |path: &[u8]| Source { base: Base::Local, path: path.to_vec() }.open_file();
        let cause = open(b"/proc/version").unwrap_err();
        let text = cause.to_string();
        assert_eq!(cause.code(), ErrorCode::Io);
        assert!(text.starts_with("/proc/version: its reported size does not match its content"), "{text}");
        let directory = tempfile::tempdir().unwrap();
        for content in ["", "x"] {
            let path = directory.path().join("file");
            std::fs::write(&path, content).unwrap();
            let (_, header) = open(path.as_os_str().as_encoded_bytes()).unwrap();
            assert_eq!(header.size, content.len() as u64);
        }
    }
}
