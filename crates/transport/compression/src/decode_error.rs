//! The error that every codec returns for a block that it cannot decode.
use dwcp_abi::codec::CodecError;
use dwcp_abi::wire::ContentId;

use crate::BaselineError;

/// Why a block could not be decoded. The caller must drop the block and may request it again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The block is malformed or damaged.
    #[error("block is corrupt: {field}")]
    Corrupt {
        /// The field that failed validation.
        field: &'static str,
    },
    /// A size exceeds its limit, as in a decompression bomb.
    #[error("block exceeds a limit: {field} is {value}, the maximum is {max}")]
    Bomb {
        /// The offending field.
        field: &'static str,
        /// Its value.
        value: u64,
        /// The largest allowed value.
        max: u64,
    },
    /// A version, codec, level or flag that this build does not know.
    #[error("block has an unknown {field}: {value}")]
    Unknown {
        /// The field.
        field: &'static str,
        /// Its value.
        value: u64,
    },
    /// The block references a baseline that is not available.
    #[error("block references a missing baseline: {0:?}")]
    BaselineMissing(ContentId),
    /// The block references a dictionary that is not available.
    #[error("block references a missing dictionary: {0:?}")]
    DictionaryMissing(ContentId),
    /// The block references earlier parts of its object that have not been written yet.
    #[error("block needs parts of its object that have not arrived")]
    Early,
    /// The baseline exists but cannot be read.
    #[error(transparent)]
    Baseline(#[from] BaselineError),
    /// The block is valid, but the output buffer is too short.
    #[error("block needs an output buffer of {needed} bytes, got {available}")]
    NoRoom {
        /// Decoded length of the block.
        needed: usize,
        /// Length of the output buffer.
        available: usize,
    },
}

impl From<CodecError> for DecodeError {
    fn from(error: CodecError) -> Self {
        match error {
            CodecError::Unknown { field, value } => Self::Unknown { field, value },
            CodecError::TooLarge { field, value, max } => Self::Bomb { field, value, max },
            CodecError::Checksum { what } => Self::Corrupt { field: what },
            CodecError::Truncated | CodecError::Trailing | CodecError::BufferTooSmall => {
                Self::Corrupt { field: "block header" }
            }
        }
    }
}
