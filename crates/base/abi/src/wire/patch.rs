//! rsync-style deltas of small files: the receiver's block signatures of its old versions, and the sender's patches.
//!
//! ```text
//!  After the bits of a reply:   ┌─────────────────┬─────────────────────┬─────────────────────┬───
//!                               │ OldVersionsHead │ OldVersionSignature │ OldVersionSignature │ …
//!                               └─────────────────┴─────────────────────┴─────────────────────┴───
//!  Content of a patched entry:  ┌───────────┬───────────┬───────────┬───┬─────────────────────────────┐
//!                               │ PatchHead │ PatchStep │ PatchStep │ … │ literal bytes of all steps  │
//!                               └───────────┴───────────┴───────────┴───┴─────────────────────────────┘
//! ```
//! HDE computes and applies the checksums and patches (`crates/transport/compression/src/rsync_delta.rs`).
use super::ContentId;
use crate::codec::records;

records! {
    /// The parameters of all block checksums in a reply.
    pub struct OldVersionsHead {
        /// A random multiplier for this reply. An attacker who could predict it could craft blocks with colliding
        /// checksums.
        pub factor: u64,
    }

    /// The signature of the receiver's old version of a requested file.
    pub struct OldVersionSignature<'a> {
        /// The file's index in the offer, from 0.
        pub index: u16,
        /// The old version's size. If it is 0, `sums` is instead a bitmap of the files from `index` on. A set bit means
        /// that the receiver may have an old version that it has not described. The sender may then offer the file
        /// again, with its digest ([`super::ContentDigest`]). If a reply has two bitmaps, the second has the files whose
        /// signatures did not fit, and their offers need at most a content ID.
        pub length: u32,
        /// [`BLOCK_SUM_BYTES`] bytes per block.
        pub sums: &'a [u8],
    }

    /// Describes the result of a patch.
    pub struct PatchHead {
        /// The result's content ID.
        pub content: ContentId,
        /// The result's size, at most [`PATCHED_BYTES_MAX`].
        pub length: u32,
        /// Number of steps.
        pub steps: u32,
    }

    /// One step of a patch: literal bytes followed by a copy.
    pub struct PatchStep {
        /// The number of literal bytes.
        pub literal: u32,
        /// The offset of the copy in the old version.
        pub start: u32,
        /// The length of the copy.
        pub copied: u32,
    }
}

/// Bytes of an [`OldVersionsHead`].
pub const OLD_VERSIONS_HEAD_BYTES: usize = 8;

/// Bytes of an [`OldVersionSignature`] without its sums.
pub const OLD_VERSION_SIGNATURE_BYTES: usize = 2 + 4 + 2;

/// Bytes of a block's sum.
pub const BLOCK_SUM_BYTES: usize = 5;

/// Bytes of a [`PatchHead`].
pub const PATCH_HEAD_BYTES: usize = super::CONTENT_ID_BYTES + 4 + 4;

/// Bytes of a [`PatchStep`].
pub const PATCH_STEP_BYTES: usize = 4 + 4 + 4;

/// Maximum size of a patched file and of its old version. Larger files are not sent in packs.
pub const PATCHED_BYTES_MAX: usize = 128 * 1024;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::Encoded;

    #[test]
    fn layouts_are_pinned() {
        let mut bytes = [0xee; 64];
        assert_eq!(OldVersionsHead { factor: 0x0201 }.encode(&mut bytes), Ok(OLD_VERSIONS_HEAD_BYTES));
        assert_eq!(bytes[..8], [1, 2, 0, 0, 0, 0, 0, 0]);
        let old = OldVersionSignature { index: 0x0201, length: 0x0403, sums: &[7; BLOCK_SUM_BYTES] };
        let length = old.encode(&mut bytes).unwrap();
        assert_eq!(bytes[..length], [1, 2, 3, 4, 0, 0, 5, 0, 7, 7, 7, 7, 7]);
        assert_eq!(length, OLD_VERSION_SIGNATURE_BYTES + BLOCK_SUM_BYTES);
        let head = PatchHead { content: ContentId([9; 16]), length: 0x0201, steps: 3 };
        assert_eq!(head.encode(&mut bytes), Ok(PATCH_HEAD_BYTES));
        assert_eq!(bytes[..16], [9; 16]);
        assert_eq!(bytes[16..24], [1, 2, 0, 0, 3, 0, 0, 0]);
        let step = PatchStep { literal: 1, start: 2, copied: 3 };
        assert_eq!(step.encode(&mut bytes), Ok(PATCH_STEP_BYTES));
        assert_eq!(bytes[..12], [1, 0, 0, 0, 2, 0, 0, 0, 3, 0, 0, 0]);
    }
}
