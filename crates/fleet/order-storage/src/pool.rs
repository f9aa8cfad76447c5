//! Stored copies of data sets. Each has its own directory in a pool:
//!
//! ```text
//! .dwcp-owner     the fingerprint of the only node that may use the pool
//! NAME/rule       written first; it marks the directory as a copy
//! NAME/data/      the tree
//! NAME/manifest   written last; it marks the copy as complete, and its mtime is the time of the last verification
//! ```
//! Every name is opened relative to an open directory without following symlinks, so nothing outside is touched.
mod owner;
mod stored_copy;

use std::fs::{File, TryLockError};
use std::io::{self, Read as _, Write as _};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use dwcp_abi::disk::RULE_MAGIC;
use dwcp_abi::wire::{ErrorCode, check_name};
use dwcp_fstree::{ExportDirectory, Root, remove_contents, remove_entry};
use nix::dir::Dir;
use nix::errno::Errno;
use nix::fcntl::{OFlag, openat, renameat};
use nix::sys::stat::{Mode, futimens, mkdirat};
use nix::sys::time::TimeSpec;
use nix::unistd::{UnlinkatFlags, fsync, unlinkat};

use crate::error::Error;
use crate::holder::ManifestId;
use crate::manifest::Manifest;
pub use stored_copy::{Damage, Fault, StoredCopy};

/// The limit on a copy's rule.
pub const RULE_BYTES_MAX: usize = 16 << 10;

/// An export that holds stored copies.
#[derive(Debug, Clone)]
pub struct Pool(Arc<ExportDirectory>);

/// One copy in a pool.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CopyInfo {
    /// The name of its directory.
    pub name: String,
    /// The rule that it was stored with. The caller must verify it.
    pub rule: Vec<u8>,
    /// The root of its manifest, or `None` if the copy is incomplete.
    pub root: Option<[u8; 32]>,
    /// When it was last verified in full, in milliseconds since the Unix epoch, or 0 if it is incomplete.
    pub verified_ms: u64,
    /// The total size of its files, or 0 if it is incomplete.
    pub bytes: u64,
    /// The number of its files, or 0 if it is incomplete.
    pub files: u64,
}

impl Pool {
    /// Wraps the pool's directory.
    #[must_use]
    pub fn new(export: Arc<ExportDirectory>) -> Self {
        Self(export)
    }

    /// Lists the copies by name, and ignores everything else in the pool. The data is not verified.
    ///
    /// # Errors
    /// The pool cannot be read, or has too many copies.
    pub fn list(&self) -> Result<Vec<CopyInfo>, Error> {
        let failed = |errno| Error::system(errno, "list it", b"the pool");
        let mut copies = Vec::new();
        for entry in Dir::openat(&*self.0, c".", DIRECTORY, Mode::empty()).map_err(failed)?.iter() {
            let entry = entry.map_err(failed)?;
            let Ok(name) = entry.file_name().to_str() else { continue };
            copies
                .extend(self.directory(name).ok().flatten().and_then(|directory| describe(name, &directory)));
            if copies.len() > COPIES_MAX {
                let text =
                    format!("the pool exceeds the limit of {COPIES_MAX} copies; remove some data sets");
                return Err(Error::new(ErrorCode::Busy, text));
            }
        }
        copies.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(copies)
    }

    /// Opens a complete copy to serve or verify it.
    ///
    /// # Errors
    /// The copy is missing or incomplete, or its manifest is damaged or has another root.
    pub fn open(&self, name: &str, root: [u8; 32]) -> Result<StoredCopy, Fault> {
        let (directory, file) = self.open_manifest(name)?;
        if Manifest::read_head(&file).is_some_and(|head| head.root != root) {
            let text = format!("{name:?}: the copy belongs to another data set; remove the copy");
            return Err(Error::new(ErrorCode::Integrity, text).into());
        }
        let manifest_file = file.try_clone().map_err(|error| failure(error, "open the copy", name))?;
        let manifest = Manifest::load(file, ManifestId::Root(root));
        StoredCopy::new(directory, manifest, manifest_file)
    }

    /// Records that the whole copy has just been verified.
    ///
    /// # Errors
    /// The copy is missing or incomplete, or the pool is read-only.
    pub fn mark_verified(&self, name: &str) -> Result<(), Error> {
        let (_, manifest) = self.open_manifest(name)?;
        futimens(&manifest, &TimeSpec::UTIME_NOW, &TimeSpec::UTIME_NOW)
            .map_err(|errno| failure(errno, "record the verification of the copy", name))
    }

    /// Removes a copy, if it exists. The manifest is removed first, so an interrupted removal leaves an incomplete copy.
    ///
    /// # Errors
    /// The name belongs to something other than a copy, or an entry cannot be removed.
    pub fn remove(&self, name: &str) -> Result<(), Error> {
        let Some(directory) = self.directory(name)? else { return Ok(()) };
        if read_rule(&directory).is_none() && !is_unused(&directory) {
            return Err(not_a_copy(name));
        }
        let remove = || {
            remove_entry(&directory, MANIFEST.as_bytes())?;
            fsync(&directory)?;
            remove_contents(&directory, RULE)?;
            remove_entry(&directory, RULE.as_bytes())?;
            unlinkat(&*self.0, name, UnlinkatFlags::RemoveDir)?;
            self.sync()
        };
        remove().map_err(|errno| failure(errno, "remove the copy", name))
    }

    /// Creates the directory of a copy, or opens it to continue or repair the copy.
    pub(crate) fn begin(&self, name: &str, rule: &[u8]) -> Result<IncomingCopy, Error> {
        if rule.len() > RULE_BYTES_MAX {
            let text = format!("the data set's rule exceeds the limit of {RULE_BYTES_MAX} bytes");
            return Err(Error::new(ErrorCode::Protocol, text));
        }
        let failed = |error: io::Error| failure(error, "create the copy", name);
        if self.directory(name)?.is_none() {
            let made = mkdirat(&*self.0, name, Mode::from_bits_truncate(0o777)).and_then(|()| self.sync());
            made.map_err(|errno| failed(errno.into()))?;
        }
        let directory = self.directory(name)?.ok_or_else(|| failed(Errno::ENOENT.into()))?;
        if read_rule(&directory).is_none() && !is_unused(&directory) {
            return Err(not_a_copy(name));
        }
        let root = describe(name, &directory).and_then(|copy| copy.root);
        if root.is_none() {
            // The receiver of an earlier order may still be removing its incomplete copy. The lock lasts as long as
            // `directory` is open (flock(2)).
            if let Err(TryLockError::WouldBlock) =
                File::from(directory.try_clone().map_err(failed)?).try_lock()
            {
                return Err(Error::new(
                    ErrorCode::Again,
                    format!("{name:?}: an earlier order still uses the copy"),
                ));
            }
            replace(&directory, RULE, |mut file| file.write_all(&[&RULE_MAGIC, rule].concat()))
                .map_err(failed)?;
        }
        Ok(IncomingCopy { pool: self.clone(), name: name.to_owned(), directory, root })
    }

    /// Opens the directory and the manifest of a complete copy.
    fn open_manifest(&self, name: &str) -> Result<(OwnedFd, File), Error> {
        let missing = || {
            Error::new(ErrorCode::NotFound, format!("{name:?}: the pool has no complete copy of this name"))
        };
        let directory = self.directory(name)?.ok_or_else(missing)?;
        let manifest = open_file(&directory, MANIFEST).map_err(|_| missing())?;
        Ok((directory, manifest))
    }

    /// Opens the directory of a copy. Returns `None` if nothing has the name.
    fn directory(&self, name: &str) -> Result<Option<OwnedFd>, Error> {
        if check_name(name.as_bytes()).is_err() || name.contains('/') {
            return Err(Error::new(
                ErrorCode::Forbidden,
                format!("{name:?}: the name of a copy must be one file name"),
            ));
        }
        match openat(&*self.0, name, DIRECTORY, Mode::empty()) {
            Ok(directory) => Ok(Some(directory)),
            Err(Errno::ENOENT) => Ok(None),
            Err(Errno::ENOTDIR | Errno::ELOOP) => Err(not_a_copy(name)),
            Err(errno) => Err(failure(errno, "open the copy", name)),
        }
    }

    fn sync(&self) -> Result<(), Errno> {
        fsync(openat(&*self.0, c".", DIRECTORY, Mode::empty())?)
    }
}

/// The directory of a copy that a receiver fills.
#[derive(Debug)]
pub(crate) struct IncomingCopy {
    pool: Pool,
    name: String,
    directory: OwnedFd,
    /// The root of the complete copy that the directory already had.
    root: Option<[u8; 32]>,
}

impl IncomingCopy {
    pub(crate) fn destination(&self) -> Result<Root, Error> {
        self.directory.try_clone().map(data_root).map_err(|error| failure(error, "open the copy", &self.name))
    }

    /// Refuses to overwrite a complete copy of another data set.
    pub(crate) fn admit(&self, root: [u8; 32]) -> Result<(), Error> {
        if self.root.is_none_or(|existing| existing == root) {
            return Ok(());
        }
        let text =
            format!("{:?}: the pool has another data set under this name; remove that one first", self.name);
        Err(Error::new(ErrorCode::Forbidden, text))
    }

    /// Marks the copy as complete. Its data must be durable.
    pub(crate) fn complete(&self, manifest: &Manifest) -> Result<(), Error> {
        let written = replace(&self.directory, MANIFEST, |file| manifest.copy_to(file));
        written.map_err(|error| failure(error, "store the copy's manifest", &self.name))
    }

    pub(crate) fn remove_if_incomplete(&self) {
        if matches!(open_file(&self.directory, MANIFEST), Err(Errno::ENOENT))
            && let Err(error) = self.pool.remove(&self.name)
        {
            tracing::warn!(%error, "cannot remove an incomplete copy");
        }
    }
}

fn data_root(directory: OwnedFd) -> Root {
    Root::Export { directory: directory.into(), destination: b"data/".to_vec() }
}

fn describe(name: &str, directory: &OwnedFd) -> Option<CopyInfo> {
    let rule = read_rule(directory)?;
    let manifest = open_file(directory, MANIFEST).ok();
    let head = manifest.as_ref().and_then(Manifest::read_head);
    let verified_ms = manifest.as_ref().map_or(0, verified_ms);
    let (bytes, files) = head.as_ref().map_or((0, 0), |head| (head.bytes, head.files));
    Some(CopyInfo {
        name: name.to_owned(),
        rule,
        root: head.map(|head| head.root),
        verified_ms,
        bytes,
        files,
    })
}

/// A receiver writes the manifest after it has verified every piece, and [`Pool::mark_verified`] touches it.
fn verified_ms(manifest: &File) -> u64 {
    let modified = manifest.metadata().and_then(|metadata| metadata.modified()).unwrap_or(UNIX_EPOCH);
    modified.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}

fn read_rule(directory: &OwnedFd) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    open_file(directory, RULE)
        .ok()?
        .take((RULE_MAGIC.len() + RULE_BYTES_MAX) as u64)
        .read_to_end(&mut bytes)
        .ok()?;
    bytes.strip_prefix(&RULE_MAGIC).map(<[u8]>::to_vec)
}

/// Whether a directory is empty, apart from what a crash during its creation can leave.
fn is_unused(directory: &OwnedFd) -> bool {
    let is_leftover = |name: &[u8]| matches!(name, b"." | b"..") || name == TEMPORARY.as_bytes();
    Dir::openat(directory, c".", DIRECTORY, Mode::empty()).is_ok_and(|mut listing| {
        listing.iter().all(|entry| entry.is_ok_and(|entry| is_leftover(entry.file_name().to_bytes())))
    })
}

fn open_file(directory: impl AsFd, name: &str) -> Result<File, Errno> {
    openat(directory, name, OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK | OFlag::O_CLOEXEC, Mode::empty())
        .map(File::from)
}

/// Writes a file atomically and durably.
fn replace(directory: &OwnedFd, name: &str, write: impl FnOnce(&File) -> io::Result<()>) -> io::Result<()> {
    remove_entry(directory, TEMPORARY.as_bytes())?;
    let flags = OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_CLOEXEC;
    let file = File::from(openat(directory, TEMPORARY, flags, Mode::S_IRUSR | Mode::S_IWUSR)?);
    write(&file)?;
    file.sync_all()?;
    renameat(directory, TEMPORARY, directory, name)?;
    Ok(fsync(directory)?)
}

fn failure(error: impl Into<io::Error>, action: &str, name: &str) -> Error {
    Error::system(error, action, name.as_bytes())
}

fn not_a_copy(name: &str) -> Error {
    Error::new(
        ErrorCode::Forbidden,
        format!("{name:?}: this entry of the pool is not a stored copy; move it out of the pool"),
    )
}

const RULE: &str = "rule";
const MANIFEST: &str = "manifest";
const TEMPORARY: &str = ".dwcp-new";
const DIRECTORY: OFlag = OFlag::O_DIRECTORY.union(OFlag::O_NOFOLLOW).union(OFlag::O_CLOEXEC);
const COPIES_MAX: usize = 65_536;
