//! The requests that a non-voter sends to its voter. A non-voter that sends none gets full excerpts.
//!
//! ```text
//! extension, after the last whole key of a `Follow` frame:  scope:u8 [ content ID:16 ]
//! request, in a frame of its own:                           scope:u8 revision:u64
//! scope: 0 a partial excerpt is enough, 1 full
//! ```
use dwcp_abi::wire::ClusterFollow;

use super::Scope;
use super::partial::ContentId;

/// The least that a non-voter needs. A voter may always send a full excerpt.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Request {
    pub(crate) scope: Scope,
    /// It waits for this revision, even if that changes nothing in its excerpt.
    pub(crate) revision: u64,
}

/// The first request of a connection. It also shows that the non-voter reads compressed frames.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Extension {
    pub(crate) scope: Scope,
    /// Identifies its partial excerpt, if it has one.
    pub(crate) content_id: Option<ContentId>,
}

impl Request {
    pub(crate) fn encode(self) -> Vec<u8> {
        [&[encode_scope(self.scope)][..], &self.revision.to_le_bytes()].concat()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (scope, rest) = bytes.split_first()?;
        Some(Self { scope: decode_scope(*scope), revision: u64::from_le_bytes(*rest.first_chunk()?) })
    }
}

impl Extension {
    pub(super) fn encode(self) -> impl Iterator<Item = u8> {
        std::iter::once(encode_scope(self.scope)).chain(self.content_id.into_iter().flatten())
    }

    pub(crate) fn of(follow: &ClusterFollow<'_>) -> Option<Self> {
        let (scope, rest) = follow.keys.as_chunks::<32>().1.split_first()?;
        Some(Self { scope: decode_scope(*scope), content_id: rest.first_chunk().copied() })
    }
}

fn encode_scope(scope: Scope) -> u8 {
    u8::from(scope == Scope::Full)
}

fn decode_scope(byte: u8) -> Scope {
    if byte == 0 { Scope::Partial } else { Scope::Full }
}
