//! The reply to a pack that offers files: which files the receiver wants, and the block signatures of their old
//! versions, so that small files can be sent as deltas. The receiver writes the reply, and `crate::source::offers`
//! reads it.
use super::quick_check::SmallFile;
use crate::receive::write::write_entry::EntryOutcome;
use crate::source::old_version::SIGNATURE_BYTES_MAX;
use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{
    OLD_VERSION_SIGNATURE_BYTES, OLD_VERSIONS_HEAD_BYTES, OldVersionSignature, OldVersionsHead,
};
use dwcp_compression::block_sums;
use dwcp_engine::Files;
use std::hash::{BuildHasher as _, Hasher as _, RandomState};
use std::mem::take;

/// The reply to a pack that offers files.
#[derive(Debug, Default)]
pub struct Offered {
    /// The number of the offer, or 0 if the pack offered nothing.
    pub offer_id: u64,
    /// One bit per file, followed by the signatures of old versions, as in [`dwcp_abi::wire::OfferReply`].
    pub missing: Vec<u8>,
    /// Files that the receiver already has.
    pub held: Files,
    /// Encoded signatures, to be appended to `missing`.
    signatures: Vec<u8>,
    /// The random multiplier of the block checksums.
    factor: u64,
    /// A signature did not fit, so no more are added.
    is_full: bool,
    /// The files that the receiver may have under other names.
    moved: Bitmap,
    /// The files whose signatures did not fit.
    unsigned: Bitmap,
}

/// Files that are to be offered again.
#[derive(Debug, Default)]
struct Bitmap {
    /// The index of the file that has the first bit.
    first: usize,
    bits: Vec<u8>,
}

impl Bitmap {
    fn insert(&mut self, place: usize) {
        if self.bits.is_empty() {
            self.first = place;
        }
        let Some(place) = place.checked_sub(self.first) else { return };
        self.bits.resize(self.bits.len().max(place / 8 + 1), 0);
        self.bits[place / 8] |= 1 << (place % 8);
    }
}

impl Offered {
    /// Adds the result for an offered file. `place` is its index in the pack. Returns the content that it has signed.
    pub(crate) fn answer(
        &mut self,
        offer_id: u64,
        place: usize,
        done: Option<&EntryOutcome>,
    ) -> Option<Vec<u8>> {
        let is_wanted = matches!(done, Some(EntryOutcome::Wanted(_) | EntryOutcome::NeedsDigest));
        self.offer_id = offer_id;
        // A postponed file is answered after those that follow it.
        self.missing.resize(self.missing.len().max(place / 8 + 1), 0);
        self.missing[place / 8] |= u8::from(is_wanted) << (place % 8);
        if let Some(EntryOutcome::NeedsDigest) = done {
            self.begin();
            self.moved.insert(place);
        }
        let Some(EntryOutcome::Wanted(Some(old))) = done else { return None };
        self.add_signature(place, old)
    }

    /// Adds the signature of a file's old version if it fits.
    fn add_signature(&mut self, place: usize, old: &SmallFile) -> Option<Vec<u8>> {
        self.begin();
        if !self.is_full {
            let bytes = old.read()?;
            let (length, sums) = (bytes.len() as u32, block_sums(&bytes, self.factor));
            if self.signatures.len() + OLD_VERSION_SIGNATURE_BYTES + sums.len() <= SIGNATURE_BYTES_MAX {
                self.push_file(place, length, &sums);
                return Some(bytes);
            }
            self.is_full = true;
        }
        self.unsigned.insert(place);
        None
    }

    /// Appends the signatures to the bitmap.
    pub(crate) fn close(&mut self) {
        let (moved, unsigned) = (take(&mut self.moved), take(&mut self.unsigned));
        // The sender tells the two apart by their order, so the first may be empty.
        if !moved.bits.is_empty() || !unsigned.bits.is_empty() {
            self.push_file(moved.first, 0, &moved.bits);
        }
        if !unsigned.bits.is_empty() {
            self.push_file(unsigned.first, 0, &unsigned.bits);
        }
        self.missing.append(&mut self.signatures);
    }

    /// Writes the header that precedes the signatures, once.
    fn begin(&mut self) {
        if self.signatures.is_empty() {
            self.factor = RandomState::new().build_hasher().finish();
            self.push(&OldVersionsHead { factor: self.factor }, OLD_VERSIONS_HEAD_BYTES);
        }
    }

    fn push_file(&mut self, place: usize, length: u32, sums: &[u8]) {
        self.push(
            &OldVersionSignature { index: place as u16, length, sums },
            OLD_VERSION_SIGNATURE_BYTES + sums.len(),
        );
    }

    fn push<'a>(&mut self, record: &impl Encoded<'a>, length: usize) {
        let start = self.signatures.len();
        self.signatures.resize(start + length, 0);
        let written = record.encode(&mut self.signatures[start..]);
        debug_assert_eq!(written, Ok(length));
    }
}
