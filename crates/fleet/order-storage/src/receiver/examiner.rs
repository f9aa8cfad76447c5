//! Walks the manifest in order, creates the entries that have no content, and looks for each piece in the files that
//! are already there. Only pieces that it does not find need to be requested. This is also how a receiver resumes.
use std::borrow::Cow;

use dwcp_abi::disk::PieceMark;
use dwcp_abi::wire::EntryKind;
use dwcp_abi::wire::manifest::PieceContent;
use dwcp_fstree::{Operation, lacks_space};
use dwcp_outcome::{Cause, CauseKind};

use super::assembler::{Assembler, Placement, Shared, WholeFile};
use super::existing::Existing;
use super::ledger::Via;
use super::other_names::OtherNames;
use super::quick_check::may_be_unchanged;
use super::twins::Twins;
use crate::error::Error;
use crate::lock;
use crate::manifest::{Piece, Segment, has_pieces};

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
    other_names: OtherNames,
    pub(super) twins: Twins,
}

/// The result of looking for one piece in the existing files.
#[derive(Default)]
struct Found {
    /// The piece is the first of a large file whose existing version has the same size and mtime.
    starts_unchanged_file: bool,
    /// The kind of files that have the piece, if any do.
    via: Option<Via>,
    /// The piece's content, unless it was only compared.
    plain: Vec<u8>,
    has_baseline: bool,
    /// See [`Existing::has_small_delta`].
    has_small_delta: bool,
}

impl Examiner {
    pub(super) fn new() -> Self {
        Self {
            segment: 1,
            piece: 0,
            pieces_end: 0,
            comparing: None,
            differing: None,
            other_names: OtherNames::default(),
            twins: Twins::new(),
        }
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
        if self.piece < self.pieces_end {
            let segment = shared.manifest.segment_of(self.piece)?;
            let count = (STEP_BYTES / shared.manifest.head()?.piece_bytes).min(STEP_PIECES_MAX);
            let end = segment.end.pieces.min(self.piece + count);
            let pieces: Vec<_> = (self.piece..end).map(|number| segment.piece(number)).collect();
            if let Some(assembler) = assembler {
                self.examine_all(shared, assembler, &pieces)?;
            } else {
                for piece in &pieces {
                    lock(&shared.ledger).hold(piece.number, piece.length.into(), Via::FinalFiles);
                }
                self.piece = end;
            }
            lock(&shared.ledger).examined = self.comparing.unwrap_or(self.piece);
        }
        if self.piece == self.pieces_end {
            lock(&shared.ledger).examined_segments = self.segment;
        }
        Ok(())
    }

    fn begin(&self, shared: &Shared, assembler: &mut Assembler, segment: &Segment) -> Result<(), Error> {
        if self.segment == 1 && *shared.is_new_tree.get_or_init(|| is_new_tree(shared, segment)) {
            check_space(shared)?;
        }
        let (empty_files, others): (Vec<_>, Vec<_>) = segment
            .entries()
            .filter(|entry| !has_pieces(entry))
            .partition(|entry| entry.header.kind == EntryKind::Object);
        assembler.tree.add(&others)?;
        let files = empty_files.into_iter().map(|entry| WholeFile {
            entry,
            content: Cow::Borrowed(&[]),
            block: None,
            is_there: None,
        });
        assembler.place_files(shared, files.collect(), &[])
    }

    /// Looks for consecutive pieces concurrently, and then decides about them in order.
    fn examine_all(
        &mut self,
        shared: &Shared,
        assembler: &mut Assembler,
        pieces: &[Piece<'_>],
    ) -> Result<(), Error> {
        let found = shared
            .window
            .map(Operation::Examine, pieces.iter().collect(), |piece| self.look_ahead(shared, piece));
        let mut found = found.into_iter().collect::<Result<Vec<_>, _>>()?;
        let mut reused = Vec::new();
        // A failed comparison moves back to the start of its file, which may precede these pieces.
        while let Some(index) = self.piece.checked_sub(pieces[0].number).map(|index| index as usize)
            && let Some(piece) = pieces.get(index)
        {
            self.piece += 1;
            if self.examine(shared, assembler, piece, &mut found[index])? {
                reused.push(index);
            }
            assembler.examined = self.comparing.unwrap_or(self.piece);
        }
        let placements = reused.into_iter().filter_map(|index| {
            let Found { via, plain, .. } = found[index].as_ref()?;
            Some(Placement::new(&pieces[index], plain, (*via)?))
        });
        assembler.place(shared, placements.collect())
    }

    /// Looks for a piece, unless [`Examiner::examine`] is unlikely to need the result.
    fn look_ahead(&self, shared: &Shared, piece: &Piece<'_>) -> Result<Option<Found>, Error> {
        let first = piece.large_file.as_ref().map(|pieces| pieces.start);
        // If this comparison fails, the file is read again from an earlier step, so the content need not stay in memory.
        if first.is_some() && first == self.comparing {
            let via = existing(shared, piece)?.in_final_files().map(|_| Via::FinalFiles);
            return Ok(Some(Found { via, ..Found::default() }));
        }
        let needs_no_content = matches!(piece.content, PieceContent::Zeros | PieceContent::Withdrawn)
            || shared.state.mark_of(piece.number) == PieceMark::Written;
        // The first piece of a large file decides whether that file is compared.
        (!needs_no_content || first == Some(piece.number)).then(|| look_up(shared, piece)).transpose()
    }

    /// Returns whether the caller must place the content in `found`.
    fn examine(
        &mut self,
        shared: &Shared,
        assembler: &mut Assembler,
        piece: &Piece<'_>,
        found: &mut Option<Found>,
    ) -> Result<bool, Error> {
        if found.as_ref().is_some_and(|found| found.starts_unchanged_file)
            && self.differing != Some(piece.number)
        {
            self.comparing = Some(piece.number);
        }
        if self.comparing.is_none() && settle_without_content(shared, assembler, piece)? {
            return Ok(false);
        }
        let found = match found {
            Some(found) => found,
            None => found.insert(look_up(shared, piece)?),
        };
        if self.comparing.is_some() {
            return self.compare(shared, assembler, piece, found).map(|()| false);
        }
        if found.via.is_none() && !found.has_small_delta {
            match self.other_names.find(&mut assembler.tree.receiver, &existing(shared, piece)?, piece) {
                Some(plain) => *found = Found { via: Some(Via::OtherFiles), plain, ..Found::default() },
                None => self.twins.note_missing(piece),
            }
        }
        if found.has_baseline {
            lock(&shared.ledger).has_baseline.insert(piece.number);
        }
        Ok(found.via.is_some())
    }

    /// Continues a comparison. If it fails, the file is examined again from its start, and its equal pieces are copied.
    fn compare(
        &mut self,
        shared: &Shared,
        assembler: &mut Assembler,
        piece: &Piece<'_>,
        found: &Found,
    ) -> Result<(), Error> {
        let (Some(pieces), entry) = (&piece.large_file, &piece.extents[0].entry) else { return Ok(()) };
        let is_equal = found.via == Some(Via::FinalFiles);
        if is_equal && self.piece < pieces.end {
            return Ok(());
        }
        self.comparing = None;
        if is_equal && assembler.tree.keep_files(&[*entry])? == [true] {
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

/// Handles a piece that has failed, has only zeros, or is in a partial file. Returns false for any other piece.
fn settle_without_content(
    shared: &Shared,
    assembler: &mut Assembler,
    piece: &Piece<'_>,
) -> Result<bool, Error> {
    match piece.content {
        _ if assembler.has_failed(piece) => assembler.give_up(shared, piece)?,
        PieceContent::Withdrawn => assembler.withdraw(shared, piece)?,
        PieceContent::Zeros => assembler.place_zeros(shared, piece)?,
        PieceContent::Plain(_) | PieceContent::Moved { .. } | PieceContent::Delta { .. } => {
            return Ok(shared.state.mark_of(piece.number) == PieceMark::Written
                && assembler.resume(shared, piece)?);
        }
    }
    Ok(true)
}

fn look_up(shared: &Shared, piece: &Piece<'_>) -> Result<Found, Error> {
    let existing = existing(shared, piece)?;
    let entry = &piece.extents[0].entry;
    let starts_unchanged_file = piece.large_file.as_ref().is_some_and(|pieces| pieces.start == piece.number)
        && existing.open_final(entry).is_some_and(|file| may_be_unchanged(file, &entry.header));
    let nothing = Found { starts_unchanged_file, ..Found::default() };
    Ok(if let Some(plain) = existing.in_final_files() {
        Found { via: Some(Via::FinalFiles), plain, ..nothing }
    } else if existing.has_small_delta() {
        Found { has_baseline: true, has_small_delta: true, ..nothing }
    } else if let Some(plain) = existing.in_previous_version() {
        Found { via: Some(Via::OtherFiles), plain, ..nothing }
    } else {
        Found { has_baseline: existing.may_have_baseline(), ..nothing }
    })
}

fn existing<'a>(shared: &'a Shared, piece: &'a Piece<'a>) -> Result<Existing<'a>, Error> {
    let mut existing = Existing::new(shared, piece)?;
    existing.is_placed = shared.state.mark_of(piece.number) == PieceMark::Placed;
    Ok(existing)
}

fn is_new_tree(shared: &Shared, first: &Segment) -> bool {
    let mut reader = shared.reader.clone();
    !shared.state.is_resumed
        && first.entries().next().is_some_and(|top| reader.is_vacant(top.name, top.header.flags))
}

/// Refuses a new tree that certainly does not fit. If the tree exists, its files may be kept or replaced one by one, so
/// only each large file is checked, when it is created.
fn check_space(shared: &Shared) -> Result<(), Error> {
    let Some(directory) = shared.reader.nearest_directory() else { return Ok(()) };
    let head = shared.manifest.head()?;
    // The pages of zeros in sparse files take no space, so such a tree has no lower bound.
    if head.data_bytes < head.bytes {
        return Ok(());
    }
    let lack = lacks_space(&directory, head.data_bytes);
    lack.map_or(Ok(()), |lack| {
        Err(Error::Failed(Cause::new(CauseKind::NoSpace, format!("the order {lack}"))))
    })
}

/// A step blocks the arrival of pieces and keeps what it finds in memory, so it reads at most this much of each version.
const STEP_BYTES: u32 = 8 << 20;
const STEP_PIECES_MAX: u32 = 128;
