//! Generates bytes, text, files and trees. The same seed gives the same content, and different seeds give unrelated
//! content, so a test notices if data arrives in the wrong place.
//!
//! The content may change between versions of this crate. A recorded fixture must not depend on it.
use std::fs::{self, File};
use std::io::{self, Read, Write as _};
use std::path::Path;

use anyhow::{Context as _, Result};

/// Incompressible bytes. A shorter result is a prefix of a longer one with the same seed.
#[must_use]
pub fn random_bytes(length: usize, seed: u64) -> Vec<u8> {
    Random::new(seed).next_bytes(length)
}

/// Compressible ASCII lines that resemble a log.
#[must_use]
pub fn text(length: usize, seed: u64) -> Vec<u8> {
    const EVENTS: [&str; 4] = ["opened", "changed", "verified", "closed"];
    let mut random = Random::new(seed);
    let mut text = String::with_capacity(length);
    while text.len() < length {
        let customer = random.below(100_000);
        let event = EVENTS[random.below(4) as usize];
        let invoice = random.below(1000);
        let line = format!("level=info service=billing customer={customer} {event} the invoice {invoice}\n");
        text.push_str(&line);
    }
    text.truncate(length);
    text.into_bytes()
}

/// Writes [`random_bytes`] to a file, and creates its parent directories.
pub fn write_file(path: &Path, bytes: u64, seed: u64) -> Result<()> {
    Random::new(seed).write_file(path, bytes)
}

/// Writes incompressible files of these sizes, 100 in each subdirectory, and returns their total size.
pub fn write_tree(root: &Path, sizes: &[u64], seed: u64) -> Result<u64> {
    fs::create_dir_all(root).with_context(|| format!("cannot create {}", root.display()))?;
    let mut random = Random::new(seed);
    for (index, &bytes) in sizes.iter().enumerate() {
        random.write_file(&root.join(format!("{:03}/{index:05}", index / 100)), bytes)?;
    }
    Ok(sizes.iter().sum())
}

/// File sizes that are skewed as in real trees: half are below an eighth of the largest.
#[must_use]
pub fn skewed_sizes(files: usize, bytes_mean: u64, seed: u64) -> Vec<u64> {
    let mut random = Random::new(seed);
    // The cube of a uniform fraction has the mean 1/4.
    (0..files).map(|_| (4.0 * bytes_mean as f64 * random.fraction().powi(3)) as u64).collect()
}

/// A seed for a name, by the FNV-1a hash.
#[must_use]
pub fn seed_of(name: &str) -> u64 {
    name.bytes()
        .fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3))
}

/// The generator `SplitMix64` (Steele, Lea and Flood, 2014). As a reader, it never ends.
#[derive(Debug, Clone)]
pub struct Random {
    state: u64,
}

impl Random {
    /// Every seed is valid, including 0.
    #[must_use]
    pub const fn new(seed: u64) -> Self {
        Self { state: seed }
    }

    /// The next number.
    pub const fn next_u64(&mut self) -> u64 {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut word = self.state;
        word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        word ^ (word >> 31)
    }

    /// A number in `0..bound`.
    pub const fn below(&mut self, bound: u64) -> u64 {
        self.next_u64() % bound
    }

    /// A number in `0.0..1.0`.
    pub const fn fraction(&mut self) -> f64 {
        (self.next_u64() >> 11) as f64 / (1_u64 << 53) as f64
    }

    /// The next incompressible bytes.
    pub fn next_bytes(&mut self, length: usize) -> Vec<u8> {
        let mut bytes = vec![0; length];
        self.fill(&mut bytes);
        bytes
    }

    /// Fills a buffer. Several calls give the same bytes as one call only if their lengths are multiples of 8.
    pub fn fill(&mut self, buffer: &mut [u8]) {
        let (mut words, tail) = buffer.as_chunks_mut::<8>();
        // An iterator would cost several calls for each word in an unoptimised build.
        while let [word, rest @ ..] = words {
            *word = self.next_u64().to_le_bytes();
            words = rest;
        }
        if !tail.is_empty() {
            tail.copy_from_slice(&self.next_u64().to_le_bytes()[..tail.len()]);
        }
    }

    /// Writes the next bytes to a file, and creates its parent directories.
    pub fn write_file(&mut self, path: &Path, bytes: u64) -> Result<()> {
        let mut write = || -> io::Result<()> {
            path.parent().map_or(Ok(()), fs::create_dir_all)?;
            let mut file = File::create(path)?;
            let mut block = vec![0; bytes.min(BLOCK_BYTES) as usize];
            for offset in (0..bytes).step_by(BLOCK_BYTES as usize) {
                block.truncate((bytes - offset) as usize);
                self.fill(&mut block);
                file.write_all(&block)?;
            }
            Ok(())
        };
        write().with_context(|| format!("cannot write {}", path.display()))
    }
}

impl Read for Random {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.fill(buffer);
        Ok(buffer.len())
    }
}

const BLOCK_BYTES: u64 = 1 << 20;

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn neighbouring_seeds_share_no_content() {
        let bytes: Vec<u8> = (0..100).flat_map(|seed| random_bytes(800, seed)).collect();
        assert_eq!(bytes.chunks(8).collect::<BTreeSet<_>>().len(), 10_000);
        assert_eq!((0..100).map(|seed| text(200, seed)).collect::<BTreeSet<_>>().len(), 100);
    }

    #[test]
    fn a_file_has_the_bytes_of_its_seed() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("new/file");
        let expected = random_bytes(2 * BLOCK_BYTES as usize, 7);
        for length in [0, 5, BLOCK_BYTES, BLOCK_BYTES + 13] {
            write_file(&path, length, 7).unwrap();
            assert!(fs::read(&path).unwrap() == expected[..length as usize], "{length}");
        }
    }

    #[test]
    fn the_files_of_a_tree_differ() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(write_tree(directory.path(), &[9; 101], 0).unwrap(), 909);
        let read = |name| fs::read(directory.path().join(name)).unwrap();
        assert_eq!(BTreeSet::from(["000/00000", "000/00001", "001/00100"].map(read)).len(), 3);
    }
}
