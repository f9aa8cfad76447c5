//! The interface of a source that has no file descriptor.
use std::fmt::Debug;
use std::ops::Range;

use nix::errno::Errno;

use super::extents::Extent;
use super::read_at::ReadAt;
use super::stamp::FileStamp;

/// Supplies the content of one regular file. Several threads call it at the same time. Every call may block, because no
/// worker makes one.
pub trait Provider: ReadAt + Debug + Send + Sync {
    /// The status of the current version. The ctime must change before a read can return other bytes, and may be a mere
    /// counter. The mtime should change too, because the quick check relies on it. Sources with the same device number
    /// share their threads, so they stall together.
    ///
    /// # Errors
    /// The storage's error.
    fn stamp(&self) -> Result<FileStamp, Errno>;

    /// The first range from `offset` on that may have data, or `None` if only zeros follow. If the provider cannot find
    /// that out, it must report data.
    fn next_data(&self, offset: u64) -> Option<Range<u64>> {
        Some(offset..u64::MAX)
    }
}

/// As [`holes`](super::extents::holes), for a provider.
pub(super) fn data_extents(provider: &dyn Provider, size: u64, alignment: u64) -> Vec<Extent> {
    let mut extents: Vec<Extent> = Vec::new();
    let mut searched = 0;
    while searched < size
        && let Some(data) = provider.next_data(searched).filter(|data| data.start < size)
    {
        // Each round advances by at least one byte, whatever the provider reports.
        let start = data.start.max(searched);
        let end = data.end.clamp(start + 1, size).next_multiple_of(alignment).min(size);
        let offset = start - start % alignment;
        match extents.last_mut() {
            // The widened range touches the previous one.
            Some(last) if offset == searched => last.length = end - last.offset,
            Some(_) | None => extents.push(Extent { offset, length: end - offset }),
        }
        searched = end;
    }
    extents
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::memory::MemoryProvider;

    #[test]
    fn extents_are_widened_merged_and_clipped() {
        const UNIT: u64 = 64 << 10;
        let mut bytes = vec![0; 5 * UNIT as usize + 9];
        for offset in [UNIT + 9000, 3 * UNIT - 1, 5 * UNIT] {
            bytes[offset as usize] = 1;
        }
        let found = data_extents(&MemoryProvider::new(bytes), 5 * UNIT + 9, UNIT);
        assert_eq!(
            found,
            [Extent { offset: UNIT, length: 2 * UNIT }, Extent { offset: 5 * UNIT, length: 9 }]
        );
    }
}
