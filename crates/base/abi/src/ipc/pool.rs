//! The messages on the [`super::swarm`] socket with which a node verifies the copies in its own pool.
use super::swarm::LocalPath;
use crate::codec::records;

records! {
    /// One step in the verification of a copy.
    pub struct Verify<'a> {
        /// Echoed in the reports.
        pub token: u64,
        /// The copy.
        pub path: LocalPath<'a>,
        /// The rule that must be stored next to it.
        pub rule: &'a [u8],
        /// The root of its manifest.
        pub root: [u8; 32],
        /// The first piece to read. A step that starts at 0 also checks all names, types and sizes.
        pub first_piece: u32,
        /// The time after which no further piece is read; 0 = no piece is read.
        pub duration_ms: u32,
        /// The limit on reading; 0 = unlimited.
        pub bytes_per_s: u64,
    }

    /// The result of a step that found no damage.
    pub struct Verified {
        /// The query's token.
        pub token: u64,
        /// The first piece that was not read.
        pub next_piece: u32,
        /// 1 = the copy has no further piece.
        pub is_complete: bool,
        /// The content that this step has read.
        pub bytes: u64,
    }

    /// Damage in a copy.
    pub struct Damaged<'a> {
        /// The query's token; 0 = a part has found the damage while it served the copy.
        pub token: u64,
        /// The copy's name in the pool.
        pub name: &'a [u8],
        /// The copy's [`super::swarm::StoredCopy::verified_ms`] when the damage was found.
        pub verified_ms: u64,
        /// When the damage was found, on `CLOCK_MONOTONIC`.
        pub found_ns: u64,
        /// The files that are affected.
        pub text: &'a [u8],
    }
}
