//! Trained compression dictionaries for small packs. Documents and logs that are sent one at a time are too short for a
//! codec to exploit what they have in common.
//!
//! A worker looks up a dictionary when it compresses a small pack ([`Dictionaries::suited`]). If the pack's key
//! ([`key`]) has no recent dictionary, the pack becomes a sample for the training thread ([`trainer`]).
//!
//! Dictionaries and samples contain fragments of files, whose deletion they must not outlast for long. They are therefore
//! only in memory, and both nodes drop them after [`UNCONFIRMED_AGE_MAX`]. The files of earlier releases ([`store`])
//! expire in the same way.
//!
//! A dictionary is sent to a peer once it would have saved as many bytes as it takes to send. It is used after the peer
//! acknowledges it. A pack that is resent for any reason uses no dictionary, and the peer is then assumed to have none.
mod key;
mod store;
mod table;
mod trainer;

use std::collections::{HashMap, VecDeque};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};
use std::{io, thread};

use crossbeam_channel::{Sender, bounded};
use dwcp_abi::wire::{ContentId, DICTIONARIES_CACHED_MAX, DictionaryMessage};
use dwcp_compression::{Dictionary, DictionaryError};

pub use table::TrainedDictionary;

use crate::UNCONFIRMED_AGE_MAX;
use dwcp_sys::identity::Fingerprint;
use key::{Class, DictionaryKey};
use store::Saved;
use table::Shared;
use trainer::{Trainer, TrainingSample};

/// The process's dictionaries: those trained here for peers, and those received from peers.
pub struct Dictionaries {
    shared: Shared,
    samples: Sender<TrainingSample>,
    received: Received,
}

/// The dictionaries of each peer with the times of their arrival, newest last.
#[derive(Clone, Default)]
struct Received(Arc<Mutex<HashMap<Fingerprint, VecDeque<Arrived>>>>);

type Arrived = (Arc<Dictionary>, SystemTime);

/// One incarnation of a peer. It holds the dictionaries that it received until it exits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Holder {
    peer: Fingerprint,
    instance: u64,
}

/// The dictionary selected for a pack.
pub struct SelectedDictionary {
    /// The dictionary.
    pub learned: Arc<TrainedDictionary>,
    /// Whether the peer has it.
    pub peer_has_it: bool,
    kind: DictionaryKey,
}

/// Why a peer's dictionary is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RefusedDictionary {
    /// The bytes are not a valid dictionary.
    #[error(transparent)]
    Invalid(#[from] DictionaryError),
    /// The ID does not match the bytes.
    #[error("dictionary does not match its content ID")]
    Name,
}

/// Largest pack for which a dictionary is tried. Larger packs contain enough repetition of their own.
pub const PACK_BYTES_MAX: usize = 64 * 1024;
/// Capacity of the sample queue; each entry may pin a pack buffer. Excess samples are dropped.
const SAMPLE_QUEUE_MAX: usize = 8;

impl Holder {
    /// Identifies the peer process at the other side of a lane.
    #[must_use]
    pub fn new(peer: Fingerprint, instance: u64) -> Self {
        Self { peer, instance }
    }
}

/// Accepts the dictionaries of peers, but trains none.
impl Default for Dictionaries {
    fn default() -> Self {
        Self { shared: Shared::default(), samples: bounded(0).0, received: Received::default() }
    }
}

impl Dictionaries {
    /// Starts the training thread.
    ///
    /// # Errors
    /// Fails if the thread cannot be spawned.
    pub fn open(state: &Path) -> io::Result<Self> {
        let shared = Shared::default();
        let saved = Saved::below(state);
        for (at, kind, dictionary) in saved.load() {
            if shared.has_capacity_for(kind) {
                shared.put(kind, TrainedDictionary::new(dictionary, at).map(Arc::new), at);
            }
        }
        let (samples, queue) = bounded(SAMPLE_QUEUE_MAX);
        let received = Received::default();
        let learner = Trainer::new(shared.clone(), received.clone(), saved);
        thread::Builder::new().name("dictionaries".into()).spawn(move || learner.run(&queue))?;
        Ok(Self { shared, samples, received })
    }

    /// Returns the dictionary for a small pack to a peer, or `None` if none is trained yet. A dictionary older than
    /// `interval` is retrained.
    #[must_use]
    pub fn suited(&self, holder: Holder, pack: &[u8], interval: Duration) -> Option<SelectedDictionary> {
        let kind = DictionaryKey { peer: holder.peer, class: Class::of_pack(pack)? };
        let (suited, is_due) = self.shared.lookup(kind, holder, interval);
        if is_due {
            // If the queue is full, later packs will provide similar samples.
            drop(self.samples.try_send(TrainingSample { kind, pack: pack.to_vec() }));
        }
        suited
    }

    /// Records that a pack was `bytes` longer because the peer lacks its dictionary. Returns whether to send the
    /// dictionary now.
    #[must_use]
    pub fn miss(&self, suited: &SelectedDictionary, bytes: usize) -> bool {
        self.shared.miss(suited.kind, bytes)
    }

    /// Records a peer's acknowledgement of a dictionary.
    pub fn confirm(&self, holder: Holder, id: ContentId) {
        self.shared.confirm(holder, id);
    }

    /// Discards a peer's acknowledgements, because a pack did not arrive.
    pub fn reset_peer(&self, holder: Holder) {
        self.shared.reset_peer(holder);
    }

    /// Stores a dictionary that a peer has sent.
    ///
    /// # Errors
    /// Returns [`RefusedDictionary`] if it is invalid or does not match its ID.
    pub fn receive(&self, holder: Holder, given: &DictionaryMessage<'_>) -> Result<(), RefusedDictionary> {
        let dictionary = Dictionary::new(given.bytes)?;
        if dictionary.id() != given.id {
            return Err(RefusedDictionary::Name);
        }
        let mut received = self.received.lock();
        let kept = received.entry(holder.peer).or_default();
        kept.retain(|(known, _)| known.id() != given.id);
        kept.push_back((Arc::new(dictionary), SystemTime::now()));
        if kept.len() > DICTIONARIES_CACHED_MAX {
            kept.pop_front();
        }
        Ok(())
    }

    /// Looks up a dictionary that a peer has sent.
    #[must_use]
    pub fn received_from(&self, holder: Holder, id: ContentId) -> Option<Arc<Dictionary>> {
        self.received
            .lock()
            .get(&holder.peer)?
            .iter()
            .map(|(known, _)| known)
            .find(|known| known.id() == id)
            .cloned()
    }

    /// Memory used by all dictionaries, in bytes.
    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        let received: usize =
            self.received.lock().values().flatten().map(|(known, _)| known.memory_bytes()).sum();
        (received + self.shared.memory_bytes()) as u64
    }
}

impl Received {
    fn expire(&self, now: SystemTime) {
        self.lock().values_mut().for_each(|kept| kept.retain(|(_, at)| !has_expired(*at, now)));
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<Fingerprint, VecDeque<Arrived>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn has_expired(since: SystemTime, now: SystemTime) -> bool {
    now.duration_since(since).is_ok_and(|age| age > UNCONFIRMED_AGE_MAX)
}

#[cfg(test)]
mod tests;
