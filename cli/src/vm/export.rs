//! Lets a transfer read a guest's disk from its export.
use std::fmt;
use std::ops::Range;

use dwcp_fstree::{FileStamp, Provider, ReadAt};
use dwcp_vm::libvirt::Export;
use nix::errno::Errno;

/// A disk that never changes. The procedure checks that after the transfer.
pub(super) struct Frozen {
    export: Export,
    /// No two exports get the same mtime, so that nothing which was cached for one applies to another.
    opened_ms: u64,
}

impl Frozen {
    pub(super) fn new(export: Export) -> Self {
        Self { export, opened_ms: super::now_ms() }
    }
}

impl ReadAt for Frozen {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<usize, Errno> {
        self.export
            .read_at(buffer, offset)
            .map_err(|error| error.raw_os_error().map_or(Errno::EIO, Errno::from_raw))
    }
}

impl Provider for Frozen {
    fn stamp(&self) -> Result<FileStamp, Errno> {
        let opened_ms = self.opened_ms.cast_signed();
        let time = (opened_ms / 1000, opened_ms % 1000 * 1_000_000);
        Ok(FileStamp {
            device: 0,
            inode: 0,
            size: self.export.bytes().cast_signed(),
            mtime: time,
            ctime: time,
        })
    }

    fn next_data(&self, offset: u64) -> Option<Range<u64>> {
        self.export.data_in(offset..u64::MAX).next()
    }
}

impl fmt::Debug for Frozen {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Frozen").finish_non_exhaustive()
    }
}
