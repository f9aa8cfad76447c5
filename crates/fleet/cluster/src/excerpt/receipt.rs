//! A non-voter's evidence of the excerpt that it holds. A voter can check it without that excerpt.
//!
//! ```text
//! | root of the own sections | digests of the three common sections | sealed keys, or zeros | ExcerptProof |
//! |            32            |                3 x 32                |          124          |     rest     |
//! ```
use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{ExcerptProof, ExcerptVersion};

use super::{Digest, MEMBERS, NO_DIGEST, RECORDS, Scope, root, signatures, statement};
use crate::escrow::SEALED_BYTES;

/// The content is untrusted until [`Receipt::is_signed_by`] confirms it.
#[derive(Debug, Clone)]
pub(crate) struct Receipt {
    pub(crate) version: ExcerptVersion,
    pub(super) tree: Digest,
    pub(super) common: [Digest; 3],
    /// See [`escrow`](crate::escrow).
    pub(crate) sealed_keys: [u8; SEALED_BYTES],
    pub(crate) proof: Vec<u8>,
}

impl Receipt {
    pub(crate) fn encode(&self) -> Vec<u8> {
        [&self.tree, self.common.as_flattened(), &self.sealed_keys, &self.proof].concat()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (digests, rest) = bytes.split_first_chunk::<128>()?;
        let (tree, common) = digests.as_chunks().0.split_first()?;
        let (sealed_keys, proof) = rest.split_first_chunk()?;
        Some(Self {
            version: ExcerptProof::decode(proof).ok()?.version,
            tree: *tree,
            common: common.try_into().ok()?,
            sealed_keys: *sealed_keys,
            proof: proof.to_vec(),
        })
    }

    pub(crate) fn scope(&self) -> Scope {
        if self.common[MEMBERS] == NO_DIGEST { Scope::Partial } else { Scope::Full }
    }

    pub(crate) fn root(&self) -> Digest {
        root(self.version, &self.tree, &self.common)
    }

    /// Identifies the roster and the records that concern every member.
    pub(crate) fn content(&self) -> Digest {
        blake3::Hasher::new().update(&self.common[MEMBERS]).update(&self.common[RECORDS]).finalize().into()
    }

    /// Whether the voter with this public key has signed the excerpt.
    pub(crate) fn is_signed_by(&self, cluster: &[u8; 32], key: &[u8; 32]) -> bool {
        let Ok(proof) = ExcerptProof::decode(&self.proof) else { return false };
        let own = signatures(&proof).find(|(signer, _)| *signer == key);
        own.is_some_and(|(_, signature)| {
            statement(cluster, self.scope(), &self.root()).is_signed_by(key, signature)
        })
    }
}
