//! Incompressible files and trees. The content comes from the kernel, which is fast even if the benchmark is an
//! unoptimised build.
use std::fs::{self, File};
use std::io::Read as _;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use dwcp_benches::scratch::Scratch;

pub(crate) fn file(scratch: &Scratch, bytes: u64) -> Result<PathBuf> {
    let path = scratch.path().join("source");
    std::io::copy(&mut File::open(RANDOM)?.take(bytes), &mut File::create(&path)?)?;
    Ok(path)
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
