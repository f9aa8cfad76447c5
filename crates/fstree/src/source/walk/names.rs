//! The order in which a walk visits the names of a directory. It decides which name of a file with hard links is
//! transferred, and which ones are linked.
use nix::dir::{Dir, Entry, Type};
use nix::errno::Errno;

/// The order of a directory's names.
#[derive(Debug)]
pub(super) enum Names {
    /// As the file system returns them.
    Unsorted,
    /// As in rsync: by their bytes, with directories last. It holds the rest of the current batch, in reverse order.
    Sorted(Vec<Result<Entry, Errno>>),
}

impl Names {
    pub(super) fn next(&mut self, directory: &mut Dir) -> Option<Result<Entry, Errno>> {
        let Self::Sorted(batch) = self else { return next_name(directory) };
        if batch.is_empty() {
            while batch.len() < BATCH_NAMES_MAX && !matches!(batch.last(), Some(Err(_))) {
                let Some(name) = next_name(directory) else { break };
                batch.push(name);
            }
            batch.sort_unstable_by(|one, other| rank(other).cmp(&rank(one)));
        }
        let name = batch.pop();
        // The batches of all ancestors stay in memory, so each one releases the space of its visited names.
        if batch.len() < batch.capacity() / 4 {
            batch.shrink_to_fit();
        }
        name
    }
}

/// An error ends the directory, so it follows the names.
fn rank(name: &Result<Entry, Errno>) -> (u8, &[u8]) {
    match name {
        Ok(entry) => ((entry.file_type() == Some(Type::Directory)).into(), entry.file_name().to_bytes()),
        Err(_) => (2, b""),
    }
}

pub(super) fn next_name(directory: &mut Dir) -> Option<Result<Entry, Errno>> {
    let mut names = directory.iter();
    let next = names.next();
    // Dropping the iterator would rewind the directory.
    std::mem::forget(names);
    next
}

/// A batch takes about 1 MB. A larger directory is sorted only within each batch.
const BATCH_NAMES_MAX: usize = 4096;
