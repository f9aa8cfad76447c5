//! Offers an order's large files to the baseline store. As in a transfer, that happens after the data has arrived: storing
//! and indexing a file takes more CPU time than sending it, and a cancelled order's files are no use as baselines.
use std::sync::{Arc, Mutex};

use dwcp_baselines::SenderCache;
use dwcp_fstree::{FileStamp, TreeReader};
use dwcp_hde::ContentId;
use dwcp_sys::identity::Fingerprint;

use super::delta::Version;
use crate::lock;

/// The files that have been hashed and not offered yet.
#[derive(Default)]
pub(super) struct PendingBaselines(Mutex<Vec<Pending>>);

struct Pending {
    name: Vec<u8>,
    stamp: FileStamp,
    content: ContentId,
}

impl PendingBaselines {
    /// Adds a file. Beyond the limit, the next version is encoded against the file's signature.
    pub(super) fn push(&self, version: &Version<'_>) {
        let mut pending = lock(&self.0);
        if pending.len() < PENDING_MAX && version.stamp.size >= STORED_BYTES_MIN {
            pending.push(Pending {
                name: version.name.to_vec(),
                stamp: version.stamp,
                content: version.content,
            });
        }
    }

    /// The store lists files by peer. Orders have no single peer, so they use the `node`'s own fingerprint. The store
    /// skips a file that has changed since it was hashed.
    pub(super) fn offer(&self, store: &SenderCache, node: Fingerprint, mut reader: TreeReader) {
        let pending = std::mem::take(&mut *lock(&self.0));
        for Pending { name, stamp, content } in pending {
            if let Ok(file) = reader.open(&name, 0) {
                store.keep(node, Arc::new(file), stamp, content, ());
            }
        }
    }

    pub(super) fn clear(&self) {
        lock(&self.0).clear();
    }
}

/// The store's queue holds this many files.
const PENDING_MAX: usize = 1024;
/// The store keeps no smaller file.
const STORED_BYTES_MIN: i64 = 256 << 10;
