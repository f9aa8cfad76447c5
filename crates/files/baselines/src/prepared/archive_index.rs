//! The index of a baseline's gzip and zip data. It is built only when a network path is first slow enough to make
//! unpacking worthwhile, and only for the members that the file being sent has changed.
use std::ops::Range;
use std::sync::{OnceLock, PoisonError, RwLock};

use dwcp_compression::{ArchiveBaseline, ArchiveIndex, ArchiveMembers, ChangedMembers};
use dwcp_fstree::Content;

use super::PreparedBaseline;
use crate::FilePrefix;

/// The lazily built archive index.
#[derive(Default)]
pub(crate) struct LazyArchiveIndex(OnceLock<ChangedArchives>);

struct ChangedArchives {
    /// The ranges of the file being sent that are worth unpacking.
    target: ArchiveMembers,
    index: RwLock<ArchiveIndex>,
}

impl PreparedBaseline {
    /// Whether the baseline is a local archive, whose compressed bytes say little about similarity.
    #[must_use]
    pub fn is_archive(&self) -> bool {
        self.baseline().is_some_and(|baseline| ArchiveIndex::is_archive(baseline))
    }

    /// Whether at least an eighth of a chunk of `source` is gzip or zip data that may match the baseline once it is
    /// unpacked. `source` is `None` for a stream.
    pub(crate) fn has_changed_archive(&self, source: Option<&Content>, chunk: &Range<u64>) -> bool {
        let Some(baseline) = self.baseline() else { return false };
        let changed = self.unpacked.0.get_or_init(|| {
            let source = source.map(|file| FilePrefix { file, length: file.size() });
            let changed = ChangedMembers::between(baseline, source.as_ref().map(|source| source as _));
            ChangedArchives { target: changed.target, index: ArchiveIndex::new(&changed.baseline).into() }
        });
        changed.target.bytes_within(chunk) > (chunk.end - chunk.start) / 8
    }

    /// Indexes the next part of the baseline and calls `encode`. Call [`Self::has_changed_archive`] first.
    ///
    /// Chunks wait for the index, because it is built several times faster than a slow path would carry them. It grows
    /// by a bounded step for each chunk, so it stays ahead of the chunks and no call blocks for long.
    pub(crate) fn with_archive<T>(&self, encode: impl FnOnce(ArchiveBaseline<'_>) -> Option<T>) -> Option<T> {
        let (baseline, index) = (self.baseline()?, &self.unpacked.0.get()?.index);
        let read = || index.read().unwrap_or_else(PoisonError::into_inner);
        if !read().is_complete() {
            let extended = index.write().unwrap_or_else(PoisonError::into_inner).extend(baseline, STEP_BYTES);
            extended.inspect_err(|error| self.on_read_error(baseline, error)).ok()?;
        }
        encode(ArchiveBaseline { baseline, index: &read() })
    }
}

/// Bytes that are indexed before each chunk, which takes a fraction of a second.
const STEP_BYTES: usize = 32 << 20;
