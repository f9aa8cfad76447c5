//! PBFT's normal case: propose, prepare and commit, plus retransmission to lagging peers.
use alloc::vec::Vec;

use super::messages::{Block, BlockRequest, Decided, FetchedBlock, Message, Propose, Vote};
use super::slots::{Proof, Proposal, Slot};
use super::{PIPELINE_SLOTS_MAX, Pbft};
use crate::core::{Core, Kind, Status, mutant};
use crate::crypto::Signature;
use crate::io::{Output, Reached, Stage};
use crate::replica::Protocol;
use crate::types::{Digest, ReplicaId};
use crate::votes::Added;

impl Pbft {
    /// The leader puts certified batches into slots.
    pub(super) fn propose(&mut self, core: &mut Core) {
        if !self.active || !self.is_leader(core) || !self.votes(core) {
            return;
        }
        while self.is_open(core, self.next_slot) && self.next_slot <= self.delivered + PIPELINE_SLOTS_MAX {
            let batches = core.take_unproposed(core.config.block_batches_max);
            if batches.is_empty() && !self.take_filler(core) {
                return;
            }
            self.propose_block(core, Block { batches });
        }
    }

    /// Whether to propose an empty block, which advances the log for a recovering peer.
    pub(crate) fn take_filler(&mut self, core: &Core) -> bool {
        let is_next = self.next_slot == self.delivered + 1 && self.is_open(core, self.next_slot);
        is_next && self.recovery.take_filler(core)
    }

    /// The leader puts a block into its next slot.
    pub(crate) fn propose_block(&mut self, core: &mut Core, block: Block) {
        let (view, slot) = (self.view, self.next_slot);
        self.next_slot += 1;
        let signature = self.accept(core, slot, block.digest(), Some(block.clone()));
        core.broadcast_protocol(&Message::Propose(Propose { view, slot, block, signature }));
        self.check_prepared(core, slot);
    }

    /// Accepts a digest for a slot in the current view, and returns the prepare vote's signature. The slot is persisted
    /// before the vote is sent.
    pub(super) fn accept(
        &mut self,
        core: &mut Core,
        number: u64,
        digest: Digest,
        block: Option<Block>,
    ) -> Signature {
        let view = self.view;
        let slot = self.slots.entry(number).or_default();
        slot.proposal = Some(Proposal { view, digest });
        slot.accepted_at = core.now;
        slot.forget_blocks();
        if let Some(block) = block {
            slot.blocks.insert(digest, block);
        }
        let signature = core.crypto.sign(&core.statement(Kind::Prepare, [view, number], &digest));
        if self.votes(core) {
            let slot = self.slots.entry(number).or_default();
            slot.prepares.add_own(core.config.me, digest, signature);
            if !mutant!(core, VotesUnpersisted) {
                self.persist_slot(core, number);
            }
        }
        signature
    }

    pub(super) fn handle_propose(&mut self, core: &mut Core, from: ReplicaId, propose: Propose) {
        // A proposal can overtake the new-view message of its view.
        if self.is_future_view(propose.view) {
            return self.defer(from, Message::Propose(propose));
        }
        let Propose { view, slot: number, block, signature } = propose;
        if view != self.view || !self.active || !self.is_open(core, number) {
            return;
        }
        if from != core.config.committee.leader(view) {
            return core.count_rejected();
        }
        let digest = block.digest();
        let slot = self.slots.entry(number).or_default();
        // A proposal is also the leader's prepare vote, so two different ones for a slot prove that it has equivocated.
        if let Added::Conflict(other, other_signature) = slot.prepares.add(from, digest, signature) {
            return core.accuse(
                from,
                Kind::Prepare,
                [view, number],
                [(other, other_signature), (digest, signature)],
            );
        }
        if slot.proposed_in(view).is_some() {
            return;
        }
        if !is_valid(core, &block) {
            // The vote for an invalid block must not count towards a quorum.
            slot.prepares.remove(from);
            return core.count_rejected();
        }
        let signature = self.accept(core, number, digest, Some(block));
        if self.votes(core) {
            core.broadcast_protocol(&Message::Prepare(Vote { view, slot: number, digest, signature }));
        }
        // The votes of other replicas may have arrived before the proposal.
        self.check_prepared(core, number);
        self.check_decided(core, number, digest);
    }

    pub(super) fn handle_prepare(&mut self, core: &mut Core, from: ReplicaId, vote: Vote) {
        if self.is_future_view(vote.view) {
            return self.defer(from, Message::Prepare(vote));
        }
        if vote.view != self.view || !self.active || !self.is_open(core, vote.slot) {
            return;
        }
        let slot = self.slots.entry(vote.slot).or_default();
        match slot.prepares.add(from, vote.digest, vote.signature) {
            Added::New => self.check_prepared(core, vote.slot),
            Added::Same => {}
            Added::Conflict(other, signature) => {
                let votes = [(other, signature), (vote.digest, vote.signature)];
                core.accuse(from, Kind::Prepare, [vote.view, vote.slot], votes);
            }
        }
    }

    /// Sends a commit vote once a quorum has prepared the accepted digest. The certificate is persisted first.
    pub(super) fn check_prepared(&mut self, core: &mut Core, number: u64) {
        let view = self.view;
        let quorum = prepare_quorum(core);
        let Some(slot) = self.slots.get_mut(&number) else { return };
        if slot.prepared_in(view).is_some() {
            return;
        }
        let Some(digest) = slot.proposed_in(view) else {
            return;
        };
        let statement = core.statement(Kind::Prepare, [view, number], &digest);
        let Some(certificate) = slot.prepares.certificate(&*core.crypto, quorum, &digest, &statement) else {
            return;
        };
        slot.prepared = Some(super::messages::Prepared { slot: number, view, digest, certificate });
        let took = core.now - slot.accepted_at;
        core.put(Output::Reached(Reached { stage: Stage::Quorum, took }));
        if !self.votes(core) {
            return;
        }
        if !mutant!(core, PreparedUnpersisted) {
            self.persist_slot(core, number);
        }
        let signature = core.crypto.sign(&core.statement(Kind::Commit, [view, number], &digest));
        self.slots.entry(number).or_default().commits.add_own(core.config.me, digest, signature);
        core.broadcast_protocol(&Message::Commit(Vote { view, slot: number, digest, signature }));
        self.check_decided(core, number, digest);
    }

    pub(super) fn handle_commit(&mut self, core: &mut Core, from: ReplicaId, vote: Vote) {
        if self.is_future_view(vote.view) {
            return self.defer(from, Message::Commit(vote));
        }
        if vote.view != self.view || !self.active || !self.is_open(core, vote.slot) {
            return;
        }
        let slot = self.slots.entry(vote.slot).or_default();
        match slot.commits.add(from, vote.digest, vote.signature) {
            Added::New => self.check_decided(core, vote.slot, vote.digest),
            Added::Same => {}
            Added::Conflict(other, signature) => {
                let votes = [(other, signature), (vote.digest, vote.signature)];
                core.accuse(from, Kind::Commit, [vote.view, vote.slot], votes);
            }
        }
    }

    fn check_decided(&mut self, core: &mut Core, number: u64, digest: Digest) {
        let view = self.view;
        let quorum = commit_quorum(core);
        let Some(slot) = self.slots.get_mut(&number) else { return };
        let statement = core.statement(Kind::Commit, [view, number], &digest);
        let Some(certificate) = slot.commits.certificate(&*core.crypto, quorum, &digest, &statement) else {
            return;
        };
        let is_new = slot.decided.is_none();
        self.decide(core, number, Proof { view, digest, certificate });
        if is_new {
            self.notify_followers(core, number);
        }
    }

    /// Sends a committed block to the followers (non-voting members) assigned to this replica, because clients of those
    /// followers are waiting too. The assignment rotates with the slot. Status messages repair any loss.
    fn notify_followers(&self, core: &mut Core, number: u64) {
        let (epoch_config, members) = (&core.config.epoch_config, core.config.committee.members());
        if epoch_config.members.len() == members.len() {
            return;
        }
        let Some(index) = members.iter().position(|member| *member == core.config.me) else { return };
        let following =
            epoch_config.members.iter().map(|member| member.replica).filter(|peer| !members.contains(peer));
        let mine = following.zip(number..).filter(|(_, turn)| turn % members.len() as u64 == index as u64);
        let mine: Vec<_> = mine.map(|(peer, _)| peer).collect();
        if let Some(decided) = self.decided(number) {
            core.send_protocol_to_each(&mine, &Message::Decided(decided));
        }
    }

    /// A committed block with its certificate.
    fn decided(&self, number: u64) -> Option<Decided> {
        let slot = self.slots.get(&number)?;
        let Proof { view, digest, certificate } = slot.decided.clone()?;
        Some(Decided { slot: number, view, block: slot.blocks.get(&digest)?.clone(), certificate })
    }

    fn decide(&mut self, core: &mut Core, number: u64, proof: Proof) {
        let slot = self.slots.entry(number).or_default();
        match &slot.decided {
            Some(decided) if decided.digest != proof.digest => core.stats.conflicts += 1,
            Some(_) => {}
            None => {
                slot.decided = Some(proof);
                if slot.proposal.is_some() {
                    let took = core.now - slot.accepted_at;
                    core.put(Output::Reached(Reached { stage: Stage::Certain, took }));
                }
                self.deliver(core);
            }
        }
    }

    /// Handles a committed block from any peer.
    pub(super) fn handle_decided(&mut self, core: &mut Core, decided: Decided) {
        let Decided { slot: number, view, block, certificate } = decided;
        let known = self.slots.get(&number).is_some_and(|slot| slot.decided.is_some());
        if number <= self.delivered || !self.is_open(core, number) || (known && self.delivered + 1 != number)
        {
            return;
        }
        let digest = block.digest();
        let statement = core.statement(Kind::Commit, [view, number], &digest);
        if !certificate.verifies(&*core.crypto, &core.config.committee, &statement) {
            return core.count_rejected();
        }
        self.slots.entry(number).or_default().blocks.insert(digest, block);
        self.decide(core, number, Proof { view, digest, certificate });
        self.deliver(core);
    }

    fn is_future_view(&self, view: u64) -> bool {
        view > self.view || (view == self.view && !self.active)
    }

    /// Sends a peer the messages that its status shows to be missing. Followers do not respond to committee members,
    /// because many of them would send the same data.
    pub(super) fn send_missing(&mut self, core: &mut Core, peer: ReplicaId, status: &Status) {
        let committee = &core.config.committee;
        if committee.contains(peer) && !committee.contains(core.config.me) {
            return;
        }
        // The peer has not entered this view, and would ignore its votes without the new-view message.
        if status.mark < self.mark() && self.active {
            self.send_new_view(core, peer);
        }
        for number in status.position + 1..=status.position + RESENT_SLOTS_MAX {
            if let Some(decided) = self.decided(number) {
                core.send_protocol(peer, &Message::Decided(decided));
            } else if self.active && status.mark == self.mark() && self.votes(core) {
                self.send_votes(core, peer, number);
            }
        }
    }

    /// Retransmits this replica's votes for a slot in the current view.
    fn send_votes(&self, core: &mut Core, peer: ReplicaId, number: u64) {
        let view = self.view;
        let Some(slot) = self.slots.get(&number) else { return };
        let Some(digest) = slot.proposed_in(view) else { return };
        let signature = core.crypto.sign(&core.statement(Kind::Prepare, [view, number], &digest));
        match slot.blocks.get(&digest) {
            Some(block) if self.is_leader(core) => {
                let propose = Propose { view, slot: number, block: block.clone(), signature };
                core.send_protocol(peer, &Message::Propose(propose));
            }
            _ => core.send_protocol(peer, &Message::Prepare(Vote { view, slot: number, digest, signature })),
        }
        if slot.prepared_in(view) == Some(digest) {
            let signature = core.crypto.sign(&core.statement(Kind::Commit, [view, number], &digest));
            core.send_protocol(peer, &Message::Commit(Vote { view, slot: number, digest, signature }));
        }
    }

    /// After a restart or recovery, counts this replica's votes in the current view again.
    pub(super) fn restore_own_votes(&mut self, core: &mut Core) {
        if !self.votes(core) {
            return;
        }
        for (number, slot) in &mut self.slots {
            if let Some(digest) = slot.proposed_in(self.view) {
                let signature =
                    core.crypto.sign(&core.statement(Kind::Prepare, [self.view, *number], &digest));
                slot.prepares.add_own(core.config.me, digest, signature);
            }
            if let Some(digest) = slot.prepared_in(self.view) {
                let signature =
                    core.crypto.sign(&core.statement(Kind::Commit, [self.view, *number], &digest));
                slot.commits.add_own(core.config.me, digest, signature);
            }
        }
    }

    /// Requests the next block to deliver, if it is committed but missing.
    pub(super) fn fetch_missing_block(&mut self, core: &mut Core) {
        let number = self.delivered + 1;
        let Some(slot) = self.slots.get(&number) else { return };
        if let Some(proof) = &slot.decided
            && !slot.blocks.contains_key(&proof.digest)
        {
            let request = BlockRequest { slot: number, digest: proof.digest };
            core.broadcast_protocol(&Message::FetchBlock(request));
        }
    }

    pub(super) fn handle_fetch_block(&mut self, core: &mut Core, from: ReplicaId, request: BlockRequest) {
        let slot = self.slots.get(&request.slot);
        if let Some(block) = slot.and_then(|slot| slot.blocks.get(&request.digest)).cloned() {
            core.send_protocol(from, &Message::FetchedBlock(FetchedBlock { slot: request.slot, block }));
        }
    }

    /// Accepts a block only if its digest was committed for the slot.
    pub(super) fn handle_fetched_block(&mut self, core: &mut Core, fetched: FetchedBlock) {
        let Some(slot) = self.slots.get_mut(&fetched.slot) else { return };
        let digest = fetched.block.digest();
        let wanted = slot.decided.as_ref().is_some_and(|proof| proof.digest == digest);
        // The request was broadcast, so only the first response matters.
        if wanted && slot.blocks.insert(digest, fetched.block).is_none() {
            self.deliver(core);
        }
    }

    /// Discards the previous view's votes, and the slots that held only votes.
    pub(super) fn clear_votes(&mut self) {
        for slot in self.slots.values_mut() {
            (slot.prepares, slot.commits) = Default::default();
        }
        self.slots.retain(|_, slot| !slot.is_empty());
    }
}

impl Slot {
    /// Whether the slot holds nothing except votes.
    fn is_empty(&self) -> bool {
        self.proposal.is_none() && self.prepared.is_none() && self.decided.is_none() && self.blocks.is_empty()
    }
}

/// Whether the block is within the size limit, and its batches are certified and distinct.
pub(crate) fn is_valid(core: &Core, block: &Block) -> bool {
    let mut keys: Vec<_> = block.batches.iter().map(|batch| batch.name.key()).collect();
    keys.sort_unstable();
    let distinct = keys.windows(2).all(|pair| pair[0] != pair[1]);
    distinct
        && block.batches.len() <= core.config.block_batches_max
        && block.batches.iter().all(|batch| core.is_certified(batch))
}

fn prepare_quorum(core: &Core) -> usize {
    core.config.committee.quorum() - usize::from(mutant!(core, PrepareQuorumSmall))
}

fn commit_quorum(core: &Core) -> usize {
    core.config.committee.quorum() - usize::from(mutant!(core, CommitQuorumSmall))
}

/// Maximum number of slots retransmitted in response to one status.
const RESENT_SLOTS_MAX: u64 = 8;
