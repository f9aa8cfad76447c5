//! Offers an order's large files to the baseline store, by the rules of a transfer. That happens after the data has
//! arrived, because a cancelled order's files are no use as baselines.
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Mutex, OnceLock};
use std::time::{Duration, Instant};

use dwcp_baselines::SenderCache;
use dwcp_compression::ContentId;
use dwcp_fstree::{FileStamp, TreeReader};
use dwcp_sys::identity::Fingerprint;

use super::delta::Version;
use crate::lock;

/// The files that have been hashed and not offered yet.
#[derive(Default)]
pub(super) struct PendingBaselines {
    files: Mutex<Vec<Pending>>,
    /// The paths to all receivers are fast. Relaxed is enough, because it guards no data.
    is_path_fast: AtomicBool,
    /// When the first receiver was connected.
    serving_since: OnceLock<Instant>,
}

struct Pending {
    name: Vec<u8>,
    stamp: FileStamp,
    content: ContentId,
    is_update: bool,
}

impl PendingBaselines {
    /// Adds a file. Beyond the limit, the next version is encoded against the file's signature.
    pub(super) fn push(&self, version: &Version<'_>, is_update: bool) {
        let mut pending = lock(&self.files);
        if pending.len() < PENDING_MAX {
            pending.push(Pending {
                name: version.name.to_vec(),
                stamp: version.stamp,
                content: version.content,
                is_update,
            });
        }
    }

    /// The store lists files by peer. Orders have no single peer, so they use the `node`'s own fingerprint. The store
    /// skips a file that has changed since it was hashed.
    pub(super) fn offer(&self, store: &SenderCache, node: Fingerprint, mut reader: TreeReader) {
        let pending = std::mem::take(&mut *lock(&self.files));
        let new_bytes =
            pending.iter().filter(|file| !file.is_update).map(|file| file.stamp.size.unsigned_abs()).sum();
        // On a very fast path, an order may end before rate control has a sample.
        let is_fast = self.is_path_fast()
            || self.serving_since.get().is_some_and(|since| proves_fast(new_bytes, since.elapsed()));
        for Pending { name, stamp, content, is_update } in pending {
            if (is_update || !is_fast)
                && let Ok(file) = reader.open_content(&name)
            {
                store.keep(node, &file, stamp, content, ());
            }
        }
    }

    /// If this is true, only the files that have had an earlier version are stored.
    pub(super) fn is_path_fast(&self) -> bool {
        self.is_path_fast.load(Relaxed)
    }

    pub(super) fn set_path_fast(&self, is_fast: bool) {
        self.serving_since.get_or_init(Instant::now);
        self.is_path_fast.store(is_fast, Relaxed);
    }

    pub(super) fn clear(&self) {
        lock(&self.files).clear();
    }
}

/// Whether a delivery shows a fast path. Less than a second's worth of bytes may have been a burst.
fn proves_fast(bytes: u64, elapsed: Duration) -> bool {
    bytes as f64 >= dwcp_compression::FAST_PATH_BYTES_PER_S as f64 * elapsed.as_secs_f64().max(1.0)
}

/// The store's queue holds this many files.
const PENDING_MAX: usize = 1024;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_large_and_quick_delivery_proves_a_fast_path() {
        assert!(proves_fast(1 << 30, Duration::from_millis(800)));
        assert!(!proves_fast(1 << 30, Duration::from_secs(60)));
        assert!(!proves_fast(1 << 20, Duration::from_millis(1)));
    }
}
