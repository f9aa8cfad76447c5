//! The listing that a source gives to the receivers of a dry run. It is a sequence of runs of tree entries. Each run is
//! its decoded length and its encoded length as little-endian `u32`s, and then one compressed block.
use dwcp_compression::Choice;

use crate::codec::{append_block, decode};

/// The maximum length of a listing.
pub const LISTING_BYTES_MAX: usize = 32 << 20;
/// The size of the packs that a scan fills, and so the maximum length of a run.
pub(crate) const PACK_BYTES: usize = 256 << 10;

/// Appends a run of encoded entries.
pub(crate) fn append_run(listing: &mut Vec<u8>, entries: &[u8]) {
    let mut block = Vec::new();
    append_block(&mut block, entries, Choice::ZSTD_3);
    listing.extend((entries.len() as u32).to_le_bytes());
    listing.extend((block.len() as u32).to_le_bytes());
    listing.extend(block);
}

/// Removes the first run from `listing`, and returns its entries. Returns `None` if the run is malformed.
pub(crate) fn take_run(listing: &mut &[u8]) -> Option<Vec<u8>> {
    let (plain_bytes, rest) = listing.split_first_chunk()?;
    let (block_bytes, rest) = rest.split_first_chunk()?;
    let (block, rest) = rest.split_at_checked(u32::from_le_bytes(*block_bytes) as usize)?;
    *listing = rest;
    let plain_bytes = Some(u32::from_le_bytes(*plain_bytes)).filter(|bytes| *bytes as usize <= PACK_BYTES)?;
    decode(block, plain_bytes)
}
