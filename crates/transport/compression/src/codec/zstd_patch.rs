//! A single Zstandard frame with the whole baseline as its prefix, like `zstd --patch-from`. Called by
//! [`crate::Encoder`] and [`crate::Decoder`].
//!
//! This finds even short matches anywhere in the baseline and the block, but reads the whole baseline for every block.
//! It therefore suits a short baseline, such as the history of a tunnelled connection.
use dwcp_abi::wire::{REFERENCE_PLAIN_MAX, ZSTD_LEVEL_MAX};
use zstd_safe::{CCtx, DCtx, DParameter};

use super::zstd::check_frame;
use crate::DecodeError;

/// Fills `plain`, or fails.
pub(crate) fn decode(baseline: &[u8], coded: &[u8], plain: &mut [u8]) -> Result<(), DecodeError> {
    let max = REFERENCE_BASELINE_MAX as u64;
    if baseline.len() > REFERENCE_BASELINE_MAX {
        return Err(DecodeError::Bomb { field: "reference baseline", value: baseline.len() as u64, max });
    }
    check_frame(coded, plain.len() as u64, WINDOW_LOG_MAX)?;
    let mut context = DCtx::create();
    context.set_parameter(DParameter::WindowLogMax(WINDOW_LOG_MAX)).map_err(|_| CORRUPT)?;
    context.ref_prefix(baseline).map_err(|_| CORRUPT)?;
    match context.decompress(plain, coded) {
        Ok(length) if length == plain.len() => Ok(()),
        Ok(_) | Err(_) => Err(CORRUPT),
    }
}

/// Encodes with a short history as the prefix, reusing `context`. Returns `None` if the result does not fit.
pub(crate) fn encode_after(
    context: &mut CCtx<'static>,
    past: &[u8],
    plain: &[u8],
    level: u8,
    coded: &mut [u8],
) -> Option<usize> {
    // This call would interpret a prefix with the dictionary magic as a trained dictionary, but the decoder would not.
    if past.len() > PAST_BYTES_MAX || past.starts_with(&DICTIONARY_MAGIC) {
        return None;
    }
    context.compress_using_dict(coded, plain, past, i32::from(level)).ok()
}

/// Longest baseline. Every Zstandard decoder accepts windows of up to 2^27 bytes.
pub(crate) const REFERENCE_BASELINE_MAX: usize = (1 << WINDOW_LOG_MAX) - 1;

const WINDOW_LOG_MAX: u32 = 27;

/// Longest history. It is re-read for every block.
const PAST_BYTES_MAX: usize = 1 << 20;

/// First bytes of a trained dictionary (RFC 8878, 5).
const DICTIONARY_MAGIC: [u8; 4] = 0xEC30_A437_u32.to_le_bytes();
const CORRUPT: DecodeError = DecodeError::Corrupt { field: "reference frame" };
const _: () = assert!((REFERENCE_PLAIN_MAX as usize) <= REFERENCE_BASELINE_MAX && ZSTD_LEVEL_MAX <= 22);
