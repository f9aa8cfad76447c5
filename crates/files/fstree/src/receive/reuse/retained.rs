//! Keeps files open that the job is about to replace. In a rotation or a swap, a later entry needs their content.
use std::collections::VecDeque;
use std::os::fd::OwnedFd;

use dwcp_sys::limits;
use nix::sys::stat::FileStat;
use nix::sys::statvfs::fstatvfs;

use crate::destination::descriptors::Permit;

/// The retained files, oldest first.
#[derive(Debug, Default)]
pub(super) struct Retained(VecDeque<RetainedFile>);

#[derive(Debug)]
struct RetainedFile {
    path: Vec<u8>,
    file: OwnedFd,
    stat: FileStat,
    _permit: Option<Permit>,
}

impl Retained {
    /// Retains a file, unless its blocks may be needed for new files.
    pub(super) fn insert(&mut self, path: &[u8], file: OwnedFd, stat: FileStat) {
        let free =
            fstatvfs(&file).map_or(0, |disk| disk.blocks_available().saturating_mul(disk.fragment_size()));
        let sizes =
            self.0.iter().map(|retained| retained.stat.st_size).fold(stat.st_size, i64::saturating_add);
        if sizes.unsigned_abs() > free / FREE_SPACE_DIVISOR {
            return;
        }
        let permit = Permit::take();
        if self.0.len()
            >= if permit.is_some() { FILES_MAX } else { limits::descriptors(FILES_WITHOUT_PERMIT) }
        {
            self.0.pop_front();
        }
        self.0.push_back(RetainedFile { path: path.to_vec(), file, stat, _permit: permit });
    }

    /// The file that had this path, with its status at that time.
    pub(super) fn get(&self, path: &[u8]) -> Option<(OwnedFd, FileStat)> {
        let retained = self.0.iter().find(|retained| retained.path == path)?;
        Some((retained.file.try_clone().ok()?, retained.stat))
    }

    pub(super) fn release(&mut self, path: &[u8]) {
        self.0.retain(|retained| retained.path != path);
    }
}

const FILES_MAX: usize = 1024;
const FILES_WITHOUT_PERMIT: usize = 32;
/// The retained files may take this fraction of the free space.
const FREE_SPACE_DIVISOR: u64 = 4;
