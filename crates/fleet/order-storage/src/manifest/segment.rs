//! A decoded segment of a manifest, and the files and ranges of its pieces.
use std::fmt::Display;
use std::ops::Range;

use dwcp_abi::codec::{Encoded as _, Reader};
use dwcp_abi::wire::manifest::{
    BODY_BYTES_MAX, DELTAS_BYTES_MAX, PIECES_MAX, PieceContent, PieceLayout, SEGMENT_BYTES_MAX, SegmentBody,
    SegmentHeader,
};
use dwcp_abi::wire::{Entry, EntryKind, ErrorCode, Pack};

use crate::codec;
use crate::error::Error;

/// An encoded segment, split into its parts.
pub(crate) struct Signed<'a> {
    pub(crate) all: &'a [u8],
    pub(crate) number: u32,
    /// Everything between the number and the signature.
    pub(crate) content: &'a [u8],
    /// Everything before the signature.
    pub(crate) signed: &'a [u8],
    pub(crate) signature: &'a [u8; 64],
}

impl<'a> Signed<'a> {
    pub(crate) fn split(all: &'a [u8]) -> Result<Self, Error> {
        let split = || {
            if all.len() > SEGMENT_BYTES_MAX {
                return None;
            }
            let (signed, signature) = all.split_last_chunk()?;
            let (number, content) = signed.split_first_chunk()?;
            Some(Self { all, number: u32::from_le_bytes(*number), content, signed, signature })
        };
        split().ok_or(Error::Corrupt("a manifest segment has an invalid length"))
    }
}

/// The totals of all segments before a point in the manifest.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Position {
    pub(crate) pieces: u32,
    /// The offset at which a file continues in the next segment, or 0.
    pub(crate) offset: u64,
    pub(crate) delta_bytes: u64,
    /// Entries and files, without one that continues.
    pub(crate) entries: u64,
    pub(crate) files: u64,
    /// The total length of the pieces.
    pub(crate) bytes: u64,
}

/// A validated segment other than segment 0.
#[derive(Debug)]
pub(crate) struct Segment {
    pub(crate) header: SegmentHeader,
    pub(crate) start: Position,
    pub(crate) end: Position,
    piece_bytes: u32,
    entries: Vec<u8>,
    /// Each piece with the offset of its delta in the spool.
    pieces: Vec<(PieceLayout, u64)>,
}

/// One piece of a segment.
#[derive(Debug)]
pub(crate) struct Piece<'a> {
    pub(crate) number: u32,
    pub(crate) length: u32,
    pub(crate) content: PieceContent,
    pub(crate) delta_offset: u64,
    /// The piece's files in order; at least one.
    pub(crate) extents: Vec<Extent<'a>>,
    /// If the piece is a range of a large file, the numbers of all pieces of that file.
    pub(crate) large_file: Option<Range<u32>>,
}

/// The part of one file that a piece holds.
#[derive(Debug)]
pub(crate) struct Extent<'a> {
    pub(crate) entry: Entry<'a>,
    /// The entry's index in the manifest.
    pub(crate) index: u64,
    /// The offset in the file.
    pub(crate) offset: u64,
    /// The position in the piece.
    pub(crate) range: Range<usize>,
}

impl Piece<'_> {
    /// Pairs each extent with its part of the piece's content.
    pub(crate) fn split<'a>(&'a self, mut plain: &'a mut [u8]) -> Vec<(&'a Extent<'a>, &'a mut [u8])> {
        self.extents
            .iter()
            .map_while(|extent| Some((extent, plain.split_off_mut(..extent.range.len())?)))
            .collect()
    }
}

impl Extent<'_> {
    /// The position in the file.
    pub(crate) fn file_range(&self) -> Range<u64> {
        self.offset..self.offset + self.range.len() as u64
    }
}

impl Segment {
    /// Decodes and validates the [`Signed::content`] of the segment that begins at `start`.
    pub(crate) fn parse(content: &[u8], piece_bytes: u32, start: Position) -> Result<Self, Error> {
        let mut reader = Reader::new(content);
        let header = SegmentHeader::read(&mut reader).map_err(malformed)?;
        if header.body_bytes > BODY_BYTES_MAX || header.entries_bytes > header.body_bytes {
            return Err(malformed(format_args!("a segment exceeds the limit of {BODY_BYTES_MAX} bytes")));
        }
        let mut entries = match header.body_bytes {
            0 => Vec::new(),
            length => codec::decode(reader.rest(), length)
                .ok_or_else(|| malformed("a segment cannot be decoded"))?,
        };
        let records = entries.split_off(header.entries_bytes as usize);
        let body =
            SegmentBody { entries: &entries, records: &records, piece_bytes, first_offset: start.offset };
        let (mut pieces, mut end) = (Vec::new(), start);
        let counts = body.lay_out(|layout| {
            pieces.push((layout, end.delta_bytes));
            end.pieces += 1;
            end.bytes += u64::from(layout.length);
            if let PieceContent::Delta { block_bytes, .. } = layout.record.content {
                end.delta_bytes += u64::from(block_bytes);
            }
        });
        let counts = counts.map_err(malformed)?;
        end.offset = counts.next_offset;
        end.entries += u64::from(counts.entries);
        end.files += u64::from(counts.files);
        let segment = Self { header, start, end, piece_bytes, entries, pieces };
        let to_come = segment
            .unfinished()
            .map_or(0, |entry| (entry.header.size - end.offset).div_ceil(piece_bytes.into()));
        if u64::from(end.pieces) + to_come > u64::from(PIECES_MAX) {
            let text =
                format!("the order exceeds the limit of {PIECES_MAX} pieces; split it into several orders");
            return Err(Error::new(ErrorCode::Busy, text));
        }
        if end.delta_bytes > DELTAS_BYTES_MAX || header.is_last && end.offset != 0 {
            return Err(malformed("its deltas are too long, or it ends inside a file"));
        }
        Ok(segment)
    }

    /// The entries, starting with the one that continues from the preceding segment, if there is one.
    pub(crate) fn entries(&self) -> impl Iterator<Item = Entry<'_>> {
        Pack::new(&self.entries).map_while(Result::ok)
    }

    /// The encoded entries, without one that continues from the preceding segment.
    pub(crate) fn new_entries(&self) -> &[u8] {
        let mut reader = Reader::new(&self.entries);
        if self.start.offset != 0 && Entry::read(&mut reader).is_err() {
            return &[];
        }
        reader.rest()
    }

    /// The entry of the file that continues in the next segment.
    pub(crate) fn unfinished(&self) -> Option<Entry<'_>> {
        if self.end.offset == 0 { None } else { self.entries().last() }
    }

    /// Describes one of the segment's pieces.
    pub(crate) fn piece(&self, number: u32) -> Piece<'_> {
        let (layout, delta_offset) = self.pieces[(number - self.start.pieces) as usize];
        let PieceLayout { record, entry_at, entry_index, offset, length } = layout;
        let entries = Pack::new(&self.entries[entry_at as usize..]).map_while(Result::ok);
        let files =
            entries.zip(self.start.entries + u64::from(entry_index)..).filter(|(entry, _)| has_pieces(entry));
        let mut at = 0;
        let extents: Vec<Extent<'_>> = (files.take(record.files.into()))
            .map(|(entry, index)| {
                let start = at;
                at += (entry.header.size - offset).min(length.into()) as usize;
                Extent { entry, index, offset, range: start..at }
            })
            .collect();
        let (size, piece_bytes) = (extents[0].entry.header.size, u64::from(self.piece_bytes));
        let first = number - (offset / piece_bytes) as u32;
        let large_file = (size > piece_bytes).then(|| first..first + size.div_ceil(piece_bytes) as u32);
        Piece { number, length, content: record.content, delta_offset, extents, large_file }
    }
}

/// Whether an entry is a regular file that is not empty.
pub(crate) fn has_pieces(entry: &Entry<'_>) -> bool {
    entry.header.kind == EntryKind::Object && entry.header.size > 0
}

/// The error for a manifest that the source has signed but that is invalid.
pub(crate) fn malformed(reason: impl Display) -> Error {
    Error::new(
        ErrorCode::Protocol,
        format!("the source has signed an invalid manifest ({reason}); check the source node"),
    )
}
