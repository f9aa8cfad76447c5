//! The exchange of trained dictionaries. A node sends a dictionary, the peer confirms it, and only then may packs
//! reference it.
use super::ContentId;
use crate::codec::records;

records! {
    /// A dictionary, or the confirmation of its receipt.
    pub struct DictionaryMessage<'a> {
        /// The dictionary's content ID.
        pub id: ContentId,
        /// The dictionary; empty in a confirmation.
        pub bytes: &'a [u8],
    }
}

/// The number of a peer's most recent dictionaries that a node keeps. The sender assumes that only half as many are
/// kept, because newer dictionaries may be in flight.
pub const DICTIONARIES_CACHED_MAX: usize = 8;
