//! Shows from a few windows whether two files have data in common, before either is read in full. A window is cut into
//! the chunks of a signature, and those with the lowest hashes stand for it (MinHash; Broder, 1997).
use std::os::fd::OwnedFd;

use dwcp_abi::wire::{BaselineHint, SAMPLED_WINDOWS};
use dwcp_compression::{Chunker, SignedChunk};
use dwcp_fstree::Content;

use crate::FileBaseline;

/// The lowest chunk hashes of each window, in ascending order. The first window starts the file, and the last ends it.
#[derive(Debug)]
pub(crate) struct Sample([Vec<u64>; SAMPLED_WINDOWS]);

impl Sample {
    /// Samples the first `length` bytes of a file. A window that cannot be read has no chunks.
    pub(crate) fn of(file: &Content, length: u64) -> Self {
        if file.is_on_object_store() {
            // Each window would start a download.
            return Self(std::array::from_fn(|_| Vec::new()));
        }
        let window = (length / WINDOW_DIVISOR).clamp(WINDOW_BYTES_MIN, WINDOW_BYTES_MAX).min(length);
        let step = (length - window) / (SAMPLED_WINDOWS as u64 - 1);
        let mut buffer = vec![0; window as usize];
        Self(std::array::from_fn(|index| {
            let offset = step * index as u64;
            let count = file.read_buffered(&mut buffer, offset).unwrap_or(0);
            lowest_chunks(&buffer[..count])
        }))
    }

    /// The lowest hash of each window that has data.
    pub(crate) fn minima(&self) -> impl Iterator<Item = u64> {
        self.0.iter().filter_map(|chunks| chunks.first().copied())
    }

    pub(crate) fn chunks(&self) -> impl Iterator<Item = u64> {
        self.0.iter().flatten().copied()
    }
}

/// Wraps a file that only its name or size relates to an object. Its hint lets the sender test the guess.
#[must_use]
pub fn guessed_baseline(file: OwnedFd) -> Option<FileBaseline> {
    let content = Content::of_file(file.try_clone().ok()?).ok()?;
    let length = content.size();
    let tags = Sample::of(&content, length).0.map(|chunks| chunks.first().map_or(0, |chunk| tag(*chunk)));
    Some(FileBaseline::new(file, BaselineHint::Guess(tags).with_length(length).content, length))
}

/// Whether a file has one of the chunks that were sampled from a baseline of `baseline_length` bytes.
#[must_use]
pub fn resembles_guess(file: &Content, baseline_length: u64, tags: [u16; SAMPLED_WINDOWS]) -> bool {
    let size = file.size();
    // The windows of a sparse image may all be empty, and then only a comparison can tell.
    if tags == [0; SAMPLED_WINDOWS] {
        return size == baseline_length;
    }
    let has_chunk = |length| {
        let Sample(windows) = Sample::of(file, length);
        windows.iter().zip(tags).any(|(chunks, wanted)| chunks.iter().any(|chunk| tag(*chunk) == wanted))
    };
    // Data keeps its relative position if a file grows throughout, and its offset if the file is appended to.
    has_chunk(size) || size > baseline_length && has_chunk(baseline_length)
}

fn lowest_chunks(window: &[u8]) -> Vec<u64> {
    let mut chunks = Vec::new();
    let mut add = |chunk: SignedChunk| {
        let bytes = &window[chunk.offset as usize..][..chunk.length() as usize];
        // Unrelated files have padding in common.
        if bytes.iter().any(|byte| *byte != bytes[0]) {
            chunks.push(chunk.entry);
        }
    };
    let mut chunker = Chunker::new(0, 0);
    chunker.push(window, &mut add);
    chunker.finish(add);
    chunks.sort_unstable();
    chunks.dedup();
    chunks.truncate(CHUNKS_PER_WINDOW);
    chunks
}

/// The low bits of a signature entry's hash, because the high bits of a minimum are zero.
fn tag(entry: u64) -> u16 {
    ((entry >> 24) as u16).max(1)
}

const WINDOW_DIVISOR: u64 = 1024;
const WINDOW_BYTES_MIN: u64 = 16 << 10;
const WINDOW_BYTES_MAX: u64 = 1 << 20;
/// New chunks may have lower hashes than the one that stands for the other file's window.
const CHUNKS_PER_WINDOW: usize = 8;

#[cfg(test)]
mod tests {
    use dwcp_testkit::data::random_bytes;
    use dwcp_testkit::fuse::{Mock, Quirks};

    use super::*;
    use crate::test_data::{file_with, in_memory};

    #[test]
    fn a_file_on_an_object_store_is_not_sampled() {
        let directory = tempfile::tempdir().unwrap();
        let quirks = Quirks { subtype: Some("s3fs"), ..Quirks::default() };
        let Some(mock) = Mock::mount(&directory.path().join("bucket"), quirks) else { return };
        let path = directory.path().join("bucket/file");
        std::fs::write(&path, random_bytes(1 << 20, 1)).unwrap();
        guessed_baseline(std::fs::File::open(path).unwrap().into()).unwrap();
        assert_eq!(mock.take_downloads().bytes, 0);
    }

    #[test]
    fn guess_is_accepted_only_for_related_content() {
        let old = random_bytes(1 << 20, 1);
        let baseline = guessed_baseline(file_with(&old)).unwrap().held();
        let Some(BaselineHint::Guess(tags)) = baseline.hint() else { panic!("{baseline:?}") };
        let accepts = |new: &[u8]| resembles_guess(&in_memory(new), baseline.length, tags);
        let other = random_bytes(1 << 20, 2);
        assert!(accepts(&old));
        assert!(accepts(&[&other[..100_000], &old].concat()), "data was inserted");
        assert!(
            accepts(&[&other[..20_000], &old[20_000..], &other[500_000..]].concat()),
            "data was appended"
        );
        assert!(!accepts(&other));
        assert!(!accepts(&vec![0; 1 << 20]));
    }
}
