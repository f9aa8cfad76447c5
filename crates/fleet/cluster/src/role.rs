//! Voters and non-voters. A member's replica ID determines its role: consensus can encode only the IDs of voters, so no
//! message or signature of a non-voter can count as a vote.
use std::collections::BTreeMap;
use std::ops::Range;

use dwcp_consensus::{Member, REPLICAS_MAX, ReplicaId};

use crate::attributes::Attributes;

/// The members by replica ID.
pub(crate) type Members = BTreeMap<ReplicaId, Member>;

/// Whether a member takes part in consensus.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// It holds the whole state, and counts towards the quorum.
    Voter,
    /// It follows an excerpt of the state through a voter.
    NonVoter,
}

impl Role {
    /// The role of the member with this replica ID.
    pub fn of(replica: ReplicaId) -> Self {
        if Self::Voter.replicas().contains(&replica.0) { Self::Voter } else { Self::NonVoter }
    }

    /// The role's name in invitations and logs.
    pub fn name(self) -> &'static str {
        match self {
            Self::Voter => "voter",
            Self::NonVoter => "non-voter",
        }
    }

    /// The attributes of an invitation that sets only this role.
    pub fn attributes(self) -> Attributes {
        Attributes { labels: [(ROLE_LABEL.into(), self.name().into())].into(), ..Attributes::default() }
    }

    /// The role that an invitation with these attributes sets, if any.
    pub(crate) fn invited(attributes: &Attributes) -> Result<Option<Self>, &'static str> {
        let Some(name) = attributes.labels.get(ROLE_LABEL) else { return Ok(None) };
        let role = [Self::Voter, Self::NonVoter].into_iter().find(|role| role.name() == name);
        role.map(Some).ok_or("the label dwcp.role must be `voter` or `non-voter`")
    }

    /// The role of a new member whose invitation sets none.
    pub(crate) fn by_default(members: &Members, address: &[u8]) -> Self {
        let is_needed = voters(members).count() < VOTERS_DEFAULT;
        if is_needed && !address.is_empty() { Self::Voter } else { Self::NonVoter }
    }

    /// The lowest unused replica ID of this role.
    pub(crate) fn free_replica(self, members: &Members) -> Result<ReplicaId, &'static str> {
        let free = self.replicas().map(ReplicaId).find(|replica| !members.contains_key(replica));
        free.ok_or(match self {
            Self::Voter => "the cluster has reached its limit of 128 members that vote",
            Self::NonVoter => "the cluster has reached its limit of 3000 non-voters",
        })
    }

    fn replicas(self) -> Range<u16> {
        match self {
            Self::Voter => 0..FIRST_NON_VOTER,
            Self::NonVoter => FIRST_NON_VOTER..REPLICA_END,
        }
    }
}

pub(crate) fn is_voter(replica: ReplicaId) -> bool {
    Role::of(replica) == Role::Voter
}

/// The members of the next epoch.
pub(crate) fn voters(members: &Members) -> impl Iterator<Item = &Member> {
    members.range(..ReplicaId(FIRST_NON_VOTER)).map(|(_, member)| member)
}

/// The label by which an invitation sets the role. The member does not keep it.
pub(crate) const ROLE_LABEL: &str = "dwcp.role";
pub(crate) const VOTER_NEEDS_ADDRESS: &str =
    "a member that only dials out cannot vote; open its cluster port, and set consensus.address on it";
pub(crate) const NEEDS_RESTRICTION: &str = "non-voters and changes of address need a restricted membership, \
    which needs an owner key and the support of every member; `dwcp cluster status` shows what is missing";
pub(crate) const NEEDS_VOTER: &str =
    "this member is a non-voter; use a voter instead (`dwcp cluster list` shows which members vote)";
pub(crate) const LAST_VOTER: &str =
    "a cluster needs a voter; make another member one first (`dwcp cluster promote NAME`)";
/// The smallest number of voters that tolerates the loss of one.
pub const VOTERS_DEFAULT: usize = 3;
const FIRST_NON_VOTER: u16 = REPLICAS_MAX as u16;
/// One more than the highest replica ID. All members and the configured peers must fit the dataplane's 4,096 peers.
pub(crate) const REPLICA_END: u16 = FIRST_NON_VOTER + 3000;
