//! The table of trained dictionaries and of the peers that have them. It is shared by the training thread and the
//! workers, which consult it for each small pack.
use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use dwcp_abi::codec::Encoded as _;
use dwcp_abi::wire::{CONTROL_PAYLOAD_MAX, ContentId, DICTIONARIES_CACHED_MAX, DictionaryMessage};
use dwcp_compression::{Dictionary, PreparedDictionary};

use super::key::DictionaryKey;
use super::{Holder, SelectedDictionary, has_expired};
use dwcp_sys::identity::Fingerprint;

/// A locally trained dictionary, prepared for encoding and for sending to the peer.
pub struct TrainedDictionary {
    dictionary: Dictionary,
    prepared: PreparedDictionary,
    message: Vec<u8>,
    /// When the oldest of its samples was sent.
    sampled_at: SystemTime,
}

/// A shared handle to the table.
#[derive(Clone, Default)]
pub(super) struct Shared(Arc<Mutex<Table>>);

#[derive(Default)]
struct Table {
    kinds: HashMap<DictionaryKey, TrainingResult>,
    given: HashMap<Fingerprint, Acknowledged>,
}

/// The result of the last training.
struct TrainingResult {
    /// `None` if training produced no useful dictionary.
    learned: Option<Arc<TrainedDictionary>>,
    at: SystemTime,
    /// Bytes that packs would have saved if the peer had the dictionary.
    missed: usize,
}

/// The dictionaries that a peer process has acknowledged, newest last.
struct Acknowledged {
    instance: u64,
    latest: VecDeque<ContentId>,
}

/// Maximum number of keys, at up to 150 KiB each. The oldest is evicted first.
const KINDS_MAX: usize = 64;
/// Zstandard level. A small pack on a slow path is worth a millisecond of CPU time.
const LEVEL: u8 = 9;

impl TrainedDictionary {
    /// Returns `None` if allocation fails or the dictionary does not fit in a frame.
    pub(super) fn new(dictionary: Dictionary, sampled_at: SystemTime) -> Option<Self> {
        let prepared = PreparedDictionary::new(&dictionary, LEVEL)?;
        let mut message = vec![0; CONTROL_PAYLOAD_MAX];
        let given = DictionaryMessage { id: dictionary.id(), bytes: dictionary.bytes() };
        let length = given.encode(&mut message).ok()?;
        message.truncate(length);
        message.shrink_to_fit();
        Some(Self { dictionary, prepared, message, sampled_at })
    }

    /// The dictionary in the form that an encoder uses.
    #[must_use]
    pub fn prepared(&self) -> &PreparedDictionary {
        &self.prepared
    }

    /// The encoded [`DictionaryMessage`] for the peer.
    #[must_use]
    pub fn message(&self) -> &[u8] {
        &self.message
    }

    pub(super) fn dictionary(&self) -> &Dictionary {
        &self.dictionary
    }

    fn memory_bytes(&self) -> usize {
        self.dictionary.memory_bytes() + self.prepared.memory_bytes() + self.message.len()
    }
}

impl Shared {
    /// Returns the dictionary for a key, and whether retraining is due.
    pub(super) fn lookup(
        &self,
        kind: DictionaryKey,
        holder: Holder,
        interval: Duration,
    ) -> (Option<SelectedDictionary>, bool) {
        let table = self.lock();
        let Some(found) = table.kinds.get(&kind) else { return (None, true) };
        // If the clock was set back, the age is unknown and the dictionary counts as old.
        let is_new = found.at.elapsed().is_ok_and(|age| age < interval);
        let given = table.given.get(&holder.peer).filter(|given| given.instance == holder.instance);
        let suited = found.learned.as_ref().map(|learned| SelectedDictionary {
            kind,
            peer_has_it: given.is_some_and(|given| given.latest.contains(&learned.dictionary.id())),
            learned: Arc::clone(learned),
        });
        (suited, !is_new)
    }

    pub(super) fn learned(&self, kind: DictionaryKey) -> Option<Arc<TrainedDictionary>> {
        self.lock().kinds.get(&kind)?.learned.clone()
    }

    /// Whether this key is absent and can be added without an eviction.
    pub(super) fn has_capacity_for(&self, kind: DictionaryKey) -> bool {
        let table = self.lock();
        table.kinds.len() < KINDS_MAX && !table.kinds.contains_key(&kind)
    }

    /// Records a training result.
    pub(super) fn put(&self, kind: DictionaryKey, learned: Option<Arc<TrainedDictionary>>, at: SystemTime) {
        let mut table = self.lock();
        let is_full = table.kinds.len() >= KINDS_MAX && !table.kinds.contains_key(&kind);
        let oldest = table.kinds.iter().min_by_key(|(_, found)| found.at).map(|(kind, _)| *kind);
        if is_full && let Some(oldest) = oldest {
            table.kinds.remove(&oldest);
        }
        table.kinds.insert(kind, TrainingResult { learned, at, missed: 0 });
    }

    /// Drops the dictionaries whose samples are too old. Later packs then train new ones.
    pub(super) fn expire(&self, now: SystemTime) {
        let is_old = |learned: &Arc<TrainedDictionary>| has_expired(learned.sampled_at, now);
        self.lock().kinds.retain(|_, found| !found.learned.as_ref().is_some_and(is_old));
    }

    /// Adds `bytes` to the total that the dictionary would have saved if the peer had it. Returns true once that total
    /// equals the cost of sending the dictionary.
    pub(super) fn miss(&self, kind: DictionaryKey, bytes: usize) -> bool {
        let mut table = self.lock();
        let Some(found) = table.kinds.get_mut(&kind) else { return false };
        found.missed += bytes;
        let cost = found.learned.as_ref().map_or(usize::MAX, |learned| learned.message.len());
        let is_worth_it = found.missed >= cost;
        if is_worth_it {
            found.missed = 0;
        }
        is_worth_it
    }

    /// Records an acknowledgement. Only the most recently acknowledged dictionaries are assumed to be still at the
    /// peer.
    pub(super) fn confirm(&self, holder: Holder, id: ContentId) {
        let new = || Acknowledged { instance: holder.instance, latest: VecDeque::new() };
        let mut table = self.lock();
        let given = table.given.entry(holder.peer).or_insert_with(new);
        if given.instance != holder.instance {
            *given = new();
        }
        given.latest.retain(|known| *known != id);
        given.latest.push_back(id);
        if given.latest.len() > DICTIONARIES_CACHED_MAX / 2 {
            given.latest.pop_front();
        }
    }

    pub(super) fn reset_peer(&self, holder: Holder) {
        self.lock().given.remove(&holder.peer);
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let table = self.lock();
        let learned = table.kinds.values().filter_map(|found| found.learned.as_ref());
        learned.map(|learned| learned.memory_bytes()).sum()
    }

    fn lock(&self) -> MutexGuard<'_, Table> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
