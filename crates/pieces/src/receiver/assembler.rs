//! Places verified pieces into their files, and completes each file when it has all of its pieces.
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::sync::{Arc, Mutex, OnceLock};

use dwcp_abi::disk::PieceMark;
use dwcp_abi::wire::ErrorCode;
use dwcp_fstree::{Escaped, TreeReader};
use dwcp_swarm::Bitmap;

use super::ledger::{Ledger, Via};
use super::old_files::OldFiles;
use super::state::State;
use super::tree::{PartialFile, TreeWriter};
use crate::block::Withdrawn;
use crate::error::Error;
use crate::manifest::{Extent, Manifest, Piece};
use crate::{content, lock};

/// The parts of a receiver that all of its threads share.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) manifest: Manifest,
    pub(super) state: State,
    pub(super) reader: TreeReader,
    pub(super) ledger: Mutex<Ledger>,
    pub(super) old: OldFiles,
}

/// Writes pieces. One thread uses it at a time.
#[derive(Debug)]
pub(super) struct Assembler {
    pub(super) tree: TreeWriter,
    /// Nothing had the tree's name when the order began, so no small file can be kept.
    pub(super) is_new_tree: bool,
    /// The first piece of each large file that has failed.
    failed: Bitmap,
    /// The pieces whose files are staged, and their size.
    staged: Vec<u32>,
    staged_bytes: usize,
    /// The batch that another thread is flushing and renaming, while the next one is staged.
    publishing: Option<Publication>,
}

#[derive(Debug)]
struct Publication {
    pieces: Vec<u32>,
    /// It is set when the other thread has finished.
    done: Arc<OnceLock<()>>,
}

impl Assembler {
    pub(super) fn new(tree: TreeWriter) -> Self {
        Self {
            tree,
            is_new_tree: false,
            failed: Bitmap::default(),
            staged: Vec::new(),
            staged_bytes: 0,
            publishing: None,
        }
    }

    /// Places a piece whose content has been verified.
    pub(super) fn place(
        &mut self,
        shared: &Shared,
        piece: &Piece<'_>,
        plain: &[u8],
        via: Via,
    ) -> Result<(), Error> {
        if piece.large_file.is_none() {
            return self.place_files(shared, piece, plain, via, |_| false);
        }
        let offset = piece.extents[0].offset;
        self.place_range(shared, piece, via, |partial| partial.write(offset, plain).map(|()| true)).map(drop)
    }

    /// Places a piece of zeros.
    pub(super) fn place_zeros(&mut self, shared: &Shared, piece: &Piece<'_>) -> Result<(), Error> {
        if piece.large_file.is_none() {
            return self.place(shared, piece, &vec![0; piece.length as usize], Via::OtherFiles);
        }
        let write = |partial: &mut PartialFile| {
            partial.write_zeros(piece.extents[0].offset, piece.length).map(|()| true)
        };
        self.place_range(shared, piece, Via::OtherFiles, write).map(drop)
    }

    /// Takes over a piece that an earlier process has written to a partial file. Returns false if the file does not
    /// have it, as after a power failure.
    pub(super) fn resume(&mut self, shared: &Shared, piece: &Piece<'_>) -> Result<bool, Error> {
        let (head, extent, mut plain) =
            (shared.manifest.head()?, &piece.extents[0], vec![0; piece.length as usize]);
        self.place_range(shared, piece, Via::OtherFiles, |partial| {
            let is_read = content::drop_cached(&partial.file, extent).is_ok()
                && partial.file.read_exact_at(&mut plain, extent.offset).is_ok();
            Ok(is_read && head.matches(piece, &plain))
        })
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
            self.place_files(shared, piece, plain, Via::Partner, |file| withdrawn.contains(file))?;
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

    /// Gives the staged small files their names.
    pub(super) fn publish(&mut self, shared: &Shared) -> Result<(), Error> {
        self.end_publish(shared)?;
        self.tree.publish()?;
        mark_published(shared, &self.take_staged());
        Ok(())
    }

    /// Starts publishing the staged files, once the previous batch is done. Returns the signal that they are done too.
    pub(super) fn begin_publish(&mut self, shared: &Shared) -> Result<Option<Arc<OnceLock<()>>>, Error> {
        self.end_publish(shared)?;
        let done = Arc::new(OnceLock::new());
        let signal = Arc::clone(&done);
        let pieces = self.take_staged();
        if !self.tree.begin_publish(move || *signal.get_or_init(|| ())) {
            mark_published(shared, &pieces);
            return Ok(None);
        }
        self.publishing = Some(Publication { pieces, done: Arc::clone(&done) });
        Ok(Some(done))
    }

    /// Completes the running publication if that needs no waiting.
    pub(super) fn poll_publish(&mut self, shared: &Shared) -> Result<(), Error> {
        let is_done = self.publishing.as_ref().is_some_and(|publication| publication.done.get().is_some());
        if is_done { self.end_publish(shared) } else { Ok(()) }
    }

    fn end_publish(&mut self, shared: &Shared) -> Result<(), Error> {
        if let Some(publication) = self.publishing.take() {
            self.tree.end_publish()?;
            mark_published(shared, &publication.pieces);
        }
        Ok(())
    }

    fn take_staged(&mut self) -> Vec<u32> {
        self.staged_bytes = 0;
        std::mem::take(&mut self.staged)
    }

    fn place_files(
        &mut self,
        shared: &Shared,
        piece: &Piece<'_>,
        plain: &[u8],
        via: Via,
        is_withdrawn: impl Fn(usize) -> bool,
    ) -> Result<(), Error> {
        let mut reader = shared.reader.clone();
        let mut written = Vec::new();
        for (index, extent) in piece.extents.iter().enumerate() {
            let content = &plain[extent.range.clone()];
            if is_withdrawn(index) {
                self.tree.withdraw(&extent.entry)?;
                continue;
            }
            let is_there = via == Via::FinalFiles
                || !self.is_new_tree && is_unchanged(&shared.old, &mut reader, extent, content);
            if !(is_there && self.tree.keep_file(&extent.entry)?) {
                written.push((extent.entry, content));
            }
        }
        let is_staged = !written.is_empty();
        if is_staged {
            self.tree.add_files(&written)?;
        }
        let mut ledger = lock(&shared.ledger);
        ledger.hold(piece.number, piece.length.into(), via);
        if is_staged {
            ledger.unpublished.insert(piece.number, plain.into());
            self.staged.push(piece.number);
            self.staged_bytes += plain.len();
        }
        drop(ledger);
        if self.staged_bytes >= BATCH_BYTES_MAX || self.tree.should_publish() {
            self.begin_publish(shared)?;
        }
        Ok(())
    }

    /// Holds a piece of a large file if `write` returns true, and commits the file if that completes it. Returns
    /// whether the piece is held.
    fn place_range(
        &mut self,
        shared: &Shared,
        piece: &Piece<'_>,
        via: Via,
        write: impl FnOnce(&mut PartialFile) -> Result<bool, Error>,
    ) -> Result<bool, Error> {
        let (Some(pieces), entry) = (&piece.large_file, &piece.extents[0].entry) else { return Ok(false) };
        let Some(partial) = self.tree.partial(object(pieces), entry)? else {
            return self.give_up(shared, piece).map(|()| true);
        };
        if partial.is_new && lock(&shared.ledger).held.count_in(pieces) > 0 {
            let text = format!("{}: its partial file was removed; it is received again", Escaped(entry.name));
            return Err(Error::new(ErrorCode::Again, text));
        }
        if !write(partial)? {
            return Ok(false);
        }
        shared.state.mark(piece.number..piece.number + 1, PieceMark::Written);
        let is_complete = {
            let mut ledger = lock(&shared.ledger);
            ledger.hold(piece.number, piece.length.into(), via);
            ledger.held.contains(pieces.end - 1) && ledger.held.count_in(pieces) as usize == pieces.len()
        };
        if is_complete && self.tree.commit(object(pieces))? {
            shared.state.mark(pieces.clone(), PieceMark::Placed);
        }
        Ok(true)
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
            for number in pieces.start..pieces.end.min(ledger.examined) {
                let offset = u64::from(number - pieces.start) * piece_bytes;
                ledger.hold(number, (entry.header.size - offset).min(piece_bytes), Via::Failure);
            }
        }
        lock(&shared.ledger).hold(piece.number, piece.length.into(), Via::Failure);
        Ok(())
    }
}

/// The object number of the large file with these pieces.
fn object(pieces: &Range<u32>) -> u64 {
    u64::from(pieces.start) + 1
}

/// Records that the files of these pieces have their names.
fn mark_published(shared: &Shared, pieces: &[u32]) {
    for &piece in pieces {
        lock(&shared.ledger).unpublished.remove(&piece);
        shared.state.mark(piece..piece + 1, PieceMark::Placed);
    }
}

/// Whether a small file's final name already has its size, mtime and content.
fn is_unchanged(old: &OldFiles, reader: &mut TreeReader, extent: &Extent<'_>, content: &[u8]) -> bool {
    let header = &extent.entry.header;
    let file = old
        .open(reader, extent.entry.name, header.flags)
        .filter(|file| content::may_be_unchanged(file, header));
    file.is_some_and(|file| {
        let mut existing = vec![0; content.len()];
        File::from(file).read_exact_at(&mut existing, 0).is_ok() && existing == content
    })
}

/// Pieces are served from memory until their files have their names.
const BATCH_BYTES_MAX: usize = 8 << 20;
const WITHDRAWALS_MAX: usize = 16_384;
