//! A temporary directory in memory or on disk, removed on drop, and generators for benchmark data.
use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use nix::fcntl::{FallocateFlags, fallocate};

/// A directory on tmpfs, or on the disk that a benchmark measures.
#[derive(Debug)]
pub struct Scratch {
    path: PathBuf,
    /// A dedicated tmpfs is mounted there.
    is_mounted: bool,
}

impl Scratch {
    /// Creates an empty directory. With `DWCP_BENCH_HUGE=1` it uses huge pages, which requires root. With tmpfs's
    /// default small pages, allocating a new file's pages takes longer than writing its bytes.
    ///
    /// # Errors
    /// Fails if `/dev/shm` is not writable or the mount fails.
    pub fn new() -> Result<Self> {
        let path = PathBuf::from(format!("/dev/shm/dwcp-bench-{}", std::process::id()));
        fs::create_dir(&path).with_context(|| path.display().to_string())?;
        let mut scratch = Self { path, is_mounted: false };
        if crate::setting("DWCP_BENCH_HUGE", 0) == 1 {
            let mut mount = Command::new("mount");
            mount.args(["-t", "tmpfs", "-o", "huge=always,size=90%", "none"]);
            ensure!(
                mount.arg(&scratch.path).status()?.success(),
                "DWCP_BENCH_HUGE: no tmpfs with huge pages"
            );
            scratch.is_mounted = true;
        }
        Ok(scratch)
    }

    /// Creates an empty directory in `DWCP_BENCH_DISK`, or in `/var/tmp`.
    ///
    /// # Errors
    /// Fails if that directory is not writable.
    pub fn on_disk() -> Result<Self> {
        let parent = std::env::var_os("DWCP_BENCH_DISK").map_or(PathBuf::from("/var/tmp"), PathBuf::from);
        let path = parent.join(format!("dwcp-bench-{}", std::process::id()));
        fs::create_dir(&path).with_context(|| path.display().to_string())?;
        Ok(Self { path, is_mounted: false })
    }

    /// Keeps `bytes` of free memory backed by the host, for the files to be received. A VM returns free 2 MiB blocks to
    /// its host (free page reporting), and getting them back takes five times as long as filling them. That would
    /// distort each run differently. This function therefore writes the memory once and keeps scattered pages
    /// allocated, so that no block is entirely free.
    ///
    /// # Errors
    /// Fails if there is not enough memory.
    pub fn keep_free(&self, bytes: u64) -> Result<()> {
        const RUN: u64 = 512 << 10;
        const PAGE: u64 = 4096;
        if self.is_mounted {
            // Huge pages need those blocks to be entirely free.
            return Ok(());
        }
        let mut file = File::create(self.path.join("kept-free"))?;
        let (run, runs) = (vec![1; RUN as usize], bytes.div_ceil(RUN));
        (0..runs).try_for_each(|_| file.write_all(&run))?;
        let hole = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
        Ok((0..runs).try_for_each(|at| fallocate(&file, hole, (at * RUN) as i64, (RUN - PAGE) as i64))?)
    }

    /// The equivalent of [`Self::keep_free`] for huge pages, which cannot be held that way. It writes and frees the
    /// pages just before they are needed. The kernel waits two seconds before it returns free pages to the host
    /// (`PAGE_REPORTING_DELAY`, mm/page_reporting.c).
    ///
    /// # Errors
    /// Fails if there is not enough memory.
    pub fn warm_free(&self, bytes: u64) -> Result<()> {
        if self.is_mounted {
            let path = self.path.join("warmed");
            let (mut file, run) = (File::create(&path)?, vec![1; 2 << 20]);
            (0..bytes.div_ceil(run.len() as u64)).try_for_each(|_| file.write_all(&run))?;
            fs::remove_file(path)?;
        }
        Ok(())
    }

    /// The directory's path.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns an empty subdirectory, removing any leftovers.
    ///
    /// # Errors
    /// Any file system error.
    pub fn fresh(&self, name: &str) -> Result<PathBuf> {
        let path = self.path.join(name);
        if path.exists() {
            fs::remove_dir_all(&path)?;
        }
        fs::create_dir_all(&path)?;
        Ok(path)
    }

    /// Returns a subdirectory that is removed when it is dropped, for a measurement that runs next to others.
    ///
    /// # Errors
    /// Any file system error.
    pub fn child(&self, name: &str) -> Result<Self> {
        Ok(Self { path: self.fresh(name)?, is_mounted: false })
    }

    /// Creates an incompressible file.
    ///
    /// # Errors
    /// Fails if there is not enough memory.
    pub fn file(&self, name: &str, bytes: u64) -> Result<PathBuf> {
        let path = self.path.join(name);
        let mut file = File::create(&path)?;
        // Seed by name, so that different files share no content and are not sent as deltas.
        let seed = name.bytes().fold(0x9E37_79B9_7F4A_7C15, |seed: u64, byte| {
            (seed ^ u64::from(byte)).wrapping_mul(0x0100_0000_01B3)
        });
        let mut incompressible = Incompressible(seed | 1);
        let mut left = bytes;
        while left > 0 {
            let block = incompressible.bytes(left.min(1 << 20) as usize);
            file.write_all(&block)?;
            left -= block.len() as u64;
        }
        Ok(path)
    }

    /// Creates a tree of small files, 100 per directory, and returns it with its total size. Sizes are skewed as in
    /// real trees: half are below an eighth of the largest.
    ///
    /// # Errors
    /// Fails if there is not enough memory.
    pub fn tree(&self, name: &str, files: u64, bytes_mean: u64) -> Result<(PathBuf, u64)> {
        let root = self.fresh(name)?;
        let mut incompressible = Incompressible(0xD1B5_4A32_D192_ED03);
        let mut total = 0;
        for index in 0..files {
            let directory = root.join(format!("{:03}", index / 100));
            if index % 100 == 0 {
                fs::create_dir(&directory)?;
            }
            let share = incompressible.next() as f64 / u64::MAX as f64;
            let size = (4.0 * bytes_mean as f64 * share.powi(3)) as usize;
            fs::write(directory.join(format!("{index:05}")), incompressible.bytes(size))?;
            total += size as u64;
        }
        Ok((root, total))
    }

    /// Creates a tree of incompressible files of equal size, 100 per directory.
    ///
    /// # Errors
    /// Fails if there is not enough memory.
    pub fn equal_files(&self, name: &str, files: u64, bytes: u64) -> Result<PathBuf> {
        let mut incompressible = Incompressible(0xA076_1D64_78BD_642F);
        self.equal_files_of(name, (0..files).map(|_| incompressible.bytes(bytes as usize)))
    }

    /// Creates a tree of equal-size files from fragments of the files under `/usr/share`.
    ///
    /// # Errors
    /// Fails if there are too few such files or not enough memory.
    pub fn equal_real_files(&self, name: &str, files: u64, bytes: u64) -> Result<PathBuf> {
        let mut found = Vec::new();
        let mut pending = vec![PathBuf::from("/usr/share")];
        while let Some(directory) = pending.pop() {
            for entry in fs::read_dir(&directory)?.flatten() {
                let metadata = entry.metadata()?;
                if metadata.is_dir() {
                    pending.push(entry.path());
                } else if metadata.is_file() && metadata.len() >= bytes {
                    found.push(entry.path());
                }
            }
        }
        found.sort();
        let mut parts = Vec::new();
        for path in found {
            // Keep any one file from dominating the set.
            let mut file = File::open(path)?.take(PARTS_MAX * bytes);
            let mut part = vec![0; bytes as usize];
            while (parts.len() as u64) < files && file.read_exact(&mut part).is_ok() {
                parts.push(part.clone());
            }
        }
        ensure!(parts.len() as u64 == files, "/usr/share has {} parts of {bytes} bytes", parts.len());
        self.equal_files_of(name, parts.into_iter())
    }

    fn equal_files_of(&self, name: &str, contents: impl Iterator<Item = Vec<u8>>) -> Result<PathBuf> {
        let root = self.fresh(name)?;
        for (index, content) in contents.enumerate() {
            let directory = root.join(format!("{:03}", index / 100));
            if index % 100 == 0 {
                fs::create_dir(&directory)?;
            }
            fs::write(directory.join(format!("{index:05}")), content)?;
        }
        Ok(root)
    }
}

const PARTS_MAX: u64 = 16;

impl Drop for Scratch {
    fn drop(&mut self) {
        // Cleanup is best effort.
        if self.is_mounted {
            drop(Command::new("umount").arg(&self.path).status());
        }
        drop(fs::remove_dir_all(&self.path));
    }
}

/// Verifies that a copy has the same content as its source.
///
/// # Errors
/// Fails if they differ.
pub fn same(source: &Path, copy: &Path) -> Result<()> {
    let digest = |path: &Path| -> Result<blake3::Hash> {
        let mut hasher = blake3::Hasher::new();
        std::io::copy(&mut File::open(path).with_context(|| path.display().to_string())?, &mut hasher)?;
        Ok(hasher.finalize())
    };
    ensure!(digest(source)? == digest(copy)?, "{} differs from {}", copy.display(), source.display());
    Ok(())
}

/// Returns incompressible bytes. `seed` must not be 0.
#[must_use]
pub fn incompressible(length: usize, seed: u64) -> Vec<u8> {
    Incompressible(seed).bytes(length)
}

/// A generator of incompressible bytes. The seed must not be 0.
#[derive(Debug)]
pub struct Incompressible(pub u64);

impl Incompressible {
    fn next(&mut self) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0
    }

    /// Returns the next `length` bytes.
    pub fn bytes(&mut self, length: usize) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(length + 8);
        while bytes.len() < length {
            bytes.extend(self.next().to_le_bytes());
        }
        bytes.truncate(length);
        bytes
    }
}
