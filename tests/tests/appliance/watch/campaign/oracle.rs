//! Compares a mirror with its source by reading both.
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use nix::sys::statfs::{FUSE_SUPER_MAGIC, fstatfs};

use super::disks::FileSystem;

/// The entries by their relative paths. The empty path is the root.
pub(super) type Tree = BTreeMap<String, Entry>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Entry {
    mode: u32,
    /// `None` for a directory.
    content: Option<blake3::Hash>,
    /// Of a file, in seconds and nanoseconds.
    mtime: Option<(i64, i64)>,
}

pub(super) fn read(root: &Path) -> io::Result<Tree> {
    let mut tree = Tree::new();
    let mut pending = vec![String::new()];
    while let Some(path) = pending.pop() {
        let local = root.join(&path);
        let status = local.symlink_metadata()?;
        let mut entry = Entry { mode: status.mode(), content: None, mtime: None };
        if status.is_dir() {
            for child in fs::read_dir(&local)? {
                let name = child?.file_name().to_string_lossy().into_owned();
                // A killed transfer leaves its partial files, which later transfers remove by age.
                if !name.starts_with(".dwcp.") {
                    pending.push(Path::new(&path).join(name).display().to_string());
                }
            }
        } else {
            entry.content = Some(blake3::hash(&read_uncached(&local)?));
            entry.mtime = Some((status.mtime(), status.mtime_nsec()));
        }
        tree.insert(path, entry);
    }
    Ok(tree)
}

/// The kernel caches each spelling of a path on FUSE as a separate file, so the cache may hold an overwritten version.
fn read_uncached(path: &Path) -> io::Result<Vec<u8>> {
    let mut file = File::open(path)?;
    if fstatfs(&file)?.filesystem_type() == FUSE_SUPER_MAGIC {
        posix_fadvise(&file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED)?;
    }
    let mut content = Vec::new();
    file.read_to_end(&mut content)?;
    Ok(content)
}

/// Describes the first difference, if there is one.
pub(super) fn difference(source: &Tree, mirror: &Path, file_system: FileSystem) -> Option<String> {
    let found = match read(mirror) {
        Ok(found) => as_stored(&found, file_system),
        Err(error) => return Some(format!("it cannot be read: {error}")),
    };
    let expected = as_stored(source, file_system);
    let path = expected.keys().chain(found.keys()).find(|path| expected.get(*path) != found.get(*path))?;
    Some(format!("`{path}` is {:?} instead of {:?}", found.get(path), expected.get(path)))
}

/// exFAT has no modes, only coarse times, and either spelling of a name.
fn as_stored(tree: &Tree, file_system: FileSystem) -> Tree {
    if file_system != FileSystem::Exfat {
        return tree.clone();
    }
    let reduced = |entry: &Entry| Entry { mode: 0, content: entry.content, mtime: None };
    tree.iter().map(|(path, entry)| (path.to_lowercase(), reduced(entry))).collect()
}
