//! Finds pieces in files that the destination has under other names. The receiver's search selects the files, and the
//! manifest's digests decide.
use std::fs::File;
use std::os::unix::fs::FileExt as _;

use dwcp_abi::wire::Entry;
use dwcp_fstree::Receiver;

use super::existing::Existing;
use super::quick_check::may_be_unchanged;
use crate::manifest::Piece;

/// The candidate of the large file that is being examined.
#[derive(Debug, Default)]
pub(super) struct OtherNames {
    /// The number of that file's first piece.
    first: Option<u32>,
    file: Option<File>,
    /// The number of pieces since the last one that it had.
    misses: u32,
}

impl OtherNames {
    /// The verified content of a piece that its own files do not have.
    pub(super) fn find(
        &mut self,
        receiver: &mut Receiver,
        existing: &Existing<'_>,
        piece: &Piece<'_>,
    ) -> Option<Vec<u8>> {
        let Some(pieces) = &piece.large_file else { return read_small_files(receiver, existing, piece) };
        let extent = &piece.extents[0];
        if self.first != Some(pieces.start) {
            let is_taken = existing.open_final(&extent.entry).is_some();
            let file = receiver.open_other_file(&extent.entry, is_taken).map(File::from);
            *self = Self { first: Some(pieces.start), file, misses: 0 };
        }
        self.misses += 1;
        // An unrelated file is only sampled.
        let is_due = self.misses <= MISSES_BEFORE_SAMPLING || self.misses.is_power_of_two();
        let file = if is_due { self.file.as_ref() } else { None };
        let found = file.and_then(|file| {
            let mut plain = vec![0; piece.length as usize];
            file.read_exact_at(&mut plain, extent.offset).ok()?;
            existing.verified(Some(plain))
        });
        if found.is_some() {
            self.misses = 0;
            receiver.confirm_other_file();
        }
        // SMB cannot replace an open file.
        if piece.number + 1 == pieces.end {
            self.file = None;
        }
        found
    }
}

/// A piece has one digest, so each of its files must be unchanged or be found.
fn read_small_files(receiver: &mut Receiver, existing: &Existing<'_>, piece: &Piece<'_>) -> Option<Vec<u8>> {
    let mut open = |entry: &Entry<'_>| match existing.open_final(entry) {
        Some(file) if may_be_unchanged(&file, &entry.header) => Some(file),
        other => receiver.open_other_file(entry, other.is_some()),
    };
    let mut plain = Vec::new();
    for extent in &piece.extents {
        let file = File::from(open(&extent.entry)?);
        plain.resize(piece.length as usize, 0);
        file.read_exact_at(&mut plain[extent.range.clone()], 0).ok()?;
    }
    existing.verified(Some(plain)).inspect(|_| receiver.confirm_other_file())
}

const MISSES_BEFORE_SAMPLING: u32 = 16;
