//! The reply to a pack that offers files: which files the receiver wants, and the block signatures of their old
//! versions, so that small files can be sent as deltas. The receiver writes the reply, and [`super::offers`] reads it.
use super::quick_check::SmallFile;
use super::write_entry::Done;
use dwcp_abi::codec::{Encoded, Reader};
use dwcp_abi::wire::{
    OLD_VERSION_SIGNATURE_BYTES, OLD_VERSIONS_HEAD_BYTES, OldVersionSignature, OldVersionsHead,
};
use dwcp_engine::Files;
use dwcp_hde::{block_sums, make_patch};
use std::collections::HashMap;
use std::hash::{BuildHasher as _, Hasher as _, RandomState};

/// The reply to a pack that offers files.
#[derive(Debug, Default)]
pub struct Offered {
    /// The number of the offer, or 0 if the pack offered nothing.
    pub question: u64,
    /// One bit per file, followed by the signatures of old versions, as in [`dwcp_abi::wire::Wanted`].
    pub missing: Vec<u8>,
    /// Files that the receiver already has.
    pub held: Files,
    /// Encoded signatures, to be appended to `missing`.
    signatures: Vec<u8>,
    /// The random multiplier of the block checksums.
    factor: u64,
    /// A signature did not fit, so no more are added.
    is_full: bool,
    /// The files to be offered again: the index of the first, and a bitmap that starts at that index.
    reoffered: Option<(usize, Vec<u8>)>,
}

/// The sender's information about the receiver's old version of a file.
#[derive(Debug)]
pub(super) enum OldVersion {
    /// Its length, its block checksums and their multiplier.
    Signature { length: u32, sums: Vec<u8>, factor: u64 },
    /// An old version may exist, but its signature did not fit into the reply, or it has another name.
    Unknown,
}

/// Limit on the signatures in one reply. Together with two bits for each file of a pack, they stay below
/// [`dwcp_abi::wire::CONTROL_PAYLOAD_MAX`].
const SIGNATURE_BYTES_MAX: usize = 13 * 1024;

/// Above this size the next signature may not fit: that of the largest file takes half a KiB, and the old version may
/// be longer than the new one.
pub(super) const SIGNATURE_BYTES_NEARLY_FULL: usize = SIGNATURE_BYTES_MAX - 1024;

impl Offered {
    /// Adds the result for the next offered file. `place` is its index in the pack.
    pub(super) fn answer(&mut self, question: u64, place: usize, done: Option<&Done>) {
        let is_wanted = matches!(done, Some(Done::Wanted(_) | Done::NeedsDigest));
        self.question = question;
        self.missing.resize(place / 8 + 1, 0);
        self.missing[place / 8] |= u8::from(is_wanted) << (place % 8);
        match done {
            Some(Done::Wanted(Some(old))) => self.add_signature(place, old),
            Some(Done::NeedsDigest) => self.request_reoffer(place),
            Some(Done::Wanted(None) | Done::Stored(_) | Done::Skipped | Done::Opened(_)) => {}
            Some(Done::Copied | Done::Duplicate | Done::SenderFailure(_)) | None => {}
        }
    }

    /// Adds the signature of a file's old version if it fits.
    fn add_signature(&mut self, place: usize, old: &SmallFile) {
        self.begin();
        if !self.is_full {
            let Some(bytes) = old.read() else { return };
            let (length, sums) = (bytes.len() as u32, block_sums(&bytes, self.factor));
            if self.signatures.len() + OLD_VERSION_SIGNATURE_BYTES + sums.len() <= SIGNATURE_BYTES_MAX {
                return self.push_file(place, length, &sums);
            }
            self.is_full = true;
        }
        self.request_reoffer(place);
    }

    /// Requests that a file be offered again with its digest, because the receiver may have the same content.
    fn request_reoffer(&mut self, place: usize) {
        self.begin();
        let (first, bits) = self.reoffered.get_or_insert((place, Vec::new()));
        let place = place - *first;
        bits.resize(place / 8 + 1, 0);
        bits[place / 8] |= 1 << (place % 8);
    }

    /// Appends the signatures to the bitmap.
    pub(super) fn close(&mut self) {
        if let Some((first, bits)) = self.reoffered.take() {
            self.push_file(first, 0, &bits);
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
            &OldVersionSignature { place: place as u16, length, sums },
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

impl OldVersion {
    /// Encodes the file as a delta, if that is worthwhile.
    pub(super) fn patch(&self, file: &[u8]) -> Option<Vec<u8>> {
        match self {
            Self::Signature { length, sums, factor } => make_patch(file, *factor, (*length, sums)),
            Self::Unknown => None,
        }
    }
}

/// Parses the signatures that follow the bitmap in a reply about `files` files, keyed by file index. Parsing stops
/// silently at a malformed record.
pub(super) fn parse_signatures(signatures: &[u8], files: usize) -> HashMap<usize, OldVersion> {
    let (mut reader, mut found) = (Reader::new(signatures), HashMap::new());
    let Ok(OldVersionsHead { factor }) = OldVersionsHead::read(&mut reader) else { return found };
    while let Ok(OldVersionSignature { place, length, sums }) = OldVersionSignature::read(&mut reader) {
        let place = usize::from(place);
        if length > 0 {
            found.insert(place, OldVersion::Signature { length, sums: sums.to_vec(), factor });
            continue;
        }
        let is_set = |at: &usize| sums.get(at / 8).is_some_and(|bits| bits >> (at % 8) & 1 == 1);
        let reoffered = (0..files.saturating_sub(place)).filter(is_set);
        found.extend(reoffered.map(|at| (place + at, OldVersion::Unknown)));
    }
    found
}
