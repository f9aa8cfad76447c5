//! A single-epoch replica: the shared core plus one protocol. It decodes messages, dispatches them to the core or the
//! protocol, drives their timers, and executes ordered blocks.
use alloc::vec::Vec;

use crate::core::checkpoint::CheckpointEvent;
use crate::core::{Core, CoreMessage, LOST, MESSAGE_BYTES_MAX, Status, mutant};
use crate::io::{Corrupt, Input, Key, Output, Replica, Start, Stats};
use crate::shared_bytes::Bytes;
use crate::types::{ReplicaId, Time};
use crate::wire::{Reader, Wire, WireError};

/// Decides the order of certified batches. The core does everything else.
pub(crate) trait Protocol: Sized + core::fmt::Debug {
    type Message: Wire;

    /// Creates the protocol state from its on-disk records.
    fn new(core: &mut Core, records: &[(Key, Vec<u8>)]) -> Result<Self, Corrupt>;

    fn handle_message(&mut self, core: &mut Core, from: ReplicaId, message: Self::Message);

    /// Handles a peer's status.
    fn handle_status(&mut self, core: &mut Core, from: ReplicaId, status: &Status);

    /// Makes any progress that the last input or the current time allows.
    fn advance(&mut self, core: &mut Core);

    /// Retransmits messages that may have been lost.
    fn retry(&mut self, core: &mut Core);

    /// Handles a new stable checkpoint. State up to `position` can be discarded.
    fn handle_stable(&mut self, core: &mut Core, position: u64);

    /// Handles a restored snapshot.
    fn handle_restored(&mut self, core: &mut Core, position: u64, order_state: &[u8]);

    /// View or round.
    fn mark(&self) -> u64;

    /// The current leader, if the protocol has a single leader.
    fn collector(&self, core: &Core) -> Option<ReplicaId>;

    /// Whether any work is in progress.
    fn is_busy(&self, core: &Core) -> bool;

    fn timeout(&self, core: &Core) -> Time;

    /// The number of slots or rounds in memory, and the number of deferred messages.
    fn sizes(&self) -> (usize, usize);

    /// The number of DAG vertices in memory.
    fn vertices(&self) -> usize {
        0
    }
}

/// A replica of one protocol.
#[derive(Debug)]
pub(crate) struct Node<P> {
    core: Core,
    protocol: P,
}

impl<P: Protocol> Node<P> {
    /// Starts a replica from its on-disk records. Outputs may be pending immediately.
    ///
    /// # Errors
    /// [`Corrupt`] if a record is corrupt.
    pub(crate) fn start(mut core: Core, now: Time, start: Start) -> Result<Self, Corrupt> {
        core.now = now;
        let records = match start {
            Start::Fresh => Vec::new(),
            Start::Resume(records) => records,
            Start::Lost => {
                core.lost = true;
                core.put(Output::Persist { key: LOST, value: Vec::new().into() });
                Vec::new()
            }
        };
        // If the replica lost its records earlier, the records written since then lack its older votes, so it stays in
        // recovery.
        core.lost |= records.iter().any(|(key, _)| *key == LOST);
        let stable = records.iter().find(|(key, _)| *key == Key::StableCheckpoint);
        core.resume_checkpoint(stable.map(|(_, value)| value.as_slice()))?;
        for (_, value) in records.iter().filter(|(key, _)| matches!(key, Key::Batch { .. })) {
            core.resume_batch(value)?;
        }
        core.restore_own_sequence();
        let protocol = P::new(&mut core, &records)?;
        let mut node = Self { core, protocol };
        node.settle();
        Ok(node)
    }

    #[cfg(feature = "mutations")]
    pub(crate) fn core(&self) -> &Core {
        &self.core
    }

    #[cfg(feature = "mutations")]
    pub(crate) fn core_mut(&mut self) -> &mut Core {
        &mut self.core
    }

    fn handle_bytes(&mut self, from: ReplicaId, bytes: &Bytes) {
        let known = self.core.config.epoch_config.contains(from) && from != self.core.config.me;
        if !known || bytes.len() > MESSAGE_BYTES_MAX || self.decode(from, bytes).is_err() {
            self.core.count_rejected();
        }
    }

    fn decode(&mut self, from: ReplicaId, bytes: &Bytes) -> Result<(), WireError> {
        let mut input = Reader::shared(bytes);
        let (epoch, plane) = <(u64, u8)>::read(&mut input)?;
        if epoch != self.core.config.epoch && !mutant!(self.core, EpochUnbound) {
            return Err(WireError::Invalid);
        }
        match plane {
            0 => {
                let message = CoreMessage::read_last(&mut input)?;
                if let CoreMessage::Status(status) = &message {
                    self.protocol.handle_status(&mut self.core, from, status);
                }
                self.core.handle_message(from, message);
            }
            1 => self.protocol.handle_message(&mut self.core, from, P::Message::read_last(&mut input)?),
            _ => return Err(WireError::Invalid),
        }
        Ok(())
    }

    /// Runs the core and the protocol until neither can make progress.
    fn settle(&mut self) {
        self.drain_checkpoint_events();
        let busy = self.protocol.is_busy(&self.core);
        if self.core.retry(self.protocol.mark(), busy) {
            self.protocol.retry(&mut self.core);
        }
        self.core.submit_rating_if_due();
        self.core.close_batch_if_due();
        self.protocol.advance(&mut self.core);
        self.core.execute();
        while self.drain_checkpoint_events() {
            self.protocol.advance(&mut self.core);
            self.core.execute();
        }
        self.core.collector = self.protocol.collector(&self.core);
    }

    /// Passes checkpoint events to the protocol. Returns false if there were none.
    fn drain_checkpoint_events(&mut self) -> bool {
        let events = core::mem::take(&mut self.core.checkpoints.events);
        let any = !events.is_empty();
        for events in events {
            match events {
                CheckpointEvent::Stable(position) => self.protocol.handle_stable(&mut self.core, position),
                CheckpointEvent::Restored(position, order_state) => {
                    self.protocol.handle_restored(&mut self.core, position, &order_state);
                }
            }
        }
        any
    }
}

impl<P: Protocol> Replica for Node<P> {
    fn handle(&mut self, now: Time, input: Input<'_>) {
        self.core.now = self.core.now.max(now);
        match input {
            Input::Message { from, bytes } => self.handle_bytes(from, bytes),
            Input::Submit { transaction, payload } => {
                self.core.handle_submit(transaction, payload);
                // Fast path: a transaction has no effect until its batch closes, and thousands can arrive per loop
                // iteration.
                if !self.core.has_batch_to_close() {
                    return;
                }
            }
            Input::Snapshot { position, state } => self.core.handle_snapshot(position, &state),
            Input::ProposeEpoch(epoch_config) => self.core.handle_epoch_proposal(epoch_config),
            Input::Tick => {}
        }
        self.settle();
    }

    fn poll_output(&mut self) -> Option<Output> {
        self.core.outputs.pop_front()
    }

    fn poll_timeout(&self) -> Time {
        let closes = self.core.mempool.closes_at().unwrap_or(Time::MAX);
        // An overdue batch that is still open is waiting for an earlier batch, not for a timer.
        let closes = if closes <= self.core.now { Time::MAX } else { closes };
        self.core.next_retry.min(closes).min(self.protocol.timeout(&self.core))
    }

    fn stats(&self) -> Stats {
        let (log_length, put_aside) = self.protocol.sizes();
        Stats {
            epoch: self.core.config.epoch,
            position: self.core.ledger.position(),
            mark: self.protocol.mark(),
            batches: self.core.mempool.held(),
            log_length,
            vertices: self.protocol.vertices(),
            deferred: put_aside,
            ..self.core.stats
        }
    }
}
