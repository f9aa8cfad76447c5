//! Verifies the blocks that partners have sent, and passes them to the assembler. Blocks that are accepted together are
//! verified and written concurrently.
use std::sync::Arc;

use dwcp_fstree::Operation;

use super::assembler::{Placement, object};
use super::existing::Existing;
use super::ledger::Via;
use super::targets::SharedTarget;
use super::{Sink, Work};
use crate::block::{self, Content, Verified, Withdrawn};
use crate::buffers::PieceBuffer;
use crate::error::Error;
use crate::lock;
use crate::manifest::{Piece, Segment};

/// An encoded piece from a partner.
#[derive(Debug, Clone, Copy)]
pub struct Block<'a> {
    /// The piece's number.
    pub piece: u32,
    /// The unverified bytes.
    pub bytes: &'a Arc<PieceBuffer>,
}

/// The result of [`Sink::accept_all`].
#[derive(Debug, Default)]
pub struct Accepted {
    /// The pieces that have become held. They exclude duplicates, and include other pieces if a file has failed or if
    /// earlier pieces had to be examined first.
    pub held: Vec<u32>,
    /// The index of each block that was not placed, with [`Error::Corrupt`], [`Error::NeedsPlain`], or
    /// [`Error::Unavailable`] if the piece's segment has not arrived.
    pub refused: Vec<(usize, Error)>,
}

/// A block that comes from the source.
struct Genuine<'a> {
    piece: Piece<'a>,
    /// It may be empty if the piece is held.
    plain: Content<'a>,
    withdrawn: Option<Withdrawn>,
    received: &'a Arc<PieceBuffer>,
    written_to: Option<Arc<SharedTarget>>,
}

impl Sink {
    /// As [`Sink::accept_all`], for one block. Returns [`Accepted::held`].
    #[cfg(test)]
    pub(crate) fn accept(&self, piece: u32, bytes: &[u8]) -> Result<Vec<u32>, Error> {
        let bytes = &Arc::new(bytes.to_vec().into());
        let Accepted { held, mut refused } = self.accept_all(&[Block { piece, bytes }])?;
        refused.pop().map_or(Ok(held), |(_, error)| Err(error))
    }

    /// Verifies blocks and writes their pieces. A bad block does not affect the others.
    ///
    /// # Errors
    /// The destination is full or has failed, which stops the part.
    pub fn accept_all(&self, blocks: &[Block<'_>]) -> Result<Accepted, Error> {
        let segments: Vec<_> =
            blocks.iter().map(|block| self.shared.manifest.segment_of(block.piece)).collect();
        let mut verified = self.shared.window.map(
            Operation::Hash,
            blocks.iter().zip(&segments).collect(),
            |(block, segment)| self.verify(segment.as_ref().map_err(Error::clone)?, *block),
        );
        let written = self.write_to_open_files(verified.iter_mut().flatten().collect());
        self.work(|work| {
            written?;
            let mut refused = Vec::new();
            let mut genuine = Vec::new();
            for (index, verified) in verified.into_iter().enumerate() {
                match verified {
                    Ok(block) if self.examine_through(work, block.piece.number)? => genuine.push(block),
                    Ok(_) => refused.push((index, Error::Unavailable)),
                    Err(error) => refused.push((index, error)),
                }
            }
            self.place(work, &genuine)?;
            // The caller reports held pieces together with an accepted block.
            let held = if genuine.is_empty() { Vec::new() } else { self.take_newly_held() };
            Ok(Accepted { held, refused })
        })
    }

    fn verify<'a>(&self, segment: &'a Segment, block: Block<'a>) -> Result<Genuine<'a>, Error> {
        let piece = segment.piece(block.piece);
        let plain = match block::verify(self.shared.manifest.head()?, &piece, block.bytes)? {
            Verified::Plain(plain) => {
                if block.bytes.len() < plain.len() && !self.is_held(piece.number) {
                    lock(&self.shared.ledger).cache(piece.number, Arc::clone(block.bytes));
                }
                plain
            }
            Verified::Withdrawn(plain, withdrawn) => {
                return Ok(Genuine {
                    piece,
                    plain,
                    withdrawn: Some(withdrawn),
                    received: block.bytes,
                    written_to: None,
                });
            }
            // The baseline of a held piece may have been replaced.
            Verified::Delta(_) if self.is_held(piece.number) => Content::Borrowed(&[]),
            Verified::Delta(delta) => Content::Rebuilt(self.apply(&piece, delta)?),
        };
        Ok(Genuine { piece, plain, withdrawn: None, received: block.bytes, written_to: None })
    }

    /// Writes the pieces whose partial files are open. The assembler writes the others.
    fn write_to_open_files(&self, mut blocks: Vec<&mut Genuine<'_>>) -> Result<(), Error> {
        let examined = lock(&self.shared.ledger).examined;
        blocks.retain(|block| {
            block.withdrawn.is_none() && block.piece.number < examined && !self.is_held(block.piece.number)
        });
        blocks.sort_by_key(|block| block.piece.number);
        let files = blocks.chunk_by_mut(|one, next| one.piece.large_file == next.piece.large_file);
        let open = files.filter_map(|blocks| {
            Some((self.shared.targets.find(object(blocks[0].piece.large_file.as_ref()?))?, blocks))
        });
        let written = self.shared.window.map(Operation::Write, open.collect(), |(target, blocks)| {
            let writes: Vec<_> =
                blocks.iter().map(|block| (block.piece.extents[0].offset, &*block.plain)).collect();
            let name = blocks[0].piece.extents[0].entry.name;
            target.write(&writes).map_err(|error| Error::system(error, "write it", name))?;
            blocks.iter_mut().for_each(|block| block.written_to = Some(Arc::clone(&target)));
            Ok(())
        });
        written.into_iter().collect()
    }

    /// Stores a genuine delta for partners, and applies it.
    fn apply(&self, piece: &Piece<'_>, delta: &[u8]) -> Result<Vec<u8>, Error> {
        self.spool.store(piece.delta_offset, delta);
        Existing::new(&self.shared, piece)?.apply(delta).ok_or_else(|| {
            lock(&self.shared.ledger).has_baseline.remove(piece.number);
            Error::NeedsPlain
        })
    }

    /// Returns false if the piece's file is being compared, and continues in a segment that has not arrived.
    fn examine_through(&self, work: &mut Work, piece: u32) -> Result<bool, Error> {
        while lock(&self.shared.ledger).examined <= piece {
            if !self.has_work() {
                return Ok(false);
            }
            work.examiner.step(&self.shared, work.assembler.as_mut())?;
        }
        Ok(true)
    }

    fn place(&self, work: &mut Work, blocks: &[Genuine<'_>]) -> Result<(), Error> {
        let Some(assembler) = &mut work.assembler else { return Ok(()) };
        let mut placements = Vec::new();
        for Genuine { piece, plain, withdrawn, received, written_to } in
            blocks.iter().filter(|block| !self.is_held(block.piece.number))
        {
            let block = match plain {
                Content::Borrowed(_) => Some(*received),
                Content::Decoded(block) => Some(block),
                Content::Rebuilt(_) => None,
            };
            match withdrawn {
                Some(withdrawn) => assembler.place_rest(&self.shared, piece, plain, withdrawn.clone())?,
                None => placements.push(Placement {
                    piece,
                    plain,
                    via: Via::Partner,
                    block,
                    written_to: written_to.as_ref(),
                }),
            }
        }
        assembler.place(&self.shared, placements.clone())?;
        placements
            .into_iter()
            .try_for_each(|placed| work.examiner.twins.place(&self.shared, assembler, placed))
    }
}
