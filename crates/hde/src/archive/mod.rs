//! Differences between archives in gzip and zip, which are nothing but other bits from the first change on. Their Huffman
//! coding is undone, and no more: the literals and matches of deflate (RFC 1951) are mostly the same where the content is.
//! That needs no window and no idea of who compressed, so a block of an archive is coded by itself like any other, and
//! made again bit by bit at the speed of a table. The idea is that of Chromium's Puffin.
//!
//! [`scan`] finds deflate's blocks in any bytes, [`codes`] reads their headers, [`tokens`] turns them into bytes that can
//! be compared and back, [`map`] knows which blocks of a baseline have what, [`block`] codes the differences.
mod bits;
pub(crate) mod block;
mod codes;
mod map;
mod scan;
mod tokens;

pub use map::ArchiveMap;
