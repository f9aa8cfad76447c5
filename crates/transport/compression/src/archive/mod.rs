//! Delta encoding of gzip and zip archives, in which one change alters all following bits. Only the Huffman coding is
//! undone, because deflate's literals and matches (RFC 1951) stay mostly the same for unchanged content. This needs no
//! deflate window and works for any compressor, so chunks stay independent and the exact bits are restored with table
//! lookups. The idea comes from Chromium's Puffin.
//!
//! [`members`] finds the gzip and zip data in a file, [`scan`] finds deflate blocks in arbitrary bytes, [`codes`] parses
//! their headers, [`tokens`] converts them to comparable bytes and back, [`index`] indexes a baseline's blocks, and
//! [`block`] encodes the delta.
mod bits;
pub(crate) mod block;
mod codes;
mod index;
mod members;
mod scan;
mod tokens;

pub use index::ArchiveIndex;
pub use members::{ArchiveMembers, ChangedMembers};
