//! Incompressible trees and images of particular shapes, their next versions, and the comparison of copies.
use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Context as _, Result, ensure};

use crate::data::{self, Random};

/// Writes a tree, and returns its size. Half of the bytes are in small files, and the others in 16 large ones.
pub fn write_tree(root: &Path, bytes: u64) -> Result<u64> {
    let mut content = Random::new(data::seed_of("tree"));
    let mut write = |name: String, bytes: u64| content.write_file(&root.join(name), bytes).map(|()| bytes);
    let (mut total, mut files) = (0, 0_u64);
    while total < bytes / 2 {
        // The cube of an evenly spread number gives a mean of 32 KiB and a median of 16 KiB.
        let share = (files * 617 % 1_000) as f64 / 1e3;
        total +=
            write(format!("small/{:03}/{files:05}", files / 100), 1 + (131_072.0 * share.powi(3)) as u64)?;
        files += 1;
    }
    let each = bytes.saturating_sub(total) / LARGE_FILES;
    for number in 0..LARGE_FILES {
        total += write(format!("large/{number:02}"), each)?;
    }
    Ok(total)
}

/// Writes files of 1 byte to 8 KiB, a hundred per directory, and returns their total size.
pub fn write_small_files(root: &Path, files: u64) -> Result<u64> {
    let sizes: Vec<u64> = (0..files).map(|number| 1 + number * 617 % 8_192).collect();
    data::write_tree(root, &sizes, data::seed_of("small files"))
}

/// Replaces a file by its next version, and returns the new size. A twentieth of the bytes are overwritten, and a few
/// are inserted in the middle, which shifts the second half.
pub fn write_next_version(path: &Path) -> Result<u64> {
    let mut content = fs::read(path)?;
    let mut new = unique();
    let stride = content.len() / CHANGED_REGIONS;
    for region in content.chunks_exact_mut(stride) {
        new.fill(&mut region[stride / 3..][..stride / 20]);
    }
    let middle = content.len() / 2;
    content.splice(middle..middle, new.next_bytes(INSERTED_BYTES));
    // A new inode leaves the old version intact for a tool that still has it open.
    fs::remove_file(path)?;
    fs::write(path, &content)?;
    Ok(content.len() as u64)
}

/// The paths of all files at or below `root`, sorted.
pub fn files(root: &Path) -> Result<Vec<PathBuf>> {
    let (mut found, mut pending) = (Vec::new(), vec![root.to_owned()]);
    while let Some(path) = pending.pop() {
        if fs::symlink_metadata(&path).with_context(|| path.display().to_string())?.is_dir() {
            for entry in fs::read_dir(&path)? {
                pending.push(entry?.path());
            }
        } else {
            found.push(path);
        }
    }
    found.sort();
    Ok(found)
}

/// A generator with other bytes than all earlier ones, so that an old copy never passes a comparison.
pub fn unique() -> Random {
    static CREATED: AtomicU64 = AtomicU64::new(0);
    Random::new(data::seed_of("unique").wrapping_add(CREATED.fetch_add(1, Ordering::Relaxed)))
}

/// Writes an image that repeats after 3 GiB, so that a file system with reflinks can hold a large one.
pub fn write_image(path: &Path, bytes: u64) -> Result<()> {
    const PERIOD_BYTES: u64 = 3 << 30;
    unique().write_file(path, bytes.min(PERIOD_BYTES))?;
    let mut file = File::options().write(true).open(path)?;
    // copy_file_range(2) refuses a file that is opened for appending.
    file.seek(io::SeekFrom::End(0))?;
    for at in (PERIOD_BYTES..bytes).step_by(PERIOD_BYTES as usize) {
        io::copy(&mut File::open(path)?.take(PERIOD_BYTES.min(bytes - at)), &mut file)?;
    }
    Ok(())
}

/// Overwrites `count` blocks at random aligned offsets, and returns the number of new bytes.
pub fn rewrite_blocks(path: &Path, count: u64, block_bytes: u64) -> Result<u64> {
    let file = File::options().write(true).open(path)?;
    let blocks = file.metadata()?.len() / block_bytes;
    let mut random = unique();
    for _ in 0..count {
        file.write_all_at(&random.next_bytes(block_bytes as usize), random.below(blocks) * block_bytes)?;
    }
    Ok(count * block_bytes)
}

/// Replaces a file by one with `bytes` inserted at each of the ascending offsets, as far as the file reaches.
pub fn insert(path: &Path, offsets: impl IntoIterator<Item = u64>, bytes: usize) -> Result<()> {
    let mut old = File::open(path)?;
    let size = old.metadata()?.len();
    fs::remove_file(path)?;
    let mut new = File::create(path)?;
    let mut copied = 0;
    for offset in offsets.into_iter().take_while(|&offset| offset <= size) {
        copied += io::copy(&mut (&old).take(offset - copied), &mut new)?;
        new.write_all(&unique().next_bytes(bytes))?;
    }
    io::copy(&mut old, &mut new)?;
    Ok(())
}

/// Overwrites files of [`data::write_tree`] in place. Each grows by a byte, so that a quick check cannot miss the change.
pub fn rewrite_files(tree: &Path, indices: impl IntoIterator<Item = u64>) -> Result<()> {
    for index in indices {
        let mut file = File::options().write(true).open(tree.join(name_of(index)))?;
        file.write_all(&unique().next_bytes(file.metadata()?.len() as usize + 1))?;
    }
    Ok(())
}

/// The relative path of a file of [`data::write_tree`].
pub fn name_of(index: u64) -> PathBuf {
    format!("{:03}/{index:05}", index / 100).into()
}

/// Compares some files of [`data::write_tree`] with their copies.
pub fn same_files(source: &Path, copy: &Path, indices: impl IntoIterator<Item = u64>) -> Result<()> {
    indices.into_iter().map(name_of).try_for_each(|name| same(&source.join(&name), &copy.join(&name)))
}

/// Compares a file with its copy. It skips the holes that both have, so a huge sparse file takes little time.
pub fn same(source: &Path, copy: &Path) -> Result<()> {
    let open = |path: &Path| File::open(path).with_context(|| path.display().to_string());
    let files = [open(source)?, open(copy)?];
    let size = files[0].metadata()?.len();
    ensure!(files[1].metadata()?.len() == size, "{} has another size than its source", copy.display());
    let next_data = |file: &File, at: u64| match nix::unistd::lseek(
        file,
        at.cast_signed(),
        nix::unistd::Whence::SeekData,
    ) {
        Err(nix::errno::Errno::ENXIO) => Ok(size),
        result => result.map(i64::cast_unsigned),
    };
    let mut at = 0;
    while at < size {
        at = next_data(&files[0], at)?.min(next_data(&files[1], at)?);
        let length = (size - at).min(1 << 20);
        let read = |file: &File| {
            let mut block = vec![0; length as usize];
            file.read_exact_at(&mut block, at).map(|()| block)
        };
        ensure!(read(&files[0])? == read(&files[1])?, "{} differs from {}", copy.display(), source.display());
        at += length;
    }
    Ok(())
}

const LARGE_FILES: u64 = 16;
const CHANGED_REGIONS: usize = 64;
const INSERTED_BYTES: usize = 1_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_in_a_hole_of_either_file_is_a_difference() {
        let files = [(); 2].map(|()| tempfile::NamedTempFile::new().unwrap());
        files.iter().for_each(|file| file.as_file().set_len(4 << 20).unwrap());
        let [first, second] = files.each_ref().map(|file| file.path());
        same(first, second).unwrap();
        files[1].as_file().write_all_at(b"x", 3 << 20).unwrap();
        assert!(same(first, second).is_err() && same(second, first).is_err());
    }
}
