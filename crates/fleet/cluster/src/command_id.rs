//! Command IDs and who may use them. An ID consists of a client ID and a sequence number, and only one command is
//! applied per ID. If a member could use the IDs of another member, that member's commands would be discarded as
//! duplicates.
//!
//! ```text
//! client   0  | replica 15 bits | incarnation 48 bits    a member's own commands, numbered in sequence
//!          01 | digest 62 bits                           a named command; any member derives the same ID
//! ```
//! Higher client IDs are reserved for the replicas (`crates/fleet/consensus`).
use dwcp_consensus::{Batch, ReplicaId, TransactionId};

/// The client ID for one incarnation of a member.
pub(crate) fn of_incarnation(replica: ReplicaId, random: u64) -> u64 {
    u64::from(replica.0) << INCARNATION_BITS | random >> (64 - INCARNATION_BITS)
}

/// The ID of a named command, derived from its content.
pub(crate) fn of_command(command: &[u8]) -> TransactionId {
    let [a, b, c, d, e, f, g, h, ..] = *blake3::hash(command).as_bytes();
    TransactionId { client: NAMED | u64::from_le_bytes([a, b, c, d, e, f, g, h]) >> 2, sequence: 1 }
}

/// Whether a batch uses only IDs that its author may use. This is checked before the member acknowledges the batch, so
/// an invalid batch is never ordered.
pub(crate) fn are_authorized(batch: &Batch) -> bool {
    let author = batch.name().author;
    batch.transactions().all(|(name, command)| may_use(author, name, command))
}

fn may_use(author: ReplicaId, name: TransactionId, command: &[u8]) -> bool {
    name.is_command() || name.client >> INCARNATION_BITS == u64::from(author.0) || name == of_command(command)
}

const INCARNATION_BITS: u32 = 48;
const NAMED: u64 = 1 << 62;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_cannot_use_the_command_ids_of_another() {
        let (victim, attacker) = (ReplicaId(3), ReplicaId(0));
        let own = TransactionId { client: of_incarnation(victim, u64::MAX), sequence: 7 };
        assert!(may_use(victim, own, b"command"));
        assert!(!may_use(attacker, TransactionId { sequence: u64::MAX, ..own }, b""));
        let named = of_command(b"command");
        assert!(may_use(victim, named, b"command") && may_use(attacker, named, b"command"));
        assert!(!may_use(attacker, named, b"another"), "the real command would be discarded as a duplicate");
        assert!(!may_use(attacker, TransactionId { sequence: 2, ..named }, b"command"));
    }
}
