//! Applies the rules of [restricted membership](crate::restriction) to a member's own submissions and approvals, which
//! protects a cluster before its state machine may enforce them.
use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{MemberInfo, ReplicatedCommand};
use dwcp_consensus::ReplicaId;

use crate::restriction::{REMOVAL_NEEDS_OWNER_KEY, check_uninvited};
use crate::roster::Roster;

/// Checks a command that the member `me` is about to submit or approve.
pub(crate) fn check(
    command: &ReplicatedCommand<'_>,
    roster: &Roster,
    me: ReplicaId,
) -> Result<(), &'static str> {
    match command {
        // Without an owner key, approvals are the only authority.
        _ if roster.owner_key.is_none() => Ok(()),
        ReplicatedCommand::Remove(replica) if *replica != me.0 => Err(REMOVAL_NEEDS_OWNER_KEY),
        ReplicatedCommand::Enroll(enrollment) if enrollment.credentials.invitation.is_empty() => {
            let about = MemberInfo::decode(enrollment.candidate.node.about);
            let about = about.map_err(|_| "the node's description is invalid")?;
            let known = roster.by_fingerprint(&about.fingerprint);
            check_uninvited(&about, known.map(|member| member.name.as_str()))
        }
        // The state machine of every version checks the other commands in the same way.
        ReplicatedCommand::Remove(_)
        | ReplicatedCommand::Enroll(_)
        | ReplicatedCommand::Admit(_)
        | ReplicatedCommand::Noop(_)
        | ReplicatedCommand::Put(_)
        | ReplicatedCommand::Delete(_)
        | ReplicatedCommand::Protocol(_)
        | ReplicatedCommand::Identified(_)
        | ReplicatedCommand::Signed(_) => Ok(()),
    }
}
