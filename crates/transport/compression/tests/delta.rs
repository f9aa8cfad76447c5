//! Delta blocks: any input round-trips, small changes give small deltas, and forged blocks never decode to wrong data.
use std::cell::Cell;

use dwcp_abi::wire::{
    BLOCK_HEADER_BYTES, BlockCodec, BlockHeader, BlockReference, CONTENT_ID_BYTES, checksum,
};
use dwcp_compression::{
    Baseline, BaselineError, Choice, CoarseIndex, ContentId, Copied, DecodeError, Decoder, Encoder, Index,
    MatchContext, MemoryBaseline, SingleBaseline, Window, encoded_length_max,
};
use proptest::prelude::*;

use crate::data::{limits, mixed, next, text};

fn encode(plain: &[u8], baseline: &[u8], hint: u64) -> (BlockCodec, Vec<u8>) {
    let mut encoder = Encoder::new(limits());
    let known = MemoryBaseline::new(baseline);
    let index = Index::new(baseline);
    let against = MatchContext::whole(&known, &index).unwrap();
    let mut block = vec![0xee; encoded_length_max(plain.len())];
    let delta = encoder.encode_delta(plain, &against, hint, 3, &mut block).unwrap();
    block.truncate(delta.encoded.length);
    (delta.encoded.codec, block)
}

fn encode_reference(plain: &[u8], baseline: &[u8]) -> Vec<u8> {
    let mut block = vec![0xee; encoded_length_max(plain.len())];
    let known = MemoryBaseline::new(baseline);
    let choice = Choice::new(BlockCodec::Zstd, 3).unwrap();
    let encoded = Encoder::new(limits()).encode_after(plain, &known, choice, &mut block).unwrap();
    assert_eq!(encoded.codec, BlockCodec::Reference);
    block.truncate(encoded.length);
    block
}

fn decode(block: &[u8], expected: usize, baseline: &[u8]) -> Result<Vec<u8>, DecodeError> {
    decode_named(block, expected, dwcp_compression::content_id(baseline), baseline)
}

fn decode_named(
    block: &[u8],
    expected: usize,
    id: ContentId,
    baseline: &[u8],
) -> Result<Vec<u8>, DecodeError> {
    let baseline = MemoryBaseline::with_id(id, baseline);
    let mut out = vec![0xcd; expected + 64];
    let known = SingleBaseline(Some(&baseline), None);
    let result = Decoder::new(limits()).decode_with(block, expected as u32, &known, &mut out);
    assert!(out[expected..].iter().all(|byte| *byte == 0xcd), "wrote past the block");
    out.truncate(result?);
    Ok(out)
}

/// A new version with moved, deleted, repeated and inserted ranges, and changed bytes.
fn edited(baseline: &[u8], seed: u64, edits: usize) -> Vec<u8> {
    let mut state = seed;
    let mut plain = baseline.to_vec();
    for _ in 0..edits {
        let at = (next(&mut state) % (plain.len() as u64 + 1)) as usize;
        let length = (next(&mut state) % 300) as usize;
        let end = (at + length).min(plain.len());
        match next(&mut state) % 5 {
            0 => drop(plain.drain(at..end)),
            1 => drop(plain.splice(at..at, mixed(length, next(&mut state)))),
            2 => {
                let part = plain[at..end].to_vec();
                let to = (next(&mut state) % (plain.len() as u64 + 1)) as usize;
                plain.splice(to..to, part);
            }
            3 => plain[at..end].iter_mut().step_by(7).for_each(|byte| *byte = byte.wrapping_add(3)),
            _ => plain[at..end].iter_mut().for_each(|byte| *byte ^= 0x55),
        }
    }
    plain
}

/// One block of each delta kind against this baseline, each with its decoded bytes.
fn blocks(baseline: &[u8]) -> Vec<(Vec<u8>, Vec<u8>)> {
    let plain = edited(baseline, 7, 40);
    let words: Vec<u8> = baseline
        .chunks(8)
        .flat_map(|word| {
            word.iter().enumerate().map(|(at, byte)| if at < 2 { byte.wrapping_add(77) } else { *byte })
        })
        .collect();
    let same = baseline[100..baseline.len() - 100].to_vec();
    let mut all = vec![(encode_reference(&plain, baseline), plain.clone())];
    for target in [plain, words, same] {
        all.push((encode(&target, baseline, 0).1, target));
    }
    all
}

#[test]
fn unchanged_block_is_encoded_as_offset() {
    // In data that repeats itself, the first match may be at another offset.
    let mut state = 5;
    let baseline: Vec<u8> = (0..300_000).map(|_| next(&mut state) as u8).collect();
    for (start, hint) in [(0, 0), (4096, 4096), (777, 0), (100_001, 5)] {
        let (codec, block) = encode(&baseline[start..start + 200_000 - start], &baseline, hint);
        assert_eq!(
            (codec, block.len()),
            (BlockCodec::Same, BLOCK_HEADER_BYTES + CONTENT_ID_BYTES + 8),
            "{start}"
        );
        assert!(decode(&block, 200_000 - start, &baseline).unwrap() == baseline[start..200_000]);
    }
}

#[test]
fn small_changes_take_few_bytes() {
    let baseline = mixed(1 << 20, 11);
    let plain = edited(&baseline, 3, 20);
    let plain = &plain[..plain.len().min(1 << 20)];
    let (codec, block) = encode(plain, &baseline, 0);
    assert_eq!(codec, BlockCodec::Delta);
    assert!(block.len() < 8_000, "{}", block.len());
    assert!(decode(&block, plain.len(), &baseline).unwrap() == plain);
}

#[test]
fn table_entries_match_when_all_numbers_change() {
    let mut state = 3;
    // Groups of records: an unchanged size, then members with a name, a type and an offset.
    let groups: Vec<Vec<[u32; 3]>> = (0..400)
        .map(|_| {
            let members = 3 + next(&mut state) as u32 % 30;
            let mut member =
                |at| [next(&mut state) as u32 % 200_000, next(&mut state) as u32 % 9000, at * 64];
            (0..members).map(&mut member).collect()
        })
        .collect();
    let table = |groups: &[Vec<[u32; 3]>], name: u32, kind: u32| -> Vec<u8> {
        let records = groups.iter().flat_map(|group| {
            let head = [0, 0x0400_0000 + group.len() as u32, 64 * group.len() as u32];
            let members =
                group.iter().map(move |[n, k, at]| [0x98_0000 + n + name, 0x1_0000 + k + kind, *at]);
            std::iter::once(head).chain(members)
        });
        records.flatten().flat_map(u32::to_le_bytes).collect()
    };
    let baseline = [mixed(50_000, 1), table(&groups, 0, 0), mixed(50_000, 2)].concat();
    let moved = groups.chunks(8).rev().collect::<Vec<_>>().concat();
    let plain = [mixed(50_000, 1), table(&moved, 777, 301), mixed(50_000, 2)].concat();
    let (_, block) = encode(&plain, &baseline, 0);
    assert!(block.len() < 40_000, "{}", block.len());
    assert!(decode(&block, plain.len(), &baseline).unwrap() == plain);
}

#[test]
fn small_numeric_changes_use_word_differences() {
    let mut state = 9;
    let mut value = 0_u64;
    let noisy = |state: &mut u64| (0..60_000).map(|_| next(state)).collect::<Vec<_>>();
    let old = noisy(&mut state);
    let new: Vec<u64> = old
        .iter()
        .map(|old| {
            old.wrapping_add({
                value = next(&mut state) % 50_000;
                value
            })
        })
        .collect();
    let bytes = |words: &[u64]| words.iter().flat_map(|word| word.to_le_bytes()).collect::<Vec<u8>>();
    let (baseline, plain) = (bytes(&old), bytes(&new));
    let (codec, block) = encode(&plain, &baseline, 0);
    assert!(codec == BlockCodec::Delta && block.len() * 3 < plain.len(), "{codec:?} {}", block.len());
    assert!(decode(&block, plain.len(), &baseline).unwrap() == plain);
}

#[test]
fn unrelated_data_is_sent_raw() {
    let noise: Vec<u8> = {
        let mut state = 3;
        (0..100_000).map(|_| next(&mut state) as u8).collect()
    };
    let other: Vec<u8> = {
        let mut state = 4;
        (0..100_000).map(|_| next(&mut state) as u8).collect()
    };
    let (codec, block) = encode(&noise, &other, 0);
    assert_eq!((codec, block.len()), (BlockCodec::Raw, BLOCK_HEADER_BYTES + noise.len()));
    assert!(decode(&block, noise.len(), &[]).unwrap() == noise);
    let (_, block) = encode(&[], &other, 0);
    assert!(decode(&block, 0, &other).unwrap().is_empty());
}

#[test]
fn a_changed_byte_is_an_error() {
    let baseline = [mixed(3000, 21), text(3000)].concat();
    for (mut block, plain) in blocks(&baseline) {
        for at in 0..block.len() {
            let original = block[at];
            for change in [1, 2, 4, 8, 16, 32, 64, 128, 0xff] {
                block[at] = original ^ change;
                let result = decode(&block, plain.len(), &baseline);
                assert!(result.is_err() || result.as_ref() == Ok(&plain), "byte {at} ^ {change}");
            }
            block[at] = original;
        }
        for end in 0..block.len() {
            assert!(decode(&block[..end], plain.len(), &baseline).is_err(), "first {end} bytes");
        }
        assert!(decode(&block, plain.len(), &baseline).unwrap() == plain);
    }
}

#[test]
fn corrupt_payload_with_valid_header_is_rejected() {
    let baseline = [mixed(60_000, 2), text(60_000)].concat();
    let originals = blocks(&baseline);
    for seed in 1..=3_000_u64 {
        let mut state = seed;
        let (block, plain) = &originals[(next(&mut state) % originals.len() as u64) as usize];
        let mut block = block.clone();
        let body = BLOCK_HEADER_BYTES + CONTENT_ID_BYTES;
        for _ in 0..=next(&mut state) % 4 {
            // Headers and numbers are at the front.
            let reach = if seed % 2 == 0 { 80.min(block.len() - body) } else { block.len() - body };
            block[body + (next(&mut state) % reach as u64) as usize] = next(&mut state) as u8;
        }
        let result = decode(&block, plain.len(), &baseline);
        assert!(result.is_err() || result.as_ref() == Ok(plain), "seed {seed}");
    }
}

#[test]
fn wrong_baseline_is_detected() {
    let baseline = mixed(200_000, 31);
    let id = dwcp_compression::content_id(&baseline);
    for (block, plain) in blocks(&baseline) {
        let missing = decode(&block, plain.len(), &mixed(200_000, 32));
        assert_eq!(missing, Err(DecodeError::BaselineMissing(id)));
        for at in [0, 4096, 150_000] {
            let mut damaged = baseline.clone();
            damaged[at..at + 4096].fill(0);
            let result = decode_named(&block, plain.len(), id, &damaged);
            assert!(result.is_err() || result.as_ref() == Ok(&plain), "damaged at {at}");
        }
        for length in [0, 1, 199_999] {
            assert!(decode_named(&block, plain.len(), id, &baseline[..length]).is_err() || length == 199_999);
        }
    }
}

#[test]
fn a_baseline_that_cannot_be_read_is_an_error() {
    struct Broken(MemoryBaseline<'static>);
    impl Baseline for Broken {
        fn id(&self) -> ContentId {
            self.0.id()
        }
        fn length(&self) -> u64 {
            self.0.length()
        }
        fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BaselineError> {
            Err(BaselineError { offset, length: out.len() })
        }
    }
    let baseline: &'static [u8] = text(50_000).leak();
    let broken = Broken(MemoryBaseline::new(baseline));
    for (block, plain) in blocks(baseline) {
        let known = SingleBaseline(Some(&broken), None);
        let result =
            Decoder::new(limits()).decode_with(&block, plain.len() as u32, &known, &mut vec![0; plain.len()]);
        assert!(
            matches!(result, Err(DecodeError::Baseline(_) | DecodeError::BaselineMissing(_))),
            "{result:?}"
        );
    }
}

/// A baseline that is not in memory and counts its reads.
struct CountingBaseline {
    reads: Cell<usize>,
}

impl CountingBaseline {
    fn byte(at: u64) -> u8 {
        (at.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 56) as u8
    }
}

impl Baseline for CountingBaseline {
    fn id(&self) -> ContentId {
        ContentId([7; CONTENT_ID_BYTES])
    }
    fn length(&self) -> u64 {
        1 << 40
    }
    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BaselineError> {
        self.reads.set(self.reads.get() + 1);
        out.iter_mut().zip(offset..).for_each(|(byte, at)| *byte = Self::byte(at));
        Ok(())
    }
}

/// Each read of a file is a system call, and the peer controls the number of segments.
#[test]
fn baseline_reads_are_coalesced_and_limited() {
    const SEGMENTS: u64 = 1 << 14;
    let decoded = |step: u64| {
        // An odd factor visits each position once, in scrambled order.
        let place = |number: u64| number * 7919 % SEGMENTS * step;
        let copied = |number: u64| Copied { target: number * 16, base: place(number), length: 16 };
        let copied: Vec<Copied> = (0..SEGMENTS).map(copied).collect();
        let bytes = |part: &Copied| (part.base..part.base + part.length).map(CountingBaseline::byte);
        let plain: Vec<u8> = copied.iter().flat_map(bytes).collect();
        let (counting, mut block) =
            (CountingBaseline { reads: Cell::new(0) }, vec![0; encoded_length_max(plain.len())]);
        let known = dwcp_compression::RemoteBaseline { id: counting.id(), copied: &copied };
        let encoded = Encoder::new(limits()).encode_copies(0, &plain, None, known, 3, &mut block).unwrap();
        assert_eq!(encoded.codec, BlockCodec::Delta);
        let (block, mut out) = (&block[..encoded.length], vec![0; plain.len()]);
        let known = SingleBaseline(Some(&counting), None);
        let result = Decoder::new(limits()).decode_with(block, plain.len() as u32, &known, &mut out);
        assert!(result.is_err() || out == plain, "decoded to wrong data");
        (result, counting.reads.get())
    };
    let (result, reads) = decoded(64);
    assert!(result.is_ok() && reads < 100, "{result:?} with {reads} reads");
    let (result, reads) = decoded(1 << 20);
    assert!(matches!(result, Err(DecodeError::Bomb { field: "delta reads", .. })), "{result:?}");
    assert!(reads < 5000, "{reads}");
}

#[test]
fn forged_codec_or_missing_baseline_is_rejected() {
    let baseline = mixed(50_000, 41);
    let originals = blocks(&baseline);
    for (block, plain) in &originals {
        let own = BlockHeader::from_bytes(block.first_chunk().unwrap()).unwrap();
        let body = &block[BLOCK_HEADER_BYTES + CONTENT_ID_BYTES..];
        for codec in [BlockCodec::Same, BlockCodec::Delta, BlockCodec::Reference] {
            if codec == own.codec {
                continue;
            }
            let level = *codec.levels().start();
            let plain_crc = checksum(plain);
            let header = BlockHeader { codec, level, names: BlockReference::Baseline, plain_crc, ..own };
            let id = dwcp_compression::content_id(&baseline);
            let forged = [&header.to_bytes()[..], &id.0, body].concat();
            assert!(decode(&forged, plain.len(), &baseline).is_err(), "{:?} as {codec:?}", own.codec);
        }
        assert!(Decoder::new(limits()).decode(block, plain.len() as u32, &mut vec![0; plain.len()]).is_err());
    }
}

#[test]
fn windowed_baseline_round_trips() {
    let bytes = mixed(24 << 20, 53);
    let baseline = MemoryBaseline::new(&bytes);
    let coarse = CoarseIndex::new(&baseline).unwrap();
    let mut window = Window::default();
    let mut encoder = Encoder::new(limits());
    let known = SingleBaseline(Some(&baseline), None);
    for start in [23 << 20, 0, 12 << 20] {
        let plain = edited(&bytes[start..start + (1 << 19)], start as u64, 30);
        let place = coarse.locate(&plain, 0);
        let against = window.against(&baseline, None, place, plain.len() as u64).unwrap();
        let mut block = vec![0; encoded_length_max(plain.len())];
        let delta = encoder.encode_delta(&plain, &against, start as u64, 3, &mut block).unwrap();
        assert!(delta.encoded.length < 26_000, "{}", delta.encoded.length);
        let mut out = vec![0; plain.len()];
        let block = &block[..delta.encoded.length];
        Decoder::new(limits()).decode_with(block, plain.len() as u32, &known, &mut out).unwrap();
        assert!(out == plain);
    }
    assert!(window.memory_bytes() + coarse.memory_bytes() < 20 << 20);
}

#[test]
fn an_index_is_an_eighth_of_its_baseline() {
    let baseline = mixed(4 << 20, 71);
    let index = Index::new(&baseline);
    assert!(index.memory_bytes() * 7 < baseline.len());
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn edited_baseline_round_trips(
        length in prop_oneof![0..200_usize, 0..5_000_usize, 0..200_000_usize],
        seed: u64,
        edits in 0..60_usize,
        hint in prop_oneof![Just(0), any::<u64>(), 0..200_000_u64],
        split in 1..200_000_usize,
    ) {
        let baseline = mixed(length, seed);
        let target = edited(&baseline, seed ^ 1, edits);
        let mut hint = hint;
        for plain in target.chunks(split) {
            let (codec, block) = encode(plain, &baseline, hint);
            prop_assert!(block.len() <= encoded_length_max(plain.len()), "{:?}", codec);
            prop_assert!(decode(&block, plain.len(), &baseline).as_deref() == Ok(plain));
            hint = hint.wrapping_add(plain.len() as u64);
        }
    }

    #[test]
    fn arbitrary_target_and_baseline_round_trip(
        plain in proptest::collection::vec(any::<u8>(), 0..3000),
        baseline in proptest::collection::vec(any::<u8>(), 0..3000),
        hint: u64,
    ) {
        let (_, block) = encode(&plain, &baseline, hint);
        prop_assert!(decode(&block, plain.len(), &baseline).as_ref() == Ok(&plain));
    }

    #[test]
    fn random_coded_bytes_never_decode_to_something_else(
        coded in proptest::collection::vec(any::<u8>(), 1..300),
        which in 0..2_usize,
        more in 1..4000_u32,
    ) {
        let baseline = text(5000);
        let plain_length = coded.len() as u32 + more;
        let zeros = vec![0; plain_length as usize];
        let codec = [BlockCodec::Delta, BlockCodec::Reference][which];
        let coded_length = coded.len() as u32;
        let header = BlockHeader {
            codec, level: 3, names: BlockReference::Baseline, plain_length, coded_length, plain_crc: checksum(&zeros),
        };
        let id = dwcp_compression::content_id(&baseline);
        let block = [&header.to_bytes()[..], &id.0, &coded].concat();
        let result = decode(&block, zeros.len(), &baseline);
        prop_assert!(result.is_err() || result == Ok(zeros));
    }
}
