//! A pack whose files are written from its receive buffer. The worker reuses that buffer as soon as it gets the reply, so
//! the thread that uses the pack last sends the reply.
use std::fmt;
use std::sync::{Arc, OnceLock};

use dwcp_fstree::SharedPack;
use dwcp_sys::proactor::SharedBytes;

use crate::shared::{Inbox, SharedState, TreeReply};

pub(super) struct LentPack {
    pub(super) bytes: SharedBytes,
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

impl SharedPack for LentPack {
    fn bytes(&self) -> &[u8] {
        &self.bytes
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
        write!(formatter, "LentPack({} bytes)", self.bytes.len())
    }
}
