//! The metadata of a file version that the dataplane stores as a baseline for later deltas.
//!
//! ```text
//!  0         8          12         16
//!  ┌─────────┬──────────┬──────────┬──────────────┬────────────────────────────────────────┐
//!  │ magic   │ length   │ CRC-32C  │ metadata     │ blocks, each with a u32 length prefix  │
//!  │         │ of the metadata     │              │ if the version is stored as a delta    │
//!  └─────────┴──────────┴──────────┴──────────────┴────────────────────────────────────────┘
//! ```
//! Each block starts with a [`crate::wire::BlockHeader`] and decodes to 512 KiB, or to the remainder for the last.
//! Blocks have their own checksums, and the reconstructed version is verified against its content ID.
use crate::codec::{CodecError, Encoded, Reader, Writer, records};
use crate::wire::checksum;

records! {
    /// The metadata of a stored version.
    pub struct VersionMetadata<'a> {
        /// Bytes of the version.
        pub length: u64,
        /// When it was stored, in milliseconds since 1970. The file's modification time records its last use.
        pub stored_at_ms: u64,
        /// The content ID of the baseline that the blocks are encoded against. It is all zeros if the version is stored
        /// in full and has no blocks.
        pub parent: [u8; 16],
        /// The file that it was sent from.
        pub path: &'a [u8],
    }
}

/// Maximum size of the metadata at the start of its file.
pub const VERSION_METADATA_BYTES_MAX: usize = HEAD_BYTES + 34 + crate::codec::SHORT_BYTES_MAX;

const MAGIC: [u8; 8] = *b"DWCPver1";
const HEAD_BYTES: usize = 16;

impl<'a> VersionMetadata<'a> {
    /// Writes the metadata with its checksum to the front of `bytes`, and returns its length.
    ///
    /// # Errors
    /// [`CodecError::TooLarge`] if the path is too long, or [`CodecError::BufferTooSmall`].
    pub fn encode_framed(&self, bytes: &mut [u8]) -> Result<usize, CodecError> {
        let (head, rest) = bytes.split_at_mut_checked(HEAD_BYTES).ok_or(CodecError::BufferTooSmall)?;
        let length = self.encode(rest)?;
        let mut writer = Writer::new(head);
        writer.bytes(&MAGIC)?;
        writer.u32(length as u32)?;
        writer.u32(checksum(&rest[..length]))?;
        Ok(HEAD_BYTES + length)
    }

    /// Reads the metadata at the front of `bytes`, and returns it with the offset of the first block.
    ///
    /// # Errors
    /// A wrong magic number or checksum, or truncated input.
    pub fn decode_framed(bytes: &'a [u8]) -> Result<(Self, usize), CodecError> {
        let mut reader = Reader::new(bytes);
        let magic = reader.array::<8>()?;
        if magic != MAGIC {
            return Err(CodecError::Unknown { field: "magic number", value: u64::from_le_bytes(magic) });
        }
        let (length, crc) = (reader.u32()? as usize, reader.u32()?);
        let note = reader.bytes(length)?;
        if checksum(note) != crc {
            return Err(CodecError::Checksum { what: "version metadata" });
        }
        Ok((Self::decode(note)?, HEAD_BYTES + length))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn metadata_with_any_corrupted_byte_is_refused(at in 0..60_usize, bit in 0u32..8) {
            let note = VersionMetadata { length: 1, stored_at_ms: 2, parent: [3; 16], path: b"/srv/dump" };
            let mut bytes = [7; 100];
            let length = note.encode_framed(&mut bytes).unwrap();
            prop_assert_eq!(VersionMetadata::decode_framed(&bytes), Ok((note, length)));
            prop_assert!(VersionMetadata::decode_framed(&bytes[..length - 1]).is_err());
            prop_assume!(at < length);
            bytes[at] ^= 1u8 << bit;
            prop_assert!(VersionMetadata::decode_framed(&bytes).is_err());
        }
    }

    #[test]
    fn the_longest_path_fits() {
        let path = [b'a'; crate::codec::SHORT_BYTES_MAX];
        let note = VersionMetadata { length: 1, stored_at_ms: 2, parent: [0; 16], path: &path };
        assert_eq!(note.encode_framed(&mut [0; VERSION_METADATA_BYTES_MAX]), Ok(VERSION_METADATA_BYTES_MAX));
    }
}
