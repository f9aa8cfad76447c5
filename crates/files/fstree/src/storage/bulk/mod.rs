//! Reads and writes the content of large files, for transfers, orders and local copies.
//!
//! The page cache costs an allocation, a copy and an eviction for each page, and a buffered write holds the inode's lock
//! while it copies. Direct I/O (`O_DIRECT`) avoids all that, so it is used from the first byte. It also loses readahead
//! and the sorting of writes, so a `trial` falls back to the page cache on storage that is faster with them.
mod direct;
pub(crate) mod reader;
mod trial;
pub(crate) mod writer;

/// A smaller file gains little, and is often read soon after it arrives.
const BYTES_MIN: u64 = 16 << 20;
