//! The part of a replica that all protocols share: messages, signed statements, the mempool, the ledger, checkpoints
//! and catch-up. A protocol decides only the order. [`crate::replica`] combines the core with a protocol.
pub(crate) mod checkpoint;
pub(crate) mod commands;
pub(crate) mod executed_log;
pub(crate) mod mempool;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::batch::Batch;
use crate::batch_ref::BatchRef;
use crate::config::Config;
use crate::core::checkpoint::{CheckpointVote, Checkpoints, SnapshotPart, SnapshotRequest};
use crate::core::commands::{Accusation, CommandOutbox};
use crate::core::executed_log::{Ledger, Ordered};
use crate::core::mempool::{BatchAck, Mempool};
use crate::crypto::{Check, Crypto, Signature};
use crate::io::{Apply, Evidence, Key, Output, StableCheckpoint, Stats};
use crate::shared_bytes::Bytes;
use crate::types::{Digest, ReplicaId, Time};
use crate::wire::{Wire, wire_enum, wire_struct};

/// A marker record. It exists from a loss of records until recovery completes.
pub(crate) const LOST: Key = Key::Protocol { kind: 0, number: 0 };

/// The shared part of a replica.
#[derive(Debug)]
pub(crate) struct Core {
    pub(crate) config: Config,
    pub(crate) crypto: Box<dyn Crypto>,
    context: Digest,
    pub(crate) now: Time,
    pub(crate) outputs: VecDeque<Output>,
    pub(crate) mempool: Mempool,
    pub(crate) ledger: Ledger,
    pub(crate) checkpoints: Checkpoints,
    pub(crate) stats: Stats,
    pub(crate) next_retry: Time,
    idle_retries: u32,
    /// A follower's round-robin index into the committee, for status messages.
    polled: usize,
    /// Per peer: the start of the current retry interval, and the bytes served on request during it.
    served: BTreeMap<ReplicaId, (Time, usize)>,
    /// This replica has lost some or all of its records, so it may have forgotten its votes.
    pub(crate) lost: bool,
    /// A member has finished this epoch. A replica that lost its records may have finished it too, so it must not
    /// resume voting.
    recovery_blocked: bool,
    pub(crate) outbox: CommandOutbox,
    /// The leader that collects batch acknowledgements, if the protocol has a single leader.
    pub(crate) collector: Option<ReplicaId>,
    /// The epoch's initial state.
    pub(crate) origin: Option<Arc<[u8]>>,
    #[cfg(feature = "mutations")]
    pub(crate) mutation: Option<crate::mutation::Mutation>,
}

/// Whether a deliberate bug is switched on. Constant `false` in product builds.
macro_rules! mutant {
    ($core:expr, $name:ident) => {{
        #[cfg(feature = "mutations")]
        let on = $core.mutation == Some($crate::mutation::Mutation::$name);
        #[cfg(not(feature = "mutations"))]
        let on = {
            let _ = &$core;
            false
        };
        on
    }};
}
pub(crate) use mutant;

wire_enum! {
    /// Messages common to all protocols.
    #[derive(Debug, Clone)]
    pub(crate) enum CoreMessage {
        /// A batch, sent by its author.
        0 => Batch(Batch),
        /// Acknowledges that the sender stores a batch.
        1 => BatchAck(BatchAck),
        /// A batch's availability certificate.
        2 => Certified(BatchRef),
        /// Requests a batch by digest.
        3 => FetchBatch(Digest),
        /// The response to `FetchBatch`.
        4 => FetchedBatch(Batch),
        /// A checkpoint vote.
        5 => Checkpoint(CheckpointVote),
        /// A stable checkpoint with its certificate.
        6 => Stable(StableCheckpoint),
        /// Requests a part of a snapshot.
        7 => FetchSnapshot(SnapshotRequest),
        /// The response to `FetchSnapshot`.
        8 => Snapshot(SnapshotPart),
        /// The sender's progress.
        9 => Status(Status),
    }
}

wire_struct! {
    /// A replica's progress, for anti-entropy. Peers that are further ahead send what it is missing, so lost messages
    /// need not be tracked individually.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub(crate) struct Status {
        pub(crate) position: u64,
        pub(crate) stable: u64,
        /// View or round.
        pub(crate) mark: u64,
        /// The sender lost its records and is recovering.
        pub(crate) lost: bool,
        /// The sender has executed the epoch's last position.
        pub(crate) is_over: bool,
    }
}

/// The type of a signed statement, stored in its first byte.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Kind {
    Batch = 1,
    Checkpoint = 2,
    Prepare = 3,
    Commit = 4,
    ViewChange = 5,
    NewView = 6,
    Header = 7,
    /// A ProBFT leader's subblock of a range.
    Subblock = 8,
    SubblockPrepare = 9,
    SubblockCommit = 10,
    /// A ProBFT report of prepared subblocks at a view change.
    Report = 11,
    Resume = 12,
}

/// Upper limit for views and terms. A higher value is corrupt or forged.
pub(crate) const COUNT_MAX: u64 = 1 << 62;
/// Maximum size of an accepted message.
pub(crate) const MESSAGE_BYTES_MAX: usize = 8 << 20;
/// The serve budget: bytes of batches and snapshots that one peer may fetch per retry interval.
pub(crate) const SERVED_BYTES_MAX: usize = 8 << 20;
/// Length of the envelope before every message: the epoch, and the plane (core or protocol).
pub(crate) const ENVELOPE_BYTES: usize = 9;

impl Core {
    pub(crate) fn new(config: Config, crypto: Box<dyn Crypto>, origin: Option<Arc<[u8]>>) -> Self {
        Self {
            context: config.context(),
            config,
            crypto,
            now: 0,
            outputs: VecDeque::new(),
            mempool: Mempool::default(),
            ledger: Ledger::default(),
            checkpoints: Checkpoints::default(),
            stats: Stats::default(),
            next_retry: 0,
            idle_retries: 0,
            polled: 0,
            served: BTreeMap::new(),
            lost: false,
            recovery_blocked: false,
            outbox: CommandOutbox::default(),
            collector: None,
            origin,
            #[cfg(feature = "mutations")]
            mutation: None,
        }
    }

    /// Enables a deliberate bug. Must be called before any input.
    #[cfg(feature = "mutations")]
    pub(crate) fn mutate(&mut self, mutation: Option<crate::mutation::Mutation>) {
        self.mutation = mutation;
        if mutant!(self, EpochUnbound) {
            self.context = Digest::default();
        }
    }

    pub(crate) fn put(&mut self, output: Output) {
        self.outputs.push_back(output);
    }

    pub(crate) fn count_rejected(&mut self) {
        self.stats.refused += 1;
    }

    pub(crate) fn is_member(&self) -> bool {
        self.config.committee.contains(self.config.me)
    }

    /// Builds the bytes to sign: the kind, the epoch's context, two numbers and a digest.
    pub(crate) fn statement(&self, kind: Kind, numbers: [u64; 2], digest: &Digest) -> [u8; 81] {
        let mut bytes = [0; 81];
        bytes[0] = kind as u8;
        bytes[1..33].copy_from_slice(&self.context.0);
        bytes[33..41].copy_from_slice(&numbers[0].to_le_bytes());
        bytes[41..49].copy_from_slice(&numbers[1].to_le_bytes());
        bytes[49..].copy_from_slice(&digest.0);
        bytes
    }

    pub(crate) fn verify(&self, signer: ReplicaId, statement: &[u8], signature: &Signature) -> bool {
        self.crypto.verify(Check { signer, statement, signature })
    }

    fn envelope(&self, plane: u8, message: &impl Wire) -> Bytes {
        let mut bytes = Vec::new();
        self.config.epoch.write(&mut bytes);
        plane.write(&mut bytes);
        message.write(&mut bytes);
        bytes.into()
    }

    pub(crate) fn send(&mut self, to: ReplicaId, message: &CoreMessage) {
        let bytes = self.envelope(0, message);
        self.put(Output::Send { to, bytes });
    }

    pub(crate) fn send_protocol(&mut self, to: ReplicaId, message: &impl Wire) {
        let bytes = self.envelope(1, message);
        self.put(Output::Send { to, bytes });
    }

    /// Sends a message to several peers, encoding it once.
    pub(crate) fn send_protocol_to_each(&mut self, peers: &[ReplicaId], message: &impl Wire) {
        let bytes = self.envelope(1, message);
        self.outputs.extend(peers.iter().map(|to| Output::Send { to: *to, bytes: bytes.clone() }));
    }

    /// The message for a batch. It shares the batch's buffer.
    pub(crate) fn batch_message(&self, batch: &Batch) -> Bytes {
        batch.message().with_prefix(&self.config.epoch.encoded())
    }

    /// Sends a core message to the other committee members.
    pub(crate) fn broadcast(&mut self, message: &CoreMessage) {
        let bytes = self.envelope(0, message);
        self.put_to_members(&bytes);
    }

    /// Sends a protocol message to the other committee members.
    pub(crate) fn broadcast_protocol(&mut self, message: &impl Wire) {
        let bytes = self.envelope(1, message);
        self.put_to_members(&bytes);
    }

    pub(crate) fn put_to_members(&mut self, bytes: &Bytes) {
        let me = self.config.me;
        let peers = self.config.committee.members().iter().copied().filter(|peer| *peer != me);
        self.outputs.extend(peers.map(|to| Output::Send { to, bytes: bytes.clone() }));
    }

    /// Sends a core message to all other members, including followers.
    pub(crate) fn broadcast_to_all(&mut self, message: &CoreMessage) {
        let bytes = self.envelope(0, message);
        let peers = self.config.peers();
        self.outputs.extend(peers.map(|to| Output::Send { to, bytes: bytes.clone() }));
    }

    /// Charges `bytes` to the peer's serve budget and returns whether they fit. This throttles a peer that floods
    /// requests.
    pub(crate) fn try_charge_serve_budget(&mut self, to: ReplicaId, bytes: usize) -> bool {
        let (since, served) = self.served.entry(to).or_default();
        if *since + self.config.retry <= self.now {
            (*since, *served) = (self.now, 0);
        }
        *served += bytes;
        *served <= SERVED_BYTES_MAX
    }

    pub(crate) fn handle_message(&mut self, from: ReplicaId, message: CoreMessage) {
        match message {
            CoreMessage::Batch(batch) => self.handle_batch(from, batch),
            CoreMessage::BatchAck(ack) => self.handle_batch_ack(from, ack),
            CoreMessage::Certified(batch) => self.handle_certified(batch),
            CoreMessage::FetchBatch(digest) => self.handle_fetch_batch(from, &digest),
            CoreMessage::FetchedBatch(batch) => self.handle_fetched_batch(batch),
            CoreMessage::Checkpoint(vote) => self.handle_checkpoint(from, vote),
            CoreMessage::Stable(stable) => self.handle_stable(stable),
            CoreMessage::FetchSnapshot(request) => self.handle_fetch_snapshot(from, &request),
            CoreMessage::Snapshot(part) => self.handle_snapshot_part(from, &part),
            CoreMessage::Status(status) => self.handle_status(from, &status),
        }
    }

    fn handle_status(&mut self, from: ReplicaId, status: &Status) {
        self.recovery_blocked |= status.is_over && self.config.committee.contains(from);
        if status.stable < self.checkpoints.stable_position()
            && let Some(stable) = self.checkpoints.stable().cloned()
        {
            self.send(from, &CoreMessage::Stable(stable));
        }
    }

    /// Retransmits messages that may have been lost, if the retry timer has expired. Returns whether it had.
    pub(crate) fn retry(&mut self, mark: u64, is_busy: bool) -> bool {
        if self.now < self.next_retry {
            return false;
        }
        let busy = is_busy || self.mempool.is_busy() || self.checkpoints.is_behind(self.ledger.position());
        self.idle_retries = if busy { 0 } else { (self.idle_retries + 1).min(IDLE_RETRIES_MAX) };
        self.next_retry = self.now + (self.config.retry << self.idle_retries);
        self.retry_batches();
        self.retry_checkpoints();
        self.submit_epoch_proposal();
        let status = Status {
            position: self.ledger.position(),
            stable: self.checkpoints.stable_position(),
            mark,
            lost: self.lost,
            is_over: self.checkpoints.is_over(),
        };
        self.send_status(status);
        true
    }

    /// Committee members broadcast their status. A follower sends it to two members in rotation, because it needs only
    /// one response and there may be many followers.
    fn send_status(&mut self, status: Status) {
        let message = CoreMessage::Status(status);
        if self.is_member() {
            return self.broadcast_to_all(&message);
        }
        let members = self.config.committee.members();
        let first = usize::from(self.config.me.0) + 2 * self.polled;
        let polled = [0, 1].map(|next| members[(first + next) % members.len()]);
        self.polled = self.polled.wrapping_add(1) % members.len();
        polled.into_iter().for_each(|member| self.send(member, &message));
    }

    /// Executes ordered blocks until a payload is missing.
    pub(crate) fn execute(&mut self) {
        while let Some(ordered) = self.ledger.next() {
            // Blocks that were ordered after the epoch's last checkpoint must not change the state that the next epoch starts from.
            if self.checkpoints.is_over() && !mutant!(self, EndIgnored) {
                return;
            }
            let position = self.ledger.position() + 1;
            if let Some(batch) = ordered.batches.get(ordered.done).cloned() {
                if !self.execute_batch(position, &batch) {
                    return;
                }
                continue;
            }
            let ordered = self.ledger.finish_block();
            let is_over = self.checkpoints.is_over();
            // An epoch ends only between blocks, so that every replica ends it at the same position.
            if !is_over && let Some(successor) = self.successor() {
                self.begin_last_checkpoint(&ordered.order_state, successor);
            } else if position.is_multiple_of(self.config.checkpoint_interval) {
                self.begin_checkpoint(&ordered.order_state);
            }
        }
    }

    /// Returns false if the batch's payload is missing.
    fn execute_batch(&mut self, position: u64, batch: &BatchRef) -> bool {
        self.detect_stale_restore(&batch.name);
        if self.ledger.is_done(&batch.name) {
            self.ledger.pass_batch();
            return true;
        }
        let Some(payload) = self.mempool.payload(&batch.name.digest).cloned() else {
            self.request_batch(batch);
            return false;
        };
        let mut passed_over = self.ledger.execute_batch(&payload, self.config.clients_max);
        if mutant!(self, AppliesRepeated) {
            passed_over.clear();
        }
        self.execute_commands(&payload, &mut passed_over);
        self.batch_is_done(position, &batch.name);
        self.put(Output::Apply(Apply { position, batch: payload, skipped: passed_over }));
        true
    }

    /// Executes a batch's replica commands and hides them from the application.
    fn execute_commands(&mut self, batch: &Batch, passed_over: &mut Vec<u32>) {
        if !batch.runs().iter().any(|run| run.first.is_command()) {
            return;
        }
        let author = batch.name().author;
        let numbered = batch.transactions().zip(0_u32..).filter(|((id, _), _)| id.is_command());
        for ((id, bytes), index) in numbered {
            if let Err(at) = passed_over.binary_search(&index) {
                passed_over.insert(at, index);
                self.execute_command(author, id, bytes);
            }
        }
    }

    /// Resumes voting. Called once the votes cast before the loss of records can no longer affect safety.
    pub(crate) fn recover(&mut self) {
        if self.recovery_blocked {
            return;
        }
        self.lost = false;
        self.skip_own_sequences();
        self.put(Output::Forget { key: LOST });
    }

    /// Adds an ordered block to the ledger.
    pub(crate) fn order(&mut self, position: u64, batches: Vec<BatchRef>, order_state: Vec<u8>) {
        self.ledger.order(position, Ordered { batches, order_state, done: 0 });
        self.next_retry = self.next_retry.min(self.now + self.config.retry);
    }

    /// Verifies two conflicting statements from a replica, and reports them as evidence.
    pub(crate) fn accuse(
        &mut self,
        culprit: ReplicaId,
        kind: Kind,
        numbers: [u64; 2],
        votes: [(Digest, Signature); 2],
    ) {
        let signed =
            votes.map(|(digest, signature)| (self.statement(kind, numbers, &digest).to_vec(), signature));
        if signed.iter().all(|(statement, signature)| self.verify(culprit, statement, signature)) {
            self.put(Output::Evidence(Evidence { culprit, signed }));
            let [first, second] = votes;
            let numbers = (numbers[0], numbers[1]);
            self.submit_accusation(Accusation { culprit, kind: kind as u8, numbers, first, second });
        }
    }
}

/// Maximum number of times the retry interval doubles while idle.
const IDLE_RETRIES_MAX: u32 = 4;
