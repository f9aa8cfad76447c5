//! A temporary directory in memory or on disk, removed on drop, and generators for benchmark data.
use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Context as _, Result, ensure};
use nix::fcntl::{FallocateFlags, fallocate};

use super::payload;
use crate::data;
use crate::mount::Mount;

/// A directory on tmpfs, or on the disk that a benchmark measures.
pub struct Scratch {
    path: PathBuf,
    huge_pages: Option<Mount>,
}

impl Scratch {
    /// Creates an empty directory. With `DWCP_BENCH_HUGE=1` it uses huge pages, which requires root. With tmpfs's
    /// default small pages, allocating a new file's pages takes longer than writing its bytes.
    pub fn new() -> Result<Self> {
        let mut scratch = Self::inside(Path::new("/dev/shm"))?;
        if std::env::var_os("DWCP_BENCH_HUGE").is_some_and(|value| value == "1") {
            scratch.huge_pages =
                Some(Mount::new("tmpfs", "none", scratch.path.clone(), "huge=always,size=90%")?);
        }
        Ok(scratch)
    }

    /// Creates an empty directory in `DWCP_BENCH_DISK`, or in `/var/tmp`.
    pub fn on_disk() -> Result<Self> {
        Self::inside(Path::new(&std::env::var_os("DWCP_BENCH_DISK").unwrap_or("/var/tmp".into())))
    }

    /// Creates an empty subdirectory that is removed when it is dropped.
    pub fn child(&self) -> Result<Self> {
        Self::inside(&self.path)
    }

    fn inside(parent: &Path) -> Result<Self> {
        static CREATED: AtomicU64 = AtomicU64::new(0);
        let number = CREATED.fetch_add(1, Ordering::Relaxed);
        // The name is short, because the path of a Unix socket has at most 107 bytes.
        let path = parent.join(format!("dwcp-{}-{number}", std::process::id()));
        fs::create_dir(&path).with_context(|| path.display().to_string())?;
        Ok(Self { path, huge_pages: None })
    }

    /// Keeps `bytes` of free memory backed by the host, for the files to be received. A VM returns free 2 MiB blocks to
    /// its host (free page reporting), and getting them back takes five times as long as filling them. That would
    /// distort each run differently. This function therefore writes the memory once and keeps scattered pages
    /// allocated, so that no block is entirely free.
    pub fn keep_free(&self, bytes: u64) -> Result<()> {
        const RUN: u64 = 512 << 10;
        const PAGE: u64 = 4096;
        if self.huge_pages.is_some() {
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
    pub fn warm_free(&self, bytes: u64) -> Result<()> {
        if self.huge_pages.is_some() {
            let path = self.path.join("warmed");
            let (mut file, run) = (File::create(&path)?, vec![1; 2 << 20]);
            (0..bytes.div_ceil(run.len() as u64)).try_for_each(|_| file.write_all(&run))?;
            fs::remove_file(path)?;
        }
        Ok(())
    }

    /// The directory's path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns an empty subdirectory, removing any leftovers.
    pub fn fresh(&self, name: &str) -> Result<PathBuf> {
        let path = self.path.join(name);
        if path.exists() {
            fs::remove_dir_all(&path)?;
        }
        fs::create_dir_all(&path)?;
        Ok(path)
    }

    /// Creates an incompressible file. Files with different names share no content, so they are not sent as deltas.
    pub fn file(&self, name: &str, bytes: u64) -> Result<PathBuf> {
        let path = self.path.join(name);
        data::write_file(&path, bytes, data::seed_of(name))?;
        Ok(path)
    }

    /// Creates a tree with [`data::skewed_sizes`], and returns it with its total size.
    pub fn tree(&self, name: &str, files: u64, bytes_mean: u64) -> Result<(PathBuf, u64)> {
        let root = self.fresh(name)?;
        let bytes =
            data::write_tree(&root, &data::skewed_sizes(files as usize, bytes_mean, 0), data::seed_of(name))?;
        Ok((root, bytes))
    }

    /// Creates a tree of incompressible files of equal size.
    pub fn equal_files(&self, name: &str, files: u64, bytes: u64) -> Result<PathBuf> {
        let root = self.fresh(name)?;
        data::write_tree(&root, &vec![bytes; files as usize], data::seed_of(name))?;
        Ok(root)
    }

    /// Creates a tree of equal-size files from fragments of the files under `/usr/share`.
    pub fn equal_real_files(&self, name: &str, files: u64, bytes: u64) -> Result<PathBuf> {
        let mut found = payload::files(Path::new("/usr/share"))?;
        found.retain(|path| path.symlink_metadata().is_ok_and(|file| file.is_file() && file.len() >= bytes));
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
        let root = self.equal_files(name, files, 0)?;
        (0..).zip(parts).try_for_each(|(index, part)| fs::write(root.join(payload::name_of(index)), part))?;
        Ok(root)
    }
}

const PARTS_MAX: u64 = 16;

impl Drop for Scratch {
    fn drop(&mut self) {
        drop(self.huge_pages.take());
        // Cleanup is best effort.
        drop(fs::remove_dir_all(&self.path));
    }
}
