//! Archives as the differences of what is in them: whoever has compressed, wherever they are cut, and whatever is no archive.
mod data;

use data::{limits, mixed, next, text};
use dwcp_hde::{
    ArchiveMap, BLOCK_HEADER_BYTES, Baseline, ContentId, DecodeError, Decoder, Dictionary, Encoder, Known,
    MemoryBaseline, encoded_length_max,
};
use miniz_oxide::deflate::compress_to_vec;
use proptest::prelude::*;

const CHUNK: usize = 128 << 10;

struct Only<'a>(MemoryBaseline<'a>);

impl Known for Only<'_> {
    fn baseline(&self, _id: ContentId) -> Option<&dyn Baseline> {
        Some(&self.0)
    }

    fn dictionary(&self, _id: ContentId) -> Option<&Dictionary> {
        None
    }
}

fn decode(block: &[u8], baseline: &[u8], length: usize) -> Result<Vec<u8>, DecodeError> {
    let (known, mut plain) = (Only(MemoryBaseline::named(ContentId([0; 16]), baseline)), vec![0xcd; length]);
    Decoder::new(limits()).decode_with(block, length as u32, &known, &mut plain).map(|_| plain)
}

/// The blocks of a target that is cut every so many bytes, each of which has come back; none for what gains nothing.
fn blocks(target: &[u8], baseline: &[u8], chunk: usize) -> Vec<Option<Vec<u8>>> {
    let known = MemoryBaseline::new(baseline);
    let (map, mut encoder) = (ArchiveMap::draw(&known).unwrap(), Encoder::new(limits()));
    let code = |(number, plain): (usize, &[u8])| {
        let before = MemoryBaseline::named(known.id(), &target[..number * chunk]);
        let mut block = vec![0; encoded_length_max(plain.len())];
        let encoded =
            encoder.encode_archive((plain, Some(&before)), (&known, &map), (3, usize::MAX), &mut block);
        block.truncate(encoded.unwrap()?.length);
        assert!(decode(&block, baseline, plain.len()).unwrap() == plain, "part {number} came back wrong");
        Some(block)
    };
    target.chunks(chunk).enumerate().map(code).collect()
}

fn sent_percent(target: &[u8], baseline: &[u8], chunk: usize) -> usize {
    let parts = blocks(target, baseline, chunk).into_iter().zip(target.chunks(chunk));
    let sent: usize = parts.map(|(block, plain)| block.map_or(plain.len(), |block| block.len())).sum();
    sent * 100 / target.len()
}

/// Streams of deflate with a few bytes between them, as containers have it.
fn archive<'a>(members: impl IntoIterator<Item = &'a [u8]>, level: u8) -> Vec<u8> {
    let member =
        |content: &[u8]| [&b"PK\x03\x04 the name of a member"[..], &compress_to_vec(content, level)].concat();
    members.into_iter().flat_map(member).collect()
}

fn changed(content: &[u8], every: usize) -> Vec<u8> {
    content.chunks(every).flat_map(|part| [b"a change", part].concat()).collect()
}

#[test]
fn a_few_changes_cost_little_of_one_long_stream() {
    let content = text(3 << 20);
    for level in [1, 6, 9] {
        let [former, next] =
            [&content, &changed(&content, 1 << 20)].map(|content| archive([&content[..]], level));
        let sent = sent_percent(&next, &former, CHUNK);
        assert!(sent <= 25, "{sent} % at level {level}");
    }
}

/// On a slow path chunks are cut into parts that are hardly longer than a block of deflate.
#[test]
fn a_block_that_began_in_the_part_before_is_unpacked() {
    let content = text(2 << 20);
    let [former, next] = [&content, &changed(&content, 2 << 20)].map(|content| archive([&content[..]], 6));
    let sent = sent_percent(&next, &former, 32 << 10);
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
fn archives_are_told_by_their_first_bytes() {
    let is = |bytes: &[u8]| ArchiveMap::is_for(&MemoryBaseline::new(bytes));
    assert!(is(b"PK\x03\x04...") && is(&[0x1f, 0x8b, 8, 0, 0]));
    assert!(!is(b"PK") && !is(b"\x7fELF...") && !is(b""));
}

#[test]
fn another_archive_is_of_no_use() {
    let (former, other) = (archive([&text(1 << 20)[..]], 6), archive([&mixed(1 << 20, 4)[..]], 6));
    assert!(blocks(&other, &former, CHUNK).iter().all(Option::is_none));
}

#[test]
fn a_damaged_block_or_baseline_is_refused() {
    let content = text(60_000);
    let [former, next] =
        [&content, &changed(&content, 20_000)].map(|content| archive(content.chunks(25_000), 6));
    let block = blocks(&next, &former, CHUNK).remove(0).expect("it gains");
    for at in BLOCK_HEADER_BYTES..block.len() {
        let mut damaged = block.clone();
        damaged[at] ^= 1 << (at % 8);
        assert!(decode(&damaged, &former, next.len()).ok().is_none_or(|plain| plain == next), "byte {at}");
    }
    let mut refused = 0;
    for at in (0..former.len()).step_by(37) {
        let mut damaged = former.clone();
        damaged[at] ^= 4;
        let made = decode(&block, &damaged, next.len());
        refused += usize::from(made.is_err());
        assert!(made.ok().is_none_or(|plain| plain == next), "byte {at} of the baseline");
    }
    assert!(refused > 100 && decode(&block, &former[..former.len() / 2], next.len()).is_err(), "{refused}");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    /// Stored and fixed blocks, streams that break off, bits that are none of deflate's.
    #[test]
    fn any_bits_come_back_however_they_are_cut(
        seed in 1_u64..,
        level in 0_u8..=10,
        member in 100_usize..90_000,
        chunk in 3000_usize..CHUNK,
        flips in 0_usize..12,
    ) {
        let content = [text(70_000), mixed(50_000, seed), text(30_000)].concat();
        let former = archive(content.chunks(member), level);
        let (mut target, mut state) = (archive(changed(&content, 40_000).chunks(member + 8), level), seed);
        for _ in 0..flips {
            let at = next(&mut state) as usize % target.len();
            target[at] ^= 1 << (state >> 61);
        }
        blocks(&target, &former, chunk);
    }
}
