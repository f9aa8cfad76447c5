//! Creates the partial file of a large file, or reopens the one that an earlier attempt left. This needs no state of the
//! receiver, so many can be opened at the same time.
use std::fmt::Debug;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use dwcp_abi::disk::PartialLayout;
use dwcp_abi::wire::{Entry, EntryHeader};
use nix::errno::Errno;
use nix::fcntl::{OFlag, openat};
use nix::sys::stat::{Mode, fstat};
use nix::unistd::ftruncate;

use super::takeover::take_over;
use crate::destination::dir_cache::Directory;
use crate::destination::files::{Access, create_exclusive, remove};
use crate::destination::orphans::{Leftover, Outdated};
use crate::metadata::Policy;
use crate::paths::regular::is_regular;
use crate::paths::temp_name::{Escaped, NameBuffer, TemporaryNames, object_key};
use crate::storage::bulk::writer::Filling;
use crate::storage::extents::{Zeros, clear_outside};
use crate::storage::file_system::is_smb;
use crate::storage::resume_map;
use crate::storage::resume_map::{MapFile, Partial, ResumeRejected, Resumed};
use crate::storage::target::Target;

/// An open partial file.
#[derive(Debug, Clone)]
pub struct OpenPartial {
    /// The file. Everything outside `held` is a hole.
    pub file: Arc<OwnedFd>,
    /// The ordered ranges of whole chunks that an earlier attempt has written. With
    /// a caller that verifies the content, this is the whole file if the file already existed.
    pub held: Vec<(u64, u64)>,
    /// The resume map in which writes are recorded. `None` if the file cannot be resumed.
    pub partial: Option<Arc<Partial>>,
    /// Whether its file system survives a power loss.
    pub is_persistent: bool,
    /// The regular file that it will replace, if that is wanted as a baseline. Close it before the commit: an SMB server
    /// refuses to replace an open file, and NFS keeps it under another name.
    pub old_version: Option<Arc<OwnedFd>>,
    /// Whether pages of zeros are written or skipped.
    pub zeros: Zeros,
    /// Whether it is on an SMB mount.
    pub is_on_smb: bool,
}

impl OpenPartial {
    /// Creates the writer of the file, which will have `size` bytes. All its content must pass through that one writer.
    #[must_use]
    pub fn target(&self, size: u64, filling: Filling) -> Target {
        Target::of_partial(Arc::clone(&self.file), size, filling, self.zeros, self.partial.clone())
    }

    fn new(holder: &Directory, file: Arc<OwnedFd>, held: Vec<(u64, u64)>, partial: Option<Partial>) -> Self {
        Self {
            file,
            held,
            partial: partial.map(Arc::new),
            is_persistent: false,
            old_version: None,
            zeros: Zeros::Written,
            is_on_smb: is_smb(holder.capabilities.kind),
        }
    }
}

/// How the temporary name of an object is derived.
#[derive(Debug, Clone, Copy)]
pub(super) enum Temporary {
    /// From a hash of its path, so that the next attempt finds it.
    Keyed(u128),
    Numbered(u64),
}

impl Temporary {
    pub(super) fn name<'a>(self, names: &TemporaryNames, space: &'a mut NameBuffer) -> &'a [u8] {
        match self {
            Self::Keyed(key) => names.keyed(key, space),
            Self::Numbered(number) => names.object(number, space),
        }
    }

    /// The name of a separate resume map. It looks like another object's, so it is cleaned up in the same way.
    pub(super) fn map_name<'a>(self, names: &TemporaryNames, space: &'a mut NameBuffer) -> Option<&'a [u8]> {
        match self {
            Self::Keyed(key) => Some(names.keyed(!key, space)),
            Self::Numbered(_) => None,
        }
    }
}

/// A partial file to open.
pub(crate) struct Request<'a> {
    pub(crate) entry: &'a Entry<'a>,
    /// The directory of the partial file.
    pub(crate) holder: Arc<Directory>,
    /// The object's final name.
    pub(crate) leaf: &'a [u8],
    pub(crate) mode: Mode,
}

/// The mode of a temporary file in `directory`. Without chmod, the file keeps the mode that it is created with.
pub(crate) fn creation_mode(directory: &Directory, policy: Policy, header: &EntryHeader) -> Mode {
    let final_mode = if directory.writes().chmod { Mode::empty() } else { policy.creation_mode(header) };
    final_mode | Mode::S_IRUSR | Mode::S_IWUSR
}

/// What the opening of partial files has found.
#[derive(Debug, Default)]
pub(super) struct Findings {
    /// The number of earlier files that cannot be resumed because their sources have changed.
    pub(super) changed: u64,
    pub(super) outdated: Vec<Outdated>,
}

impl Request<'_> {
    /// Opens the file. `leftovers` are the files of other runs in its directory that it may continue.
    pub(super) fn open(
        &self,
        names: &TemporaryNames,
        temporary: Temporary,
        caller_verifies: bool,
        leftovers: &[Leftover],
        findings: &mut Findings,
    ) -> Result<OpenPartial, Errno> {
        let Self { entry, ref holder, leaf, mode } = *self;
        let Entry { header, name: path, extra, .. } = *entry;
        let hash = object_key(path, leaf).1;
        let mut space = NameBuffer::new();
        let name = temporary.name(names, &mut space);
        let is_mapped = matches!(temporary, Temporary::Keyed(_)) && !caller_verifies;
        let mut map_space = NameBuffer::new();
        let has_separate_map =
            is_mapped && PartialLayout::of(header.size).is_some() && holder.writes().fills_holes;
        let map_name = if has_separate_map { temporary.map_name(names, &mut map_space) } else { None };
        let file_names = FileNames { data: name, map: map_name };
        if is_mapped {
            findings.outdated.extend(take_over(self, file_names, leftovers));
        }
        let resumed = if is_mapped && !(holder.was_missing(name) && leftovers.is_empty()) {
            find(holder, file_names, &header, path, hash, &mut findings.changed)?
        } else {
            None
        };
        // If the old file holds no chunks, a new one costs nothing and has no stale data.
        let resumed = resumed.filter(|found| !found.held.is_empty());
        let zeros = Zeros::of(header.size, extra);
        let mut open_partial = match resumed {
            Some(Resumed { partial, held }) => {
                let file = Arc::clone(partial.file());
                // Data that was written but not recorded in the map must be cleared. It would otherwise remain wherever
                // pages of zeros are skipped.
                let is_clear = clear_outside(&file, &held, header.size).is_ok();
                let zeros = if is_clear { zeros } else { Zeros::Written };
                OpenPartial { zeros, ..OpenPartial::new(holder, file, held, Some(partial)) }
            }
            None if caller_verifies => {
                OpenPartial { zeros, ..open_unmapped(holder, name, mode, header.size)? }
            }
            None => OpenPartial { zeros, ..make(holder, file_names, mode, &header, hash)? },
        };
        if open_partial.partial.as_deref().is_some_and(Partial::has_separate_map) {
            open_partial.zeros = Zeros::Overwritten;
        }
        Ok(open_partial)
    }
}

/// The temporary names of one object.
#[derive(Debug, Clone, Copy)]
pub(super) struct FileNames<'a> {
    pub(super) data: &'a [u8],
    /// Present if the resume map needs a file of its own.
    pub(super) map: Option<&'a [u8]>,
}

/// Opens the partial file of an earlier attempt if its source is unchanged.
///
/// # Errors
/// The file could be resumed, but its disk has no space for the map.
fn find(
    directory: &Directory,
    names: FileNames<'_>,
    header: &EntryHeader,
    path: &[u8],
    hash: [u8; 32],
    changed: &mut u64,
) -> Result<Option<Resumed>, Errno> {
    // `O_NONBLOCK`, in case the name is a FIFO.
    let flags = OFlag::O_RDWR | OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK | OFlag::O_CLOEXEC;
    let Ok(file) = openat(directory, names.data, flags, Mode::empty()) else { return Ok(None) };
    // Without a separate map, the file may have a trailer from an older release, or be complete.
    let separate = names.map.and_then(|name| openat(directory, name, flags, Mode::empty()).ok());
    let separate =
        separate.filter(|map| fstat(map).is_ok_and(|stat| is_regular(&stat) && stat.st_nlink == 1));
    let map_file = separate.map_or(MapFile::Trailer, MapFile::separate);
    // If another user owns the file, that user could change it after it has been verified.
    let is_own = fstat(&file).is_ok_and(|stat| directory.is_own(&stat));
    let found = if is_own {
        Partial::find(file, map_file, header, hash, resume_map::boot())
    } else {
        Err(ResumeRejected::Unreadable)
    };
    match found {
        Ok(found) => {
            let held: u64 = found.held.iter().map(|(start, end)| end - start).sum();
            tracing::info!(path = %Escaped(path), held, size = header.size, "resuming a partial file");
            Ok(Some(found))
        }
        Err(ResumeRejected::Changed) => {
            tracing::info!(path = %Escaped(path), "the source has changed since an earlier attempt; restarting the file");
            *changed += 1;
            Ok(None)
        }
        Err(ResumeRejected::Unreadable) => {
            tracing::warn!(path = %Escaped(path), "cannot resume the partial file; restarting it");
            Ok(None)
        }
        Err(ResumeRejected::NoSpace(errno)) => Err(errno),
    }
}

/// Creates a partial file, with a resume map if possible.
pub(super) fn make(
    directory: &Directory,
    names: FileNames<'_>,
    mode: Mode,
    header: &EntryHeader,
    hash: [u8; 32],
) -> Result<OpenPartial, Errno> {
    let name = names.data;
    // An old map must be gone before the new file exists, or it would describe data that the file lacks.
    let map_file = names.map.map_or(Ok(MapFile::Trailer), |map_name| {
        create_exclusive(directory, map_name, mode, Access::ReadWrite).map(MapFile::separate)
    });
    let file = create_exclusive(directory, name, mode, Access::ReadWrite)?;
    let file = Arc::new(file);
    let partial = match map_file
        .and_then(|map_file| Partial::create(&file, map_file, header, hash, resume_map::boot()))
    {
        Ok(partial) => partial,
        Err(errno) => {
            tracing::debug!(%errno, "cannot create the resume map of a partial file");
            None
        }
    };
    if partial.is_none() {
        names.map.into_iter().for_each(|map_name| remove(directory, map_name));
        let size = i64::try_from(header.size).map_err(|_| Errno::EFBIG);
        size.and_then(|size| ftruncate(&file, size)).inspect_err(|_| remove(directory, name))?;
    }
    Ok(OpenPartial::new(directory, file, Vec::new(), partial))
}

/// Opens the partial file of an object that has no resume map, or creates it.
fn open_unmapped(directory: &Directory, name: &[u8], mode: Mode, size: u64) -> Result<OpenPartial, Errno> {
    let length = i64::try_from(size).map_err(|_| Errno::EFBIG)?;
    let flags = OFlag::O_RDWR | OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK | OFlag::O_CLOEXEC;
    // Another user or another name could change the file after it has been verified.
    let is_usable =
        |stat| is_regular(&stat) && directory.is_own(&stat) && stat.st_nlink == 1 && stat.st_size == length;
    let (file, held) = match openat(directory, name, flags, Mode::empty()) {
        Ok(file) if fstat(&file).is_ok_and(is_usable) => (file, vec![(0, size)]),
        Ok(_) | Err(_) => {
            let file = create_exclusive(directory, name, mode, Access::ReadWrite)?;
            ftruncate(&file, length).inspect_err(|_| remove(directory, name))?;
            (file, Vec::new())
        }
    };
    Ok(OpenPartial::new(directory, Arc::new(file), held, None))
}
