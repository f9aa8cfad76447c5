//! An entry of the catalog of received files: the file's identity and its on-disk encoding.
use std::collections::VecDeque;
use std::fs::File;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt as _;
use std::time::SystemTime;

use dwcp_abi::wire::{CONTENT_ID_BYTES, ContentId};

use super::FILES_MAX;
use crate::sent_catalog::Tag;
use dwcp_fstree::{find_moved, open_placed};

/// One received file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ReceivedFile {
    /// The peer that sent it.
    pub(super) peer: Tag,
    pub(super) mark: FileIdentity,
    /// The ctime, which a rename also updates and which users cannot set.
    pub(super) changed: (i64, i64),
    /// `None` if the file was not hashed.
    pub(super) content: Option<ContentId>,
    pub(super) path: Vec<u8>,
}

/// Identifies an unmodified file under any name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct FileIdentity {
    pub(super) inode: u64,
    /// Birth time in nanoseconds since the Unix epoch, or 0 if the file system has none. It detects inode reuse.
    pub(super) born: u64,
    pub(super) size: u64,
    /// The mtime, in seconds and nanoseconds since the Unix epoch.
    pub(super) modified: (i64, i64),
}

impl FileIdentity {
    /// Returns the identity and ctime of an open file.
    pub(super) fn of(file: &OwnedFd) -> Option<(Self, (i64, i64))> {
        let found = File::from(file.try_clone().ok()?).metadata().ok()?;
        let born = found.created().ok().and_then(|born| born.duration_since(SystemTime::UNIX_EPOCH).ok());
        let born = born.map_or(0, |born| born.as_nanos() as u64);
        let modified = (found.mtime(), found.mtime_nsec());
        let mark = Self { inode: found.ino(), born, size: found.len(), modified };
        Some((mark, (found.ctime(), found.ctime_nsec())))
    }
}

impl ReceivedFile {
    /// Opens the file at its recorded path, if it is still the received one.
    pub(super) fn open(&self) -> Option<OwnedFd> {
        open_placed(&self.path).filter(|file| self.is(file))
    }

    /// Searches for the file by inode, in case it was moved.
    pub(super) fn find(&self) -> Option<OwnedFd> {
        find_moved(&self.path, self.mark.inode, |file| self.is(file))
    }

    pub(super) fn is(&self, file: &OwnedFd) -> bool {
        FileIdentity::of(file).is_some_and(|(mark, _)| mark == self.mark)
    }
}

/// Encodes the catalog. Numbers are little-endian, and the file never leaves this machine.
pub(super) fn write(files: &VecDeque<ReceivedFile>) -> Vec<u8> {
    let mut bytes = MAGIC.to_vec();
    for ReceivedFile { peer, mark, changed, content, path } in files {
        for number in [peer.0, mark.inode, mark.born, mark.size] {
            bytes.extend_from_slice(&number.to_le_bytes());
        }
        for number in [mark.modified.0, mark.modified.1, changed.0, changed.1] {
            bytes.extend_from_slice(&number.to_le_bytes());
        }
        bytes.extend_from_slice(&content.map_or(UNNAMED, |content| content.0));
        bytes.extend_from_slice(&(path.len() as u16).to_le_bytes());
        bytes.extend_from_slice(path);
    }
    bytes
}

pub(super) fn read(bytes: &[u8]) -> Option<VecDeque<ReceivedFile>> {
    let mut rest = bytes.strip_prefix(MAGIC)?;
    let mut files = VecDeque::new();
    while !rest.is_empty() && files.len() < FILES_MAX {
        let mut number = || {
            let (bytes, after) = rest.split_first_chunk::<8>()?;
            rest = after;
            Some(i64::from_le_bytes(*bytes))
        };
        let (peer, inode, born) = (Tag(number()? as u64), number()? as u64, number()? as u64);
        let (size, modified, changed) = (number()? as u64, (number()?, number()?), (number()?, number()?));
        let mark = FileIdentity { inode, born, size, modified };
        let (content, after) = rest.split_first_chunk::<CONTENT_ID_BYTES>()?;
        let content = (*content != UNNAMED).then_some(ContentId(*content));
        let (length, after) = after.split_first_chunk::<2>()?;
        let (path, after) = after.split_at_checked(usize::from(u16::from_le_bytes(*length)))?;
        rest = after;
        files.push_back(ReceivedFile { peer, mark, changed, content, path: path.to_vec() });
    }
    Some(files)
}

const MAGIC: &[u8] = b"DWCPstk4";
const UNNAMED: [u8; CONTENT_ID_BYTES] = [0; CONTENT_ID_BYTES];
