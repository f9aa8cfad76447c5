//! One module per codec, each encoding and decoding a bare payload. [`crate::encode`] and [`crate::decode`] handle
//! headers, lengths and checksums.
//!
//! An encoder returns `None` if the result does not fit its output buffer, and the block is then sent raw. A decoder
//! fills `plain` exactly or fails; after a failure the content of `plain` is unspecified.
pub(crate) mod lz4;
pub(crate) mod snappy;
pub(crate) mod zstd;
pub(crate) mod zstd_patch;

/// Copies `scratch` to `coded` if it fits.
fn keep(scratch: &[u8], coded: &mut [u8]) -> Option<usize> {
    coded.get_mut(..scratch.len())?.copy_from_slice(scratch);
    Some(scratch.len())
}
