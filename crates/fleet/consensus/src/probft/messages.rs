//! ProBFT's messages in addition to PBFT's, and its on-disk records.
use alloc::vec::Vec;

use super::sampled_votes::SampledVote;
use crate::crypto::{RandomProof, Signature};
use crate::pbft::messages::{Block, Message as PbftMessage};
use crate::types::{Digest, ReplicaId, domain};
use crate::wire::{Reader, Wire, WireError, wire_enum, wire_struct};

/// A ProBFT message.
#[derive(Debug, Clone)]
pub(crate) enum Message {
    /// A message of the PBFT instance that decides the final order.
    Pbft(PbftMessage),
    Own(OwnMessage),
}

wire_enum! {
    #[derive(Debug, Clone)]
    pub(crate) enum OwnMessage {
        16 => Announce(Announce),
        17 => Prepare(SubblockVote),
        18 => Commit(SubblockVote),
        19 => Report(Report),
        20 => Resume(Resume),
        21 => Equivocation(Equivocation),
    }
}

/// The first tag used by ProBFT's own messages.
const OWN_TAGS: u8 = 16;

impl Wire for Message {
    fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Pbft(message) => message.write(out),
            Self::Own(message) => message.write(out),
        }
    }

    fn read(input: &mut Reader<'_>) -> Result<Self, WireError> {
        match input.peek() {
            Some(tag) if tag >= OWN_TAGS => Ok(Self::Own(Wire::read(input)?)),
            _ => Ok(Self::Pbft(Wire::read(input)?)),
        }
    }
}

wire_struct! {
    /// Identifies a subblock by its range (the PBFT slot that will commit it) and its index in that range.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    pub(crate) struct SubblockId {
        pub(crate) range: u64,
        pub(crate) index: u16,
    }
}

/// Maximum number of subblocks in a range.
pub(crate) const SUBBLOCKS_MAX: u16 = 16;

impl SubblockId {
    /// Combines the range and the index into one number.
    pub(crate) fn number(self) -> u64 {
        self.range.saturating_mul(u64::from(SUBBLOCKS_MAX)).saturating_add(u64::from(self.index))
    }
}

wire_struct! {
    /// The leader's next subblock.
    #[derive(Debug, Clone)]
    pub(crate) struct Announce {
        pub(crate) view: u64,
        pub(crate) subblock_id: SubblockId,
        pub(crate) block: Block,
        pub(crate) signature: Signature,
    }
}

wire_struct! {
    /// A vote, sent to each member of the voter's sample.
    #[derive(Debug, Clone, Copy)]
    pub(crate) struct SubblockVote {
        pub(crate) view: u64,
        pub(crate) subblock_id: SubblockId,
        pub(crate) digest: Digest,
        /// The leader's signature of this digest. Signatures of two different digests prove equivocation.
        pub(crate) leader: Signature,
        pub(crate) proof: RandomProof,
        pub(crate) signature: Signature,
    }
}

wire_struct! {
    /// The claim that a subblock was prepared.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub(crate) struct Claim list 64 {
        pub(crate) subblock_id: SubblockId,
        pub(crate) view: u64,
        pub(crate) digest: Digest,
    }
}

wire_struct! {
    /// A claim with its proof: a quorum of votes whose samples include `owner`.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub(crate) struct Proven list 64 {
        pub(crate) claim: Claim,
        pub(crate) owner: ReplicaId,
        pub(crate) votes: Vec<SampledVote>,
    }
}

wire_struct! {
    /// A replica's signed claims at a view change.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub(crate) struct Claims list 128 {
        pub(crate) sender: ReplicaId,
        pub(crate) claims: Vec<Claim>,
        pub(crate) signature: Signature,
    }
}

impl Claims {
    pub(crate) fn digest(sender: ReplicaId, claims: &[Claim]) -> Digest {
        let mut bytes = sender.encoded();
        claims.iter().for_each(|claim| claim.write(&mut bytes));
        Digest::of(domain::NEW_VIEW, &bytes)
    }
}

wire_struct! {
    /// Sent to a new leader: the claims, their proofs and the subblocks.
    #[derive(Debug, Clone)]
    pub(crate) struct Report {
        pub(crate) view: u64,
        pub(crate) claims: Claims,
        pub(crate) proven: Vec<Proven>,
        pub(crate) blocks: Vec<Block>,
    }
}

wire_struct! {
    /// The new leader's proof of which subblocks carry over: a quorum's claims, and the proofs of the winning ones.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub(crate) struct Resume {
        pub(crate) view: u64,
        pub(crate) claims: Vec<Claims>,
        pub(crate) proven: Vec<Proven>,
        pub(crate) signature: Signature,
    }
}

impl Resume {
    pub(crate) fn digest(claims: &[Claims], proven: &[Proven]) -> Digest {
        let mut bytes = claims.to_vec().encoded();
        proven.iter().for_each(|proven| proven.write(&mut bytes));
        Digest::of(domain::NEW_VIEW, &bytes)
    }
}

wire_struct! {
    /// Two different subblocks that a leader signed with the same subblock ID.
    #[derive(Debug, Clone, Copy)]
    pub(crate) struct Equivocation {
        pub(crate) view: u64,
        pub(crate) subblock_id: SubblockId,
        pub(crate) first: (Digest, Signature),
        pub(crate) second: (Digest, Signature),
    }
}

wire_struct! {
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub(crate) struct Accepted {
        pub(crate) view: u64,
        pub(crate) digest: Digest,
        /// The leader's signature.
        pub(crate) signature: Signature,
    }
}

wire_struct! {
    /// A subblock's on-disk record. It is persisted before any vote for the subblock is sent.
    #[derive(Debug, Clone)]
    pub(crate) struct SubblockRecord {
        pub(crate) subblock_id: SubblockId,
        pub(crate) accepted: Option<Accepted>,
        pub(crate) block: Option<Block>,
        pub(crate) prepared: Option<Proven>,
        pub(crate) prepared_block: Option<Block>,
    }
}
