//! Walks the manifest in order, creates the entries that have no content, and looks for each piece in the files that
//! are already there. Only pieces that it does not find need to be requested. This is also how a receiver resumes.
use dwcp_abi::disk::PieceMark;
use dwcp_abi::wire::EntryKind;
use dwcp_abi::wire::manifest::PieceContent;
use dwcp_fstree::lacks_space;

use super::assembler::{Assembler, Shared};
use super::existing::Existing;
use super::ledger::Via;
use crate::error::Error;
use crate::manifest::{Piece, Segment, has_pieces};
use crate::{content, lock};

/// The position in the manifest.
#[derive(Debug)]
pub(super) struct Examiner {
    /// The next segment to begin.
    segment: u32,
    /// The next piece, and the end of the pieces in the segments that have begun.
    piece: u32,
    pieces_end: u32,
    /// The first piece of a large file that has been equal to the existing file so far. Nothing is copied during that
    /// comparison, so that an unchanged file is not written again.
    comparing: Option<u32>,
    /// The first piece of the last file for which the comparison has failed.
    differing: Option<u32>,
}

impl Examiner {
    pub(super) fn new() -> Self {
        Self { segment: 1, piece: 0, pieces_end: 0, comparing: None, differing: None }
    }

    /// Begins one segment or examines a few pieces. Without an assembler, the receiver has finished earlier and holds
    /// all pieces.
    pub(super) fn step(
        &mut self,
        shared: &Shared,
        mut assembler: Option<&mut Assembler>,
    ) -> Result<(), Error> {
        if self.piece == self.pieces_end && self.segment < shared.manifest.tail().segments {
            let segment = shared.manifest.segment(self.segment)?;
            if let Some(assembler) = &mut assembler {
                self.begin(shared, assembler, &segment)?;
            }
            (self.segment, self.pieces_end) = (self.segment + 1, segment.end.pieces);
        }
        for _ in 0..PIECES_PER_STEP {
            if self.piece == self.pieces_end {
                break;
            }
            let segment = shared.manifest.segment_of(self.piece)?;
            let piece = segment.piece(self.piece);
            self.piece += 1;
            match &mut assembler {
                Some(assembler) => self.examine(shared, assembler, &piece)?,
                None => lock(&shared.ledger).hold(piece.number, piece.length.into(), Via::FinalFiles),
            }
            lock(&shared.ledger).examined = self.comparing.unwrap_or(self.piece);
        }
        if self.piece == self.pieces_end {
            lock(&shared.ledger).examined_segments = self.segment;
        }
        Ok(())
    }

    fn begin(&self, shared: &Shared, assembler: &mut Assembler, segment: &Segment) -> Result<(), Error> {
        if self.segment == 1 {
            assembler.is_new_tree = is_new_tree(shared, segment);
            if assembler.is_new_tree {
                check_space(shared)?;
            }
        }
        for entry in segment.entries().filter(|entry| !has_pieces(entry)) {
            if entry.header.kind != EntryKind::Object {
                assembler.tree.add(&entry)?;
                continue;
            }
            let is_known =
                shared.old.open(&mut shared.reader.clone(), entry.name, entry.header.flags).is_some();
            if !(is_known && assembler.tree.keep_file(&entry)?) {
                assembler.tree.add_files(&[(entry, &[])])?;
            }
        }
        Ok(())
    }

    fn examine(
        &mut self,
        shared: &Shared,
        assembler: &mut Assembler,
        piece: &Piece<'_>,
    ) -> Result<(), Error> {
        let mark = shared.state.mark_of(piece.number);
        let mut existing = Existing::new(shared, piece)?;
        existing.is_placed = mark == PieceMark::Placed;
        if self.starts_comparison(piece, &existing) {
            self.comparing = Some(piece.number);
        }
        if self.comparing.is_some() {
            return self.compare(shared, assembler, piece, &existing);
        }
        match piece.content {
            _ if assembler.has_failed(piece) => return assembler.give_up(shared, piece),
            PieceContent::Withdrawn => return assembler.withdraw(shared, piece),
            PieceContent::Zeros => return assembler.place_zeros(shared, piece),
            PieceContent::Plain(_) | PieceContent::Moved { .. } | PieceContent::Delta { .. } => {}
        }
        if mark == PieceMark::Written && assembler.resume(shared, piece)? {
            return Ok(());
        }
        if let Some(plain) = existing.in_final_files() {
            return assembler.place(shared, piece, &plain, Via::FinalFiles);
        }
        if let Some(plain) = existing.in_previous_version() {
            return assembler.place(shared, piece, &plain, Via::OtherFiles);
        }
        if existing.may_have_baseline() {
            lock(&shared.ledger).has_baseline.insert(piece.number);
        }
        Ok(())
    }

    /// Whether the piece is the first of a large file whose existing version has the same size and mtime.
    fn starts_comparison(&self, piece: &Piece<'_>, existing: &Existing<'_>) -> bool {
        let entry = &piece.extents[0].entry;
        piece.large_file.as_ref().is_some_and(|pieces| pieces.start == piece.number)
            && self.differing != Some(piece.number)
            && existing.open_final(entry).is_some_and(|file| content::may_be_unchanged(file, &entry.header))
    }

    /// Continues a comparison. If it fails, the file is examined again from its start, and its equal pieces are copied.
    fn compare(
        &mut self,
        shared: &Shared,
        assembler: &mut Assembler,
        piece: &Piece<'_>,
        existing: &Existing<'_>,
    ) -> Result<(), Error> {
        let (Some(pieces), entry) = (&piece.large_file, &piece.extents[0].entry) else { return Ok(()) };
        let is_equal = existing.in_final_files().is_some();
        if is_equal && self.piece < pieces.end {
            return Ok(());
        }
        self.comparing = None;
        if is_equal && assembler.tree.keep_file(entry)? {
            let (mut ledger, piece_bytes) = (lock(&shared.ledger), shared.manifest.head()?.piece_bytes);
            (pieces.start..piece.number)
                .for_each(|number| ledger.hold(number, piece_bytes.into(), Via::FinalFiles));
            ledger.hold(piece.number, piece.length.into(), Via::FinalFiles);
        } else {
            (self.piece, self.differing) = (pieces.start, Some(pieces.start));
        }
        Ok(())
    }
}

fn is_new_tree(shared: &Shared, first: &Segment) -> bool {
    let mut reader = shared.reader.clone();
    !shared.state.is_resumed
        && first.entries().next().is_some_and(|top| reader.is_vacant(top.name, top.header.flags))
}

/// Refuses a new tree that certainly does not fit. If the tree exists, its files may be kept or replaced one by one, so
/// only each large file is checked, when it is created.
fn check_space(shared: &Shared) -> Result<(), Error> {
    let lack = lacks_space(&shared.reader, shared.manifest.head()?.data_bytes);
    lack.map_or(Ok(()), |lack| Err(Error::NoSpace(format!("the order {lack}"))))
}

/// A step blocks the arrival of pieces, so it reads at most 32 MiB of each version.
const PIECES_PER_STEP: usize = 32;
