//! The index of a baseline that is a compressed archive. It is built only when a network path is first slow enough to
//! make decompression worthwhile.
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread;

use dwcp_hde::{ArchiveBaseline, ArchiveIndex, Baseline};

use super::PreparedBaseline;

/// The lazily built archive index.
#[derive(Default)]
pub(crate) struct LazyArchiveIndex {
    is_begun: AtomicBool,
    map: OnceLock<ArchiveIndex>,
}

impl PreparedBaseline {
    /// Whether the baseline is a local archive, whose compressed bytes say little about similarity.
    #[must_use]
    pub fn is_archive(&self) -> bool {
        self.baseline().is_some_and(|baseline| ArchiveIndex::is_archive(baseline))
    }

    /// Returns the archive with its index. Returns `None` for other baselines, and while a background thread is still
    /// indexing a large archive.
    pub(crate) fn archive(self: &Arc<Self>) -> Option<ArchiveBaseline<'_>> {
        let baseline = self.baseline()?;
        if !self.unpacked.is_begun.swap(true, Ordering::Relaxed) && self.is_archive() {
            if baseline.length() <= INLINE_BYTES_MAX {
                self.build_archive_index();
            } else {
                let against = Arc::clone(self);
                if let Err(error) = thread::Builder::new()
                    .name("archive-map".into())
                    .spawn(move || against.build_archive_index())
                {
                    tracing::warn!(%error, "cannot start the indexing thread; comparing an archive without decompressing it");
                }
            }
        }
        Some(ArchiveBaseline { baseline, index: self.unpacked.map.get()? })
    }

    fn build_archive_index(&self) {
        let Some(baseline) = self.baseline() else { return };
        match ArchiveIndex::build(baseline) {
            Ok(map) => drop(self.unpacked.map.get_or_init(|| map)),
            Err(error) => self.on_read_error(baseline, &error),
        }
    }
}

/// Largest archive that a worker indexes itself. This takes as long as loading and indexing the largest in-memory
/// baseline.
const INLINE_BYTES_MAX: u64 = 8 << 20;
