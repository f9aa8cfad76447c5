//! Encodes pieces against the previous version while the source hashes them, and records this version for the next.
use std::fs::File;
use std::sync::Arc;

use dwcp_abi::disk::HistorySlot;
use dwcp_abi::wire::manifest::OLD_FILE_SHIFT;
use dwcp_abi::wire::{BaselineRef, BlockCodec, ContentId};
use dwcp_baselines::{Chunk, PreparedBaseline, SearchCursor, SenderCache};
use dwcp_fstree::FileStamp;
use dwcp_hde::{Copied, Encoded, RemoteBaseline, WINDOW_BYTES, encoded_length_max};

use super::baselines::PendingBaselines;
use super::history::History;
use super::signature::{Search, Signer, find_copies};
use crate::codec::with_encoder;

/// The result of comparing a piece with the previous version.
pub(super) enum Delta {
    /// The piece is unchanged, and starts at this offset of the baseline.
    Same(u64),
    /// The `hde` block of a worthwhile delta.
    Block(Vec<u8>),
}

/// The previous and the next history of an order. Either may be missing.
pub(super) struct Versions {
    pub(super) previous: Option<History>,
    pub(super) next: Option<History>,
    pub(super) baselines: Arc<SenderCache>,
    pub(super) pending: Arc<PendingBaselines>,
}

/// A file whose content has been read completely.
pub(super) struct Version<'a> {
    pub(super) name: &'a [u8],
    pub(super) stamp: FileStamp,
    pub(super) content: ContentId,
}

impl Versions {
    /// Records a packed file, and adds the ranges that it shares with its previous version to `copied`. The file is
    /// number `index` of its piece, and starts at offset `at`.
    pub(super) fn add_packed(
        &mut self,
        version: &Version<'_>,
        bytes: &[u8],
        index: usize,
        at: u64,
        copied: &mut Vec<Copied>,
    ) {
        let length = bytes.len() as u64;
        let mut signer = Signer::new(length);
        signer.push(bytes);
        self.record(version, signer);
        let Some((previous, slot)) = self.previous_of(version.name) else { return };
        if slot.content == version.content.0 {
            match copied.last_mut() {
                Some(last) if last.base == last.target && last.target + last.length == at => {
                    last.length += length
                }
                _ => copied.push(Copied { target: at, base: at, length }),
            }
        } else if let Some(signature) = previous.signature(&slot) {
            let base = (index as u64 + 1) << OLD_FILE_SHIFT;
            let place = |copy: Copied| Copied { target: at + copy.target, base: base + copy.base, ..copy };
            copied.extend(find_copies(bytes, &signature, slot.length).into_iter().map(place));
        }
    }

    /// Prepares the previous version of a file that has its own pieces. A file with the same size and mtime is not
    /// searched, because receivers find its pieces in place.
    pub(super) fn matcher(&self, name: &[u8], stamp: &FileStamp) -> Option<Matcher> {
        let (previous, slot) = self.previous_of(name)?;
        if (slot.length, slot.modified_ns) == (stamp.size.unsigned_abs(), nanoseconds(stamp.mtime)) {
            return None;
        }
        let stored =
            self.baselines.find(BaselineRef { content: ContentId(slot.content), length: slot.length });
        if let Some(baseline) = stored {
            return Some(Matcher::Stored(Box::new((baseline, SearchCursor::new(WINDOW_BYTES)))));
        }
        let search = Search::new(previous.signature(&slot)?, slot.length, stamp.size.unsigned_abs());
        Some(Matcher::Signature(Box::new(search)))
    }

    /// Records a file that has its own pieces, also for the baseline store.
    pub(super) fn add_large(&mut self, version: &Version<'_>, signer: Signer) {
        self.record(version, signer);
        self.pending.push(version);
    }

    fn previous_of(&self, name: &[u8]) -> Option<(&History, HistorySlot)> {
        let previous = self.previous.as_ref()?;
        Some((previous, previous.find(name)?))
    }

    fn record(&mut self, version: &Version<'_>, signer: Signer) {
        let Some(next) = &mut self.next else { return };
        let (length, modified_ns) = (version.stamp.size.unsigned_abs(), nanoseconds(version.stamp.mtime));
        let slot = HistorySlot {
            key: [0; 16],
            content: version.content.0,
            length,
            modified_ns,
            signature_at: 0,
            signature_bytes: 0,
        };
        if let Err(error) = next.insert(version.name, slot, &signer.finish()) {
            tracing::warn!(%error, "cannot record an order's files; its next version may send more data");
            self.next = None;
        }
    }
}

/// Finds the pieces of one file, in order, in its previous version.
pub(super) enum Matcher {
    Stored(Box<(PreparedBaseline, SearchCursor)>),
    Signature(Box<Search>),
}

impl Matcher {
    /// Encodes the piece at `offset` of `file`.
    pub(super) fn encode(&mut self, file: &File, offset: u64, plain: &[u8]) -> Option<Delta> {
        match self {
            Self::Stored(stored) => {
                let (baseline, cursor) = &mut **stored;
                let mut block = vec![0; encoded_length_max(plain.len())];
                let chunk = Chunk { offset, plain };
                let found =
                    with_encoder(|encoder| baseline.encode(encoder, cursor, chunk, LEVEL, &mut block))?;
                delta_of(block, found.encoded, plain.len())
            }
            Self::Signature(search) => {
                encode_copies(offset, plain, search.copies(file, offset..offset + plain.len() as u64)?)
            }
        }
    }
}

/// Encodes the bytes at `offset` of a file or piece as literals and the ranges in `copied`.
pub(super) fn encode_copies(offset: u64, plain: &[u8], copied: &[Copied]) -> Option<Delta> {
    copied.first().filter(|first| first.target < offset + plain.len() as u64)?;
    let mut block = vec![0; encoded_length_max(plain.len())];
    // Receivers find the baseline by its path, and verify the result instead of the baseline.
    let against = RemoteBaseline { id: ContentId([0; 16]), copied };
    let encoded =
        with_encoder(|encoder| encoder.encode_copies(offset, plain, None, against, LEVEL, &mut block));
    delta_of(block, encoded.ok()?, plain.len())
}

fn delta_of(mut block: Vec<u8>, encoded: Encoded, plain_bytes: usize) -> Option<Delta> {
    block.truncate(encoded.length);
    match encoded.codec {
        BlockCodec::Same => block.last_chunk().map(|offset| Delta::Same(u64::from_le_bytes(*offset))),
        BlockCodec::Delta if block.len() <= plain_bytes - plain_bytes / 16 => Some(Delta::Block(block)),
        _ => None,
    }
}

/// Converts seconds and nanoseconds. The result is only compared, so it may wrap.
pub(super) fn nanoseconds(time: (i64, i64)) -> i64 {
    time.0.wrapping_mul(1_000_000_000).wrapping_add(time.1)
}

/// Each delta is encoded once for all receivers, so a level above the default is worthwhile.
const LEVEL: u8 = 6;
