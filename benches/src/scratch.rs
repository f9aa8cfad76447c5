//! A directory in memory, gone with its owner, and the data that benches move.
use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use nix::fcntl::{FallocateFlags, fallocate};

/// A directory on tmpfs.
#[derive(Debug)]
pub struct Scratch {
    path: PathBuf,
    /// A tmpfs of its own is mounted there.
    is_mounted: bool,
}

impl Scratch {
    /// A new, empty one. With `DWCP_BENCH_HUGE=1` its files have huge pages, which only root can ask for: small ones,
    /// which tmpfs has otherwise, cost whoever writes a new file more time than the bytes do.
    ///
    /// # Errors
    /// `/dev/shm` cannot be written, or nothing mounted there.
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

    /// Has so many bytes of free memory stay with this machine, for the files that arrive. A virtual one gives free blocks
    /// of 2 MiB back to its host (free page reporting), and waits five times as long for them as it takes to fill them: that
    /// would be measured, and differently in each run. So they are written once, and a page here and there is kept.
    ///
    /// # Errors
    /// The memory does not suffice.
    pub fn keep_free(&self, bytes: u64) -> Result<()> {
        const RUN: u64 = 512 << 10;
        const PAGE: u64 = 4096;
        if self.is_mounted {
            // Huge pages need such blocks whole.
            return Ok(());
        }
        let mut file = File::create(self.path.join("kept-free"))?;
        let (run, runs) = (vec![1; RUN as usize], bytes.div_ceil(RUN));
        (0..runs).try_for_each(|_| file.write_all(&run))?;
        let hole = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
        Ok((0..runs).try_for_each(|at| fallocate(&file, hole, (at * RUN) as i64, (RUN - PAGE) as i64))?)
    }

    /// The same for huge pages, none of which can be kept: they are written and freed just before they are needed. The
    /// kernel waits two seconds before it reports them (`PAGE_REPORTING_DELAY`, mm/page_reporting.c).
    ///
    /// # Errors
    /// The memory does not suffice.
    pub fn warm_free(&self, bytes: u64) -> Result<()> {
        if self.is_mounted {
            let path = self.path.join("warmed");
            let (mut file, run) = (File::create(&path)?, vec![1; 2 << 20]);
            (0..bytes.div_ceil(run.len() as u64)).try_for_each(|_| file.write_all(&run))?;
            fs::remove_file(path)?;
        }
        Ok(())
    }

    /// Where it is.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Removes what a run left in a sub-directory, and makes it anew.
    ///
    /// # Errors
    /// As the file system says.
    pub fn fresh(&self, name: &str) -> Result<PathBuf> {
        let path = self.path.join(name);
        if path.exists() {
            fs::remove_dir_all(&path)?;
        }
        fs::create_dir_all(&path)?;
        Ok(path)
    }

    /// A file of bytes that no codec shortens.
    ///
    /// # Errors
    /// The memory does not suffice.
    pub fn file(&self, name: &str, bytes: u64) -> Result<PathBuf> {
        let path = self.path.join(name);
        let mut file = File::create(&path)?;
        // Files of different names have nothing in common: differences would be sent otherwise.
        let seed = name.bytes().fold(0x9E37_79B9_7F4A_7C15, |seed: u64, byte| {
            (seed ^ u64::from(byte)).wrapping_mul(0x0100_0000_01B3)
        });
        let mut noise = Noise(seed | 1);
        let mut left = bytes;
        while left > 0 {
            let block = noise.bytes(left.min(1 << 20) as usize);
            file.write_all(&block)?;
            left -= block.len() as u64;
        }
        Ok(path)
    }

    /// A tree of small files, a hundred to a directory; returns their bytes. Sizes are as skewed as those of real
    /// trees: half of them are below an eighth of the largest.
    ///
    /// # Errors
    /// The memory does not suffice.
    pub fn tree(&self, name: &str, files: u64, bytes_mean: u64) -> Result<(PathBuf, u64)> {
        let root = self.fresh(name)?;
        let mut noise = Noise(0xD1B5_4A32_D192_ED03);
        let mut total = 0;
        for index in 0..files {
            let directory = root.join(format!("{:03}", index / 100));
            if index % 100 == 0 {
                fs::create_dir(&directory)?;
            }
            let share = noise.next() as f64 / u64::MAX as f64;
            let size = (4.0 * bytes_mean as f64 * share.powi(3)) as usize;
            fs::write(directory.join(format!("{index:05}")), noise.bytes(size))?;
            total += size as u64;
        }
        Ok((root, total))
    }

    /// A tree of files of one size, a hundred to a directory, that nothing makes smaller.
    ///
    /// # Errors
    /// The memory does not suffice.
    pub fn equal_files(&self, name: &str, files: u64, bytes: u64) -> Result<PathBuf> {
        let mut noise = Noise(0xA076_1D64_78BD_642F);
        self.equal_files_of(name, (0..files).map(|_| noise.bytes(bytes as usize)))
    }

    /// The same of what this machine has below `/usr/share`: its files, cut up.
    ///
    /// # Errors
    /// There are too few of them, or the memory does not suffice.
    pub fn equal_real_files(&self, name: &str, files: u64, bytes: u64) -> Result<PathBuf> {
        let mut found = Vec::new();
        let mut folders = vec![PathBuf::from("/usr/share")];
        while let Some(folder) = folders.pop() {
            for entry in fs::read_dir(&folder)?.flatten() {
                let metadata = entry.metadata()?;
                if metadata.is_dir() {
                    folders.push(entry.path());
                } else if metadata.is_file() && metadata.len() >= bytes {
                    found.push(entry.path());
                }
            }
        }
        found.sort();
        let mut parts = Vec::new();
        for path in found {
            // No file is to be most of it.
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
        // Nothing can be done about what cannot be removed.
        if self.is_mounted {
            drop(Command::new("umount").arg(&self.path).status());
        }
        drop(fs::remove_dir_all(&self.path));
    }
}

/// Checks that a copy has the bytes of its source.
///
/// # Errors
/// It has not.
pub fn same(source: &Path, copy: &Path) -> Result<()> {
    let digest = |path: &Path| -> Result<blake3::Hash> {
        let mut hasher = blake3::Hasher::new();
        std::io::copy(&mut File::open(path).with_context(|| path.display().to_string())?, &mut hasher)?;
        Ok(hasher.finalize())
    };
    ensure!(digest(source)? == digest(copy)?, "{} is not {}", copy.display(), source.display());
    Ok(())
}

/// Bytes that no codec shortens, by a seed that is not 0.
#[must_use]
pub fn noise(length: usize, seed: u64) -> Vec<u8> {
    Noise(seed).bytes(length)
}

/// Bytes that no codec shortens, from a seed that is not 0.
#[derive(Debug)]
pub struct Noise(pub u64);

impl Noise {
    fn next(&mut self) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0
    }

    /// So many more.
    pub fn bytes(&mut self, length: usize) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(length + 8);
        while bytes.len() < length {
            bytes.extend(self.next().to_le_bytes());
        }
        bytes.truncate(length);
        bytes
    }
}
