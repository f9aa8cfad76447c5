//! Selects the delta method for an object that is encoded as a whole, based on its content and never on its name. `dwcp
//! compress analyze` and the benchmark pass in the object in segments. Transfers do not use this: workers encode
//! chunks, and get the same benefit from [`crate::Repeats`].
//!
//! Anchor-based blocks are nearly always smaller and faster, and can be encoded and decoded in any order. However, they
//! miss new content that repeats other new content far away. If the literals of different blocks share many anchors,
//! the segment is also tried as a single frame, and the winning method is tried first from then on.
use std::collections::HashMap;

use crate::delta::{MatchContext, each_anchor};
use crate::{BlockCodec, EncodeError, Encoded, Encoder, REFERENCE_PLAIN_MAX, encoded_length_max};

/// A method of encoding a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Method {
    /// Independent blocks of [`DELTA_BLOCK_BYTES`].
    Blocks,
    /// One Zstandard frame with the baseline as its prefix.
    Reference,
}

/// Encodes an object's segments and remembers the best method.
#[derive(Debug)]
pub struct Auto {
    method: Method,
    level: u8,
    hint: u64,
    scratch: Vec<u8>,
}

/// A block in a segment's output.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Span {
    /// Decoded length.
    pub plain_length: usize,
    /// Encoded length.
    pub length: usize,
    /// The block's codec.
    pub codec: BlockCodec,
}

impl Auto {
    /// Starts an object. Data that is not in the baseline is compressed at Zstandard level `level`.
    #[must_use]
    pub const fn new(level: u8) -> Self {
        Self { method: Method::Blocks, level, hint: 0, scratch: Vec::new() }
    }

    /// The method that is tried first.
    #[must_use]
    pub const fn method(&self) -> Method {
        self.method
    }

    /// Encodes `plain`, the next at most [`SEGMENT_BYTES_MAX`] bytes of the object. Appends the blocks to `out` and
    /// their descriptions to `spans`.
    ///
    /// # Errors
    /// As [`Encoder::encode_delta`]. Anything appended for this segment is then invalid.
    pub fn encode(
        &mut self,
        encoder: &mut Encoder,
        plain: &[u8],
        against: &MatchContext<'_>,
        out: &mut Vec<u8>,
        spans: &mut Vec<Span>,
    ) -> Result<(), EncodeError> {
        let hint = self.hint;
        if self.method == Method::Reference
            && let Some(span) = self.reference(encoder, plain, against, usize::MAX, out)?
        {
            spans.push(span);
            self.hint = hint.saturating_add(plain.len() as u64);
            return Ok(());
        }
        self.method = Method::Blocks;
        let (start, spans_start) = (out.len(), spans.len());
        let mut literals = Literals::default();
        let mut coded = 0;
        for block in plain.chunks(DELTA_BLOCK_BYTES) {
            self.block(encoder, block, against, out, spans)?;
            coded += block.len();
            literals.add(encoder.delta_literals(block));
            if !literals.repeat_each_other() {
                continue;
            }
            // Extrapolate the total size from the blocks so far. A single frame must be 5 % smaller.
            let blocks_bytes = (out.len() - start) as u64 * plain.len() as u64 / coded as u64;
            let below = (blocks_bytes / 20 * 19) as usize;
            let blocks_end = out.len();
            if let Some(span) = self.reference(encoder, plain, against, below, out)? {
                out.drain(start..blocks_end);
                spans.truncate(spans_start);
                spans.push(span);
                self.method = Method::Reference;
                self.hint = hint.saturating_add(plain.len() as u64);
                return Ok(());
            }
            literals.settle();
        }
        Ok(())
    }

    fn block(
        &mut self,
        encoder: &mut Encoder,
        block: &[u8],
        against: &MatchContext<'_>,
        out: &mut Vec<u8>,
        spans: &mut Vec<Span>,
    ) -> Result<(), EncodeError> {
        let room = room(&mut self.scratch, encoded_length_max(block.len()));
        let delta = encoder.encode_delta(block, against, self.hint, self.level, room)?;
        let Encoded { length, codec } = delta.encoded;
        out.extend_from_slice(&room[..length]);
        spans.push(Span { plain_length: block.len(), length, codec });
        self.hint = delta.hint_next;
        Ok(())
    }

    /// Appends one frame if it is shorter than `below`. Otherwise appends nothing and returns `None`.
    fn reference(
        &mut self,
        encoder: &mut Encoder,
        plain: &[u8],
        against: &MatchContext<'_>,
        below: usize,
        out: &mut Vec<u8>,
    ) -> Result<Option<Span>, EncodeError> {
        // At low levels, level 1 loses nothing here, because most matches are long.
        let level = if self.level <= 3 { 1 } else { self.level };
        let room = room(&mut self.scratch, encoded_length_max(plain.len()));
        let encoded = encoder.encode_reference(plain, against.baseline, level, room)?;
        let Some(Encoded { length, codec }) = encoded.filter(|encoded| encoded.length < below) else {
            return Ok(None);
        };
        out.extend_from_slice(&room[..length]);
        Ok(Some(Span { plain_length: plain.len(), length, codec }))
    }
}

/// Returns the first `length` bytes of `scratch`, growing it if necessary.
fn room(scratch: &mut Vec<u8>, length: usize) -> &mut [u8] {
    if scratch.len() < length {
        *scratch = vec![0; length];
    }
    &mut scratch[..length]
}

/// Anchors in the literals of a segment's blocks.
#[derive(Default)]
struct Literals {
    /// The first block in which each anchor occurred.
    seen: HashMap<u32, u32, AnchorHasher>,
    blocks: u32,
    anchors: usize,
    repeated: usize,
    settled: bool,
}

impl Literals {
    fn add(&mut self, literals: &[u8]) {
        if self.settled {
            return;
        }
        let block = self.blocks;
        each_anchor(&literals[..literals.len().min(LITERALS_MAX)], |_, hash| {
            let first = *self.seen.entry(hash).or_insert(block);
            self.anchors += 1;
            self.repeated += usize::from(first != block);
        });
        self.blocks += 1;
    }

    /// Whether enough anchors also occurred in earlier blocks.
    fn repeat_each_other(&self) -> bool {
        !self.settled && self.anchors >= ANCHORS_MIN && self.repeated * REPEATED_SHARE >= self.anchors
    }

    /// Stops tracking for the rest of the segment, once a single frame has been tried.
    fn settle(&mut self) {
        *self = Self { settled: true, ..Self::default() };
    }
}

/// A trivial hasher, since anchor hashes are already well distributed.
#[derive(Default, Clone)]
struct AnchorHasher(u64);

impl std::hash::BuildHasher for AnchorHasher {
    type Hasher = Self;

    fn build_hasher(&self) -> Self {
        Self(0)
    }
}

impl std::hash::Hasher for AnchorHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = (self.0 << 8) ^ u64::from(*byte);
        }
        self.0 = self.0.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }

    fn write_u32(&mut self, hash: u32) {
        self.0 = u64::from(hash).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }
}

/// Default decoded size of a delta block.
pub const DELTA_BLOCK_BYTES: usize = 4 * 1024 * 1024;

/// Maximum length of a segment.
pub const SEGMENT_BYTES_MAX: usize = REFERENCE_PLAIN_MAX as usize;

/// Maximum literal bytes examined per block.
const LITERALS_MAX: usize = 1024 * 1024;

/// A decision needs at least this many anchors, of which one in `REPEATED_SHARE` must have occurred in another block.
const ANCHORS_MIN: usize = 4096;
const REPEATED_SHARE: usize = 8;
