//! Key escrow for a cluster's only voter. Each non-voter stores that voter's replica keys, sealed with ChaCha20-Poly1305
//! (RFC 8439) under a key that only the voter's node key yields.
//!
//! A node that has only `identity.pem` thus learns which signatures on excerpts are its own, and can sign the next ones.
use dwcp_sys::identity::Identity;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};

use crate::signature::SecretKey;
use crate::store;

/// The secrets of one membership.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct ReplicaKeys {
    pub(crate) cluster: [u8; 32],
    pub(crate) signing: [u8; 32],
    pub(crate) random: [u8; 32],
}

impl ReplicaKeys {
    pub(crate) fn of(identity: &store::Identity) -> Self {
        Self { cluster: identity.cluster, signing: identity.signing, random: identity.random }
    }

    pub(crate) fn public(&self) -> [u8; 32] {
        SecretKey(self.signing).public()
    }

    /// Returns the nonce, the ciphertext and the tag; `None` if the node key cannot sign.
    pub(crate) fn seal(&self, node: &Identity) -> Option<Vec<u8>> {
        let mut bytes = [self.cluster, self.signing, self.random].concat();
        // The nonce depends on the secret content, so the result is the same after each start and is stored only once.
        let nonce: [u8; NONCE_LEN] =
            *blake3::derive_key("dwcp cluster escrow nonce", &bytes).first_chunk()?;
        cipher(node)?
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut bytes)
            .ok()?;
        Some([&nonce[..], &bytes].concat())
    }

    /// Returns `None` unless this node has sealed these bytes.
    pub(crate) fn unseal(sealed: &[u8], node: &Identity) -> Option<Self> {
        let (nonce, ciphertext) = sealed.split_first_chunk()?;
        let mut bytes = ciphertext.to_vec();
        let plain = cipher(node)?
            .open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::empty(), &mut bytes)
            .ok()?;
        let &[cluster, signing, random] = plain.as_chunks().0 else { return None };
        Some(Self { cluster, signing, random })
    }
}

/// An Ed25519 signature is deterministic, and this one never leaves the node.
fn cipher(node: &Identity) -> Option<LessSafeKey> {
    let key = blake3::derive_key("dwcp cluster escrow key", &node.sign(b"dwcp cluster escrow")?);
    UnboundKey::new(&CHACHA20_POLY1305, &key).ok().map(LessSafeKey::new)
}

pub(crate) const SEALED_BYTES: usize = NONCE_LEN + 3 * 32 + 16;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_node_opens_unchanged_keys() {
        let [node, other] = [(); 2].map(|()| Identity::generate().unwrap());
        let keys = ReplicaKeys { cluster: [1; 32], signing: [2; 32], random: [3; 32] };
        let mut sealed = keys.seal(&node).unwrap();
        assert_eq!(sealed.len(), SEALED_BYTES);
        assert!(ReplicaKeys::unseal(&sealed, &node) == Some(keys));
        assert!(ReplicaKeys::unseal(&sealed, &other).is_none());
        sealed[20] ^= 1;
        assert!(ReplicaKeys::unseal(&sealed, &node).is_none());
    }
}
