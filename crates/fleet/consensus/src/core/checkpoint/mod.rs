//! Checkpoints, shared by all protocols. At a fixed interval of positions, each replica signs the digest of its state.
//! A quorum of matching signatures makes the checkpoint stable. Replicas then truncate their logs, and a lagging
//! replica can fetch the snapshot instead of the log ([`transfer`]). The digest covers the ledger, the protocol state
//! and the application state.
mod transfer;

use alloc::collections::{BTreeMap, btree_map::Entry};
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::core::executed_log::Head;
use crate::core::{Core, CoreMessage, Kind, mutant};
use crate::crypto::{Certificate, Signature};
use crate::epoch_config::EpochConfig;
use crate::io::{Corrupt, Ended, Key, Output, StableCheckpoint};
use crate::types::{Digest, ReplicaId, Time, domain};
use crate::votes::Votes;
use crate::wire::{Reader, Wire, WireError, wire_struct};
use transfer::Transfer;
pub(crate) use transfer::{BACKOFF_DOUBLINGS_MAX, PART_BYTES, SnapshotPart, SnapshotRequest};

/// Pending checkpoints, the stable checkpoint, and any state transfer in progress.
#[derive(Debug, Default)]
pub(crate) struct Checkpoints {
    /// Ledger and protocol state of checkpoints that are waiting for the application state.
    begun: BTreeMap<u64, Vec<u8>>,
    /// Local snapshots that are not stable yet.
    own: BTreeMap<u64, (Digest, Arc<[u8]>)>,
    votes: BTreeMap<u64, Votes>,
    stable: Option<(StableCheckpoint, Arc<[u8]>)>,
    /// The epoch's last position, and the next epoch's configuration.
    last: Option<(u64, EpochConfig)>,
    /// The highest certified checkpoint above the local stable one.
    known: Option<StableCheckpoint>,
    /// While execution is behind `known`: its position, and when it reached that position.
    behind: Option<(u64, Time)>,
    transfer: Option<Transfer>,
    /// Events that the protocol has not handled yet.
    pub(crate) events: Vec<CheckpointEvent>,
}

/// A checkpoint event for the protocol.
#[derive(Debug)]
pub(crate) enum CheckpointEvent {
    /// This position is stable.
    Stable(u64),
    /// A snapshot of this position was restored. Carries the protocol state.
    Restored(u64, Vec<u8>),
}

wire_struct! {
    /// A replica's signed digest of its state after a position.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub(crate) struct CheckpointVote {
        position: u64,
        /// The snapshot digest. At the end of an epoch it also covers the next epoch's configuration.
        digest: Digest,
        is_last: bool,
        signature: Signature,
    }
}

impl Wire for StableCheckpoint {
    fn write(&self, out: &mut Vec<u8>) {
        self.position.write(out);
        self.digest.write(out);
        self.successor.write(out);
        self.certificate.write(out);
    }

    fn read(input: &mut Reader<'_>) -> Result<Self, WireError> {
        Ok(Self {
            position: Wire::read(input)?,
            digest: Wire::read(input)?,
            successor: Wire::read(input)?,
            certificate: Certificate::read(input)?,
        })
    }
}

impl StableCheckpoint {
    /// The digest that the certificate signs.
    pub(crate) fn signed(&self) -> Digest {
        signed_digest(&self.digest, self.successor.as_ref())
    }
}

/// The digest that a checkpoint vote signs: the snapshot digest, combined at the end of an epoch with the next epoch's
/// configuration.
fn signed_digest(digest: &Digest, successor: Option<&EpochConfig>) -> Digest {
    let Some(epoch_config) = successor else { return *digest };
    let mut bytes = digest.encoded();
    epoch_config.write(&mut bytes);
    Digest::of(domain::BOUNDARY, &bytes)
}

impl Checkpoints {
    pub(crate) fn stable(&self) -> Option<&StableCheckpoint> {
        self.stable.as_ref().map(|(stable, _)| stable)
    }

    pub(crate) fn stable_position(&self) -> u64 {
        self.stable().map_or(0, |stable| stable.position)
    }

    /// Whether the last position of the epoch is executed.
    pub(crate) fn is_over(&self) -> bool {
        self.last.is_some()
    }

    /// The next epoch's configuration, if the epoch ends at `position`.
    fn successor_of(&self, position: u64) -> Option<&EpochConfig> {
        self.last.as_ref().filter(|(last, _)| *last == position).map(|(_, epoch_config)| epoch_config)
    }

    /// The highest position that a certificate proves to be stable.
    pub(crate) fn best_position(&self) -> u64 {
        self.known.as_ref().map_or(0, |known| known.position).max(self.stable_position())
    }

    /// Whether a certified checkpoint above `position` is known.
    pub(crate) fn is_behind(&self, position: u64) -> bool {
        self.known.as_ref().is_some_and(|known| known.position > position)
    }
}

impl Core {
    /// Starts a checkpoint at the last executed position: captures the ledger and requests the application state.
    pub(crate) fn begin_checkpoint(&mut self, order_state: &[u8]) {
        let position = self.ledger.position();
        let mut bytes = self.ledger.head(order_state.len()).encoded();
        bytes.extend_from_slice(order_state);
        self.checkpoints.begun.insert(position, bytes);
        self.put(Output::TakeSnapshot { position });
    }

    /// Starts the epoch's last checkpoint, which includes the next epoch's configuration.
    pub(crate) fn begin_last_checkpoint(&mut self, order_state: &[u8], successor: EpochConfig) {
        self.checkpoints.last = Some((self.ledger.position(), successor));
        self.begin_checkpoint(order_state);
    }

    /// Completes a snapshot with the application state, and votes for it.
    pub(crate) fn handle_snapshot(&mut self, position: u64, state: &[u8]) {
        let Some(mut bytes) = self.checkpoints.begun.remove(&position) else { return };
        bytes.extend_from_slice(state);
        let digest = Digest::of(domain::SNAPSHOT, &bytes);
        self.checkpoints.own.insert(position, (digest, bytes.into()));
        if self.is_member() {
            let vote = self.checkpoint_vote(position, &digest);
            let votes = self.checkpoints.votes.entry(position).or_default();
            votes.add_own(self.config.me, vote.digest, vote.signature);
            self.broadcast(&CoreMessage::Checkpoint(vote));
        }
        let signed = signed_digest(&digest, self.checkpoints.successor_of(position));
        self.count_checkpoint(position, signed, self.checkpoints.successor_of(position).is_some());
        self.settle();
    }

    /// This replica's vote for a snapshot.
    fn checkpoint_vote(&self, position: u64, digest: &Digest) -> CheckpointVote {
        let successor = self.checkpoints.successor_of(position);
        let (digest, is_last) = (signed_digest(digest, successor), successor.is_some());
        let signature = self.crypto.sign(&self.checkpoint_statement(position, is_last, &digest));
        CheckpointVote { position, digest, is_last, signature }
    }

    fn checkpoint_statement(&self, position: u64, is_last: bool, digest: &Digest) -> [u8; 81] {
        self.statement(Kind::Checkpoint, [position, u64::from(is_last)], digest)
    }

    pub(crate) fn handle_checkpoint(&mut self, from: ReplicaId, vote: CheckpointVote) {
        let CheckpointVote { position, digest, is_last, signature } = vote;
        let is_valid_position = is_last || position.is_multiple_of(self.config.checkpoint_interval);
        let sound = self.config.committee.contains(from) && is_valid_position;
        if !sound {
            return self.count_rejected();
        }
        if position <= self.checkpoints.stable_position() {
            return;
        }
        self.forget_older_votes(from, position);
        let checkpoints = &mut self.checkpoints;
        let votes = match checkpoints.votes.entry(position) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(Votes::default()),
        };
        votes.add(from, digest, signature);
        self.count_checkpoint(position, digest, is_last);
    }

    /// Limits the positions for which one peer's votes are stored, so that a flood of votes cannot exhaust memory.
    fn forget_older_votes(&mut self, from: ReplicaId, position: u64) {
        let voted_positions = self
            .checkpoints
            .votes
            .iter()
            .filter(|(other, votes)| **other != position && votes.contains(from));
        let voted_positions: Vec<u64> = voted_positions.map(|(other, _)| *other).collect();
        if voted_positions.len() < VOTES_PER_PEER_MAX {
            return;
        }
        // Drop the highest vote: the lowest is needed first, and a correct peer retransmits its votes.
        if let Some(votes) =
            voted_positions.last().and_then(|highest| self.checkpoints.votes.get_mut(highest))
        {
            votes.remove(from);
        }
        self.checkpoints.votes.retain(|_, votes| !votes.is_empty());
    }

    fn count_checkpoint(&mut self, position: u64, digest: Digest, is_last: bool) {
        let statement = self.checkpoint_statement(position, is_last, &digest);
        let quorum = self.config.committee.quorum();
        let Some(votes) = self.checkpoints.votes.get_mut(&position) else { return };
        let Some(certificate) = votes.certificate(&*self.crypto, quorum, &digest, &statement) else { return };
        // Votes do not carry the next epoch's configuration. A replica that has not executed the last position gets it
        // from a peer's stable checkpoint.
        let (digest, successor) = match (is_last, self.checkpoints.own.get(&position)) {
            (false, _) => (digest, None),
            (true, Some((own, _)))
                if signed_digest(own, self.checkpoints.successor_of(position)) == digest =>
            {
                (*own, self.checkpoints.successor_of(position).cloned())
            }
            (true, _) => return,
        };
        self.record_stable(StableCheckpoint { position, digest, successor, certificate });
    }

    /// Handles a stable checkpoint reported by a peer.
    pub(crate) fn handle_stable(&mut self, stable: StableCheckpoint) {
        let known = self.checkpoints.known.as_ref().map_or(0, |known| known.position);
        if stable.position <= self.checkpoints.stable_position().max(known) {
            return;
        }
        if self.is_stable(&stable) { self.record_stable(stable) } else { self.count_rejected() }
    }

    /// Whether a quorum signed a checkpoint.
    pub(crate) fn is_stable(&self, stable: &StableCheckpoint) -> bool {
        let is_last = stable.successor.is_some();
        let statement = self.checkpoint_statement(stable.position, is_last, &stable.signed());
        let is_valid_position = match &stable.successor {
            None => stable.position.is_multiple_of(self.config.checkpoint_interval),
            Some(epoch_config) => self.is_valid_successor(epoch_config),
        };
        is_valid_position && stable.certificate.verifies(&*self.crypto, &self.config.committee, &statement)
    }

    /// Records a checkpoint whose certificate has been verified.
    pub(crate) fn record_stable(&mut self, stable: StableCheckpoint) {
        let known = self.checkpoints.known.as_ref().map_or(0, |known| known.position);
        if stable.position > known.max(self.checkpoints.stable_position()) {
            self.checkpoints.known = Some(stable);
            self.settle();
        }
    }

    /// Compares the certified checkpoint with the local state, then marks it stable or starts a state transfer if
    /// needed.
    pub(crate) fn settle(&mut self) {
        let Some(known) = self.checkpoints.known.clone() else { return };
        if known.position <= self.checkpoints.stable_position() {
            self.checkpoints.known = None;
            return;
        }
        if let Some((digest, snapshot)) = self.checkpoints.own.get(&known.position).cloned() {
            let agrees = digest == known.digest
                && self.checkpoints.successor_of(known.position) == known.successor.as_ref();
            if agrees || mutant!(self, CheckpointUncompared) {
                self.checkpoints.transfer = None;
                self.become_stable(known, snapshot);
            } else {
                // The local state has diverged from the quorum's.
                self.stats.conflicts += 1;
                self.begin_transfer(known);
            }
            return;
        }
        let position = self.ledger.position();
        if known.position <= position {
            return;
        }
        let far = known.position >= position + self.config.window();
        let stuck = match self.checkpoints.behind {
            Some((stalled_position, since)) if stalled_position == position => {
                self.now >= since + 2 * self.config.retry
            }
            _ => {
                self.checkpoints.behind = Some((position, self.now));
                false
            }
        };
        if far || stuck {
            self.begin_transfer(known);
        }
    }

    fn become_stable(&mut self, stable: StableCheckpoint, snapshot: Arc<[u8]>) {
        let position = stable.position;
        if stable.successor.is_some() {
            let (left, batches) = (self.take_unapplied(), self.mempool.batches());
            let (last, snapshot) = (stable.clone(), snapshot.clone());
            self.put(Output::Ended(Ended { last, snapshot, unapplied: left, batches }));
        }
        let mut value = stable.encoded();
        value.extend_from_slice(&snapshot);
        self.put(Output::Persist { key: Key::StableCheckpoint, value: value.into() });
        self.checkpoints.stable = Some((stable, snapshot));
        self.checkpoints.known = None;
        self.checkpoints.behind = None;
        self.checkpoints.own.retain(|other, _| *other > position);
        self.checkpoints.begun.retain(|other, _| *other > position);
        self.checkpoints.votes.retain(|other, _| *other > position);
        self.forget_batches(position);
        self.stats.stable = position;
        self.checkpoints.events.push(CheckpointEvent::Stable(position));
    }

    /// Replaces the ledger and the application state. Returns the protocol state.
    fn install(&mut self, snapshot: &[u8]) -> Result<Vec<u8>, WireError> {
        let mut input = Reader::new(snapshot);
        let head = Head::read(&mut input)?;
        let order_state = input.take(head.order_state_length as usize)?.to_vec();
        let state = input.take(input.left())?;
        let position = head.position;
        self.ledger.restore(head);
        self.checkpoints.begun.clear();
        self.checkpoints.own.clear();
        self.put(Output::Restore { position, state: Some(state.into()) });
        Ok(order_state)
    }

    /// Restores the last stable checkpoint from its on-disk record.
    pub(crate) fn resume_checkpoint(&mut self, record: Option<&[u8]>) -> Result<(), Corrupt> {
        let Some(record) = record else {
            let state = self.begin_epoch()?;
            self.put(Output::Restore { position: 0, state });
            return Ok(());
        };
        let mut input = Reader::new(record);
        let stable = StableCheckpoint::read(&mut input)?;
        let snapshot: Arc<[u8]> = input.take(input.left())?.into();
        if Digest::of(domain::SNAPSHOT, &snapshot) != stable.digest {
            return Err(Corrupt);
        }
        let order_state = self.install(&snapshot)?;
        self.stats.stable = stable.position;
        if let Some(successor) = stable.successor.clone() {
            self.checkpoints.last = Some((stable.position, successor));
            let (left, batches) = (Vec::new(), Vec::new());
            self.put(Output::Ended(Ended { last: stable, snapshot, unapplied: left, batches }));
            return Ok(());
        }
        self.checkpoints.events.push(CheckpointEvent::Restored(stable.position, order_state));
        self.checkpoints.stable = Some((stable, snapshot));
        Ok(())
    }

    /// Initializes the ledger from the previous epoch's last snapshot. Returns the application state.
    fn begin_epoch(&mut self) -> Result<Option<Arc<[u8]>>, Corrupt> {
        let Some(origin) = self.origin.take() else { return Ok(None) };
        let mut input = Reader::new(&origin);
        let mut head = Head::read(&mut input)?;
        input.take(head.order_state_length as usize)?;
        if mutant!(self, SessionsForgotten) {
            head.forget_sessions();
        }
        self.ledger.begin_epoch(head, &self.config.epoch_config);
        Ok(Some(input.take(input.left())?.into()))
    }

    pub(crate) fn retry_checkpoints(&mut self) {
        self.settle();
        self.retry_transfer();
        if !self.is_member() {
            return;
        }
        let own: Vec<_> =
            self.checkpoints.own.iter().map(|(position, (digest, _))| (*position, *digest)).collect();
        for (position, digest) in own.into_iter().take(VOTES_PER_PEER_MAX) {
            let vote = self.checkpoint_vote(position, &digest);
            self.broadcast(&CoreMessage::Checkpoint(vote));
        }
    }
}

/// Maximum number of unstable checkpoints for which one peer's votes are stored.
const VOTES_PER_PEER_MAX: usize = 4;

#[cfg(feature = "mutations")]
impl CheckpointVote {
    /// Returns a correctly signed vote for a different digest.
    pub(crate) fn falsified(mut self, core: &Core) -> Self {
        self.digest.0[0] ^= 1;
        self.signature =
            core.crypto.sign(&core.checkpoint_statement(self.position, self.is_last, &self.digest));
        self
    }
}
