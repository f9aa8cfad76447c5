//! Chooses the file system for a spill file, and enforces the limits on its size.
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;

use dwcp_sys::fs::{PRIVATE, has_room, unnamed_file};
use dwcp_sys::{limits, state_files};
use nix::sys::memfd::{MFdFlags, memfd_create};
use nix::sys::statfs::{TMPFS_MAGIC, fstatfs};
use nix::sys::statvfs::fstatvfs;

/// An append-only file without a name.
#[derive(Debug)]
pub(super) struct SpillFile {
    file: File,
    length: u64,
    /// The limit on the length if the file is a memfd. On a file system, the free space is the limit.
    length_max: Option<u64>,
}

impl SpillFile {
    /// Creates a file for at least `bytes` in a node's state directory. If no file system has the space, the file is a
    /// memfd of a few times `memory_max`, because a job that deletes may be the one that is to free the disk.
    pub(super) fn create(state: Option<&Path>, bytes: u64, memory_max: usize) -> io::Result<Self> {
        let state = state.ok_or(io::ErrorKind::OutOfMemory)?;
        Self::choose(candidates(state), bytes, memory_max)
    }

    /// As [`Self::create`], for a command, which has no state directory.
    pub(super) fn create_temporary(bytes: u64, memory_max: usize) -> io::Result<Self> {
        Self::choose(vec![unnamed_file(&std::env::temp_dir()), in_var_tmp()], bytes, memory_max)
    }

    /// Creates a memfd of a few times `memory_max`.
    pub(super) fn create_in_memory(memory_max: usize) -> io::Result<Self> {
        Self::choose(Vec::new(), 0, memory_max)
    }

    fn choose(candidates: Vec<io::Result<File>>, bytes: u64, memory_max: usize) -> io::Result<Self> {
        let has_space = |file: &File| fstatvfs(file).is_ok_and(|disk| has_room(&disk, bytes));
        let is_in_memory =
            |file: &File| fstatfs(file).is_ok_and(|disk| disk.filesystem_type() == TMPFS_MAGIC);
        if let Some(file) = candidates.into_iter().flatten().filter(has_space).min_by_key(is_in_memory) {
            return Ok(Self { file, length: 0, length_max: None });
        }
        let length_max = memory_max as u64 * FALLBACK_FACTOR;
        if bytes > length_max {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let file = memfd_create(c"dwcp-spill", MFdFlags::MFD_CLOEXEC)?.into();
        Ok(Self { file, length: 0, length_max: Some(length_max) })
    }

    /// Appends all of `bytes`, or nothing.
    pub(super) fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        let length = self.length + bytes.len() as u64;
        let fits = match self.length_max {
            Some(length_max) => length <= length_max,
            // A peer controls the number of records, and the disk is shared with other state.
            None => has_room(&fstatvfs(&self.file)?, bytes.len() as u64),
        };
        if !fits {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.file.write_all_at(bytes, self.length)?;
        self.length = length;
        Ok(())
    }

    pub(super) fn length(&self) -> u64 {
        self.length
    }

    pub(super) fn into_file(self) -> File {
        self.file
    }

    /// Replaces the content of `buffer` with up to `bytes` from the offset `start`. An error leaves it empty.
    pub(super) fn read(&self, start: u64, bytes: usize, buffer: &mut Vec<u8>) -> io::Result<()> {
        buffer.resize(self.length.saturating_sub(start).min(bytes as u64) as usize, 0);
        self.file.read_exact_at(buffer, start).inspect_err(|_| buffer.clear())
    }

    /// Makes all further reads fail.
    #[cfg(test)]
    pub(super) fn damage(&self) {
        self.file.set_len(0).unwrap();
    }
}

/// A file in each possible directory, in the order of preference.
fn candidates(state: &Path) -> Vec<io::Result<File>> {
    let Some(temporary) = state.ancestors().take_while(|path| state_files::is_in_memory(path)).last() else {
        return vec![state_files::unnamed(state)];
    };
    // A temporary node may have its directory on tmpfs, or have none.
    vec![state_files::unnamed(temporary), in_var_tmp()]
}

/// Other users can write to /var/tmp, so the file must never have a name there.
fn in_var_tmp() -> io::Result<File> {
    let mut options = File::options();
    options.read(true).write(true).mode(PRIVATE).custom_flags(nix::libc::O_TMPFILE).open("/var/tmp")
}

/// Lowers the memory of one store under `ulimit -v` or `ulimit -d`.
pub(super) fn within_limits(memory_max: usize) -> usize {
    (memory_max as u64).min(limits::mapped_bytes() / 64) as usize
}

/// Without disk space, a store may take this many times its usual memory.
pub(super) const FALLBACK_FACTOR: u64 = 16;
/// The size of sequential reads and writes.
pub(super) const BUFFER_BYTES: usize = 128 << 10;
