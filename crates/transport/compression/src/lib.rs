//! Compression and delta encoding as pure functions over bytes.
//!
//! Each dataplane worker and helper thread owns one [`Encoder`], [`Decoder`] and
//! [`CodecSelector`](selector::CodecSelector). A block is self-describing: its header (`dwcp_abi::wire::BlockHeader`)
//! holds the codec, both lengths and the checksum of the uncompressed bytes. This crate does no I/O, never blocks and
//! reads no clock. Memory is allocated when a codec is created or first used, not per block.
mod archive;
mod baseline;
mod codec;
mod codec_params;
mod compressibility;
mod concat_baseline;
mod decode;
mod decode_error;
mod delta;
mod dictionary;
mod encode;
mod limits;
mod page_sums;
mod retention;
mod rsync_delta;
pub mod selector;
mod signature;
mod size_sample;
mod strategy;

pub use archive::block::ArchiveBaseline;
pub use archive::{ArchiveIndex, ArchiveMembers, ChangedMembers};
pub use baseline::{Baseline, BaselineError, MemoryBaseline, content_id, id_of_digest};
pub use codec_params::{Choice, ChoiceError};
pub use compressibility::{CompressibilityProbe, Estimate};
pub use concat_baseline::{PARTS_MAX, compound, parts_of};
pub use decode::{Decoder, EmptyResolver, Resolver, SingleBaseline};
pub use decode_error::DecodeError;
pub use delta::{CoarseIndex, Index, MatchContext, ObjectHistory, Repeats, WINDOW_BYTES, Window, features};
pub use dictionary::{
    DICTIONARY_BYTES_MAX, Dictionary, DictionaryError, PreparedDictionary, SAMPLE_BYTES_MAX, train,
};
pub use dwcp_abi::wire::{BLOCK_HEADER_BYTES, BLOCK_PLAIN_MAX, BlockCodec, ContentId};
pub use encode::{EncodeError, Encoded, EncodedDelta, Encoder, RemoteBaseline, encoded_length_max};
pub use limits::{Limits, LimitsError};
pub use page_sums::PageHasher;
pub use retention::{ChainError, Discard, Eviction, ObjectStats, VersionRecord, VersionRules, Versions};
pub use rsync_delta::{apply_patch, block_sums, block_sums_bytes, make_patch};
pub use signature::{Chunker, Copied, Copies, ENTRY_BYTES, SIGNATURE_BYTES_MAX, SignedChunk, quick_hash};
pub use size_sample::{SizeSample, WireRatio};
pub use strategy::{FAST_PATH_BYTES_PER_S, PathEstimate};

/// Incompressible test data. Different seeds share no anchors.
#[cfg(test)]
pub(crate) fn noise(length: usize, seed: u64) -> Vec<u8> {
    let mut state = seed;
    let mut next = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 40) as u8
    };
    (0..length).map(|_| next()).collect()
}
