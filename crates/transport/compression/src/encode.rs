//! Block encoding, called by the dataplane's workers and helper threads for outgoing chunks. The caller selects the
//! codec (see [`crate::selector`]); this module only falls back to raw if the result is not small enough.
use dwcp_abi::wire::{
    BLOCK_HEADER_BYTES, BlockCodec, BlockHeader, BlockReference, CONTENT_ID_BYTES, ContentId, checksum,
};
use zstd_safe::CCtx;

use crate::archive::block::{ArchiveBaseline, ArchiveCodec, ArchiveRequest};
use crate::codec::{lz4, snappy, zstd, zstd_patch};
use crate::delta::encode::{Coded, DeltaEncoder, Target};
use crate::delta::{MatchContext, ObjectHistory, Segment};
use crate::{Baseline, Choice, Copied, Limits, MemoryBaseline, PreparedDictionary};

/// Encodes blocks sequentially. Holds the tables of every codec: about 1.2 times the longest block, plus zstd's memory
/// for the levels used.
pub struct Encoder {
    limits: Limits,
    scratch: Vec<u8>,
    lz4: lz4::Lz4Encoder,
    snappy: snap::raw::Encoder,
    zstd: CCtx<'static>,
    delta: DeltaEncoder,
    archives: ArchiveCodec,
}

/// The result of encoding a block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Encoded {
    /// Length of the block, including its header.
    pub length: usize,
    /// The codec used: the requested one, or raw.
    pub codec: BlockCodec,
}

/// The result of encoding a block against a baseline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EncodedDelta {
    /// The block.
    pub encoded: Encoded,
    /// The expected baseline offset of the next block.
    pub hint_next: u64,
    /// Uncompressed bytes that are not in the baseline.
    pub literals: usize,
}

/// A baseline that only the receiver has.
#[derive(Debug, Clone, Copy)]
pub struct RemoteBaseline<'a> {
    /// Its content ID.
    pub id: ContentId,
    /// The ranges of the whole file that match it, in order.
    pub copied: &'a [Copied],
}

/// Why a block could not be encoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum EncodeError {
    /// The input exceeds the block size limit.
    #[error("a block of {length} plain bytes is above the limit of {max}")]
    TooLong {
        /// Length of the input.
        length: usize,
        /// The limit.
        max: usize,
    },
    /// The output is shorter than [`encoded_length_max`].
    #[error("block may need an output buffer of {needed} bytes, got {available}")]
    NoRoom {
        /// Required length of the output buffer.
        needed: usize,
        /// Its actual length.
        available: usize,
    },
}

/// Maximum block length for `plain_length` input bytes. Incompressible data is stored raw.
#[must_use]
pub const fn encoded_length_max(plain_length: usize) -> usize {
    BLOCK_HEADER_BYTES + plain_length
}

impl Encoder {
    /// Allocates the fixed-size buffers.
    ///
    /// # Panics
    /// Panics if the zstd context cannot be allocated.
    #[must_use]
    pub fn new(limits: Limits) -> Self {
        let plain = limits.plain_length_max();
        let scratch = lz4::scratch_length(plain).max(snappy::scratch_length(plain));
        Self {
            limits,
            scratch: vec![0; scratch],
            lz4: lz4::Lz4Encoder::new(),
            snappy: snap::raw::Encoder::new(),
            zstd: CCtx::create(),
            delta: DeltaEncoder::default(),
            archives: ArchiveCodec::default(),
        }
    }

    /// Encodes `plain` as a block at the front of `out`. The block is raw if `choice` is raw, if the codec misses the
    /// minimum ratio, or if it fails.
    ///
    /// # Errors
    /// [`EncodeError::TooLong`] if `plain` exceeds the limit; [`EncodeError::NoRoom`] if `out` is shorter than
    /// [`encoded_length_max`].
    pub fn encode(&mut self, plain: &[u8], choice: Choice, out: &mut [u8]) -> Result<Encoded, EncodeError> {
        self.check(plain, out, self.limits.plain_length_max())?;
        let (head, body) = out.split_at_mut(BLOCK_HEADER_BYTES);
        let body = &mut body[..plain.len()];
        let (choice, coded_length) = match self.code(plain, choice, body) {
            Some(coded_length) => (choice, coded_length),
            None => {
                body.copy_from_slice(plain);
                (Choice::RAW, plain.len())
            }
        };
        let header = BlockHeader {
            codec: choice.codec(),
            level: choice.level(),
            names: BlockReference::Nothing,
            plain_length: plain.len() as u32,
            coded_length: coded_length as u32,
            plain_crc: checksum(plain),
        };
        head.copy_from_slice(&header.to_bytes());
        Ok(Encoded { length: BLOCK_HEADER_BYTES + coded_length, codec: choice.codec() })
    }

    /// Encodes `plain` as a delta against a baseline. `hint` is the expected baseline offset of its first byte:
    /// initially its own offset, then the previous block's [`EncodedDelta::hint_next`]. `level` is the Zstandard level
    /// for the delta's streams, and for plain compression if the baseline does not help.
    ///
    /// # Errors
    /// As [`Self::encode`].
    pub fn encode_delta(
        &mut self,
        plain: &[u8],
        against: &MatchContext<'_>,
        hint: u64,
        level: u8,
        out: &mut [u8],
    ) -> Result<EncodedDelta, EncodeError> {
        self.encode_delta_in(plain, None, against, hint, level, out)
    }

    /// Like [`Self::encode_delta`], but the block may also reference earlier parts of its `own` object. The decoder
    /// must have those first ([`crate::Resolver::before`]).
    ///
    /// # Errors
    /// As [`Self::encode`].
    pub fn encode_delta_in(
        &mut self,
        plain: &[u8],
        own: Option<&mut ObjectHistory<'_>>,
        against: &MatchContext<'_>,
        hint: u64,
        level: u8,
        out: &mut [u8],
    ) -> Result<EncodedDelta, EncodeError> {
        self.check(plain, out, self.limits.plain_length_max())?;
        let level = level.clamp(1, dwcp_abi::wire::ZSTD_LEVEL_MAX);
        let coded = self.payload_area(plain, out);
        match self.delta.encode(&mut self.zstd, Target { plain, own }, against, hint, level, coded) {
            Some(coded) => {
                let length = finish(plain, coded, level, against.baseline.id(), out);
                let encoded = Encoded { length, codec: coded.codec };
                Ok(EncodedDelta { encoded, hint_next: coded.hint_next, literals: coded.literals })
            }
            None => {
                let encoded = self.encode(plain, Choice::zstd(level), out)?;
                let literals = plain.len();
                Ok(EncodedDelta { encoded, hint_next: hint.saturating_add(plain.len() as u64), literals })
            }
        }
    }

    /// Encodes a block that has no match in the baseline, using only repeats from its `own` object. Returns `None` if
    /// there are too few.
    ///
    /// # Errors
    /// As [`Self::encode`].
    pub fn encode_repeats(
        &mut self,
        plain: &[u8],
        own: &mut ObjectHistory<'_>,
        baseline: ContentId,
        level: u8,
        out: &mut [u8],
    ) -> Result<Option<Encoded>, EncodeError> {
        self.check(plain, out, self.limits.plain_length_max())?;
        let level = level.clamp(1, dwcp_abi::wire::ZSTD_LEVEL_MAX);
        let payload_area = self.payload_area(plain, out);
        let coded = self.delta.encode_copies(
            &mut self.zstd,
            Target { plain, own: Some(own) },
            [].into_iter(),
            level,
            payload_area,
        );
        Ok(coded
            .map(|coded| Encoded { length: finish(plain, coded, level, baseline, out), codec: coded.codec }))
    }

    /// Encodes `plain`, part of a gzip or zip archive, as a delta of deflate tokens. `before`, the preceding part of
    /// the object, supplies the Huffman codes for the first bytes; the decoder does not need it. Returns `None` and
    /// leaves `out` unchanged unless the block is shorter than `below` bytes.
    ///
    /// # Errors
    /// As [`Self::encode`].
    pub fn encode_archive(
        &mut self,
        plain: &[u8],
        before: Option<&dyn Baseline>,
        against: ArchiveBaseline<'_>,
        level: u8,
        below: usize,
        out: &mut [u8],
    ) -> Result<Option<Encoded>, EncodeError> {
        self.check(plain, out, self.limits.plain_length_max())?;
        let level = level.clamp(1, dwcp_abi::wire::ZSTD_LEVEL_MAX);
        let payload_area = self.payload_area(plain, out);
        let length_max = payload_area.len().min(below.saturating_sub(DELTA_AT + 1));
        let coded = self.archives.encode(
            &mut self.delta,
            &mut self.zstd,
            ArchiveRequest { plain, before, against, level, length_max },
        );
        let Some(bytes) = coded else { return Ok(None) };
        payload_area[..bytes.len()].copy_from_slice(bytes);
        let coded = Coded { codec: BlockCodec::Archive, length: bytes.len(), hint_next: 0, literals: 0 };
        Ok(Some(Encoded {
            length: finish(plain, coded, level, against.baseline.id(), out),
            codec: coded.codec,
        }))
    }

    /// Encodes `plain`, which the caller has found unchanged at `offset` of a baseline.
    ///
    /// # Errors
    /// As [`Self::encode`].
    pub fn encode_same(
        &mut self,
        plain: &[u8],
        baseline: ContentId,
        offset: u64,
        out: &mut [u8],
    ) -> Result<EncodedDelta, EncodeError> {
        self.check(plain, out, self.limits.plain_length_max())?;
        let hint_next = offset.saturating_add(plain.len() as u64);
        let Some(payload_area) = self.payload_area(plain, out).first_chunk_mut() else {
            let encoded = self.encode(plain, Choice::RAW, out)?;
            return Ok(EncodedDelta { encoded, hint_next, literals: plain.len() });
        };
        *payload_area = offset.to_le_bytes();
        let coded = Coded { codec: BlockCodec::Same, length: payload_area.len(), hint_next, literals: 0 };
        let encoded = Encoded { length: finish(plain, coded, 0, baseline, out), codec: coded.codec };
        Ok(EncodedDelta { encoded, hint_next, literals: 0 })
    }

    /// Encodes `plain`, which starts at `offset` of its file, as baseline copies and literals. A block
    /// without copies is compressed normally at `level`.
    ///
    /// # Errors
    /// As [`Self::encode`].
    pub fn encode_copies(
        &mut self,
        offset: u64,
        plain: &[u8],
        own: Option<&mut ObjectHistory<'_>>,
        against: RemoteBaseline<'_>,
        level: u8,
        out: &mut [u8],
    ) -> Result<Encoded, EncodeError> {
        let RemoteBaseline { id: baseline, copied } = against;
        self.check(plain, out, self.limits.plain_length_max())?;
        let level = level.clamp(1, dwcp_abi::wire::ZSTD_LEVEL_MAX);
        let end = offset + plain.len() as u64;
        let first = copied.partition_point(|part| part.target + part.length <= offset);
        let within = copied[first..].iter().take_while(|part| part.target < end).map(|part| {
            let start = part.target.max(offset);
            Segment {
                target: (start - offset) as usize,
                base: (part.base + start - part.target) as usize,
                length: ((part.target + part.length).min(end) - start) as usize,
            }
        });
        let coded = self.payload_area(plain, out);
        let Some(coded) =
            self.delta.encode_copies(&mut self.zstd, Target { plain, own }, within, level, coded)
        else {
            return self.encode(plain, Choice::zstd(level), out);
        };
        Ok(Encoded { length: finish(plain, coded, level, baseline, out), codec: coded.codec })
    }

    /// Writes a [`BlockCodec::Reference`] block against `past`, up to 1 MiB of stream history that both sides retain.
    /// Falls back to [`Self::encode`] with `choice` if the history does not help.
    ///
    /// # Errors
    /// As [`Self::encode`].
    pub fn encode_after(
        &mut self,
        plain: &[u8],
        past: &MemoryBaseline<'_>,
        choice: Choice,
        out: &mut [u8],
    ) -> Result<Encoded, EncodeError> {
        self.check(plain, out, self.limits.plain_length_max())?;
        let (bytes, level) = (past.bytes().unwrap_or_default(), choice.level().max(1));
        let coded = self.payload_area(plain, out);
        let Some(length) = zstd_patch::encode_after(&mut self.zstd, bytes, plain, level, coded) else {
            return self.encode(plain, choice, out);
        };
        let codec = BlockCodec::Reference;
        let coded = Coded { codec, length, hint_next: 0, literals: 0 };
        Ok(Encoded { length: finish(plain, coded, level, past.id(), out), codec })
    }

    /// Encodes `plain` with a dictionary, or raw if that misses the minimum ratio.
    ///
    /// # Errors
    /// As [`Self::encode`].
    pub fn encode_with_dictionary(
        &mut self,
        plain: &[u8],
        dictionary: &PreparedDictionary,
        out: &mut [u8],
    ) -> Result<Encoded, EncodeError> {
        self.check(plain, out, self.limits.plain_length_max())?;
        let coded = self.payload_area(plain, out);
        let Some(coded_length) = zstd::encode_with(&mut self.zstd, plain, dictionary.encoder(), coded) else {
            return self.encode(plain, Choice::RAW, out);
        };
        let header = BlockHeader {
            codec: BlockCodec::Zstd,
            level: dictionary.level(),
            names: BlockReference::Dictionary,
            plain_length: plain.len() as u32,
            coded_length: coded_length as u32,
            plain_crc: checksum(plain),
        };
        out[..BLOCK_HEADER_BYTES].copy_from_slice(&header.to_bytes());
        out[BLOCK_HEADER_BYTES..DELTA_AT].copy_from_slice(&dictionary.id().0);
        Ok(Encoded { length: DELTA_AT + coded_length, codec: BlockCodec::Zstd })
    }

    /// Bytes of memory held.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        size_of::<Self>()
            + self.scratch.len()
            + self.zstd.sizeof()
            + self.delta.memory_bytes()
            + self.archives.memory_bytes()
    }

    /// The payload area of a block that has a content ID, limited to the size that the minimum ratio allows.
    fn payload_area<'a>(&self, plain: &[u8], out: &'a mut [u8]) -> &'a mut [u8] {
        let length = self.limits.coded_length_max(plain.len()).saturating_sub(CONTENT_ID_BYTES);
        out.get_mut(DELTA_AT..DELTA_AT + length).unwrap_or_default()
    }

    fn check(&self, plain: &[u8], out: &[u8], max: usize) -> Result<(), EncodeError> {
        if plain.len() > max {
            return Err(EncodeError::TooLong { length: plain.len(), max });
        }
        let (needed, available) = (encoded_length_max(plain.len()), out.len());
        if available < needed { Err(EncodeError::NoRoom { needed, available }) } else { Ok(()) }
    }

    fn code(&mut self, plain: &[u8], choice: Choice, body: &mut [u8]) -> Option<usize> {
        let payload_area = self.limits.coded_length_max(plain.len());
        let coded = body.get_mut(..payload_area).filter(|payload_area| !payload_area.is_empty())?;
        match choice.codec() {
            BlockCodec::Raw
            | BlockCodec::Same
            | BlockCodec::Delta
            | BlockCodec::Reference
            | BlockCodec::Archive => None,
            BlockCodec::Lz4 => self.lz4.encode(plain, &mut self.scratch, coded),
            BlockCodec::Snappy => snappy::encode(&mut self.snappy, plain, &mut self.scratch, coded),
            BlockCodec::Zstd => zstd::encode(&mut self.zstd, plain, choice.level(), coded),
        }
    }
}

/// Writes the header and content ID of a block that references a baseline. Returns the block's length.
fn finish(plain: &[u8], coded: Coded, level: u8, baseline: ContentId, out: &mut [u8]) -> usize {
    let header = BlockHeader {
        codec: coded.codec,
        level: if coded.codec == BlockCodec::Same { 0 } else { level },
        names: BlockReference::Baseline,
        plain_length: plain.len() as u32,
        coded_length: coded.length as u32,
        plain_crc: checksum(plain),
    };
    out[..BLOCK_HEADER_BYTES].copy_from_slice(&header.to_bytes());
    out[BLOCK_HEADER_BYTES..DELTA_AT].copy_from_slice(&baseline.0);
    DELTA_AT + coded.length
}

/// Offset of the payload in a block that has a content ID.
const DELTA_AT: usize = BLOCK_HEADER_BYTES + CONTENT_ID_BYTES;
