//! Places verified pieces into their files, and completes each file when it has all of its pieces.
use std::borrow::Cow;
use std::collections::VecDeque;
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::sync::{Arc, Mutex, OnceLock};

use dwcp_abi::disk::PieceMark;
use dwcp_abi::wire::{Entry, EntryHeader, ErrorCode};
use dwcp_fstree::{Escaped, Operation, Receiver, TreeReader, Window, drop_cached_range};
use dwcp_swarm::Bitmap;
use dwcp_sys::fs::read_full;
use dwcp_sys::payload_counters::{COPIED, copy_payload};

use super::ledger::{Ledger, Via};
use super::old_files::OldFiles;
use super::quick_check::may_be_unchanged;
use super::receipt::ReceiptLog;
use super::state::State;
use super::targets::{SharedTarget, Targets};
use super::tree::{EndPublication, OPENED_TOGETHER_MAX, PartialFile, TreeWriter};
use crate::block::Withdrawn;
use crate::buffers::PieceBuffer;
use crate::error::Error;
use crate::manifest::{Extent, Manifest, Piece};
use crate::{lock, runs};

/// The parts of a receiver that all of its threads share.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) manifest: Manifest,
    pub(super) state: State,
    pub(super) reader: TreeReader,
    pub(super) window: Window,
    pub(super) ledger: Mutex<Ledger>,
    pub(super) old: OldFiles,
    pub(super) targets: Targets,
    /// Set when the first segment is examined.
    pub(super) is_new_tree: OnceLock<bool>,
}

impl Shared {
    /// Whether nothing had the tree's name when the order began, so that no file can be kept.
    pub(super) fn is_new_tree(&self) -> bool {
        self.is_new_tree.get() == Some(&true)
    }
}

/// Writes pieces. One thread uses it at a time.
#[derive(Debug)]
pub(super) struct Assembler {
    pub(super) tree: TreeWriter,
    /// The examiner has passed the pieces below this number. The ledger follows once those that it found are placed.
    pub(super) examined: u32,
    /// Set if the author may not read the destination.
    pub(super) receipt: Option<ReceiptLog>,
    /// The first piece of each large file that has failed.
    failed: Bitmap,
    /// The pieces whose files are staged, each after the number of its batch, in ascending order of that.
    staged: VecDeque<(u64, u32)>,
}

/// A piece whose content has been verified.
#[derive(Clone, Copy)]
pub(super) struct Placement<'a> {
    pub(super) piece: &'a Piece<'a>,
    pub(super) plain: &'a [u8],
    pub(super) via: Via,
    /// The uncompressed block whose content is `plain`. It can be kept instead of a copy.
    pub(super) block: Option<&'a Arc<PieceBuffer>>,
    /// The partial file that already has the piece.
    pub(super) written_to: Option<&'a Arc<SharedTarget>>,
}

impl<'a> Placement<'a> {
    pub(super) const fn new(piece: &'a Piece<'a>, plain: &'a [u8], via: Via) -> Self {
        Self { piece, plain, via, block: None, written_to: None }
    }

    fn to_block(self) -> Arc<PieceBuffer> {
        self.block.cloned().unwrap_or_else(|| {
            let mut block = PieceBuffer::for_content(self.plain.len());
            copy_payload(block.content_mut(), self.plain);
            Arc::new(block)
        })
    }
}

/// A file whose whole content is known.
pub(super) struct WholeFile<'a> {
    pub(super) entry: Entry<'a>,
    pub(super) content: Cow<'a, [u8]>,
    /// The buffer in which the content lies, if the writes may keep it.
    pub(super) block: Option<&'a Arc<PieceBuffer>>,
    /// Whether its final name already has this content. `None` if that has not been checked.
    pub(super) is_there: Option<bool>,
}

impl Assembler {
    pub(super) fn new(tree: TreeWriter, receipt: Option<ReceiptLog>) -> Self {
        Self { tree, examined: 0, receipt, failed: Bitmap::default(), staged: VecDeque::new() }
    }

    /// Places the pieces that are not held yet. Their files are written concurrently.
    pub(super) fn place(&mut self, shared: &Shared, mut placements: Vec<Placement<'_>>) -> Result<(), Error> {
        placements.sort_by_key(|placement| placement.piece.number);
        placements.dedup_by_key(|placement| placement.piece.number);
        placements.retain(|placement| !lock(&shared.ledger).held.contains(placement.piece.number));
        let mut files = Vec::new();
        let mut staged = Vec::new();
        let mut ranges = Vec::new();
        for group in placements.chunk_by(|one, next| one.piece.large_file == next.piece.large_file) {
            let entry = group[0].piece.extents[0].entry;
            match &group[0].piece.large_file {
                None => files.extend(group.iter().flat_map(|placement| whole_files(*placement))),
                // A complete file of medium size needs no partial file, and can share its flush with the small files. After
                // a restart it may have a partial file, which must be used up.
                Some(pieces)
                    if pieces.len() == group.len()
                        && entry.header.size <= JOINED_BYTES_MAX
                        && !shared.state.is_resumed =>
                {
                    let parts: Vec<&[u8]> = group.iter().map(|placement| placement.plain).collect();
                    COPIED.add(entry.header.size as usize);
                    files.push(WholeFile {
                        entry,
                        content: parts.concat().into(),
                        block: None,
                        is_there: Some(false),
                    });
                }
                Some(_) => {
                    ranges.push(group);
                    continue;
                }
            }
            staged.extend(group);
        }
        self.place_files(shared, files, &staged)?;
        ranges.chunks(OPENED_TOGETHER_MAX).try_for_each(|groups| {
            self.place_ranges(shared, groups, |partial, placement| {
                partial
                    .write(placement.piece.extents[0].offset, placement.plain, placement.written_to)
                    .map(|()| true)
            })
        })
    }

    /// Places a piece of zeros.
    pub(super) fn place_zeros(&mut self, shared: &Shared, piece: &Piece<'_>) -> Result<(), Error> {
        let placement = Placement::new(piece, &[], Via::OtherFiles);
        if piece.large_file.is_none() {
            return self
                .place(shared, vec![Placement { plain: &vec![0; piece.length as usize], ..placement }]);
        }
        self.place_ranges(shared, &[&[placement]], |partial, _| {
            partial.write_zeros(piece.extents[0].offset, piece.length).map(|()| true)
        })
    }

    /// Takes over a piece that an earlier process has written to a partial file. Returns false if the file does not
    /// have it, as after a power failure.
    pub(super) fn resume(&mut self, shared: &Shared, piece: &Piece<'_>) -> Result<bool, Error> {
        if piece.large_file.is_none() {
            return Ok(false);
        }
        let head = shared.manifest.head()?;
        let extent = &piece.extents[0];
        self.place_ranges(shared, &[&[Placement::new(piece, &[], Via::OtherFiles)]], |partial, _| {
            let mut plain = vec![0; piece.length as usize];
            let is_read = drop_cached_range(&partial.file, extent.file_range(), extent.entry.header.size)
                .is_ok()
                && read_full(&partial.file, &mut plain, extent.offset) == Ok(plain.len());
            Ok(is_read && head.matches(piece, &plain))
        })?;
        Ok(lock(&shared.ledger).held.contains(piece.number))
    }

    /// Places the remaining files of a piece, and fails those that the source has withdrawn.
    pub(super) fn place_rest(
        &mut self,
        shared: &Shared,
        piece: &Piece<'_>,
        plain: &[u8],
        withdrawn: Withdrawn,
    ) -> Result<(), Error> {
        if piece.large_file.is_some() {
            self.withdraw(shared, piece)?;
        } else {
            let placement = Placement::new(piece, plain, Via::Partner);
            let mut remaining = Vec::new();
            for (index, file) in whole_files(placement).enumerate() {
                if withdrawn.contains(index) {
                    self.tree.withdraw(&file.entry)?;
                } else {
                    remaining.push(file);
                }
            }
            self.place_files(shared, remaining, &[placement])?;
        }
        let mut ledger = lock(&shared.ledger);
        // Beyond the limit, partners must get further withdrawals from the source.
        if ledger.withdrawals.len() < WITHDRAWALS_MAX {
            ledger.withdrawals.insert(piece.number, withdrawn);
        }
        Ok(())
    }

    /// Fails all files of a piece, because they have changed at the source.
    pub(super) fn withdraw(&mut self, shared: &Shared, piece: &Piece<'_>) -> Result<(), Error> {
        if !self.has_failed(piece) {
            piece.extents.iter().try_for_each(|extent| self.tree.withdraw(&extent.entry))?;
        }
        self.give_up(shared, piece)
    }

    /// Whether the piece belongs to a large file that has failed.
    pub(super) fn has_failed(&self, piece: &Piece<'_>) -> bool {
        piece.large_file.as_ref().is_some_and(|pieces| self.failed.contains(pieces.start))
    }

    /// Ends a publication, and releases the pieces whose files have their names by now.
    pub(super) fn conclude(&mut self, shared: &Shared, end: EndPublication) -> Result<(), Error> {
        self.tree.conclude(end)?;
        let mut reader = shared.reader.clone();
        let unpublished = self.tree.receiver.unpublished_batches();
        while let Some((_, piece)) = self.staged.pop_front_if(|(batch, _)| *batch < *unpublished.start()) {
            lock(&shared.ledger).unpublished.remove(&piece);
            self.record_placed(shared, &mut reader, piece..piece + 1)?;
        }
        Ok(())
    }

    /// Records that the files of one piece, or the one file of several pieces, have had their turn to get their names.
    fn record_placed(
        &mut self,
        shared: &Shared,
        reader: &mut TreeReader,
        pieces: Range<u32>,
    ) -> Result<(), Error> {
        let mut has_failure = false;
        if self.receipt.is_some() || !self.tree.failed_names.is_empty() {
            let segment = shared.manifest.segment_of(pieces.start)?;
            for Extent { entry, .. } in &segment.piece(pieces.start).extents {
                if self.tree.failed_names.contains(entry.name) {
                    has_failure = true;
                } else if let Some(receipt) = &mut self.receipt {
                    receipt.append(reader, entry);
                }
            }
        }
        // A restarted receiver compares the files of a marked piece, whatever the author's rights are.
        if !has_failure {
            shared.state.mark(pieces, PieceMark::Placed);
        }
        Ok(())
    }

    /// Keeps or stages whole files, and holds the pieces that they come from.
    pub(super) fn place_files(
        &mut self,
        shared: &Shared,
        mut files: Vec<WholeFile<'_>>,
        pieces: &[Placement<'_>],
    ) -> Result<(), Error> {
        let mut unchecked: Vec<_> =
            files.iter_mut().filter(|file| !shared.is_new_tree() && file.is_there.is_none()).collect();
        runs::map(&shared.window, &shared.reader, &mut unchecked, |reader, file| {
            file.is_there = Some(is_unchanged(&shared.old, reader, &file.entry, &file.content));
        });
        let present: Vec<_> =
            files.iter().filter(|file| file.is_there == Some(true)).map(|file| file.entry).collect();
        let mut kept = self.tree.keep_files(&present)?.into_iter();
        files.retain(|file| file.is_there != Some(true) || kept.next() != Some(true));
        // Files that are staged together share their directory and the wake-ups of threads, but those outside the first
        // block must be copied. That pays for tiny files, and for all files on slow storage.
        let is_slow = shared.window.is_slow();
        let belong_together = |one: &WholeFile<'_>, next: &WholeFile<'_>| {
            let is_tiny = one.content.len().max(next.content.len()) <= COPIED_BYTES_MAX;
            is_slow || is_tiny || one.block.map(Arc::as_ptr) == next.block.map(Arc::as_ptr)
        };
        for run in files.chunk_by(belong_together) {
            self.tree.add_files(
                &run.iter().map(|file| (file.entry, &*file.content)).collect::<Vec<_>>(),
                run[0].block,
            )?;
        }
        for placement @ &Placement { piece, via, .. } in pieces {
            // If all files were kept, partners can be served from their final names.
            if !files.is_empty() {
                let block = placement.to_block();
                lock(&shared.ledger).unpublished.insert(piece.number, block);
                self.staged.push_back((*self.tree.receiver.unpublished_batches().end(), piece.number));
            }
            lock(&shared.ledger).hold(piece.number, piece.length.into(), via);
        }
        // A piece stays in memory even if only one of its files is staged, so the size of the batch is no limit.
        let holds_too_much =
            self.staged.len() * shared.manifest.head()?.piece_bytes as usize >= STAGED_BYTES_MAX;
        self.conclude(shared, if holds_too_much { Receiver::end_publish } else { Receiver::poll_publish })?;
        if holds_too_much || self.tree.receiver.should_publish() {
            self.tree.receiver.begin_publish();
        }
        Ok(())
    }

    /// Holds the pieces of large files for which `write` returns true, and commits the files that this completes. Each
    /// group has the pieces of one file.
    fn place_ranges(
        &mut self,
        shared: &Shared,
        groups: &[&[Placement<'_>]],
        write: impl Fn(&mut PartialFile, &Placement<'_>) -> Result<bool, Error> + Sync,
    ) -> Result<(), Error> {
        let entries = groups.iter().map(|group| {
            let entry = group[0].piece.extents[0].entry;
            Entry { header: EntryHeader { object: object(&pieces_of(group)), ..entry.header }, ..entry }
        });
        let partials = self.tree.partials(&shared.targets, &entries.collect::<Vec<_>>())?;
        let written = shared.window.map(
            Operation::Write,
            partials.into_iter().zip(groups).collect(),
            |(partial, group)| partial.map(|partial| write_group(shared, partial, group, &write)),
        );
        let mut complete = Vec::new();
        for (group, written) in groups.iter().zip(written) {
            match written.transpose()? {
                // The partial file could not be opened, and the tree has reported that.
                None => group.iter().try_for_each(|placement| self.give_up(shared, placement.piece))?,
                Some(true) => complete.push(pieces_of(group)),
                Some(false) => {}
            }
        }
        if !complete.is_empty() {
            self.tree.flush(&complete.iter().map(object).collect::<Vec<_>>());
        }
        for pieces in complete {
            if self.tree.commit(object(&pieces))? {
                self.record_placed(shared, &mut shared.reader.clone(), pieces)?;
            }
        }
        Ok(())
    }

    /// Stops receiving a piece's files. The examined pieces of a large file then count as held; its other pieces are
    /// given up when they are examined.
    pub(super) fn give_up(&mut self, shared: &Shared, piece: &Piece<'_>) -> Result<(), Error> {
        let (entry, piece_bytes) = (&piece.extents[0].entry, u64::from(shared.manifest.head()?.piece_bytes));
        if let Some(pieces) = &piece.large_file
            && self.failed.insert(pieces.start)
        {
            self.tree.discard(object(pieces));
            // The partial file is usually open and has just been removed, or was never created.
            let _removed = shared.reader.clone().remove_partial(entry.name, entry.header.flags);
            let mut ledger = lock(&shared.ledger);
            for number in pieces.start..pieces.end.min(self.examined) {
                let offset = u64::from(number - pieces.start) * piece_bytes;
                ledger.hold(number, (entry.header.size - offset).min(piece_bytes), Via::Failure);
            }
        }
        lock(&shared.ledger).hold(piece.number, piece.length.into(), Via::Failure);
        Ok(())
    }
}

/// The files of a piece that is not a range of a large file.
fn whole_files(placement: Placement<'_>) -> impl Iterator<Item = WholeFile<'_>> {
    let Placement { piece, plain, via, block, .. } = placement;
    let is_there = (via == Via::FinalFiles).then_some(true);
    piece.extents.iter().map(move |extent| WholeFile {
        entry: extent.entry,
        content: plain[extent.range.clone()].into(),
        block,
        is_there,
    })
}

/// Writes and holds pieces of one large file. Returns whether they complete it.
fn write_group(
    shared: &Shared,
    partial: &mut PartialFile,
    group: &[Placement<'_>],
    write: impl Fn(&mut PartialFile, &Placement<'_>) -> Result<bool, Error>,
) -> Result<bool, Error> {
    let pieces = pieces_of(group);
    if partial.is_new && lock(&shared.ledger).held.count_in(&pieces) > 0 {
        let name = Escaped(group[0].piece.extents[0].entry.name);
        return Err(Error::new(
            ErrorCode::Again,
            format!("{name}: its partial file was removed; it is received again"),
        ));
    }
    for placement @ Placement { piece, via, .. } in group {
        if write(partial, placement)? {
            shared.state.mark(piece.number..piece.number + 1, PieceMark::Written);
            lock(&shared.ledger).hold(piece.number, piece.length.into(), *via);
        }
    }
    let ledger = lock(&shared.ledger);
    Ok(ledger.held.contains(pieces.end - 1) && ledger.held.count_in(&pieces) as usize == pieces.len())
}

/// All pieces of the large file that a group belongs to.
fn pieces_of(group: &[Placement<'_>]) -> Range<u32> {
    group[0].piece.large_file.clone().expect("the group belongs to a large file")
}

/// The object number of the large file with these pieces.
pub(super) fn object(pieces: &Range<u32>) -> u64 {
    u64::from(pieces.start) + 1
}

/// Whether a small file's final name already has its size, mtime and content.
fn is_unchanged(old: &OldFiles, reader: &mut TreeReader, entry: &Entry<'_>, content: &[u8]) -> bool {
    let header = &entry.header;
    let file = old.open(reader, entry.name, header.flags).filter(|file| may_be_unchanged(file, header));
    file.is_some_and(|file| {
        let mut existing = vec![0; content.len()];
        File::from(file).read_exact_at(&mut existing, 0).is_ok() && existing == content
    })
}

/// Pieces are served from memory until their files have their names.
const STAGED_BYTES_MAX: usize = 24 << 20;
const COPIED_BYTES_MAX: usize = 4 << 10;
const WITHDRAWALS_MAX: usize = 16_384;
/// The pieces of a file up to this size are joined in memory if they arrive together.
const JOINED_BYTES_MAX: u64 = 512 << 10;
