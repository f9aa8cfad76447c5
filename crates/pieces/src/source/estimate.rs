//! The scan for a quote: counts a tree, and estimates its compressed size from evenly spaced samples.
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::sync::atomic::{AtomicBool, Ordering};

use dwcp_abi::wire::{Entry, EntryKind, ErrorCode, Pack};
use dwcp_fstree::TreeReader;
use dwcp_hde::Choice;

use super::scan::{Scan, Totals, Tree, data_bytes};
use crate::block;
use crate::codec::is_zero;
use crate::error::Error;

/// The size of a source.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Estimate {
    /// The total size of the regular files.
    pub bytes: u64,
    /// Their size without holes.
    pub data_bytes: u64,
    /// The expected size of that data after compression. Small files are sampled one by one, although they are
    /// compressed together, so this tends to be too high.
    pub coded_bytes: u64,
    /// The number of regular files.
    pub files: u64,
    /// The number of files, directories, links and special files.
    pub entries: u64,
    /// The number of entries that cannot be read.
    pub unreadable: u64,
    /// The source is a directory.
    pub is_directory: bool,
}

/// Walks a tree and reads at most 8 MiB of it.
///
/// # Errors
/// The source cannot be read, or `stop` was set.
pub fn estimate(tree: &Tree, stop: &AtomicBool) -> Result<Estimate, Error> {
    let mut reader = tree.source.reader().map_err(|(code, text)| Error::new(code, text))?;
    let (mut scan, mut samples, mut is_directory) = (Scan::new(tree, None)?, Samples::default(), false);
    while let Some(entries) = scan.next_entries()? {
        if stop.load(Ordering::Relaxed) {
            return Err(Error::new(ErrorCode::Cancelled, "the scan was cancelled"));
        }
        for entry in Pack::new(entries).map_while(Result::ok) {
            is_directory |= entry.header.kind == EntryKind::Directory;
            if entry.header.kind == EntryKind::Object {
                samples.add(&entry);
            }
        }
    }
    let Totals { files, bytes, data_bytes, entries, unreadable } = scan.totals;
    let ratios: Vec<f64> = samples.chosen.iter().filter_map(|sample| sample.ratio(&mut reader)).collect();
    let ratio = if ratios.is_empty() { 1.0 } else { ratios.iter().sum::<f64>() / ratios.len() as f64 };
    let coded_bytes = ((data_bytes as f64 * ratio) as u64).min(data_bytes);
    Ok(Estimate { bytes, data_bytes, coded_bytes, files, entries, unreadable, is_directory })
}

/// A systematic sample of a byte stream of unknown length. When it is full, it drops every second position.
#[derive(Default)]
struct Samples {
    chosen: Vec<Sample>,
    doublings: u32,
    bytes: u128,
}

struct Sample {
    name: Vec<u8>,
    offset: u64,
    length: usize,
}

impl Samples {
    fn add(&mut self, entry: &Entry<'_>) {
        let (size, data) = (entry.header.size, u128::from(data_bytes(entry)));
        loop {
            let next = (self.chosen.len() as u128 * u128::from(SAMPLE_BYTES)) << self.doublings;
            if next >= self.bytes + data {
                break;
            }
            let offset = ((next - self.bytes) * u128::from(size) / data) as u64;
            let (offset, length) =
                (offset.min(size.saturating_sub(SAMPLE_BYTES)), size.min(SAMPLE_BYTES) as usize);
            self.chosen.push(Sample { name: entry.name.to_vec(), offset, length });
            if self.chosen.len() == SAMPLES_MAX {
                self.chosen = std::mem::take(&mut self.chosen).into_iter().step_by(2).collect();
                self.doublings += 1;
            }
        }
        self.bytes += data;
    }
}

impl Sample {
    /// The compressed size over the plain size. Zeros give no result, because they may be a hole.
    fn ratio(&self, reader: &mut TreeReader) -> Option<f64> {
        let mut content = vec![0; self.length];
        File::from(reader.open(&self.name, 0).ok()?).read_exact_at(&mut content, self.offset).ok()?;
        let coded = block::plain(&content, Choice::ZSTD_3).len().min(self.length);
        (!is_zero(&content)).then(|| coded as f64 / self.length as f64)
    }
}

const SAMPLE_BYTES: u64 = 64 << 10;
const SAMPLES_MAX: usize = 128;
