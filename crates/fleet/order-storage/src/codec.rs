//! Encodes and decodes HDE blocks with one encoder and decoder per thread, and has other helpers for raw bytes.
use std::cell::RefCell;

use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::manifest::PIECE_BYTES_MAX;
use dwcp_compression::{
    Baseline, Choice, CompressibilityProbe, ContentId, Decoder, EmptyResolver, Encoder, Limits, Resolver,
    encoded_length_max,
};

/// A block stays compressed only if that saves 2 %.
const LIMITS: Limits = match Limits::new(PIECE_BYTES_MAX, 1020) {
    Ok(limits) => limits,
    Err(_) => panic!("a piece is a valid block"),
};

thread_local! {
    static ENCODER: RefCell<Encoder> = RefCell::new(Encoder::new(LIMITS));
    static DECODER: RefCell<Decoder> = RefCell::new(Decoder::new(LIMITS));
    static PROBE: RefCell<CompressibilityProbe> = RefCell::new(CompressibilityProbe::new());
}

/// Runs `encode` with this thread's encoder.
pub(crate) fn with_encoder<T>(encode: impl FnOnce(&mut Encoder) -> T) -> T {
    ENCODER.with_borrow_mut(encode)
}

/// Returns `choice`, or no compression if samples of `plain` are incompressible.
pub(crate) fn worthwhile(plain: &[u8], choice: Choice) -> Choice {
    let is_compressible = || PROBE.with_borrow_mut(|probe| probe.estimate(plain).is_compressible());
    if choice != Choice::RAW && is_compressible() { choice } else { Choice::RAW }
}

/// Appends `plain`, which is at most one piece long, as a block.
pub(crate) fn append_block(out: &mut Vec<u8>, plain: &[u8], choice: Choice) {
    let start = out.len();
    let prefix = std::mem::replace(out, vec![0; start + encoded_length_max(plain.len())]);
    out[..start].copy_from_slice(&prefix);
    let encoded = with_encoder(|encoder| encoder.encode(plain, choice, &mut out[start..]));
    out.truncate(start + encoded.expect("the input and the buffer are within the limits").length);
}

/// Decodes a block without a baseline. Returns `None` unless it is valid and has `length` decoded bytes.
pub(crate) fn decode(block: &[u8], length: u32) -> Option<Vec<u8>> {
    decode_with(block, length, &EmptyResolver)
}

/// As [`decode`], into a buffer that has the decoded length.
pub(crate) fn decode_into(block: &[u8], plain: &mut [u8]) -> Option<()> {
    DECODER
        .with_borrow_mut(|decoder| decoder.decode_with(block, plain.len() as u32, &EmptyResolver, plain))
        .ok()
        .map(drop)
}

/// As [`decode`], for a delta. The baseline's content ID is ignored, so the caller must verify the result.
pub(crate) fn decode_delta(block: &[u8], length: u32, baseline: &dyn Baseline) -> Option<Vec<u8>> {
    decode_with(block, length, &AnyId(baseline))
}

fn decode_with(block: &[u8], length: u32, resolver: &dyn Resolver) -> Option<Vec<u8>> {
    let mut plain = vec![0; length as usize];
    DECODER.with_borrow_mut(|decoder| decoder.decode_with(block, length, resolver, &mut plain)).ok()?;
    Some(plain)
}

struct AnyId<'a>(&'a dyn Baseline);

impl Resolver for AnyId<'_> {
    fn baseline(&self, _id: ContentId) -> Option<&dyn Baseline> {
        Some(self.0)
    }
}

/// Appends a valid record. `variable_bytes` is the total length of its byte strings.
pub(crate) fn append_record<'a>(out: &mut Vec<u8>, record: &impl Encoded<'a>, variable_bytes: usize) {
    let start = out.len();
    out.resize(start + FIXED_BYTES_MAX + variable_bytes, 0);
    let length = record.encode(&mut out[start..]).expect("the record is valid and fits");
    out.truncate(start + length);
}

/// The fixed fields of every record fit into this many bytes.
const FIXED_BYTES_MAX: usize = 128;

/// The first half of a BLAKE3 hash.
pub(crate) fn half(hash: blake3::Hash) -> [u8; 16] {
    dwcp_compression::id_of_digest(hash.as_bytes()).0
}

/// Whether all bytes are zero.
pub(crate) fn is_zero(content: &[u8]) -> bool {
    dwcp_fstree::next_data(content, 0).0 as usize == content.len()
}
