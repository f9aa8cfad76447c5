//! A pack whose files are written from its receive buffer. The worker reuses that buffer as soon as it gets the reply, so
//! the thread that uses the pack last sends the reply.
use std::fmt;
use std::sync::{Arc, OnceLock};

use dwcp_fstree::SharedPack;

use crate::files::current_file::FileTracker;
use crate::shared::{Inbox, PackBytes, SharedState, TreeReply};

pub(super) struct LentPack {
    pub(super) bytes: PackBytes,
    /// It follows `bytes`, so that it is dropped after them.
    pub(super) reply: DeferredReply,
}

/// Sends its message when it is dropped.
pub(super) struct DeferredReply {
    pub(super) node: Arc<SharedState>,
    pub(super) worker: u16,
    pub(super) serial: u64,
    pub(super) message: OnceLock<TreeReply>,
}

impl LentPack {
    pub(super) fn show_files(&self, tracker: &mut FileTracker) {
        match &self.bytes {
            PackBytes::Received { bytes, .. } => tracker.on_pack(bytes),
            PackBytes::Handed(pack) => pack.parts().for_each(|entries| tracker.on_entries(entries)),
        }
    }
}

impl SharedPack for LentPack {
    fn part(&self, index: usize) -> Option<&[u8]> {
        match &self.bytes {
            PackBytes::Received { bytes, .. } => (index == 0).then_some(bytes),
            PackBytes::Handed(pack) => pack.part(index),
        }
    }
}

impl Drop for DeferredReply {
    fn drop(&mut self) {
        if let Some(reply) = self.message.take() {
            self.node.post(self.worker, Inbox::Tree { serial: self.serial, reply });
        }
    }
}

impl fmt::Debug for LentPack {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "LentPack({} bytes)", self.bytes.length())
    }
}
