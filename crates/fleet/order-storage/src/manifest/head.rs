//! Segment 0 of a manifest, which holds the key and the salt that verify everything else.
use dwcp_abi::codec::Encoded as _;
use dwcp_abi::wire::manifest::{
    MANIFEST_VERSION, ManifestHead, PIECE_BYTES_MAX, PIECE_BYTES_MIN, PieceContent, PieceDigest,
    SEGMENT_DOMAIN,
};
use dwcp_abi::wire::{ErrorCode, check_name};
use dwcp_baselines::orders::{split_top, without_digits};
use dwcp_sys::identity::{Fingerprint, Identity, has_signed};

use super::segment::{Piece, Signed, malformed};
use crate::codec::{half, is_zero};
use crate::error::Error;
use crate::holder::ManifestId;

/// A verified [`ManifestHead`].
#[derive(Debug)]
pub(crate) struct Head {
    pub(crate) root: [u8; 32],
    pub(crate) order: [u8; 16],
    pub(crate) piece_bytes: u32,
    pub(crate) files: u64,
    pub(crate) bytes: u64,
    pub(crate) data_bytes: u64,
    salt: [u8; 32],
    previous_name: Vec<u8>,
    certificate: Vec<u8>,
}

impl Head {
    /// Verifies that `segment` is segment 0 of the manifest `id`.
    pub(crate) fn verify(id: ManifestId, segment: &Signed<'_>) -> Result<Self, Error> {
        let foreign = || Error::Corrupt("a manifest does not belong to the order");
        let head = ManifestHead::decode(segment.content).map_err(|_| foreign())?;
        let root = *blake3::hash(segment.all).as_bytes();
        let is_expected = match id {
            ManifestId::Signed { order, source } => {
                head.order == order && Fingerprint::of_certificate(head.certificate) == source
            }
            ManifestId::Root(expected) => root == expected,
        };
        let ManifestHead { version, order, salt, piece_bytes, files, bytes, data_bytes, .. } = head;
        let (previous_name, certificate) = (head.previous_name.to_vec(), head.certificate.to_vec());
        let head =
            Self { root, order, piece_bytes, files, bytes, data_bytes, salt, previous_name, certificate };
        if !is_expected || !head.has_signed(SEGMENT_DOMAIN, segment.signed, segment.signature) {
            return Err(foreign());
        }
        if version != MANIFEST_VERSION {
            let text =
                format!("the manifest has version {version}, which this node cannot read; upgrade this node");
            return Err(Error::new(ErrorCode::Protocol, text));
        }
        if !piece_bytes.is_power_of_two() || !(PIECE_BYTES_MIN..=PIECE_BYTES_MAX).contains(&piece_bytes) {
            return Err(malformed(format_args!("its piece size is {piece_bytes}")));
        }
        let name = &head.previous_name;
        if !name.is_empty() && (check_name(name).is_err() || name.contains(&b'/')) {
            return Err(malformed("the name of the previous version is not a file name"));
        }
        Ok(head)
    }

    /// Whether the source has signed `bytes` for this order.
    pub(crate) fn has_signed(&self, domain: &[u8], bytes: &[u8], signature: &[u8; 64]) -> bool {
        has_signed(&self.certificate, &message(domain, &self.order, bytes), signature)
    }

    /// The digest of a piece's content or delta.
    pub(crate) fn digest(&self, piece: u32, bytes: &[u8]) -> PieceDigest {
        let mut key = self.salt;
        key.iter_mut().zip(piece.to_le_bytes()).for_each(|(byte, number)| *byte ^= number);
        half(blake3::keyed_hash(&key, bytes))
    }

    /// Whether `content` is the piece's content.
    pub(crate) fn matches(&self, piece: &Piece<'_>, content: &[u8]) -> bool {
        match piece.content {
            PieceContent::Plain(digest)
            | PieceContent::Moved { digest, .. }
            | PieceContent::Delta { digest, .. } => self.digest(piece.number, content) == digest,
            PieceContent::Zeros => is_zero(content),
            PieceContent::Withdrawn => false,
        }
    }

    /// Whether `delta` is the source's delta for the piece.
    pub(crate) fn matches_delta(&self, piece: &Piece<'_>, delta: &[u8]) -> bool {
        matches!(piece.content, PieceContent::Delta { block_digest, block_bytes, .. }
            if block_bytes as usize == delta.len() && self.digest(piece.number, delta) == block_digest)
    }

    /// The path of an entry in the previous version, if that had another top-level name. The names may differ only in
    /// their digits, so a source cannot direct a receiver to unrelated files.
    pub(crate) fn previous_path(&self, path: &[u8]) -> Option<Vec<u8>> {
        let (top, below) = split_top(path);
        let is_related =
            !self.previous_name.is_empty() && without_digits(top) == without_digits(&self.previous_name);
        is_related.then(|| [&self.previous_name, below].concat())
    }
}

/// Signs `bytes` for an order.
pub(crate) fn sign(
    identity: &Identity,
    domain: &[u8],
    order: &[u8; 16],
    bytes: &[u8],
) -> Result<[u8; 64], Error> {
    let failed =
        || Error::new(ErrorCode::Io, "cannot sign the manifest with the node's key; restart the node");
    identity.sign(&message(domain, order, bytes)).ok_or_else(failed)
}

fn message(domain: &[u8], order: &[u8; 16], bytes: &[u8]) -> Vec<u8> {
    [domain, order, blake3::hash(bytes).as_bytes()].concat()
}
