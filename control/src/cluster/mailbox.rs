//! The queue for incoming gossip. Messages are dropped if there is no subscriber or their sender is over its quota; a
//! later gossip round repairs the loss.
use std::sync::{Mutex, PoisonError};

use dwcp_consensus::ReplicaId;
use tokio::sync::mpsc;

use super::inlets::{NEWS_MAX, Place};

/// The sender, the message and its queue permit.
pub(crate) type Letter = (ReplicaId, Vec<u8>, Place);

/// The channel to the current subscriber.
#[derive(Debug, Default)]
pub(crate) struct Mailbox(Mutex<Option<mpsc::Sender<Letter>>>);

impl Mailbox {
    /// Subscribes to gossip, replacing any previous subscriber.
    pub(crate) fn listen(&self) -> mpsc::Receiver<Letter> {
        let (sender, receiver) = mpsc::channel(NEWS_MAX);
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(sender);
        receiver
    }

    pub(super) fn take(&self, message: Letter) {
        let slot = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(sender) = slot.as_ref()
            && message.1.len() <= MESSAGE_BYTES_MAX
        {
            // The message is dropped if the subscriber is gone.
            drop(sender.try_send(message));
        }
    }
}

/// Larger than any response that `crates/crdt` produces.
const MESSAGE_BYTES_MAX: usize = 128 << 10;
