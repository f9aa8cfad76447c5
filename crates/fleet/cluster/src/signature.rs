//! Ed25519 signatures (RFC 8032) by replica keys, invitation keys and the owner key. Every signed message starts with
//! its purpose, so a signature for one purpose is invalid for any other.
use std::fmt;

use ring::signature::{ED25519, Ed25519KeyPair, KeyPair, UnparsedPublicKey};

/// The purpose of a signature.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Purpose {
    Announcement = 0,
    Action = 1,
    Invitation = 2,
    InvitationProof = 3,
    Invite = 4,
    /// A message that control defines.
    Application = 5,
    Membership = 6,
    /// A member knows the rules of restricted membership.
    Restriction = 7,
    /// The root of the excerpts of an agreed state.
    Excerpt = 8,
    /// A call or a reply that voters pass on.
    Routed = 9,
    /// The root of the partial excerpts. A member must not take one for a full excerpt.
    PartialExcerpt = 10,
    /// The root of the supplement that custodians hold.
    Supplement = 11,
}

/// An unambiguous encoding of a purpose and a list of fields.
pub(crate) struct Statement(Vec<u8>);

impl Statement {
    pub(crate) fn new(purpose: Purpose, fields: &[&[u8]]) -> Self {
        let mut bytes = [PREFIX, &[purpose as u8]].concat();
        for field in fields {
            bytes.extend((field.len() as u64).to_le_bytes());
            bytes.extend(*field);
        }
        Self(bytes)
    }

    /// The statement for bytes that control signs under a domain tag.
    pub(crate) fn application(cluster: &[u8; 32], domain: &str, bytes: &[u8]) -> Self {
        Self::new(Purpose::Application, &[cluster, domain.as_bytes(), bytes])
    }

    pub(crate) fn is_signed_by(&self, key: &[u8; 32], signature: &[u8; 64]) -> bool {
        UnparsedPublicKey::new(&ED25519, key).verify(&self.0, signature).is_ok()
    }
}

/// The seed of an Ed25519 key pair.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct SecretKey(pub(crate) [u8; 32]);

impl SecretKey {
    pub(crate) fn public(&self) -> [u8; 32] {
        self.pair().public_key().as_ref().try_into().expect("an Ed25519 public key has 32 bytes")
    }

    pub(crate) fn sign(&self, statement: &Statement) -> [u8; 64] {
        self.pair().sign(&statement.0).as_ref().try_into().expect("an Ed25519 signature has 64 bytes")
    }

    fn pair(&self) -> Ed25519KeyPair {
        Ed25519KeyPair::from_seed_unchecked(&self.0).expect("any 32 bytes are a valid seed")
    }
}

/// Omits the secret, to keep it out of logs.
impl fmt::Debug for SecretKey {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("secret key")
    }
}

/// Separates these messages from the votes that a replica key also signs.
const PREFIX: &[u8] = b"dwcp cluster statement";
