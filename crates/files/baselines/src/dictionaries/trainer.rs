//! The training thread. It collects small packs per key until it has enough, tries to train a better dictionary than
//! the current one, and discards the samples. It also drops the dictionaries and samples that have expired.
use std::collections::HashMap;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use crossbeam_channel::{Receiver, RecvTimeoutError};
use dwcp_abi::wire::PACK_DIGEST_BYTES;
use dwcp_compression::{Dictionary, SAMPLE_BYTES_MAX, train};
use dwcp_sys::scheduling::lower_priority;

use super::key::DictionaryKey;
use super::store::Saved;
use super::table::{Shared, TrainedDictionary};
use super::{Received, has_expired};

/// A small pack that was sent, as a training sample.
#[derive(Debug)]
pub(super) struct TrainingSample {
    pub(super) kind: DictionaryKey,
    pub(super) pack: Vec<u8>,
}

pub(super) struct Trainer {
    shared: Shared,
    received: Received,
    saved: Saved,
    sample_sets: HashMap<DictionaryKey, SampleSet>,
    sequence: u64,
}

/// The samples collected for one key.
#[derive(Default)]
pub(super) struct SampleSet {
    samples: Vec<Vec<u8>>,
    first_at: Option<SystemTime>,
    bytes: usize,
    /// Sequence number of the latest sample.
    sequence: u64,
}

/// Sample bytes needed for training. A dictionary is a hundredth of this, so that it fits in one frame.
const BYTES_ENOUGH: usize = 512 * 1024;
const SAMPLES_ENOUGH: usize = 64;
/// Keys that collect samples concurrently, at up to a megabyte each. The least recently updated is evicted first.
const SAMPLE_SETS_MAX: usize = 8;
const EXPIRY_INTERVAL: Duration = Duration::from_secs(3600);

impl Trainer {
    pub(super) fn new(shared: Shared, received: Received, saved: Saved) -> Self {
        Self { shared, received, saved, sample_sets: HashMap::new(), sequence: 0 }
    }

    /// Runs until the channel closes.
    pub(super) fn run(mut self, queue: &Receiver<TrainingSample>) {
        let mut expired_at = Instant::now();
        loop {
            match queue.recv_timeout(EXPIRY_INTERVAL.saturating_sub(expired_at.elapsed())) {
                Ok(TrainingSample { kind, pack }) => {
                    if let Some(samples) = self.note(kind, &pack) {
                        self.learn(kind, &samples);
                    }
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
            if expired_at.elapsed() >= EXPIRY_INTERVAL {
                self.expire(SystemTime::now());
                expired_at = Instant::now();
            }
        }
    }

    pub(super) fn expire(&mut self, now: SystemTime) {
        self.saved.expire(now);
        self.sample_sets.retain(|_, set| !set.first_at.is_some_and(|at| has_expired(at, now)));
        self.shared.expire(now);
        // The peer must have stopped using its dictionary by then.
        self.received.expire(now - 2 * EXPIRY_INTERVAL);
    }

    /// Adds a pack as a sample. Returns all samples of its key once there are enough.
    pub(super) fn note(&mut self, kind: DictionaryKey, pack: &[u8]) -> Option<SampleSet> {
        self.sequence += 1;
        if self.sample_sets.len() >= SAMPLE_SETS_MAX && !self.sample_sets.contains_key(&kind) {
            let stalest = self.sample_sets.iter().min_by_key(|(_, sample_set)| sample_set.sequence);
            if let Some(stalest) = stalest.map(|(kind, _)| *kind) {
                self.sample_sets.remove(&stalest);
            }
        }
        let sample_set = self.sample_sets.entry(kind).or_default();
        sample_set.sequence = self.sequence;
        sample_set.first_at.get_or_insert_with(SystemTime::now);
        // Skip the digest, which is incompressible.
        let entries = pack.get(PACK_DIGEST_BYTES..).unwrap_or_default();
        let sample = &entries[..entries.len().min(SAMPLE_BYTES_MAX)];
        sample_set.samples.push(sample.to_vec());
        sample_set.bytes += sample.len();
        if sample_set.bytes < BYTES_ENOUGH || sample_set.samples.len() < SAMPLES_ENOUGH {
            return None;
        }
        self.sample_sets.remove(&kind)
    }

    /// Replaces the key's dictionary if the samples give a better one.
    pub(super) fn learn(&self, kind: DictionaryKey, set: &SampleSet) {
        let previous = self.shared.learned(kind);
        let better =
            train_at_low_priority(&set.samples, previous.as_deref().map(TrainedDictionary::dictionary));
        let better = better.and_then(|better| TrainedDictionary::new(better, set.first_at?));
        self.shared.put(kind, better.map(Arc::new).or(previous), SystemTime::now());
    }
}

/// Trains on a separate low-priority thread. The calling thread must keep its priority, because it takes locks that
/// workers wait for.
fn train_at_low_priority(samples: &[Vec<u8>], previous: Option<&Dictionary>) -> Option<Dictionary> {
    let samples: Vec<&[u8]> = samples.iter().map(Vec::as_slice).collect();
    let learn = || {
        if let Err(error) = lower_priority() {
            tracing::debug!(%error, "cannot lower the priority of dictionary training");
        }
        train(&samples, previous).inspect_err(|error| tracing::debug!(%error, "no better dictionary")).ok()
    };
    thread::scope(|scope| {
        let learning = thread::Builder::new().name("dictionary".into()).spawn_scoped(scope, learn);
        // If the thread cannot be spawned or panics (which is logged), there is no new dictionary.
        learning.ok()?.join().ok()?
    })
}
