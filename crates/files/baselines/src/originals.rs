//! Finds equal and nearly equal large files within one job, so that only the first, the *original*, is sent in full.
//!
//! Every file is indexed by its size and its first pages, which are about to be read anyway. A [`Sample`] also finds files
//! of other sizes, but costs several seeks, so it has a budget that grows with the bytes sent and the copies found.
use std::collections::HashMap;

use dwcp_abi::wire::{BaselineHint, BaselineRef};
use dwcp_compression::quick_hash;
use dwcp_fstree::Content;

use crate::sample::Sample;

/// The files that a job has sent in full.
#[derive(Debug)]
pub struct Originals {
    files: Vec<Original>,
    /// Indexes into `files`, by the hashes of first pages and of sampled chunks.
    keys: HashMap<u64, usize>,
    /// The budget for samples, in bytes sent.
    credit: u64,
}

#[derive(Debug)]
struct Original {
    object: u64,
    size: u64,
    /// The number of sampled windows that have data. `None` if the file was not sampled.
    windows: Option<usize>,
}

/// What has been read of a file to look it up.
#[derive(Debug)]
pub struct Traits {
    size: u64,
    /// Hashes of the size and two consecutive ranges, so that one edit leaves one of them unchanged.
    heads: [u64; 2],
    sample: Option<Sample>,
}

impl Traits {
    /// Reads the start of a file, and samples it if `is_sampled`. The reader of its chunks reports any error.
    #[must_use]
    pub fn of(file: &Content, is_sampled: bool) -> Self {
        let size = file.size();
        let mut buffer = [0; HEAD_BYTES];
        let count = file.read_buffered(&mut buffer, 0).unwrap_or(0);
        let (first, second) = buffer[..count].split_at(count / 2);
        let heads = [quick_hash(first, size), quick_hash(second, !size)];
        Self { size, heads, sample: is_sampled.then(|| Sample::of(file, size)) }
    }
}

impl Default for Originals {
    fn default() -> Self {
        Self { files: Vec::new(), keys: HashMap::new(), credit: FIRST_SAMPLES * SAMPLE_COST }
    }
}

impl Originals {
    /// Whether the budget pays for the sample of a file of this size.
    pub fn grant_sample(&mut self, size: u64) -> bool {
        self.credit = self.credit.saturating_add(size);
        self.credit.checked_sub(SAMPLE_COST).inspect(|left| self.credit = *left).is_some()
    }

    /// Returns the original that a file resembles, or records the file as an original.
    pub fn find_or_add(&mut self, object: u64, file: &Content, traits: Traits) -> Option<BaselineRef> {
        let Traits { size, heads, sample } = traits;
        let by_head = heads.iter().find_map(|head| self.keys.get(head).copied());
        // Unrelated files may have the same header.
        let sample = sample.or_else(|| by_head.map(|_| Sample::of(file, size)));
        let by_sample = sample.as_ref().and_then(|sample| self.most_similar(sample, size));
        let unrefuted =
            by_head.filter(|index| self.files[*index].windows.is_none_or(|count| count < VOTES_MIN));
        let Some(index) = by_sample.or(unrefuted) else {
            if self.files.len() >= FILES_MAX {
                *self = Self::default();
            }
            let index = self.files.len();
            self.files.push(Original { object, size, windows: None });
            self.keys.extend(heads.map(|head| (head, index)));
            self.add_sample(index, sample.as_ref());
            return None;
        };
        // The original is closed by now, so the sample of its first copy has to test the later ones.
        self.add_sample(index, sample.as_ref());
        self.credit = self.credit.saturating_add(SAMPLES_PER_COPY * SAMPLE_COST);
        let original = &self.files[index];
        Some(BaselineHint::Original(original.object).with_length(original.size))
    }

    fn add_sample(&mut self, index: usize, sample: Option<&Sample>) {
        if let Some(sample) = sample
            && self.files[index].windows.is_none()
        {
            self.files[index].windows = Some(sample.minima().count());
            self.keys.extend(sample.minima().map(|chunk| (chunk, index)));
        }
    }

    fn most_similar(&self, sample: &Sample, size: u64) -> Option<usize> {
        let mut votes: Vec<usize> =
            sample.chunks().filter_map(|chunk| self.keys.get(&chunk).copied()).collect();
        // The signature of a much larger file would cost more than it saves.
        votes.retain(|index| self.files[*index].size / SIZE_FACTOR_MAX <= size);
        votes.sort_unstable();
        let most = votes.chunk_by(|one, other| one == other).max_by_key(|run| run.len())?;
        (most.len() >= VOTES_MIN).then(|| most[0])
    }
}

const HEAD_BYTES: usize = 16 << 10;
/// Each original takes up to 300 bytes.
const FILES_MAX: usize = 1 << 16;
const FIRST_SAMPLES: u64 = 32;
const SAMPLES_PER_COPY: u64 = 4;
/// A job earns one sample for this many bytes.
const SAMPLE_COST: u64 = 64 << 20;
/// The number of windows that must match. One may be a common header.
const VOTES_MIN: usize = 2;
const SIZE_FACTOR_MAX: u64 = 4;

#[cfg(test)]
mod tests {
    use dwcp_testkit::data::random_bytes;

    use super::*;
    use crate::test_data::in_memory;

    /// The original of each file; objects are numbered from 0.
    fn originals(contents: &[&[u8]], is_sampled: bool) -> Vec<Option<u64>> {
        let mut originals = Originals::default();
        let find = |(object, content): (u64, &&[u8])| {
            let file = in_memory(content);
            originals.find_or_add(object, &file, Traits::of(&file, is_sampled))?.original()
        };
        (0..).zip(contents).map(find).collect()
    }

    #[test]
    fn sample_finds_shifted_copy_and_rejects_common_header() {
        let first = random_bytes(500_000, 1);
        let other = [&first[..20_000], &random_bytes(480_000, 2)].concat();
        let shifted = [b"inserted", &first[..]].concat();
        assert_eq!(originals(&[&first, &other, &shifted, &other], true), [None, None, Some(0), Some(1)]);
    }

    #[test]
    fn edited_copy_is_found_without_a_budget() {
        let first = random_bytes(500_000, 1);
        let edited = [b"edit", &first[4..]].concat();
        assert_eq!(originals(&[&first, &random_bytes(500_000, 2), &edited], false), [None, None, Some(0)]);
    }
}
