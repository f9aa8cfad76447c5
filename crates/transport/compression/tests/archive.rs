//! Archive deltas with different compression levels, arbitrary chunk boundaries, and input that is not an archive.
use dwcp_compression::{
    ArchiveIndex, ArchiveMembers, BLOCK_HEADER_BYTES, Baseline, ChangedMembers, ContentId, DecodeError,
    Decoder, Encoder, MemoryBaseline, Resolver, encoded_length_max,
};
use miniz_oxide::deflate::compress_to_vec;
use proptest::prelude::*;

use crate::data::{limits, mixed, next, text};

const CHUNK: usize = 128 << 10;

struct Only<'a>(MemoryBaseline<'a>);

impl Resolver for Only<'_> {
    fn baseline(&self, _id: ContentId) -> Option<&dyn Baseline> {
        Some(&self.0)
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
            dwcp_compression::ArchiveBaseline { baseline: &known, index: &map },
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

/// A ustar file. Only the fields that the search reads are set.
fn tar(members: &[&[u8]]) -> Vec<u8> {
    let mut tar = Vec::new();
    for member in members {
        let mut header = [0; 512];
        header[124..135].copy_from_slice(format!("{:011o}", member.len()).as_bytes());
        header[257..262].copy_from_slice(b"ustar");
        tar.extend(header.iter().chain(*member));
        tar.resize(tar.len().next_multiple_of(512), 0);
    }
    tar
}

/// Incompressible bytes behind a gzip signature.
fn layer(length: usize, mut seed: u64) -> Vec<u8> {
    [0x1f, 0x8b, 8].into_iter().chain((3..length).map(|_| (next(&mut seed) >> 32) as u8)).collect()
}

#[test]
fn gzip_members_are_found_in_nested_and_damaged_tar_files() {
    let bytes = |file: &[u8]| ArchiveMembers::of(&MemoryBaseline::new(file)).bytes();
    let (first, second, plain) = (layer(10_000, 1), layer(20_001, 2), text(30_000));
    let image = tar(&[b"manifest", &first, &plain, &tar(&[&plain, &second])]);
    assert_eq!(bytes(&image), 30_001);
    assert_eq!(bytes(&image[..image.len() - 1000]), 10_000, "a truncated member ends the walk");
    for size in [b"77777777777", b"not octal..", b"\x80\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff"] {
        let mut damaged = image.clone();
        damaged[124..135].copy_from_slice(size);
        assert_eq!(bytes(&damaged), 0);
    }
    let is_archive = |file: &[u8]| ArchiveIndex::is_archive(&MemoryBaseline::new(file));
    assert!(is_archive(&image) && !is_archive(&tar(&[&first, &text(200_000)])));
}

#[test]
fn only_changed_layers_and_their_neighbouring_chunks_are_indexed() {
    let (base, old, new) = (layer(4 << 20, 1), layer(100_000, 2), layer(100_000, 3));
    let (previous, next) = (tar(&[&old, &base]), tar(&[&base, &new]));
    let (previous, next) = (MemoryBaseline::new(&previous), MemoryBaseline::new(&next));
    let changed = ChangedMembers::between(&previous, Some(&next));
    assert_eq!((changed.target.bytes(), changed.target.bytes_within(&(0..4 << 20))), (100_000, 0));
    assert_eq!(changed.baseline.bytes_within(&(0..1 << 20)), 100_000);
    assert!((100_001..1 << 20).contains(&changed.baseline.bytes()), "{changed:?}");
    assert_eq!(ChangedMembers::between(&previous, Some(&previous)), ChangedMembers::default());
    assert_eq!(ChangedMembers::between(&previous, None).baseline, ArchiveMembers::of(&previous));
}

#[test]
fn an_index_that_is_built_in_steps_is_the_same() {
    let members = [archive([&text(200_000)[..]], 6), layer(5 << 20, 1)];
    let image = tar(&[&members[0], &members[1]]);
    let image = MemoryBaseline::new(&image);
    let (mut index, mut steps) = (ArchiveIndex::new(&ArchiveMembers::of(&image)), 0);
    while !index.is_complete() {
        index.extend(&image, 1).unwrap();
        steps += 1;
    }
    assert!(steps > 2 && index == ArchiveIndex::build(&image).unwrap(), "{steps}");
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
