//! Draws a seeded sample of chunks from a data directory, so that the time of an evaluation is bounded.
//!
//! The unit is a run of consecutive chunks, because the selector learns from the earlier chunks of an object. Families
//! contribute in turn, and so do the files of a family. Small files are concatenated, as in the packs of a transfer.
use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::Path;

use dwcp_abi::wire::CHUNK_BYTES;
use dwcp_inference::selector::log;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng, rngs::StdRng};

use crate::report::Skipped;
use crate::request::EvalError;
use crate::walk::{DataFile, walk};

/// The length of a run.
pub const RUN_BYTES: u64 = 4 * CHUNK_BYTES as u64;
/// Runs come from this many bytes at the start of a file, because files are read as streams.
pub const FILE_PREFIX_BYTES: u64 = 256 << 20;
/// Files below this size are concatenated.
const SMALL_FILE_BYTES: u64 = 64 << 10;

/// Consecutive bytes of one file, or consecutive small files.
#[derive(Debug, Clone)]
pub struct Run {
    /// The subfolder or archive that the bytes come from.
    pub family: String,
    /// The number of the first file in the order of the walk.
    pub file: usize,
    /// The bytes.
    pub bytes: Vec<u8>,
}

/// The result of [`sample`].
#[derive(Debug, Clone)]
pub struct Sampled {
    /// The runs, in random order.
    pub runs: Vec<Run>,
    /// The files that could not be used.
    pub skipped: Vec<Skipped>,
}

/// A part of a file. Files are numbered in the order of the walk.
struct Extent {
    file: usize,
    offset: u64,
    length: u64,
}

/// A run that may be drawn. `rank` orders the runs of one file.
#[derive(Default)]
struct Candidate {
    rank: usize,
    length: u64,
    extents: Vec<Extent>,
}

#[derive(Default)]
struct Family {
    runs: Vec<Candidate>,
    packs: Vec<Candidate>,
}

/// Draws runs from the files below `root` until they have `budget_bytes`.
///
/// # Errors
/// If `root` cannot be read or has too many files.
pub fn sample(root: &Path, seed: u64, budget_bytes: u64) -> Result<Sampled, EvalError> {
    let mut rng = StdRng::seed_from_u64(seed);
    let (mut families, mut files) = (BTreeMap::<String, Family>::new(), 0);
    let mut skipped = walk(root, |mut file| {
        files += 1;
        check(&mut file)?;
        families.entry(file.set.to_owned()).or_default().add(files, file.size, &mut rng);
        Ok(())
    })?;
    let mut drawn = draw(families, budget_bytes, &mut rng);
    drawn.shuffle(&mut rng);

    let mut reads = BTreeMap::<usize, BTreeMap<u64, (usize, u64)>>::new();
    for (index, (_, candidate)) in drawn.iter().enumerate() {
        for extent in &candidate.extents {
            reads.entry(extent.file).or_default().insert(extent.offset, (index, extent.length));
        }
    }
    let mut runs: Vec<Run> = drawn
        .into_iter()
        .map(|(family, candidate)| Run { family, file: candidate.extents[0].file, bytes: Vec::new() })
        .collect();
    files = 0;
    let unreadable = walk(root, |file| {
        files += 1;
        let mut position = 0;
        for (offset, (index, length)) in reads.remove(&files).unwrap_or_default() {
            io::copy(&mut file.content.take(offset - position), &mut io::sink())
                .and_then(|_| file.content.take(length).read_to_end(&mut runs[index].bytes))
                .map_err(|error| format!("cannot be read: {error}"))?;
            position = offset + length;
        }
        Ok(())
    })?;
    skipped.extend(unreadable);
    skipped.sort_by(|left, right| left.name.cmp(&right.name));
    skipped.dedup_by(|left, right| left.name == right.name);
    runs.retain(|run| !run.bytes.is_empty());
    Ok(Sampled { runs, skipped })
}

fn check(file: &mut DataFile<'_>) -> Result<(), String> {
    let mut head = Vec::new();
    let read = file.content.take(log::HEAD_BYTES).read_to_end(&mut head);
    match read.map_err(|error| format!("cannot be read: {error}"))? {
        0 => Err("the file is empty".to_owned()),
        _ if log::is_log(&head) => Err("a log of features has no payload to compress".to_owned()),
        _ => Ok(()),
    }
}

impl Family {
    fn add(&mut self, file: usize, size: u64, rng: &mut StdRng) {
        if size < SMALL_FILE_BYTES {
            if self.packs.last().is_none_or(|pack| pack.length + size > RUN_BYTES) {
                self.packs.push(Candidate::default());
            }
            if let Some(pack) = self.packs.last_mut() {
                pack.length += size;
                pack.extents.push(Extent { file, offset: 0, length: size });
            }
            return;
        }
        let size = size.min(FILE_PREFIX_BYTES);
        let mut offsets: Vec<u64> = (0..size).step_by(RUN_BYTES as usize).collect();
        offsets.shuffle(rng);
        for (rank, offset) in offsets.into_iter().enumerate() {
            let length = RUN_BYTES.min(size - offset);
            self.runs.push(Candidate { rank, length, extents: vec![Extent { file, offset, length }] });
        }
    }

    /// The runs in the order in which they are drawn. Every file supplies one run before any file supplies a second.
    fn into_order(mut self, rng: &mut StdRng) -> Vec<Candidate> {
        self.runs.append(&mut self.packs);
        self.runs.shuffle(rng);
        self.runs.sort_by_key(|run| run.rank);
        self.runs
    }
}

fn draw(families: BTreeMap<String, Family>, budget_bytes: u64, rng: &mut StdRng) -> Vec<(String, Candidate)> {
    // Ordering by the bytes that a family has already supplied gives all families the same share.
    let mut order = Vec::new();
    let names: Vec<String> = families.keys().cloned().collect();
    for (index, family) in families.into_values().enumerate() {
        let mut supplied = 0;
        for candidate in family.into_order(rng) {
            let key = (supplied, rng.random::<u64>());
            supplied += candidate.length;
            if key.0 < budget_bytes {
                order.push((key, index, candidate));
            }
        }
    }
    order.sort_by_key(|entry| entry.0);
    let (mut drawn, mut total) = (Vec::new(), 0);
    for (_, family, candidate) in order {
        if total >= budget_bytes {
            break;
        }
        total += candidate.length.max(SMALL_FILE_BYTES);
        drawn.push((names[family].clone(), candidate));
    }
    drawn
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_sample_is_bounded_seeded_and_covers_every_family() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        ["large", "small"].iter().for_each(|family| fs::create_dir(path(family)).unwrap());
        let numbered: Vec<Vec<u8>> = (0..8).map(|run| vec![run; RUN_BYTES as usize]).collect();
        fs::write(path("large/file"), numbered.concat()).unwrap();
        for (name, content) in [("small/a", "one"), ("small/b", ""), ("small/c", "two")] {
            fs::write(path(name), content).unwrap();
        }
        let drawn = |seed| {
            let Sampled { runs, skipped } = sample(root.path(), seed, 3 * RUN_BYTES).unwrap();
            assert_eq!(skipped.iter().map(|file| &file.name).collect::<Vec<_>>(), ["small/b"]);
            let (small, large): (Vec<Run>, Vec<Run>) =
                runs.into_iter().partition(|run| run.family == "small");
            assert_eq!(small[0].bytes, b"onetwo");
            assert!(large.iter().all(|run| numbered.contains(&run.bytes)));
            large.iter().map(|run| run.bytes[0]).collect::<Vec<u8>>()
        };
        assert_eq!(drawn(1).len(), 3);
        assert_eq!(drawn(1), drawn(1));
        assert_ne!(drawn(1), drawn(2));
    }
}
