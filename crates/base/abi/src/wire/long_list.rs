//! A *long list*: the listed paths of a job, if they exceed the limits of its [lists](super::ListRecord). It is a file of
//! [`LongListEntry`]s, which a node searches without loading it. It travels in the attachment of the lists, after them.
//! Only for peers with [`super::hello::FEATURE_LONG_LISTS`].
//!
//! Each path has a *key*: the index of its source as a big-endian `u16`, and then its components, separated by NULs. No
//! component is empty, `.` or `..`. The keys ascend strictly, so the paths below a directory follow it directly.
//!
//! Every source of the job has a path. If there are several sources, the paths of all of them follow once more, with the
//! index [`ALL_SOURCES`], because a receiver needs their union.
use crate::codec::records;

records! {
    /// Identifies a long list.
    pub struct LongListId {
        /// The size of its file.
        pub bytes: u64,
        /// BLAKE3 of its file.
        pub digest: [u8; 32],
    }

    /// One path of a long list. Its key is front-coded.
    pub struct LongListEntry<'a> {
        /// Any of [`LISTED_WITH_SLASH`] and [`LISTED_WITH_DOT`].
        pub flags: u8,
        /// The key starts with this many bytes of the previous key.
        pub shared: u16,
        /// The rest of the key.
        pub suffix: &'a [u8],
    }
}

/// The path was written with a trailing slash; see [`super::ListedPath::path`].
pub const LISTED_WITH_SLASH: u8 = 1;

/// The path was written as `./PATH`.
pub const LISTED_WITH_DOT: u8 = 2;

/// The index under which a long list has the union of its sources' paths. No source has it.
pub const ALL_SOURCES: u16 = u16::MAX;

/// The maximum size of a long list's file, and of all its keys together.
pub const LONG_LIST_BYTES_MAX: u64 = 16 << 30;

/// The maximum number of entries in a long list.
pub const LONG_LIST_ENTRIES_MAX: usize = 100_000_000;
