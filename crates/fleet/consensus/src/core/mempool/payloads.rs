//! Batch payloads. A payload is stored from its acknowledgement until a stable checkpoint covers it. A missing payload
//! of an ordered batch is fetched from the signers of its certificate.
use alloc::vec::Vec;

use super::MissingBatch;
use crate::batch::{Batch, BatchId};
use crate::batch_ref::BatchRef;
use crate::core::executed_log::WINDOW;
use crate::core::{Core, CoreMessage};
use crate::io::{Key, Output};
use crate::types::{Digest, ReplicaId};
use crate::wire::Wire;

impl Core {
    pub(super) fn store_batch(&mut self, batch: &Batch) {
        let name = *batch.name();
        self.mempool.stored.insert(name.key(), name.digest);
        self.mempool.payloads.insert(name.digest, batch.clone());
        let (author, sequence) = name.key();
        self.put(Output::Persist { key: Key::Batch { author, sequence }, value: batch.message() });
    }

    /// Starts fetching the payload of an ordered batch.
    pub(crate) fn request_batch(&mut self, batch: &BatchRef) {
        if self.mempool.missing.contains_key(&batch.name.digest) {
            return;
        }
        self.mempool.missing.insert(batch.name.digest, MissingBatch { batch: batch.clone(), attempts: 0 });
        self.fetch(&batch.name.digest.clone());
    }

    /// Requests the batch from the next signer of its certificate.
    pub(super) fn fetch(&mut self, digest: &Digest) {
        let me = self.config.me;
        let Some(missing) = self.mempool.missing.get_mut(digest) else { return };
        let signers: Vec<_> = missing
            .batch
            .certificate
            .signatures
            .iter()
            .map(|signed| signed.signer)
            .filter(|peer| *peer != me)
            .collect();
        if signers.is_empty() {
            return;
        }
        // Each replica starts at a different signer, to spread the load.
        let signer = signers[(usize::from(me.0) + missing.attempts) % signers.len()];
        missing.attempts += 1;
        self.send(signer, &CoreMessage::FetchBatch(*digest));
    }

    pub(crate) fn handle_fetch_batch(&mut self, from: ReplicaId, digest: &Digest) {
        let Some(batch) = self.mempool.payloads.get(digest).cloned() else { return };
        if self.try_charge_serve_budget(from, batch.bytes().len()) {
            self.send(from, &CoreMessage::FetchedBatch(batch));
        }
    }

    /// Accepts only a requested batch. Its digest authenticates it.
    pub(crate) fn handle_fetched_batch(&mut self, batch: Batch) {
        if self.mempool.missing.remove(&batch.name().digest).is_none() {
            return;
        }
        self.store_batch(&batch);
    }

    /// Marks a batch as executed. Its payload stays available for lagging peers.
    pub(crate) fn batch_is_done(&mut self, position: u64, name: &BatchId) {
        self.mempool.executed.entry(position).or_default().push(*name);
        self.mempool.remove_ready(name.key());
        if name.author == self.config.me {
            self.mempool.own.remove(&name.sequence);
        }
    }

    /// Deletes the batches covered by a stable checkpoint. Followers may fetch the last batches only after the
    /// checkpoint is stable, so if there are followers, batches are kept for one more checkpoint interval.
    pub(crate) fn forget_batches(&mut self, stable: u64) {
        let is_followed = self.config.epoch_config.members.len() > self.config.committee.members().len();
        let stays = if is_followed { self.config.checkpoint_interval } else { 0 };
        let later = self.mempool.executed.split_off(&(stable.saturating_sub(stays) + 1));
        let executed = core::mem::replace(&mut self.mempool.executed, later);
        for name in executed.into_values().flatten() {
            self.mempool.payloads.remove(&name.digest);
            self.remove_stored(name.key());
        }
        // A batch below its author's sequence window can never be executed.
        let ledger = &self.ledger;
        let left = self
            .mempool
            .stored
            .keys()
            .filter(|(author, sequence)| sequence + WINDOW <= ledger.author_high(*author));
        left.copied().collect::<Vec<_>>().into_iter().for_each(|key| self.remove_stored(key));
    }

    /// After a state transfer, deletes all batches that the snapshot covers.
    pub(crate) fn forget_done_batches(&mut self) {
        self.mempool.executed.clear();
        let ledger = &self.ledger;
        let done = |key: (ReplicaId, u64)| {
            ledger.is_done(&BatchId { author: key.0, sequence: key.1, digest: Digest::default() })
        };
        let mempool = &mut self.mempool;
        mempool.payloads.retain(|_, batch| !done(batch.name().key()));
        mempool.missing.retain(|_, missing| !done(missing.batch.name.key()));
        mempool.ready.retain(|key, _| !done(*key));
        mempool.ages.retain(|(_, key)| !done(*key));
        let me = self.config.me;
        mempool.own.retain(|sequence, _| !done((me, *sequence)));
        let forgotten: Vec<_> = mempool.stored.keys().copied().filter(|key| done(*key)).collect();
        forgotten.into_iter().for_each(|key| self.remove_stored(key));
    }

    fn remove_stored(&mut self, key: (ReplicaId, u64)) {
        self.mempool.collected.remove(&key);
        if let Some(digest) = self.mempool.stored.remove(&key) {
            self.mempool.payloads.remove(&digest);
            let (author, sequence) = key;
            self.put(Output::Forget { key: Key::Batch { author, sequence } });
        }
    }

    /// Restores a batch from its record, which is the message that carried it.
    pub(crate) fn resume_batch(&mut self, bytes: &[u8]) -> Result<(), crate::io::Corrupt> {
        let (0, CoreMessage::Batch(batch)) = <(u8, CoreMessage)>::decoded(bytes)? else {
            return Err(crate::io::Corrupt);
        };
        let name = *batch.name();
        self.mempool.stored.insert(name.key(), name.digest);
        self.mempool.payloads.insert(name.digest, batch);
        if name.author == self.config.me {
            self.mempool.last_own = self.mempool.last_own.max(name.sequence);
        }
        if self.ledger.is_done(&name) {
            // The next checkpoint deletes it.
            self.mempool.executed.entry(self.ledger.position()).or_default().push(name);
        } else if name.author == self.config.me {
            self.add_own(name);
        }
        Ok(())
    }
}
