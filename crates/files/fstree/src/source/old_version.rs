//! The signatures of old versions in the receiver's reply to an offer. They let the sender encode small files as
//! deltas.
use dwcp_abi::codec::{Encoded, Reader};
use dwcp_abi::wire::{OldVersionSignature, OldVersionsHead, PATCH_HEAD_BYTES, PATCH_STEP_BYTES};
use dwcp_compression::make_patch;
use std::collections::HashMap;

/// The sender's information about the receiver's old version of a file.
#[derive(Debug)]
pub(crate) enum OldVersion {
    /// Its length, its block checksums and their multiplier.
    Signature { length: u32, sums: Vec<u8>, factor: u64 },
    /// An old version may exist under another name. Release 0.6.0 also says this instead of `Unsigned`.
    Unknown,
    /// An old version has the file's name, but its signature did not fit into the reply.
    Unsigned,
}

impl OldVersion {
    /// Whether a file of `size` bytes differs from this version, given the result of [`OldVersion::patch`]. `None` without
    /// a signature.
    pub(crate) fn is_edited(&self, size: usize, patch: Option<&[u8]>) -> Option<bool> {
        let Self::Signature { length, .. } = self else { return None };
        let is_one_copy = patch.is_some_and(|patch| patch.len() == PATCH_HEAD_BYTES + PATCH_STEP_BYTES);
        Some(!is_one_copy || *length as usize != size)
    }

    /// Encodes the file as a delta, if that is worthwhile.
    pub(crate) fn patch(&self, file: &[u8]) -> Option<Vec<u8>> {
        match self {
            Self::Signature { length, sums, factor } => make_patch(file, *factor, *length, sums),
            Self::Unknown | Self::Unsigned => None,
        }
    }
}

/// Parses the signatures that follow the bitmap in a reply about `files` files, keyed by file index. Parsing stops
/// silently at a malformed record.
pub(crate) fn parse_signatures(signatures: &[u8], files: usize) -> HashMap<usize, OldVersion> {
    let (mut reader, mut found) = (Reader::new(signatures), HashMap::new());
    let Ok(OldVersionsHead { factor }) = OldVersionsHead::read(&mut reader) else { return found };
    let mut is_first_bitmap = true;
    while let Ok(OldVersionSignature { index: place, length, sums }) = OldVersionSignature::read(&mut reader)
    {
        let place = usize::from(place);
        if length > 0 {
            found.insert(place, OldVersion::Signature { length, sums: sums.to_vec(), factor });
            continue;
        }
        let is_set = |at: &usize| sums.get(at / 8).is_some_and(|bits| bits >> (at % 8) & 1 == 1);
        let reoffered = (0..files.saturating_sub(place)).filter(is_set);
        let version = || if is_first_bitmap { OldVersion::Unknown } else { OldVersion::Unsigned };
        found.extend(reoffered.map(|at| (place + at, version())));
        is_first_bitmap = false;
    }
    found
}

/// Limit on the signatures in one reply. Together with three bits for each file of a pack, they stay below
/// [`dwcp_abi::wire::CONTROL_PAYLOAD_MAX`].
pub(crate) const SIGNATURE_BYTES_MAX: usize = 13 * 1024;

/// Above this size the next signature may not fit. The signature of the largest file takes half a KiB, and the old
/// version may be longer than the new one.
pub(crate) const SIGNATURE_BYTES_NEARLY_FULL: usize = SIGNATURE_BYTES_MAX - 1024;
