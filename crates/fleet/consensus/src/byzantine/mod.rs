//! Byzantine replicas for the simulator. Each wraps a real replica, tampers with its outgoing messages and sends extra
//! responses. Compiled only with the `mutations` feature, which production builds do not enable.
mod bullshark;
mod pbft;
mod probft;

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng as _, SeedableRng as _};

use crate::bullshark::Bullshark;
use crate::core::commands::client_of;
use crate::core::{Core, CoreMessage, ENVELOPE_BYTES};
use crate::epoch_config::ProtocolKind;
use crate::factory::Parts;
use crate::io::{Corrupt, Input, Output, Replica, Stats};
use crate::pbft::Pbft;
use crate::probft::ProBft;
use crate::raft::{Raft, messages::Message as RaftMessage};
use crate::replica::{Node, Protocol};
use crate::shared_bytes::Bytes;
use crate::types::{ReplicaId, Time, TransactionId};
use crate::wire::Wire;

/// The behaviour of a Byzantine replica. Options can be combined.
#[derive(Debug, Clone, Copy, Default)]
pub struct ByzantineBehaviour {
    /// Sends no messages.
    pub silent: bool,
    /// Bitmask of the peers to which it sends no messages.
    pub withholds_from: u128,
    /// Sends conflicting messages to the peers in `half`.
    pub equivocates: bool,
    /// Bitmask of the peers that receive the conflicting messages.
    pub half: u128,
    /// Occasionally sends invalid signatures.
    pub corrupts: bool,
    /// Answers every proposal or vote that it receives with a matching vote.
    pub echoes: bool,
    /// Bitmask of the other Byzantine replicas. It does not respond to them, because the exchange would never end.
    pub accomplices: u128,
    /// Sends forged certificates and proofs.
    pub fabricates: bool,
    /// Serves corrupted snapshots, batch certificates and checkpoints.
    pub poisons: bool,
    /// Replays old messages, sometimes corrupted.
    pub replays: bool,
    /// Submits commands with other replicas' client IDs and the maximum sequence number.
    pub forges_commands: bool,
}

/// The protocol-specific part of Byzantine behaviour.
pub(crate) trait ByzantineMessages: Protocol {
    /// A conflicting version of the message, for equivocation.
    fn other(core: &Core, message: &Self::Message) -> Option<Self::Message>;

    /// The message with an invalid signature or proof.
    fn corrupted(message: Self::Message) -> Self::Message;

    /// Votes that agree with a received message.
    fn echo(core: &Core, message: &Self::Message) -> Vec<Self::Message>;

    /// A forged message derived from a received one.
    fn fabricated(core: &Core, message: &Self::Message, random: u64) -> Option<Self::Message>;
}

#[derive(Debug)]
struct ByzantineReplica<P> {
    node: Node<P>,
    behaviour: ByzantineBehaviour,
    random: SplitMix64,
    outputs: VecDeque<Output>,
    received: VecDeque<Bytes>,
}

/// Starts a Byzantine replica.
///
/// # Errors
/// As [`start`](crate::start()).
pub fn start_byzantine(
    kind: ProtocolKind,
    parts: Parts,
    now: Time,
    behaviour: ByzantineBehaviour,
    seed: u64,
) -> Result<Box<dyn Replica>, Corrupt> {
    let core = Core::new(parts.config, parts.crypto, parts.origin);
    Ok(match kind {
        ProtocolKind::Pbft | ProtocolKind::TPbft => {
            Box::new(ByzantineReplica::new(Node::<Pbft>::start(core, now, parts.start)?, behaviour, seed))
        }
        // Raft assumes no Byzantine replicas.
        ProtocolKind::Raft => Box::new(Node::<Raft>::start(core, now, parts.start)?),
        ProtocolKind::ProBft => {
            Box::new(ByzantineReplica::new(Node::<ProBft>::start(core, now, parts.start)?, behaviour, seed))
        }
        ProtocolKind::Bullshark => Box::new(ByzantineReplica::new(
            Node::<Bullshark>::start(core, now, parts.start)?,
            behaviour,
            seed,
        )),
    })
}

/// Decodes and re-encodes a message. Returns `None` if it does not decode.
#[must_use]
pub fn reencoded(kind: ProtocolKind, bytes: &[u8]) -> Option<Vec<u8>> {
    let (head, body) = bytes.split_at_checked(ENVELOPE_BYTES)?;
    let body = match head[ENVELOPE_BYTES - 1] {
        0 => CoreMessage::decoded(body).ok()?.encoded(),
        1 => match kind {
            ProtocolKind::Pbft | ProtocolKind::TPbft => {
                <Pbft as Protocol>::Message::decoded(body).ok()?.encoded()
            }
            ProtocolKind::Raft => <Raft as Protocol>::Message::decoded(body).ok()?.encoded(),
            ProtocolKind::ProBft => <ProBft as Protocol>::Message::decoded(body).ok()?.encoded(),
            ProtocolKind::Bullshark => <Bullshark as Protocol>::Message::decoded(body).ok()?.encoded(),
        },
        _ => return None,
    };
    Some([head, &body].concat())
}

/// If a Raft message grants a vote (not a pre-vote), returns the term.
#[must_use]
pub fn term_voted_in(bytes: &[u8]) -> Option<u64> {
    let (head, body) = bytes.split_at_checked(ENVELOPE_BYTES)?;
    match (head[ENVELOPE_BYTES - 1], RaftMessage::decoded(body)) {
        (1, Ok(RaftMessage::VoteResponse(voted))) if voted.granted && !voted.pre_vote => Some(voted.term),
        _ => None,
    }
}

impl<P: ByzantineMessages> ByzantineReplica<P> {
    fn new(node: Node<P>, behaviour: ByzantineBehaviour, seed: u64) -> Self {
        Self {
            node,
            behaviour,
            random: SplitMix64::seed_from_u64(seed),
            outputs: VecDeque::new(),
            received: VecDeque::new(),
        }
    }

    fn rarely(&mut self, one_in: u64) -> bool {
        self.random.next_u64().is_multiple_of(one_in)
    }

    /// Tries to block the peers' commands by using up their sequence numbers.
    fn forge_commands(&mut self) {
        let core = self.node.core_mut();
        let peers: Vec<_> = core.config.peers().collect();
        for peer in peers {
            let last = TransactionId { client: client_of(peer), sequence: u64::MAX };
            core.take_transaction(last, &[]);
        }
    }

    fn filter_outputs(&mut self) {
        while let Some(output) = self.node.poll_output() {
            let Output::Send { to, bytes } = output else {
                self.outputs.push_back(output);
                continue;
            };
            if self.behaviour.silent || self.behaviour.withholds_from & (1 << to.0) != 0 {
                continue;
            }
            if let Some(bytes) = self.tamper(to, bytes) {
                self.outputs.push_back(Output::Send { to, bytes });
            }
        }
    }

    fn tamper(&mut self, to: ReplicaId, bytes: Bytes) -> Option<Bytes> {
        let (head, body) = bytes.split_at(ENVELOPE_BYTES);
        let tampered = if head[ENVELOPE_BYTES - 1] == 1 {
            let mut message = P::Message::decoded(body).ok()?;
            let other_half = self.behaviour.half & (1 << to.0) != 0;
            if self.behaviour.equivocates
                && other_half
                && let Some(other) = P::other(self.node.core(), &message)
            {
                message = other;
            }
            if self.behaviour.corrupts && self.rarely(4) {
                message = P::corrupted(message);
            }
            message.encoded()
        } else if self.behaviour.poisons {
            let random = self.random.next_u64();
            poisoned(self.node.core(), CoreMessage::decoded(body).ok()?, random)?.encoded()
        } else {
            return Some(bytes);
        };
        Some([head, &tampered].concat().into())
    }

    fn respond(&mut self, from: ReplicaId, bytes: &Bytes) {
        let Some((head, body)) = bytes.split_at_checked(ENVELOPE_BYTES) else { return };
        if self.behaviour.silent || self.behaviour.accomplices & (1 << from.0) != 0 {
            return;
        }
        let mut replies = Vec::new();
        if head[ENVELOPE_BYTES - 1] == 1
            && let Ok(message) = P::Message::decoded(body)
        {
            if self.behaviour.echoes {
                replies = P::echo(self.node.core(), &message);
            }
            if self.behaviour.fabricates && self.rarely(8) {
                let random = self.random.next_u64();
                replies.extend(P::fabricated(self.node.core(), &message, random));
            }
        }
        if self.behaviour.fabricates && self.rarely(16) {
            let bytes = crate::epochs::forged_epoch_end(self.node.core());
            self.outputs.push_back(Output::Send { to: from, bytes });
        }
        for message in replies {
            let bytes = [head, &message.encoded()].concat();
            self.outputs.push_back(Output::Send { to: from, bytes: bytes.into() });
        }
        if self.behaviour.replays {
            self.replay_garbage(from, bytes);
        }
    }

    fn replay_garbage(&mut self, from: ReplicaId, bytes: &Bytes) {
        if self.received.len() >= 64 {
            self.received.pop_front();
        }
        self.received.push_back(bytes.clone());
        if !self.rarely(6) {
            return;
        }
        let old = (self.random.next_u64() % self.received.len() as u64) as usize;
        let mut bytes = self.received[old].to_vec();
        if self.rarely(2) {
            let at = (self.random.next_u64() % bytes.len() as u64) as usize;
            bytes[at] ^= 1 << (self.random.next_u64() % 8);
        }
        if self.rarely(4) {
            bytes.truncate((self.random.next_u64() % (bytes.len() as u64 + 1)) as usize);
        }
        self.outputs.push_back(Output::Send { to: from, bytes: bytes.into() });
    }
}

/// Falsifies or drops a core message.
fn poisoned(core: &Core, message: CoreMessage, random: u64) -> Option<CoreMessage> {
    Some(match message {
        CoreMessage::Checkpoint(vote) if random.is_multiple_of(8) => {
            CoreMessage::Checkpoint(vote.falsified(core))
        }
        CoreMessage::Snapshot(part) => CoreMessage::Snapshot(part.falsified()),
        CoreMessage::Status(mut status) if random.is_multiple_of(2) => {
            status.position += 1_000_000;
            status.stable += 1_000_000;
            CoreMessage::Status(status)
        }
        // Ordering a batch that no replica stores would stall the cluster.
        CoreMessage::Certified(mut batch) if random.is_multiple_of(3) => {
            batch.name.digest.0[5] ^= 1;
            CoreMessage::Certified(batch)
        }
        CoreMessage::FetchedBatch(_) => return None,
        same @ (CoreMessage::Batch(_)
        | CoreMessage::Certified(_)
        | CoreMessage::Checkpoint(_)
        | CoreMessage::Status(_)
        | CoreMessage::BatchAck(_)
        | CoreMessage::FetchBatch(_)
        | CoreMessage::Stable(_)
        | CoreMessage::FetchSnapshot(_)) => same,
    })
}

impl<P: ByzantineMessages> Replica for ByzantineReplica<P> {
    fn handle(&mut self, now: Time, input: Input<'_>) {
        if let Input::Message { from, bytes } = &input {
            self.respond(*from, bytes);
        }
        self.node.handle(now, input);
        if self.behaviour.forges_commands {
            self.forge_commands();
        }
        self.filter_outputs();
    }

    fn poll_output(&mut self) -> Option<Output> {
        self.filter_outputs();
        self.outputs.pop_front()
    }

    fn poll_timeout(&self) -> Time {
        self.node.poll_timeout()
    }

    fn stats(&self) -> Stats {
        self.node.stats()
    }
}
