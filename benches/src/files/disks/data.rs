//! Incompressible files and trees. The content comes from the kernel, which is fast even if the benchmark is an
//! unoptimised build.
use std::fs::{self, File};
use std::io::Read as _;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use dwcp_benches::scratch::{Scratch, same};
use dwcp_benches::setting;
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};

/// A file or tree that a row sends repeatedly.
pub(crate) struct Source {
    pub(crate) path: PathBuf,
    pub(crate) bytes: u64,
    kind: Kind,
}

enum Kind {
    CachedFile,
    ColdFile,
    Tree { files: u64 },
}

impl Source {
    pub(crate) fn cached_file(scratch: &Scratch) -> Result<Self> {
        let path = directory(scratch)?.join("file");
        let bytes = std::io::copy(&mut File::open(RANDOM)?.take(file_bytes()), &mut File::create(&path)?)?;
        Ok(Self { path, bytes, kind: Kind::CachedFile })
    }

    pub(crate) fn cold_file(scratch: &Scratch) -> Result<Self> {
        Ok(Self { kind: Kind::ColdFile, ..Self::cached_file(scratch)? })
    }

    /// Files of up to 48 KB with a mean of 12 KB.
    pub(crate) fn small_files(scratch: &Scratch) -> Result<Self> {
        let files = setting("DWCP_BENCH_FILES", 20_000);
        let size_of = |index| 4 * small_size(index);
        let path = tree(scratch, "sources/tree", files, size_of)?;
        Ok(Self { path, bytes: (0..files).map(size_of).sum(), kind: Kind::Tree { files } })
    }

    /// Gives each run the same state of the page cache.
    pub(crate) fn prepare(&self) -> Result<()> {
        let mut file = File::open(&self.path)?;
        match self.kind {
            Kind::CachedFile => {
                std::io::copy(&mut file, &mut std::io::sink())?;
            }
            Kind::ColdFile => {
                file.sync_all()?;
                posix_fadvise(&file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED)?;
            }
            Kind::Tree { .. } => {}
        }
        Ok(())
    }

    /// Checks the copy in a directory.
    pub(crate) fn verify(&self, directory: &Path) -> Result<()> {
        match self.kind {
            Kind::CachedFile | Kind::ColdFile => same(&self.path, &directory.join("file")),
            Kind::Tree { files } => same_files(&self.path, &directory.join("tree"), 0..files),
        }
    }
}

/// The directory of every [`Source`].
pub(crate) fn directory(scratch: &Scratch) -> Result<PathBuf> {
    let path = scratch.path().join("sources");
    fs::create_dir_all(&path)?;
    Ok(path)
}

pub(crate) fn file_bytes() -> u64 {
    setting("DWCP_BENCH_MIB", 1024) << 20
}

/// Creates `files` files, 100 per directory. `size_of` gives the size for each index.
pub(crate) fn tree(
    scratch: &Scratch,
    name: &str,
    files: u64,
    size_of: impl Fn(u64) -> u64,
) -> Result<PathBuf> {
    let root = scratch.fresh(name)?;
    (0..files.div_ceil(100))
        .try_for_each(|directory| fs::create_dir(root.join(format!("{directory:03}"))))?;
    write(&root, 0..files, size_of)?;
    Ok(root)
}

/// Sizes up to 12 KB with a mean of 3 KB. As in real trees, most are small: the median is 1.5 KB.
pub(crate) fn small_size(index: u64) -> u64 {
    let share = index.wrapping_mul(0x9E37_79B9_7F4A_7C15) as f64 / u64::MAX as f64;
    (12_000.0 * share.powi(3)) as u64
}

/// Gives files of a tree new content. Existing files are overwritten in place, and must not shrink.
pub(crate) fn write(
    tree: &Path,
    indices: impl Iterator<Item = u64>,
    size_of: impl Fn(u64) -> u64,
) -> Result<()> {
    let mut random = File::open(RANDOM)?;
    for index in indices {
        let mut content = vec![0; size_of(index) as usize];
        random.read_exact(&mut content)?;
        let mut file =
            File::options().write(true).create(true).truncate(false).open(tree.join(name_of(index)))?;
        std::io::Write::write_all(&mut file, &content)?;
    }
    Ok(())
}

pub(crate) fn same_files(source: &Path, copy: &Path, indices: impl Iterator<Item = u64>) -> Result<()> {
    for name in indices.map(name_of) {
        ensure!(fs::read(source.join(&name))? == fs::read(copy.join(&name))?, "the copy of {name} differs");
    }
    Ok(())
}

fn name_of(index: u64) -> String {
    format!("{:03}/{index:05}", index / 100)
}

const RANDOM: &str = "/dev/urandom";
