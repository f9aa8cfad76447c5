//! Finds the content of pieces in the files that the destination already has.
use std::cell::RefCell;
use std::fs::File;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt as _;

use dwcp_abi::wire::Entry;
use dwcp_abi::wire::manifest::{OLD_FILE_SHIFT, PieceContent};
use dwcp_compression::{Baseline, BaselineError, ContentId};
use dwcp_fstree::{Operation, TreeReader};
use dwcp_sys::fs::read_full;

use super::assembler::Shared;
use super::quick_check::has_size;
use crate::error::Error;
use crate::manifest::{Extent, Head, Piece};
use crate::{codec, runs};

/// Reads one piece's files at the destination and in the base. Every result has been verified against the manifest.
pub(super) struct Existing<'a> {
    head: &'a Head,
    piece: &'a Piece<'a>,
    shared: &'a Shared,
    reader: RefCell<TreeReader>,
    base: Option<RefCell<TreeReader>>,
    /// This order has given the piece's files their final names, so they may be compared whatever the author's rights.
    pub(super) is_placed: bool,
}

impl<'a> Existing<'a> {
    pub(super) fn new(shared: &'a Shared, piece: &'a Piece<'a>) -> Result<Self, Error> {
        Ok(Self {
            head: shared.manifest.head()?,
            piece,
            shared,
            reader: RefCell::new(shared.reader.clone()),
            base: shared.old.base_reader().map(RefCell::new),
            is_placed: false,
        })
    }

    /// Opens the file that has an entry's final name.
    pub(super) fn open_final(&self, entry: &Entry<'_>) -> Option<OwnedFd> {
        if self.shared.is_new_tree() {
            return None;
        }
        let mut reader = self.reader.borrow_mut();
        if self.is_placed {
            return reader.open(entry.name, entry.header.flags).ok();
        }
        self.shared.old.open(&mut reader, entry.name, entry.header.flags)
    }

    /// Reads the piece from its final names. A small file must also have the right size.
    pub(super) fn in_final_files(&self) -> Option<Vec<u8>> {
        self.read_files(|existing, Extent { entry, .. }| {
            existing
                .open_final(entry)
                .filter(|file| existing.piece.large_file.is_some() || has_size(file, &entry.header))
        })
    }

    /// Reads the piece from the previous version, if it is at another path or offset there.
    pub(super) fn in_previous_version(&self) -> Option<Vec<u8>> {
        let first = &self.piece.extents[0];
        let PieceContent::Moved { shift, .. } = self.piece.content else {
            if self.base.is_none() {
                self.head.previous_path(first.entry.name)?;
            }
            return self.read_files(Self::open_previous);
        };
        let mut plain = vec![0; self.piece.length as usize];
        File::from(self.open_previous(first)?)
            .read_exact_at(&mut plain, first.offset.checked_add_signed(shift)?)
            .ok()?;
        self.verified(Some(plain))
    }

    /// Whether the piece has a delta that may apply here.
    pub(super) fn may_have_baseline(&self) -> bool {
        matches!(self.piece.content, PieceContent::Delta { .. })
            && self.piece.extents.iter().any(|extent| self.open_previous(extent).is_some())
    }

    /// Whether the piece has small files of which few have changed. Its delta then costs less than looking for it.
    pub(super) fn has_small_delta(&self) -> bool {
        let is_small = matches!(self.piece.content, PieceContent::Delta { block_bytes, .. }
            if block_bytes <= self.piece.length / SMALL_DELTA_DIVISOR);
        is_small && self.piece.extents.len() > 1 && self.may_have_baseline()
    }

    /// Applies the piece's delta to the previous version.
    pub(super) fn apply(&self, delta: &[u8]) -> Option<Vec<u8>> {
        // The base may be this very version, for which the receiver has not looked if the delta is small.
        self.verified(codec::decode_delta(delta, self.piece.length, self))
            .or_else(|| self.in_previous_version())
    }

    /// Reads the piece from the files that `open` returns. Returns `None` if one is missing, too short or unreadable.
    fn read_files(&self, open: impl Fn(&Self, &Extent<'_>) -> Option<OwnedFd> + Sync) -> Option<Vec<u8>> {
        let Self { shared, piece, is_placed, .. } = *self;
        // Most pieces of a new tree have no file, and must cost neither a buffer nor further lookups.
        let first = File::from(open(self, &piece.extents[0])?);
        let mut plain = vec![0; piece.length as usize];
        let mut parts = piece.split(&mut plain);
        let ((extent, out), rest) = parts.split_first_mut()?;
        first.read_exact_at(out, extent.offset).ok()?;
        let runs = rest.chunks_mut(runs::run_length(&shared.window)).collect();
        let read = shared.window.map(Operation::Read, runs, |run| {
            let existing = Self { is_placed, ..Self::new(shared, piece).ok()? };
            run.iter_mut().try_for_each(|(extent, out)| {
                File::from(open(&existing, extent)?).read_exact_at(out, extent.offset).ok()
            })
        });
        self.verified(read.iter().all(Option::is_some).then_some(plain))
    }

    pub(super) fn verified(&self, plain: Option<Vec<u8>>) -> Option<Vec<u8>> {
        plain.filter(|plain| self.head.matches(self.piece, plain))
    }

    fn open_previous(&self, extent: &Extent<'_>) -> Option<OwnedFd> {
        let Entry { name, header, .. } = extent.entry;
        let in_base = self
            .base
            .as_ref()
            .and_then(|base| self.shared.old.open_in_base(&mut base.borrow_mut(), &extent.entry));
        // A receiver that has missed the base may still have an older version at the destination.
        in_base.or_else(|| {
            let previous = self.head.previous_path(name);
            self.shared.old.open(
                &mut self.reader.borrow_mut(),
                previous.as_deref().unwrap_or(name),
                header.flags,
            )
        })
    }

    /// Reads as much of `out` as the old file has. The decoder also reads the gaps between nearby copies, and these may
    /// belong to files that are new, so a missing file is not an error.
    fn read_old(&self, extent: &Extent<'_>, offset: u64, out: &mut [u8]) {
        if let Some(file) = self.open_previous(extent) {
            // The caller verifies the piece that it builds.
            let _count = read_full(&file, out, offset);
        }
    }
}

/// The previous version as the baseline of the piece's delta; see [`OLD_FILE_SHIFT`].
impl Baseline for Existing<'_> {
    fn id(&self) -> ContentId {
        ContentId([0; 16])
    }

    /// A delta's compression context depends on the length of its baseline, so a single file has its real length.
    fn length(&self) -> u64 {
        match &self.piece.extents[..] {
            [only] => self
                .open_previous(only)
                .and_then(|file| File::from(file).metadata().ok())
                .map_or(0, |found| found.len()),
            extents => (extents.len() as u64 + 1) << OLD_FILE_SHIFT,
        }
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BaselineError> {
        out.fill(0);
        match (&self.piece.extents[..], (offset >> OLD_FILE_SHIFT) as usize) {
            ([only], _) => self.read_old(only, offset, out),
            (extents, 0) => {
                let (start, end) = (offset as usize, offset as usize + out.len());
                for extent in extents {
                    let (from, to) = (extent.range.start.max(start), extent.range.end.min(end));
                    if from < to {
                        self.read_old(
                            extent,
                            (from - extent.range.start) as u64,
                            &mut out[from - start..to - start],
                        );
                    }
                }
            }
            (extents, number) => {
                let extent = extents.get(number - 1).ok_or(BaselineError { offset, length: out.len() })?;
                self.read_old(extent, offset % (1 << OLD_FILE_SHIFT), out);
            }
        }
        Ok(())
    }
}

const SMALL_DELTA_DIVISOR: u32 = 16;
