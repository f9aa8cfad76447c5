//! The CRC-32C of pieces as they were hashed. Every block carries that checksum anyway, so the source can recognise an
//! unchanged piece without computing its digest a second time. Receivers verify the digest in any case.
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use crate::error::Error;
use crate::manifest::open_state_file;

/// One checksum per piece. Zero means that there is none, so the file needs no flush.
pub(super) struct Checksums(File);

impl Checksums {
    pub(super) fn open(directory: &Path) -> Result<Self, Error> {
        open_state_file(&directory.join("checksums")).map(Self)
    }

    /// Stores the checksums of consecutive pieces.
    pub(super) fn store(&self, first: u32, checksums: &[Option<u32>]) -> Result<(), Error> {
        let bytes: Vec<u8> =
            checksums.iter().flat_map(|checksum| checksum.unwrap_or(0).to_le_bytes()).collect();
        self.0.write_all_at(&bytes, offset(first)).map_err(Error::state)
    }

    pub(super) fn get(&self, piece: u32) -> Option<u32> {
        let mut bytes = [0; 4];
        self.0.read_exact_at(&mut bytes, offset(piece)).ok()?;
        Some(u32::from_le_bytes(bytes)).filter(|checksum| *checksum != 0)
    }
}

fn offset(piece: u32) -> u64 {
    u64::from(piece) * 4
}
