//! The map of a baseline that is an archive. It is drawn when a path is first slow enough for that, and never otherwise.
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread;

use dwcp_hde::{ArchiveMap, Baseline};

use super::Against;

/// Where the map is, once there is one.
#[derive(Default)]
pub(super) struct Unpacked {
    is_begun: AtomicBool,
    map: OnceLock<ArchiveMap>,
}

impl Against {
    /// Whether the baseline is here and an archive, in which what is not unpacked says little.
    #[must_use]
    pub fn is_archive(&self) -> bool {
        self.baseline().is_some_and(|baseline| ArchiveMap::is_for(baseline))
    }

    /// Such a baseline with its map. None for others, and while that of a large one is drawn beside the workers.
    pub(super) fn archive(self: &Arc<Self>) -> Option<(&dyn Baseline, &ArchiveMap)> {
        let baseline = self.baseline()?;
        if !self.unpacked.is_begun.swap(true, Ordering::Relaxed) && self.is_archive() {
            if baseline.length() <= AT_ONCE_BYTES_MAX {
                self.draw();
            } else {
                let against = Arc::clone(self);
                if let Err(error) =
                    thread::Builder::new().name("archive-map".into()).spawn(move || against.draw())
                {
                    tracing::warn!(%error, "an archive is compared without being unpacked");
                }
            }
        }
        Some((baseline, self.unpacked.map.get()?))
    }

    fn draw(&self) {
        let Some(baseline) = self.baseline() else { return };
        match ArchiveMap::draw(baseline) {
            Ok(map) => drop(self.unpacked.map.get_or_init(|| map)),
            Err(error) => self.lost(baseline, &error),
        }
    }
}

/// A worker needs as long for these as for the largest baseline that it reads and indexes whole.
const AT_ONCE_BYTES_MAX: u64 = 8 << 20;
