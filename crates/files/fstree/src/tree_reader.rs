//! Opens the files of a source or destination by their entry names, in any order. `crates/fleet/order-storage` reads the pieces of
//! an order with it. It opens only regular files, and follows a symlink inside the tree only if an option asks for that.
use crate::own_files::{OWN_FILE, OwnFiles, Reserved};
use crate::paths::beneath::{self, Links};
use crate::paths::export::{Cursor, ExportDirectory};
use crate::paths::regular::is_regular;
use crate::paths::temp_name::{NameBuffer, TemporaryNames, has_temporary, object_key, split};
use crate::storage::content::Content;
use crate::storage::file_system::FileSystem;
use crate::storage::provider::Provider;
use crate::storage::stamp::FileStamp;
use dwcp_abi::wire::{FLAG_ONLY_ENTRY, check_name};
use nix::dir::Dir;
use nix::errno::Errno;
use nix::fcntl::{AtFlags, OFlag, openat};
use nix::sys::stat::{FileStat, Mode, fstat, fstatat};
use nix::unistd::{UnlinkatFlags, unlinkat};
use std::os::fd::OwnedFd;
use std::sync::Arc;

/// Reads a tree. It caches the last directory, so use a new clone for each batch of files.
///
/// The methods take an entry's name and flags. They fail with `ENXIO` if the file is not a regular file.
#[derive(Debug, Clone)]
pub struct TreeReader {
    top: Arc<Top>,
    last: Option<(Vec<u8>, Arc<OwnedFd>)>,
    /// The destination's symlinks to directories are followed.
    keeps_dirlinks: bool,
    own_files: OwnFiles,
}

#[derive(Debug)]
enum Top {
    /// The directory that a source's entry names are relative to.
    Source { directory: OwnedFd, _system: Arc<FileSystem> },
    /// The path of that directory, if the scan follows symlinks. `last` decides about a symlink that has an entry's name.
    LinkedSource { export: Option<Arc<ExportDirectory>>, path: Vec<u8>, last: Links },
    /// A source that is a provider, with its path.
    Provided { provider: Arc<dyn Provider>, path: Vec<u8> },
    /// A destination is resolved for each use, because the receiver may create it later.
    Destination { export: Option<ExportDirectory>, path: Vec<u8>, names: TemporaryNames },
}

impl TreeReader {
    pub(crate) fn of_source(directory: OwnedFd, own_files: OwnFiles) -> Self {
        // The file system stays known, so its files need no statfs(2).
        Self::new(Top::Source { _system: FileSystem::of(&directory), directory }, own_files)
    }

    pub(crate) fn of_linked_source(
        export: Option<Arc<ExportDirectory>>,
        path: Vec<u8>,
        last: Links,
        own_files: OwnFiles,
    ) -> Self {
        Self::new(Top::LinkedSource { export, path, last }, own_files)
    }

    pub(crate) fn of_provider(provider: Arc<dyn Provider>, path: Vec<u8>) -> Self {
        Self::new(Top::Provided { provider, path }, OwnFiles::default())
    }

    pub(crate) fn of_destination(
        export: Option<ExportDirectory>,
        path: Vec<u8>,
        tag: [u8; 8],
        own_files: OwnFiles,
    ) -> Self {
        Self::new(Top::Destination { export, path, names: TemporaryNames::new(tag) }, own_files)
    }

    fn new(top: Top, own_files: OwnFiles) -> Self {
        Self { top: Arc::new(top), last: None, keeps_dirlinks: false, own_files }
    }

    /// Follows a destination's symlinks to directories, as its receiver does under `--keep-dirlinks`.
    #[must_use]
    pub fn keeping_dirlinks(self) -> Self {
        Self { keeps_dirlinks: true, ..self }
    }

    /// Opens a file of a source. The stamp of the result may come from an attribute cache.
    pub fn open_content(&mut self, name: &[u8]) -> Result<Content, Errno> {
        if let Top::Provided { provider, path } = &*self.top {
            if name != split(path).1 {
                return Err(Errno::ENOENT);
            }
            return Content::of_provider(Arc::clone(provider), path);
        }
        self.open_with_status(name, 0).map(|(file, status)| Content::with_stamp(file, FileStamp::of(&status)))
    }

    pub(crate) fn has_provider(&self) -> bool {
        matches!(*self.top, Top::Provided { .. })
    }

    /// Opens the file that has the entry's final name.
    pub fn open(&mut self, name: &[u8], flags: u8) -> Result<OwnedFd, Errno> {
        self.open_with_status(name, flags).map(|(file, _)| file)
    }

    /// As [`TreeReader::open`], and also returns the open file's status, which may come from an attribute cache.
    pub fn open_with_status(&mut self, name: &[u8], flags: u8) -> Result<(OwnedFd, FileStat), Errno> {
        let (directory, leaf) = self.locate(name, flags)?;
        let (file, status) = open_file(&directory, &leaf)?;
        if self.own_files.contains(&status)
            || self.own_files.reserves(&directory, &leaf) == Some(Reserved::Own)
        {
            return Err(OWN_FILE);
        }
        Ok((file, status))
    }

    /// The status of the file that has the entry's final name. It may come from an attribute cache.
    pub fn status(&mut self, name: &[u8], flags: u8) -> Result<FileStat, Errno> {
        let (directory, leaf) = self.locate(name, flags)?;
        let status = fstatat(&directory, &*leaf, AtFlags::AT_SYMLINK_NOFOLLOW)?;
        if is_regular(&status) { Ok(status) } else { Err(Errno::ENXIO) }
    }

    /// Opens the partial file of an object at the destination.
    pub fn open_partial(&mut self, name: &[u8], flags: u8) -> Result<OwnedFd, Errno> {
        let (directory, temporary) = self.locate_partial(name, flags)?;
        open_file(&directory, &temporary).map(|(file, _)| file)
    }

    /// Removes the partial file of an object at the destination.
    pub fn remove_partial(&mut self, name: &[u8], flags: u8) -> Result<(), Errno> {
        let (directory, temporary) = self.locate_partial(name, flags)?;
        unlinkat(&directory, temporary.as_slice(), UnlinkatFlags::NoRemoveDir)
    }

    /// Whether nothing has the entry's name. For the empty name, whether the destination is missing or empty.
    pub fn is_vacant(&mut self, name: &[u8], flags: u8) -> bool {
        let is_vacant = if name.is_empty() {
            self.top.open().and_then(|top| {
                self.own_files.check_directory(&top)?;
                let mut listing =
                    Dir::openat(&top, c".", OFlag::O_DIRECTORY | OFlag::O_CLOEXEC, Mode::empty())?;
                Ok(listing.iter().flatten().all(|entry| matches!(entry.file_name().to_bytes(), b"." | b"..")))
            })
        } else {
            let located = self.locate(name, flags);
            located
                .and_then(|(parent, leaf)| fstatat(&parent, &*leaf, AtFlags::AT_SYMLINK_NOFOLLOW))
                .map(|_| false)
        };
        matches!(is_vacant, Ok(true) | Err(Errno::ENOENT))
    }

    /// Opens the tree's directory with `O_PATH`, or its nearest ancestor that exists.
    #[must_use]
    pub fn nearest_directory(&self) -> Option<OwnedFd> {
        let Top::Destination { export, path, .. } = &*self.top else { return self.top.open().ok() };
        let components = components(export.as_ref(), path).ok()?;
        (0..=components.len())
            .rev()
            .find_map(|depth| Cursor::new(export.as_ref()).ok()?.walk(&components[..depth]).ok())
            .filter(|directory| self.own_files.check_directory(directory).is_ok())
    }

    fn locate_partial(&mut self, name: &[u8], flags: u8) -> Result<(Arc<OwnedFd>, Vec<u8>), Errno> {
        let (directory, leaf) = self.locate(name, flags)?;
        let Top::Destination { names, .. } = &*self.top else { return Err(Errno::ENOENT) };
        Ok((directory, names.keyed(object_key(name, &leaf).0, &mut NameBuffer::new()).to_vec()))
    }

    /// Returns the directory that holds an entry, and the entry's name in it.
    fn locate(&mut self, name: &[u8], flags: u8) -> Result<(Arc<OwnedFd>, Vec<u8>), Errno> {
        if check_name(name).is_err() || has_temporary(name) {
            return Err(Errno::EINVAL);
        }
        if let Top::LinkedSource { export, path, last } = &*self.top {
            let components = joined(export.as_deref(), path, name)?;
            let (directory, leaf) = Cursor::new(export.as_deref())?.locate(&components, *last)?;
            self.own_files.check_entry(&directory, &leaf)?;
            return Ok((Arc::new(directory), leaf));
        }
        let (parent, leaf) = split(name);
        if let Some((_, directory)) = self.last.as_ref().filter(|(path, _)| path == parent) {
            return Ok((Arc::clone(directory), leaf.to_vec()));
        }
        let top = match (self.top.open(), &*self.top) {
            // A job's only entry takes the name of a destination that is not a directory.
            (Err(_), Top::Destination { export, path, .. })
                if flags & FLAG_ONLY_ENTRY != 0 && !beneath::names_directory(path) =>
            {
                let components = components(export.as_ref(), path)?;
                let (leaf, parents) = components.split_last().ok_or(Errno::ENOENT)?;
                let directory = Cursor::new(export.as_ref())?.walk(parents)?;
                self.own_files.check_entry(&directory, leaf)?;
                return Ok((Arc::new(directory), leaf.to_vec()));
            }
            (top, _) => top?,
        };
        let directory = Arc::new(match &*self.top {
            Top::Destination { export, path, .. } if self.keeps_dirlinks => {
                Cursor::new(export.as_ref())?.walk(&joined(export.as_ref(), path, parent)?)?
            }
            _ => beneath::open_inside(top, parent)?,
        });
        self.own_files.check_directory(&directory)?;
        self.last = Some((parent.to_vec(), Arc::clone(&directory)));
        Ok((directory, leaf.to_vec()))
    }
}

impl Top {
    fn open(&self) -> Result<OwnedFd, Errno> {
        match self {
            Self::Source { directory, .. } => beneath::walk(directory, &[], Links::Refuse),
            Self::Provided { .. } => Err(Errno::ENOTDIR),
            Self::LinkedSource { export, path, .. } => {
                Cursor::new(export.as_deref())?.walk(&components(export.as_deref(), path)?)
            }
            Self::Destination { export, path, .. } => {
                Cursor::new(export.as_ref())?.walk(&components(export.as_ref(), path)?)
            }
        }
    }
}

fn components<'a>(export: Option<&ExportDirectory>, path: &'a [u8]) -> Result<Vec<&'a [u8]>, Errno> {
    beneath::components(path, if export.is_some() { Links::Refuse } else { Links::Follow })
        .ok_or(Errno::EINVAL)
}

/// The components of a tree's path, followed by those of a path inside the tree.
fn joined<'a>(
    export: Option<&ExportDirectory>,
    path: &'a [u8],
    inside: &'a [u8],
) -> Result<Vec<&'a [u8]>, Errno> {
    let mut all = components(export, path)?;
    all.extend(beneath::components(inside, Links::Refuse).ok_or(Errno::EINVAL)?);
    Ok(all)
}

/// The type is checked first, because opening a FIFO or device has side effects.
fn open_file(directory: &OwnedFd, leaf: &[u8]) -> Result<(OwnedFd, FileStat), Errno> {
    if !is_regular(&fstatat(directory, leaf, AtFlags::AT_SYMLINK_NOFOLLOW)?) {
        return Err(Errno::ENXIO);
    }
    let flags = OFlag::O_RDONLY | OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK | OFlag::O_CLOEXEC;
    let file = match openat(directory, leaf, flags | OFlag::O_NOATIME, Mode::empty()) {
        // Only the owner may use `O_NOATIME` (open(2)).
        Err(Errno::EPERM) => openat(directory, leaf, flags, Mode::empty()),
        opened => opened,
    }?;
    let status = fstat(&file)?;
    if is_regular(&status) { Ok((file, status)) } else { Err(Errno::ENXIO) }
}
