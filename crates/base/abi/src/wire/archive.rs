//! The payload of a [`super::BlockCodec::Archive`] block.
//!
//! ```text
//!  0             4               8             12
//!  ┌─────────────┬───────────────┬─────────────┬──────┬────────────────────────────────────────────┐
//!  │ list length │ tokens length │ lead length │ list │ the tokens as a delta to those of the list │
//!  └─────────────┴───────────────┴─────────────┴──────┴────────────────────────────────────────────┘
//! ```
//! The list references records of the baseline by three bit counts in LEB128: the distance from the end of the previous
//! record, the length of its gap, and the length of its deflate block. HDE defines records and tokens
//! (`crates/transport/compression/src/archive/tokens.rs`).
use super::delta::at_most;
use crate::codec::{CodecError, Reader};

/// The header of an archive block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ArchiveHead {
    /// Bytes of the list.
    pub list_length: u32,
    /// The decoded size of the delta.
    pub tokens_length: u32,
    /// The number of bytes that the tokens produce before this block's own data. These bytes are the header of a
    /// deflate block that began earlier.
    pub lead_length: u32,
}

/// Maximum bytes of the baseline that a list references.
pub const ARCHIVE_BYTES_MAX: usize = 1 << 20;

/// Maximum size of a block's tokens. The tokens of the baseline records that the list references are truncated to this
/// size.
pub const TOKEN_BYTES_MAX: usize = 2 << 20;

impl ArchiveHead {
    /// Encodes the header.
    #[must_use]
    pub fn to_bytes(self) -> [u8; 12] {
        let words = [self.list_length, self.tokens_length, self.lead_length].map(u32::to_le_bytes);
        core::array::from_fn(|at| words[at / 4][at % 4])
    }

    /// Reads the header.
    ///
    /// # Errors
    /// The tokens exceed [`TOKEN_BYTES_MAX`], or the lead is longer than any deflate header.
    pub fn read(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        let head =
            Self { list_length: reader.u32()?, tokens_length: reader.u32()?, lead_length: reader.u32()? };
        at_most("archive lead", u64::from(head.lead_length), 1024)?;
        at_most("archive tokens", u64::from(head.tokens_length), TOKEN_BYTES_MAX as u64)?;
        Ok(head)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn layout_is_pinned_and_bounded() {
        let read = |head: ArchiveHead| ArchiveHead::read(&mut Reader::new(&head.to_bytes()));
        let head = ArchiveHead { list_length: 0x102, tokens_length: 0x3_0405, lead_length: 6 };
        assert_eq!((head.to_bytes(), read(head)), ([2, 1, 0, 0, 5, 4, 3, 0, 6, 0, 0, 0], Ok(head)));
        assert!(read(ArchiveHead { tokens_length: TOKEN_BYTES_MAX as u32 + 1, ..head }).is_err());
        assert!(read(ArchiveHead { lead_length: 1025, ..head }).is_err());
    }
}
