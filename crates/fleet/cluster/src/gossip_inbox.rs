//! The queue for incoming gossip. Messages are dropped if there is no subscriber or their sender is over its quota; a
//! later gossip round repairs the loss.
use std::sync::{Mutex, PoisonError};

use dwcp_consensus::ReplicaId;
use tokio::sync::mpsc;

use crate::ingress_quota::{GOSSIP_QUEUE_MAX, Permit};

/// The sender, the message and its queue permit.
pub type GossipMessage = (ReplicaId, Vec<u8>, Permit);

/// The channel to the current subscriber.
#[derive(Debug, Default)]
pub(crate) struct GossipInbox(Mutex<Option<mpsc::Sender<GossipMessage>>>);

impl GossipInbox {
    /// Subscribes to gossip, replacing any previous subscriber.
    pub(crate) fn listen(&self) -> mpsc::Receiver<GossipMessage> {
        let (sender, receiver) = mpsc::channel(GOSSIP_QUEUE_MAX);
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(sender);
        receiver
    }

    pub(crate) fn deliver(&self, message: GossipMessage) {
        let slot = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(sender) = slot.as_ref()
            && message.1.len() <= MESSAGE_BYTES_MAX
        {
            // The message is dropped if the subscriber is gone.
            drop(sender.try_send(message));
        }
    }
}

/// Larger than any response that `crates/fleet/crdt` produces.
const MESSAGE_BYTES_MAX: usize = 128 << 10;
