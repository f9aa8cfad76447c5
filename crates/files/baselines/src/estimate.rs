//! Estimates from a few samples how much a baseline will save, before the file's chunks are sent.
use dwcp_abi::wire::BlockCodec;
use dwcp_compression::{Encoder, Limits};
use dwcp_fstree::Content;

use crate::prepared::Chunk;
use crate::{PreparedBaseline, SearchCursor};

/// How much of a file delta encoding is expected to save.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeltaEstimate {
    /// Nearly all of it.
    Most,
    /// Enough to be worthwhile, but the rest will keep several lanes busy.
    Some,
    /// Almost nothing, so searching would only cost time.
    Nothing,
}

/// Several samples are needed because only one part of the file may match, as in an archive.
const SAMPLES: u64 = 6;
const SAMPLE_BYTES: u32 = 64 << 10;
const SAMPLED_BYTES: u64 = SAMPLES * SAMPLE_BYTES as u64;
/// Size of the region of a large baseline that is searched for each sample. The coarse index is accurate to 1 MiB.
const WINDOW_BYTES: u64 = 2 << 20;
/// Smaller files can be sent as quickly as they can be sampled.
const LENGTH_MIN: u64 = 2 * SAMPLED_BYTES;

/// Encodes samples of a file against the baseline and estimates the saving.
pub fn estimate_delta(file: &Content, against: &PreparedBaseline) -> DeltaEstimate {
    let length = file.size();
    if length < LENGTH_MIN {
        return DeltaEstimate::Most;
    }
    // A signature has shown exactly which bytes the receiver has.
    if let Some(shared) = against.shared_bytes() {
        return worth(length.saturating_sub(shared), length);
    }
    let Ok(limits) = Limits::new(SAMPLE_BYTES, 1000) else {
        return DeltaEstimate::Most;
    };
    if file.is_on_object_store() {
        // Each sample would start a download. This answer is safe, because it keeps both the search and all lanes.
        return DeltaEstimate::Some;
    }
    let (mut encoder, mut cursor) = (Encoder::new(limits), SearchCursor::new(WINDOW_BYTES));
    let mut plain = vec![0; SAMPLE_BYTES as usize];
    let mut out = vec![0; 2 * SAMPLE_BYTES as usize];
    let mut coded = 0;
    for sample in 0..SAMPLES {
        let offset = length / (2 * SAMPLES) * (2 * sample + 1);
        if file.read_buffered(&mut plain, offset) != Ok(plain.len()) {
            // The worker that reads the chunks will report the error.
            return DeltaEstimate::Most;
        }
        let found = against.encode(&mut encoder, &mut cursor, Chunk { offset, plain: &plain }, 1, &mut out);
        let gain = found.map(|found| found.encoded).filter(|encoded| encoded.codec != BlockCodec::Raw);
        coded += gain.map_or(plain.len(), |encoded| encoded.length);
        if is_some(coded as u64, (sample + 1) * u64::from(SAMPLE_BYTES)) {
            // Stop early, because the first chunk is waiting for the estimate.
            return DeltaEstimate::Some;
        }
    }
    match worth(coded as u64, SAMPLED_BYTES) {
        // An archive matches only after decompression, which workers try on slow paths.
        DeltaEstimate::Nothing if against.is_archive() => DeltaEstimate::Some,
        worth => worth,
    }
}

/// Whether the first `plain` sampled bytes already imply a partial saving, whatever the other samples show.
const fn is_some(coded: u64, plain: u64) -> bool {
    coded * 16 > SAMPLED_BYTES && plain.saturating_sub(coded) * 50 > SAMPLED_BYTES
}

const fn worth(coded: u64, plain: u64) -> DeltaEstimate {
    if coded * 16 <= plain {
        DeltaEstimate::Most
    } else if coded * 50 <= plain * 49 {
        DeltaEstimate::Some
    } else {
        DeltaEstimate::Nothing
    }
}

#[cfg(test)]
mod tests {
    use dwcp_testkit::data::random_bytes;

    use super::*;
    use crate::test_data::{file_with, in_memory};
    use crate::{BaselineIndex, FileBaseline};

    #[test]
    fn early_exit_agrees_with_the_full_estimate() {
        let sample = u64::from(SAMPLE_BYTES);
        let mut decided = 0;
        for coded in (0..=2 * sample).step_by(64) {
            let least_and_most = [coded, coded + SAMPLED_BYTES - 2 * sample];
            let is_sure =
                least_and_most.iter().all(|&coded| worth(coded, SAMPLED_BYTES) == DeltaEstimate::Some);
            assert!(is_sure || !is_some(coded, 2 * sample), "{coded}");
            decided += u64::from(is_some(coded, 2 * sample));
        }
        assert!(decided * 64 > sample, "there is something to decide");
    }

    #[test]
    fn samples_distinguish_a_new_version_from_an_unrelated_file() {
        for length in [2 << 20, 12 << 20] {
            let previous_version = random_bytes(length, 1);
            let baseline = || {
                FileBaseline::new(
                    file_with(&previous_version),
                    dwcp_compression::content_id(&previous_version),
                    length as u64,
                )
            };
            let map = BaselineIndex::build(&baseline()).unwrap().unwrap();
            let against = PreparedBaseline::new(baseline(), map.clone());
            let mut next = previous_version.clone();
            next[100..200].fill(7);
            let worth = |bytes: &[u8]| estimate_delta(&in_memory(bytes), &against);
            assert_eq!(worth(&next), DeltaEstimate::Most, "{length}");
            next[..length / 2].copy_from_slice(&random_bytes(length / 2, 2));
            assert_eq!(worth(&next), DeltaEstimate::Some, "{length}");
            assert_eq!(worth(&random_bytes(length, 3)), DeltaEstimate::Nothing, "{length}");
        }
    }
}
