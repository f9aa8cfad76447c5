//! Opens and reads one listed file of an order. Many threads do this at the same time.
use std::fs::File;
use std::os::fd::OwnedFd;

use dwcp_abi::wire::{EntryHeader, EntryKind, FLAG_ONLY_ENTRY};
use dwcp_engine::FinalCheck;
use dwcp_fstree::{
    DigestKind, Escaped, FileStamp, OpenedVersion, TreeReader, Window, refusal, without_caching,
};
use dwcp_hde::{ContentId, id_of_digest};
use nix::errno::Errno;

use super::buffers::Buffers;
use super::delta::{Shared, Version, Versions};
use super::history::Record;
use super::large_file::LargeFile;
use super::scan::Listed;
use super::signature::Signer;
use crate::content::fill;

/// The settings and resources with which an order's files are read.
pub(super) struct FileReader {
    pub(super) tree: TreeReader,
    pub(super) window: Window,
    /// `None` disables deltas.
    pub(super) versions: Option<Versions>,
    pub(super) buffers: Buffers,
    pub(super) piece_bytes: u32,
    /// The total size of the order.
    pub(super) order_bytes: u64,
}

/// A listed entry whose file has been opened.
pub(super) enum Opened {
    /// The entry has no pieces.
    Bare(Listed),
    Small(Box<SmallFile>),
    Large(Box<LargeFile>),
}

/// A file that shares its piece with others.
pub(super) struct SmallFile {
    pub(super) listed: Listed,
    pub(super) bytes: Vec<u8>,
    pub(super) content: ContentId,
    pub(super) shared: Option<Shared>,
    pub(super) record: Option<Record>,
}

impl FileReader {
    /// Opens an entry's file with a clone of [`FileReader::tree`], and reads it if it is small.
    pub(super) fn open(&self, tree: &mut TreeReader, mut listed: Listed) -> Opened {
        if listed.header.kind != EntryKind::Object {
            return Opened::Bare(listed);
        }
        let (stamp, file) = match tree.open(&listed.name, 0).and_then(|file| Ok((stamp_of(&file)?, file))) {
            Ok(opened) => opened,
            Err(errno) => return Opened::Bare(unreadable(listed, errno)),
        };
        // The file may have changed since the scan. Equal object numbers compress better; receivers assign their own.
        let size = stamp.size.unsigned_abs();
        listed.header = EntryHeader {
            size,
            mtime_s: stamp.mtime.0,
            mtime_ns: stamp.mtime.1 as u32,
            object: 1,
            ..listed.header
        };
        if size == 0 {
            Opened::Bare(listed)
        } else if self.is_packed(size) {
            self.read_small(listed, file, stamp)
        } else {
            Opened::Large(Box::new(LargeFile::new(listed, file, stamp, self.versions.as_ref())))
        }
    }

    fn read_small(&self, listed: Listed, file: OwnedFd, stamp: FileStamp) -> Opened {
        let (bytes, content) = match read_consistently(file, stamp) {
            Ok(Some(read)) => read,
            Ok(None) => {
                let text = format!("{}: {CHANGED}", Escaped(&listed.name));
                return Opened::Bare(listed.failed(&text));
            }
            Err(errno) => return Opened::Bare(unreadable(listed, errno)),
        };
        let version = Version { name: &listed.name, stamp, content };
        let shared = self.versions.as_ref().and_then(|versions| versions.compare_packed(&version, &bytes));
        let record = self.versions.is_some().then(|| {
            let mut signer = Signer::new(listed.header.size);
            signer.push(&bytes);
            version.record(signer)
        });
        Opened::Small(Box::new(SmallFile { listed, bytes, content, shared, record }))
    }

    /// Whether a file shares its piece with others. Files that the baseline store accepts have their own pieces, unless
    /// the order is so large that this would give too many pieces.
    fn is_packed(&self, size: u64) -> bool {
        size <= u64::from(self.piece_bytes / 2) && (size < 256 << 10 || self.order_bytes > 64 << 30)
    }
}

fn stamp_of(file: &OwnedFd) -> Result<FileStamp, Errno> {
    FileStamp::of_file(file).map_err(errno_of)
}

/// Reads a small file and returns it with its content ID, or `None` if it changed meanwhile.
fn read_consistently(file: OwnedFd, stamp: FileStamp) -> Result<Option<(Vec<u8>, ContentId)>, Errno> {
    let size = stamp.size as usize;
    // As in a transfer, a tiny file is read twice, which costs less than testing for writers with a lease.
    let version = (size > READ_TWICE_BYTES_MAX).then(|| OpenedVersion::new(&file, stamp));
    let file = File::from(file);
    let read = || {
        let mut bytes = vec![0; size];
        fill(&file, &mut bytes, 0).map(|is_complete| is_complete.then_some(bytes)).map_err(errno_of)
    };
    let (first, second) = without_caching(&file, 0..size as u64, || (read(), version.is_none().then(read)));
    let Some(bytes) = first? else { return Ok(None) };
    let is_confirmed = second.transpose()?.flatten().as_ref() == Some(&bytes);
    let file = OwnedFd::from(file);
    let digest = *blake3::hash(&bytes).as_bytes();
    let is_unchanged =
        |version: OpenedVersion| version.check(&file, DigestKind::Blake3, digest) == FinalCheck::Unchanged;
    let is_consistent = match version {
        Some(version) => is_unchanged(version),
        // New timestamps need the full check, because a file that has only grown is still consistent.
        None => is_confirmed && (stamp_of(&file)? == stamp || is_unchanged(OpenedVersion::new(&file, stamp))),
    };
    Ok(is_consistent.then_some((bytes, id_of_digest(&digest))))
}

fn errno_of(error: std::io::Error) -> Errno {
    error.raw_os_error().map_or(Errno::EIO, Errno::from_raw)
}

/// The entry for a file that cannot be read. As in a transfer, a file that vanished from a tree is not a failure.
fn unreadable(listed: Listed, errno: Errno) -> Listed {
    let name = Escaped(&listed.name).to_string();
    match errno {
        Errno::ENOENT if listed.header.flags & FLAG_ONLY_ENTRY == 0 => {
            listed.omitted(&format!("{name}: removed since the scan"))
        }
        Errno::ENXIO => {
            listed.failed(&format!("{name}: is not a regular file; an order cannot send a device's content"))
        }
        _ => {
            let (_, text) = refusal(errno, "read it", &listed.name);
            listed.failed(&text)
        }
    }
}

const CHANGED: &str = "changed while it was read; place the order again when nothing writes to it";
const READ_TWICE_BYTES_MAX: usize = 16 << 10;
