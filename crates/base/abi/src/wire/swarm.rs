//! The frames of a swarm lane ([`super::hello::FEATURE_SWARM`]), on which the participants of an order exchange pieces.
//!
//! ```text
//!  0            4      5
//!  ┌────────────┬──────┬────────────┐
//!  │   length   │ tag  │ fields ... │   `length` counts the tag and the fields of one [`Frame`].
//!  └────────────┴──────┴────────────┘
//! ```
//! The dialler starts each lane with [`Join`]. The lanes that it joins with the same `link` form one link, on which it
//! sends [`Request`]s and receives [`Notice`]s and items. Each side sends everything but pieces on the lane that it
//! added to the link first. Frames have no checksum, because every item is verified against the signed manifest.
use crate::codec::{CodecError, Encoded, Reader, Writer, codes, messages, records};

messages! {
    /// One frame.
    pub enum Frame<'a> {
        /// The dialler's first frame on a lane.
        Join(Join) = 1,
        /// The acceptor's first frame on a link. Both sides repeat it every second.
        Keepalive(Keepalive) = 2,
        /// From the dialler.
        Request(RequestFrame) = 3,
        /// From the acceptor.
        Notice(Notice) = 4,
        /// Starts an item on this lane, and abandons an incomplete one.
        Begin(Begin) = 5,
        /// The next bytes of the item, or the filler of a probe.
        Data(&'a [u8]) = 6,
        /// The result of a [`LinkKind::ProbeSend`], from the acceptor.
        Probed(Probed) = 7,
    }
}

codes! {
    /// What a link is for.
    pub enum LinkKind: u8 {
        /// The dialler pulls pieces and forwards them.
        Forwarder = 1,
        /// The dialler pulls pieces and does not forward them.
        Leaf = 2,
        /// The dialler reads some pieces back to verify the acceptor's copy.
        Audit = 3,
        /// The dialler sends filler to measure the goodput.
        ProbeSend = 4,
        /// The acceptor sends filler.
        ProbeReceive = 5,
    }
}

records! {
    /// Adds the lane to a link. An acceptor that refuses closes the lane, and does not reveal why.
    pub struct Join {
        /// The order; zero for a probe.
        pub order: [u8; 16],
        /// The dialler's number for the link.
        pub link: u64,
        /// What the link is for.
        pub kind: LinkKind,
        /// The duration of a probe, at most [`PROBE_MS_MAX`]; otherwise 0.
        pub duration_ms: u32,
    }

    /// A request, with the encoding that the dialler can decode.
    pub struct RequestFrame {
        /// The request.
        pub request: Request,
        /// 1 = a requested piece may be a delta against the previous version.
        pub accepts_delta: bool,
    }

    /// The start of an item.
    pub struct Begin {
        /// The item.
        pub item: Item,
        /// The total length of its [`Frame::Data`].
        pub length: u32,
    }

    /// The goodput that a probe reached.
    pub struct Probed {
        /// As measured by the receiver of the filler.
        pub bytes_per_s: u64,
    }
}

/// Shows that the other side is alive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Keepalive;

/// A block of bytes that is transferred as a whole.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Item {
    /// A segment of the manifest.
    Segment(u32),
    /// A piece that the receiver chose.
    Piece(u32),
    /// A piece that the source chose, in answer to [`Request::Fresh`].
    Fresh(u32),
}

/// A message from the member that pulls. In a set of pieces, bit `n` of `bits` stands for piece `64 * word + n`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(missing_docs, reason = "each variant's comment describes its fields")]
pub enum Request {
    /// The sender can verify this many pieces, and they are all of them if `is_complete`.
    Ready { pieces: u32, is_complete: bool },
    /// Send this segment.
    Segment(u32),
    /// Send this piece.
    Piece(u32),
    /// To the source: send a piece that no forwarder has.
    Fresh,
    /// Do not send this piece after all.
    Cancel(u32),
    /// To the source: the sender has these pieces.
    Have { word: u32, bits: u64 },
    /// To the source: the sender has every piece.
    Complete,
}

/// A message from the member that serves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(missing_docs, reason = "each variant's comment describes its fields")]
pub enum Notice {
    /// The sender has this many segments.
    Segments(u32),
    /// These pieces may be requested.
    Have { word: u32, bits: u64 },
    /// Answers one [`Request::Fresh`]: there are no such pieces any more.
    NoFresh,
    /// Answers a [`Request::Piece`] that the sender cannot serve.
    Unavailable(u32),
}

impl Item {
    /// The number of the piece, unless this is a segment.
    #[must_use]
    pub const fn piece(self) -> Option<u32> {
        match self {
            Self::Segment(_) => None,
            Self::Piece(piece) | Self::Fresh(piece) => Some(piece),
        }
    }
}

impl<'a> Encoded<'a> for Keepalive {
    fn read(_: &mut Reader<'a>) -> Result<Self, CodecError> {
        Ok(Self)
    }

    fn write(&self, _: &mut Writer<'_>) -> Result<(), CodecError> {
        Ok(())
    }
}

impl<'a> Encoded<'a> for Item {
    fn read(reader: &mut Reader<'a>) -> Result<Self, CodecError> {
        match reader.u8()? {
            1 => Ok(Self::Segment(reader.u32()?)),
            2 => Ok(Self::Piece(read_piece(reader)?)),
            3 => Ok(Self::Fresh(read_piece(reader)?)),
            tag => Err(CodecError::Unknown { field: "item", value: tag.into() }),
        }
    }

    fn write(&self, writer: &mut Writer<'_>) -> Result<(), CodecError> {
        match *self {
            Self::Segment(segment) => write_number(writer, 1, segment),
            Self::Piece(piece) => write_number(writer, 2, piece),
            Self::Fresh(piece) => write_number(writer, 3, piece),
        }
    }
}

impl<'a> Encoded<'a> for Request {
    fn read(reader: &mut Reader<'a>) -> Result<Self, CodecError> {
        match reader.u8()? {
            1 => Ok(Self::Ready { pieces: reader.u32()?, is_complete: bool::read(reader)? }),
            2 => Ok(Self::Segment(reader.u32()?)),
            3 => Ok(Self::Piece(read_piece(reader)?)),
            4 => Ok(Self::Fresh),
            5 => Ok(Self::Cancel(read_piece(reader)?)),
            6 => Ok(Self::Have { word: read_word(reader)?, bits: reader.u64()? }),
            7 => Ok(Self::Complete),
            tag => Err(CodecError::Unknown { field: "request", value: tag.into() }),
        }
    }

    fn write(&self, writer: &mut Writer<'_>) -> Result<(), CodecError> {
        match *self {
            Self::Ready { pieces, is_complete } => {
                write_number(writer, 1, pieces)?;
                is_complete.write(writer)
            }
            Self::Segment(segment) => write_number(writer, 2, segment),
            Self::Piece(piece) => write_number(writer, 3, piece),
            Self::Fresh => writer.u8(4),
            Self::Cancel(piece) => write_number(writer, 5, piece),
            Self::Have { word, bits } => write_number(writer, 6, word).and_then(|()| writer.u64(bits)),
            Self::Complete => writer.u8(7),
        }
    }
}

impl<'a> Encoded<'a> for Notice {
    fn read(reader: &mut Reader<'a>) -> Result<Self, CodecError> {
        match reader.u8()? {
            1 => Ok(Self::Segments(reader.u32()?)),
            2 => Ok(Self::Have { word: read_word(reader)?, bits: reader.u64()? }),
            3 => Ok(Self::NoFresh),
            4 => Ok(Self::Unavailable(read_piece(reader)?)),
            tag => Err(CodecError::Unknown { field: "notice", value: tag.into() }),
        }
    }

    fn write(&self, writer: &mut Writer<'_>) -> Result<(), CodecError> {
        match *self {
            Self::Segments(count) => write_number(writer, 1, count),
            Self::Have { word, bits } => write_number(writer, 2, word).and_then(|()| writer.u64(bits)),
            Self::NoFresh => writer.u8(3),
            Self::Unavailable(piece) => write_number(writer, 4, piece),
        }
    }
}

fn write_number(writer: &mut Writer<'_>, tag: u8, number: u32) -> Result<(), CodecError> {
    writer.u8(tag)?;
    writer.u32(number)
}

fn read_piece(reader: &mut Reader<'_>) -> Result<u32, CodecError> {
    read_below(reader, "piece", PIECES_MAX)
}

fn read_word(reader: &mut Reader<'_>) -> Result<u32, CodecError> {
    read_below(reader, "word", PIECES_MAX / 64)
}

fn read_below(reader: &mut Reader<'_>, field: &'static str, end: u32) -> Result<u32, CodecError> {
    match reader.u32()? {
        value if value < end => Ok(value),
        value => Err(CodecError::TooLarge { field, value: value.into(), max: u64::from(end) - 1 }),
    }
}

/// Maximum length of the bytes in a [`Frame::Data`].
pub const DATA_BYTES_MAX: usize = crate::codec::SHORT_BYTES_MAX;
/// Maximum `length` of a frame.
pub const FRAME_BYTES_MAX: usize = DATA_BYTES_MAX + 3;
/// Maximum number of lanes in a link.
pub const LINK_LANES_MAX: usize = 16;
/// Maximum number of pieces in an order.
pub const PIECES_MAX: u32 = 1 << 24;
/// Maximum number of unanswered requests for pieces on a link.
pub const PIPELINE_MAX: u32 = 256;
/// Maximum duration of a probe.
pub const PROBE_MS_MAX: u32 = 10_000;
