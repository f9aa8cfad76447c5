//! The training thread. It collects small packs per key until it has enough, tries to train a better dictionary than
//! the current one, and discards the samples.
use std::collections::HashMap;
use std::sync::Arc;
use std::thread;
use std::time::SystemTime;

use crossbeam_channel::Receiver;
use dwcp_abi::wire::PACK_DIGEST_BYTES;
use dwcp_compression::{Dictionary, SAMPLE_BYTES_MAX, train};
use dwcp_sys::scheduling::lower_priority;

use super::key::DictionaryKey;
use super::store::Files;
use super::table::{Shared, TrainedDictionary};

/// A small pack that was sent, as a training sample.
#[derive(Debug)]
pub(super) struct TrainingSample {
    pub(super) kind: DictionaryKey,
    pub(super) pack: Vec<u8>,
}

pub(super) struct Trainer {
    shared: Shared,
    files: Files,
    sample_sets: HashMap<DictionaryKey, SampleSet>,
    sequence: u64,
}

/// The samples collected for one key.
#[derive(Default)]
struct SampleSet {
    samples: Vec<Vec<u8>>,
    bytes: usize,
    /// Sequence number of the latest sample.
    sequence: u64,
}

/// Sample bytes needed for training. A dictionary is a hundredth of this, so that it fits in one frame.
const BYTES_ENOUGH: usize = 512 * 1024;
const SAMPLES_ENOUGH: usize = 64;
/// Keys that collect samples concurrently, at up to a megabyte each. The least recently updated is evicted first.
const SAMPLE_SETS_MAX: usize = 8;

impl Trainer {
    pub(super) fn new(shared: Shared, files: Files) -> Self {
        Self { shared, files, sample_sets: HashMap::new(), sequence: 0 }
    }

    /// Runs until the channel closes.
    pub(super) fn run(mut self, queue: &Receiver<TrainingSample>) {
        while let Ok(TrainingSample { kind, pack }) = queue.recv() {
            if let Some(samples) = self.note(kind, &pack) {
                self.learn(kind, &samples);
            }
        }
    }

    /// Adds a pack as a sample. Returns all samples of its key once there are enough.
    pub(super) fn note(&mut self, kind: DictionaryKey, pack: &[u8]) -> Option<Vec<Vec<u8>>> {
        self.sequence += 1;
        if self.sample_sets.len() >= SAMPLE_SETS_MAX && !self.sample_sets.contains_key(&kind) {
            let stalest = self.sample_sets.iter().min_by_key(|(_, sample_set)| sample_set.sequence);
            if let Some(stalest) = stalest.map(|(kind, _)| *kind) {
                self.sample_sets.remove(&stalest);
            }
        }
        let sample_set = self.sample_sets.entry(kind).or_default();
        sample_set.sequence = self.sequence;
        // Skip the digest, which is incompressible.
        let entries = pack.get(PACK_DIGEST_BYTES..).unwrap_or_default();
        let sample = &entries[..entries.len().min(SAMPLE_BYTES_MAX)];
        sample_set.samples.push(sample.to_vec());
        sample_set.bytes += sample.len();
        if sample_set.bytes < BYTES_ENOUGH || sample_set.samples.len() < SAMPLES_ENOUGH {
            return None;
        }
        Some(self.sample_sets.remove(&kind)?.samples)
    }

    fn learn(&self, kind: DictionaryKey, samples: &[Vec<u8>]) {
        let previous = self.shared.learned(kind);
        let better = train_at_low_priority(samples, previous.as_deref().map(TrainedDictionary::dictionary));
        self.keep(kind, better.and_then(TrainedDictionary::new), previous);
    }

    /// Replaces the previous dictionary with `better`. If `better` is `None`, keeps the previous dictionary and resets
    /// its age.
    pub(super) fn keep(
        &self,
        kind: DictionaryKey,
        better: Option<TrainedDictionary>,
        previous: Option<Arc<TrainedDictionary>>,
    ) {
        let kept = match (&better, &previous) {
            (Some(better), _) => self.files.keep(kind, better.dictionary()),
            (None, Some(previous)) => self.files.renew(kind, previous.dictionary().id()),
            (None, None) => Ok(()),
        };
        if let Err(error) = kept {
            tracing::warn!(%error, "cannot save a trained dictionary; it will be lost on restart");
        }
        if let (Some(better), Some(previous)) = (&better, &previous)
            && better.dictionary().id() != previous.dictionary().id()
        {
            self.files.remove(kind, previous.dictionary().id());
        }
        let evicted = self.shared.put(kind, better.map(Arc::new).or(previous), SystemTime::now());
        if let Some((kind, id)) = evicted {
            self.files.remove(kind, id);
        }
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
