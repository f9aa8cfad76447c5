//! The hash of a large file, with which a second read proves that the file has not changed.
//!
//! The digests of pieces are keyed, so the file's content ID cannot be derived from them and costs a second pass of
//! BLAKE3. Only the baseline store needs that ID. For a file that the store does not take, the hash of the digests
//! serves instead.
use std::sync::Arc;

use dwcp_abi::wire::manifest::PieceDigest;
use dwcp_fstree::{Operation, Window};

use super::stage::Stage;
use crate::buffers::Buffer;
use crate::manifest::Head;

/// The hash of the batches so far.
pub(super) enum FileHash {
    OfContent(Stage<blake3::Hasher>),
    OfDigests(blake3::Hasher),
}

/// The place of a file's pieces in the manifest, on which their digests depend.
#[derive(Clone, Copy)]
pub(super) struct Numbering<'a> {
    pub(super) head: &'a Head,
    /// The number of the file's first piece.
    pub(super) first: u32,
}

impl Numbering<'_> {
    /// The digests of the file's pieces at these offsets.
    pub(super) fn digests(
        self,
        window: &Window,
        offsets: &[u64],
        contents: &[Arc<Buffer>],
    ) -> Vec<PieceDigest> {
        window.map(Operation::Hash, offsets.iter().zip(contents).collect(), |(offset, content)| {
            let index = offset / u64::from(self.head.piece_bytes);
            self.head.digest(self.first.wrapping_add(index as u32), &content.bytes)
        })
    }
}
