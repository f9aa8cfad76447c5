//! Blocks that repeat earlier content of their own object.
use dwcp_compression::{
    Baseline, ContentId, DecodeError, Decoder, Encoder, Index, MatchContext, MemoryBaseline, ObjectHistory,
    Repeats, SingleBaseline, encoded_length_max,
};

use crate::data::{limits, next};

const CHUNK: usize = 64 << 10;
const UNNAMED: ContentId = ContentId([0; 16]);

fn noise(length: usize, mut seed: u64) -> Vec<u8> {
    (0..length).map(|_| (next(&mut seed) >> 32) as u8).collect()
}

/// Encodes the chunks with these numbers, in that order.
fn blocks(object: &[u8], baseline: &[u8], order: &[usize]) -> Vec<Vec<u8>> {
    let (known, index) = (MemoryBaseline::new(baseline), Index::new(baseline));
    let against = MatchContext::whole(&known, &index).unwrap();
    let (mut encoder, mut repeats) = (Encoder::new(limits()), Repeats::default());
    let code = |number: &usize| {
        let (before, plain) = object[..(number + 1) * CHUNK].split_at(number * CHUNK);
        let mut own =
            ObjectHistory { before: &MemoryBaseline::with_id(UNNAMED, before), repeats: &mut repeats };
        let mut block = vec![0; encoded_length_max(CHUNK)];
        let encoded = encoder.encode_delta_in(plain, Some(&mut own), &against, 0, 3, &mut block);
        block.truncate(encoded.unwrap().encoded.length);
        block
    };
    order.iter().map(code).collect()
}

fn decode(block: &[u8], baseline: &[u8], before: Option<&[u8]>) -> Result<Vec<u8>, DecodeError> {
    let baseline = MemoryBaseline::new(baseline);
    let before = before.map(|bytes| MemoryBaseline::with_id(UNNAMED, bytes));
    let resolver = SingleBaseline(Some(&baseline), before.as_ref().map(|before| before as &dyn Baseline));
    let mut plain = vec![0; CHUNK];
    Decoder::new(limits()).decode_with(block, CHUNK as u32, &resolver, &mut plain).map(|_| plain)
}

/// An object in four parts: new records, the baseline, half of the records in reverse order, and half a chunk of the
/// baseline.
fn object(baseline: &[u8]) -> Vec<u8> {
    let new = noise(CHUNK, 2);
    let again: Vec<u8> = new[..CHUNK / 2].chunks(256).rev().flatten().copied().collect();
    [&new, baseline, &again, &baseline[..CHUNK / 2]].concat()
}

#[test]
fn repeat_decodes_once_its_pages_have_arrived() {
    let baseline = noise(CHUNK, 1);
    let object = object(&baseline);
    let block = blocks(&object, &baseline, &[0, 1, 2]).remove(2);
    assert!(block.len() < CHUNK / 32, "{}", block.len());
    let (before, plain) = object.split_at(2 * CHUNK);
    assert_eq!(decode(&block, &baseline, Some(before)).as_deref(), Ok(plain));
    let mut with_hole = before.to_vec();
    with_hole[8192..12_288].fill(0);
    assert_eq!(decode(&block, &baseline, Some(&with_hole)), Err(DecodeError::Early));
}

/// Otherwise two blocks could wait for each other.
#[test]
fn block_never_references_later_or_unsent_pages() {
    let baseline = noise(CHUNK, 1);
    let object = object(&baseline);
    for (block, number) in blocks(&object, &baseline, &[2, 1, 0]).iter().zip([2, 1, 0]) {
        assert_eq!(decode(block, &baseline, None).as_deref(), Ok(&object[number * CHUNK..][..CHUNK]));
    }
}

#[test]
fn pages_that_are_not_before_a_block_are_refused() {
    let baseline = noise(CHUNK, 1);
    let object = object(&baseline);
    let block = blocks(&object, &baseline, &[0, 1, 2]).remove(2);
    for before in [None, Some(&object[..CHUNK / 4])] {
        assert_eq!(decode(&block, &baseline, before), Err(DecodeError::Corrupt { field: "delta pages" }));
    }
}
