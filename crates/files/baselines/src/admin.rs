//! Serves control's requests to prune and list stored baselines, on a thread that [`super::sender_cache`] starts.
use std::time::{Duration, SystemTime};

use crossbeam_channel::Receiver;
use dwcp_compression::{Discard, ObjectStats};

use crate::metadata::since_epoch;
use crate::store::Store;

/// Selects versions to delete before the rest are listed. A version must meet all three conditions; the least recently
/// used goes first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PruneRequest {
    /// Stop deleting once all versions together take at most this many bytes.
    pub keep_bytes: u64,
    /// Delete only versions that have been unused for this long.
    pub unused: Duration,
    /// Delete only versions sent from this path or below it. Empty matches all.
    pub path: Vec<u8>,
}

/// The result of a prune request.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PruneResult {
    /// Number of deleted versions.
    pub deleted: u32,
    /// Their total size in bytes.
    pub deleted_bytes: u64,
    /// The remaining objects, most recently used first.
    pub objects: Vec<ObjectStats>,
}

/// A request and the callback for its result.
pub(crate) type PendingPrune = (PruneRequest, Box<dyn FnOnce(PruneResult) + Send>);

/// Serves requests until the channel closes.
pub(crate) fn answer(store: &Store, requests: &Receiver<PendingPrune>) {
    while let Ok((request, answer)) = requests.recv() {
        let unused_since = since_epoch(SystemTime::now()).saturating_sub(request.unused);
        let PruneRequest { keep_bytes, path, .. } = request;
        store.forget_lost();
        let (deleted, deleted_bytes) = store.discard(Discard { object: &path, unused_since, keep_bytes });
        let objects = store.lock().stats();
        answer(PruneResult { deleted, deleted_bytes, objects });
    }
}
