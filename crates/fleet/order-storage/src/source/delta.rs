//! Encodes pieces against the previous version while the source hashes them, and records this version for the next.
use std::ops::Range;
use std::sync::Arc;

use dwcp_abi::disk::HistorySlot;
use dwcp_abi::wire::manifest::OLD_FILE_SHIFT;
use dwcp_abi::wire::{BaselineRef, BlockCodec, ContentId};
use dwcp_baselines::orders::{History, Record, Search, Signer, find_copies};
use dwcp_baselines::{Chunk, PreparedBaseline, SearchCursor, SenderCache};
use dwcp_compression::{Copied, Encoded, RemoteBaseline, WINDOW_BYTES, encoded_length_max};
use dwcp_fstree::{Content, FileStamp};

use super::baselines::PendingBaselines;
use crate::codec::with_encoder;

/// The result of comparing a piece with the previous version.
pub(super) enum Delta {
    /// The piece is unchanged, and starts at this offset of the baseline.
    Same(u64),
    /// The HDE block of a worthwhile delta.
    Block(Vec<u8>),
}

/// The previous version of an order, if it has one, and the baseline store.
pub(super) struct Versions {
    pub(super) previous: Option<History>,
    pub(super) baselines: Arc<SenderCache>,
    pub(super) pending: Arc<PendingBaselines>,
}

/// A file whose content has been read completely.
pub(super) struct Version<'a> {
    pub(super) name: &'a [u8],
    pub(super) stamp: FileStamp,
    pub(super) content: ContentId,
}

/// How a packed file relates to its previous version.
pub(super) enum Shared {
    Everything,
    Ranges(Vec<Copied>),
}

impl Version<'_> {
    /// The record for the next order's history.
    pub(super) fn record(&self, signature: Vec<u8>) -> Record {
        let slot = HistorySlot {
            key: [0; 16],
            content: self.content.0,
            length: self.stamp.size.unsigned_abs(),
            modified_ns: nanoseconds(self.stamp.mtime),
            signature_at: 0,
            signature_bytes: 0,
        };
        Record { name: self.name.to_vec(), slot, signature }
    }
}

impl Shared {
    /// Adds the shared ranges to those of a piece. The file is number `index` of that piece, and lies at `range`.
    pub(super) fn add_to(self, copied: &mut Vec<Copied>, index: u16, range: Range<u64>) {
        let at = range.start;
        let length = range.end - at;
        match (self, copied.last_mut()) {
            // Consecutive unchanged files need only one copy.
            (Self::Everything, Some(last)) if last.base == last.target && last.target + last.length == at => {
                last.length += length
            }
            (Self::Everything, _) => copied.push(Copied { target: at, base: at, length }),
            (Self::Ranges(ranges), _) => {
                let base = (u64::from(index) + 1) << OLD_FILE_SHIFT;
                let place =
                    |copy: Copied| Copied { target: at + copy.target, base: base + copy.base, ..copy };
                copied.extend(ranges.into_iter().map(place));
            }
        }
    }
}

impl Versions {
    /// Compares a packed file with its previous version, and returns its record for the next one.
    pub(super) fn compare_packed(&self, version: &Version<'_>, bytes: &[u8]) -> (Option<Shared>, Record) {
        let sign = || {
            let mut signer = Signer::new(bytes.len() as u64);
            signer.push(bytes);
            signer.finish()
        };
        let Some((previous, slot)) = self.previous.as_ref().zip(self.previous_of(version.name)) else {
            return (None, version.record(sign()));
        };
        let signature = previous.signature(&slot);
        if slot.content == version.content.0 {
            // Reading a signature is cheaper than computing it.
            return (Some(Shared::Everything), version.record(signature.unwrap_or_else(sign)));
        }
        let shared = signature.map(|signature| Shared::Ranges(find_copies(bytes, &signature, slot.length)));
        (shared, version.record(sign()))
    }

    /// Prepares the previous version of a file that has its own pieces. A file with the same size and mtime is not
    /// searched, because receivers find its pieces in place.
    pub(super) fn matcher(&self, slot: HistorySlot, stamp: &FileStamp) -> Option<Matcher> {
        let previous = self.previous.as_ref()?;
        if is_same_version(&slot, stamp) {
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

    /// The record of a file in the previous version.
    pub(super) fn previous_of(&self, name: &[u8]) -> Option<HistorySlot> {
        self.previous.as_ref()?.find(name)
    }
}

/// Finds the pieces of one file, in order, in its previous version.
pub(super) enum Matcher {
    Stored(Box<(PreparedBaseline, SearchCursor)>),
    Signature(Box<Search>),
}

impl Matcher {
    /// Encodes the piece at `offset` of `file`.
    pub(super) fn encode(&mut self, file: &Content, offset: u64, plain: &[u8]) -> Option<Delta> {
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

/// Whether a file has the size and mtime of its previous version.
pub(super) fn is_same_version(previous: &HistorySlot, stamp: &FileStamp) -> bool {
    previous.length == stamp.size.unsigned_abs() && previous.modified_ns == nanoseconds(stamp.mtime)
}

/// Converts seconds and nanoseconds. The result is only compared, so it may wrap.
pub(super) fn nanoseconds(time: (i64, i64)) -> i64 {
    time.0.wrapping_mul(1_000_000_000).wrapping_add(time.1)
}

/// Each delta is encoded once for all receivers, so a level above the default is worthwhile.
const LEVEL: u8 = 6;
