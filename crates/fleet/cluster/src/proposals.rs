//! Proposals for cluster-wide changes: membership, protocol and settings. A member may be Byzantine, so a change takes
//! effect only after f + 1 voters have submitted it. Proposals are part of the replicated state.
use std::collections::BTreeSet;
use std::fmt;

use dwcp_consensus::{Committee, EpochConfig, Member, ReplicaId};

/// The members whose approvals count in an epoch.
#[derive(Debug, Clone)]
pub(crate) struct Voters {
    epoch: u64,
    pub(crate) committee: Committee,
    /// All members that execute the epoch's commands, including those that do not vote.
    pub(crate) members: Vec<Member>,
}

impl Voters {
    /// Returns `None` if the epoch configuration is invalid.
    pub(crate) fn of(epoch_config: &EpochConfig) -> Option<Self> {
        Some(Self {
            epoch: epoch_config.epoch,
            committee: epoch_config.voters()?,
            members: epoch_config.members.clone(),
        })
    }

    pub(crate) fn approvals(&self, members: &BTreeSet<ReplicaId>) -> Approvals {
        let given = members.iter().filter(|member| self.committee.contains(**member)).count();
        Approvals { given, needed: self.committee.one_correct() }
    }
}

/// How many approvals a proposal has, and how many it needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Approvals {
    /// The approvals so far.
    pub given: usize,
    /// The approvals that the change needs.
    pub needed: usize,
}

impl Approvals {
    pub(crate) fn is_sufficient(self) -> bool {
        self.given >= self.needed
    }
}

/// Tells the operator how to proceed.
impl fmt::Display for Approvals {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { given, needed } = self;
        write!(
            formatter,
            "change has {given} of {needed} required approvals; run the same command on another member"
        )
    }
}

/// A proposed command and the members that approved it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proposal {
    epoch: u64,
    /// The encoded command.
    pub command: Vec<u8>,
    /// The members that have approved it.
    pub members: BTreeSet<ReplicaId>,
}

/// The open proposals, oldest first.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Proposals(Vec<Proposal>);

impl Proposals {
    pub(crate) fn open(&self) -> &[Proposal] {
        &self.0
    }

    /// Records a member's approval. If that is enough, the proposal is removed and the caller applies the command.
    pub(crate) fn approve(&mut self, member: ReplicaId, voters: &Voters, command: &[u8]) -> Approvals {
        // Approvals expire with their epoch; otherwise a year-old approval would still count.
        self.0.retain(|proposal| proposal.epoch == voters.epoch);
        self.add(member, voters.epoch, command);
        let at = self.0.iter().position(|proposal| proposal.command == command);
        let approvals = at.map(|at| voters.approvals(&self.0[at].members));
        let approvals = approvals.unwrap_or(Approvals { given: 0, needed: voters.committee.one_correct() });
        if approvals.is_sufficient() {
            self.0.retain(|proposal| proposal.command != command);
        }
        approvals
    }

    /// Adds an approval, and evicts the member's oldest ones if it exceeds its quota.
    pub(crate) fn add(&mut self, member: ReplicaId, epoch: u64, command: &[u8]) {
        match self.0.iter_mut().find(|proposal| proposal.command == command) {
            Some(proposal) => drop(proposal.members.insert(member)),
            None => self.0.push(Proposal { epoch, command: command.to_vec(), members: [member].into() }),
        }
        let is_other =
            |proposal: &&mut Proposal| proposal.command != command && proposal.members.contains(&member);
        while self.cost_of(member) > COST_PER_MEMBER_MAX
            && let Some(oldest) = self.0.iter_mut().find(is_other)
        {
            oldest.members.remove(&member);
        }
        self.0.retain(|proposal| !proposal.members.is_empty());
    }

    /// The bytes of state that are charged to a member's approvals.
    fn cost_of(&self, member: ReplicaId) -> usize {
        let own = self.0.iter().filter(|proposal| proposal.members.contains(&member));
        own.map(|proposal| proposal.command.len() + APPROVAL_COST).sum()
    }

    /// Each approval as (member, epoch, command), for a snapshot.
    pub(crate) fn approvals(&self) -> impl Iterator<Item = (ReplicaId, u64, &[u8])> {
        self.0.iter().flat_map(|proposal| {
            proposal.members.iter().map(|member| (*member, proposal.epoch, proposal.command.as_slice()))
        })
    }
}

/// The quota per member: four of the largest commands, or about seventy settings.
const COST_PER_MEMBER_MAX: usize = 40 << 10;
/// A fixed charge per approval, which also bounds the number of short commands.
const APPROVAL_COST: usize = 512;

#[cfg(test)]
mod tests {
    use super::*;
    use dwcp_consensus::ProtocolKind;

    fn voters(epoch: u64) -> Voters {
        let member =
            |number| Member { replica: ReplicaId(number), keys: Default::default(), about: [][..].into() };
        let epoch_config = EpochConfig::new(epoch, ProtocolKind::Pbft, (0..4).map(member).collect(), None);
        Voters::of(&epoch_config.unwrap()).unwrap()
    }

    #[test]
    fn repeated_approvals_from_one_member_count_once() {
        let (mut proposals, voters) = (Proposals::default(), voters(1));
        for _ in 0..3 {
            assert_eq!(proposals.approve(ReplicaId(1), &voters, b"x"), Approvals { given: 1, needed: 2 });
        }
        assert!(
            !proposals.approve(ReplicaId(9), &voters, b"x").is_sufficient(),
            "a non-member's approval does not count"
        );
        assert!(!proposals.approve(ReplicaId(2), &voters, b"y").is_sufficient());
        assert!(proposals.approve(ReplicaId(2), &voters, b"x").is_sufficient());
        assert_eq!(proposals.open().len(), 1, "an approved proposal is removed");
    }

    #[test]
    fn approvals_expire_with_their_epoch_and_are_bounded() {
        let mut proposals = Proposals::default();
        proposals.approve(ReplicaId(1), &voters(1), b"x");
        assert!(!proposals.approve(ReplicaId(2), &voters(2), b"x").is_sufficient());
        for command in 0..100_u8 {
            proposals.approve(ReplicaId(3), &voters(2), &[command]);
        }
        assert_eq!(proposals.open().len(), 1 + COST_PER_MEMBER_MAX / (APPROVAL_COST + 1));
        assert!(proposals.approve(ReplicaId(3), &voters(2), b"x").is_sufficient());
    }
}
