//! PBFT messages and on-disk records, with their size limits.
use alloc::vec::Vec;

use crate::batch_ref::BatchRef;
use crate::crypto::{Certificate, Signature};
use crate::io::StableCheckpoint;
use crate::types::{Digest, ReplicaId, domain};
use crate::wire::{Wire, wire_enum, wire_struct};

wire_enum! {
    /// A PBFT message.
    #[derive(Debug, Clone)]
    pub(crate) enum Message {
        0 => Propose(Propose),
        1 => Prepare(Vote),
        2 => Commit(Vote),
        3 => Decided(Decided),
        4 => ViewChange(ViewChange),
        5 => NewView(NewView),
        6 => FetchBlock(BlockRequest),
        7 => FetchedBlock(FetchedBlock),
    }
}

wire_struct! {
    /// Batches that are ordered together. An empty block is PBFT's null request, which fills a gap after a view change.
    #[derive(Debug, Clone, PartialEq, Eq, Default)]
    pub(crate) struct Block list 64 {
        pub(crate) batches: Vec<BatchRef>,
    }
}

impl Block {
    pub(crate) fn digest(&self) -> Digest {
        Digest::of(domain::BLOCK, &self.encoded())
    }
}

wire_struct! {
    /// The leader's block for a slot (PBFT's pre-prepare). The signature is the leader's prepare vote.
    #[derive(Debug, Clone)]
    pub(crate) struct Propose {
        pub(crate) view: u64,
        pub(crate) slot: u64,
        pub(crate) block: Block,
        pub(crate) signature: Signature,
    }
}

wire_struct! {
    #[derive(Debug, Clone, Copy)]
    pub(crate) struct Vote {
        pub(crate) view: u64,
        pub(crate) slot: u64,
        pub(crate) digest: Digest,
        pub(crate) signature: Signature,
    }
}

wire_struct! {
    /// A committed block with its commit certificate.
    #[derive(Debug, Clone)]
    pub(crate) struct Decided {
        pub(crate) slot: u64,
        pub(crate) view: u64,
        pub(crate) block: Block,
        /// A quorum of commit votes.
        pub(crate) certificate: Certificate,
    }
}

wire_struct! {
    /// Proof that a quorum prepared a digest for a slot in a view.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub(crate) struct Prepared list 1024 {
        pub(crate) slot: u64,
        pub(crate) view: u64,
        pub(crate) digest: Digest,
        pub(crate) certificate: Certificate,
    }
}

wire_struct! {
    /// A vote to leave the current view, listing everything that may have been committed so far.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub(crate) struct ViewChange list 128 {
        pub(crate) sender: ReplicaId,
        /// The view to change to.
        pub(crate) view: u64,
        pub(crate) stable: Option<StableCheckpoint>,
        /// For each prepared slot above the stable checkpoint, the certificate of the highest view. Sorted by slot.
        pub(crate) prepared: Vec<Prepared>,
        pub(crate) signature: Signature,
    }
}

impl ViewChange {
    pub(crate) fn stable_position(&self) -> u64 {
        self.stable.as_ref().map_or(0, |stable| stable.position)
    }

    /// Digest of the signed content.
    pub(crate) fn digest(&self) -> Digest {
        let mut bytes = Vec::new();
        self.sender.write(&mut bytes);
        self.stable.write(&mut bytes);
        self.prepared.write(&mut bytes);
        Digest::of(domain::NEW_VIEW, &bytes)
    }
}

wire_struct! {
    /// The new leader's proof that a quorum has left the earlier views. It determines the view's first proposals.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub(crate) struct NewView {
        pub(crate) view: u64,
        pub(crate) changes: Vec<ViewChange>,
        pub(crate) signature: Signature,
    }
}

impl NewView {
    pub(crate) fn digest(changes: &[ViewChange]) -> Digest {
        let mut bytes = Vec::new();
        for change in changes {
            change.digest().write(&mut bytes);
            change.signature.write(&mut bytes);
        }
        Digest::of(domain::NEW_VIEW, &bytes)
    }
}

wire_struct! {
    #[derive(Debug, Clone, Copy)]
    pub(crate) struct BlockRequest {
        pub(crate) slot: u64,
        pub(crate) digest: Digest,
    }
}

wire_struct! {
    #[derive(Debug, Clone)]
    pub(crate) struct FetchedBlock {
        pub(crate) slot: u64,
        pub(crate) block: Block,
    }
}

wire_struct! {
    /// On-disk record of the view, and of whether it has been entered.
    #[derive(Debug, Clone, Copy)]
    pub(crate) struct ViewRecord {
        pub(crate) view: u64,
        pub(crate) active: bool,
    }
}
