//! Creates this replica's batches. Client transactions accumulate until the batch is full or its delay expires. The
//! batch is then sent to the committee with the next sequence number. Sequence numbers are never reused, even after a
//! loss of records.
use alloc::vec::Vec;

use super::Own;
use crate::batch::{Batch, BatchId, HEAD_BYTES, TRANSACTION_HEAD_BYTES};
use crate::core::{Core, Kind, mutant};
use crate::io::{Output, RejectReason};
use crate::types::{Time, TransactionId};
use crate::votes::Votes;

impl Core {
    /// Adds a client's transaction to the open batch, or rejects it.
    pub(crate) fn handle_submit(&mut self, transaction: TransactionId, payload: &[u8]) {
        let needed = TRANSACTION_HEAD_BYTES + payload.len();
        let refusal = if HEAD_BYTES + needed > self.config.batch_bytes_max || transaction.is_command() {
            Some(RejectReason::TooLarge)
        } else if self.ledger.is_repeated(transaction) || transaction.sequence == 0 {
            Some(RejectReason::Repeated)
        } else {
            if self.mempool.open.len() + needed > self.config.batch_bytes_max {
                self.close_batch();
            }
            (self.mempool.open.len() + needed > self.config.batch_bytes_max).then_some(RejectReason::Busy)
        };
        if let Some(refusal) = refusal {
            return self.put(Output::Refused { transaction, refusal });
        }
        self.take_transaction(transaction, payload);
    }

    /// Adds a transaction to the open batch, first closing the batch if the transaction does not fit.
    pub(crate) fn take_transaction(&mut self, transaction: TransactionId, payload: &[u8]) {
        let needed = TRANSACTION_HEAD_BYTES + payload.len();
        if self.mempool.open.len() + needed > self.config.batch_bytes_max {
            self.close_batch();
        }
        if self.mempool.open.len() + needed > self.config.batch_bytes_max {
            // Only a replica command can get here. It is dropped and resubmitted later.
            return;
        }
        if self.mempool.open.is_empty() {
            self.mempool.open_until = self.now + self.delay_of(transaction);
        }
        self.mempool.open.push(transaction, payload);
    }

    /// How long a batch stays open after its first transaction. Under load, the full delay yields fewer, larger
    /// batches. An idle replica waits only for the rest of the client's burst. Replica commands get the full delay
    /// because they are not urgent. So do the first batches of an epoch, because the peers may not have entered that
    /// epoch yet.
    fn delay_of(&self, first: TransactionId) -> Time {
        let is_alone = self.mempool.own.is_empty() && self.ledger.position() > 0 && !first.is_command();
        if is_alone { self.config.batch_delay / 8 } else { self.config.batch_delay }
    }

    pub(crate) fn close_batch_if_due(&mut self) {
        if self.has_batch_to_close() {
            self.close_batch();
        }
    }

    /// Whether the open batch is nearly full or its delay has expired.
    pub(crate) fn has_batch_to_close(&self) -> bool {
        let full = self.mempool.open.len() >= self.config.batch_bytes_max * 7 / 8;
        full || self.mempool.closes_at().is_some_and(|due| due <= self.now)
    }

    fn close_batch(&mut self) {
        let in_flight = self.mempool.own.len() as u64;
        if self.mempool.open.is_empty() || in_flight >= self.config.batches_in_flight_max || self.lost {
            return;
        }
        let sequence = self.mempool.last_own.max(self.ledger.author_high(self.config.me)) + 1;
        if sequence > self.sequence_max(self.config.me) {
            return;
        }
        self.mempool.last_own = sequence;
        let batch = self.mempool.open.close(self.config.epoch, self.config.me, sequence);
        self.store_batch(&batch);
        self.add_own(*batch.name());
        let message = self.batch_message(&batch);
        self.put_to_members(&message);
        self.certify_own(sequence);
    }

    /// Tracks one of this replica's batches as in flight, with its own acknowledgement.
    pub(super) fn add_own(&mut self, name: BatchId) {
        let mut acks = Votes::default();
        let me = self.config.me;
        if self.config.committee.contains(me) {
            let statement = self.statement(Kind::Batch, [u64::from(me.0), name.sequence], &name.digest);
            acks.add_own(me, name.digest, self.crypto.sign(&statement));
        }
        self.mempool.own.insert(name.sequence, Own { name, acks, certified: false });
    }

    /// Returns the client transactions that were accepted but not applied, for resubmission in the next epoch.
    pub(crate) fn take_unapplied(&mut self) -> Vec<(TransactionId, Vec<u8>)> {
        let me = self.config.me;
        let open =
            (!self.mempool.open.is_empty()).then(|| self.mempool.open.close(self.config.epoch, me, u64::MAX));
        let own = self.mempool.own.values().filter_map(|own| self.mempool.payloads.get(&own.name.digest));
        let all = own.chain(&open).flat_map(Batch::transactions);
        let left = all.filter(|(id, _)| !id.is_command() && !self.ledger.is_repeated(*id));
        left.map(|(id, payload)| (id, payload.to_vec())).collect()
    }

    /// At startup, raises the last used sequence number to the highest one executed.
    pub(crate) fn restore_own_sequence(&mut self) {
        self.mempool.last_own = self.mempool.last_own.max(self.ledger.author_high(self.config.me));
    }

    /// Detects that this replica was restored from a stale backup. A replica persists each of its batches before
    /// sending it. A certified batch of its own that it does not know therefore proves that its records are out of
    /// date. Its later votes are then lost too, and it recovers as if it had lost all records. Detection requires
    /// submitted batches, so drivers submit a transaction periodically.
    pub(crate) fn detect_stale_restore(&mut self, name: &BatchId) {
        let is_forgotten = name.author == self.config.me && name.sequence > self.mempool.last_own;
        if is_forgotten && !self.lost && !mutant!(self, CopyUnnoticed) {
            self.lost = true;
            self.put(Output::Persist { key: crate::core::LOST, value: Vec::new().into() });
        }
    }

    /// After a loss of records, skips all sequence numbers that may have been used, staying in the range that peers
    /// accept.
    pub(crate) fn skip_own_sequences(&mut self) {
        self.mempool.last_own = self.ledger.author_high(self.config.me) + self.config.batches_in_flight_max;
    }
}
