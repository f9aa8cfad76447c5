//! The file that holds an order's delta blocks, so that the source encodes each once and forwarders pass it on
//! unchanged. The manifest determines each block's offset and digest, so the file needs no index and no flush.
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use dwcp_abi::wire::manifest::{DELTAS_BYTES_MAX, PieceContent, PieceEncoding};
use nix::sys::statvfs::fstatvfs;

use crate::error::Error;
use crate::manifest::{Head, Piece, open_state_file};

/// The deltas of one part.
#[derive(Debug)]
pub(crate) struct DeltaSpool(File);

impl DeltaSpool {
    /// Opens or creates the spool in a part's directory.
    pub(crate) fn open(directory: &Path) -> Result<Self, Error> {
        open_state_file(&directory.join("deltas")).map(Self)
    }

    /// Stores a delta. Returns false if there is no space; the piece is then served without a delta.
    pub(crate) fn store(&self, offset: u64, delta: &[u8]) -> bool {
        offset + delta.len() as u64 <= DELTAS_BYTES_MAX
            && fstatvfs(&self.0).is_ok_and(|disk| dwcp_sys::fs::has_room(&disk, delta.len() as u64))
            && self.0.write_all_at(delta, offset).is_ok()
    }

    /// Returns a piece encoded as its delta, if the spool has that.
    pub(crate) fn block(&self, head: &Head, piece: &Piece<'_>) -> Option<Vec<u8>> {
        let PieceContent::Delta { block_bytes, .. } = piece.content else { return None };
        let mut block = vec![PieceEncoding::Delta as u8; 1 + block_bytes as usize];
        self.0.read_exact_at(&mut block[1..], piece.delta_offset).ok()?;
        head.matches_delta(piece, &block[1..]).then_some(block)
    }
}
