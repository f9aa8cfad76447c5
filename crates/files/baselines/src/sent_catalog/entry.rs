//! An entry of the catalog of sent files, and its on-disk encoding.
use dwcp_abi::codec::{CodecError, Encoded as _, Reader};
use dwcp_abi::wire::{BaselineRef, ContentId};

use super::{FILES_MAX, HISTORY_MAX, Tag};

/// One sent file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SentFile {
    pub(super) peer: Tag,
    /// Hash of the source path.
    pub(super) source: Tag,
    /// Identity of the source inode, which survives a rename.
    pub(super) node: Tag,
    pub(super) length: u64,
    pub(super) content: ContentId,
    pub(super) features: Vec<u32>,
    /// Earlier versions from the same path, newest last. The peer may still have them under other names.
    pub(super) history: Vec<BaselineRef>,
}

impl SentFile {
    pub(super) const fn held(&self) -> BaselineRef {
        BaselineRef { content: self.content, length: self.length }
    }

    /// Inherits the version history of the entry that this one replaces.
    pub(super) fn follow(&mut self, file: &Self) {
        let own = self.held();
        let before = file.history.iter().copied().chain([file.held()]);
        self.history = before.filter(|held| *held != own).collect();
        let forgotten = self.history.len().saturating_sub(HISTORY_MAX);
        self.history.drain(..forgotten);
    }
}

/// Encodes the catalog. Numbers are little-endian, and the file never leaves this machine.
pub(super) fn write<'a>(files: impl Iterator<Item = &'a SentFile>) -> Vec<u8> {
    let mut bytes = MAGIC.to_vec();
    for SentFile { peer, source, node, length, content, features, history } in files {
        for number in [peer.0, source.0, node.0, *length] {
            bytes.extend_from_slice(&number.to_le_bytes());
        }
        bytes.extend_from_slice(&content.0);
        bytes.extend_from_slice(&(features.len() as u16).to_le_bytes());
        features.iter().for_each(|feature| bytes.extend_from_slice(&feature.to_le_bytes()));
        bytes.push(history.len() as u8);
        for BaselineRef { content, length } in history {
            bytes.extend_from_slice(&content.0);
            bytes.extend_from_slice(&length.to_le_bytes());
        }
    }
    bytes
}

pub(super) fn read(bytes: &[u8]) -> Result<Vec<SentFile>, CodecError> {
    let mut reader = Reader::new(bytes.strip_prefix(MAGIC).unwrap_or_default());
    let mut files = Vec::new();
    while reader.remaining() > 0 && files.len() < FILES_MAX {
        let (peer, source, node) = (Tag(reader.u64()?), Tag(reader.u64()?), Tag(reader.u64()?));
        let length = reader.u64()?;
        let (content, count) = (ContentId(reader.array()?), reader.u16()?);
        let features = (0..count).map(|_| reader.u32()).collect::<Result<Vec<u32>, CodecError>>()?;
        let count = reader.u8()?;
        let previous_version =
            (0..count).map(|_| BaselineRef::read(&mut reader)).collect::<Result<_, CodecError>>()?;
        files.push(SentFile { peer, source, node, length, content, features, history: previous_version });
    }
    Ok(files)
}

const MAGIC: &[u8] = b"DWCPsnt4";
