//! Encoded pieces: building them for partners, and verifying those from partners against the manifest.
use std::ops::Deref;
use std::sync::Arc;

use dwcp_abi::codec::{Encoded as _, Reader};
use dwcp_abi::wire::manifest::{PIECE_BYTES_MAX, PieceEncoding, WITHDRAWAL_DOMAIN, Withdrawal};
use dwcp_abi::wire::{BlockCodec, BlockHeader, BlockReference};
use dwcp_compression::Choice;
use dwcp_sys::checksum::crc32c;
use dwcp_sys::identity::Identity;

use crate::buffers::{CONTENT_START, PieceBuffer};
use crate::codec::{self, append_block, append_record};
use crate::error::Error;
use crate::manifest::{Head, Manifest, Piece, sign};

/// A block that is proven to come from the source.
pub(crate) enum Verified<'a> {
    /// The piece's content.
    Plain(Content<'a>),
    /// The HDE block that the manifest lists as the piece's delta.
    Delta(&'a [u8]),
    /// The content of the files that remain, and the source's statement about the others.
    Withdrawn(Content<'a>, Withdrawn),
}

/// The bytes of a piece.
pub(crate) enum Content<'a> {
    /// They are part of an uncompressed block.
    Borrowed(&'a [u8]),
    Decoded(Arc<PieceBuffer>),
    /// They are the result of a delta.
    Rebuilt(Vec<u8>),
}

/// An owned [`Withdrawal`].
#[derive(Debug, Clone)]
pub(crate) struct Withdrawn {
    piece: u32,
    digest: [u8; 16],
    files: Vec<u8>,
    signature: [u8; 64],
}

/// The content of a block that is neither compressed, a delta nor a withdrawal. The sender may replace such a block with
/// [`BLOCK_PREFIX`] and any HDE block of that content.
#[must_use]
pub fn uncompressed_content(block: &[u8]) -> Option<&[u8]> {
    let (header, content) = block.strip_prefix(&BLOCK_PREFIX)?.split_first_chunk()?;
    let header = BlockHeader::from_bytes(header).ok()?;
    (header.codec == BlockCodec::Raw && header.plain_length as usize == content.len()).then_some(content)
}

/// The length of the content that a block decodes to, according to its header; `None` if the block is malformed. The
/// block is not verified, so the result is suitable only for statistics.
#[must_use]
pub fn content_bytes(block: &[u8]) -> Option<u32> {
    let mut reader = Reader::new(block);
    if matches!(PieceEncoding::read(&mut reader).ok()?, PieceEncoding::Withdrawal) {
        // The source's statement precedes the content.
        Withdrawal::read(&mut reader).ok()?;
    }
    let header = BlockHeader::from_bytes(reader.rest().first_chunk()?).ok()?;
    (header.plain_length <= PIECE_BYTES_MAX).then_some(header.plain_length)
}

/// Completes a block whose content was written to [`PieceBuffer::content_mut`]. Returns the CRC-32C of that content.
pub(crate) fn finish_uncompressed(block: &mut [u8]) -> u32 {
    let (head, content) = block.split_at_mut(CONTENT_START);
    let header = BlockHeader {
        codec: BlockCodec::Raw,
        level: 0,
        names: BlockReference::Nothing,
        plain_length: content.len() as u32,
        coded_length: content.len() as u32,
        plain_crc: crc32c(content),
    };
    head[..BLOCK_PREFIX.len()].copy_from_slice(&BLOCK_PREFIX);
    head[BLOCK_PREFIX.len()..].copy_from_slice(&header.to_bytes());
    header.plain_crc
}

/// Encodes a piece as a worker does that has chosen this codec.
pub(crate) fn plain(content: &[u8], compression: Choice) -> Vec<u8> {
    let mut block = BLOCK_PREFIX.to_vec();
    append_block(&mut block, content, codec::worthwhile(content, compression));
    block
}

/// Verifies a partner's block. A delta is checked against its digest in the manifest before anything decodes it, so a
/// forwarder cannot use deltas of its own to probe the receiver's files.
pub(crate) fn verify<'a>(head: &Head, piece: &Piece<'_>, block: &'a [u8]) -> Result<Verified<'a>, Error> {
    let mut reader = Reader::new(block);
    let malformed = || Error::Corrupt("a piece is malformed");
    let decode = |block| {
        let mut plain = PieceBuffer::for_content(piece.length as usize);
        codec::decode_into(block, plain.content_mut())
            .map(|()| Content::Decoded(Arc::new(plain)))
            .ok_or_else(malformed)
    };
    match PieceEncoding::read(&mut reader).map_err(|_| malformed())? {
        PieceEncoding::Plain => {
            // The digest covers the content, so an uncompressed piece needs neither a copy nor its checksum.
            let content =
                match uncompressed_content(block).filter(|content| content.len() == piece.length as usize) {
                    Some(content) => Content::Borrowed(content),
                    None => decode(reader.rest())?,
                };
            head.matches(piece, &content).then_some(Verified::Plain(content))
        }
        PieceEncoding::Delta => {
            head.matches_delta(piece, reader.rest()).then_some(Verified::Delta(reader.rest()))
        }
        PieceEncoding::Withdrawal => {
            let Withdrawal { piece: number, digest, files, signature } =
                Withdrawal::read(&mut reader).map_err(|_| malformed())?;
            let withdrawn = Withdrawn { piece: number, digest, files: files.to_vec(), signature };
            if number != piece.number
                || !head.has_signed(WITHDRAWAL_DOMAIN, &withdrawn.signed_bytes(head), &signature)
            {
                return Err(Error::Corrupt("the source has not signed a withdrawal"));
            }
            let content = decode(reader.rest())?;
            withdrawn.matches(head, &content).then_some(Verified::Withdrawn(content, withdrawn))
        }
    }
    .ok_or(Error::Corrupt("a piece does not match the manifest"))
}

/// Implements [`crate::Holder::check`].
pub(crate) fn check(manifest: &Manifest, piece: u32, block: &[u8]) -> Result<(), Error> {
    let segment = manifest.segment_of(piece)?;
    match verify(manifest.head()?, &segment.piece(piece), block)? {
        Verified::Plain(_) => Ok(()),
        Verified::Delta(_) | Verified::Withdrawn(..) => {
            Err(Error::Corrupt("a block lacks content of its piece"))
        }
    }
}

impl Deref for Content<'_> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Self::Borrowed(bytes) => bytes,
            Self::Decoded(buffer) => buffer.content(),
            Self::Rebuilt(bytes) => bytes,
        }
    }
}

impl Withdrawn {
    /// Withdraws the files of a piece for which `changed` is true. `content` has zeros in their place.
    pub(crate) fn sign(
        identity: &Identity,
        head: &Head,
        piece: u32,
        content: &[u8],
        changed: &[bool],
    ) -> Result<Self, Error> {
        let byte = |bits: &[bool]| bits.iter().rev().fold(0, |byte, bit| byte << 1 | u8::from(*bit));
        let (digest, files) = (head.digest(piece, content), changed.chunks(8).map(byte).collect());
        let unsigned = Self { piece, digest, files, signature: [0; 64] };
        Ok(Self {
            signature: sign(identity, WITHDRAWAL_DOMAIN, &head.order, &unsigned.signed_bytes(head))?,
            ..unsigned
        })
    }

    /// Whether the piece's file with this index is withdrawn.
    pub(crate) fn contains(&self, file: usize) -> bool {
        self.files.get(file / 8).is_some_and(|byte| byte >> (file % 8) & 1 == 1)
    }

    /// Whether `content` is the piece without its withdrawn files.
    pub(crate) fn matches(&self, head: &Head, content: &[u8]) -> bool {
        head.digest(self.piece, content) == self.digest
    }

    /// Encodes the piece with this withdrawal.
    pub(crate) fn block(&self, content: &[u8]) -> Vec<u8> {
        let mut block = vec![PieceEncoding::Withdrawal as u8];
        self.append(&mut block, self.signature);
        append_block(&mut block, content, Choice::ZSTD_3);
        block
    }

    fn signed_bytes(&self, head: &Head) -> Vec<u8> {
        let mut bytes = head.root.to_vec();
        self.append(&mut bytes, [0; 64]);
        bytes
    }

    fn append(&self, out: &mut Vec<u8>, signature: [u8; 64]) {
        let record = Withdrawal { piece: self.piece, digest: self.digest, files: &self.files, signature };
        append_record(out, &record, self.files.len());
    }
}

/// The start of a block that holds the whole content of its piece.
pub const BLOCK_PREFIX: [u8; 1] = [PieceEncoding::Plain as u8];
