//! The interface through which the dataplane serves an order's segments and pieces.
use dwcp_sys::identity::Fingerprint;

use crate::buffers::PieceBuffer;
use crate::error::Error;

/// A source, receiver or stored copy. Serving never waits for a write or flush of the same part.
pub trait Holder: Send + Sync {
    /// The current progress. This call performs no I/O.
    fn status(&self) -> Status;

    /// Returns a signed segment of the manifest.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if this node does not have it.
    fn segment(&self, number: u32) -> Result<Vec<u8>, Error>;

    /// Returns an encoded piece that has been verified against the manifest. Content that
    /// is read from files is not compressed, because only the sender knows the path.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if this node does not hold the piece, or if its files have changed here.
    fn read_block(&self, piece: u32, encoding: Encoding) -> Result<PieceBuffer, Error>;

    /// As [`Self::read_block`], in a form that tests can compare and change.
    #[cfg(test)]
    fn block(&self, piece: u32, encoding: Encoding) -> Result<Vec<u8>, Error> {
        self.read_block(piece, encoding).map(|block| block.to_vec())
    }

    /// Checks that another node's block holds the whole content of a piece, without storing it.
    ///
    /// # Errors
    /// [`Error::Corrupt`] if it does not, or [`Error::Unavailable`] if this node lacks the piece's segment.
    fn check(&self, piece: u32, block: &[u8]) -> Result<(), Error>;
}

/// Identifies the only manifest that a receiver accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ManifestId {
    /// The manifest that a source signs for an order.
    Signed {
        /// The order's key.
        order: [u8; 16],
        /// The fingerprint of the source's certificate.
        source: Fingerprint,
    },
    /// The manifest with this [`Status::root`], such as that of a stored data set.
    Root([u8; 32]),
}

/// The encodings that a receiver accepts for a piece.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Encoding {
    /// The block must not depend on an existing file.
    Plain,
    /// The block may be a delta against the previous version.
    Delta,
}

/// The progress of a part.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Status {
    /// The segments below this number can be served.
    pub segments: u32,
    /// The stored size of those segments.
    pub manifest_bytes: u64,
    /// The hash of segment 0, which determines the key that signs all other segments.
    pub root: Option<[u8; 32]>,
    /// The last segment is present.
    pub has_manifest: bool,
    /// The pieces below this number exist. A receiver has examined them, so it must request those that it does not
    /// hold.
    pub pieces: u32,
    /// `pieces` will not grow any more.
    pub is_final: bool,
    /// The number of pieces that need no transfer any more.
    pub pieces_held: u32,
    /// The size of a full piece, or 0 before segment 0.
    pub piece_bytes: u32,
    /// The total size of the regular files.
    pub bytes_total: u64,
    /// The number of regular files.
    pub files_total: u64,
    /// The decoded size of the pieces that are held.
    pub bytes_held: u64,
    /// The part of `bytes_held` that came from existing files, partial files or holes.
    pub bytes_reused: u64,
}
