//! Archive deltas with different compression levels, arbitrary chunk boundaries, and input that is not an archive.
mod data;

use data::{limits, mixed, next, text};
use dwcp_hde::{
    ArchiveIndex, BLOCK_HEADER_BYTES, Baseline, ContentId, DecodeError, Decoder, Dictionary, Encoder,
    MemoryBaseline, Resolver, encoded_length_max,
};
use miniz_oxide::deflate::compress_to_vec;
use proptest::prelude::*;

const CHUNK: usize = 128 << 10;

struct Only<'a>(MemoryBaseline<'a>);

impl Resolver for Only<'_> {
    fn baseline(&self, _id: ContentId) -> Option<&dyn Baseline> {
        Some(&self.0)
    }

    fn dictionary(&self, _id: ContentId) -> Option<&Dictionary> {
        None
    }
}

fn decode(block: &[u8], baseline: &[u8], length: usize) -> Result<Vec<u8>, DecodeError> {
    let (known, mut plain) =
        (Only(MemoryBaseline::with_id(ContentId([0; 16]), baseline)), vec![0xcd; length]);
    Decoder::new(limits()).decode_with(block, length as u32, &known, &mut plain).map(|_| plain)
}

/// Encodes `target` in chunks and checks that each round-trips. A chunk that gains nothing yields `None`.
fn blocks(target: &[u8], baseline: &[u8], chunk: usize) -> Vec<Option<Vec<u8>>> {
    let known = MemoryBaseline::new(baseline);
    let (map, mut encoder) = (ArchiveIndex::build(&known).unwrap(), Encoder::new(limits()));
    let code = |(number, plain): (usize, &[u8])| {
        let before = MemoryBaseline::with_id(known.id(), &target[..number * chunk]);
        let mut block = vec![0; encoded_length_max(plain.len())];
        let encoded = encoder.encode_archive(
            plain,
            Some(&before),
            dwcp_hde::ArchiveBaseline { baseline: &known, index: &map },
            3,
            usize::MAX,
            &mut block,
        );
        block.truncate(encoded.unwrap()?.length);
        assert!(decode(&block, baseline, plain.len()).unwrap() == plain, "part {number} did not round-trip");
        Some(block)
    };
    target.chunks(chunk).enumerate().map(code).collect()
}

fn sent_percent(target: &[u8], baseline: &[u8], chunk: usize) -> usize {
    let parts = blocks(target, baseline, chunk).into_iter().zip(target.chunks(chunk));
    let sent: usize = parts.map(|(block, plain)| block.map_or(plain.len(), |block| block.len())).sum();
    sent * 100 / target.len()
}

/// Deflate streams separated by a few bytes, as in a container format.
fn archive<'a>(members: impl IntoIterator<Item = &'a [u8]>, level: u8) -> Vec<u8> {
    let member =
        |content: &[u8]| [&b"PK\x03\x04 the name of a member"[..], &compress_to_vec(content, level)].concat();
    members.into_iter().flat_map(member).collect()
}

fn changed(content: &[u8], every: usize) -> Vec<u8> {
    content.chunks(every).flat_map(|part| [b"a change", part].concat()).collect()
}

#[test]
fn few_changes_in_long_stream_give_small_delta() {
    let content = text(3 << 20);
    for level in [1, 6, 9] {
        let [old, next] =
            [&content, &changed(&content, 1 << 20)].map(|content| archive([&content[..]], level));
        let sent = sent_percent(&next, &old, CHUNK);
        assert!(sent <= 25, "{sent} % at level {level}");
    }
}

/// On a slow path, chunks are barely longer than a deflate block.
#[test]
fn deflate_block_spanning_chunks_is_unpacked() {
    let content = text(2 << 20);
    let [old, next] = [&content, &changed(&content, 2 << 20)].map(|content| archive([&content[..]], 6));
    let sent = sent_percent(&next, &old, 32 << 10);
    assert!(sent <= 20, "{sent} %");
}

#[test]
fn members_are_found_in_any_order() {
    let content = text(4 << 20);
    let members: Vec<&[u8]> = content.chunks(200_000).collect();
    let next: Vec<Vec<u8>> =
        members.iter().rev().map(|member| [member, &b"one line more\n"[..]].concat()).collect();
    let sent = sent_percent(&archive(next.iter().map(Vec::as_slice), 6), &archive(members, 6), CHUNK);
    assert!(sent <= 10, "{sent} %");
}

#[test]
fn archives_are_detected_by_magic() {
    let is = |bytes: &[u8]| ArchiveIndex::is_archive(&MemoryBaseline::new(bytes));
    assert!(is(b"PK\x03\x04...") && is(&[0x1f, 0x8b, 8, 0, 0]));
    assert!(!is(b"PK") && !is(b"\x7fELF...") && !is(b""));
}

#[test]
fn unrelated_archive_gives_no_delta() {
    let (old, other) = (archive([&text(1 << 20)[..]], 6), archive([&mixed(1 << 20, 4)[..]], 6));
    assert!(blocks(&other, &old, CHUNK).iter().all(Option::is_none));
}

#[test]
fn a_damaged_block_or_baseline_is_refused() {
    let content = text(60_000);
    let [old, next] =
        [&content, &changed(&content, 20_000)].map(|content| archive(content.chunks(25_000), 6));
    let block = blocks(&next, &old, CHUNK).remove(0).expect("the delta is smaller");
    for at in BLOCK_HEADER_BYTES..block.len() {
        let mut damaged = block.clone();
        damaged[at] ^= 1 << (at % 8);
        assert!(decode(&damaged, &old, next.len()).ok().is_none_or(|plain| plain == next), "byte {at}");
    }
    let mut refused = 0;
    for at in (0..old.len()).step_by(37) {
        let mut damaged = old.clone();
        damaged[at] ^= 4;
        let decoded = decode(&block, &damaged, next.len());
        refused += usize::from(decoded.is_err());
        assert!(decoded.ok().is_none_or(|plain| plain == next), "byte {at} of the baseline");
    }
    assert!(refused > 100 && decode(&block, &old[..old.len() / 2], next.len()).is_err(), "{refused}");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    /// Covers stored and fixed blocks, truncated streams and invalid bits.
    #[test]
    fn any_bits_round_trip_at_any_chunk_size(
        seed in 1_u64..,
        level in 0_u8..=10,
        member in 100_usize..90_000,
        chunk in 3000_usize..CHUNK,
        flips in 0_usize..12,
    ) {
        let content = [text(70_000), mixed(50_000, seed), text(30_000)].concat();
        let old = archive(content.chunks(member), level);
        let (mut target, mut state) = (archive(changed(&content, 40_000).chunks(member + 8), level), seed);
        for _ in 0..flips {
            let at = next(&mut state) as usize % target.len();
            target[at] ^= 1 << (state >> 61);
        }
        blocks(&target, &old, chunk);
    }
}
