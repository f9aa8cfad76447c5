//! A complete copy in a pool. It serves the pieces of its original manifest, and compares its files with that manifest.
use std::fs::File;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::FileExt as _;
use std::sync::Mutex;

use dwcp_abi::wire::{Entry, EntryKind, ErrorCode};
use dwcp_fstree::{Escaped, TreeReader, open_inside};
use dwcp_sys::clock::monotonic_ns;
use nix::errno::Errno;
use nix::fcntl::{AtFlags, readlinkat};
use nix::sys::stat::{SFlag, fstatat};

use super::{data_root, read_rule, verified_ms};
use crate::buffers::PieceBuffer;
use crate::error::Error;
use crate::holder::{Encoding, Holder, Status};
use crate::manifest::{Extent, Manifest, Piece};
use crate::{block, lock};

/// A complete copy.
#[derive(Debug)]
pub struct StoredCopy {
    directory: OwnedFd,
    manifest: Manifest,
    /// The file of `manifest`, whose mtime is the time of the last verification.
    manifest_file: File,
    reader: TreeReader,
    /// The damage that serving has found since the last call of [`Self::take_damage`].
    found: Mutex<Option<Damage>>,
}

/// A difference between a copy and its manifest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Damage {
    /// Names the files that are affected.
    pub text: String,
    /// The copy's [`super::CopyInfo::verified_ms`]. A repair changes that time, and so outdates the damage.
    pub verified_ms: u64,
    /// When it was found, as [`monotonic_ns`].
    pub found_ns: u64,
}

/// Why a copy cannot be read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fault {
    /// The copy is damaged.
    Damaged(Damage),
    /// The cause says nothing about the copy's content, such as a lack of descriptors.
    Failed(Error),
}

impl From<Error> for Fault {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

impl From<Fault> for Error {
    fn from(fault: Fault) -> Self {
        match fault {
            Fault::Damaged(damage) => {
                Self::new(ErrorCode::Integrity, format!("the copy is damaged: {}", damage.text))
            }
            Fault::Failed(error) => error,
        }
    }
}

/// Whether a read may be served from the page cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Cache {
    Use,
    Bypass,
}

impl StoredCopy {
    pub(super) fn new(directory: OwnedFd, manifest: Manifest, manifest_file: File) -> Result<Self, Fault> {
        let failed = |error: std::io::Error| Error::system(error, "open it", b"the copy");
        let root = data_root(directory.try_clone().map_err(failed)?);
        let reader = root.reader([0; 8]).map_err(|errno| failed(errno.into()))?;
        let copy = Self { directory, manifest, manifest_file, reader, found: Mutex::default() };
        if !copy.manifest.tail().is_complete {
            return Err(copy.damaged("the manifest is truncated or corrupt".to_owned()));
        }
        Ok(copy)
    }

    /// Whether this rule is stored next to the data. Without its rule, a directory is not listed as a copy.
    #[must_use]
    pub fn has_rule(&self, rule: &[u8]) -> bool {
        read_rule(&self.directory).is_some_and(|stored| stored == rule)
    }

    /// Checks that every entry exists with its type, size and link target. It reads no content.
    ///
    /// # Errors
    /// The damage names the first few entries that differ, and counts the others.
    pub fn verify_entries(&self) -> Result<(), Fault> {
        let mut named = Vec::new();
        let mut unnamed = 0_u64;
        for number in 1..self.manifest.tail().segments {
            let segment = self.manifest.segment(number)?;
            // A large file that continues from the preceding segment is listed in both.
            let repeated = usize::from(segment.start.offset != 0);
            for entry in segment.entries().skip(repeated) {
                match self.verify_entry(&entry) {
                    Ok(()) => {}
                    Err(Fault::Damaged(damage)) if named.len() < NAMED_MAX => named.push(damage.text),
                    Err(Fault::Damaged(_)) => unnamed += 1,
                    Err(failed @ Fault::Failed(_)) => return Err(failed),
                }
            }
        }
        if unnamed > 0 {
            named.push(format!("and {unnamed} more"));
        }
        if named.is_empty() { Ok(()) } else { Err(self.damaged(named.join(", "))) }
    }

    /// Reads a piece from the disk, bypassing the page cache, and returns its length if it is intact.
    ///
    /// # Errors
    /// The piece is damaged or cannot be read at present, or the manifest has no such piece.
    pub fn verify_piece(&self, piece: u32) -> Result<u32, Fault> {
        let segment = self.manifest.segment_of(piece)?;
        let piece = segment.piece(piece);
        self.read(&piece, Cache::Bypass, &mut vec![0; piece.length as usize]).map(|()| piece.length)
    }

    /// Returns the damage that [`Holder::read_block`] has found since the last call. It performs no I/O.
    pub fn take_damage(&self) -> Option<Damage> {
        lock(&self.found).take()
    }

    fn verify_entry(&self, entry: &Entry<'_>) -> Result<(), Fault> {
        let expected_type = match entry.header.kind {
            // The empty name stands for `data` itself, which every other entry needs anyway.
            EntryKind::Directory if !entry.name.is_empty() => SFlag::S_IFDIR,
            EntryKind::Object | EntryKind::HardLink => SFlag::S_IFREG,
            EntryKind::Symlink => SFlag::S_IFLNK,
            // A receiver creates nothing for the other kinds, or may omit them.
            _ => return Ok(()),
        };
        let unreadable = |errno| self.unreadable(entry, errno);
        let path = [b"data/", entry.name].concat();
        let slash = path.iter().rposition(|byte| *byte == b'/').expect("the path starts with a directory");
        let leaf = &path[slash + 1..];
        let parent = open_inside(&self.directory, &path[..slash]).map_err(unreadable)?;
        let stat = fstatat(&parent, leaf, AtFlags::AT_SYMLINK_NOFOLLOW).map_err(unreadable)?;
        if SFlag::from_bits_truncate(stat.st_mode) & SFlag::S_IFMT != expected_type {
            return Err(self.differs(entry, "has another type"));
        }
        if entry.header.kind == EntryKind::Object && stat.st_size.unsigned_abs() != entry.header.size {
            return Err(self.differs(entry, "has another size"));
        }
        if entry.header.kind == EntryKind::Symlink
            && readlinkat(&parent, leaf).map_err(unreadable)?.as_bytes() != entry.content
        {
            return Err(self.differs(entry, "has another target"));
        }
        Ok(())
    }

    /// Returns the verified content of a piece.
    fn read(&self, piece: &Piece<'_>, cache: Cache, plain: &mut [u8]) -> Result<(), Fault> {
        let mut reader = self.reader.clone();
        for extent in &piece.extents {
            self.read_extent(&mut reader, extent, cache, &mut plain[extent.range.clone()])?;
        }
        if self.manifest.head()?.matches(piece, plain) {
            return Ok(());
        }
        // Small files share a piece and its digest, so the digest cannot show which of them differs.
        Err(match &piece.extents[..] {
            [first, .., last] => self.damaged(format!(
                "one of the {} files from {} to {} has other content",
                piece.extents.len(),
                shown(&first.entry),
                shown(&last.entry)
            )),
            only => self.differs(&only[0].entry, "has other content"),
        })
    }

    fn read_extent(
        &self,
        reader: &mut TreeReader,
        extent: &Extent<'_>,
        cache: Cache,
        out: &mut [u8],
    ) -> Result<(), Fault> {
        let entry = &extent.entry;
        let file = reader.open(entry.name, 0).map_err(|errno| self.unreadable(entry, errno))?;
        if cache == Cache::Bypass {
            // If the file system ignores or refuses the advice, a cached read is the best that it offers.
            let _dropped = dwcp_fstree::drop_cached_range(&file, extent.file_range(), entry.header.size);
        }
        File::from(file).read_exact_at(out, extent.offset).map_err(|error| match error.raw_os_error() {
            Some(code) => self.unreadable(entry, Errno::from_raw(code)),
            None => self.differs(entry, "is truncated"),
        })
    }

    fn unreadable(&self, entry: &Entry<'_>, errno: Errno) -> Fault {
        match errno {
            // These describe the process or the connection to the storage, so the next attempt may succeed.
            Errno::EMFILE
            | Errno::ENFILE
            | Errno::ENOMEM
            | Errno::EINTR
            | Errno::EAGAIN
            | Errno::ESTALE
            | Errno::ENOTCONN
            | Errno::ETIMEDOUT => Error::system(errno, "read it", entry.name).into(),
            Errno::ENOENT | Errno::ENOTDIR => self.differs(entry, "is missing"),
            _ => self.differs(entry, &format!("cannot be read ({})", errno.desc())),
        }
    }

    fn differs(&self, entry: &Entry<'_>, how: &str) -> Fault {
        self.damaged(format!("{} {how}", shown(entry)))
    }

    fn damaged(&self, text: String) -> Fault {
        Fault::Damaged(Damage {
            text,
            verified_ms: verified_ms(&self.manifest_file),
            found_ns: monotonic_ns(),
        })
    }
}

impl Holder for StoredCopy {
    fn status(&self) -> Status {
        self.manifest.status()
    }

    fn check(&self, piece: u32, block: &[u8]) -> Result<(), Error> {
        block::check(&self.manifest, piece, block)
    }

    fn segment(&self, number: u32) -> Result<Vec<u8>, Error> {
        self.manifest.segment_bytes(number)
    }

    fn read_block(&self, piece: u32, _encoding: Encoding) -> Result<PieceBuffer, Error> {
        let segment = self.manifest.segment_of(piece)?;
        let piece = segment.piece(piece);
        let mut out = PieceBuffer::for_content(piece.length as usize);
        match self.read(&piece, Cache::Use, out.content_mut()) {
            Ok(()) => {
                block::finish_uncompressed(&mut out);
                Ok(out)
            }
            Err(Fault::Damaged(damage)) => {
                *lock(&self.found) = Some(damage);
                Err(Error::Unavailable)
            }
            Err(Fault::Failed(_)) => Err(Error::Unavailable),
        }
    }
}

/// An entry's name. The end of a long name is the part that identifies the file.
fn shown(entry: &Entry<'_>) -> String {
    let omitted = entry.name.len().saturating_sub(NAME_BYTES_MAX);
    let ellipsis = if omitted > 0 { "..." } else { "" };
    format!("{ellipsis}{}", Escaped(&entry.name[omitted..]))
}

/// The number of damaged entries that are reported by name.
const NAMED_MAX: usize = 3;
const NAME_BYTES_MAX: usize = 120;
