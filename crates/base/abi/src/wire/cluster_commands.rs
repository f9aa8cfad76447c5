//! The commands of the cluster's replicated log, and the records that make up a state snapshot. Every member must
//! produce identical bytes, so golden files pin them.
use super::cluster_fleet::{Enrollment, FleetSnapshotRecord, SignedAction};
use crate::codec::{messages, records};

/// Longest key of a replicated value.
pub const REPLICATED_KEY_BYTES_MAX: usize = 128;
/// Longest replicated value.
pub const REPLICATED_VALUE_BYTES_MAX: usize = 8 * 1024;

messages! {
    /// A command. Every member ignores an unknown one.
    pub enum ReplicatedCommand<'a> {
        /// A no-op, used as a read barrier: once it is applied, so is everything before it.
        Noop(u8) = 0,
        /// Sets a value.
        Put(ReplicatedPut<'a>) = 1,
        /// Removes a value.
        Delete(&'a [u8]) = 2,
        /// Admits a node, or readmits it with new keys.
        Admit(ReplicatedCandidate<'a>) = 3,
        /// Removes the member with this replica number.
        Remove(u16) = 4,
        /// Proposes another consensus protocol.
        Protocol(ReplicatedProtocol) = 5,
        /// Wraps one of the other commands with an ID for deduplication.
        Identified(IdentifiedCommand<'a>) = 6,
        /// Replaces `Admit` once the cluster has applied a signed action.
        Enroll(Enrollment<'a>) = 7,
        /// An action that its author has signed.
        Signed(SignedAction<'a>) = 8,
    }
}

messages! {
    /// One record of a state snapshot.
    pub enum SnapshotRecord<'a> {
        /// The selected protocol.
        Protocol(ReplicatedProtocol) = 0,
        /// A member.
        Member(ReplicatedMember<'a>) = 1,
        /// A value.
        Value(ReplicatedValue<'a>) = 2,
        /// A member's proposal that does not have enough approvals yet.
        Proposal(ReplicatedProposal<'a>) = 3,
        /// Part of the state that signed actions create. Version 0.1.0 cannot read it.
        Fleet(FleetSnapshotRecord<'a>) = 4,
    }
}

records! {
    /// Sets a value.
    pub struct ReplicatedPut<'a> {
        /// The key.
        pub key: &'a [u8],
        /// The new value.
        pub value: &'a [u8],
        /// The required current version: [`u64::MAX`] = any, 0 = the key must not exist.
        pub expected: u64,
    }

    /// The keys and identity of a member.
    pub struct ReplicatedNode<'a> {
        /// Public key of its signatures.
        pub signing: [u8; 32],
        /// Public key of its verifiable random function.
        pub random: [u8; 32],
        /// A [`super::MemberInfo`], encoded.
        pub about: &'a [u8],
    }

    /// A node's signed join request, so that voters need not trust the member that relays it.
    pub struct ReplicatedCandidate<'a> {
        /// The node's keys and identity.
        pub node: ReplicatedNode<'a>,
        /// The time of the request, in seconds since 1970.
        pub requested_at: u64,
        /// The node's certificate, whose fingerprint is in `about`.
        pub certificate: &'a [u8],
        /// A signature over the fields above, made with the certificate's key.
        pub signature: [u8; 64],
    }

    /// A command with an ID. Identical commands with the same ID are applied once, whichever member submits them.
    pub struct IdentifiedCommand<'a> {
        /// The command ID.
        pub name: [u8; 16],
        /// The command, encoded.
        pub command: &'a [u8],
    }

    /// A consensus protocol and its committee rotation. `positions` and `seats` are 0 without rotation.
    pub struct ReplicatedProtocol {
        /// The protocol's number, as defined in `crates/fleet/consensus`.
        pub protocol: u8,
        /// Log positions per epoch.
        pub positions: u64,
        /// The committee size.
        pub seats: u16,
    }

    /// A member.
    pub struct ReplicatedMember<'a> {
        /// Its replica number.
        pub replica: u16,
        /// Its keys and identity.
        pub node: ReplicatedNode<'a>,
    }

    /// A value.
    pub struct ReplicatedValue<'a> {
        /// Its key.
        pub key: &'a [u8],
        /// The log position of the last write.
        pub version: u64,
        /// The value.
        pub value: &'a [u8],
    }

    /// One member's proposal.
    pub struct ReplicatedProposal<'a> {
        /// The member.
        pub replica: u16,
        /// The epoch of the proposal.
        pub epoch: u64,
        /// The proposed command, encoded.
        pub command: &'a [u8],
    }
}
