//! The replica's interface: inputs, outputs and on-disk records. Also defines the rules that the driver must follow.
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::batch::{Batch, BatchId};
use crate::crypto::{Certificate, Signature};
use crate::epoch_config::EpochConfig;
use crate::shared_bytes::Bytes;
use crate::types::{Digest, ReplicaId, Time, TransactionId};
use crate::wire::{Reader, Wire, WireError};

/// A replica of any protocol. The driver passes one input, then drains the outputs.
///
/// The driver must perform outputs in order, and must not send anything that follows an [`Output::Persist`] until that
/// record is durable. It may keep handling inputs in the meantime, and may persist several records in one write.
pub trait Replica: core::fmt::Debug {
    /// Handles one input. If `now` goes backwards, the latest time seen is used instead.
    fn handle(&mut self, now: Time, input: Input<'_>);

    /// Returns the next output. Call until `None` after each [`handle`](Self::handle).
    fn poll_output(&mut self) -> Option<Output>;

    /// When [`Input::Tick`] is due.
    fn poll_timeout(&self) -> Time;

    /// Counters and current sizes.
    fn stats(&self) -> Stats;
}

/// An input to a replica.
#[derive(Debug)]
pub enum Input<'a> {
    /// A message from an authenticated peer.
    Message {
        /// The sender, as identified by the connection's certificate.
        from: ReplicaId,
        /// One complete message. A batch in it is stored without copying.
        bytes: &'a Bytes,
    },
    /// A transaction of a client of this replica.
    Submit {
        /// The transaction's ID. Each ID is applied once, even if it is submitted repeatedly or to several replicas.
        transaction: TransactionId,
        /// The payload for the application.
        payload: &'a [u8],
    },
    /// The application state requested by [`Output::TakeSnapshot`].
    Snapshot {
        /// The last position included in the state.
        position: u64,
        /// The encoded state. It must be identical on all replicas at this position.
        state: Arc<[u8]>,
    },
    /// Proposes to end the epoch and continue with this configuration. It takes effect once `f + 1` committee members
    /// have proposed the same one. The replica resubmits the proposal until it is ordered or replaced.
    ProposeEpoch(EpochConfig),
    /// The timer expired.
    Tick,
}

/// An action for the driver to perform.
#[derive(Debug, Clone)]
pub enum Output {
    /// Send bytes to a peer. May be lost.
    Send {
        /// The recipient.
        to: ReplicaId,
        /// One complete message.
        bytes: Bytes,
    },
    /// Persist a record, replacing any with the same key. This is a barrier: see [`Replica`].
    Persist {
        /// The record's key.
        key: Key,
        /// The record.
        value: Bytes,
    },
    /// Delete a record.
    Forget {
        /// The record's key.
        key: Key,
    },
    /// Apply transactions to the application.
    Apply(Apply),
    /// Respond with an [`Input::Snapshot`] of the state after everything applied so far.
    TakeSnapshot {
        /// The position that was applied last.
        position: u64,
    },
    /// Replace the application's whole state.
    Restore {
        /// The last position included in the state.
        position: u64,
        /// `None` is the state before the first transaction.
        state: Option<Arc<[u8]>>,
    },
    /// A probabilistic ProBFT result. The driver must not take irreversible action on it.
    Probable(Probable),
    /// A proposal reached a stage. For metrics only.
    Reached(Reached),
    /// A transaction was rejected.
    Refused {
        /// The transaction's ID.
        transaction: TransactionId,
        /// The reason.
        refusal: RejectReason,
    },
    /// A replica signed two conflicting statements.
    Evidence(Evidence),
    /// The epoch has ended. Emitted once by the epoch's replica, and consumed by [`Epochs`](crate::Epochs).
    Ended(Ended),
    /// An epoch began. From [`Epochs`](crate::Epochs) only.
    Began(Began),
}

/// The end of an epoch.
#[derive(Debug, Clone)]
pub struct Ended {
    /// The last checkpoint, including the next epoch's configuration.
    pub last: StableCheckpoint,
    /// The snapshot at that checkpoint.
    pub snapshot: Arc<[u8]>,
    /// Transactions that this replica accepted but did not apply.
    pub unapplied: Vec<(TransactionId, Vec<u8>)>,
    /// Batches needed by members that have not finished executing the epoch.
    pub batches: Vec<Batch>,
}

/// The beginning of an epoch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Began {
    /// The epoch's configuration.
    pub epoch_config: EpochConfig,
    /// The last position of the previous epoch.
    pub position: u64,
    /// Each member's share of global trust in millionths, sorted by ID. Empty without committee rotation or an initial
    /// state.
    pub trust: Vec<(ReplicaId, u32)>,
    /// EigenTrust iterations until convergence, or 0 if trust was not computed.
    pub trust_iterations: u32,
}

/// Transactions at a position of the order.
#[derive(Debug, Clone)]
pub struct Apply {
    /// The position in the total order. Batches that share a position are emitted in order.
    pub position: u64,
    /// The batch.
    pub batch: Batch,
    /// Ascending indices of the transactions to skip: duplicates and replica commands.
    pub skipped: Vec<u32>,
}

impl Apply {
    /// The transactions to apply, in order.
    pub fn transactions(&self) -> impl Iterator<Item = (TransactionId, &[u8])> {
        let mut skipped = self.skipped.iter().copied().peekable();
        let numbered = self.batch.transactions().zip(0_u32..);
        numbered
            .filter(move |(_, place)| skipped.next_if_eq(place).is_none())
            .map(|(transaction, _)| transaction)
    }
}

/// A subblock decided by a sampled quorum. It can be wrong with low probability, or if the leader and the network
/// collude. Only certain results are applied ([`Output::Apply`]).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Probable {
    /// Its expected position.
    pub position: u64,
    /// Its batches, in order.
    pub batches: Vec<BatchId>,
    /// The transactions of those batches that are stored locally.
    pub transactions: Vec<TransactionId>,
    /// The encoded votes, for independent verification.
    pub proof: Vec<u8>,
}

/// Latency of a proposal at this replica, measured from when the replica accepted it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Reached {
    /// The stage reached.
    pub stage: Stage,
    /// The latency in nanoseconds.
    pub took: Time,
}

/// A stage in deciding a proposal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// A quorum has voted for the proposal.
    Quorum,
    /// The proposal is decided with high probability.
    Probable,
    /// The proposal is committed.
    Certain,
    /// The interval between two of this replica's certified vertices. Bullshark only.
    Round,
}

/// The reason for rejecting a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RejectReason {
    /// Too many transactions are pending. Retry later or on another replica.
    Busy,
    /// It does not fit into a batch.
    TooLarge,
    /// The transaction was already applied, or its sequence number is below the deduplication window.
    Repeated,
}

/// Proof of equivocation: two conflicting statements by one signer. Anyone with the public key can verify it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Evidence {
    /// The replica that signed both.
    pub culprit: ReplicaId,
    /// Statements and signatures.
    pub signed: [(Vec<u8>, Signature); 2],
}

/// A checkpoint that a quorum signed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StableCheckpoint {
    /// The last position included.
    pub position: u64,
    /// Digest of the snapshot.
    pub digest: Digest,
    /// The next epoch's configuration, if the epoch ended at this checkpoint.
    pub successor: Option<EpochConfig>,
    /// The signatures.
    pub certificate: Certificate,
}

/// Counters for metrics, and the sizes of bounded data structures.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Stats {
    /// The current epoch.
    pub epoch: u64,
    /// Last position applied.
    pub position: u64,
    /// Last stable checkpoint.
    pub stable: u64,
    /// View or round.
    pub mark: u64,
    /// Rejected messages: undecodable, from another epoch, out of bounds, or with an invalid signature.
    pub refused: u64,
    /// View changes or elections that this replica initiated because it suspected the leader.
    pub leaders_given_up: u64,
    /// Completed state transfers.
    pub transfers: u64,
    /// Conflicting certificates seen. Any means that more replicas are faulty than the protocol tolerates.
    pub conflicts: u64,
    /// Slots or DAG rounds in memory.
    pub log_length: usize,
    /// DAG vertices in memory.
    pub vertices: usize,
    /// Batches in memory.
    pub batches: usize,
    /// Deferred messages.
    pub deferred: usize,
}

/// The key of an on-disk record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Key {
    /// The last stable checkpoint and its snapshot.
    StableCheckpoint,
    /// A batch that this replica has acknowledged or fetched.
    Batch {
        /// The batch's author.
        author: ReplicaId,
        /// The author's sequence number.
        sequence: u64,
    },
    /// A protocol-specific record.
    Protocol {
        /// The record kind, defined by the protocol.
        kind: u8,
        /// Slot, round or author.
        number: u64,
    },
    /// The current epoch.
    Epoch,
    /// An epoch's initial state.
    Origin {
        /// The epoch.
        epoch: u64,
    },
    /// An epoch's last checkpoint.
    Link {
        /// The epoch.
        epoch: u64,
    },
}

impl Wire for Key {
    fn write(&self, out: &mut Vec<u8>) {
        let (tag, number) = match *self {
            Self::StableCheckpoint => ([0, 0, 0], 0),
            Self::Batch { author, sequence } => {
                let [low, high] = author.0.to_le_bytes();
                ([1, low, high], sequence)
            }
            Self::Protocol { kind, number } => ([2, kind, 0], number),
            Self::Epoch => ([3, 0, 0], 0),
            Self::Origin { epoch } => ([4, 0, 0], epoch),
            Self::Link { epoch } => ([5, 0, 0], epoch),
        };
        tag.write(out);
        number.write(out);
    }

    fn read(input: &mut Reader<'_>) -> Result<Self, WireError> {
        let tag: [u8; 3] = Wire::read(input)?;
        let number = u64::read(input)?;
        match (tag, number) {
            ([0, 0, 0], 0) => Ok(Self::StableCheckpoint),
            ([1, low, high], sequence) => {
                Ok(Self::Batch { author: ReplicaId(u16::from_le_bytes([low, high])), sequence })
            }
            ([2, kind, 0], number) => Ok(Self::Protocol { kind, number }),
            ([3, 0, 0], 0) => Ok(Self::Epoch),
            ([4, 0, 0], epoch) => Ok(Self::Origin { epoch }),
            ([5, 0, 0], epoch) => Ok(Self::Link { epoch }),
            _ => Err(WireError::Invalid),
        }
    }
}

/// The on-disk state at startup.
#[derive(Debug)]
pub enum Start {
    /// The replica has never run: the cluster or the replica is new.
    Fresh,
    /// The replica's durable records.
    Resume(Vec<(Key, Vec<u8>)>),
    /// The replica has run before, but its records are lost or untrustworthy. It counts as faulty and does not vote
    /// until no forgotten vote can affect safety.
    Lost,
}

/// A record is corrupt. The driver must start the replica again with [`Start::Lost`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Corrupt;

impl From<WireError> for Corrupt {
    fn from(_: WireError) -> Self {
        Self
    }
}
