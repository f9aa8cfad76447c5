//! Spreads work on many small files over a [`Window`], in runs of consecutive files. The files of a run share a
//! [`TreeReader`], so their directory is opened once.
use dwcp_fstree::{Operation, TreeReader, Window};
use nix::fcntl::AtFlags;
use nix::sys::stat::{fstat, fstatat};

/// The window of a tree's file system. `top` is the first component of its entries, if they share one. It may be a mount
/// point.
pub(crate) fn window_of(reader: &TreeReader, top: &[u8]) -> Window {
    let status = reader.nearest_directory().and_then(|directory| {
        fstatat(&directory, top, AtFlags::AT_SYMLINK_NOFOLLOW).or_else(|_| fstat(&directory)).ok()
    });
    Window::of(status.map_or(0, |status| status.st_dev))
}

/// The number of files in a run. Opening a directory costs as much as ten small files, because the reader checks its
/// ancestors. On slow storage, overlapping the files matters more than that.
pub(crate) fn run_length(window: &Window) -> usize {
    if window.is_slow() { 4 } else { 128 }
}

/// Calls `read` for all items, and returns the results in their order.
pub(crate) fn map<T: Send, R: Send>(
    window: &Window,
    reader: &TreeReader,
    items: &mut [T],
    read: impl Fn(&mut TreeReader, &mut T) -> R + Sync,
) -> Vec<R> {
    let read_run = |run: &mut [T]| {
        let mut reader = reader.clone();
        run.iter_mut().map(|item| read(&mut reader, item)).collect::<Vec<R>>()
    };
    let length = run_length(window);
    if items.len() <= length {
        return read_run(items);
    }
    window.map(Operation::Read, items.chunks_mut(length).collect(), read_run).into_iter().flatten().collect()
}
