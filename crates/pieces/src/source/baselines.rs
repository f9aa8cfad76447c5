//! Offers an order's large files to the baseline store, by the rules of a transfer. That happens after the data has
//! arrived, because a cancelled order's files are no use as baselines.
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use dwcp_baselines::SenderCache;
use dwcp_fstree::{FileStamp, TreeReader};
use dwcp_hde::ContentId;
use dwcp_sys::identity::Fingerprint;

use super::delta::Version;
use crate::lock;

/// The files that have been hashed and not offered yet.
#[derive(Default)]
pub(super) struct PendingBaselines {
    files: Mutex<Vec<Pending>>,
    /// The paths to all receivers are fast. Relaxed is enough, because it guards no data.
    is_path_fast: AtomicBool,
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
        for Pending { name, stamp, content, is_update } in pending {
            if (is_update || !self.is_path_fast())
                && let Ok(file) = reader.open(&name, 0)
            {
                store.keep(node, Arc::new(file), stamp, content, ());
            }
        }
    }

    /// If this is true, only the files that have had an earlier version are stored.
    pub(super) fn is_path_fast(&self) -> bool {
        self.is_path_fast.load(Relaxed)
    }

    pub(super) fn set_path_fast(&self, is_fast: bool) {
        self.is_path_fast.store(is_fast, Relaxed);
    }

    pub(super) fn clear(&self) {
        lock(&self.files).clear();
    }
}

/// The store's queue holds this many files.
const PENDING_MAX: usize = 1024;
