//! Serves a release from its complete copy alone, if the source's directory can no longer be opened.
use std::path::Path;
use std::sync::Arc;

use dwcp_sys::identity::Fingerprint;

use super::{ReleaseCopies, ReleaseCopy};
use crate::block;
use crate::buffers::PieceBuffer;
use crate::delta_spool::DeltaSpool;
use crate::error::Error;
use crate::holder::{Encoding, Holder, ManifestId, Status};
use crate::manifest::Manifest;

/// It takes the place of an [`crate::Origin`].
pub struct CopyHolder {
    copy: ReleaseCopy,
    manifest: Manifest,
    spool: Option<DeltaSpool>,
}

impl CopyHolder {
    /// Opens the complete copy of an order that `source` has signed, if there is one. `directory` is that of the part,
    /// which may still have the order's deltas.
    #[must_use]
    pub fn open(
        copies: &Arc<ReleaseCopies>,
        order: [u8; 16],
        source: Fingerprint,
        directory: &Path,
    ) -> Option<Self> {
        let copy = ReleaseCopy::new(copies, order);
        let manifest = copy.load(ManifestId::Signed { order, source })?;
        Some(Self { copy, manifest, spool: DeltaSpool::open(directory).ok() })
    }
}

impl Holder for CopyHolder {
    fn status(&self) -> Status {
        self.manifest.status()
    }

    fn segment(&self, number: u32) -> Result<Vec<u8>, Error> {
        self.manifest.segment_bytes(number)
    }

    fn read_block(&self, piece: u32, encoding: Encoding) -> Result<PieceBuffer, Error> {
        let head = self.manifest.head()?;
        let segment = self.manifest.segment_of(piece)?;
        let piece = segment.piece(piece);
        let spool = if encoding == Encoding::Delta { self.spool.as_ref() } else { None };
        let delta = spool.and_then(|spool| spool.block(head, &piece));
        delta.map(Into::into).or_else(|| self.copy.read(head, &piece)).ok_or(Error::Unavailable)
    }

    fn check(&self, piece: u32, block: &[u8]) -> Result<(), Error> {
        block::check(&self.manifest, piece, block)
    }
}
