//! Replica commands: proposals for the next epoch, trust ratings, and proofs of equivocation. They are ordered like
//! client transactions, but the core executes them and the application never sees them.
//!
//! A command is a transaction with a client ID reserved for the batch's author. The author is authenticated, because
//! the quorum that acknowledged the batch accepted it only from that author.
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::core::{Core, Kind};
use crate::crypto::Signature;
use crate::epoch_config::EpochConfig;
use crate::epoch_config::trust::{Opinion, Rated, Trust};
use crate::types::{Digest, ReplicaId, TransactionId, domain};
use crate::wire::{Reader, Wire, WireError, wire_enum, wire_struct};

wire_enum! {
    /// A command of a replica.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub(crate) enum Command {
        /// Proposes to end the epoch and continue with this configuration.
        0 => Succeed(EpochConfig),
        /// Rates other members.
        1 => Rate(Rating),
        /// Proves that a replica equivocated.
        2 => Accuse(Accusation),
    }
}

wire_struct! {
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub(crate) struct Rating {
        rated: Vec<Rated>,
    }
}

wire_struct! {
    /// Two conflicting statements signed by one replica.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub(crate) struct Accusation {
        pub(crate) culprit: ReplicaId,
        pub(crate) kind: u8,
        pub(crate) numbers: (u64, u64),
        pub(crate) first: (Digest, Signature),
        pub(crate) second: (Digest, Signature),
    }
}

/// The state produced by replica commands. It is identical on all replicas at the same position.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct CommandState {
    /// Each member's proposal for the next epoch.
    proposals: BTreeMap<ReplicaId, EpochConfig>,
    pub(crate) trust: Trust,
}

/// Local state for the commands that this replica submits: its proposal, and its observations of other members.
#[derive(Debug, Default)]
pub(crate) struct CommandOutbox {
    proposal: Option<EpochConfig>,
    /// When the proposal was last submitted.
    proposed_at: Option<crate::types::Time>,
    /// Sequence number of this replica's last command.
    last_sequence: u64,
    seen: BTreeMap<ReplicaId, Opinion>,
    has_rated: bool,
    accused: Vec<ReplicaId>,
}

/// The first client ID reserved for replica commands. A replica uses this value plus its replica ID.
pub const REPLICA_CLIENTS_FIRST: u64 = u64::MAX - 0xffff;

/// The client ID of a replica's commands.
pub(crate) fn client_of(replica: ReplicaId) -> u64 {
    REPLICA_CLIENTS_FIRST + u64::from(replica.0)
}

impl TransactionId {
    /// Whether this is a replica command rather than a client transaction.
    #[must_use]
    pub fn is_command(&self) -> bool {
        self.client >= REPLICA_CLIENTS_FIRST
    }

    /// Whether this command uses the client ID of a replica other than `author`. Executing it would consume that
    /// replica's sequence numbers.
    pub(crate) fn is_forged_by(&self, author: ReplicaId) -> bool {
        self.is_command() && self.client != client_of(author)
    }
}

impl CommandState {
    /// The configuration proposed by at least `f + 1` committee members, if any.
    fn agreed(&self, core: &Core) -> Option<EpochConfig> {
        let committee = &core.config.committee;
        let wanted = |epoch_config: &EpochConfig| {
            let proposal = |member: &&ReplicaId| self.proposals.get(*member) == Some(epoch_config);
            committee.members().iter().filter(proposal).count()
        };
        self.proposals.values().find(|epoch_config| wanted(epoch_config) >= committee.one_correct()).cloned()
    }

    /// The state that the next epoch inherits.
    pub(crate) fn inherited(mut self, epoch_config: &EpochConfig) -> Self {
        self.trust.age(epoch_config);
        self.proposals.clear();
        self
    }
}

impl Wire for CommandState {
    fn write(&self, out: &mut Vec<u8>) {
        self.proposals.keys().copied().collect::<Vec<_>>().write(out);
        self.proposals.values().cloned().collect::<Vec<_>>().write(out);
        self.trust.write(out);
    }

    fn read(input: &mut Reader<'_>) -> Result<Self, WireError> {
        let members: Vec<ReplicaId> = Wire::read(input)?;
        let epoch_configs: Vec<EpochConfig> = Wire::read(input)?;
        let sorted = members.windows(2).all(|pair| pair[0] < pair[1]);
        if !sorted || members.len() != epoch_configs.len() {
            return Err(WireError::Invalid);
        }
        Ok(Self { proposals: members.into_iter().zip(epoch_configs).collect(), trust: Wire::read(input)? })
    }
}

impl Core {
    /// Executes an ordered command. Invalid commands have no effect.
    pub(crate) fn execute_command(&mut self, author: ReplicaId, id: TransactionId, bytes: &[u8]) {
        if id.client != client_of(author) || !self.config.epoch_config.contains(author) {
            return;
        }
        match Command::decoded(bytes) {
            Ok(Command::Succeed(epoch_config)) if self.is_valid_successor(&epoch_config) => {
                self.ledger.command_state.proposals.insert(author, epoch_config);
            }
            Ok(Command::Rate(rating)) => self.ledger.command_state.trust.rate(author, &rating.rated),
            Ok(Command::Accuse(accusation)) if self.is_proven(&accusation) => {
                self.ledger.command_state.trust.exclude(accusation.culprit);
            }
            Ok(Command::Succeed(_) | Command::Accuse(_)) | Err(_) => {}
        }
    }

    /// The next epoch's configuration, if the epoch ends at the last executed position.
    pub(crate) fn successor(&self) -> Option<EpochConfig> {
        if let Some(epoch_config) = self.ledger.command_state.agreed(self) {
            return Some(epoch_config);
        }
        let epoch_config = &self.config.epoch_config;
        let rotation = epoch_config.rotation?;
        if self.ledger.position() < rotation.positions {
            return None;
        }
        let mut trust = self.ledger.command_state.trust.clone();
        if crate::core::mutant!(self, TrustsItself) {
            trust.rate(self.config.me, &self.outbox.rating());
        }
        let seed = self.ledger.seed(domain::LOTTERY);
        let committee = trust.next_committee(epoch_config, &seed);
        Some(EpochConfig { epoch: epoch_config.epoch + 1, committee, ..epoch_config.clone() })
    }

    /// Whether a configuration is valid for the next epoch. A proposal replayed from another epoch is not.
    pub(crate) fn is_valid_successor(&self, epoch_config: &EpochConfig) -> bool {
        epoch_config.epoch == self.config.epoch + 1 && epoch_config.is_valid()
    }

    /// Handles the driver's proposal for the next epoch.
    pub(crate) fn handle_epoch_proposal(&mut self, epoch_config: EpochConfig) {
        if self.is_valid_successor(&epoch_config) && self.outbox.proposal.as_ref() != Some(&epoch_config) {
            self.outbox.proposal = Some(epoch_config);
            self.outbox.proposed_at = None;
            self.submit_epoch_proposal();
        }
    }

    /// Submits the proposal, and resubmits it if it was not ordered in time.
    pub(crate) fn submit_epoch_proposal(&mut self) {
        let Some(proposal) = self.outbox.proposal.clone() else { return };
        let timeout = 4 * self.config.leader_timeout;
        let is_known = self.ledger.command_state.proposals.get(&self.config.me) == Some(&proposal);
        let is_pending = self.outbox.proposed_at.is_some_and(|at| self.now < at + timeout);
        if !is_known && !is_pending && !self.checkpoints.is_over() {
            self.outbox.proposed_at = Some(self.now);
            self.submit_command(&Command::Succeed(proposal));
        }
    }

    /// Records a positive or negative observation of a member.
    pub(crate) fn observe(&mut self, member: ReplicaId, is_good: bool) {
        let opinion = self.outbox.seen.entry(member).or_default();
        let count = if is_good { &mut opinion.satisfied } else { &mut opinion.unsatisfied };
        *count = count.saturating_add(1);
    }

    /// Submits this replica's ratings once, halfway through an epoch with committee rotation.
    pub(crate) fn submit_rating_if_due(&mut self) {
        let Some(rotation) = self.config.epoch_config.rotation else { return };
        let due = self.ledger.position() >= rotation.positions.div_ceil(2) && !self.outbox.seen.is_empty();
        if due && !self.outbox.has_rated {
            self.outbox.has_rated = true;
            let rated = self.outbox.rating();
            self.submit_command(&Command::Rate(Rating { rated }));
        }
    }

    /// Submits a proof of equivocation once per culprit, if the epoch uses committee rotation.
    pub(crate) fn submit_accusation(&mut self, accusation: Accusation) {
        if self.config.epoch_config.rotation.is_some() && !self.outbox.accused.contains(&accusation.culprit) {
            self.outbox.accused.push(accusation.culprit);
            self.submit_command(&Command::Accuse(accusation));
        }
    }

    fn is_proven(&self, accusation: &Accusation) -> bool {
        let Accusation { culprit, kind, numbers, first, second } = accusation;
        let exclusive = [Kind::Prepare, Kind::Commit, Kind::Header, Kind::Subblock];
        let Some(kind) = exclusive.into_iter().find(|known| *known as u8 == *kind) else { return false };
        let verifies = |(digest, signature): &(Digest, Signature)| {
            self.verify(*culprit, &self.statement(kind, [numbers.0, numbers.1], digest), signature)
        };
        first.0 != second.0 && verifies(first) && verifies(second)
    }

    fn submit_command(&mut self, command: &Command) {
        let client = client_of(self.config.me);
        // A Byzantine replica that has used its last sequence number cannot submit commands until the next epoch.
        let sequence = self.outbox.last_sequence.max(self.ledger.client_high(client)).saturating_add(1);
        self.outbox.last_sequence = sequence;
        self.take_transaction(TransactionId { client, sequence }, &command.encoded());
    }
}

impl CommandOutbox {
    fn rating(&self) -> Vec<Rated> {
        self.seen.iter().map(|(member, opinion)| Rated { member: *member, opinion: *opinion }).collect()
    }
}
