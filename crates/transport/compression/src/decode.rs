//! Block decoding, called by the dataplane's workers for received chunks. Everything in a block is untrusted.
use dwcp_abi::wire::{
    BLOCK_HEADER_BYTES, BlockCodec, BlockHeader, BlockReference, ContentId, REFERENCE_PLAIN_MAX, checksum,
};
use zstd_safe::DCtx;

use crate::archive::block::ArchiveCodec;
use crate::codec::{lz4, snappy, zstd, zstd_patch};
use crate::delta::apply::DeltaDecoder;
use crate::{Baseline, DecodeError, Dictionary, Limits};

/// Decodes blocks sequentially. Memory use is constant, except that delta blocks need buffers of up to four times the
/// longest block plus 3 MiB, and archive blocks somewhat more.
pub struct Decoder {
    limits: Limits,
    zstd: DCtx<'static>,
    delta: DeltaDecoder,
    archives: ArchiveCodec,
}

/// Resolves the content IDs that a block references.
pub trait Resolver {
    /// Returns a baseline that has been verified against its ID.
    fn baseline(&self, _id: ContentId) -> Option<&dyn Baseline> {
        None
    }

    /// Returns a dictionary.
    fn dictionary(&self, _id: ContentId) -> Option<&Dictionary> {
        None
    }

    /// The part of the block's own object that precedes it. Some of it may not have been received yet.
    fn before(&self) -> Option<&dyn Baseline> {
        None
    }
}

/// A resolver with no baselines or dictionaries.
#[derive(Debug, Clone, Copy, Default)]
pub struct EmptyResolver;

impl Resolver for EmptyResolver {}

/// The only baseline that a block may reference, and the part of the block's object that precedes it.
pub struct SingleBaseline<'a>(pub Option<&'a dyn Baseline>, pub Option<&'a dyn Baseline>);

impl Resolver for SingleBaseline<'_> {
    fn baseline(&self, id: ContentId) -> Option<&dyn Baseline> {
        self.0.filter(|baseline| baseline.id() == id)
    }

    fn before(&self) -> Option<&dyn Baseline> {
        self.1
    }
}

impl Decoder {
    /// Creates a decoder.
    ///
    /// # Panics
    /// Panics if the zstd context cannot be allocated.
    #[must_use]
    pub fn new(limits: Limits) -> Self {
        Self {
            limits,
            zstd: DCtx::create(),
            delta: DeltaDecoder::default(),
            archives: ArchiveCodec::default(),
        }
    }

    /// Decodes a block without references into the front of `out`. Returns the decoded length, which always equals
    /// `plain_length_expected`. The rest of `out` is never modified; after an error the front is unspecified.
    ///
    /// # Errors
    /// Any [`DecodeError`]. Lengths are checked against each other, the limits and `plain_length_expected` before
    /// decoding, and the checksum afterwards.
    pub fn decode(
        &mut self,
        block: &[u8],
        plain_length_expected: u32,
        out: &mut [u8],
    ) -> Result<usize, DecodeError> {
        self.decode_with(block, plain_length_expected, &EmptyResolver, out)
    }

    /// Like [`Self::decode`], for blocks that may reference baselines and dictionaries.
    ///
    /// # Errors
    /// Any [`DecodeError`].
    pub fn decode_with(
        &mut self,
        block: &[u8],
        plain_length_expected: u32,
        resolver: &dyn Resolver,
        out: &mut [u8],
    ) -> Result<usize, DecodeError> {
        let (header, rest) = self.open(block, plain_length_expected)?;
        let needed = header.plain_length as usize;
        let available = out.len();
        let Some(plain) = out.get_mut(..needed) else {
            return Err(DecodeError::NoRoom { needed, available });
        };
        match header.names {
            BlockReference::Nothing => self.decode_alone(header.codec, rest, plain)?,
            BlockReference::Dictionary => {
                let (id, coded) = split_content_id(rest)?;
                let dictionary = resolver.dictionary(id).ok_or(DecodeError::DictionaryMissing(id))?;
                zstd::decode_with(&mut self.zstd, dictionary, coded, plain)?;
            }
            BlockReference::Baseline => {
                let (id, coded) = split_content_id(rest)?;
                let baseline = resolver.baseline(id).ok_or(DecodeError::BaselineMissing(id))?;
                self.decode_against(header.codec, baseline, resolver.before(), coded, plain)?;
            }
        }
        if checksum(plain) != header.plain_crc {
            return Err(DecodeError::Corrupt { field: "plain checksum" });
        }
        Ok(needed)
    }

    fn decode_alone(&mut self, codec: BlockCodec, coded: &[u8], plain: &mut [u8]) -> Result<(), DecodeError> {
        match codec {
            BlockCodec::Raw => plain.copy_from_slice(coded),
            BlockCodec::Lz4 => lz4::decode(coded, plain)?,
            BlockCodec::Snappy => snappy::decode(coded, plain)?,
            BlockCodec::Zstd => zstd::decode(&mut self.zstd, coded, plain)?,
            BlockCodec::Same | BlockCodec::Delta | BlockCodec::Reference | BlockCodec::Archive => {
                return Err(UNNAMED);
            }
        }
        Ok(())
    }

    fn decode_against(
        &mut self,
        codec: BlockCodec,
        baseline: &dyn Baseline,
        before: Option<&dyn Baseline>,
        coded: &[u8],
        plain: &mut [u8],
    ) -> Result<(), DecodeError> {
        match codec {
            BlockCodec::Same => {
                let offset = coded.try_into().map(u64::from_le_bytes).map_err(|_| SAME)?;
                let end = offset.checked_add(plain.len() as u64).ok_or(SAME)?;
                if end > baseline.length() {
                    return Err(SAME);
                }
                Ok(baseline.read(offset, plain)?)
            }
            BlockCodec::Delta => self.delta.apply(&mut self.zstd, coded, baseline, before, plain),
            BlockCodec::Archive => {
                self.archives.decode(&mut self.delta, &mut self.zstd, coded, baseline, plain)
            }
            BlockCodec::Reference => {
                let bytes = baseline.bytes().ok_or(DecodeError::BaselineMissing(baseline.id()))?;
                zstd_patch::decode(bytes, coded, plain)
            }
            BlockCodec::Raw | BlockCodec::Lz4 | BlockCodec::Snappy | BlockCodec::Zstd => Err(UNNAMED),
        }
    }

    /// Bytes of memory held.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.zstd.sizeof() + self.delta.memory_bytes() + self.archives.memory_bytes()
    }

    /// Parses and validates the header, including the length of the payload that follows it.
    fn open<'a>(&self, block: &'a [u8], expected: u32) -> Result<(BlockHeader, &'a [u8]), DecodeError> {
        let Some((head, coded)) = block.split_first_chunk::<BLOCK_HEADER_BYTES>() else {
            return Err(DecodeError::Corrupt { field: "block header" });
        };
        let header = BlockHeader::from_bytes(head)?;
        let field = "block plain length";
        let limit = match header.codec {
            BlockCodec::Reference => u64::from(REFERENCE_PLAIN_MAX),
            BlockCodec::Raw
            | BlockCodec::Lz4
            | BlockCodec::Snappy
            | BlockCodec::Zstd
            | BlockCodec::Same
            | BlockCodec::Delta
            | BlockCodec::Archive => self.limits.plain_length_max() as u64,
        };
        let max = u64::from(expected).min(limit);
        let value = u64::from(header.plain_length);
        if value > max {
            return Err(DecodeError::Bomb { field, value, max });
        }
        if header.plain_length != expected {
            return Err(DecodeError::Corrupt { field });
        }
        if header.names.length() + header.coded_length as usize != coded.len() {
            return Err(DecodeError::Corrupt { field: "block coded length" });
        }
        Ok((header, coded))
    }
}

/// Splits the content ID from the payload.
fn split_content_id(rest: &[u8]) -> Result<(ContentId, &[u8]), DecodeError> {
    let (id, coded) = rest.split_first_chunk().ok_or(DecodeError::Corrupt { field: "block name" })?;
    Ok((ContentId(*id), coded))
}

const UNNAMED: DecodeError = DecodeError::Corrupt { field: "block codec" };
const SAME: DecodeError = DecodeError::Corrupt { field: "offset in the baseline" };
