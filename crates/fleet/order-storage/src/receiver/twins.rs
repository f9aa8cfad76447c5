//! Uses a piece that has arrived for the other large files of the same size, its *twins*, which may be clones. A digest
//! depends on the piece's number, so each test costs one hash, and the tests have a budget that successes refill.
use std::collections::HashMap;

use super::assembler::{Assembler, Placement, Shared};
use super::ledger::Via;
use crate::error::Error;
use crate::lock;
use crate::manifest::Piece;

/// The large files that have missing pieces.
#[derive(Debug)]
pub(super) struct Twins {
    /// The first piece of each file, by its size.
    by_size: HashMap<u64, Vec<u32>>,
    credit: u32,
}

impl Twins {
    pub(super) fn new() -> Self {
        Self { by_size: HashMap::new(), credit: FIRST_TESTS * TEST_COST }
    }

    /// Records a piece that no existing file has.
    pub(super) fn note_missing(&mut self, piece: &Piece<'_>) {
        if self.by_size.len() < SIZES_MAX
            && let Some(pieces) = &piece.large_file
        {
            let twins = self.by_size.entry(piece.extents[0].entry.header.size).or_default();
            if twins.last() != Some(&pieces.start) && twins.len() < TWINS_MAX {
                twins.push(pieces.start);
            }
        }
    }

    /// Writes the content of a piece that has just been placed into each twin that has it at the same offset.
    pub(super) fn place(
        &mut self,
        shared: &Shared,
        assembler: &mut Assembler,
        placed: Placement<'_>,
    ) -> Result<(), Error> {
        let Placement { piece, plain, .. } = placed;
        let Some((pieces, twins)) =
            piece.large_file.as_ref().zip(self.by_size.get(&piece.extents[0].entry.header.size))
        else {
            return Ok(());
        };
        self.credit = self.credit.saturating_add(1);
        for number in twins.iter().map(|first| first + (piece.number - pieces.start)) {
            if self.credit < TEST_COST
                || number >= assembler.examined
                || lock(&shared.ledger).held.contains(number)
            {
                continue;
            }
            self.credit -= TEST_COST;
            let segment = shared.manifest.segment_of(number)?;
            let twin = segment.piece(number);
            if shared.manifest.head()?.matches(&twin, plain) {
                self.credit = self.credit.saturating_add(TESTS_PER_MATCH * TEST_COST);
                assembler.place(shared, vec![Placement::new(&twin, plain, Via::OtherFiles)])?;
            }
        }
        Ok(())
    }
}

/// An order earns one test for this many pieces.
const TEST_COST: u32 = 32;
const FIRST_TESTS: u32 = 64;
const TESTS_PER_MATCH: u32 = 16;
const TWINS_MAX: usize = 64;
const SIZES_MAX: usize = 1 << 16;
