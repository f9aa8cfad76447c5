//! rsync-style patches for small files: any change round-trips, a changed line costs about one block, and forged
//! patches never produce wrong data.
use dwcp_abi::codec::{CodecError, Encoded as _};
use dwcp_abi::wire::{
    ContentId, PATCH_HEAD_BYTES, PATCH_STEP_BYTES, PATCHED_BYTES_MAX, PatchHead, PatchStep,
};
use dwcp_compression::{
    Choice, Encoder, apply_patch, block_sums, block_sums_bytes, content_id, encoded_length_max, make_patch,
};
use proptest::prelude::*;

use crate::data::{limits, mixed, next, text};

/// A factor such as a reply would choose at random.
const FACTOR: u64 = 0x9e37_79b9_7f4a_7c15;

fn patch(old: &[u8], file: &[u8]) -> Option<Vec<u8>> {
    let sums = block_sums(old, FACTOR);
    assert_eq!(sums.len(), block_sums_bytes(old.len()));
    make_patch(file, FACTOR, old.len() as u32, &sums)
}

#[test]
fn a_changed_line_costs_about_a_block_wherever_it_is() {
    for length in [2000, 10_000, 60_000, PATCHED_BYTES_MAX - 100] {
        let old = text(length);
        let sums = block_sums(&old, FACTOR).len();
        assert!(sums < 100 + length / 100, "{sums} checksum bytes for a file of {length}");
        for at in [0, length / 3, length - 20] {
            let mut file = old.clone();
            file.splice(at..at + 10, *b"another line that is longer\n");
            let patch = patch(&old, &file).unwrap();
            assert!(patch.len() < 1500 && patch.len() < length / 2 + 50, "{} bytes of {length}", patch.len());
            assert!(apply_patch(&patch, &old) == Ok(Some(file.clone())), "{length} at {at}");
            assert!(apply_patch(&patch, &file) == Ok(Some(file)), "patching is idempotent");
        }
    }
}

#[test]
fn a_changed_line_costs_less_than_a_tenth_of_the_compressed_file() {
    let old = text(60_000);
    let mut file = old.clone();
    file[30_000..30_010].copy_from_slice(b"other text");
    let compressed = |plain: &[u8]| {
        let mut block = vec![0; encoded_length_max(plain.len())];
        Encoder::new(limits()).encode(plain, Choice::ZSTD_3, &mut block).unwrap().length
    };
    let (whole, patch) = (compressed(&file), compressed(&patch(&old, &file).unwrap()));
    let sums = block_sums(&old, FACTOR).len();
    assert!((patch + sums) * 10 < whole, "{patch} and {sums} bytes for {whole}");
}

#[test]
fn moved_data_matches_and_new_data_gets_no_patch() {
    let old = mixed(50_000, 4);
    let moved = [&old[30_000..], &old[..30_000]].concat();
    let patch_of_moved = patch(&old, &moved).unwrap();
    assert!(patch_of_moved.len() < 2500, "{}", patch_of_moved.len());
    assert!(apply_patch(&patch_of_moved, &old) == Ok(Some(moved)));
    let same = patch(&old, &old).unwrap();
    assert_eq!(same.len(), PATCH_HEAD_BYTES + PATCH_STEP_BYTES, "one copy");
    assert_eq!(patch(&old, &mixed(50_000, 5)), None);
    assert_eq!(patch(&old, b""), None);
}

#[test]
fn changed_old_version_is_detected() {
    let old = text(20_000);
    let mut file = old.clone();
    file[10_000] ^= 1;
    let patch = patch(&old, &file).unwrap();
    let mut other = old.clone();
    other[3] ^= 1;
    assert_eq!(apply_patch(&patch, &other), Ok(None));
    assert_eq!(apply_patch(&patch, &old[..15_000]), Ok(None));
    assert_eq!(apply_patch(&patch, b""), Ok(None));
}

/// The last byte is the only one that is not multiplied by the factor.
#[test]
fn checksum_depends_on_last_byte() {
    let old = text(2560);
    let sums = block_sums(&old, FACTOR);
    assert_eq!(sums.len(), 10 * 5, "blocks of 256 bytes");
    for change in 1..=u8::MAX {
        let mut file = old.clone();
        file[255] ^= change;
        assert_ne!(block_sums(&file, FACTOR)[..5], sums[..5], "{change}");
        let patch = patch(&old, &file).unwrap();
        assert!(apply_patch(&patch, &old) == Ok(Some(file)), "{change}");
    }
}

/// The Thue-Morse sequence and its complement collide from 1024 bytes on, for any odd factor modulo 2⁶⁴ (Pachocki and
/// Radoszewski, "Where to use and how not to use polynomial string hashing", 2013).
#[test]
fn thue_morse_blocks_do_not_collide() {
    let thue_morse = |first: u32| (0..1024_u32).map(move |at| b'a' + ((first + at.count_ones()) % 2) as u8);
    let mut old = text(100_000);
    // Inside one of the blocks, which have 1095 bytes.
    old.splice(10_960..11_984, thue_morse(0));
    let mut file = old.clone();
    file.splice(10_960..11_984, thue_morse(1));
    let patch = patch(&old, &file).unwrap();
    assert!(apply_patch(&patch, &old) == Ok(Some(file)));
}

#[test]
fn checksums_depend_on_factor_and_cover_full_blocks() {
    // 29 blocks of 348 bytes, and 5 more.
    let old = text(10_097);
    let sums = block_sums(&old, FACTOR);
    assert!(sums.chunks(5).zip(block_sums(&old, !FACTOR).chunks(5)).all(|(one, other)| one != other));
    // A checksum of only the last five bytes would reveal them.
    let end = old.len() - 5;
    let other = [&vec![b'?'; end][..], &old[end..]].concat();
    assert_ne!(sums.last_chunk::<5>(), block_sums(&other, FACTOR).last_chunk::<5>());
}

#[test]
fn invalid_checksum_lists_give_no_patch() {
    let file = text(20_000);
    let (length, sums) = (file.len() as u32, block_sums(&file, FACTOR));
    assert!(make_patch(&file, FACTOR, length, &sums).is_some());
    assert_eq!(make_patch(&file, FACTOR, length, &sums[1..]), None);
    assert_eq!(make_patch(&file, FACTOR, length, b""), None);
    assert_eq!(make_patch(&file, FACTOR, 0, b""), None);
    assert_eq!(make_patch(&file, FACTOR, u32::MAX, &sums), None);
}

/// Builds a patch from arbitrary fields.
fn forged(length: u32, steps: &[PatchStep], literals: &[u8]) -> Vec<u8> {
    let head = PatchHead { content: ContentId([0; 16]), length, steps: steps.len() as u32 };
    let mut patch = vec![0; PATCH_HEAD_BYTES + steps.len() * PATCH_STEP_BYTES];
    head.encode(&mut patch).unwrap();
    for (at, step) in steps.iter().enumerate() {
        step.encode(&mut patch[PATCH_HEAD_BYTES + at * PATCH_STEP_BYTES..]).unwrap();
    }
    [patch, literals.to_vec()].concat()
}

#[test]
fn forged_lengths_are_errors() {
    let old = text(5000);
    let step = |literal, start, copied| PatchStep { literal, start, copied };
    let is_too_large = |patch: &[u8]| matches!(apply_patch(patch, &old), Err(CodecError::TooLarge { .. }));
    assert!(is_too_large(&forged(u32::MAX, &[], b"")));
    assert!(is_too_large(&forged(100, &[step(0, 0, 101)], b"")));
    assert!(is_too_large(&forged(100, &[step(0, 0, 60), step(0, 0, 60)], b"")));
    assert!(is_too_large(&forged(1, &[step(0, u32::MAX, u32::MAX)], b"")));
    assert!(is_too_large(&forged(1, &[step(2, 0, 0)], b"ab")));
    assert_eq!(apply_patch(&forged(2, &[step(3, 0, 0)], b"ab"), &old), Err(CodecError::Truncated));
    assert_eq!(apply_patch(&forged(2, &[step(1, 0, 0)], b"ab"), &old), Err(CodecError::Trailing));
    assert_eq!(apply_patch(&forged(9, &[step(0, 4995, 9)], b""), &old), Ok(None));
    let mut endless = forged(9, &[], b"");
    endless[PATCH_HEAD_BYTES - 4..].fill(0xff);
    assert_eq!(apply_patch(&endless, &old), Err(CodecError::Truncated));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn any_change_round_trips(
        (length, seed) in (0..40_000_usize, 1..9_u64),
        edits in proptest::collection::vec((any::<u16>(), 0..300_usize, 0..300_usize), 0..5),
    ) {
        let old = mixed(length, seed);
        let mut file = old.clone();
        for (at, removed, added) in edits {
            let start = usize::from(at).min(file.len());
            let end = (start + removed).min(file.len());
            file.splice(start..end, mixed(added, seed + 1));
        }
        if let Some(patch) = patch(&old, &file) {
            prop_assert!(patch.len() < file.len());
            prop_assert!(apply_patch(&patch, &old) == Ok(Some(file)));
        }
    }

    #[test]
    fn damaged_patches_never_produce_wrong_data(seed in 1..u64::MAX, changes in 1..5) {
        let old = text(9000);
        let mut file = old.clone();
        file.splice(4000..4100, mixed(200, 3));
        let mut patch = patch(&old, &file).unwrap();
        let mut state = seed;
        for _ in 0..changes {
            let at = next(&mut state) as usize % patch.len();
            patch[at] = next(&mut state) as u8;
        }
        patch.truncate(patch.len() - next(&mut state) as usize % 2);
        if let Ok(Some(patched)) = apply_patch(&patch, &old) {
            prop_assert!(patched == file, "wrong data with a matching content ID");
            prop_assert_eq!(content_id(&patched), content_id(&file));
        }
    }
}
