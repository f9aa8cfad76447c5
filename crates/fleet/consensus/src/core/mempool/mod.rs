//! The mempool shared by all protocols, based on Narwhal (Danezis et al., EuroSys 2022). An author sends a batch to the
//! committee, and a quorum acknowledges storing it. Only the batch's ID and that certificate are ordered, so ordering
//! never waits for payload.
//!
//! Protocols take certified batches from the mempool, which releases them after execution. [`batcher`] creates this
//! replica's batches, and [`payloads`] stores and fetches payloads.
mod batcher;
mod payloads;

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;

use crate::batch::{Batch, BatchId, Builder};
use crate::batch_ref::BatchRef;
use crate::core::executed_log::WINDOW;
use crate::core::{Core, CoreMessage, Kind, mutant};
use crate::crypto::Signature;
use crate::io::Output;
use crate::types::{Digest, ReplicaId, Time};
use crate::votes::Votes;
use crate::wire::wire_struct;

/// Batches that await ordering or execution.
#[derive(Debug, Default)]
pub(crate) struct Mempool {
    open: Builder,
    /// When the open batch is closed, full or not.
    open_until: Time,
    last_own: u64,
    /// This replica's unexecuted batches.
    own: BTreeMap<u64, Own>,
    /// Digests of the stored batches, by author and sequence number.
    stored: BTreeMap<(ReplicaId, u64), Digest>,
    payloads: BTreeMap<Digest, Batch>,
    /// On the leader: acknowledgements of other authors' batches.
    collected: BTreeMap<(ReplicaId, u64), Votes>,
    /// Certified and not executed.
    ready: BTreeMap<(ReplicaId, u64), Ready>,
    /// `ready` sorted by age. Followers check the age of the oldest batch after every message.
    ages: BTreeSet<(Time, (ReplicaId, u64))>,
    /// The ready batches that have not been proposed, oldest first.
    unproposed: VecDeque<(ReplicaId, u64)>,
    /// Ordered batches whose payloads are missing.
    missing: BTreeMap<Digest, MissingBatch>,
    /// Executed since the last stable checkpoint, by position.
    executed: BTreeMap<u64, Vec<BatchId>>,
}

#[derive(Debug)]
struct Own {
    name: BatchId,
    acks: Votes,
    certified: bool,
}

#[derive(Debug)]
struct Ready {
    batch: BatchRef,
    since: Time,
}

#[derive(Debug)]
struct MissingBatch {
    batch: BatchRef,
    attempts: usize,
}

wire_struct! {
    /// A signed acknowledgement that the sender stores a batch.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub(crate) struct BatchAck {
        author: ReplicaId,
        sequence: u64,
        digest: Digest,
        signature: Signature,
    }
}

impl Mempool {
    /// Whether any certified batch is unexecuted.
    pub(crate) fn is_waiting(&self) -> bool {
        !self.ready.is_empty()
    }

    /// When the oldest unexecuted batch was certified.
    pub(crate) fn waiting_since(&self) -> Option<Time> {
        self.ages.first().map(|(since, _)| *since)
    }

    /// Removes a batch from the ready set.
    fn remove_ready(&mut self, key: (ReplicaId, u64)) {
        if let Some(ready) = self.ready.remove(&key) {
            self.ages.remove(&(ready.since, key));
        }
    }

    pub(crate) fn payload(&self, digest: &Digest) -> Option<&Batch> {
        self.payloads.get(digest)
    }

    pub(crate) fn held(&self) -> usize {
        self.payloads.len()
    }

    /// All stored batches.
    pub(crate) fn batches(&self) -> Vec<Batch> {
        self.payloads.values().cloned().collect()
    }

    /// Whether any batch awaits certification, ordering or its payload.
    pub(crate) fn is_busy(&self) -> bool {
        !self.ready.is_empty() || !self.own.is_empty() || !self.missing.is_empty()
    }

    pub(crate) fn closes_at(&self) -> Option<Time> {
        (!self.open.is_empty()).then_some(self.open_until)
    }

    /// At most one ready batch, for simulated equivocation.
    #[cfg(feature = "mutations")]
    pub(crate) fn some_ready(&self) -> Vec<BatchRef> {
        self.ready.values().take(1).map(|ready| ready.batch.clone()).collect()
    }

    /// Rebuilds the proposal queue from all ready batches for which `is_proposed` is false. Called when earlier
    /// proposals have been abandoned.
    pub(crate) fn requeue_unless(&mut self, mut is_proposed: impl FnMut(&BatchId) -> bool) {
        let mut waiting: Vec<_> = self
            .ready
            .iter()
            .filter(|(_, ready)| !is_proposed(&ready.batch.name))
            .map(|(key, ready)| (ready.since, *key))
            .collect();
        waiting.sort_unstable();
        self.unproposed = waiting.into_iter().map(|(_, key)| key).collect();
    }
}

impl Core {
    /// Stores and acknowledges a batch from its author, accepting only one batch per sequence number.
    pub(crate) fn handle_batch(&mut self, from: ReplicaId, batch: Batch) {
        let name = *batch.name();
        let sound = name.author == from
            && batch.bytes().len() <= self.config.batch_bytes_max
            && name.sequence <= self.sequence_max(from)
            && !batch.runs().iter().any(|run| run.first.is_forged_by(from));
        if !sound {
            return self.count_rejected();
        }
        if self.ledger.is_done(&name) || !self.config.committee.contains(self.config.me) {
            return;
        }
        match self.mempool.stored.get(&name.key()) {
            Some(stored) if *stored == name.digest => {}
            Some(_) => return self.count_rejected(),
            None if !self.crypto.admit(&batch) => return self.count_rejected(),
            None => self.store_batch(&batch),
        }
        self.mempool.missing.remove(&name.digest);
        let statement = self.statement(Kind::Batch, [u64::from(from.0), name.sequence], &name.digest);
        let signature = self.crypto.sign(&statement);
        let ack = BatchAck { author: from, sequence: name.sequence, digest: name.digest, signature };
        // Acknowledge to the leader too, so that it has the certificate as early as the author does.
        match self.collector.filter(|collector| *collector != from) {
            Some(me) if me == self.config.me => self.collect(me, &ack),
            Some(collector) => self.send(collector, &CoreMessage::BatchAck(ack.clone())),
            None => {}
        }
        self.send(from, &CoreMessage::BatchAck(ack));
    }

    /// The highest sequence number accepted from an author.
    fn sequence_max(&self, author: ReplicaId) -> u64 {
        self.ledger.author_high(author) + (2 * self.config.batches_in_flight_max).min(WINDOW / 2)
    }

    /// Counts an acknowledgement of another author's batch. Only stored batches count, so peers cannot exhaust memory.
    fn collect(&mut self, from: ReplicaId, ack: &BatchAck) {
        let BatchAck { author, sequence, digest, signature } = *ack;
        let (name, key) = (BatchId { author, sequence, digest }, (author, sequence));
        let is_stored = self.mempool.stored.get(&key) == Some(&digest);
        if !is_stored || self.ledger.is_done(&name) || self.mempool.ready.contains_key(&key) {
            return;
        }
        let statement = self.statement(Kind::Batch, [u64::from(author.0), sequence], &digest);
        let quorum = self.config.committee.quorum();
        let votes = self.mempool.collected.entry(key).or_default();
        if from == self.config.me {
            votes.add_own(from, digest, signature);
        } else {
            votes.add(from, digest, signature);
        }
        if let Some(certificate) = votes.certificate(&*self.crypto, quorum, &digest, &statement) {
            self.add_ready(BatchRef { name, certificate });
        }
    }

    pub(crate) fn handle_batch_ack(&mut self, from: ReplicaId, ack: BatchAck) {
        if !self.config.committee.contains(from) {
            return self.count_rejected();
        }
        if ack.author != self.config.me {
            return self.collect(from, &ack);
        }
        let Some(own) = self.mempool.own.get_mut(&ack.sequence) else { return };
        if own.name.digest != ack.digest {
            return self.count_rejected();
        }
        own.acks.add(from, ack.digest, ack.signature);
        self.certify_own(ack.sequence);
    }

    fn certify_own(&mut self, sequence: u64) {
        let Some(name) = self.mempool.own.get(&sequence).filter(|own| !own.certified).map(|own| own.name)
        else {
            return;
        };
        let statement = self.statement(Kind::Batch, [u64::from(name.author.0), name.sequence], &name.digest);
        let quorum = self.config.committee.quorum();
        let Some(own) = self.mempool.own.get_mut(&sequence) else { return };
        let Some(certificate) = own.acks.certificate(&*self.crypto, quorum, &name.digest, &statement) else {
            return;
        };
        own.certified = true;
        let batch = BatchRef { name, certificate };
        self.broadcast(&CoreMessage::Certified(batch.clone()));
        self.add_ready(batch);
    }

    fn add_ready(&mut self, batch: BatchRef) {
        let key = batch.name.key();
        self.detect_stale_restore(&batch.name);
        self.mempool.collected.remove(&key);
        if !self.ledger.is_done(&batch.name) && !self.mempool.ready.contains_key(&key) {
            self.mempool.ready.insert(key, Ready { batch, since: self.now });
            self.mempool.ages.insert((self.now, key));
            self.mempool.unproposed.push_back(key);
            if self.mempool.unproposed.len() > 2 * self.mempool.ready.len() + 64 {
                let ready = &self.mempool.ready;
                self.mempool.unproposed.retain(|key| ready.contains_key(key));
            }
        }
    }

    pub(crate) fn handle_certified(&mut self, batch: BatchRef) {
        let known = self.ledger.is_done(&batch.name) || self.mempool.ready.contains_key(&batch.name.key());
        if known {
            return;
        }
        if self.is_certified(&batch) { self.add_ready(batch) } else { self.count_rejected() }
    }

    /// Whether the batch has a valid availability certificate. Certificates in the ready set are not verified again.
    pub(crate) fn is_certified(&self, batch: &BatchRef) -> bool {
        let name = &batch.name;
        let known = self.mempool.ready.get(&name.key()).is_some_and(|ready| ready.batch == *batch);
        if known || mutant!(self, UncertifiedBatches) {
            return true;
        }
        let in_reach = name.sequence > 0 && self.config.epoch_config.contains(name.author);
        let statement = self.statement(Kind::Batch, [u64::from(name.author.0), name.sequence], &name.digest);
        in_reach && batch.certificate.verifies(&*self.crypto, &self.config.committee, &statement)
    }

    /// Up to `count` batches that wait to be proposed, oldest first.
    pub(crate) fn take_unproposed(&mut self, count: usize) -> Vec<BatchRef> {
        let mut taken = Vec::new();
        while taken.len() < count
            && let Some(key) = self.mempool.unproposed.pop_front()
        {
            if let Some(ready) = self.mempool.ready.get(&key) {
                taken.push(ready.batch.clone());
            }
        }
        taken
    }

    /// Whether [`take_own_unproposed`](Self::take_own_unproposed) would return any batch.
    pub(crate) fn has_own_unproposed(&self, is_inactive: &dyn Fn(ReplicaId) -> bool) -> bool {
        self.mempool.unproposed.iter().any(|key| self.is_own_to_propose(*key, is_inactive))
    }

    /// Takes up to `count` unproposed batches: this replica's own batches, and old batches of inactive authors. An
    /// active author proposes its batches itself, because duplicate proposals would delay late batches further.
    pub(crate) fn take_own_unproposed(
        &mut self,
        count: usize,
        is_inactive: &dyn Fn(ReplicaId) -> bool,
    ) -> Vec<BatchRef> {
        let mut taken = Vec::new();
        let unproposed = core::mem::take(&mut self.mempool.unproposed);
        for key in unproposed {
            if taken.len() < count && self.is_own_to_propose(key, is_inactive) {
                taken.extend(self.mempool.ready.get(&key).map(|ready| ready.batch.clone()));
            } else if self.mempool.ready.contains_key(&key) {
                self.mempool.unproposed.push_back(key);
            }
        }
        taken
    }

    fn is_own_to_propose(&self, key: (ReplicaId, u64), is_inactive: &dyn Fn(ReplicaId) -> bool) -> bool {
        let orphaned = ORPHANED_TIMEOUTS * self.config.leader_timeout;
        let ready = self.mempool.ready.get(&key);
        ready.is_some_and(|ready| {
            key.0 == self.config.me || (ready.since + orphaned <= self.now && is_inactive(key.0))
        })
    }

    /// Retransmits unacknowledged batches, old certificates and fetch requests.
    pub(crate) fn retry_batches(&mut self) {
        let unanswered: Vec<_> = self
            .mempool
            .own
            .values()
            .filter(|own| !own.certified)
            .take(RESENT_MAX)
            .filter_map(|own| Some((self.mempool.payloads.get(&own.name.digest)?.clone(), own.acks.clone())))
            .collect();
        for (batch, acks) in unanswered {
            let message = self.batch_message(&batch);
            let silent = self.config.committee.members().iter().filter(|peer| !acks.contains(**peer));
            let silent = silent.copied().filter(|peer| *peer != self.config.me);
            self.outputs.extend(silent.map(|to| Output::Send { to, bytes: message.clone() }));
        }
        let late = self.now.saturating_sub(self.config.leader_timeout / 2);
        let me = self.config.me;
        let retry = self.now.saturating_sub(self.config.retry);
        let old =
            self.mempool.ready.iter().filter(|((author, _), ready)| {
                ready.since <= late || (*author == me && ready.since <= retry)
            });
        let old: Vec<_> = old.take(RESENT_MAX).map(|(_, ready)| ready.batch.clone()).collect();
        old.into_iter().for_each(|batch| self.broadcast(&CoreMessage::Certified(batch)));
        let missing: Vec<_> = self.mempool.missing.keys().take(4 * RESENT_MAX).copied().collect();
        missing.iter().for_each(|digest| self.fetch(digest));
    }
}

/// Leader timeouts after which other members may propose an inactive author's batch.
const ORPHANED_TIMEOUTS: u64 = 4;
/// Maximum number of batches, and of certificates, retransmitted per retry.
const RESENT_MAX: usize = 8;
