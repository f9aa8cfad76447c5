//! The manifest of an order, and the blocks that carry its pieces. `crates/fleet/order-storage` writes and reads them.
//!
//! ```text
//!  segment 0:  │ 0, u32      │ ManifestHead  │                      │ signature, 64 B │
//!  others:     │ number, u32 │ SegmentHeader │ body, as a block     │ signature, 64 B │
//!  body:       │ entries, as in a pack       │ one PieceRecord per piece │
//!  piece:      │ PieceEncoding │ Withdrawal, if the encoding has one │ block │
//! ```
//! The entries list the tree without its content; every regular file is an [`EntryKind::Object`]. The pieces cover the
//! files that are not empty, in order. A piece holds either whole files, or one range of a file that is larger than a
//! piece. If such a file continues in the next segment, that segment starts with its entry again.
use super::{Entry, EntryKind};
use crate::codec::{CodecError, Encoded, Reader, Writer, codes, records};

/// The version in [`ManifestHead`].
pub const MANIFEST_VERSION: u8 = 1;

/// The smallest [`ManifestHead::piece_bytes`].
pub const PIECE_BYTES_MIN: u32 = 32 << 10;

/// The largest [`ManifestHead::piece_bytes`].
pub const PIECE_BYTES_MAX: u32 = 1 << 20;

/// The largest encoded piece.
pub const BLOCK_BYTES_MAX: usize = PIECE_BYTES_MAX as usize + 1024;

/// The limit on files in one piece.
pub const PIECE_FILES_MAX: u16 = 1024;

/// The limit on pieces in one manifest.
pub const PIECES_MAX: u32 = 1 << 24;

/// The limit on segments in one manifest.
pub const SEGMENTS_MAX: u32 = 1 << 18;

/// The limit on pieces in one segment.
pub const SEGMENT_PIECES_MAX: u32 = 512;

/// The largest decoded body of a segment.
pub const BODY_BYTES_MAX: u32 = 384 << 10;

/// The largest encoded segment.
pub const SEGMENT_BYTES_MAX: usize = 512 << 10;

/// The limit on the total length of a manifest's deltas.
pub const DELTAS_BYTES_MAX: u64 = 4 << 30;

/// In the baseline of a piece with several files, the old version of file `n` starts at `(n + 1) << OLD_FILE_SHIFT`.
/// The baseline's first bytes are the old files cut to their new sizes, so unchanged neighbours form one copy.
pub const OLD_FILE_SHIFT: u32 = 40;

/// The source signs this prefix, the order's key, and the BLAKE3 hash of a segment without its signature.
pub const SEGMENT_DOMAIN: &[u8] = b"dwcp manifest segment\0";

/// The source signs this prefix, the order's key, and the BLAKE3 hash of the manifest's root and a [`Withdrawal`] whose
/// signature is zero.
pub const WITHDRAWAL_DOMAIN: &[u8] = b"dwcp piece withdrawal\0";

/// The first half of a keyed BLAKE3 hash. The key is [`ManifestHead::salt`], with the piece's number XORed into its
/// first four bytes. The salt is unknown until the files are hashed, so collisions cannot be prepared.
pub type PieceDigest = [u8; 16];

records! {
    /// The content of segment 0. The BLAKE3 hash of that segment is the manifest's *root*.
    pub struct ManifestHead<'a> {
        /// [`MANIFEST_VERSION`].
        pub version: u8,
        /// The key of the order for which the manifest was made.
        pub order: [u8; 16],
        /// See [`PieceDigest`].
        pub salt: [u8; 32],
        /// The size of a full piece, a power of two.
        pub piece_bytes: u32,
        /// The number of regular files that the scan found.
        pub files: u64,
        /// Their total size.
        pub bytes: u64,
        /// Their total size without holes.
        pub data_bytes: u64,
        /// The top-level name of the previous version, if it differs from this version's name; otherwise empty.
        pub previous_name: &'a [u8],
        /// The source's certificate in DER.
        pub certificate: &'a [u8],
    }

    /// The header of every segment after the first.
    pub struct SegmentHeader {
        /// The first half of the BLAKE3 hash of the preceding segment.
        pub previous: [u8; 16],
        /// The ctime, in nanoseconds, of the file that continues in the next segment; otherwise 0. A restarted source
        /// uses it to detect a change.
        pub changed_ns: i64,
        /// No segment follows.
        pub is_last: bool,
        /// The length of the body's entries.
        pub entries_bytes: u32,
        /// The decoded length of the body. An empty body has no block.
        pub body_bytes: u32,
    }

    /// The source's statement that files of a piece have changed since they were hashed. The block that follows has
    /// zeros in their place.
    pub struct Withdrawal<'a> {
        /// The piece's number.
        pub piece: u32,
        /// The digest of the piece with those zeros.
        pub digest: PieceDigest,
        /// One bit per file of the piece, lowest bit first; 1 = withdrawn.
        pub files: &'a [u8],
        /// See [`WITHDRAWAL_DOMAIN`].
        pub signature: [u8; 64],
    }

    /// Describes one piece.
    pub struct PieceRecord {
        /// The number of files in the piece.
        pub files: u16,
        /// How the piece is verified and obtained.
        pub content: PieceContent,
    }
}

codes! {
    /// The first byte of an encoded piece.
    pub enum PieceEncoding: u8 {
        /// A block without a baseline follows.
        Plain = 1,
        /// The block that [`PieceContent::Delta`] describes follows.
        Delta = 2,
        /// A [`Withdrawal`] and a block without a baseline follow.
        Withdrawal = 3,
    }
}

/// The content of a piece.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PieceContent {
    /// The piece has this digest.
    Plain(PieceDigest),
    /// All bytes are zero.
    Zeros,
    /// The file changed while it was hashed, and fails.
    Withdrawn,
    /// The previous version of the piece's only file has the same bytes at another offset.
    Moved {
        /// The piece's digest.
        digest: PieceDigest,
        /// The offset in the previous version minus the offset in this version.
        shift: i64,
    },
    /// The source has encoded the piece against the previous version.
    Delta {
        /// The piece's digest.
        digest: PieceDigest,
        /// The digest of the delta block.
        block_digest: PieceDigest,
        /// The length of the delta block.
        block_bytes: u32,
    },
}

impl Encoded<'_> for PieceContent {
    fn read(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        Ok(match reader.u8()? {
            1 => Self::Plain(reader.array()?),
            2 => Self::Zeros,
            3 => Self::Withdrawn,
            4 => Self::Moved { digest: reader.array()?, shift: reader.i64()? },
            5 => Self::Delta {
                digest: reader.array()?,
                block_digest: reader.array()?,
                block_bytes: reader.u32()?,
            },
            other => return Err(invalid("content of a piece", other.into())),
        })
    }

    fn write(&self, writer: &mut Writer<'_>) -> Result<(), CodecError> {
        match self {
            Self::Plain(digest) => {
                writer.u8(1)?;
                writer.bytes(digest)
            }
            Self::Zeros => writer.u8(2),
            Self::Withdrawn => writer.u8(3),
            Self::Moved { digest, shift } => {
                writer.u8(4)?;
                writer.bytes(digest)?;
                writer.i64(*shift)
            }
            Self::Delta { digest, block_digest, block_bytes } => {
                writer.u8(5)?;
                writer.bytes(digest)?;
                writer.bytes(block_digest)?;
                writer.u32(*block_bytes)
            }
        }
    }
}

/// The decoded body of a segment.
#[derive(Debug, Clone, Copy)]
pub struct SegmentBody<'a> {
    /// The entries.
    pub entries: &'a [u8],
    /// The piece records.
    pub records: &'a [u8],
    /// The manifest's piece size.
    pub piece_bytes: u32,
    /// The offset at which the first entry continues from the preceding segment; otherwise 0.
    pub first_offset: u64,
}

/// The position of a piece in the files of its segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PieceLayout {
    /// The piece's record.
    pub record: PieceRecord,
    /// The byte offset of its first file's entry in [`SegmentBody::entries`].
    pub entry_at: u32,
    /// The index of that entry in the segment.
    pub entry_index: u32,
    /// The offset of the piece in its first file.
    pub offset: u64,
    /// The piece's length, from 1 to the piece size.
    pub length: u32,
}

/// The counts of a segment. They exclude a file that continues in the next segment.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SegmentEnd {
    /// The number of entries.
    pub entries: u32,
    /// The number of regular files among them.
    pub files: u32,
    /// The next segment's [`SegmentBody::first_offset`].
    pub next_offset: u64,
}

impl SegmentBody<'_> {
    /// Validates all entries and records, and passes each piece to `found`.
    ///
    /// # Errors
    /// Any [`CodecError`] if an entry or record is invalid, or if the pieces do not cover the files exactly.
    pub fn lay_out(&self, mut found: impl FnMut(PieceLayout)) -> Result<SegmentEnd, CodecError> {
        let (mut entries, piece_bytes) = (Reader::new(self.entries), u64::from(self.piece_bytes));
        let mut records = Records { reader: Reader::new(self.records), count: 0 };
        let (mut end, mut offset) = (SegmentEnd::default(), self.first_offset);
        // A piece of whole files, with the number of files that it still lacks.
        let mut unfinished: Option<(PieceLayout, u16)> = None;
        while entries.remaining() > 0 {
            let (entry_at, entry_index) = ((self.entries.len() - entries.remaining()) as u32, end.entries);
            let entry = Entry::read(&mut entries)?;
            let size = content_bytes(&entry)?;
            if offset != 0 && (offset >= size || !offset.is_multiple_of(piece_bytes)) {
                return Err(invalid("offset of a continued file", offset));
            }
            let layout =
                |record, offset, length| PieceLayout { record, entry_at, entry_index, offset, length };
            if size > piece_bytes {
                while offset < size {
                    let record = records.read()?;
                    if record.files != 1 || unfinished.is_some() {
                        return Err(invalid("number of files in a piece", record.files.into()));
                    }
                    let length = (size - offset).min(piece_bytes);
                    found(layout(record, offset, length as u32));
                    offset += length;
                    if offset < size && records.reader.remaining() == 0 {
                        entries.finish()?;
                        return Ok(SegmentEnd { next_offset: offset, ..end });
                    }
                }
                offset = 0;
            } else if size > 0 {
                let (mut piece, missing) = match unfinished.take() {
                    Some(unfinished) => unfinished,
                    None => records.read().map(|record| (layout(record, 0, 0), record.files))?,
                };
                piece.length = piece.length.saturating_add(size as u32);
                if piece.length > self.piece_bytes {
                    return Err(CodecError::TooLarge {
                        field: "piece",
                        value: piece.length.into(),
                        max: piece_bytes,
                    });
                }
                if missing == 1 {
                    found(piece);
                } else {
                    unfinished = Some((piece, missing - 1));
                }
            }
            end.entries += 1;
            end.files += u32::from(entry.header.kind == EntryKind::Object);
        }
        if unfinished.is_some() || offset != 0 {
            return Err(CodecError::Truncated);
        }
        records.reader.finish().map(|()| end)
    }
}

/// Reads and counts piece records.
struct Records<'a> {
    reader: Reader<'a>,
    count: u32,
}

impl Records<'_> {
    fn read(&mut self) -> Result<PieceRecord, CodecError> {
        let too_large = |field, value: u32, max: u32| CodecError::TooLarge {
            field,
            value: value.into(),
            max: max.into(),
        };
        self.count += 1;
        if self.count > SEGMENT_PIECES_MAX {
            return Err(too_large("pieces of a segment", self.count, SEGMENT_PIECES_MAX));
        }
        let record = PieceRecord::read(&mut self.reader)?;
        let files_max = match record.content {
            PieceContent::Moved { .. } => 1,
            PieceContent::Delta { block_bytes, .. } if block_bytes > PIECE_BYTES_MAX => {
                return Err(too_large("delta of a piece", block_bytes, PIECE_BYTES_MAX));
            }
            PieceContent::Plain(_)
            | PieceContent::Zeros
            | PieceContent::Withdrawn
            | PieceContent::Delta { .. } => PIECE_FILES_MAX,
        };
        if !(1..=files_max).contains(&record.files) {
            return Err(invalid("number of files in a piece", record.files.into()));
        }
        Ok(record)
    }
}

/// The number of bytes that pieces hold for an entry.
fn content_bytes(entry: &Entry<'_>) -> Result<u64, CodecError> {
    match entry.header.kind {
        EntryKind::Object => Ok(entry.header.size),
        EntryKind::Directory
        | EntryKind::DirectoryFinal
        | EntryKind::Symlink
        | EntryKind::HardLink
        | EntryKind::Special
        | EntryKind::Failed => Ok(0),
        kind @ (EntryKind::InlineFile | EntryKind::StreamEnd | EntryKind::Offered | EntryKind::Patched) => {
            Err(invalid("kind of an entry in a manifest", kind as u64))
        }
    }
}

const fn invalid(field: &'static str, value: u64) -> CodecError {
    CodecError::Unknown { field, value }
}
