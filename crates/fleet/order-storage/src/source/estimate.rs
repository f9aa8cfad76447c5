//! The scan before a verdict, for orders and transfers alike: counts the sources, and compresses a sample that is spread
//! over all their data.
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher, Hash as _, Hasher as _};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use dwcp_abi::wire::{Entry, EntryHeader, EntryKind, ErrorCode, Pack};
use dwcp_compression::{Choice, SizeSample};
use dwcp_fstree::{Operation, TreeReader, Window};

use super::scan::{Listing, SavedListing, Scan, Totals, Tree, data_bytes};
use crate::block;
use crate::codec::is_zero;
use crate::error::Error;
use crate::runs::window_of;

/// The size of some sources.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Estimate {
    /// The total size of the regular files.
    pub bytes: u64,
    /// Their size without holes.
    pub data_bytes: u64,
    /// A pessimistic size of that data after compression.
    pub coded_bytes: u64,
    /// How that data compresses, from its start to its end.
    pub sample: SizeSample,
    /// The number of regular files.
    pub files: u64,
    /// The number of files, directories, links and special files.
    pub entries: u64,
    /// The number of entries that cannot be read. Small files count only if the scan has opened them.
    pub unreadable: u64,
    /// A source is a directory.
    pub is_directory: bool,
    /// A hash of the entries' names and metadata, with the files' ctimes. Another build may compute another value.
    pub stamp: u64,
}

/// What the scan of an order does about a file or directory that it cannot read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unreadable {
    /// It continues. Small files are not even opened.
    Count,
    /// It fails, and names the entry.
    Refuse,
}

/// Walks the tree of an order. With a `directory`, it also saves the listing in an unnamed file there, if that can be
/// written.
///
/// # Errors
/// The source cannot be read, or `stop` was set.
pub fn estimate(
    tree: &Tree,
    unreadable: Unreadable,
    directory: Option<&Path>,
    stop: &AtomicBool,
) -> Result<(Estimate, Option<SavedListing>), Error> {
    let mut file = directory.and_then(|directory| dwcp_sys::fs::unnamed_file(directory).ok());
    let start_scan = |tree: &Tree| {
        let scan = Scan::new(tree, directory)?;
        Ok(match unreadable {
            Unreadable::Count => scan.deferring_opens(),
            Unreadable::Refuse => scan.refusing_unreadable(),
        })
    };
    let found = walk(
        std::slice::from_ref(tree),
        Some(Choice::ZSTD_3),
        || stop.load(Ordering::Relaxed),
        start_scan,
        |entries| drop(file.take_if(|file| Listing::append(file, entries).is_err())),
    )?;
    let Estimate { files, bytes, data_bytes, entries, unreadable, .. } = found;
    let totals = Totals { files, bytes, data_bytes, entries, unreadable };
    // An entry may have been unreadable only for a moment, so the order tries it again.
    let saved = if unreadable == 0 { file.map(|file| SavedListing { file, totals }) } else { None };
    Ok((found, saved))
}

/// Walks `trees`, and compresses at most 16 MiB of them with `codec`. Without a codec, it reads no file. With
/// `opens_files`, it also finds the small files that cannot be read.
///
/// # Errors
/// A source cannot be read, or `is_stopped` returned true during the walk.
pub fn estimate_all(
    trees: &[Tree],
    codec: Option<Choice>,
    opens_files: bool,
    is_stopped: impl Fn() -> bool,
) -> Result<Estimate, Error> {
    let start_scan = |tree: &Tree| {
        let scan = Scan::new(tree, None)?;
        Ok(if opens_files { scan } else { scan.deferring_opens() })
    };
    walk(trees, codec, is_stopped, start_scan, |_| ())
}

fn walk(
    trees: &[Tree],
    codec: Option<Choice>,
    is_stopped: impl Fn() -> bool,
    start_scan: impl Fn(&Tree) -> Result<Scan, Error>,
    mut save_entries: impl FnMut(&[u8]),
) -> Result<Estimate, Error> {
    let mut found = Estimate::default();
    let mut places = Places::default();
    let mut stamp = DefaultHasher::new();
    for (index, tree) in trees.iter().enumerate() {
        let mut scan = start_scan(tree)?;
        while let Some(entries) = scan.next_entries()? {
            if is_stopped() {
                return Err(Error::new(ErrorCode::Cancelled, "the scan was cancelled"));
            }
            save_entries(entries);
            for entry in Pack::new(entries).map_while(Result::ok) {
                add_to_stamp(&mut stamp, &entry);
                found.is_directory |= entry.header.kind == EntryKind::Directory;
                if entry.header.kind == EntryKind::Object {
                    places.add(index, &entry);
                }
            }
        }
        found.bytes = found.bytes.saturating_add(scan.totals.bytes);
        found.data_bytes = found.data_bytes.saturating_add(scan.totals.data_bytes);
        found.files += scan.totals.files;
        found.entries += scan.totals.entries;
        found.unreadable += scan.totals.unreadable;
        scan.ctime_sum().hash(&mut stamp);
    }
    found.stamp = stamp.finish();
    places.limit_opens(found.files);
    found.sample = codec.map(|codec| places.compress(trees, codec)).unwrap_or_default();
    let ratio = found.sample.ratio_after(0.0, None).high;
    found.coded_bytes = ((found.data_bytes as f64 * ratio) as u64).min(found.data_bytes);
    Ok(found)
}

fn add_to_stamp(stamp: &mut DefaultHasher, entry: &Entry<'_>) {
    let EntryHeader { kind, mode, uid, gid, mtime_s, mtime_ns, size, .. } = entry.header;
    // Only a saved listing has these entries, and the stamp must not depend on that.
    if kind == EntryKind::DirectoryFinal {
        return;
    }
    (kind as u8, mode, uid, gid, mtime_s, mtime_ns, size, entry.name, entry.content).hash(stamp);
    // A file's extensions include its allocated size, which writeback changes. Its ctime covers its attributes.
    if kind != EntryKind::Object {
        entry.extra.hash(stamp);
    }
}

/// A stratified sample of a byte stream of unknown length: one random place in each stratum. When it is full, the strata
/// double in size. Places at fixed distances could all hit the same part of data that repeats a pattern.
#[derive(Default)]
struct Places {
    chosen: Vec<Place>,
    doublings: u32,
    /// The length of the stream so far.
    bytes: u128,
}

/// The ranges that are compressed together: a part of a large file, or consecutive small files as in a pack.
#[derive(Clone)]
struct Place {
    tree: usize,
    ranges: Vec<Range>,
    /// Whether the next small file of the walk follows this place.
    is_open: bool,
}

#[derive(Clone)]
struct Range {
    name: Vec<u8>,
    offset: u64,
    length: u64,
    is_sparse: bool,
}

impl Places {
    fn add(&mut self, tree: usize, entry: &Entry<'_>) {
        let size = entry.header.size;
        let data = u128::from(data_bytes(entry));
        let is_small = size < PLACE_BYTES;
        let range = |offset: u64| Range {
            name: entry.name.to_vec(),
            offset: offset.min(size.saturating_sub(PLACE_BYTES)),
            length: size.min(PLACE_BYTES),
            is_sparse: data < u128::from(size),
        };
        if let Some(last) = self.chosen.last_mut().filter(|last| last.is_open) {
            let length: u64 = last.ranges.iter().map(|range| range.length).sum();
            last.is_open = is_small
                && last.tree == tree
                && length + size <= PLACE_BYTES
                && last.ranges.len() < FILES_MAX;
            if last.is_open {
                last.ranges.push(range(0));
            }
        }
        while self.next() < self.bytes + data {
            let offset = ((self.next() - self.bytes) * u128::from(size) / data) as u64;
            self.chosen.push(Place { tree, ranges: vec![range(offset)], is_open: is_small });
            if self.chosen.len() == PLACES_MAX {
                self.double_strata();
            }
        }
        self.bytes += data;
    }

    fn double_strata(&mut self) {
        let pairs = self.chosen.chunks(2).enumerate();
        let kept = pairs.filter_map(|(index, pair)| pair.get(usize::from(self.random(index) >> 63 == 1)));
        self.chosen = kept.map(|place| Place { is_open: false, ..place.clone() }).collect();
        self.doublings += 1;
    }

    /// Makes the sample coarser if it would open a large share of the source's files, which would delay the job.
    fn limit_opens(&mut self, files: u64) {
        let opens_max = (files / OPENED_SHARE).max(OPENS_ALWAYS_ALLOWED);
        while self.chosen.iter().map(|place| place.ranges.len() as u64).sum::<u64>() > opens_max {
            self.double_strata();
        }
    }

    /// The position of the next place in the stream. The first strata are read in full.
    fn next(&self) -> u128 {
        let stratum = u128::from(PLACE_BYTES) << self.doublings;
        let choices = 1 << self.doublings;
        let within = u128::from(self.random(self.chosen.len())) % choices * u128::from(PLACE_BYTES);
        self.chosen.len() as u128 * stratum + within
    }

    /// The same source always gets the same places, so a dry run and the transfer after it agree.
    fn random(&self, index: usize) -> u64 {
        BuildHasherDefault::<DefaultHasher>::default().hash_one((self.doublings, index))
    }

    /// A place that is not read gets the ratio of the closest earlier one.
    fn compress(&self, trees: &[Tree], codec: Choice) -> SizeSample {
        let start = Instant::now();
        let mut ratios = vec![None; self.chosen.len()];
        let Some(first_place) = self.chosen.first() else { return SizeSample::default() };
        let first_tree = &trees[first_place.tree];
        let first_reader = first_tree.reader().ok();
        let window = first_reader
            .as_ref()
            .map_or_else(|| Window::of(0), |reader| window_of(reader, first_tree.source.arrives_as()));
        // Every pass spreads over the whole source, so slow storage gives a coarser sample and not only its start.
        let passes = (0..PASSES)
            .flat_map(|first| (first..self.chosen.len()).step_by(PASSES).map(move |at| (first, at)));
        let sampled = window.map(Operation::Read, passes.collect(), |(pass, index)| {
            if pass > 0 && start.elapsed() > READING_TIME_MAX {
                return None;
            }
            let place = &self.chosen[index];
            // Most jobs have one source, whose options need to be parsed only once.
            let mut reader = if place.tree == first_place.tree {
                first_reader.clone()?
            } else {
                trees[place.tree].reader().ok()?
            };
            Some((index, place.thousandths(&mut reader, codec)?))
        });
        for (index, ratio) in sampled.into_iter().flatten() {
            ratios[index] = Some(ratio);
        }
        let Some(mut previous) = ratios.iter().copied().flatten().next() else {
            return SizeSample::default();
        };
        let fill = |ratio: Option<u16>| {
            previous = ratio.unwrap_or(previous);
            previous
        };
        SizeSample { thousandths: ratios.into_iter().map(fill).collect() }
    }
}

impl Place {
    /// The compressed size over the plain size.
    fn thousandths(&self, reader: &mut TreeReader, codec: Choice) -> Option<u16> {
        let mut content = Vec::new();
        for range in &self.ranges {
            let start = content.len();
            content.resize(start + range.length as usize, 0);
            let file = reader.open_content(&range.name).ok()?;
            if file.is_on_object_store() {
                // Each range would start a download.
                return None;
            }
            let part = &mut content[start..];
            file.read_once(part, range.offset).ok().filter(|count| *count == part.len())?;
        }
        // A hole is not part of the data that the sample describes.
        if content.is_empty() || self.ranges[0].is_sparse && is_zero(&content) {
            return None;
        }
        let coded = block::plain(&content, codec).len().min(content.len());
        Some((coded * 1000).div_ceil(content.len()) as u16)
    }
}

const PLACE_BYTES: u64 = 64 << 10;
/// A source with large files gets between half this many and this many places.
const PLACES_MAX: usize = 256;
const FILES_MAX: usize = 16;
const OPENED_SHARE: u64 = 32;
/// These are enough for 32 places or more.
const OPENS_ALWAYS_ALLOWED: u64 = 64 * FILES_MAX as u64;
const PASSES: usize = 8;
const READING_TIME_MAX: Duration = Duration::from_secs(3);
